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
pub use quorate_resilience as resilience;
pub use quorate_saga as saga;
pub use quorate_server as server;
#[cfg(feature = "service")]
pub use quorate_service as service;
pub use quorate_shard as shard;
pub use quorate_sql as sql;
pub use quorate_transaction as transaction;

/// Runs the blocks of Rust in these pages as doc tests. `tests/tidy` finds a page that is missing.
macro_rules! pages {
    ($($(#[$condition:meta])* $name:ident: $path:literal,)*) => {$(
        #[cfg(doctest)]
        $(#[$condition])*
        #[doc = include_str!($path)]
        pub struct $name;
    )*};
}

pages! {
    Readme: "../README.md",
    DataflowGuide: "../docs/guides/dataflow.md",
    DiscoveryGuide: "../docs/guides/discovery.md",
    ElectionGuide: "../docs/guides/election.md",
    EventGuide: "../docs/guides/event.md",
    GroupGuide: "../docs/guides/group.md",
    HealthGuide: "../docs/guides/health.md",
    KvGuide: "../docs/guides/kv.md",
    #[cfg(feature = "service")]
    ResilienceGuide: "../docs/guides/resilience.md",
    RustGuide: "../docs/guides/rust.md",
    SecurityGuide: "../docs/operations/security.md",
    SessionGuide: "../docs/guides/session.md",
    SqlClientsReference: "../docs/reference/sql-clients.md",
    SqlGuide: "../docs/guides/sql.md",
    TransactionGuide: "../docs/guides/transaction.md",
    Testing: "../docs/internals/testing.md",
    BalanceReference: "../docs/reference/balance.md",
    ConfigReference: "../docs/reference/config.md",
    DataflowReference: "../docs/reference/dataflow.md",
    ShardReference: "../docs/reference/shard.md",
}
