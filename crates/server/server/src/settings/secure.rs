//! The settings for security: certificates, and limits of connections.
//!
//! Only the settings are validated here; the files are read at the start.

use std::{net::SocketAddr, path::Path};

use rustls::pki_types::ServerName;

use super::{Config, ConfigError, error::refuse};
use quorate_net::ConnectionLimits;
use quorate_net::TlsFiles;
use quorate_types::Duration;

/// The certificates for peers.
#[derive(Clone, Debug)]
pub(crate) struct PeerTls {
    pub(crate) files: TlsFiles,
    /// A name that every peer's certificate must be valid for.
    pub(crate) name: Option<ServerName<'static>>,
}

impl Config {
    pub(crate) fn tls(&self) -> Result<Option<TlsFiles>, ConfigError> {
        let ca = &self.tls_client_ca;
        if self.tls_client_cert_optional && !is_set(ca) {
            return refuse("--tls-client-cert-optional", "also needs --tls-client-ca");
        }
        if self.admin_tls && !is_set(&self.tls_cert) {
            return refuse("--admin-tls", "also needs --tls-cert and --tls-key");
        }
        match (is_set(&self.tls_cert), is_set(&self.tls_key)) {
            (true, true) => Ok(Some(TlsFiles {
                cert: self.tls_cert.clone(),
                key: self.tls_key.clone(),
                ca: is_set(ca).then(|| ca.clone()),
            })),
            (true, false) => refuse("--tls-key", "is required with --tls-cert"),
            (false, true) => refuse("--tls-cert", "is required with --tls-key"),
            (false, false) if is_set(ca) => {
                refuse("--tls-client-ca", "also needs --tls-cert and --tls-key")
            }
            (false, false) => Ok(None),
        }
    }

    pub(crate) fn peer_tls(&self) -> Result<Option<PeerTls>, ConfigError> {
        let files = [
            ("--peer-tls-cert", &self.peer_tls_cert),
            ("--peer-tls-key", &self.peer_tls_key),
            ("--peer-tls-ca", &self.peer_tls_ca),
        ];
        if files.iter().all(|(_, file)| !is_set(file)) {
            if !self.peer_tls_name.is_empty() {
                return refuse("--peer-tls-name", "also needs --peer-tls-cert");
            }
            return Ok(None);
        }
        if let Some((setting, _)) = files.iter().find(|(_, file)| !is_set(file)) {
            return refuse(
                setting,
                "--peer-tls-cert, --peer-tls-key and --peer-tls-ca are required together",
            );
        }
        let name = match self.peer_tls_name.as_str() {
            "" => None,
            name => match ServerName::try_from(name.to_owned()) {
                Ok(name) => Some(name),
                Err(_) => {
                    return refuse("--peer-tls-name", format!("`{name}` is not a valid host name"));
                }
            },
        };
        let files = TlsFiles {
            cert: self.peer_tls_cert.clone(),
            key: self.peer_tls_key.clone(),
            ca: Some(self.peer_tls_ca.clone()),
        };
        Ok(Some(PeerTls { files, name }))
    }

    pub(crate) fn connection_limits(&self) -> Result<ConnectionLimits, ConfigError> {
        if self.connections_max == 0 {
            return refuse("--connections-max", "must be at least 1");
        }
        if self.peer_connections_max == 0 {
            return refuse("--peer-connections-max", "must be at least 1");
        }
        let unauthenticated_bytes_max = match usize::try_from(self.unauthenticated_memory) {
            Ok(bytes) if (4 << 20..=1 << 40).contains(&self.unauthenticated_memory) => bytes,
            _ => return refuse("--unauthenticated-memory", "must be between 4 MiB and 1024 GiB"),
        };
        if self.streams_per_connection_max == 0 {
            return refuse("--streams-per-connection-max", "must be at least 1");
        }
        if !(4 << 10..=1 << 20).contains(&self.header_bytes_max) {
            return refuse(
                "--header-bytes-max",
                "must be between 4 KiB (4096) and 1 MiB (1048576)",
            );
        }
        let shortest = Duration::from_millis(100);
        let longest = Duration::from_secs(60);
        if !(shortest..=longest).contains(&self.handshake_timeout) {
            return refuse("--handshake-timeout", "must be between 100ms and 1m");
        }
        let keepalives = [
            ("--keepalive-interval", self.keepalive_interval),
            ("--keepalive-timeout", self.keepalive_timeout),
        ];
        let shortest = Duration::from_secs(1);
        let longest = Duration::from_secs(3_600);
        for (setting, span) in keepalives {
            if !(shortest..=longest).contains(&span) {
                return refuse(setting, "must be between 1s and 1h");
            }
        }
        Ok(ConnectionLimits {
            connections_max: self.connections_max,
            peer_connections_max: self.peer_connections_max,
            unauthenticated_bytes_max,
            streams_per_connection_max: self.streams_per_connection_max,
            header_bytes_max: self.header_bytes_max,
            handshake_timeout: self.handshake_timeout,
            keepalive_interval: self.keepalive_interval,
            keepalive_timeout: self.keepalive_timeout,
        })
    }
}

