//! `quorate node`: the flags of one node, as a layer of its settings.
//!
//! `server::Config` validates the values, not this file.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use clap::{Args, ValueEnum};

use crate::{
    cli::{
        Error,
        program::file::{Input, backup_to_restore},
    },
    server::{self, LogFormat, OverloadControl, Settings, Sources, parse_bytes, parse_duration},
};
use quorate_types::Duration;

/// The heading of the certificate flags in the help.
const TLS: &str = "TLS options; files are reloaded when they change and on SIGHUP";

/// Flags of `node`.
#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Example: the first of three nodes of a new cluster; all get the same --initial-cluster\n  quorate node --id 1 --data-dir n1 --listen 127.0.0.1:7401 --peer-listen 127.0.0.1:7411 \\\n    --admin-listen 127.0.0.1:7421 --bootstrap \\\n    --initial-cluster 1=127.0.0.1:7411,2=127.0.0.1:7412,3=127.0.0.1:7413\n\nThe list creates the cluster at the first start. Later starts do not need it.\n\nExample: a fourth node for that cluster\n  quorate node --data-dir n4 --listen 127.0.0.1:7404 --peer-listen 127.0.0.1:7414 \\\n    --admin-listen 127.0.0.1:7424 --join 127.0.0.1:7411\n\nA --config file has the flags' names with underscores, in the table [node]:\n  [node]\n  data_dir = \"n1\"\n\n  [client]\n  endpoints = [\"127.0.0.1:7401\"]"
)]
pub struct NodeArgs {
    /// Node id, unique in the cluster; required with --bootstrap. 0 is the id in the data directory,
    /// or with --join one that the cluster assigns [default: 0]
    #[arg(long, env = "QUORATE_ID", hide_env_values = true)]
    id: Option<u64>,
    /// Directory for the node's data
    #[arg(long, value_name = "DIR", env = "QUORATE_DATA_DIR", hide_env_values = true)]
    data_dir: Option<PathBuf>,
    /// Address to listen on for clients [default: 127.0.0.1:7401]
    #[arg(long, value_name = "IP:PORT", env = "QUORATE_LISTEN", hide_env_values = true)]
    listen: Option<String>,
    /// Address to listen on for peers [default: 127.0.0.1:7411]
    #[arg(long, value_name = "IP:PORT", env = "QUORATE_PEER_LISTEN", hide_env_values = true)]
    peer_listen: Option<String>,
    /// Address to serve health checks and metrics on, over HTTP [default: 127.0.0.1:7421]
    #[arg(long, value_name = "IP:PORT", env = "QUORATE_ADMIN_LISTEN", hide_env_values = true)]
    admin_listen: Option<String>,
    /// Address that clients should connect to [default: the --listen address]
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_ADVERTISE", hide_env_values = true)]
    advertise: Option<String>,
    /// Address that peers should connect to [default: from --initial-cluster]
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_PEER_ADVERTISE", hide_env_values = true)]
    peer_advertise: Option<String>,
    /// Zone of this node, reported to clients
    #[arg(long, value_name = "ZONE", env = "QUORATE_ZONE", hide_env_values = true)]
    zone: Option<String>,
    /// Weight of this node for clients that balance by weight; 1 to 65535 [default: 1]
    #[arg(long, value_name = "N", env = "QUORATE_WEIGHT", hide_env_values = true)]
    weight: Option<u32>,
    /// Addresses that probes of instances may go to: none, or a list of own-address, own-host and
    /// networks such as 10.0.0.0/8 [default: own-address]
    #[arg(long, value_name = "TARGET,...", env = "QUORATE_PROBE_TARGETS", hide_env_values = true)]
    probe_targets: Option<String>,
    /// Address to answer DNS queries on, over UDP and TCP [default: off]
    #[arg(long, value_name = "IP:PORT", env = "QUORATE_DNS_LISTEN", hide_env_values = true)]
    dns_listen: Option<String>,
    /// Domain of the DNS queries [default: quorate]
    #[arg(long, value_name = "NAME", env = "QUORATE_DNS_DOMAIN", hide_env_values = true)]
    dns_domain: Option<String>,
    /// Create a new cluster if the data directory is empty
    #[arg(long, env = "QUORATE_BOOTSTRAP", hide_env_values = true)]
    bootstrap: bool,
    /// The founding members and their peer addresses; the same on each of them
    #[arg(long, value_name = "ID=HOST:PORT,...", env = "QUORATE_INITIAL_CLUSTER")]
    #[arg(hide_env_values = true)]
    initial_cluster: Option<String>,
    /// Join the cluster of these members (peer addresses) if the data directory is empty
    #[arg(long, value_name = "HOST:PORT,...", env = "QUORATE_JOIN", hide_env_values = true)]
    join: Option<String>,
    /// Create the cluster from a backup; needs --bootstrap and the same file on every initial node;
    /// `-` reads standard input
    #[arg(long, value_name = "FILE", env = "QUORATE_RESTORE", hide_env_values = true)]
    restore: Option<Input>,
    /// Server certificate for clients (PEM, with intermediates) [default: plaintext]
    #[arg(long, value_name = "FILE", env = "QUORATE_TLS_CERT", hide_env_values = true)]
    #[arg(help_heading = TLS)]
    tls_cert: Option<PathBuf>,
    /// Private key of --tls-cert (PEM)
    #[arg(long, value_name = "FILE", env = "QUORATE_TLS_KEY", hide_env_values = true)]
    #[arg(help_heading = TLS)]
    tls_key: Option<PathBuf>,
    /// Require client certificates signed by one of these CAs (PEM) [default: not required]
    #[arg(long, value_name = "FILE", env = "QUORATE_TLS_CLIENT_CA", hide_env_values = true)]
    #[arg(help_heading = TLS)]
    tls_client_ca: Option<PathBuf>,
    /// Certificate for connections between peers, in both directions (PEM) [default: plaintext]
    #[arg(long, value_name = "FILE", env = "QUORATE_PEER_TLS_CERT", hide_env_values = true)]
    #[arg(help_heading = TLS)]
    peer_tls_cert: Option<PathBuf>,
    /// Private key of --peer-tls-cert (PEM)
    #[arg(long, value_name = "FILE", env = "QUORATE_PEER_TLS_KEY", hide_env_values = true)]
    #[arg(help_heading = TLS)]
    peer_tls_key: Option<PathBuf>,
    /// CAs that sign the peers' certificates (PEM); peers always require certificates
    #[arg(long, value_name = "FILE", env = "QUORATE_PEER_TLS_CA", hide_env_values = true)]
    #[arg(help_heading = TLS)]
    peer_tls_ca: Option<PathBuf>,
    /// Name that every peer's certificate must be valid for [default: the host in the peer's
    /// address]
    #[arg(long, value_name = "NAME", env = "QUORATE_PEER_TLS_NAME", hide_env_values = true)]
    #[arg(help_heading = TLS)]
    peer_tls_name: Option<String>,
    /// Allow plaintext on addresses other than loopback
    #[arg(long, env = "QUORATE_INSECURE_LISTEN", hide_env_values = true)]
    insecure_listen: bool,
    /// Log format: text or json [default: text]
    #[arg(long, value_name = "FORMAT", env = "QUORATE_LOG_FORMAT", hide_env_values = true)]
    #[arg(hide_possible_values = true)]
    log_format: Option<LogFormatArg>,
    /// Log level, or directives such as info,quorate_raft=debug [default: info]
    #[arg(long, value_name = "LEVEL", env = "QUORATE_LOG_LEVEL", hide_env_values = true)]
    log_level: Option<String>,
    /// Interval of a leader's heartbeats [default: 50ms]
    #[arg(long, value_name = "DURATION", env = "QUORATE_HEARTBEAT_INTERVAL")]
    #[arg(hide_env_values = true, value_parser = parse_duration)]
    heartbeat_interval: Option<Duration>,
    /// Minimum time without a heartbeat after which a follower starts an election [default: 300ms]
    #[arg(long, value_name = "DURATION", env = "QUORATE_ELECTION_TIMEOUT_MIN")]
    #[arg(hide_env_values = true, value_parser = parse_duration)]
    election_timeout_min: Option<Duration>,
    /// Maximum of that time; each follower picks a random one [default: 600ms]
    #[arg(long, value_name = "DURATION", env = "QUORATE_ELECTION_TIMEOUT_MAX")]
    #[arg(hide_env_values = true, value_parser = parse_duration)]
    election_timeout_max: Option<Duration>,
    /// Bytes of applied log to keep for followers that lag behind; beyond 4MiB on disk, and only
    /// while one needs it [default: 1GiB]
    #[arg(long, value_name = "BYTES", env = "QUORATE_RETAINED_LOG_BYTES", hide_env_values = true)]
    #[arg(value_parser = parse_bytes)]
    retained_log_bytes: Option<u64>,
    /// How often the members' states are compared in the background; 0 disables it [default: 24h]
    #[arg(long, value_name = "DURATION", env = "QUORATE_SCRUB_INTERVAL")]
    #[arg(hide_env_values = true, value_parser = parse_duration)]
    scrub_interval: Option<Duration>,
    /// Log requests that take at least this long, with the time of each stage; 0 disables it
    /// [default: 500ms]
    #[arg(long, value_name = "DURATION", env = "QUORATE_SLOW_REQUEST")]
    #[arg(hide_env_values = true, value_parser = parse_duration)]
    slow_request: Option<Duration>,
    /// Export requests as OpenTelemetry spans to this collector; needs a build with feature `otel`
    #[arg(long, value_name = "http://HOST:PORT", env = "QUORATE_OTLP_ENDPOINT")]
    #[arg(hide_env_values = true)]
    otlp_endpoint: Option<String>,
    /// Maximum bytes per second for sending snapshots; 0 for no limit [default: 67108864]
    #[arg(long, value_name = "BYTES", env = "QUORATE_SNAPSHOT_RATE", hide_env_values = true)]
    snapshot_rate: Option<u64>,
    /// Minimum free disk space; below it, writes are rejected; 0 disables the check [default:
    /// 256MiB]
    #[arg(long, value_name = "BYTES", env = "QUORATE_MIN_FREE_DISK", hide_env_values = true)]
    #[arg(value_parser = parse_bytes)]
    min_free_disk: Option<u64>,
    /// Memory for the index of keys; above it, new keys are rejected; 0 is no limit [default: 4GiB]
    #[arg(long, value_name = "BYTES", env = "QUORATE_INDEX_MEMORY", hide_env_values = true)]
    #[arg(value_parser = parse_bytes)]
    index_memory: Option<u64>,
    /// Keep the cluster's feature level at or below this, so that an upgrade can be undone; 0 is no
    /// limit [default: 0]
    #[arg(long, value_name = "N", env = "QUORATE_FEATURE_LEVEL_MAX", hide_env_values = true)]
    feature_level_max: Option<u32>,
    /// Maximum number of concurrent reads and writes; more are rejected [default: 4096]
    #[arg(long, value_name = "N", env = "QUORATE_CALLS_MAX", hide_env_values = true)]
    calls_max: Option<usize>,
    /// Overload control: adaptive or fixed [default: adaptive]
    #[arg(long, value_name = "HOW", env = "QUORATE_OVERLOAD_CONTROL", hide_env_values = true)]
    #[arg(hide_possible_values = true)]
    overload_control: Option<OverloadControlArg>,
    /// Maximum number of calls that wait for a lock [default: 16384]
    #[arg(long, value_name = "N", env = "QUORATE_WAITS_MAX", hide_env_values = true)]
    waits_max: Option<usize>,
    /// Maximum number of open streams; session keep-alive streams have a limit of the same size
    /// [default: 16384]
    #[arg(long, value_name = "N", env = "QUORATE_STREAMS_MAX", hide_env_values = true)]
    streams_max: Option<usize>,
    /// Maximum number of SQL statements that clients run at the same time [default: 128]
    #[arg(long, value_name = "N", env = "QUORATE_SQL_QUERIES_MAX", hide_env_values = true)]
    sql_queries_max: Option<usize>,
    /// Memory for all SQL queries; interactive ones get at most half [default: 512MiB]
    #[arg(long, value_name = "BYTES", env = "QUORATE_SQL_MEMORY", hide_env_values = true)]
    #[arg(value_parser = parse_bytes)]
    sql_memory: Option<u64>,
    /// Memory for one interactive SQL query [default: 128MiB]
    #[arg(long, value_name = "BYTES", env = "QUORATE_SQL_QUERY_MEMORY", hide_env_values = true)]
    #[arg(value_parser = parse_bytes)]
    sql_query_memory: Option<u64>,
    /// Maximum number of client connections; more are closed [default: 4096]
    #[arg(long, value_name = "N", env = "QUORATE_CONNECTIONS_MAX", hide_env_values = true)]
    connections_max: Option<usize>,
    /// Maximum number of peer connections; more are closed [default: 256]
    #[arg(long, value_name = "N", env = "QUORATE_PEER_CONNECTIONS_MAX", hide_env_values = true)]
    peer_connections_max: Option<usize>,
    /// Maximum number of concurrent calls and streams per connection [default: 4096]
    #[arg(long, value_name = "N", env = "QUORATE_STREAMS_PER_CONNECTION_MAX")]
    #[arg(hide_env_values = true)]
    streams_per_connection_max: Option<u32>,
    /// Maximum size of a message from a client, in bytes [default: 8388608]
    #[arg(long, value_name = "BYTES", env = "QUORATE_MESSAGE_BYTES_MAX", hide_env_values = true)]
    message_bytes_max: Option<usize>,
    /// Maximum size of a call's headers, in bytes [default: 16384]
    #[arg(long, value_name = "BYTES", env = "QUORATE_HEADER_BYTES_MAX", hide_env_values = true)]
    header_bytes_max: Option<u32>,
    /// Time limit for a TLS handshake, and for the first bytes of a connection [default: 5s]
    #[arg(long, value_name = "DURATION", env = "QUORATE_HANDSHAKE_TIMEOUT")]
    #[arg(hide_env_values = true, value_parser = parse_duration)]
    handshake_timeout: Option<Duration>,
    /// Idle time after which a client connection is probed [default: 20s]
    #[arg(long, value_name = "DURATION", env = "QUORATE_KEEPALIVE_INTERVAL")]
    #[arg(hide_env_values = true, value_parser = parse_duration)]
    keepalive_interval: Option<Duration>,
    /// Time limit for the answer to that probe before the connection is closed [default: 10s]
    #[arg(long, value_name = "DURATION", env = "QUORATE_KEEPALIVE_TIMEOUT")]
    #[arg(hide_env_values = true, value_parser = parse_duration)]
    keepalive_timeout: Option<Duration>,
    /// Let clients inject faults into this node's links (`quorate lab`); needs loopback addresses
    #[arg(long, env = "QUORATE_LAB", hide_env_values = true)]
    lab: bool,
    /// Stop when standard input closes; `up` passes this flag
    #[arg(long, hide = true)]
    stop_on_stdin_close: bool,
    /// The settings that come from variables and not from flags.
    #[arg(skip)]
    pub(super) from_variables: BTreeSet<String>,
}

