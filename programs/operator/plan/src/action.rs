//! The side effects of the operator. Each is one write to Kubernetes or to the cluster.
//!
//! A write to Kubernetes fails if its object has changed since it was observed. No action deletes a
//! claim or a Secret.

use serde::Serialize;

use crate::{
    Archive, Backup, Certificate, Listener, Record, Restore, Template,
    observed::{Binding, Issuer, Kind},
};

/// The validity of a token that the operator registers: the longest that a cluster grants. A backup
/// knows only the tokens of its time, so the token should rarely change.
pub const TOKEN_VALIDITY_SECONDS: u64 = 3650 * 86_400;

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Creates or replaces an object.
    Apply(Box<Object>),
    /// Deletes the CronJob or the Deployment.
    Delete(Kind),
    /// Puts a new token for the archiver into the administrator's Secret.
    StageArchiveToken,
    /// Makes it the only token of the archiver's user. Each of its writes can be repeated.
    RegisterArchiveToken,
    /// Deletes the archiver's user, then the archive's record, then the token in the Secret. Each of
    /// these can be repeated.
    ForgetArchive,
    /// Issues the nodes' certificate, with the key of the existing CA if there is one.
    Issue(Certificate),
    /// Creates the administrator's Secret with a new token.
    CreateAdmin,
    /// Copies the CA's certificate into the administrator's Secret.
    PublishCa,
    /// Adds the next token to the Secret, so that it is durable before the cluster accepts it.
    StageToken,
    RegisterToken,
    /// Makes the next token the current one.
    PromoteToken,
    /// Marks a claim as the home of a member, and creates it if it is missing.
    Assign {
        index: u32,
        member: u64,
    },
    /// Raises the request of a claim to the size in the specification.
    Expand {
        index: u32,
    },
    /// Sets whether Kubernetes deletes an object together with the resource.
    Own {
        object: Retained,
        owned: bool,
    },
    /// Deletes a pod. The StatefulSet creates it again from the current template.
    DeletePod {
        index: u32,
        uid: String,
    },
    AddMember {
        index: u32,
    },
    RemoveMember {
        id: u64,
    },
    ReplaceMember {
        id: u64,
    },
    CreateIssuer(Issuer),
    UpdateIssuer(Issuer),
    DeleteIssuer,
    /// One write for each binding, so that a refused one holds up no other.
    Bind(Vec<Binding>),
    Unbind(Binding),
}

/// An object that outlives the resource by default.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Retained {
    Claim(u32),
    Tls,
    Admin,
}

/// An object that the resource owns, with all that its manifest depends on.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub enum Object {
    /// The ConfigMap with the record, and a settings file for each seat.
    Settings {
        record: Record,
        level_max: Option<u32>,
        restore: Option<Restore>,
    },
    NodeService,
    Budget,
    StatefulSet {
        replicas: u32,
        template: Template,
        image: String,
        founding: bool,
        restore: Option<Restore>,
    },
    ClientService {
        listeners: Vec<Listener>,
    },
    BackupJob {
        backup: Backup,
        template: Template,
        image: String,
    },
    Archiver {
        archive: Archive,
        size: u32,
        template: Template,
        image: String,
    },
}

impl Object {
    pub fn kind(&self) -> Kind {
        match self {
            Self::Settings { .. } => Kind::Settings,
            Self::NodeService => Kind::NodeService,
            Self::Budget => Kind::Budget,
            Self::StatefulSet { .. } => Kind::StatefulSet,
            Self::ClientService { .. } => Kind::ClientService,
            Self::BackupJob { .. } => Kind::BackupJob,
            Self::Archiver { .. } => Kind::Archiver,
        }
    }
}
