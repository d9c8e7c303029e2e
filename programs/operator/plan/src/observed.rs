//! What the operator reads in one round, from Kubernetes first and then from the cluster.
//!
//! An *index* is the number in the name of a pod and of its claim. It is unrelated to member ids.
//! Times are seconds since 1970.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Record, Spec, Status, Template, Version, status::MemberState};

/// The input of [`decide`](crate::decide).
#[derive(Clone, Debug)]
pub struct Observed {
    pub now: u64,
    /// The name of the resource.
    pub name: String,
    pub generation: i64,
    /// The repository of the nodes' image.
    pub repository: String,
    /// The specification, or why it cannot be read.
    pub spec: Result<Spec, String>,
    /// The annotation whose change renews the certificate; empty if there is none.
    pub renew: String,
    /// The status that was last written.
    pub status: Status,
    pub record: Option<Record>,
    pub objects: BTreeMap<Kind, Existing>,
    /// An object that has a name that the cluster needs, and another owner.
    pub foreign: Option<String>,
    /// Whether the CronJob's name is taken. Only backups need it.
    pub has_foreign_job: bool,
    /// Whether the last scheduled backup has ended without success.
    pub backup_failed: bool,
    /// Whether the name of the archiver's Deployment is taken.
    pub has_foreign_archiver: bool,
    /// Whether that Deployment has no running pod, apart from a rollout that is still in time.
    pub archiver_failed: bool,
    pub pods: BTreeMap<u32, Pod>,
    pub claims: BTreeMap<u32, Claim>,
    pub tls: Option<Tls>,
    pub admin: Option<Admin>,
    /// The issuer of service accounts' tokens, without audiences; or why it is unknown.
    pub api_server: Result<Issuer, String>,
    pub cluster: Cluster,
}

/// An [`Object`](crate::Object) in Kubernetes.
#[derive(Clone, Debug)]
pub struct Existing {
    /// The digest of what was applied; empty if it must be applied again.
    pub digest: String,
    /// Whether its controller has seen the latest change.
    pub settled: bool,
}

#[derive(Clone, Debug)]
pub struct Pod {
    pub uid: String,
    /// The [revision](crate::Template::revision) of its template.
    pub revision: String,
    pub version: Option<Version>,
    /// The image in its template, before any admission controller changed it.
    pub image: String,
    /// Whether it was created while its settings could found a cluster.
    pub founding: bool,
    pub ready: bool,
    /// Whether its node has ended at least once.
    pub has_crashed: bool,
    /// Whether its image cannot be pulled.
    pub lacks_image: bool,
    /// Why the scheduler finds no machine for it.
    pub unschedulable: Option<String>,
    pub terminating: bool,
}

#[derive(Clone, Debug)]
pub struct Claim {
    /// The member whose data it holds. A claim that Kubernetes has created again has none.
    pub member: Option<u64>,
    /// The size that it requests.
    pub bytes: u64,
    pub bound: bool,
    /// Whether it is deleted together with the resource.
    pub owned: bool,
    pub terminating: bool,
}

/// The Secret with the nodes' certificate.
#[derive(Clone, Debug)]
pub struct Tls {
    /// The digest of the CA's certificate.
    pub ca: String,
    /// A key that the nodes need, and that it lacks.
    pub missing_key: Option<&'static str>,
    /// `None` if the operator has not issued it.
    pub certificate: Option<Certificate>,
    pub owned: bool,
}

/// How the operator issued the nodes' certificate.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Certificate {
    pub issued: u64,
    pub validity_seconds: u64,
    /// When the certificate of the CA was issued.
    pub ca_issued: u64,
    /// The value of [`Observed::renew`] at that time.
    pub renew: String,
}

impl Certificate {
    /// The validity of the CA's certificate: ten years.
    pub const CA_VALIDITY_SECONDS: u64 = 3650 * 86_400;
}

/// The Secret with the administrator's token.
#[derive(Clone, Debug)]
pub struct Admin {
    /// The digest of its copy of the CA's certificate.
    pub ca: String,
    /// Whether it also has the token that comes next.
    pub has_next: bool,
    pub has_token: bool,
    /// Whether it has a token for the archiver.
    pub has_archive_token: bool,
    /// Whether the operator has not created it.
    pub given: bool,
    pub owned: bool,
}

/// The result of asking the nodes.
#[derive(Clone, Debug)]
pub enum Cluster {
    /// No node has answered, for this reason.
    Silent(String),
    /// The nodes refuse the token, for this reason.
    Denied(String),
    Answered(View),
}