/// The log format.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum LogFormatArg {
    /// Plain text
    Text,
    /// One JSON object per line
    Json,
}

/// How a node limits concurrent calls.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum OverloadControlArg {
    /// A limit that follows the latency, and load shedding by request class
    Adaptive,
    /// Only the fixed limits
    Fixed,
}

impl NodeArgs {
    pub(crate) async fn run(mut self, file: Option<&Path>) -> Result<(), Error> {
        let backup = backup_to_restore(self.restore.take()).await?;
        self.restore = backup.as_ref().map(|backup| Input::from(&backup.path));
        let sources = Sources {
            file: file.map(Path::to_owned),
            from_variables: self.from_variables.clone(),
            overrides: self.settings(),
        };
        server::run(sources).await.map_err(|error| match error.is_usage() {
            true => Error::Usage(error.to_string()),
            false => Error::failed(error.to_string()),
        })
    }

    fn settings(self) -> Settings {
        Settings {
            id: self.id,
            data_dir: self.data_dir,
            listen: self.listen,
            peer_listen: self.peer_listen,
            admin_listen: self.admin_listen,
            advertise: self.advertise,
            peer_advertise: self.peer_advertise,
            zone: self.zone,
            weight: self.weight,
            probe_targets: self.probe_targets,
            dns_listen: self.dns_listen,
            dns_domain: self.dns_domain,
            bootstrap: self.bootstrap.then_some(true),
            initial_cluster: self.initial_cluster,
            join: self.join,
            restore: self.restore.map(|backup| backup.path().to_owned()),
            insecure_listen: self.insecure_listen.then_some(true),
            log_format: self.log_format.map(|format| match format {
                LogFormatArg::Text => LogFormat::Text,
                LogFormatArg::Json => LogFormat::Json,
            }),
            log_level: self.log_level,
            stop_on_stdin_close: self.stop_on_stdin_close.then_some(true),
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
            calls_max: self.calls_max,
            overload_control: self.overload_control.map(|control| match control {
                OverloadControlArg::Adaptive => OverloadControl::Adaptive,
                OverloadControlArg::Fixed => OverloadControl::Fixed,
            }),
            waits_max: self.waits_max,
            streams_max: self.streams_max,
            sql_queries_max: self.sql_queries_max,
            sql_memory: self.sql_memory,
            sql_query_memory: self.sql_query_memory,
            tls_cert: self.tls_cert,
            tls_key: self.tls_key,
            tls_client_ca: self.tls_client_ca,
            peer_tls_cert: self.peer_tls_cert,
            peer_tls_key: self.peer_tls_key,
            peer_tls_ca: self.peer_tls_ca,
            peer_tls_name: self.peer_tls_name,
            connections_max: self.connections_max,
            peer_connections_max: self.peer_connections_max,
            streams_per_connection_max: self.streams_per_connection_max,
            message_bytes_max: self.message_bytes_max,
            header_bytes_max: self.header_bytes_max,
            handshake_timeout: self.handshake_timeout,
            keepalive_interval: self.keepalive_interval,
            keepalive_timeout: self.keepalive_timeout,
            lab: self.lab.then_some(true),
        }
    }
}
