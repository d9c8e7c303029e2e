//! The decisions of Quorate's Kubernetes operator.
//!
//! [`decide`] maps what the operator observes to at most one [`Action`] and a [`Status`]. It has no
//! memory and reads no clock, so a crash between two rounds loses nothing. It never talks to
//! Kubernetes or to a node. `docs/decisions/0048-the-operator.md` explains the design.

mod accounts;
mod action;
mod archive;
mod decide;
mod learn;
mod members;
mod next;
mod observed;
mod pod;
mod record;
mod report;
mod spec;
mod status;

pub use accounts::ISSUER;
pub use action::{Action, Object, Retained, TOKEN_VALIDITY_SECONDS};
pub use archive::ARCHIVER;
pub use decide::decide;
pub use observed::{
    Admin, Binding, Certificate, Claim, Cluster, Existing, Issuer, Kind, Match, Member, Node,
    Observed, Pod, Tls, Tokens, Trust, View,
};
pub use pod::{PodOptions, merged};
pub use record::{Record, Seat};
pub use spec::{
    Account, Archive, Backup, Listener, Restore, SHUTDOWN_DELAY_SECONDS, ServiceAccounts, Spec,
    Storage, Template, Version, WhenDeleted, bytes,
};
pub use status::{Condition, MemberState, MemberStatus, Status, Step};

/// A hash of the JSON form of `value`. Objects store it, so it must stay the same in every release.
pub fn digest(value: &impl serde::Serialize) -> String {
    let json = serde_json::to_vec(value).expect("all keys are strings or numbers");
    format!("{:016x}", xxhash_rust::xxh3::xxh3_64(&json))
}
