//! Validates the configuration of a node before anything is opened.
//!
//! [`Config`] has the values as given, [`ValidConfig`] those from which a server can be started.
//! Validation does not access the disk or the network.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf};

use super::{
    Config, ConfigError,
    error::refuse,
    secure::PeerTls,
    units::{parse_duration, parse_ip_port, with_brackets},
};
use crate::{Adapter, discovery::DiscoverySettings, issuer_keys::KeyFetcher};
use quorate_api::{Limits, sql::SqlLimits};
use quorate_net::ConnectionLimits;
use quorate_net::TlsFiles;
use quorate_types::{Duration, NodeId};

/// A validated configuration, from which a server can be started.
#[derive(Clone, Debug)]
pub struct ValidConfig {
    /// The values as given. Read a setting here only if no other field has it in parsed form.
    pub(crate) given: Config,
    pub(crate) id: NodeId,
    pub(crate) listen: SocketAddr,
    pub(crate) peer_listen: SocketAddr,
    pub(crate) admin_listen: SocketAddr,
    pub(crate) advertise: Option<String>,
    pub(crate) peer_advertise: Option<String>,
    /// The enabled adapters.
    pub(crate) adapters: Vec<AdapterSettings>,
    pub(crate) discovery: DiscoverySettings,
    pub(crate) key_fetcher: KeyFetcher,
    pub(crate) http_hosts: quorate_http::AllowedHosts,
    pub(crate) initial_cluster: BTreeMap<NodeId, String>,
    /// Whether the node founds the cluster if its directory is empty and no member objects.
    pub(crate) founds: bool,
    pub(crate) join: Vec<String>,
    pub(crate) restore: Option<PathBuf>,
    pub(crate) restore_lock_wait: Option<Duration>,
    pub(crate) limits: Limits,
    pub(crate) sql: SqlLimits,
    pub(crate) tls: Option<TlsFiles>,
    pub(crate) peer_tls: Option<PeerTls>,
    pub(crate) connections: ConnectionLimits,
}

/// The addresses of an adapter.
#[derive(Clone, Debug)]
pub(crate) struct AdapterSettings {
    pub(crate) adapter: Adapter,
    pub(crate) listen: SocketAddr,
    /// The host that clients connect to, and the port if it is not the bound one. `None` if the
    /// node publishes no address of this adapter.
    advertised_host: Option<(String, Option<u16>)>,
}

impl AdapterSettings {
    /// The published address of the listener, which is bound to `port`.
    pub(crate) fn address(&self, port: u16) -> Option<String> {
        let (host, given) = self.advertised_host.as_ref()?;
        Some(format!("{host}:{}", given.unwrap_or(port)))
    }
}

impl ValidConfig {
    /// The node's id; 0 if it is not configured.
    pub const fn id(&self) -> NodeId {
        self.id
    }
}

