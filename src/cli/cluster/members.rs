//! `quorate cluster members|add|remove|replace|promote|priority`.
//!
//! The cluster carries a change out by itself, so interrupting a command that waits cancels nothing.

use clap::Subcommand;
use tokio::time::{Instant, sleep};

use crate::cli::{
    Error,
    cluster::start_command::start_command,
    common::parse_peer_address,
    context::Context,
    output::{Cell, Paint, Shown, Table, id, optional, say},
};
use quorate_proto::{
    cluster::v1::{
        AddMemberRequest, ListMembersRequest, ListMembersResponse, Member, MemberState,
        PromoteMemberRequest, RemoveMemberRequest, ReplaceMemberRequest, SetPriorityRequest,
    },
    config::v1::Setting,
};
use quorate_types::Duration;

/// How often a command that waits asks for the members.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// After this time, a command reports what it waits for.
const QUIET: Duration = Duration::from_secs(2);

/// The commands of `quorate cluster` about members.
#[derive(Debug, Subcommand)]
pub enum MembersCommand {
    /// List the members
    #[command(
        after_help = "Examples:\n  quorate cluster members\n  quorate cluster members --until-stable",
        visible_alias = "list"
    )]
    Members {
        /// Read one node's own list; works without a majority
        #[arg(long)]
        stale: bool,
        /// Wait until no member is reserved, catching up or leaving
        #[arg(long = "until-stable", conflicts_with = "stale")]
        wait: bool,
    },
    /// Reserve an id for a new member, and print the command that starts it
    #[command(
        after_help = "Examples:\n  quorate cluster add 127.0.0.1:7414\n  quorate cluster add 10.0.0.4:7411 --learner\n\n`quorate node --join` also works without this command."
    )]
    Add {
        /// Address at which peers will reach the new member
        #[arg(value_name = "HOST:PORT", value_parser = parse_peer_address)]
        peer_address: String,
        /// Its id [default: the smallest one that was never used]
        #[arg(long, default_value_t = 0, hide_default_value = true)]
        id: u64,
        /// Keep it without a vote until `cluster promote`
        #[arg(long)]
        learner: bool,
        /// Its priority for leadership
        #[arg(long, value_name = "N", default_value_t = 0)]
        priority: u32,
    },
    /// Remove a member permanently; its process then exits
    #[command(after_help = "Example:\n  quorate cluster remove 3")]
    Remove {
        /// The member
        id: u64,
        /// Return once the cluster has accepted the request
        #[arg(long)]
        no_wait: bool,
    },
    /// Give a member a successor with an empty disk, and print the command that starts it
    #[command(
        after_help = "Examples:\n  quorate cluster replace 3\n  quorate cluster replace 3 --peer-address 10.0.0.4:7411\n\nThe successor has a new id. Once it has caught up, it takes the vote and the member is removed."
    )]
    Replace {
        /// The member
        id: u64,
        /// Address at which peers will reach the successor [default: that of the member]
        #[arg(long, value_name = "HOST:PORT", value_parser = parse_peer_address)]
        peer_address: Option<String>,
        /// Id of the successor [default: the smallest one that was never used]
        #[arg(long, value_name = "ID", default_value_t = 0, hide_default_value = true)]
        new_id: u64,
    },
    /// Make a learner a voter, once it has caught up
    #[command(after_help = "Example:\n  quorate cluster promote 4")]
    Promote {
        /// The learner
        id: u64,
        /// Return once the cluster has accepted the request
        #[arg(long)]
        no_wait: bool,
    },
    /// Set a member's priority for leadership
    #[command(after_help = "Example:\n  quorate cluster priority 2 10")]
    Priority {
        /// The member
        id: u64,
        /// A healthy voter takes over from a leader with a lower priority; all start with 0
        priority: u32,
    },
}

