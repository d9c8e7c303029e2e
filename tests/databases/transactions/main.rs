//! Two-phase commit, the barrier, the outbox and `quorate-db`, with real servers.
//!
//! All tests share one PostgreSQL, one MariaDB and one node, and each has its own databases.
//! `QUORATE_PROGRAM` is the path of `quorate`. With `MYSQLD`, they run against MySQL.

mod barrier;
mod behaviours;
mod commit;
mod outbox;
mod outbox_table;
mod program;
mod relay;
mod rig;
mod service;
mod urls;
