//! Asks the nodes of a cluster for their status, their members and the administrator's tokens.

use std::time::Duration;

use anyhow::{Context, Result};
use quorate_client::{Client, ClientBuilder, Error, Reason, Tls, Token};
use quorate_operator_plan::{ARCHIVER, Cluster, Member, MemberState, Node, Tokens, View, digest};
use quorate_proto::{auth::v1 as auth, cluster::v1 as pb};

use crate::{
    accounts,
    names::{CLIENT_PORT, Names},
};

/// The time limit of a call. It exceeds the time that a node waits for the status of the others.
const TIMEOUT: Duration = Duration::from_secs(4);

/// A client for one round.
pub struct Nodes {
    pub client: Client,
    builder: ClientBuilder,
    token: Token,
    next_token: Option<Token>,
    archive_token: Option<Token>,
}

impl Nodes {
    pub fn new(
        hosts: Vec<String>,
        ca: &str,
        token: &str,
        next: Option<&str>,
        archive: Option<&str>,
    ) -> Result<Self> {
        let token: Token = token.parse().context("invalid key `token`")?;
        let next_token = next.map(str::parse).transpose().context("invalid key `next-token`")?;
        let builder = Client::builder().discover(false).timeout(TIMEOUT);
        let builder = builder.tls(Tls::trusting(ca)).token(token.clone());
        let endpoints = hosts.iter().map(|host| format!("{host}:{CLIENT_PORT}"));
        Ok(Self {
            client: builder.clone().endpoints(endpoints).build()?,
            builder,
            token,
            next_token,
            // The plan replaces an invalid one.
            archive_token: archive.and_then(|token| token.parse().ok()),
        })
    }

    pub async fn ask(&self, names: &Names) -> Cluster {
        let cluster = self.client.cluster();
        let auth = self.client.auth();
        let (members, caller, archiver, trust) = tokio::join!(
            cluster.members(pb::ListMembersRequest::default()),
            auth.status(auth::StatusRequest::default()),
            self.archiver(),
            accounts::trust(&self.client),
        );
        if let Some(error) = members.as_ref().err().filter(|error| error.is_denied()) {
            return Cluster::Denied(error.to_string());
        }
        // Health comes last, so that it is as fresh as possible when a pod is deleted.
        let status = match self.status(members.as_ref().ok()).await {
            Ok(status) if status.cluster_id.is_empty() => {
                return Cluster::Silent("the node that answered has no cluster yet".to_owned());
            }
            Ok(status) => status,
            Err(error) => return Cluster::Silent(error.to_string()),
        };
        let member = |listed: &pb::Member| member(names, listed);
        Cluster::Answered(View {
            id: status.cluster_id,
            leader: status.leader_id,
            nodes: status
                .nodes
                .iter()
                .filter(|status| status.reachable)
                .map(|status| node(names, status))
                .collect(),
            members: members.ok().map(|list| list.members.iter().filter_map(member).collect()),
            tokens: (caller.ok().and_then(|caller| caller.user).zip(archiver.ok()))
                .map(|(user, archiver)| Box::new(self.tokens(&user, archiver.as_ref()))),
            trust: trust
                .map(|found| found.map(Box::new))
                .map_err(|error| format!("{error:#}").into()),
        })
    }

    /// Asks the leader if there is one, because another node may be new or cut off.
    async fn status(
        &self,
        list: Option<&pb::ListMembersResponse>,
    ) -> Result<pb::StatusResponse, Error> {
        let leader = list
            .and_then(|list| list.members.iter().find(|member| member.node_id == list.leader_id));
        if let Some(leader) = leader {
            let client = self.builder.clone().endpoints([leader.client_address.clone()]);
            if let Ok(client) = client.build()
                && let Ok(status) = client.cluster().status(pb::StatusRequest::default()).await
            {
                return Ok(status);
            }
        }
        self.client.cluster().status(pb::StatusRequest::default()).await
    }

    /// The archiver's user, if the Secret has a token for it.
    async fn archiver(&self) -> Result<Option<auth::User>, Error> {
        if self.archive_token.is_none() {
            return Ok(None);
        }
        let request = auth::ListUsersRequest { prefix: ARCHIVER.to_owned(), ..Default::default() };
        let users = self.client.auth().list_users(request).await?.users;
        Ok(users.into_iter().find(|user| user.name == ARCHIVER))
    }

