//! The gRPC services, and the transport between nodes.
//!
//! There is one file per service. A handler validates the request, calls the node's handle and
//! maps the result; it has no state. Deadlines, load limits and draining are handled before all
//! services, in [`Limits`] and the gate behind [`client_side`].

mod backup;
mod call;
mod cluster;
mod config;
mod deadline;
mod discovery;
mod election;
mod event;
mod gate;
mod group;
pub(crate) mod health;
pub(crate) mod joining;
mod kv;
mod lab;
pub(crate) mod leader;
mod lock;
mod methods;
mod overload;
pub(crate) mod peer;
mod peer_reads;
mod put_stream;
mod quotas;
mod reads;
pub(crate) mod reflection;
mod router;
mod routes;
mod session;
mod sql;

pub(crate) use config::Effective;
pub(crate) use deadline::{Arrival, exceeded};
pub(crate) use gate::Admission;
pub(crate) use gate::Limits;
pub(crate) use lab::repair_log_time;
pub(crate) use methods::{Class, Kind, METHODS, Rpc};
pub use overload::OverloadControl;
pub(crate) use peer_reads::PeerReads;
pub(crate) use quotas::Quotas;
pub(crate) use router::ClientRoutes;
pub(crate) use routes::{ServiceLimits, client_side};
