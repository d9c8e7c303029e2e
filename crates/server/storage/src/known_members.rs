//! The `members` file: what a node must know of its cluster to copy a lost state.
//!
//! It is only a hint, which the running node writes again whenever it differs.

use std::{collections::BTreeMap, path::Path};

use serde::Deserialize;

use crate::{Error, joined::encode_peers, sealed};
use quorate_types::NodeId;

pub(crate) const MEMBERS_FILE: &str = "members";
const FORMAT_VERSION: u64 = 2;

/// The other members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownMembers {
    /// The peer addresses of the other members.
    pub peers: BTreeMap<NodeId, String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    peers: Vec<(u64, String)>,
}

impl KnownMembers {
    /// Reads the file of a data directory; empty if there is none.
    ///
    /// # Errors
    /// If it cannot be read or is damaged.
    pub fn read(directory: &Path) -> Result<Self, Error> {
        let known = sealed::read(directory, MEMBERS_FILE, |text, file| {
            let Fields { peers } = sealed::open(text, file, FORMAT_VERSION)?;
            Ok(Self {
                peers: peers.into_iter().map(|(id, address)| (NodeId::new(id), address)).collect(),
            })
        });
        known.map(Option::unwrap_or_default)
    }

    /// Writes the file durably.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn write(&self, directory: &Path) -> Result<(), Error> {
        let text = format!(
            "# The other members. Written by quorate; not to be edited.\n\
             format = {FORMAT_VERSION}\n"
        );
        sealed::replace(directory, MEMBERS_FILE, &sealed::seal(text + &encode_peers(&self.peers)))
    }
}
