//! Tests of a node against strangers, and of what it records and stores, with real processes.
//!
//! `listeners` says how each attack and each visit is spoken on each listener. The clients here write
//! their frames themselves: they never retry, and cost little enough for thousands of connections.

mod directories;
mod findings;
mod flood;
mod http2;
mod jwt;
mod listeners;
mod matrix;
mod records;
mod socket;
mod target;
