//! `quorate up`: a cluster of child processes on this machine.
//!
//! The supervisor starts the nodes, waits for a leader, serves the web page, reports nodes that
//! exit, and stops everything at the end. It restarts a node only to end a fault of the laboratory,
//! and never modifies a node's data.

mod directory;
mod error;
mod members;
#[cfg_attr(not(feature = "lab"), path = "no_page.rs")]
mod page;
mod screen;
mod supervise;

use std::{net::SocketAddr, path::PathBuf};

use crate::server::{Adapter, Addresses};
use quorate_harness::node::{admin_token, certificates::Certificates, process::NodeSpec};
use quorate_storage::backup;

pub(crate) use directory::founders;
pub use error::Error;
#[cfg(feature = "lab")]
pub(crate) use page::open_in_browser;
pub use supervise::run;

/// The maximum number of nodes: with more, the port ranges would overlap.
const NODES_MAX: u8 = 9;

/// The offsets of the ports for clients, peers, admin HTTP and DNS from the base port;
/// the node's id is added.
const CLIENT_OFFSET: u16 = 0;
const PEER_OFFSET: u16 = 10;
const ADMIN_OFFSET: u16 = 20;
const DNS_OFFSET: u16 = 50;

/// The options of `up`.
#[derive(Clone, Debug)]
pub struct UpOptions {
    /// The number of founding nodes; 1 to 9.
    pub nodes: u8,
    /// The page's port. Clients use this + 1 and up, peers + 11, admin HTTP + 21, etcd's API + 31,
    /// Kafka's protocol + 41.
    pub base_port: u16,
    /// Opens all ports but the peers' to other machines, whose clients reach this one as this host.
    pub expose: Option<String>,
    /// The directory for all data; ignored if `ephemeral`.
    pub data_dir: PathBuf,
    /// Uses a new temporary directory and removes it at the end.
    pub ephemeral: bool,
    /// A backup to create a new cluster from.
    pub restore: Option<PathBuf>,
    /// Generates certificates: peers require them from each other, clients need only the CA.
    pub tls: bool,
    /// Generates an administrator's token and enforces grants; implied if the directory has one.
    pub auth: bool,
    /// Answers DNS queries on the base port + 51 and up.
    pub dns: bool,
    /// The adapters to turn on beside etcd's and Kafka's, each on the base port + its offset + 1 and up.
    pub adapters: Vec<Adapter>,
    /// Allows faults, from the web page and from `quorate lab`.
    pub lab: Option<LabOptions>,
    /// More flags for each `quorate node`.
    pub node_flags: Vec<String>,
    /// The binary to run as `quorate node`.
    pub program: PathBuf,
    /// How the user typed the path of the binary: printed in commands to copy.
    pub typed_as: String,
}

/// The options of a cluster that allows faults.
#[derive(Clone, Copy, Debug, Default)]
pub struct LabOptions {
    /// Operations per second of the checked workload at the start; 0 for none.
    pub rate: u32,
    /// Opens the page in a browser.
    pub open: bool,
}

impl UpOptions {
    fn all_adapters(&self) -> impl Iterator<Item = Adapter> {
        self.adapters.iter().copied().chain([Adapter::Etcd, Adapter::Kafka])
    }

    /// Rejects invalid options.
    fn check(&self) -> Result<(), Error> {
        if !(1..=NODES_MAX).contains(&self.nodes) {
            let what = format!("--nodes {} is not between 1 and {NODES_MAX}", self.nodes);
            return Err(Error::new(what, "3 nodes tolerate the loss of 1, 5 nodes the loss of 2"));
        }
        let offsets = self.all_adapters().map(|adapter| adapter.info().port_offset);
        let offset = offsets.fold(if self.dns { DNS_OFFSET } else { ADMIN_OFFSET }, u16::max);
        let most = u16::MAX - offset - u16::from(NODES_MAX);
        if self.base_port == 0 || self.base_port > most {
            let what = format!("--base-port {} is not between 1 and {most}", self.base_port);
            return Err(Error::new(what, "the default is 7400"));
        }
        if let Some(file) = &self.restore {
            backup::digest_of(file).map_err(|why| {
                Error::new(why.to_string(), "use a file from `quorate backup save`")
            })?;
        }
        Ok(())
    }

    /// The founding nodes, ordered by id.
    fn specs(
        &self,
        dir: &std::path::Path,
        bootstrap: bool,
        tls: Option<&Certificates>,
    ) -> Vec<NodeSpec> {
        let local = |offset: u16, id: u8| {
            SocketAddr::from(([127, 0, 0, 1], self.base_port + offset + u16::from(id)))
        };
        let ids = 1..=self.nodes;
        let members: Vec<_> =
            ids.clone().map(|id| (u64::from(id), local(PEER_OFFSET, id))).collect();
        ids.map(|id| NodeSpec {
            id: u64::from(id),
            dir: dir.join(format!("node-{id}")),
            addresses: Addresses {
                dns: self.dns.then(|| local(DNS_OFFSET, id)),
                ..Addresses::new(
                    local(CLIENT_OFFSET, id),
                    local(PEER_OFFSET, id),
                    local(ADMIN_OFFSET, id),
                )
            }
            .with(self.all_adapters().map(|kind| (kind, local(kind.info().port_offset, id)))),
            exposed_as: self.expose.clone(),
            members: members.clone(),
            join: Vec::new(),
            bootstrap,
            restore: self.restore.clone(),
            tls: tls.map(|tls| tls.of_node(u64::from(id))),
            flags: self
                .node_flags
                .iter()
                .cloned()
                .chain(self.auth.then(|| admin_token::flag(dir)).into_iter().flatten())
                .chain(self.lab.map(|_| "--lab".into()))
                .collect(),
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options() -> UpOptions {
        UpOptions {
            nodes: 3,
            base_port: 7400,
            expose: None,
            data_dir: "quorate-data".into(),
            ephemeral: false,
            restore: None,
            tls: false,
            auth: false,
            dns: false,
            adapters: Vec::new(),
            lab: None,
            node_flags: Vec::new(),
            program: "quorate".into(),
            typed_as: "quorate".to_owned(),
        }
    }

    #[test]
    fn the_ports_are_those_of_the_contract() {
        let specs = options().specs("d".as_ref(), true, None);
        let ports = |spec: &NodeSpec| {
            let a = spec.addresses;
            (a.client.port(), a.peer.port(), a.admin.port(), a.etcd.unwrap().port())
        };
        assert_eq!(ports(&specs[0]), (7401, 7411, 7421, 7431));
        assert_eq!(ports(&specs[2]), (7403, 7413, 7423, 7433));
        assert_eq!(specs[1].dir, PathBuf::from("d/node-2"));
        assert_eq!(specs[0].addresses.adapters().count(), 2);
        let all = UpOptions { adapters: Adapter::ALL.into(), ..options() };
        let first = all.specs("d".as_ref(), true, None)[0].addresses;
        assert!(first.adapters().map(|pair| pair.1.port()).eq([7431, 7441, 7461, 7471, 7481]));
    }

    #[test]
    fn what_cannot_be_started_is_refused_by_name() {
        for (nodes, base_port, named) in [
            (0, 7400, "--nodes 0"),
            (10, 7400, "--nodes 10"),
            (3, 0, "--base-port 0"),
            (3, 65_530, "--base-port 65530"),
        ] {
            let error = UpOptions { nodes, base_port, ..options() }.check().expect_err("refused");
            assert!(error.to_string().starts_with(named), "{error}");
        }
        options().check().expect("the defaults fit");
    }
}
