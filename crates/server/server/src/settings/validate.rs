//! The configuration of a node, and its validation before anything is opened.
//!
//! [`Config`] has the values as given, [`ValidConfig`] those from which a server can be started.
//! Validation does not access the disk or the network.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf};

use serde::{Deserialize, Serialize};

use crate::{discovery::DiscoverySettings, settings::secure::PeerTls};
use quorate_api::{Limits, OverloadControl, sql::SqlLimits};
use quorate_net::ConnectionLimits;
use quorate_net::TlsFiles;
use quorate_types::{Duration, NodeId};

/// The log format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Plain text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// All settings of a node. See [`Config::validate`] for the limits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Config {
    /// Node id: unique in the cluster, never changed or used again. Required with `bootstrap`;
    /// otherwise 0 stands for the id in the data directory, or for one that the cluster assigns.
    pub id: u64,
    /// Directory for the node's data. Required.
    pub data_dir: PathBuf,
    /// Address to listen on for clients: `IP:PORT`; port 0 uses any free port.
    pub listen: String,
    /// Address to listen on for peers: `IP:PORT`; port 0 uses any free port.
    pub peer_listen: String,
    /// Address to serve health checks and metrics on, over HTTP: `IP:PORT`; port 0 uses any free
    /// port.
    pub admin_listen: String,
    /// Address that clients should connect to: `HOST:PORT`; empty means the `listen` address.
    pub advertise: String,
    /// Address that peers should connect to: `HOST:PORT`; empty means this node's entry in
    /// `initial_cluster`, else the `peer_listen` address.
    pub peer_advertise: String,
    /// Zone of this node, reported to clients; may be empty.
    pub zone: String,
    /// Weight of this node for clients that balance by weight: 1 to 65,535.
    pub weight: u32,
    /// Addresses that probes may go to: `none`, or a list of `own-address`, `own-host` and networks
    /// such as `10.0.0.0/8`, separated by commas.
    pub probe_targets: String,
    /// Address to answer DNS queries on, over UDP and TCP: `IP:PORT`; empty disables it.
    pub dns_listen: String,
    /// Domain of the DNS queries; at most 100 bytes.
    pub dns_domain: String,
    /// Creates a new cluster if the data directory is empty.
    pub bootstrap: bool,
    /// All members and their peer addresses: `1=HOST:PORT,2=HOST:PORT`. A node with an empty data
    /// directory creates the cluster with them. Later the list is optional and only gives addresses.
    pub initial_cluster: String,
    /// Peer addresses of members, `HOST:PORT,...`, through which a node with an empty data directory
    /// joins their cluster. No effect later.
    pub join: String,
    /// Backup to create the cluster from, together with `bootstrap`; empty is none.
    pub restore: PathBuf,
    /// Allows plaintext on addresses other than loopback.
    pub insecure_listen: bool,
    /// Server certificate for clients (PEM, with intermediates); empty means plaintext.
    pub tls_cert: PathBuf,
    /// Private key of `tls_cert` (PEM).
    pub tls_key: PathBuf,
    /// CAs of the client certificates (PEM); if empty, clients need no certificate.
    pub tls_client_ca: PathBuf,
    /// Certificate for connections between peers, in both directions (PEM, with intermediates);
    /// empty means plaintext.
    pub peer_tls_cert: PathBuf,
    /// Private key of `peer_tls_cert` (PEM).
    pub peer_tls_key: PathBuf,
    /// CAs of the peers' certificates (PEM). Peers always require certificates.
    pub peer_tls_ca: PathBuf,
    /// Name that every peer's certificate must be valid for, on both sides; if empty, the host in
    /// the peer's address is checked.
    pub peer_tls_name: String,
    /// Log format.
    pub log_format: LogFormat,
    /// Log level, or directives such as `info,quorate_raft=debug`.
    pub log_level: String,
    /// Stops the node when its standard input closes; `up` sets it for its children.
    pub stop_on_stdin_close: bool,
    /// Interval of a leader's heartbeats; 5 ms to 10 s.
    pub heartbeat_interval: Duration,
    /// Minimum time without a heartbeat after which a follower starts an election; at least 3
    /// heartbeat intervals.
    pub election_timeout_min: Duration,
    /// Maximum of that time; more than the minimum.
    pub election_timeout_max: Duration,
    /// Bytes of applied log to keep for followers that lag behind; at least 1 MiB. Beyond 4 MiB
    /// it is kept on disk, and only while a member needs it.
    pub retained_log_bytes: u64,
    /// How often the members' states are compared; at least 1 s, or zero if this node starts no scrub.
    pub scrub_interval: Duration,
    /// Requests that take at least this long are logged with the time of each stage; zero disables
    /// it.
    pub slow_request: Duration,
    /// OpenTelemetry collector to which requests are exported as spans, over OTLP with gRPC:
    /// `http://HOST:PORT`; empty disables it. Needs a build with the feature `otel`.
    pub otlp_endpoint: String,
    /// Maximum bytes per second for sending snapshots to all peers; at least 1 MiB, or 0 for no
    /// limit.
    pub snapshot_rate: u64,
    /// Minimum free space in the file system of the data directory, in bytes. Below it, the
    /// cluster rejects requests that need space; 0 disables the check.
    pub min_free_disk: u64,
    /// New keys are rejected while the index of keys takes more bytes of memory; 0 is no limit.
    pub index_memory: u64,
    /// The cluster's feature level is not raised above this, so that its nodes can go back to an
    /// earlier version. 0 is no limit.
    pub feature_level_max: u32,
    /// Maximum number of concurrent reads and writes; more are rejected as overload. At least 1,
    /// like the next two limits.
    pub calls_max: usize,
    /// Overload control: an adaptive limit that follows the latency with load shedding by class,
    /// or only the fixed limits.
    pub overload_control: OverloadControl,
    /// Maximum number of calls that wait for a lock.
    pub waits_max: usize,
    /// Maximum number of open streams; session keep-alive streams have a limit of the same size.
    pub streams_max: usize,
    /// Maximum number of SQL statements that clients run at the same time; at least 1.
    pub sql_queries_max: usize,
    /// Bytes of memory for all SQL queries, of which interactive ones get at most half; at least
    /// 16 MiB.
    pub sql_memory: u64,
    /// Bytes of memory for one interactive query; at least 1 MiB.
    pub sql_query_memory: u64,
    /// Maximum number of client connections; more are closed. At least 1, like the next limit.
    pub connections_max: usize,
    /// Maximum number of peer connections.
    pub peer_connections_max: usize,
    /// Maximum number of concurrent calls and streams per connection; at least 1.
    pub streams_per_connection_max: u32,
    /// Maximum size of a message from a client, in bytes; 64 KiB to 64 MiB.
    pub message_bytes_max: usize,
    /// Maximum size of a call's headers, in bytes; 4 KiB to 1 MiB.
    pub header_bytes_max: u32,
    /// Time limit for a TLS handshake, and for the first bytes of a connection; 100 ms to 1 min.
    pub handshake_timeout: Duration,
    /// Idle time after which a client connection is probed; 1 s to 1 h.
    pub keepalive_interval: Duration,
    /// Time limit for the response to that probe; 1 s to 1 h.
    pub keepalive_timeout: Duration,
    /// Lets clients inject faults into this node's links; all addresses must be loopback.
    pub lab: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            id: 0,
            data_dir: PathBuf::new(),
            listen: "127.0.0.1:7401".to_owned(),
            peer_listen: "127.0.0.1:7411".to_owned(),
            admin_listen: "127.0.0.1:7421".to_owned(),
            advertise: String::new(),
            peer_advertise: String::new(),
            zone: String::new(),
            weight: 1,
            probe_targets: "own-address".to_owned(),
            dns_listen: String::new(),
            dns_domain: "quorate".to_owned(),
            bootstrap: false,
            initial_cluster: String::new(),
            join: String::new(),
            restore: PathBuf::new(),
            insecure_listen: false,
            tls_cert: PathBuf::new(),
            tls_key: PathBuf::new(),
            tls_client_ca: PathBuf::new(),
            peer_tls_cert: PathBuf::new(),
            peer_tls_key: PathBuf::new(),
            peer_tls_ca: PathBuf::new(),
            peer_tls_name: String::new(),
            log_format: LogFormat::Text,
            log_level: "info".to_owned(),
            stop_on_stdin_close: false,
            heartbeat_interval: Duration::from_millis(50),
            election_timeout_min: Duration::from_millis(300),
            election_timeout_max: Duration::from_millis(600),
            retained_log_bytes: 1 << 30,
            scrub_interval: Duration::from_secs(24 * 3_600),
            slow_request: Duration::from_millis(500),
            otlp_endpoint: String::new(),
            snapshot_rate: 64 << 20,
            min_free_disk: 256 << 20,
            index_memory: 4 << 30,
            feature_level_max: 0,
            calls_max: 4_096,
            overload_control: OverloadControl::Adaptive,
            waits_max: 16_384,
            streams_max: 16_384,
            sql_queries_max: 128,
            sql_memory: 512 << 20,
            sql_query_memory: 128 << 20,
            connections_max: 4_096,
            peer_connections_max: 256,
            streams_per_connection_max: 4_096,
            message_bytes_max: 8 << 20,
            header_bytes_max: 16 << 10,
            handshake_timeout: Duration::from_secs(5),
            keepalive_interval: Duration::from_secs(20),
            keepalive_timeout: Duration::from_secs(10),
            lab: false,
        }
    }
}

