//! The `members` file: what a node must know of its cluster while its log or state is damaged.
//!
//! It is only a hint, which the running node writes again whenever it differs.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use serde::Deserialize;

use crate::{Error, joined::encode_peers, sealed};
use quorate_types::NodeId;

pub(crate) const MEMBERS_FILE: &str = "members";
const FORMAT_VERSION: u64 = 1;

/// The other members, and the earlier ones in this node's place.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownMembers {
    /// The peer addresses of the other members.
    pub peers: BTreeMap<NodeId, String>,
    /// The ids of this node's predecessors, which its settings may still have.
    pub former_ids: BTreeSet<NodeId>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    former_ids: Vec<u64>,
    peers: Vec<(u64, String)>,
}

impl KnownMembers {
    /// Reads the file of a data directory; empty if there is none.
    ///
    /// # Errors
    /// If it cannot be read or is damaged.
    pub fn read(directory: &Path) -> Result<Self, Error> {
        let known = sealed::read(directory, MEMBERS_FILE, |text, file| {
            let Fields { former_ids, peers } = sealed::open(text, file, FORMAT_VERSION)?;
            Ok(Self {
                peers: peers.into_iter().map(|(id, address)| (NodeId::new(id), address)).collect(),
                former_ids: former_ids.into_iter().map(NodeId::new).collect(),
            })
        });
        known.map(Option::unwrap_or_default)
    }

    /// Writes the file durably.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn write(&self, directory: &Path) -> Result<(), Error> {
        let former_ids: Vec<u64> = self.former_ids.iter().map(|id| id.value()).collect();
        let text = format!(
            "# The other members. Written by quorate; not to be edited.\n\
             format = {FORMAT_VERSION}\n\
             former_ids = {former_ids:?}\n"
        );
        sealed::replace(directory, MEMBERS_FILE, &sealed::seal(text + &encode_peers(&self.peers)))
    }
}