impl Config {
    /// Checks everything that can be checked without accessing the disk or the network.
    ///
    /// # Errors
    /// The first invalid setting.
    pub fn validate(self) -> Result<ValidConfig, ConfigError> {
        if self.data_dir.as_os_str().is_empty() {
            return refuse(
                "--data-dir",
                "is required; for a trial, run `quorate up`, or in a container `quorate up --expose`",
            );
        }
        self.check_memory_limit()?;
        self.check_times()?;
        self.check_registration()?;
        check_collector(&self.otlp_endpoint, cfg!(feature = "otel"))?;
        let limits = self.limits()?;
        let sql = self.sql_limits()?;
        let tls = self.tls()?;
        let peer_tls = self.peer_tls()?;
        let connections = self.connection_limits()?;
        let listen = self.listener("--listen", &self.listen, "--tls-cert", tls.is_some())?;
        let peer_listen = self.listener(
            "--peer-listen",
            &self.peer_listen,
            "--peer-tls-cert",
            peer_tls.is_some(),
        )?;
        let admin_listen =
            self.listener("--admin-listen", &self.admin_listen, "--admin-tls", self.admin_tls)?;
        let discovery = self.discovery()?;
        let key_fetcher = KeyFetcher::new(&self.issuer_credentials)
            .or_else(|fault| refuse("--issuer-credentials", fault))?;
        let http_hosts = self.http_allowed_hosts.parse::<quorate_http::AllowedHosts>();
        let http_hosts =
            http_hosts.or_else(|fault| refuse("--http-allowed-hosts", fault.to_string()))?;
        let advertise = advertised("--advertise", &self.advertise)?;
        let adapters = Adapter::ALL.map(|adapter| self.adapter(adapter, tls.is_some()).transpose());
        let adapters = adapters.into_iter().flatten().collect::<Result<Vec<_>, _>>()?;
        let initial_cluster = parse_cluster(&self.initial_cluster)?;
        let restore = (!self.restore.as_os_str().is_empty()).then(|| self.restore.clone());
        let restore_lock_wait = self.restore_wait()?;
        if self.restore_revision_min > 1 << 53 {
            return refuse("--restore-revision-min", "must be at most 2^53");
        }
        if (1..quorate_state_machine::FIRST_LEVEL).contains(&self.feature_level_max) {
            return refuse(
                "--feature-level-max",
                "must be 0, or at least 3: lower levels no longer exist",
            );
        }
        let peer_advertise = advertised("--peer-advertise", &self.peer_advertise)?;
        let own = peer_advertise.clone().unwrap_or_else(|| peer_listen.to_string());
        let (id, founds) = self.founder(&initial_cluster, &own)?;
        let peer_advertise = peer_advertise.or_else(|| initial_cluster.get(&id).cloned());
        let join = self.join_addresses()?;
        let mut listeners = vec![
            ("--listen", Some(listen)),
            ("--peer-listen", Some(peer_listen)),
            ("--admin-listen", Some(admin_listen)),
        ];
        listeners.extend(
            adapters
                .iter()
                .map(|enabled| (enabled.adapter.info().listen_flag, Some(enabled.listen))),
        );
        listeners.push(("--dns-listen", discovery.dns_listen));
        check_distinct(&listeners)?;
        if peer_advertise.is_none() && peer_listen.ip().is_unspecified() {
            return refuse(
                "--peer-advertise",
                format!("is required: peers cannot connect to {peer_listen}"),
            );
        }
        Ok(ValidConfig {
            given: self,
            id,
            listen,
            peer_listen,
            admin_listen,
            advertise,
            peer_advertise,
            adapters,
            discovery,
            key_fetcher,
            http_hosts,
            initial_cluster,
            founds,
            join,
            restore,
            restore_lock_wait,
            limits,
            sql,
            tls,
            peer_tls,
            connections,
        })
    }

    /// The node's id as far as the settings determine it, and whether it is a founder. `own` is its
    /// peer address.
    fn founder(
        &self,
        founders: &BTreeMap<NodeId, String>,
        own: &str,
    ) -> Result<(NodeId, bool), ConfigError> {
        let given = NodeId::new(self.id);
        let restores = !self.restore.as_os_str().is_empty();
        if !self.bootstrap && !restores {
            return Ok((given, false));
        }
        if founders.is_empty() {
            let setting = if restores { "--restore" } else { "--bootstrap" };
            return refuse(setting, "also needs --initial-cluster 1=HOST:PORT,...");
        }
        let is_own = |(id, address): &(&NodeId, &String)| {
            if given.is_zero() { *address == own } else { **id == given }
        };
        match founders.iter().find(is_own) {
            Some((id, _)) => Ok((*id, true)),
            // A later member may have the founders' settings, with an address of its own.
            None if !restores && (given.is_zero() || !self.join.is_empty()) => Ok((given, false)),
            None if given.is_zero() => {
                refuse("--initial-cluster", format!("does not contain this node's address, {own}"))
            }
            None => refuse("--initial-cluster", format!("does not contain this node, {given}")),
        }
    }

    fn restore_wait(&self) -> Result<Option<Duration>, ConfigError> {
        if self.restore_lock_wait.is_empty() {
            return Ok(None);
        }
        match parse_duration(&self.restore_lock_wait) {
            Ok(wait) if wait <= quorate_state_machine::RESTORE_WAIT_MAX => Ok(Some(wait)),
            Ok(_) => refuse("--restore-lock-wait", "must be at most 7d"),
            Err(fault) => refuse("--restore-lock-wait", fault.to_string()),
        }
    }

