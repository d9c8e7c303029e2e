//! The `disks` file: which disks of other members this one has met, and whether they know it.
//!
//! The file serves rule 20 until the log has registered the disks (decision 5). A small TOML file
//! that only the server writes, always as a whole. If it is lost, the node introduces itself again.

use std::{collections::BTreeMap, path::Path};

use serde::Deserialize;

use crate::{
    Error,
    sealed::{self, seal},
};
use quorate_types::{Incarnation, NodeId};

pub(crate) const DISKS_FILE: &str = "disks";
const FORMAT_VERSION: u64 = 1;

/// The disks that a node has met.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disks {
    /// Whether enough other members remember this node's disk, so that it may vote.
    pub accepted: bool,
    /// The disk of each other member that this node has met.
    pub met: BTreeMap<NodeId, Incarnation>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    accepted: bool,
    met: BTreeMap<String, String>,
}

impl Disks {
    /// The disks of a new directory, which no other member knows.
    #[must_use]
    pub const fn new() -> Self {
        Self { accepted: false, met: BTreeMap::new() }
    }

    /// Encodes the file.
    #[must_use]
    pub fn encode(&self) -> String {
        let met = self.met.iter().map(|(node, disk)| format!("{node} = \"{disk}\""));
        let met: Vec<String> = met.collect();
        let text = format!(
            "# The disks of other members. Written by quorate; not to be edited.\n\
             format = {FORMAT_VERSION}\n\
             accepted = {}\n\
             met = {{ {} }}\n",
            self.accepted,
            met.join(", ")
        );
        seal(text)
    }

    /// Decodes the file; `file` is its name for messages.
    ///
    /// # Errors
    /// If the version is unknown or the content is damaged.
    pub fn decode(text: &str, file: &str) -> Result<Self, Error> {
        let corrupt = |what: String| Error::Corrupt { file: file.into(), offset: 0, what };
        let fields: Fields = sealed::open(text, file, FORMAT_VERSION)?;
        let met = fields.met.into_iter().map(|(node, disk)| {
            let node = node.parse().map_err(|_| corrupt(format!("{node:?} is not a node's id")))?;
            let disk = Incarnation::parse(&disk)
                .ok_or_else(|| corrupt(format!("the disk of node {node} is not a UUID")))?;
            Ok((NodeId::new(node), disk))
        });
        Ok(Self { accepted: fields.accepted, met: met.collect::<Result<_, Error>>()? })
    }

    /// Reads the file of a directory.
    pub(crate) fn read(directory: &Path) -> Result<Self, Error> {
        let disks = sealed::read(directory, DISKS_FILE, Self::decode)?;
        Ok(disks.unwrap_or_default())
    }

    /// Writes the file durably; a crash leaves the old one or the new one.
    pub(crate) fn write(&self, directory: &Path) -> Result<(), Error> {
        sealed::replace(directory, DISKS_FILE, &self.encode())
    }
}

impl Default for Disks {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_read_as_it_was_written() {
        let disk = Incarnation::new(uuid::Uuid::from_u128(7));
        let disks = Disks { accepted: true, met: [(NodeId::new(2), disk)].into() };
        assert_eq!(Disks::decode(&disks.encode(), "disks").expect("just written"), disks);
        assert_eq!(Disks::decode(&Disks::new().encode(), "disks").expect("written"), Disks::new());
        let changed = disks.encode().replace("accepted = true", "accepted = false");
        for damaged in ["", "format = 1", &changed] {
            assert!(matches!(Disks::decode(damaged, "disks"), Err(Error::Corrupt { .. })));
        }
        let newer = Disks::decode(&seal("format = 2\n".into()), "disks");
        assert!(matches!(newer, Err(Error::UnknownVersion { version: 2, .. })));
    }

    #[test]
    fn a_lost_file_does_not_pass_for_an_accepted_disk() {
        let directory = tempfile::tempdir().expect("a directory");
        let disks = Disks::read(directory.path()).expect("readable");
        assert_eq!(disks, Disks::new());
    }
}
