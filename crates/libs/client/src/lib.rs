//! The client: typed handles for any node of a cluster, with deadlines and safe retries.
//!
//! Calls go through a balancer ([`balance`]) over the registered nodes: changes to the leader,
//! reads to all nodes. Requests that were certainly not proposed are retried at another node.
//! Requests that may have been proposed are retried only if a request id makes that safe, and
//! always with the same id. Streams resume at their position. A [`LockGuard`], a [`SessionGuard`]
//! and a [`Registration`] renew themselves in the background until they are dropped.
//!
//! Unary calls go through [`quorate_resilience`]: a concurrency limit and a circuit
//! breaker per node, and around them retries, a retry budget and hedging. The [`ClientBuilder`] can
//! disable each of them.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), quorate_client::Error> {
//! # let cluster = quorate::testing::Cluster::start(1).await;
//! # let endpoints = cluster.endpoints();
//! use quorate_client::Client;
//!
//! let client = Client::builder().endpoints(endpoints).build()?;
//! client.kv().set("greeting", "hello").await?;
//! let greeting = client.kv().get("greeting").await?.expect("it was just written");
//! assert_eq!(greeting.value.as_ref(), b"hello");
//! # Ok(())
//! # }
//! ```
//!
//! # Dropping a future
//!
//! Every method documents what happens if its future is dropped before it completes, as `select!`
//! and timeouts do:
//!
//! * **Cancel-safe**: nothing changes and nothing is lost; call it again. This applies to reads,
//!   to waiting for an event, and to the streams of watches and events.
//! * **Not cancel-safe**: a change may or may not take effect, as after a deadline. It never takes
//!   effect twice, because it has a request id. To find out, send the request with your own
//!   `request_id` both times: the second call returns the response of the first.
//! * **Withdrawn**: a request for a lock, a leadership, a session or a registration leaves nothing held.
//!   A background task releases what was granted, while the runtime lives. It also does so after an
//!   unknown outcome, and tries for the client's [reconnect timeout](ClientBuilder::reconnect_timeout). A request with your
//!   own `request_id` is left for you to repeat.

mod auth;
mod builder;
mod call;
mod client;
mod cluster;
mod config;
mod discovery;
mod election;
mod error;
mod event;
mod group;
mod kv;
mod lab;
mod lease;
mod lock;
mod pages;
mod requests;
mod session;
mod shard;
mod sql;
#[cfg(test)]
mod tests;
mod tls;
mod transaction;

pub use auth::Auth;
pub use builder::ClientBuilder;
pub use call::resume::Resuming;
pub use client::Client;
pub use client::retries::RetryStats;
pub use cluster::ClusterAdmin;
pub use cluster::archive::LogFollower;
pub use cluster::backup::SnapshotParts;
pub use config::{ConfigWatch, Configs};
pub use discovery::registration::{Registration, RegistrationRequest, RegistrationState};
pub use discovery::registry::Registry;
pub use discovery::{Discovery, InstanceWatch};
pub use election::{Campaign, ElectionWatch, Elections, Leadership};
pub use error::Error;
#[cfg(feature = "serde")]
pub use event::cloudevents;
pub use event::{EventRead, EventSubscription, Events};
pub use group::{Consumer, Groups};
pub use kv::put_stream::{PutAck, PutAcks, PutStream};
pub use kv::{Kv, KvWatch};
pub use lab::Lab;
pub use lease::LostReason;
pub use lock::guard::{LockGuard, LockRequest};
pub use lock::{LockWatch, Locks};
pub use pages::{Paged, Pages};
pub use requests::{Append, Condition, Delete, EventsOf, Filter, Put, Range, Txn, Watch};
pub use session::Sessions;
pub use session::guard::{SessionGuard, SessionRequest};
pub use shard::{ShardUpdate, ShardWatch, Shards};
pub use sql::row::SqlRow;
pub use sql::statement::{Sql, SqlValue};
pub use sql::view::{Lookup, ViewRows};
pub use sql::{SqlResult, SqlScript};
pub use tls::Tls;
pub use transaction::{Transactions, Write};

pub use bytes::Bytes;
pub use quorate_balance as balance;
pub use quorate_net::Token;
/// The messages of the gRPC API, which the methods of this crate take and return.
pub use quorate_proto as pb;
pub use quorate_proto::command::v1::Reason;
pub use quorate_resilience as resilience;
pub use quorate_types::{FencingToken, KeyRange, Revision, SessionId};
pub use tonic::Code;

pub use call::resume::{Disposition, Resume};
/// How watches resume, for the simulator. Not part of the API.
#[doc(hidden)]
pub use kv::Watching;
/// For the command line and the HTTP listener. Not part of the API.
#[cfg(feature = "serde")]
#[doc(hidden)]
pub use sql::csv;
