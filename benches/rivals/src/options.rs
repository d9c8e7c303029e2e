//! The flags.

use std::{collections::BTreeSet, net::SocketAddr, path::PathBuf, str::FromStr, time::Duration};

use clap::{Parser, Subcommand, ValueEnum};

use quorate_harness::load::Times;

/// The same closed loop against Quorate and etcd, three members each, alternating.
#[derive(Debug, Parser)]
#[command(name = "rivals", version, max_term_width = 100)]
#[command(
    after_help = "Examples:\n  rivals                                everything, 3 rounds\n  rivals --only put,get --clients 64    two cells of each system\n  rivals --systems quorate --only put   no rival, no ratio: for tuning\n  rivals --only failover --kills 20\n  rivals --systems quorate --profile    where the processor time goes\n  rivals table --runs 3                 the figures of the README\n  rivals versus 'OLD unary' NEW         two builds in short turns\n  rivals flat --minutes 5"
)]
pub(crate) struct Options {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    /// The program of Quorate [default: builds this repository as a release does]
    #[arg(long, global = true, env = "QUORATE_PROGRAM", value_name = "PATH")]
    pub(crate) quorate: Option<PathBuf>,
    /// The program of etcd [default: builds version 3.7.3 with Go]
    #[arg(long, global = true, env = "ETCD_PROGRAM", value_name = "PATH")]
    pub(crate) etcd: Option<PathBuf>,
    /// The program nats-server [default: builds version 2.15.3 with Go]
    #[arg(long, global = true, env = "NATS_PROGRAM", value_name = "PATH")]
    pub(crate) nats: Option<PathBuf>,
    /// The program of UmaDB
    #[arg(
        long,
        global = true,
        env = "UMADB_PROGRAM",
        value_name = "PATH",
        default_value = "umadb"
    )]
    pub(crate) umadb: PathBuf,
    /// Which systems run
    #[arg(long, value_delimiter = ',', default_values = ["quorate", "etcd"])]
    pub(crate) systems: Vec<System>,
    /// Which workloads run [default: all]
    #[arg(long, global = true, value_delimiter = ',')]
    pub(crate) only: Vec<Workload>,
    /// Which numbers of clients run [default: those of each workload]
    #[arg(long, global = true, value_delimiter = ',')]
    pub(crate) clients: Vec<usize>,
    /// How often both systems are started and measured
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rounds: u32,
    /// How long a cell is measured, in seconds
    #[arg(long, default_value_t = 4.0)]
    pub(crate) seconds: f64,
    /// How long a cell runs before it is measured, in seconds
    #[arg(long, default_value_t = 1.0)]
    pub(crate) warm_up: f64,
    /// How many turns each contestant has in a cell [default: 30; table: 2; events: 6]
    #[arg(long, global = true, value_parser = clap::value_parser!(u16).range(1..))]
    turns: Option<u16>,
    /// How long a turn is measured, after a third as much warm-up, or 1 s [default: 0.2; table: 5;
    /// events: 1]
    #[arg(long, global = true, value_name = "SECONDS")]
    turn_seconds: Option<f64>,
    /// How many connections to each member the clients share
    #[arg(long, global = true, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) connections: u16,
    /// How many bytes a value has
    #[arg(long, default_value_t = 256)]
    pub(crate) value_size: usize,
    /// How many keys are written and read
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) keys: u64,
    /// How often the leader is killed, over all rounds
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) kills: u32,
    /// How many puts lie between the two measurements of memory, and before short turns
    #[arg(long, global = true, default_value_t = 100_000)]
    pub(crate) memory_puts: u64,
    /// How long a cluster is idle before its memory is measured, in seconds
    #[arg(long, default_value_t = 5.0)]
    pub(crate) idle: f64,
    /// Have Quorate's client send each call by itself, without batches
    #[arg(long, global = true)]
    pub(crate) unary: bool,
    /// Send Quorate's puts, reads and locks through its listener for etcd's API
    #[arg(long, conflicts_with = "unary")]
    pub(crate) etcd_api: bool,
    /// Further flags of every `quorate node`, separated by spaces
    #[arg(long, value_name = "FLAGS", default_value = "", allow_hyphen_values = true)]
    pub(crate) quorate_flags: String,
    /// Further flags of every etcd, separated by spaces
    #[arg(long, value_name = "FLAGS", default_value = "", allow_hyphen_values = true)]
    pub(crate) etcd_flags: String,
    /// Where the members' data goes, in a directory of the run's own; a real disk
    #[arg(long, global = true, value_name = "DIR", default_value = ".")]
    pub(crate) dir: PathBuf,
    /// Divide Quorate's processor time by kind of work; needs perf, and slows the run down
    #[arg(long)]
    pub(crate) profile: bool,
    /// Also write everything that was measured, as JSON
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Command {
    /// Quorate alone: the cost of a write by the number of keys, and over time
    Flat {
        /// The numbers of keys, ascending
        #[arg(long, value_delimiter = ',', default_value = "1000,10000,100000,1000000,10000000")]
        sizes: Vec<u64>,
        /// How long the steady load lasts
        #[arg(long, default_value_t = 40)]
        minutes: u32,
        /// How many keys it overwrites
        #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
        steady_keys: u64,
        /// Also draw both as SVG
        #[arg(long, value_name = "FILE")]
        chart: Option<PathBuf>,
    },
    /// Quorate alone: what idle watches cost, and how far apart the watchers of one key get a change
    Watches {
        /// How many watches get no change
        #[arg(long, default_value_t = 5_000)]
        idle: usize,
        /// How many watch one key
        #[arg(long, default_value_t = 1_000)]
        watchers: usize,
    },
    /// Quorate alone: kill -9 under the load of `quorate bench put --verify`
    Kills {
        /// How often one, two or all nodes are killed
        #[arg(long, default_value_t = 50)]
        times: u32,
    },
    /// Against etcd and JetStream in the steady state, in turns
    Table {
        /// How often all is measured; each run is a column
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
        runs: u32,
        /// Also write the ratios of the rates, for chart.py
        #[arg(long, value_name = "FILE")]
        json: Option<PathBuf>,
    },
    /// Appends and reads of events against JetStream and UmaDB, in turns
    Events {
        /// Compare with this other build of Quorate, and not with the rivals
        #[arg(long, value_name = "PROGRAM")]
        baseline: Option<PathBuf>,
    },
    /// Quorate alone: the disk space of an event, and what a trim returns
    Disk,
    /// Compare variants of Quorate with the first, in short turns
    Versus {
        /// Each is one argument with any of these words: a program, NAME=VALUE for the environment
        /// of its nodes, and `unary` or `batching`
        #[arg(required = true, num_args = 2..)]
        variants: Vec<Variant>,
    },
    /// Quorate alone: what enforced permissions cost puts and reads, in short turns
    Permissions {
        /// How many users the large cluster has; all of them call
        #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
        users: u64,
        /// How many roles it has
        #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..))]
        roles: u64,
    },
    /// Compare puts and reads with a token and with a JWT to those of an earlier build, in short turns
    Credentials {
        /// The program of the earlier build
        before: PathBuf,
    },
    /// Answers with what it is asked; the run starts it by itself
    #[command(hide = true)]
    EchoServer { listen: SocketAddr },
}

