//! Metrics as typed functions, and the stages of a request.
//!
//! Every node has its own [`Metrics`]; there is no global registry, so several nodes can run in
//! one process. Code that measures calls a function with units in its type, never a metric by
//! name.

mod auth;
mod clocks;
mod cluster;
mod connections;
mod discovery;
mod histogram;
mod index;
mod levels;
mod methods;
mod metrics;
mod outputs;
mod overload;
mod process;
mod readers;
mod record;
mod scrub;
mod settings;
mod snapshots;
mod sql;
mod stages;
mod stored_log;
mod transaction;

pub use auth::{ApplicationTotals, GroupCounts, Named};
pub use methods::MethodMetrics;
pub use metrics::{
    CONTENT_TYPE, Metrics, Queue,
    etcd::{EtcdMethod, EtcdReading},
    reading::{Reading, SLOW_SYNC},
};
pub use overload::{Limit, OverloadReading};
pub use readers::{Reader, ReaderKind};
pub use sql::QueryKind;
pub use stages::{ReadStage, Stage, Subject, Trace, WalBatch, note, traced};