/// A validated configuration, from which a server can be started.
#[derive(Clone, Debug)]
pub struct ValidConfig {
    pub(crate) id: NodeId,
    pub(crate) data_dir: PathBuf,
    pub(crate) listen: SocketAddr,
    pub(crate) peer_listen: SocketAddr,
    pub(crate) admin_listen: SocketAddr,
    pub(crate) advertise: Option<String>,
    pub(crate) peer_advertise: Option<String>,
    pub(crate) zone: String,
    pub(crate) weight: u32,
    pub(crate) discovery: DiscoverySettings,
    pub(crate) bootstrap: bool,
    pub(crate) initial_cluster: BTreeMap<NodeId, String>,
    pub(crate) join: Vec<String>,
    pub(crate) restore: Option<PathBuf>,
    pub(crate) stop_on_stdin_close: bool,
    pub(crate) heartbeat_interval: Duration,
    pub(crate) election_timeout_min: Duration,
    pub(crate) election_timeout_max: Duration,
    pub(crate) retained_log_bytes: u64,
    pub(crate) scrub_interval: Duration,
    pub(crate) slow_request: Duration,
    pub(crate) otlp_endpoint: String,
    pub(crate) snapshot_rate: u64,
    pub(crate) min_free_disk: u64,
    pub(crate) index_memory: u64,
    pub(crate) feature_level_max: u32,
    pub(crate) limits: Limits,
    pub(crate) sql: SqlLimits,
    pub(crate) tls: Option<TlsFiles>,
    pub(crate) peer_tls: Option<PeerTls>,
    pub(crate) connections: ConnectionLimits,
    pub(crate) lab: bool,
}

