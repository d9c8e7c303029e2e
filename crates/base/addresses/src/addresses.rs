//! The addresses that a node listens on, and the file in its data directory that contains them.
//!
//! With port 0, the port is only known after binding; the program that started the node reads it
//! here.

use std::{
    fs,
    io::{self, Write as _},
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::Adapter;
use quorate_runtime::private;

/// The file's name in the data directory.
const FILE: &str = "addresses";

/// The addresses that a node listens on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    /// gRPC for clients.
    pub client: SocketAddr,
    /// gRPC for peers.
    pub peer: SocketAddr,
    /// HTTP for probes and scrapers.
    pub admin: SocketAddr,
    /// etcd's API, if it is on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd: Option<SocketAddr>,
    /// Kafka's protocol, if it is on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kafka: Option<SocketAddr>,
    /// xDS, if it is on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub xds: Option<SocketAddr>,
    /// flagd's sync service, if it is on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flagd: Option<SocketAddr>,
    /// Spring Cloud Config and CloudEvents, if they are on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<SocketAddr>,
    /// DNS over UDP and TCP, if it is on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<SocketAddr>,
}

impl Addresses {
    /// The addresses of a node without optional listeners.
    #[must_use]
    pub const fn new(client: SocketAddr, peer: SocketAddr, admin: SocketAddr) -> Self {
        Self {
            client,
            peer,
            admin,
            etcd: None,
            kafka: None,
            xds: None,
            flagd: None,
            http: None,
            dns: None,
        }
    }

    /// Adds the addresses of these adapters.
    #[must_use]
    pub fn with(mut self, adapters: impl IntoIterator<Item = (Adapter, SocketAddr)>) -> Self {
        for (adapter, address) in adapters {
            *self.slot(adapter) = Some(address);
        }
        self
    }

    /// The same ports at another IP address. Only the address for peers stays.
    #[must_use]
    pub fn for_clients_at(self, ip: IpAddr) -> Self {
        let moved = |address: SocketAddr| SocketAddr::new(ip, address.port());
        Self {
            client: moved(self.client),
            admin: moved(self.admin),
            dns: self.dns.map(moved),
            ..self
        }
        .with(self.adapters().map(|(adapter, address)| (adapter, moved(address))))
    }

    /// The enabled adapters, with their addresses.
    pub fn adapters(mut self) -> impl Iterator<Item = (Adapter, SocketAddr)> {
        Adapter::ALL.into_iter().filter_map(move |adapter| Some((adapter, (*self.slot(adapter))?)))
    }

    const fn slot(&mut self, adapter: Adapter) -> &mut Option<SocketAddr> {
        match adapter {
            Adapter::Etcd => &mut self.etcd,
            Adapter::Kafka => &mut self.kafka,
            Adapter::Xds => &mut self.xds,
            Adapter::Flagd => &mut self.flagd,
            Adapter::Http => &mut self.http,
        }
    }

    /// Writes `addresses` into a data directory, atomically. On a full disk it overwrites the file,
    /// which needs no space.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn write(&self, data_dir: &Path) -> io::Result<()> {
        let text = serde_json::to_string(self).expect("addresses become JSON") + "\n";
        let file = Self::file(data_dir);
        let fresh = data_dir.join("addresses.new");
        if private::write(&fresh, &text).and_then(|()| fs::rename(&fresh, &file)).is_ok() {
            return Ok(());
        }
        let _ = fs::remove_file(fresh);
        let mut file = fs::File::options().write(true).open(file)?;
        file.write_all(text.as_bytes())?;
        file.set_len(text.len() as u64)
    }

    /// Reads the addresses that the node in this data directory wrote at its last start.
    ///
    /// # Errors
    /// If the file does not exist or is malformed.
    pub fn read(data_dir: &Path) -> io::Result<Self> {
        let text = fs::read_to_string(Self::file(data_dir))?;
        serde_json::from_str(&text).map_err(io::Error::other)
    }

    /// The path of that file.
    #[must_use]
    pub fn file(data_dir: &Path) -> PathBuf {
        data_dir.join(FILE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read() {
        let dir = tempfile::tempdir().expect("a directory");
        let local = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let adapters = Vec::from_iter(Adapter::ALL.into_iter().zip((4..).map(local)));
        let addresses = Addresses::new(local(1), local(2), local(3)).with(adapters.clone());
        assert_eq!(Vec::from_iter(addresses.adapters()), adapters);
        assert!(Addresses::read(dir.path()).is_err(), "nothing was written yet");
        addresses.write(dir.path()).expect("written");
        assert_eq!(Addresses::read(dir.path()).expect("read"), addresses);
    }
}
