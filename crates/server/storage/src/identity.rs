//! The `identity` file: the node, disk and cluster that a data directory belongs to.
//!
//! A small TOML file that only the server writes, always as a whole. The incarnation of a directory
//! is generated when it is created, so that a wiped disk with an old node id is distinguished from
//! the one before it (rule 20).

use std::path::Path;

use serde::Deserialize;

use crate::{
    Error,
    sealed::{self, seal},
};
use quorate_types::{ClusterId, Incarnation, NodeId};

pub(crate) const IDENTITY_FILE: &str = "identity";
/// Marks the directory of a standby, in which no node may start.
pub(crate) const STANDBY_FILE: &str = "standby";
/// The format of the whole directory. Releases 0.1 and 0.2 have format 9.
const FORMAT_VERSION: u64 = 11;

/// The owner of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The node; 0 until a node that joins has received its id.
    pub node_id: NodeId,
    /// The disk's incarnation.
    pub incarnation: Incarnation,
    /// The cluster, if known.
    pub cluster_id: Option<ClusterId>,
    /// Whether the log was created; from then on a missing log is an error.
    pub log_begun: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    node_id: u64,
    incarnation: String,
    cluster_id: Option<String>,
    log_begun: bool,
}

impl Identity {
    /// Encodes the file.
    #[must_use]
    pub fn encode(&self) -> String {
        let mut text = format!(
            "# Whose data this is. Written by quorate; not to be edited.\n\
             format = {FORMAT_VERSION}\n\
             node_id = {}\n\
             incarnation = \"{}\"\n",
            self.node_id, self.incarnation
        );
        if let Some(cluster_id) = self.cluster_id {
            text.push_str(&format!("cluster_id = \"{cluster_id}\"\n"));
        }
        text.push_str(&format!("log_begun = {}\n", self.log_begun));
        seal(text)
    }

    /// Decodes the file; `file` is its name for messages.
    ///
    /// # Errors
    /// If the version is unknown or the content is damaged.
    pub fn decode(text: &str, file: &str) -> Result<Self, Error> {
        let corrupt = |what: String| Error::Corrupt { file: file.into(), offset: 0, what };
        let fields: Fields = sealed::open(text, file, FORMAT_VERSION)?;
        let cluster_id = fields.cluster_id.map(|id| {
            ClusterId::parse(&id).ok_or_else(|| corrupt("the cluster id is not a UUID".into()))
        });
        Ok(Self {
            node_id: NodeId::new(fields.node_id),
            incarnation: Incarnation::parse(&fields.incarnation)
                .ok_or_else(|| corrupt("the incarnation is not a UUID".into()))?,
            cluster_id: cluster_id.transpose()?,
            log_begun: fields.log_begun,
        })
    }

    /// Reads the identity of a directory; `None` if there is none.
    ///
    /// # Errors
    /// If the file cannot be read or is damaged, or the directory is a standby's or has another format or draft.
    pub fn read(directory: &Path) -> Result<Option<Self>, Error> {
        if directory.join(STANDBY_FILE).exists() {
            return Err(Error::Standby { path: directory.into() });
        }
        crate::draft::check(directory)?;
        sealed::read(directory, IDENTITY_FILE, Self::decode)
    }

    /// Writes the identity durably; a crash leaves the old one or the new one.
    pub(crate) fn write(&self, directory: &Path) -> Result<(), Error> {
        sealed::replace(directory, IDENTITY_FILE, &self.encode())
    }
}