impl ValidConfig {
    /// The node's id; 0 if it is not configured.
    pub const fn id(&self) -> NodeId {
        self.id
    }
}

/// An invalid configuration. Each message names the setting and what it must be.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The settings file is malformed.
    #[error("{0}")]
    Syntax(String),
    /// A source cannot be read, or the sources together are invalid.
    #[error(transparent)]
    Sources(#[from] quorate_config::Error),
    /// A setting is missing or out of range.
    #[error("{setting}: {why}")]
    Setting {
        /// The setting's name as a flag.
        setting: &'static str,
        /// What is wrong with it.
        why: String,
    },
}

impl Config {
    /// Checks everything that can be checked without accessing the disk or the network.
    ///
    /// # Errors
    /// The first invalid setting.
    pub fn validate(self) -> Result<ValidConfig, ConfigError> {
        if self.id == 0 && self.bootstrap {
            return refuse("--id", "is required with --bootstrap, and at least 1");
        }
        if self.data_dir.as_os_str().is_empty() {
            return refuse("--data-dir", "is required");
        }
        self.check_times()?;
        self.check_registration()?;
        check_collector(&self.otlp_endpoint)?;
        let limits = self.limits()?;
        let sql = self.sql_limits()?;
        let id = NodeId::new(self.id);
        let (tls, peer_tls) = (self.tls()?, self.peer_tls()?);
        let connections = self.connection_limits()?;
        let listen = self.listener("--listen", &self.listen, "--tls-cert", tls.is_some())?;
        let peer_listen = self.listener(
            "--peer-listen",
            &self.peer_listen,
            "--peer-tls-cert",
            peer_tls.is_some(),
        )?;
        let admin_listen = self.listener("--admin-listen", &self.admin_listen, "", false)?;
        let discovery = self.discovery()?;
        let advertise = advertised("--advertise", &self.advertise)?;
        let initial_cluster = parse_cluster(&self.initial_cluster)?;
        if self.bootstrap && initial_cluster.is_empty() {
            return refuse("--bootstrap", "also needs --initial-cluster 1=HOST:PORT,...");
        }
        let join = self.join_addresses()?;
        let restore = (!self.restore.as_os_str().is_empty()).then_some(self.restore);
        if restore.is_some() && !self.bootstrap {
            let why = "a backup creates a new cluster: also pass --bootstrap and \
                       --initial-cluster";
            return refuse("--restore", why);
        }
        if self.bootstrap && !initial_cluster.contains_key(&id) {
            let why = format!("does not contain this node, {id}");
            return refuse("--initial-cluster", why);
        }
        let peer_advertise = advertised("--peer-advertise", &self.peer_advertise)?
            .or_else(|| initial_cluster.get(&id).cloned());
        if peer_advertise.is_none() && peer_listen.ip().is_unspecified() {
            return refuse(
                "--peer-advertise",
                format!("is required: peers cannot connect to {peer_listen}"),
            );
        }
        Ok(ValidConfig {
            id,
            data_dir: self.data_dir,
            listen,
            peer_listen,
            admin_listen,
            advertise,
            peer_advertise,
            zone: self.zone,
            weight: self.weight,
            discovery,
            bootstrap: self.bootstrap,
            initial_cluster,
            join,
            restore,
            stop_on_stdin_close: self.stop_on_stdin_close,
            heartbeat_interval: self.heartbeat_interval,
            election_timeout_min: self.election_timeout_min,
            election_timeout_max: self.election_timeout_max,
            retained_log_bytes: self.retained_log_bytes,
            scrub_interval: self.scrub_interval,
            slow_request: self.slow_request,
            otlp_endpoint: self.otlp_endpoint,
            snapshot_rate: self.snapshot_rate,
            min_free_disk: self.min_free_disk,
            index_memory: self.index_memory,
            feature_level_max: self.feature_level_max,
            limits,
            sql,
            tls,
            peer_tls,
            connections,
            lab: self.lab,
        })
    }