    fn join_addresses(&self) -> Result<Vec<String>, ConfigError> {
        self.join
            .split(',')
            .filter_map(|part| advertised("--join", part.trim()).transpose())
            .collect()
    }

    fn check_times(&self) -> Result<(), ConfigError> {
        let shortest = Duration::from_millis(5);
        let longest = Duration::from_secs(10);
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
        let shortest = Duration::from_millis(10);
        let longest = Duration::from_secs(24 * 3_600);
        if !(shortest..=longest).contains(&self.etcd_progress_interval) {
            return refuse("--etcd-progress-interval", "must be between 10ms and 24h");
        }
        if self.etcd_leaderless_timeout > longest {
            return refuse("--etcd-leaderless-timeout", "must be at most 24h");
        }
        if !(Duration::from_secs(1)..=longest).contains(&self.etcd_token_ttl) {
            return refuse("--etcd-token-ttl", "must be between 1s and 24h");
        }
        if !(1_000..=10_000_000).contains(&self.etcd_password_iterations) {
            return refuse("--etcd-password-iterations", "must be between 1000 and 10000000");
        }
        if self.shutdown_delay > Duration::from_secs(600) {
            return refuse("--shutdown-delay", "must be at most 10m");
        }
        if self.retained_log_bytes < 1 << 20 {
            return refuse("--retained-log-bytes", "must be at least 1 MiB (1048576)");
        }
        if (1..1 << 20).contains(&self.snapshot_rate) {
            let reason = "must be at least 1 MiB (1048576) a second, or 0 for no limit";
            return refuse("--snapshot-rate", reason);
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

    /// The addresses of an adapter; `None` if it is off.
    fn adapter(
        &self,
        adapter: Adapter,
        has_tls: bool,
    ) -> Result<Option<AdapterSettings>, ConfigError> {
        let (listen, advertise) = match adapter {
            Adapter::Etcd => (&*self.etcd_listen, &*self.etcd_advertise),
            Adapter::Kafka => (&*self.kafka_listen, &*self.kafka_advertise),
            Adapter::Xds => (&*self.xds_listen, &*self.xds_advertise),
            Adapter::Flagd => (&*self.flagd_listen, ""),
            Adapter::Http => (&*self.http_listen, ""),
        };
        let info = adapter.info();
        let advertise_flag = info.advertise_flag.unwrap_or_default();
        let advertise = advertised(advertise_flag, advertise)?;
        if listen.is_empty() {
            return match advertise {
                Some(_) => refuse(advertise_flag, format!("also needs {}", info.listen_flag)),
                None => Ok(None),
            };
        }
        let listen = self.listener(info.listen_flag, listen, "--tls-cert", has_tls)?;
        if info.advertise_flag.is_none() {
            return Ok(Some(AdapterSettings { adapter, listen, advertised_host: None }));
        }
        // Clients use the published address, so a wrong one would cut them off.
        let advertised_host = match &advertise {
            Some(address) => address.clone(),
            None if listen.ip().is_unspecified() => with_brackets(&self.advertise),
            None => listen.to_string(),
        };
        let Some((host, port)) = advertised_host.rsplit_once(':') else {
            let reason = format!("is required, or --advertise: clients cannot connect to {listen}");
            return refuse(advertise_flag, reason);
        };
        let port = advertise.and_then(|_| port.parse().ok());
        Ok(Some(AdapterSettings {
            adapter,
            listen,
            advertised_host: Some((host.to_owned(), port)),
        }))
    }

    fn discovery(&self) -> Result<DiscoverySettings, ConfigError> {
        let dns_listen = match self.dns_listen.as_str() {
            "" => None,
            text => Some(self.listener("--dns-listen", text, "", false)?),
        };
        DiscoverySettings::parse(&self.probe_targets, dns_listen, &self.dns_domain)
            .or_else(|(setting, reason)| refuse(setting, reason))
    }

    fn limits(&self) -> Result<Limits, ConfigError> {
        let Self { calls_max, streams_max, message_bytes_max, .. } = *self;
        let limits = [
            ("--calls-max", calls_max),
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
        let buffer_bytes_max = match usize::try_from(self.buffer_memory) {
            Ok(bytes) if (64 << 20..=1 << 40).contains(&self.buffer_memory) => bytes,
            _ => return refuse("--buffer-memory", "must be between 64 MiB and 1024 GiB"),
        };
        let view_timeout = self.view_timeout;
        if !(Duration::from_millis(100)..=Duration::from_secs(3_600)).contains(&view_timeout) {
            return refuse("--view-timeout", "must be between 100ms and 1h");
        }
        Ok(Limits {
            calls_max,
            streams_max,
            message_bytes_max,
            buffer_bytes_max,
            cache_bytes_max: self.cache_bytes(Limits::default().cache_bytes_max as u64) as usize,
            view_timeout,
        })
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
        let address = parse_ip_port(text).or_else(|fault| refuse(setting, fault))?;
        if !address.ip().is_loopback() && !has_tls && !self.insecure_listen {
            let reason = if tls_setting.is_empty() {
                "this listener does not support TLS".to_owned()
            } else {
                format!("TLS is not configured ({tls_setting})")
            };
            let reason = format!(
                "{address} is not loopback and {reason}; pass --insecure-listen to allow plaintext"
            );
            return refuse(setting, reason);
        }
        // A laboratory is on one machine. Only its clients may be elsewhere, as for `lab --expose`.
        let may_be_open = self.insecure_listen && setting != "--peer-listen";
        if !address.ip().is_loopback() && self.lab && !may_be_open {
            let reason = format!(
                "anyone who can connect to this node could inject faults; {setting} {address} is not \
                 loopback"
            );
            return refuse("--lab", reason);
        }
        Ok(address)
    }
}

/// Checks that no two listeners need the same port.
fn check_distinct(listeners: &[(&'static str, Option<SocketAddr>)]) -> Result<(), ConfigError> {
    let fixed = listeners.iter().filter_map(|(setting, address)| Some((*setting, (*address)?)));
    let fixed = Vec::from_iter(fixed.filter(|(_, address)| address.port() != 0));
    for (count, (setting, address)) in fixed.iter().enumerate() {
        let collides = |(_, other): &&(&str, SocketAddr)| {
            let is_any = address.ip().is_unspecified() || other.ip().is_unspecified();
            other == address
                || (is_any
                    && other.port() == address.port()
                    && other.is_ipv4() == address.is_ipv4())
        };
        if let Some((other, _)) = fixed[..count].iter().find(collides) {
            return refuse(setting, format!("{address} is also the address of {other}"));
        }
    }
    Ok(())
}

/// Checks the address of the collector.
fn check_collector(endpoint: &str, has_otel: bool) -> Result<(), ConfigError> {
    let setting = "--otlp-endpoint";
    if endpoint.is_empty() {
        return Ok(());
    }
    if !has_otel {
        let reason = "this program was built without OpenTelemetry; build it with \
                   `cargo build --release --features otel`";
        return refuse(setting, reason);
    }
    let uri = endpoint.parse::<http::Uri>().ok().filter(|uri| uri.scheme_str() == Some("http"));
    let address = uri.as_ref().and_then(http::Uri::authority).map(|authority| {
        let address = authority.as_str().rsplit('@').next().unwrap_or_default();
        if address == authority.host() { format!("{address}:80") } else { address.to_owned() }
    });
    if address.is_none_or(|address| quorate_types::check_address(&address).is_err()) {
        return refuse(setting, format!("`{endpoint}` is not http://HOST:PORT"));
    }
    Ok(())
}

/// Parses an address for other machines; rejects one to which they cannot connect.
fn advertised(setting: &'static str, text: &str) -> Result<Option<String>, ConfigError> {
    if text.is_empty() {
        return Ok(None);
    }
    let address = with_brackets(text);
    quorate_types::check_advertised(&address)
        .or_else(|fault| refuse(setting, fault.to_string()))?;
    Ok(Some(address))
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
