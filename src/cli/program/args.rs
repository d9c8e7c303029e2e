//! The commands. Each command's own flags are defined in its file, and its heading in `help.rs`.

use clap::{Parser, Subcommand};

#[cfg(feature = "lab")]
use crate::cli::lab::{LabArgs, check, sim, web};
use crate::cli::{
    Globals, auth, bench,
    cluster::{self, archive, restore, salvage, snapshot, status},
    config, discovery, election, event, kv, lock, node,
    program::{completions, manual},
    saga, session, shard, sql, transaction, up,
};

/// A coordination and event-streaming server on one Raft log, and its command line.
#[derive(Debug, Parser)]
#[command(name = "quorate", bin_name = "quorate")]
#[command(version = LONG_VERSION, max_term_width = 100)]
#[command(
    after_help = "Start a cluster on this machine:\n  quorate up\n\nand in another terminal:\n  quorate status\n  quorate kv put greeting hello\n  quorate lock acquire demo -- sleep 5"
)]
pub struct Cli {
    /// The options that every command accepts.
    #[command(flatten)]
    pub globals: Globals,
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

/// The version, and in a release its commit.
const LONG_VERSION: &str = env!("QUORATE_VERSION");

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start a cluster on this machine
    Up(up::UpArgs),
    /// Run one node
    Node(Box<node::NodeArgs>),
    /// Show the status of all nodes
    Status(status::StatusArgs),
    /// Read, write and watch keys
    #[command(subcommand)]
    Kv(kv::KvCommand),
    /// Acquire and inspect locks with fencing tokens
    #[command(subcommand)]
    Lock(lock::LockCommand),
    /// Run a command as the leader of an election
    Elect(election::ElectArgs),
    /// List and watch elections, and act as a leader
    #[command(subcommand)]
    Election(election::ElectionCommand),
    /// Register and discover services
    #[command(subcommand, visible_alias = "discovery")]
    Service(discovery::ServiceCommand),
    /// Assign shards to the instances of a service, with one owner each
    #[command(subcommand)]
    Shards(shard::ShardsCommand),
    /// Publish and watch configuration documents
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Open, renew, close and inspect sessions and leases
    #[command(subcommand)]
    Session(session::SessionCommand),
    /// Append to, read and subscribe to event streams
    #[command(subcommand)]
    Events(event::EventsCommand),
    /// Query event streams with SQL, in a shell or from a file
    Sql(sql::SqlArgs),
    /// Commit across databases, keys and events; see and resolve what is in doubt
    #[command(subcommand)]
    Transactions(transaction::TransactionsCommand),
    /// Run steps in several services, and compensate them if one fails
    Saga(saga::SagaArgs),
    /// Relay the rows of a database's outbox table into streams
    #[command(after_help = transaction::OUTBOX_HELP)]
    Outbox(transaction::DatabaseArgs),
    /// Add, remove and replace members; compare their states; show their settings
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Save a backup, or verify one; `up --restore` and `node --restore` restore it
    #[command(subcommand)]
    Backup(snapshot::SnapshotCommand),
    /// Show and release what a restored cluster holds back; `up --restore` and `node --restore` restore
    #[command(subcommand)]
    Restore(restore::RestoreCommand),
    /// Archive the log in object storage, restore any moment, keep a standby
    #[command(subcommand)]
    Archive(archive::ArchiveCommand),
    /// Export the readable keys and events of a stopped node's damaged data directory
    Salvage(salvage::SalvageArgs),
    /// Turn permissions on, and check what a user may do
    #[command(subcommand)]
    Auth(auth::AuthCommand),
    /// Manage users
    #[command(subcommand)]
    User(auth::UserCommand),
    /// Manage roles and their grants
    #[command(subcommand)]
    Role(auth::RoleCommand),
    /// Create, list and revoke the tokens of users
    #[command(subcommand)]
    Token(auth::TokenCommand),
    /// Accept the JWTs of Kubernetes or of an OpenID provider, and give them roles
    #[command(subcommand)]
    Issuer(auth::IssuerCommand),
    /// Manage namespaces: prefixes with roles and quotas
    #[command(subcommand)]
    Namespace(auth::NamespaceCommand),
    /// Measure a cluster's throughput and latency
    #[command(subcommand)]
    Bench(bench::BenchCommand),
    /// Open the laboratory in a browser, run experiments, test your program, inject faults
    #[cfg(feature = "lab")]
    Lab(LabArgs),
    /// Serve the web page of a running cluster
    #[cfg(feature = "lab")]
    Web(web::WebArgs),
    /// Run one simulation for the web page
    #[command(name = quorate_web::job::COMMAND, hide = true)]
    #[command(after_help = "Example: started by\n  quorate lab")]
    #[cfg(feature = "lab")]
    WebJob,
    /// Check recorded histories of calls for linearizability
    #[cfg(feature = "lab")]
    Check(check::CheckArgs),
    /// Simulate faulty clusters from a seed or plan, and shrink failing plans
    #[cfg(feature = "lab")]
    Sim(sim::SimArgs),
    /// Run the CMD of another command, and stop it if `quorate` dies
    #[command(
        hide = true,
        after_help = "Example: started by\n  quorate lock acquire demo -- sleep 5"
    )]
    Watchdog,
    /// Print a completion script for a shell
    Completions(completions::CompletionsArgs),
    /// Write a manual page for each command
    #[command(hide = true)]
    Manual(manual::ManualArgs),
    /// Print the version
    #[command(after_help = "Example:\n  quorate version")]
    Version,
}
