//! The request layer: everything that a call needs between its protocol and the replica.
//!
//! A front end describes a call and its credential as an [`Arrival`], and passes it to
//! [`Admission::admit`] and the [`AdmittedCall`] to [`Api::authenticate`]. With that [`Call`] it asks
//! for a [change](Api::change), a [read](Api::read) or a [watch](Api::watch), inside [`Ticket::run`].
//! Permissions, budgets, overload control, deadlines, memory accounting, forwarding and the drain
//! happen here, once for all protocols.
//! Every failure is a [`Refusal`], which the front end translates. This crate knows no transport,
//! and gives no front end access to the replica (decision 36).

mod access;
mod activity;
mod admission;
mod areas;
mod auth;
mod blocking_reads;
mod call;
mod change;
mod documents;
mod forward;
pub mod joining;
mod leader;
mod limits;
mod node;
mod operation;
mod peers;
mod problems;
mod read;
mod retry;
pub mod sql;
mod sql_pool;
mod watch;

pub use access::Login;
pub use activity::Activity;
pub use admission::{Admission, Arrival, Drain, Memory, Rejection, Ticket, deadline_exceeded};
pub use areas::{
    cluster::{KeysHash, Responder},
    config::FindDocument,
    kafka,
    key_watches::Replay,
    lease::{LeaseRenewal, LeaseTime},
    range_stream::RangeStream,
    stored::WithEvents,
    subscriber::{ServiceReader, ServiceState, Subscriber},
};
pub use auth::{
    jwt::refresh::{KeyFetchError, KeySource},
    passwords::PasswordOptions,
    principal::{Bearer, Principal, Verified},
};
pub use call::{AdmittedCall, Call};
pub use change::Change;
pub use documents::spring;
pub use documents::traffic;
pub use forward::{FORWARDED_BYTES_MAX, PeerReads, PeerResponse};
pub use limits::{budgets::Limits, overload::is_patient, tenants::Tenants};
pub use node::{Api, ApiOptions, ProbePolicy};
pub use operation::{Class, Kind, Operation, Permission};
pub use peers::{Peers, Pending};
pub use problems::MonitorOptions;
pub use read::{
    Read,
    large::{Part, Parts, Ranges, RangesResponse},
};
pub use retry::RETRY_TIMEOUT;
pub use watch::Watch;

pub use quorate_proto::command::v1::Refusal;
pub use quorate_replica::{
    Needs,
    streaming::{Queue, Updates},
};
pub use quorate_state_machine::{
    COMMAND_BYTES_MAX, Names, RequiredAccess, Requirement, Requires, Rights, cluster_names,
    only_reads,
};
pub use quorate_storage::backup::BackupEncoder;