#[derive(Clone, Debug)]
pub struct View {
    pub id: String,
    pub leader: u64,
    /// The nodes that responded.
    pub nodes: Vec<Node>,
    /// The members, as confirmed by a quorum; `None` without one.
    pub members: Option<Vec<Member>>,
    /// `None` if the cluster has not named the token's user.
    pub tokens: Option<Box<Tokens>>,
    /// The operator's issuer, if the cluster has it; or why that is unknown.
    pub trust: Result<Option<Box<Trust>>, Box<str>>,
}

/// The operator's issuer in a cluster.
#[derive(Clone, Debug)]
pub struct Trust {
    pub issuer: Issuer,
    pub bindings: Vec<Binding>,
    /// Why the last fetch of its keys has failed.
    pub refresh_error: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Issuer {
    pub url: String,
    pub jwks_url: String,
    /// In PEM, without white space around it.
    pub ca: String,
    pub audiences: Vec<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Binding {
    pub kind: Match,
    pub subject: String,
    pub roles: BTreeSet<String>,
}

/// What the subject of a binding is. Only an administrator binds a group.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Match {
    Subject,
    Prefix,
    Group,
}

/// What a node reports about itself.
#[derive(Clone, Debug, Default)]
pub struct Node {
    pub id: u64,
    pub index: Option<u32>,
    pub commit_index: u64,
    pub applied_index: u64,
    pub level: u32,
    /// The highest feature level that it supports and its settings allow.
    pub allowed_level: u32,
    /// Why it cannot serve or vote.
    pub problem: Option<String>,
    pub alarm: Option<String>,
}

#[derive(Clone, Debug)]
pub struct Member {
    pub id: u64,
    /// `None` if its address is not that of a pod.
    pub index: Option<u32>,
    pub state: MemberState,
    /// The member whose vote it takes; 0 if none.
    pub replaces: u64,
}

/// What the cluster knows about the tokens in the Secret.
#[derive(Clone, Debug)]
pub struct Tokens {
    /// When the token expires; `None` unless the operator has registered it.
    pub expires: Option<u64>,
    pub knows_next: bool,
    /// When the archiver's token expires; `None` unless it is the only token of that user.
    pub archive_expires: Option<u64>,
}

impl Observed {
    pub(crate) fn view(&self) -> Option<&View> {
        match &self.cluster {
            Cluster::Answered(view) => Some(view),
            Cluster::Silent(_) | Cluster::Denied(_) => None,
        }
    }

    /// Whether clients can find the cluster.
    pub(crate) fn is_open(&self) -> bool {
        self.objects.contains_key(&Kind::ClientService)
    }

    /// Whether this resource has had a cluster, even if its record and its claims are lost.
    pub(crate) fn was_founded(&self) -> bool {
        self.status.cluster_id.is_some() || self.is_open()
    }

    /// Whether a pod is down, and differs from `template` only in the repository of its image.
    pub(crate) fn needs_image(&self, index: u32, template: &Template) -> bool {
        let responds = self.view().is_some_and(|view| view.has_node_at(index));
        self.pods.get(&index).is_some_and(|pod| {
            !(pod.ready || pod.terminating || responds)
                && pod.revision == template.revision()
                && pod.image != template.image(&self.repository)
        })
    }

    pub(crate) fn pod_name(&self, index: u32) -> String {
        format!("{}-{index}", self.name)
    }
}

impl View {
    pub(crate) fn node(&self, id: u64) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }

    pub(crate) fn has_node_at(&self, index: u32) -> bool {
        self.nodes.iter().any(|node| node.index == Some(index))
    }

    pub(crate) fn level(&self) -> u32 {
        self.nodes.iter().map(|node| node.level).max().unwrap_or(0)
    }

    /// The member that each pod should run. A successor shares its pod with the member that it replaces.
    pub(crate) fn seated(&self) -> BTreeMap<u32, &Member> {
        let mut members: Vec<_> = self.members.iter().flatten().collect();
        members.sort_by_key(|member| {
            (member.state != MemberState::Leaving, self.is_successor(member))
        });
        members.into_iter().filter_map(|member| Some((member.index?, member))).collect()
    }

    /// Whether `member` waits for the vote of another.
    pub(crate) fn is_successor(&self, member: &Member) -> bool {
        self.members.iter().flatten().any(|other| other.id == member.replaces)
    }
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Kind {
    Settings,
    NodeService,
    Budget,
    StatefulSet,
    ClientService,
    BackupJob,
    Archiver,
}