    fn join_addresses(&self) -> Result<Vec<String>, ConfigError> {
        if self.bootstrap && !self.join.is_empty() {
            return refuse("--join", "a node joins a cluster or creates one: remove --bootstrap");
        }
        self.join
            .split(',')
            .filter_map(|part| advertised("--join", part.trim()).transpose())
            .collect()
    }

    fn check_times(&self) -> Result<(), ConfigError> {
        let (shortest, longest) = (Duration::from_millis(5), Duration::from_secs(10));
        if !(shortest..=longest).contains(&self.heartbeat_interval) {
            return refuse("--heartbeat-interval", "must be between 5ms and 10s");
        }
        if self.election_timeout_min < self.heartbeat_interval * 3 {
            return refuse("--election-timeout-min", "must be at least 3 heartbeat intervals");
        }
        if self.election_timeout_max <= self.election_timeout_min {
            return refuse("--election-timeout-max", "must be longer than --election-timeout-min");
        }
        if !self.scrub_interval.is_zero() && self.scrub_interval < Duration::from_secs(1) {
            return refuse("--scrub-interval", "must be at least 1s, or 0 to disable it");
        }
        if self.retained_log_bytes < 1 << 20 {
            return refuse("--retained-log-bytes", "must be at least 1 MiB (1048576)");
        }
        if (1..1 << 20).contains(&self.snapshot_rate) {
            let why = "must be at least 1 MiB (1048576) a second, or 0 for no limit";
            return refuse("--snapshot-rate", why);
        }
        Ok(())
    }

    /// Checks values that the cluster would otherwise reject later.
    fn check_registration(&self) -> Result<(), ConfigError> {
        if self.zone.len() > 256 || self.zone.contains('\0') {
            return refuse("--zone", "must have at most 256 bytes, none of them 0");
        }
        if !(1..=65_535).contains(&self.weight) {
            return refuse("--weight", "must be between 1 and 65535");
        }
        Ok(())
    }

    fn discovery(&self) -> Result<DiscoverySettings, ConfigError> {
        let dns_listen = match self.dns_listen.as_str() {
            "" => None,
            text => Some(self.listener("--dns-listen", text, "", false)?),
        };
        DiscoverySettings::parse(&self.probe_targets, dns_listen, &self.dns_domain)
            .or_else(|(setting, why)| refuse(setting, why))
    }

    fn limits(&self) -> Result<Limits, ConfigError> {
        let Self { calls_max, waits_max, streams_max, message_bytes_max, overload_control, .. } =
            *self;
        let limits = [
            ("--calls-max", calls_max),
            ("--waits-max", waits_max),
            ("--streams-max", streams_max),
            ("--sql-queries-max", self.sql_queries_max),
        ];
        if let Some((setting, _)) = limits.into_iter().find(|(_, max)| *max == 0) {
            return refuse(setting, "must be at least 1");
        }
        if !(64 << 10..=64 << 20).contains(&message_bytes_max) {
            return refuse(
                "--message-bytes-max",
                "must be between 64 KiB (65536) and 64 MiB (67108864)",
            );
        }
        let limits = Limits { calls_max, waits_max, streams_max, ..Limits::default() };
        Ok(Limits { message_bytes_max, overload_control, ..limits })
    }

