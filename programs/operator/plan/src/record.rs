//! What the operator must remember about a cluster.
//!
//! The record is in the same ConfigMap as the nodes' settings, so one write both notes that the
//! cluster is founded and withdraws the permission to found it. A lost record is rebuilt from the
//! claims, and never permits founding again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Spec, Version, spec::FIRST_LEVEL};

/// The id of the member that founds a cluster, in pod 0.
pub(crate) const FOUNDER: u64 = 1;

/// Later operators read this, so a new field needs a default.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// Once this is true, no node may found a cluster.
    pub founded: bool,
    /// Whether the cluster was to begin with a backup.
    pub restores: bool,
    /// `None` until a quorum has answered.
    pub cluster_id: Option<String>,
    /// The highest feature level that was seen.
    pub level: u32,
    /// The version that set this level. Earlier releases may not read the data.
    pub level_version: Option<Version>,
    /// The last version with which all pods were ready.
    pub version: Option<Version>,
    /// The revision of their template.
    pub revision: Option<String>,
    pub storage_bytes: u64,
    pub seats: BTreeMap<u32, Seat>,
}

/// The member that a pod runs. Each member has its own directory on the volume, so the data of an
/// earlier member is neither used nor deleted.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Seat {
    pub member: u64,
    /// The uid of the pod that existed before the member got this seat.
    pub earlier_pod: Option<String>,
}

impl Record {
    /// The nodes' `feature_level_max`. Only a new or restored cluster takes the newest level unasked.
    pub(crate) fn level_max(&self, spec: &Spec) -> Option<u32> {
        spec.feature_level.or(self.founded.then_some(self.level.max(FIRST_LEVEL)))
    }

    pub(crate) fn replicas(&self) -> u32 {
        self.seats.keys().next_back().map_or(0, |index| index + 1)
    }
}
