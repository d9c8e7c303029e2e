//! The `peer-addresses` file: where this node has last reached the peers that have DNS names.
//!
//! It lets a node start while DNS is down. It is only a hint: a handshake verifies each address.

use std::{collections::BTreeMap, net::SocketAddr};

use serde::Deserialize;

use crate::{DataDir, Error, sealed};
use quorate_types::NodeId;

const FILE: &str = "peer-addresses";
const FORMAT_VERSION: u64 = 1;

#[derive(Deserialize)]
struct Fields {
    peers: Vec<(u64, SocketAddr)>,
}

impl DataDir {
    /// The addresses that were recorded last.
    ///
    /// # Errors
    /// If the file cannot be read or is damaged.
    pub fn peer_addresses(&self) -> Result<BTreeMap<NodeId, SocketAddr>, Error> {
        let decode = |text: &str, file: &str| sealed::open::<Fields>(text, file, FORMAT_VERSION);
        let peers =
            sealed::read(self.path(), FILE, decode)?.into_iter().flat_map(|read| read.peers);
        Ok(peers.map(|(node, address)| (NodeId::new(node), address)).collect())
    }

    /// Replaces the addresses durably. Calls must not overlap.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn record_peer_addresses(&self, peers: &BTreeMap<NodeId, SocketAddr>) -> Result<(), Error> {
        let rows = peers.iter().map(|(node, address)| format!("  [{node}, '{address}'],\n"));
        let text = format!(
            "# Where the peers were last reached. Written by quorate; may be deleted.\n\
             format = {FORMAT_VERSION}\npeers = [\n{}]\n",
            String::from_iter(rows)
        );
        sealed::replace(self.path(), FILE, &sealed::seal(text))
    }
}
