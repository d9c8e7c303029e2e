//! The options of a test cluster.

use std::path::PathBuf;

use quorate_addresses::Adapter;
#[cfg(feature = "server")]
use quorate_server::Settings;

/// Configures a test cluster.
#[derive(Clone, Debug)]
pub struct ClusterBuilder {
    pub(super) nodes: u8,
    pub(super) program: Option<PathBuf>,
    pub(super) flags: Vec<String>,
    pub(super) dir: Option<PathBuf>,
    pub(super) settings: String,
    pub(super) restore: Option<PathBuf>,
    pub(super) tls: bool,
    pub(super) auth: bool,
    pub(super) lab: bool,
    pub(super) adapters: Vec<Adapter>,
}

impl ClusterBuilder {
    pub(super) const fn new(nodes: u8) -> Self {
        Self {
            nodes,
            program: None,
            flags: Vec::new(),
            dir: None,
            settings: String::new(),
            restore: None,
            tls: false,
            auth: false,
            lab: false,
            adapters: Vec::new(),
        }
    }

    /// Runs this binary as one process per node, instead of running the nodes inside the test's
    /// process.
    #[must_use]
    pub fn program(mut self, program: impl Into<PathBuf>) -> Self {
        self.program = Some(program.into());
        self
    }

    /// Adds flags to each `quorate node` command. They apply only with [`ClusterBuilder::program`].
    #[must_use]
    pub fn flags(mut self, flags: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.flags.extend(flags.into_iter().map(Into::into));
        self
    }

    /// Keeps the nodes' data and logs in this directory, instead of a temporary one. The cluster
    /// creates it if necessary, and the caller removes it.
    #[must_use]
    pub fn dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.dir = Some(dir.into());
        self
    }

    /// Settings for all nodes, in TOML as under `[node]` in a `--config` file. Addresses, ids and
    /// data directories are set by the cluster and cannot be changed.
    #[must_use]
    pub fn settings(mut self, toml: impl Into<String>) -> Self {
        self.settings = toml.into();
        self
    }

    /// Creates the cluster from this backup.
    #[must_use]
    pub fn restore(mut self, file: impl Into<PathBuf>) -> Self {
        self.restore = Some(file.into());
        self
    }

    /// Generates certificates: clients trust the CA at [`Cluster::ca_file`], peers require
    /// certificates from each other.
    #[must_use]
    pub const fn tls(mut self) -> Self {
        self.tls = true;
        self
    }

    /// Enforces permissions. [`Cluster::client`] is then the administrator, whose token is in
    /// [`Cluster::token_file`]; [`Cluster::client_as`] is any other caller.
    #[must_use]
    pub const fn auth(mut self) -> Self {
        self.auth = true;
        self
    }

    /// Enables [`Cluster::break_link`] and related methods.
    #[must_use]
    pub const fn lab(mut self) -> Self {
        self.lab = true;
        self
    }

    /// Serves etcd's API at [`Cluster::etcd_address`].
    #[must_use]
    pub fn etcd(mut self) -> Self {
        self.adapters.push(Adapter::Etcd);
        self
    }

    /// Serves Kafka's protocol at [`Cluster::kafka_address`].
    #[must_use]
    pub fn kafka(mut self) -> Self {
        self.adapters.push(Adapter::Kafka);
        self
    }

    /// Serves xDS at [`Cluster::xds_address`].
    #[must_use]
    pub fn xds(mut self) -> Self {
        self.adapters.push(Adapter::Xds);
        self
    }

    /// Serves flagd's sync service at [`Cluster::flagd_address`].
    #[must_use]
    pub fn flagd(mut self) -> Self {
        self.adapters.push(Adapter::Flagd);
        self
    }

    /// Serves Spring Cloud Config and CloudEvents at [`Cluster::http_address`].
    #[must_use]
    pub fn http(mut self) -> Self {
        self.adapters.push(Adapter::Http);
        self
    }

    /// The settings of the nodes inside this process, for a cluster in `dir`.
    #[cfg(feature = "server")]
    pub(super) fn parsed_settings(&self, dir: &std::path::Path) -> Settings {
        let read = Settings::from_toml(&self.settings);
        let mut settings = read.unwrap_or_else(|error| panic!("the cluster's settings: {error}"));
        settings.lab = Some(self.lab);
        if self.auth {
            settings.admin_token_file = Some(crate::node::admin_token::file(dir));
        }
        settings
    }
}