/// A way to run Quorate. What it leaves open comes from the other flags.
#[derive(Clone, Debug, Default)]
pub(crate) struct Variant {
    pub(crate) name: String,
    pub(crate) program: Option<PathBuf>,
    /// Each is `NAME=VALUE`.
    pub(crate) environment: Vec<String>,
    pub(crate) batching: Option<bool>,
}

impl FromStr for Variant {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut variant = Self { name: text.to_owned(), ..Self::default() };
        for word in text.split_whitespace() {
            match word {
                "unary" | "batching" => variant.batching = Some(word == "batching"),
                _ if word.contains('=') => variant.environment.push(word.to_owned()),
                _ if variant.program.is_none() => variant.program = Some(word.into()),
                _ => return Err(format!("{word:?} is a second program; name only one")),
            }
        }
        Ok(variant)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum System {
    Quorate,
    Etcd,
    #[value(skip)]
    JetStream,
    #[value(skip)]
    UmaDb,
}

impl System {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Quorate => "quorate",
            Self::Etcd => "etcd",
            Self::JetStream => "JetStream",
            Self::UmaDb => "UmaDB",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Workload {
    /// Put a value at a random key
    Put,
    /// Puts through one stream; Quorate only
    PutStream,
    /// Read a random key, linearizable
    Get,
    /// Append one event, each client to its own stream; not for etcd
    Append,
    /// The same with 100 events at once; only on request
    Batch,
    /// Acquire and release, each client its own lock
    Lock,
    /// One lock that all clients want
    Handover,
    /// From kill -9 of the leader to the next accepted write
    Failover,
    /// Resident memory, idle and after a load
    Memory,
    /// A bare echo over gRPC
    Echo,
    /// One fsync
    Fsync,
}

impl Workload {
    pub(crate) const ALL: [Self; 10] = [
        Self::Fsync,
        Self::Echo,
        Self::Memory,
        Self::Put,
        Self::PutStream,
        Self::Get,
        Self::Append,
        Self::Lock,
        Self::Handover,
        Self::Failover,
    ];

    /// Those that `cells` runs, in their order.
    pub(crate) const LOOPS: [Self; 6] =
        [Self::Put, Self::Get, Self::Lock, Self::Handover, Self::Append, Self::Batch];

    /// The numbers of clients it runs with.
    pub(crate) const fn clients(self) -> &'static [usize] {
        match self {
            Self::Put | Self::Get | Self::Append | Self::Echo => &[1, 64, 256],
            Self::Batch => &[16],
            Self::Lock => &[1, 64],
            Self::Handover => &[2, 16, 64],
            Self::PutStream | Self::Failover | Self::Memory | Self::Fsync => &[],
        }
    }
}

impl Options {
    pub(crate) fn times(&self) -> Times {
        Times {
            warm_up: Duration::from_secs_f64(self.warm_up),
            measured: Duration::from_secs_f64(self.seconds),
        }
    }

    /// The number of turns, and the times of each.
    pub(crate) fn turns(&self) -> (usize, Times) {
        let (turns, seconds) = match self.command {
            Some(Command::Table { .. }) => (2, 5.0),
            Some(Command::Events { .. }) => (6, 1.0),
            _ => (30, 0.2),
        };
        let measured = Duration::from_secs_f64(self.turn_seconds.unwrap_or(seconds));
        let warm_up = (measured / 3).min(Duration::from_secs(1));
        (self.turns.unwrap_or(turns).into(), Times { warm_up, measured })
    }

    pub(crate) fn workloads(&self) -> BTreeSet<Workload> {
        let only = if self.only.is_empty() { &Workload::ALL[..] } else { &self.only };
        only.iter().copied().collect()
    }

    pub(crate) fn clients_of(&self, workload: Workload) -> Vec<usize> {
        if self.clients.is_empty() { workload.clients().to_vec() } else { self.clients.clone() }
    }
}