    fn tokens(&self, user: &auth::User, archiver: Option<&auth::User>) -> Tokens {
        let archive_expires = match (archiver.map(|user| &user.tokens[..]), &self.archive_token) {
            (Some([only]), Some(token)) if only.label == label(token) => only.expire_time,
            _ => None,
        };
        let find = |token| user.tokens.iter().find(|known| known.label == label(token));
        Tokens {
            expires: find(&self.token).and_then(|token| token.expire_time?.seconds.try_into().ok()),
            knows_next: self.next_token.as_ref().and_then(find).is_some(),
            archive_expires: archive_expires.and_then(|time| time.seconds.try_into().ok()),
        }
    }

    /// Gives the next token to the user of the current one.
    pub async fn register_next_token(&self, validity: Duration) -> Result<()> {
        let next = self.next_token.as_ref().context("the Secret has no next token")?;
        let caller = self.client.auth().status(auth::StatusRequest::default()).await?;
        self.register(caller.user.context("the token has no user")?.name, next, validity).await
    }

    /// Creates the archiver's user as an administrator, with the token in the Secret and no other.
    pub async fn register_archive_token(&self, validity: Duration) -> Result<()> {
        let token = self.archive_token.as_ref().context("the Secret has no archiver's token")?;
        let name = ARCHIVER.to_owned();
        let client = self.client.auth();
        let tokens = match self.archiver().await? {
            Some(user) => user.tokens,
            None => {
                let name = name.clone();
                let roles = vec!["admin".to_owned()];
                let request = auth::CreateUserRequest { name, roles, ..Default::default() };
                client.create_user(request).await?;
                Vec::new()
            }
        };
        let (own, others): (Vec<_>, Vec<_>) =
            tokens.into_iter().partition(|known| known.label == label(token));
        for auth::Token { token_id, .. } in others {
            let user = name.clone();
            let request = auth::RevokeTokenRequest { user, token_id, ..Default::default() };
            client.revoke_token(request).await?;
        }
        if own.is_empty() { self.register(name, token, validity).await } else { Ok(()) }
    }

    /// The user goes first, so that an archiver that is still stopping cannot report the archive again.
    pub async fn forget_archive(&self) -> Result<()> {
        let request = auth::DeleteUserRequest { name: ARCHIVER.to_owned(), ..Default::default() };
        let unless_gone = |error: Error| match error.reason() {
            Some(Reason::AuthObjectNotFound | Reason::ArchiveNotFound) => Ok(()),
            _ => Err(error),
        };
        self.client.auth().delete_user(request).await.map(drop).or_else(unless_gone)?;
        Ok(self.client.cluster().forget_archive(ARCHIVER).await.or_else(unless_gone)?)
    }

    async fn register(&self, user: String, token: &Token, validity: Duration) -> Result<()> {
        let request = auth::CreateTokenRequest {
            user,
            secret: Some(token.secret()),
            ttl: Some(validity.try_into()?),
            label: label(token),
            ..auth::CreateTokenRequest::default()
        };
        self.client.auth().create_token(request).await?;
        Ok(())
    }
}

/// The label by which the operator finds a token in its user's list. It reveals nothing of the token.
fn label(token: &Token) -> String {
    format!("operator {}", digest(&quorate_net::token_sha256(token.expose().as_bytes())))
}

fn node(names: &Names, status: &pb::NodeStatus) -> Node {
    // A rollout is the cure for a full index, and neither log time nor rejected appends affect it.
    let matters = |alarm: &pb::Alarm| {
        !matches!(
            alarm,
            pb::Alarm::IndexFull | pb::Alarm::LogTimeAhead | pb::Alarm::NoSpaceForEvents
        )
    };
    let problem = if status.draining { "it is stopping" } else { &status.problem };
    Node {
        id: status.node_id,
        index: names.index_of_peer(&status.peer_address),
        commit_index: status.commit_index,
        applied_index: status.applied_index,
        level: status.feature_level,
        allowed_level: status.allowed_feature_level,
        problem: (!problem.is_empty()).then(|| problem.to_owned()),
        alarm: status.alarms().find(matters).map(|alarm| alarm.as_str_name().to_owned()),
    }
}

fn member(names: &Names, member: &pb::Member) -> Option<Member> {
    let state = match member.state() {
        pb::MemberState::Reserved => MemberState::Reserved,
        // A state that a later release adds counts as a change that is still running.
        pb::MemberState::CatchingUp | pb::MemberState::Unspecified => MemberState::CatchingUp,
        pb::MemberState::Learner => MemberState::Learner,
        pb::MemberState::Voter => MemberState::Voter,
        pb::MemberState::Leaving => MemberState::Leaving,
        pb::MemberState::Removed => return None,
    };
    let index = names.index_of_peer(&member.peer_address);
    Some(Member { id: member.node_id, index, state, replaces: member.replaces })
}
