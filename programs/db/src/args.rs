//! The command line. `quorate transactions ...` and `quorate outbox ...` pass theirs on unchanged.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use clap::{ArgGroup, Args, Parser, Subcommand};
use quorate_connect::companion::{ClusterFlags, Format, parse_duration};

/// The commands of Quorate that connect to PostgreSQL, MySQL or MariaDB
#[derive(Parser)]
#[command(name = "quorate-db", version)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) area: Area,
    #[command(flatten)]
    pub(crate) globals: Globals,
}

#[derive(Subcommand)]
pub(crate) enum Area {
    /// Set up databases for two-phase commit, and finish the branches of crashed clients
    #[command(subcommand)]
    Transactions(Transactions),
    /// Move the rows of the table quorate_outbox into streams
    #[command(subcommand)]
    Outbox(Outbox),
}

#[derive(Subcommand)]
pub(crate) enum Transactions {
    /// Create the table quorate_resource in each database, and register it as a resource
    #[command(
        after_help = "Example: quorate transactions init orders --database postgres://db/shop"
    )]
    Init {
        #[command(flatten)]
        databases: Databases,
        /// Accept a database that was restored or moved here; the original must be gone
        #[arg(long)]
        adopt: bool,
    },
    /// Check whether each database is set up for transactions; exits with 1 if one is not
    #[command(after_help = "Example: quorate transactions check --config databases.toml")]
    Check(Databases),
    /// Commit or roll back the branches that clients leave prepared, until SIGTERM
    #[command(after_help = "Example: quorate transactions resolve --config databases.toml")]
    Resolve {
        #[command(flatten)]
        databases: Databases,
        /// The pause between two scans of a database
        #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = duration)]
        interval: Duration,
        /// Abort an undecided transaction whose branch has been prepared for this long
        #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
        abort_after: Duration,
        #[command(flatten)]
        service: Service,
    },
    /// Commit or roll back the prepared branches of a transaction whose state is unknown
    #[command(group = ArgGroup::new("decision").required(true))]
    #[command(
        after_help = "Example: quorate transactions settle ID --rollback --config databases.toml"
    )]
    Settle {
        /// The transaction's id, as in `quorate transactions list`
        id: String,
        #[command(flatten)]
        databases: Databases,
        /// Commit them
        #[arg(long, group = "decision")]
        commit: bool,
        /// Roll them back
        #[arg(long, group = "decision")]
        rollback: bool,
    },
}

#[derive(Subcommand)]
pub(crate) enum Outbox {
    /// Create the table quorate_outbox in each database
    #[command(after_help = "Example: quorate outbox init --database postgres://db/shop")]
    Init(Databases),
    /// Append the rows to their streams and delete them, until SIGTERM
    #[command(
        after_help = "Example: quorate outbox relay --database postgres://db/shop --stream orders"
    )]
    Relay {
        #[command(flatten)]
        databases: Databases,
        /// The stream of rows that name none; `stream` in --config takes precedence
        #[arg(long, value_name = "NAME")]
        stream: Option<String>,
        /// The pause before an empty table is read again; at most 30s
        #[arg(long, value_name = "DURATION", default_value = "100ms", value_parser = duration)]
        interval: Duration,
        #[command(flatten)]
        service: Service,
    },
    /// Show how many rows wait, the oldest one, whether a relay runs, and which row blocks it
    #[command(after_help = "Example: quorate outbox status --config databases.toml -o json")]
    Status(Databases),
    /// Move a row into the table quorate_outbox_parked, so that later rows pass it
    #[command(after_help = "Example: quorate outbox park 1042 --database postgres://db/shop")]
    Park(Row),
    /// List the parked rows, and why they blocked
    #[command(after_help = "Example: quorate outbox parked --database postgres://db/shop")]
    Parked(Databases),
    /// Move a parked row to the end of the outbox
    #[command(after_help = "Example: quorate outbox unpark 1042 --database postgres://db/shop")]
    Unpark(Row),
}

/// A row of one outbox.
#[derive(Args)]
pub(crate) struct Row {
    /// The row's id, as in `quorate outbox status` or `quorate outbox parked`
    pub(crate) id: i64,
    #[command(flatten)]
    pub(crate) databases: Databases,
}

/// The databases that a command works on.
#[derive(Args)]
pub(crate) struct Databases {
    /// Only this database of --config; with --database, the resource's name, which `transactions` needs
    pub(crate) name: Option<String>,
    /// The URL of one database, in place of those in --config: postgres://... or mysql://...
    #[arg(long, env = "QUORATE_DATABASE", hide_env_values = true, value_name = "URL")]
    pub(crate) database: Option<String>,
}

/// The flags of a relay and of a resolver.
#[derive(Args)]
pub(crate) struct Service {
    /// Address to serve /metrics, /livez and /readyz on, over HTTP [default: off]
    #[arg(long, env = "QUORATE_DB_ADMIN_LISTEN", value_name = "IP:PORT", value_parser = address)]
    pub(crate) admin_listen: Option<SocketAddr>,
}

/// Flags that are accepted before or after the command, as in `quorate`.
#[derive(Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Globals {
    /// TOML file with a `[[database]]` table for each database: name, and url, url_env or url_file
    #[arg(
        long,
        global = true,
        env = "QUORATE_CONFIG",
        hide_env_values = true,
        value_name = "FILE"
    )]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) cluster: ClusterFlags,
    /// Time limit of each call to the nodes, including retries [default: 5s]
    #[arg(long, global = true, env = "QUORATE_TIMEOUT", hide_env_values = true)]
    #[arg(value_name = "DURATION", value_parser = duration)]
    pub(crate) timeout: Option<Duration>,
    /// Output format [default: table]
    #[arg(short, long, global = true, env = "QUORATE_OUTPUT", hide_env_values = true)]
    #[arg(value_name = "FORMAT")]
    pub(crate) output: Option<Format>,
}

/// Parses IP:PORT. IPv6 needs no brackets, because Kubernetes puts none around a pod's address.
fn address(text: &str) -> Result<SocketAddr, String> {
    let split = || {
        let (ip, port) = text.rsplit_once(':')?;
        Some(SocketAddr::new(ip.parse().ok()?, port.parse().ok()?))
    };
    let wrong = || format!("`{text}` is not IP:PORT, such as 127.0.0.1:7491");
    text.parse().ok().or_else(split).ok_or_else(wrong)
}

/// Parses a duration above zero and up to a year, such as `250ms` or `1.5s`.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    parse_duration(text, 365).map_err(|error| error.to_string())
}
