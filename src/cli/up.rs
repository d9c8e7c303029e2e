//! `quorate up`: the flags of a cluster on this machine.

use std::path::{Path, PathBuf};

use clap::Args;

use crate::{
    cli::{
        Error,
        common::{Input, encryption},
    },
    local::up::{self, LabOptions, UpOptions},
    server::Adapter,
};
use quorate_types::check_advertised;

/// The size of a new cluster without `--nodes`.
const NODES_DEFAULT: u8 = 3;

/// Flags of `up`.
#[derive(Debug, Default, Args)]
#[command(
    after_help = "Examples:\n  quorate up\n  quorate up --tls --auth\n  quorate up --nodes 5 --ephemeral -- --log-level debug\n\nThe table [node] of a --config file applies to every node, for example log_level = \"debug\"."
)]
pub struct UpArgs {
    #[command(flatten)]
    shape: Shape,
    /// Directory for the data of all nodes
    #[arg(long, env = "QUORATE_DATA_DIR", default_value = "./quorate-data", value_name = "DIR")]
    data_dir: PathBuf,
    /// Use a temporary directory and remove it when the cluster stops
    #[arg(long, conflicts_with = "data_dir")]
    ephemeral: bool,
    /// Create the cluster from a backup; - reads standard input
    #[arg(long, value_name = "FILE")]
    restore: Option<Input>,
    /// File with the private key, if the backup is encrypted
    #[arg(long, value_name = "FILE", requires = "restore")]
    identity: Option<PathBuf>,
    /// Generate certificates: peers need them to connect, clients need only the CA
    #[arg(long, conflicts_with = "expose")]
    tls: bool,
    /// Enforce permissions, and save an administrator's token as DIR/admin.token
    #[arg(long)]
    auth: bool,
    /// Answer DNS queries for the registered services, on PORT+51 and up
    #[arg(long)]
    dns: bool,
    /// Serve xDS, for gRPC clients that call xds:///NAME, on PORT+61 and up
    #[arg(long)]
    xds: bool,
    /// Serve feature flags, for flagd's OpenFeature providers, on PORT+71 and up
    #[arg(long)]
    flagd: bool,
    /// Serve Spring Cloud Config and SQL, and receive CloudEvents, on PORT+81 and up
    #[arg(long)]
    http: bool,
    /// Allow faults, from the web page and from `quorate lab`
    #[arg(long)]
    lab: bool,
    /// More flags for each node
    #[arg(last = true, value_name = "NODE FLAGS")]
    node_flags: Vec<String>,
}

#[derive(Debug, Default, Args)]
pub(crate) struct Shape {
    /// Number of nodes of a new cluster [default: 3]
    #[arg(long, env = "QUORATE_NODES", value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: Option<u8>,
    /// Port of the web page; clients use PORT+1 and up, peers PORT+11, admin HTTP PORT+21, etcd PORT+31, Kafka PORT+41
    #[arg(long, env = "QUORATE_BASE_PORT", default_value_t = 7400, value_name = "PORT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=65_486))]
    base_port: u16,
    /// Listen on all interfaces, so that anyone who reaches the ports has full access. HOST is this
    /// machine's name or address for other machines; omit it in a container with mapped ports
    #[arg(long, value_name = "HOST", num_args = 0..=1, default_missing_value = "127.0.0.1")]
    #[arg(value_parser = parse_host)]
    expose: Option<String>,
}

fn parse_host(host: &str) -> Result<String, &'static str> {
    // `check_advertised` expects a port, so an arbitrary one is added.
    if host.contains(':') || check_advertised(&format!("{host}:1")).is_err() {
        return Err("expected the name or IPv4 address that clients use, without a port");
    }
    Ok(host.to_owned())
}

/// The file's absolute path: nodes run in other directories, and the printed commands name it.
fn absolute(file: Option<PathBuf>) -> Result<Option<PathBuf>, Error> {
    let absolute = file.map(std::path::absolute).transpose();
    absolute.map_err(|error| Error::failed(format!("--restore: {error}")))
}

impl UpArgs {
    /// A cluster in a temporary directory.
    #[cfg(feature = "lab")]
    pub(crate) fn ephemeral(shape: Shape) -> Self {
        Self { shape, ephemeral: true, ..Self::default() }
    }

    pub(crate) async fn run(self, config: Option<&Path>) -> Result<(), Error> {
        let lab = self.lab.then(LabOptions::default);
        self.start(lab, config).await
    }

    pub(crate) async fn start(
        mut self,
        lab: Option<LabOptions>,
        config: Option<&Path>,
    ) -> Result<(), Error> {
        if let Some(file) = config {
            self.node_flags.extend(["--config".to_owned(), file.display().to_string()]);
        }
        let program = std::env::current_exe()
            .map_err(|error| Error::failed(format!("cannot find this program: {error}")))?;
        let typed_as = std::env::args().next().unwrap_or_else(|| "quorate".to_owned());
        let existing = if self.ephemeral { None } else { up::founders(&self.data_dir) };
        let backup = match &self.restore {
            Some(input) => Some(encryption::readable(input, self.identity.as_deref()).await?),
            None => None,
        };
        let adapters =
            [(self.xds, Adapter::Xds), (self.flagd, Adapter::Flagd), (self.http, Adapter::Http)];
        let options = UpOptions {
            nodes: self.shape.nodes.or(existing).unwrap_or(NODES_DEFAULT),
            base_port: self.shape.base_port,
            expose: self.shape.expose,
            data_dir: self.data_dir,
            ephemeral: self.ephemeral,
            restore: absolute(backup.as_ref().map(|backup| backup.path.clone()))?,
            tls: self.tls,
            auth: self.auth,
            dns: self.dns,
            adapters: adapters
                .into_iter()
                .filter_map(|(is_on, adapter)| is_on.then_some(adapter))
                .collect(),
            lab,
            node_flags: self.node_flags,
            program,
            typed_as,
        };
        up::run(options).await.map_err(|error| Error::failed(error.to_string()))
    }
}