impl MembersCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Error> {
        let cluster = context.client.cluster();
        let show = context.show;
        let request_id = String::new();
        let stale = matches!(self, Self::Members { stale: true, .. });
        let mut list = cluster.members(ListMembersRequest { stale }).await?;
        let joins = matches!(self, Self::Add { .. } | Self::Replace { .. });
        let model =
            if joins { context.client.configs().effective().await?.settings } else { vec![] };
        match self {
            Self::Members { wait, .. } => {
                if wait {
                    let changes = |member: &Member| {
                        !matches!(member.state(), MemberState::Voter | MemberState::Learner)
                    };
                    list = wait_while(context, &list, changes).await?;
                }
                show.answer(&list, |list| table(list).into())
            }
            Self::Add { peer_address, id, learner, priority } => {
                let request =
                    AddMemberRequest { node_id: id, peer_address, learner, priority, request_id };
                let answer = cluster.add_member(request).await?;
                show.answer(&answer, |added| {
                    how_to_start(context, added.member.as_ref(), &list, &model)
                })
            }
            Self::Replace { id, peer_address, new_id } => {
                let peer_address = peer_address.unwrap_or_default();
                let request = ReplaceMemberRequest {
                    node_id: id,
                    peer_address,
                    new_node_id: new_id,
                    request_id,
                };
                let answer = cluster.replace_member(request).await?;
                show.answer(&answer, |added| {
                    how_to_start(context, added.member.as_ref(), &list, &model)
                })
            }
            Self::Remove { id, no_wait } => {
                let mut answer =
                    cluster.remove_member(RemoveMemberRequest { node_id: id, request_id }).await?;
                if !no_wait {
                    wait_while(context, &list, |member| member.node_id == id).await?;
                    answer.member.get_or_insert_default().set_state(MemberState::Removed);
                }
                show.answer(&answer, |done| {
                    Shown::Lines(done.member.iter().map(sentence).collect())
                })
            }
            Self::Promote { id, no_wait } => {
                let mut answer = cluster
                    .promote_member(PromoteMemberRequest { node_id: id, request_id })
                    .await?;
                if !no_wait {
                    answer.member = Some(wait_until_voter(context, &list, id).await?);
                }
                show.answer(&answer, |done| {
                    Shown::Lines(done.member.iter().map(sentence).collect())
                })
            }
            Self::Priority { id, priority } => {
                let answer = cluster
                    .set_priority(SetPriorityRequest { node_id: id, priority, request_id })
                    .await?;
                show.answer(&answer, |_| format!("node {id} has priority {priority}").into())
            }
        }
    }
}

async fn wait_until_voter(
    context: &Context,
    list: &ListMembersResponse,
    id: u64,
) -> Result<Member, Error> {
    let waits = |member: &Member| member.node_id == id && member.state() != MemberState::Voter;
    let members = wait_while(context, list, waits).await?.members;
    let member = members.into_iter().find(|member| member.node_id == id);
    member.ok_or_else(|| Error::failed(format!("node {id} was removed meanwhile")))
}

/// Waits until no member is `pending`. Asks all members, because the endpoints may be leaving.
async fn wait_while(
    context: &Context,
    known: &ListMembersResponse,
    pending: impl Fn(&Member) -> bool,
) -> Result<ListMembersResponse, Error> {
    let others = known.members.iter().map(|member| &member.client_address);
    let endpoints = context.endpoints.iter().chain(others.filter(|address| !address.is_empty()));
    let cluster = context.following(&endpoints.cloned().collect::<Vec<_>>())?.cluster();
    let began = Instant::now();
    let mut said = Vec::new();
    loop {
        let list = cluster.members(ListMembersRequest::default()).await?;
        let open: Vec<String> =
            list.members.iter().filter(|member| pending(member)).map(sentence).collect();
        if open.is_empty() {
            return Ok(list);
        }
        if began.elapsed() >= QUIET && open != said {
            say(&format!("waiting: {}", open.join(", ")));
            said = open;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// A state in tables.
pub(crate) const fn state_name(state: MemberState) -> &'static str {
    match state {
        MemberState::Unspecified => "unknown",
        MemberState::Reserved => "reserved",
        MemberState::CatchingUp => "catching up",
        MemberState::Learner => "learner",
        MemberState::Voter => "voter",
        MemberState::Leaving => "leaving",
        MemberState::Removed => "removed",
    }
}

fn sentence(member: &Member) -> String {
    let is_noun = matches!(member.state(), MemberState::Voter | MemberState::Learner);
    let article = if is_noun { "a " } else { "" };
    format!("node {} is {article}{}", member.node_id, state_name(member.state()))
}

fn table(list: &ListMembersResponse) -> Table {
    let mut table = Table::new(&["ID", "STATE", "CLIENT", "PEER", "PRIORITY", "REPLACES"]);
    for member in &list.members {
        let state = state_name(member.state());
        table.row([
            member.node_id.into(),
            if member.node_id == list.leader_id {
                Cell::painted(format!("{state}, leader"), Paint::Good)
            } else {
                state.into()
            },
            optional(&member.client_address).into(),
            optional(&member.peer_address).into(),
            u64::from(member.priority).into(),
            id(member.replaces).into(),
        ]);
    }
    table
}

/// The command that starts a new member. The explanation goes to standard error.
fn how_to_start(
    context: &Context,
    new: Option<&Member>,
    list: &ListMembersResponse,
    model: &[Setting],
) -> Shown {
    let new = new.cloned().unwrap_or_default();
    say(&format!(
        "{}; with an empty directory, start its service, or run as the service's user:",
        sentence(&new)
    ));
    start_command(context, &new, list, model).into()
}
