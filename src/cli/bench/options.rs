//! The flags of the benchmarks, and the connections of a run.

use clap::Args;

use crate::cli::common::parse_duration;
use quorate_client::Client;
use quorate_types::Duration;

/// The maximum number of clients.
const CLIENTS_MAX: u64 = 10_000;

/// Options of all benchmarks.
#[derive(Clone, Debug, Args)]
pub(super) struct Load {
    /// Number of concurrent clients
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u64).range(1..=CLIENTS_MAX))]
    pub(super) clients: u64,
    /// Number of connections that they share [default: one per endpoint]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=CLIENTS_MAX))]
    pub(super) connections: Option<u64>,
    /// Duration of the run
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = parse_duration)]
    pub(super) duration: Duration,
    /// Stop after this number of operations, if that comes first
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) count: Option<u64>,
}

/// Flags of `bench put`.
#[derive(Debug, Args)]
pub struct PutArgs {
    #[command(flatten)]
    pub(super) load: Load,
    /// Size of a value in bytes
    #[arg(long, default_value_t = 128, value_parser = clap::value_parser!(u64).range(0..=3 << 19))]
    pub(super) value_size: u64,
    /// Number of keys to write to, in turn
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub(super) keys: u64,
    /// Write each value to a new key, and read all acknowledged writes back at the end
    #[arg(long, conflicts_with = "keys")]
    pub(super) verify: bool,
}

/// Flags of `bench put-stream`.
#[derive(Debug, Args)]
pub struct PutStreamArgs {
    #[command(flatten)]
    pub(super) load: Load,
    /// Size of a value in bytes
    #[arg(long, default_value_t = 128, value_parser = clap::value_parser!(u64).range(0..=3 << 19))]
    pub(super) value_size: u64,
    /// Number of keys to write to, in turn
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub(super) keys: u64,
    /// Maximum number of puts per message
    #[arg(long, default_value_t = 512, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000))]
    pub(super) batch: u64,
    /// Write each value to a new key, and read all acknowledged writes back at the end
    #[arg(long, conflicts_with = "keys")]
    pub(super) verify: bool,
}

/// Flags of `bench get`.
#[derive(Debug, Args)]
pub struct GetArgs {
    #[command(flatten)]
    pub(super) load: Load,
    /// Size of a value in bytes
    #[arg(long, default_value_t = 128, value_parser = clap::value_parser!(u64).range(0..=3 << 19))]
    pub(super) value_size: u64,
    /// Number of keys to write first and then read, in turn
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(super) keys: u64,
    /// Read the local state of the node that answers instead of asking the leader
    #[arg(long)]
    pub(super) stale: bool,
}

/// Flags of `bench lock` and `bench contend`.
#[derive(Debug, Args)]
pub struct LockArgs {
    #[command(flatten)]
    pub(super) load: Load,
    /// TTL of each lock
    #[arg(long, default_value = "30s", value_name = "DURATION", value_parser = parse_duration)]
    pub(super) ttl: Duration,
}

/// Flags of `bench append` and `bench subscribe`.
#[derive(Debug, Args)]
pub struct AppendArgs {
    #[command(flatten)]
    pub(super) load: Load,
    /// Size of an event in bytes
    #[arg(long, default_value_t = 128, value_parser = clap::value_parser!(u64).range(8..=1 << 20))]
    pub(super) value_size: u64,
    /// Number of events per append
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    pub(super) batch: u64,
}

/// Flags of `bench discovery`.
#[derive(Debug, Args)]
pub struct DiscoveryArgs {
    #[command(flatten)]
    pub(super) load: Load,
    /// Number of instances to register first and then change, in turn
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    pub(super) instances: u64,
}

/// A run: its name and its connections.
#[derive(Debug)]
pub(super) struct Run {
    /// The prefix of the run's keys, locks and streams.
    pub(super) name: String,
    pub(super) clients: Vec<Client>,
}

impl Run {
    /// The connection of a client.
    pub(super) fn client(&self, number: u64) -> Client {
        let at = usize::try_from(number).unwrap_or_default() % self.clients.len();
        self.clients[at].clone()
    }
}
