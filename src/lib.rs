//! Quorate: a coordination and event-streaming server on one Raft log.
//!
//! Most users of the library need [`client`], or [`testing`] for a cluster inside their own tests.
//! A program that only needs the client can depend on the crate `quorate-client`.
//! `ARCHITECTURE.md` describes the other modules and crates.

pub mod cli;
pub mod local;
pub mod testing;

pub use quorate_client as client;
pub use quorate_config as config;
pub use quorate_dataflow as dataflow;
pub use quorate_eventsourcing as eventsourcing;
pub use quorate_health as health;
pub use quorate_proto as pb;
pub use quorate_resilience::{self as resilience, layers};
pub use quorate_saga as saga;
pub use quorate_server as server;
#[cfg(feature = "all-layers")]
pub use quorate_service as service;
pub use quorate_shard as shard;
pub use quorate_sql as sql;
pub use quorate_transaction as transaction;

/// Runs the examples of the README as tests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
pub struct Readme;

/// Runs the examples of the documentation as tests.
#[cfg(doctest)]
#[doc = include_str!("../docs/guides/balance.md")]
pub struct Balancing;

/// Runs the examples of the documentation as tests.
#[cfg(doctest)]
#[doc = include_str!("../docs/guides/discovery.md")]
pub struct Discovery;

#[cfg(doctest)]
#[doc = include_str!("../docs/guides/auth.md")]
pub struct Auth;

#[cfg(doctest)]
#[doc = include_str!("../docs/guides/config.md")]
pub struct Config;

#[cfg(doctest)]
#[doc = include_str!("../docs/guides/eventsourcing.md")]
pub struct EventSourcing;

#[cfg(doctest)]
#[doc = include_str!("../docs/guides/kv.md")]
pub struct Kv;

#[cfg(doctest)]
#[doc = include_str!("../docs/guides/election.md")]
pub struct Election;

#[cfg(doctest)]
#[doc = include_str!("../docs/guides/lock.md")]
pub struct Locks;

#[cfg(doctest)]
#[doc = include_str!("../docs/guides/saga.md")]
pub struct Saga;

#[cfg(doctest)]
#[doc = include_str!("../docs/guides/shard.md")]
pub struct Shards;

#[cfg(doctest)]
#[doc = include_str!("../docs/guides/sql.md")]
pub struct Sql;

#[cfg(doctest)]
#[doc = include_str!("../docs/guides/transaction.md")]
pub struct Transactions;

#[cfg(doctest)]
#[doc = include_str!("../docs/guides/health.md")]
pub struct Health;

#[cfg(all(doctest, feature = "all-layers"))]
#[doc = include_str!("../docs/guides/resilience.md")]
pub struct Resilience;

#[cfg(doctest)]
#[doc = include_str!("../docs/guides/dataflow.md")]
pub struct StreamProcessing;
