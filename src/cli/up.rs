//! `quorate up`: the flags of a cluster on this machine. `lab` runs it.

use std::path::{Path, PathBuf};

use clap::Args;

use crate::{
    cli::Error,
    local::up::{self, UpOptions},
};

/// Flags of `up`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  quorate up\n  quorate up --tls\n  quorate up --nodes 5 --ephemeral -- --log-level debug\n\nThe table [node] of a --config file applies to every node, for example log_level = \"debug\"."
)]
pub struct UpArgs {
    /// Number of nodes of a new cluster [default: 3]
    #[arg(long, env = "QUORATE_NODES", value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: Option<u8>,
    /// First port: clients use PORT+1 and up, peers PORT+11 and up, admin HTTP PORT+21 and up
    #[arg(long, env = "QUORATE_BASE_PORT", default_value_t = 7400, value_name = "PORT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=65_506))]
    base_port: u16,
    /// Directory for the data of all nodes
    #[arg(long, env = "QUORATE_DATA_DIR", default_value = "./quorate-data", value_name = "DIR")]
    data_dir: PathBuf,
    /// Use a temporary directory and remove it when the cluster stops
    #[arg(long, conflicts_with = "data_dir")]
    ephemeral: bool,
    /// Create the cluster from a backup
    #[arg(long, value_name = "FILE")]
    restore: Option<PathBuf>,
    /// Generate certificates: peers need them to connect, clients need only the CA
    #[arg(long)]
    tls: bool,
    /// Answer DNS queries for the registered services, on PORT+31 and up
    #[arg(long)]
    dns: bool,
    /// Let `quorate lab` inject faults into the links between the nodes
    #[arg(long)]
    lab: bool,
    /// More flags for each node
    #[arg(last = true, value_name = "NODE FLAGS")]
    node_flags: Vec<String>,
}

/// The file's absolute path: nodes run in other directories, and the printed commands name it.
fn absolute(file: Option<PathBuf>) -> Result<Option<PathBuf>, Error> {
    let absolute = file.map(std::path::absolute).transpose();
    absolute.map_err(|error| Error::failed(format!("--restore: {error}")))
}

impl UpArgs {
    pub(crate) async fn run(mut self, config: Option<&Path>) -> Result<(), Error> {
        if self.lab {
            self.node_flags.push("--lab".to_owned());
        }
        if let Some(file) = config {
            self.node_flags.extend(["--config".to_owned(), file.display().to_string()]);
        }
        let program = std::env::current_exe()
            .map_err(|error| Error::failed(format!("cannot find this program: {error}")))?;
        let typed_as = std::env::args().next().unwrap_or_else(|| "quorate".to_owned());
        let existing = up::founders(&self.data_dir).filter(|_| !self.ephemeral);
        let options = UpOptions {
            nodes: self.nodes.or(existing).unwrap_or(3),
            base_port: self.base_port,
            data_dir: self.data_dir,
            ephemeral: self.ephemeral,
            restore: absolute(self.restore)?,
            tls: self.tls,
            dns: self.dns,
            node_flags: self.node_flags,
            program,
            typed_as,
        };
        up::run(options).await.map_err(|error| Error::failed(error.to_string()))
    }
}
