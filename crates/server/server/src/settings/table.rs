//! The settings of a node, each declared once.
//!
//! A row has the name, the type, the default as a user would write it, and the form of the flag.
//! Without a default, the value is empty or false. The first paragraph of the documentation is the
//! flag's help. `index_memory` is also `--index-memory` and `QUORATE_INDEX_MEMORY`.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::{
    declare::settings,
    flag::{Choices, bytes, choice, duration, input, switch, value},
    units::{bytes_text, duration_text, list_text},
};
use quorate_types::Duration;

/// The heading of the certificate flags in the help.
const TLS: &str = "TLS options; files are reloaded when they change and on SIGHUP";

const LOG_FORMATS: Choices = &[("text", "Plain text"), ("json", "One JSON object per line")];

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

settings! {
    /// Node id, unique in the cluster; 0 is the id in the data directory, or else the one that
    /// --initial-cluster or the cluster assigns.
    ///
    /// An id is never changed or used again.
    id: u64 = "0", value("ID");
    /// Directory for the node's data.
    ///
    /// Required.
    data_dir: PathBuf, value("DIR");
    /// Address to listen on for clients.
    ///
    /// Port 0 uses any free port, as for the other listeners.
    listen: String = "127.0.0.1:7401", value("IP:PORT");
    /// Address to listen on for peers.
    peer_listen: String = "127.0.0.1:7411", value("IP:PORT");
    /// Address to serve health checks and metrics on, over HTTP.
    admin_listen: String = "127.0.0.1:7421", value("IP:PORT");
    /// Address that clients should connect to.
    advertise: String, value("HOST:PORT").if_empty("the --listen address");
    /// Address that peers should connect to.
    ///
    /// If `initial_cluster` does not list this node, the default is the `peer_listen` address.
    peer_advertise: String, value("HOST:PORT").if_empty("from --initial-cluster");
    /// Address to serve etcd's v3 API on, over gRPC and as JSON over HTTP.
    ///
    /// It has the certificates and the limits of the listener for clients.
    etcd_listen: String, value("IP:PORT").if_empty("off");
    /// Address that etcd's clients should connect to.
    etcd_advertise: String, value("HOST:PORT").if_empty("from --etcd-listen and --advertise");
    /// How often an idle watch of etcd's API reports its revision, if it asks for that.
    ///
    /// 10 ms to 24 h.
    #[serde(deserialize_with = "duration_text")]
    etcd_progress_interval: Duration = "10m", duration();
    /// How long a watch of etcd's API stays open without a leader, unless it requires one.
    ///
    /// 0 to 24 h.
    #[serde(deserialize_with = "duration_text")]
    etcd_leaderless_timeout: Duration = "1m", duration();
    /// How long the token of a login with a password is valid, or its connection may leave it unused.
    ///
    /// 1 s to 24 h.
    #[serde(deserialize_with = "duration_text")]
    etcd_token_ttl: Duration = "5m", duration();
    /// Iterations of PBKDF2-HMAC-SHA-512 for new passwords; use the same on all nodes.
    ///
    /// 1,000 to 10,000,000. Lower it only in tests.
    etcd_password_iterations: u32 = "220000", value("N");
    /// Address to serve Kafka's protocol on.
    ///
    /// It has the certificates and the limits of the listener for clients.
    kafka_listen: String, value("IP:PORT").if_empty("off");
    /// Address at which Kafka's clients reach this node, and no other.
    kafka_advertise: String, value("HOST:PORT").if_empty("from --kafka-listen and --advertise");
    /// Address to serve xDS on, for gRPC clients that call xds:///NAME.
    ///
    /// It has the certificates and the limits of the listener for clients, as have the next two.
    xds_listen: String, value("IP:PORT").if_empty("off");
    /// Address that xDS clients should connect to; best a DNS name of all nodes.
    xds_advertise: String, value("HOST:PORT").if_empty("from --xds-listen and --advertise");
    /// Address to serve feature flags on, for flagd's OpenFeature providers.
    flagd_listen: String, value("IP:PORT").if_empty("off");
    /// Address to serve Spring Cloud Config and SQL queries, and to receive CloudEvents on.
    http_listen: String, value("IP:PORT").if_empty("off");
    /// Names in public domains by which clients reach --http-listen without TLS, such as quorate.shop
    /// or *.example.com.
    #[serde(deserialize_with = "list_text")]
    http_allowed_hosts: String, value("HOST,...");
    /// Zone of this node, reported to clients.
    zone: String, value("ZONE");
    /// Weight of this node for clients that balance by weight; 1 to 65535.
    weight: u32 = "1", value("N");
    /// Addresses that probes of instances may go to: none, or a list of own-address, own-host and
    /// networks such as 10.0.0.0/8.
    #[serde(deserialize_with = "list_text")]
    probe_targets: String = "own-address", value("TARGET,...");
    /// Address to answer DNS queries on, over UDP and TCP.
    dns_listen: String, value("IP:PORT").if_empty("off");
    /// Domain of the DNS queries.
    ///
    /// At most 100 bytes.
    dns_domain: String = "quorate", value("NAME");
    /// Answer DNS queries with SERVFAIL while this node has no leader, not from its last state.
    ///
    /// Resolvers then ask another node. Without a quorum, no name resolves.
    dns_no_stale: bool, switch();
    /// Create a new cluster if the data directory is empty; pass it at the first start only.
    bootstrap: bool, switch();
    /// The founding members and their peer addresses; the same on each of them.
    ///
    /// A node with an empty data directory creates the cluster with them. Later the list is
    /// optional: it gives addresses, and lets a node with an empty directory find its cluster.
    #[serde(deserialize_with = "list_text")]
    initial_cluster: String, value("ID=HOST:PORT,...");
    /// Join the cluster of these members (peer addresses) if the data directory is empty.
    #[serde(deserialize_with = "list_text")]
    join: String, value("HOST:PORT,...");
    /// Create the cluster from a backup; needs --initial-cluster and the same file on every initial node;
    /// `-` reads standard input.
    restore: PathBuf, input("FILE");
    /// For how long a restored cluster grants no lock, leadership or shard; 0s waives that.
    ///
    /// At most 7d, and the same on every initial node.
    restore_lock_wait: String, value("DURATION").if_empty("the longest TTL among the backup's holders, from 60s to 10m");
    /// A restore raises revisions and fencing tokens at least to this number.
    ///
    /// At most 2^53, and the same on every initial node.
    restore_revision_min: u64 = "0", value("N");
    /// Allow plaintext on addresses other than loopback.
    insecure_listen: bool, switch();
    /// If the cluster has no users yet: give the user admin the token in this file, and enforce
    /// permissions.
    ///
    /// The node serves no client before the cluster has users. Later the token has no effect.
    admin_token_file: PathBuf, value("FILE");
    /// Bearer tokens for fetching the keys of JWT issuers: each file is sent only to its origin.
    ///
    /// For Kubernetes, the origin is that of the API server, and the file the pod's token.
    #[serde(deserialize_with = "list_text")]
    issuer_credentials: String, value("ORIGIN=FILE,...");
    /// Server certificate for clients (PEM, with intermediates).
    tls_cert: PathBuf, value("FILE").heading(TLS).if_empty("plaintext");
    /// Private key of --tls-cert (PEM).
    tls_key: PathBuf, value("FILE").heading(TLS);
    /// Require client certificates signed by one of these CAs (PEM).
    tls_client_ca: PathBuf, value("FILE").heading(TLS).if_empty("not required");
    /// Also accept clients without a certificate, such as those with a token.
    tls_client_cert_optional: bool, switch().heading(TLS);
    /// Serve the admin port with --tls-cert, so that other machines can send a token to it.
    admin_tls: bool, switch().heading(TLS);
    /// Certificate for connections between peers, in both directions (PEM).
    peer_tls_cert: PathBuf, value("FILE").heading(TLS).if_empty("plaintext");
    /// Private key of --peer-tls-cert (PEM).
    peer_tls_key: PathBuf, value("FILE").heading(TLS);
    /// CAs that sign the peers' certificates (PEM); peers always require certificates.
    peer_tls_ca: PathBuf, value("FILE").heading(TLS);
    /// Name that every peer's certificate must be valid for.
    peer_tls_name: String, value("NAME").heading(TLS).if_empty("the host in the peer's address");
    /// Log format: text or json.
    log_format: LogFormat = "text", choice("FORMAT", LOG_FORMATS);
    /// Log level, or directives such as info,quorate_raft=debug.
    log_level: String = "info", value("LEVEL");
    /// Stop when standard input closes; `up` passes this flag.
    #[serde(skip)]
    stop_on_stdin_close: bool, switch().hidden();
    /// Interval of a leader's heartbeats.
    ///
    /// 5 ms to 10 s.
    #[serde(deserialize_with = "duration_text")]
    heartbeat_interval: Duration = "50ms", duration();
    /// Minimum time without a heartbeat after which a follower starts an election.
    ///
    /// At least 3 heartbeat intervals.
    #[serde(deserialize_with = "duration_text")]
    election_timeout_min: Duration = "300ms", duration();
    /// Maximum of that time; each follower picks a random one.
    ///
    /// More than the minimum.
    #[serde(deserialize_with = "duration_text")]
    election_timeout_max: Duration = "600ms", duration();
    /// Bytes of applied log to keep for followers that lag behind; beyond 4MiB on disk, and only
    /// while one needs it.
    ///
    /// At least 1 MiB.
    #[serde(deserialize_with = "bytes_text")]
    retained_log_bytes: u64 = "1GiB", bytes();
    /// A longer time without a backup is a problem in the status; 0 disables the check.
    #[serde(deserialize_with = "duration_text")]
    backup_max_age: Duration = "26h", duration();
    /// How often the members' states are compared in the background; 0 disables it.
    ///
    /// At least 1 s otherwise.
    #[serde(deserialize_with = "duration_text")]
    scrub_interval: Duration = "24h", duration();
    /// How long log time waits before it follows clocks that have jumped ahead by more than 5 minutes; 0 follows
    /// at once.
    #[serde(deserialize_with = "duration_text")]
    clock_jump_delay: Duration = "1h", duration();
    /// How long the node keeps serving after SIGTERM while it is not ready, so that load balancers can drop
    /// it first.
    ///
    /// At most 10 min. A second signal ends the delay.
    #[serde(deserialize_with = "duration_text")]
    shutdown_delay: Duration = "0s", duration();
    /// Log requests that take at least this long, with the time of each stage; 0 disables it.
    #[serde(deserialize_with = "duration_text")]
    slow_request: Duration = "500ms", duration();
    /// Export requests as OpenTelemetry spans to this collector; needs a build with feature `otel`.
    otlp_endpoint: String, value("http://HOST:PORT");
    /// Maximum bytes per second for sending snapshots; 0 for no limit.
    ///
    /// For all peers together; at least 1 MiB. It does not apply while the quorum waits.
    snapshot_rate: u64 = "67108864", value("BYTES");
    /// Minimum free disk space; writes need it on a quorum; 0 disables the check.
    #[serde(deserialize_with = "bytes_text")]
    min_free_disk: u64 = "256MiB", bytes();
    /// Memory that the node may use; it lowers the defaults of all budgets of memory; 0 is no limit.
    ///
    /// At least 384 MiB otherwise. Only `quorate node` reads the container's limit.
    #[serde(deserialize_with = "bytes_text")]
    memory_limit: u64, bytes().if_empty("the container's limit");
    /// Memory for the index of keys; above it, new keys are rejected; 0 is no limit.
    #[serde(deserialize_with = "bytes_text")]
    index_memory: u64 = "4GiB", bytes();
    /// Keep the cluster's feature level at or below this, so that an upgrade can be undone; 0 is no
    /// limit.
    feature_level_max: u32 = "0", value("N");
    /// Maximum number of reads and writes in flight; more wait, unless their deadline is short.
    ///
    /// At least 1. Renewals have as many again.
    calls_max: usize = "4096", value("N");
    /// Maximum number of open streams and waiting calls.
    ///
    /// At least 1. Renewals and health checks have an eighth more.
    streams_max: usize = "131072", value("N");
    /// Memory for unanswered requests and unread responses; one connection gets at most a quarter.
    ///
    /// At least 64 MiB.
    #[serde(deserialize_with = "bytes_text")]
    buffer_memory: u64 = "256MiB", bytes();
    /// How long a client may take to read a large range, which keeps a view of the state.
    ///
    /// 100 ms to 1 h.
    #[serde(deserialize_with = "duration_text")]
    view_timeout: Duration = "1m", duration();
    /// Maximum number of SQL statements that clients run at the same time.
    ///
    /// At least 1.
    sql_queries_max: usize = "128", value("N");
    /// Memory for all SQL queries; interactive ones get at most half, and the caches of stored ones a quarter.
    ///
    /// At least 16 MiB.
    #[serde(deserialize_with = "bytes_text")]
    sql_memory: u64 = "512MiB", bytes();
    /// Maximum number of client connections; the calls of further ones are refused.
    ///
    /// At least 1. The limit of open files may lower it.
    connections_max: usize = "32768", value("N");
    /// Memory for client connections that have not authenticated; the oldest make way.
    ///
    /// At least 4 MiB.
    #[serde(deserialize_with = "bytes_text")]
    unauthenticated_memory: u64 = "16MiB", bytes();
    /// Maximum number of peer connections; more are closed.
    ///
    /// At least 1.
    peer_connections_max: usize = "256", value("N");
    /// Maximum number of concurrent calls and streams per connection.
    ///
    /// At least 1.
    streams_per_connection_max: u32 = "10240", value("N");
    /// Maximum size of a message from a client, in bytes.
    ///
    /// 64 KiB to 64 MiB.
    message_bytes_max: usize = "8388608", value("BYTES");
    /// Maximum size of a call's headers, in bytes.
    ///
    /// 4 KiB to 1 MiB.
    header_bytes_max: u32 = "24576", value("BYTES");
    /// Time limit for a TLS handshake, and for the first bytes of a connection.
    ///
    /// 100 ms to 1 min.
    #[serde(deserialize_with = "duration_text")]
    handshake_timeout: Duration = "5s", duration();
    /// Idle time after which a client connection is probed.
    ///
    /// 1 s to 1 h.
    #[serde(deserialize_with = "duration_text")]
    keepalive_interval: Duration = "20s", duration();
    /// Time limit for the answer to that probe before the connection is closed.
    ///
    /// 1 s to 1 h.
    #[serde(deserialize_with = "duration_text")]
    keepalive_timeout: Duration = "10s", duration();
    /// Let clients inject faults into this node's links (`quorate lab`); peers must be on loopback.
    lab: bool, switch();
}