/// The host to which others connect to reach a listener; none if that is unknown.
pub(crate) fn dialled_hosts(advertised: Option<&str>, listen: SocketAddr) -> Vec<String> {
    match advertised.and_then(|address| address.rsplit_once(':')) {
        Some((host, _port)) => vec![host.trim_matches(['[', ']']).to_owned()],
        None if listen.ip().is_unspecified() => Vec::new(),
        None => vec![listen.ip().to_string()],
    }
}

fn is_set(path: &Path) -> bool {
    !path.as_os_str().is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> Config {
        Config { id: 1, data_dir: "data".into(), ..Config::default() }
    }

    fn refusal(change: impl FnOnce(&mut Config)) -> String {
        let mut config = config();
        change(&mut config);
        config.validate().expect_err("must be refused").to_string()
    }

    #[test]
    fn half_of_the_certificates_is_refused_by_name() {
        assert!(refusal(|c| c.tls_cert = "a".into()).starts_with("--tls-key"));
        assert!(refusal(|c| c.tls_key = "a".into()).starts_with("--tls-cert"));
        assert!(refusal(|c| c.tls_client_ca = "a".into()).starts_with("--tls-client-ca"));
        assert!(refusal(|c| c.admin_tls = true).starts_with("--admin-tls"));
        let optional = refusal(|c| c.tls_client_cert_optional = true);
        assert!(optional.starts_with("--tls-client-cert-optional"));
        assert!(refusal(|c| c.peer_tls_cert = "a".into()).starts_with("--peer-tls-key"));
        assert!(refusal(|c| c.peer_tls_ca = "a".into()).starts_with("--peer-tls-cert"));
        assert!(refusal(|c| c.peer_tls_name = "a".into()).starts_with("--peer-tls-name"));
    }

    #[test]
    fn tls_opens_its_own_listener_beyond_loopback_and_no_other() {
        let open = |c: &mut Config| {
            c.listen = "0.0.0.0:7401".into();
            c.tls_cert = "cert".into();
            c.tls_key = "key".into();
        };
        let mut client = config();
        open(&mut client);
        client.validate().expect("it has TLS");
        let peer = refusal(|c| {
            open(c);
            c.peer_listen = "0.0.0.0:7411".into();
        });
        assert!(peer.starts_with("--peer-listen") && peer.contains("--peer-tls-cert"), "{peer}");
        let admin = refusal(|c| {
            open(c);
            c.admin_listen = "0.0.0.0:7421".into();
        });
        assert!(admin.starts_with("--admin-listen"), "{admin}");
        assert!(admin.contains("--admin-tls") && admin.contains("--insecure-listen"), "{admin}");
    }

    #[test]
    fn bounds_have_bounds() {
        let ms = Duration::from_millis;
        assert!(refusal(|c| c.connections_max = 0).starts_with("--connections-max"));
        assert!(refusal(|c| c.peer_connections_max = 0).starts_with("--peer-connections-max"));
        let none = refusal(|c| c.streams_per_connection_max = 0);
        assert!(none.starts_with("--streams-per-connection-max"));
        assert!(refusal(|c| c.header_bytes_max = 10).starts_with("--header-bytes-max"));
        assert!(refusal(|c| c.handshake_timeout = ms(1)).starts_with("--handshake-timeout"));
        assert!(refusal(|c| c.keepalive_interval = ms(1)).starts_with("--keepalive-interval"));
        assert!(refusal(|c| c.keepalive_timeout = ms(1)).starts_with("--keepalive-timeout"));
    }
}