    fn sql_limits(&self) -> Result<SqlLimits, ConfigError> {
        let bytes = |setting, bytes: u64, mib_min: u64| {
            if bytes < mib_min << 20 {
                return refuse(setting, format!("must be at least {mib_min}MiB"));
            }
            Ok(usize::try_from(bytes).unwrap_or(usize::MAX))
        };
        Ok(SqlLimits {
            queries_max: self.sql_queries_max,
            memory: bytes("--sql-memory", self.sql_memory, 16)?,
            query_memory: bytes("--sql-query-memory", self.sql_query_memory, 1)?,
        })
    }

    /// Rejects plaintext on other addresses than loopback, unless explicitly allowed.
    /// `tls_setting` is the setting that enables TLS; empty if there is none.
    fn listener(
        &self,
        setting: &'static str,
        text: &str,
        tls_setting: &str,
        has_tls: bool,
    ) -> Result<SocketAddr, ConfigError> {
        let Ok(address) = text.parse::<SocketAddr>() else {
            return refuse(setting, format!("`{text}` is not IP:PORT, such as 127.0.0.1:7401"));
        };
        if !address.ip().is_loopback() && !has_tls && !self.insecure_listen {
            let why = if tls_setting.is_empty() {
                "this listener does not support TLS".to_owned()
            } else {
                format!("TLS is not configured ({tls_setting})")
            };
            let why = format!(
                "{address} is not loopback and {why}; pass --insecure-listen to allow plaintext"
            );
            return refuse(setting, why);
        }
        if !address.ip().is_loopback() && self.lab {
            let why = format!(
                "anyone who can connect to this node could inject faults; {setting} {address} is not \
                 loopback"
            );
            return refuse("--lab", why);
        }
        Ok(address)
    }
}

/// Checks the address of the collector.
fn check_collector(endpoint: &str) -> Result<(), ConfigError> {
    let setting = "--otlp-endpoint";
    if endpoint.is_empty() {
        return Ok(());
    }
    if !cfg!(feature = "otel") {
        let why = "this program was built without OpenTelemetry; build it with \
                   `cargo build --release --features otel`";
        return refuse(setting, why);
    }
    let uri = endpoint.parse::<http::Uri>().ok();
    if uri.is_none_or(|uri| uri.scheme_str() != Some("http") || uri.host().is_none()) {
        return refuse(setting, format!("`{endpoint}` is not http://HOST:PORT"));
    }
    Ok(())
}

pub(crate) fn refuse<T>(setting: &'static str, why: impl Into<String>) -> Result<T, ConfigError> {
    Err(ConfigError::Setting { setting, why: why.into() })
}

/// Parses an address for other machines; rejects one to which they cannot connect.
fn advertised(setting: &'static str, text: &str) -> Result<Option<String>, ConfigError> {
    if text.is_empty() {
        return Ok(None);
    }
    let parts = text.rsplit_once(':').filter(|(host, _)| !host.is_empty());
    let Some(port) = parts.and_then(|(_, port)| port.parse::<u16>().ok()) else {
        return refuse(setting, format!("`{text}` is not HOST:PORT"));
    };
    if port == 0 {
        return refuse(setting, format!("`{text}` needs a port other than 0"));
    }
    if text.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified()) {
        return refuse(setting, format!("`{text}` is not an address that others can connect to"));
    }
    Ok(Some(text.to_owned()))
}

/// Parses `1=HOST:PORT,2=HOST:PORT`.
fn parse_cluster(text: &str) -> Result<BTreeMap<NodeId, String>, ConfigError> {
    let setting = "--initial-cluster";
    let mut members = BTreeMap::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let parsed = part.split_once('=').and_then(|(id, address)| {
            let id = id.trim().parse::<u64>().ok().filter(|id| *id > 0)?;
            Some((NodeId::new(id), address.trim()))
        });
        let Some((id, address)) = parsed else {
            return refuse(setting, format!("`{part}` is not ID=HOST:PORT"));
        };
        let Some(address) = advertised(setting, address)? else {
            return refuse(setting, format!("`{part}` has no address"));
        };
        if members.values().any(|other| *other == address) {
            return refuse(setting, format!("{address} is listed twice"));
        }
        if members.insert(id, address).is_some() {
            return refuse(setting, format!("node {id} is listed twice"));
        }
    }
    Ok(members)
}

#[cfg(test)]
mod tests;
