//! `quorate bench`: measures a cluster with a closed loop of clients, and checks the results.
//!
//! Each client sends its next operation after the response to the last one. The client library
//! retries, so a failover shows as a pause and not as errors. The keys, locks and streams of a run
//! contain its name, so that runs do not interfere; they are not deleted and begin with `bench/`.

mod command;
mod discovery;
mod events;
mod kv;
mod lock;
mod options;
mod put_stream;
mod report;

pub(super) use command::BenchCommand;
