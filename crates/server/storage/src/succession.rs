//! The `succession` file: a node's last request to become its own successor (decision 60).
//!
//! The new disk's incarnation is durable before the request, and the response before any file moves.
//! So after a crash the node repeats the same request, or completes the move.

use std::path::Path;

use serde::Deserialize;

use crate::{Error, sealed};
use quorate_types::{Incarnation, LogTime, NodeId};

pub(crate) const SUCCESSION_FILE: &str = "succession";
const FORMAT_VERSION: u64 = 1;

/// A request for a successor in the same data directory, and its progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Succession {
    /// The incarnation of the successor's disk.
    pub disk: Incarnation,
    /// The successor's id; 0 until the cluster has responded.
    pub node_id: NodeId,
    /// The ids that this directory has given up, the oldest first.
    pub former_ids: Vec<NodeId>,
    /// When it gave up the last of them, by this node's clock; zero if never.
    pub time: LogTime,
    /// Whether the log and state of that member are set aside.
    pub(crate) is_set_aside: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    disk: String,
    node_id: u64,
    former_ids: Vec<u64>,
    time_ms: u64,
    set_aside: bool,
}

impl Succession {
    /// Reads the file of a data directory; `None` if there is none.
    ///
    /// # Errors
    /// If it cannot be read or is damaged.
    pub fn read(directory: &Path) -> Result<Option<Self>, Error> {
        sealed::read(directory, SUCCESSION_FILE, |text, file| {
            let fields: Fields = sealed::open(text, file, FORMAT_VERSION)?;
            let disk = Incarnation::parse(&fields.disk).ok_or_else(|| Error::Corrupt {
                file: file.into(),
                offset: 0,
                what: "the disk is not a UUID".into(),
            })?;
            Ok(Self {
                disk,
                node_id: NodeId::new(fields.node_id),
                former_ids: fields.former_ids.into_iter().map(NodeId::new).collect(),
                time: LogTime::from_millis(fields.time_ms),
                is_set_aside: fields.set_aside,
            })
        })
    }

    pub(crate) fn write(&self, directory: &Path) -> Result<(), Error> {
        let Self { disk, node_id, former_ids, time, is_set_aside } = self;
        let former_ids: Vec<u64> = former_ids.iter().map(|id| id.value()).collect();
        let text = format!(
            "# The successor of a damaged member. Written by quorate; not to be edited.\n\
             format = {FORMAT_VERSION}\n\
             disk = \"{disk}\"\n\
             node_id = {node_id}\n\
             former_ids = {former_ids:?}\n\
             time_ms = {}\n\
             set_aside = {is_set_aside}\n",
            time.as_millis()
        );
        sealed::replace(directory, SUCCESSION_FILE, &sealed::seal(text))
    }
}
