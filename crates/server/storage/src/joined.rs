//! The `joined` file: the peer addresses of the members at the time when this node joined.
//!
//! The node needs them until its state names the members. A directory with this file never founds a
//! cluster.

use std::{collections::BTreeMap, path::Path};

use serde::Deserialize;

use crate::{Error, sealed};
use quorate_types::NodeId;

pub(crate) const JOINED_FILE: &str = "joined";
const FORMAT_VERSION: u64 = 1;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    peers: Vec<(u64, String)>,
}

/// Reads the file of a directory; `None` if there is none.
pub(crate) fn read(directory: &Path) -> Result<Option<BTreeMap<NodeId, String>>, Error> {
    sealed::read(directory, JOINED_FILE, |text, file| {
        let fields: Fields = sealed::open(text, file, FORMAT_VERSION)?;
        Ok(fields.peers.into_iter().map(|(node, address)| (NodeId::new(node), address)).collect())
    })
}

/// Writes the file durably.
pub(crate) fn write(directory: &Path, peers: &BTreeMap<NodeId, String>) -> Result<(), Error> {
    let text = format!(
        "# The members when this node joined. Written by quorate; not to be edited.\n\
         format = {FORMAT_VERSION}\n"
    );
    sealed::replace(directory, JOINED_FILE, &sealed::seal(text + &encode_peers(peers)))
}

/// The field `peers`.
pub(crate) fn encode_peers(peers: &BTreeMap<NodeId, String>) -> String {
    let mut text = "peers = [\n".to_owned();
    // Other characters would need escapes, and are in no address that can be reached.
    let plain = |c: char| c.is_ascii_graphic() && c != '\'';
    for (node, address) in peers.iter().filter(|(_, address)| address.chars().all(plain)) {
        text.push_str(&format!("  [{node}, '{address}'],\n"));
    }
    text + "]\n"
}
