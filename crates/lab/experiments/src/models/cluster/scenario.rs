//! The parameters of the model `cluster`.

use serde::Deserialize;

use super::check::Check;
use crate::models::parameters::{exists, few, millis, within};

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Cluster {
    pub(super) seed: u64,
    #[serde(deserialize_with = "within::<_, 1, 60>")]
    pub(super) orders: u64,
    #[serde(deserialize_with = "within::<_, 1, 1_000>")]
    pub(super) order_every_ms: u64,
    #[serde(default, deserialize_with = "within::<_, 0, 8_192>")]
    pub(super) order_bytes: u64,
    #[serde(deserialize_with = "within::<_, 100, 5_000>")]
    pub(super) timeout_ms: u64,
    #[serde(default)]
    pub(super) on_timeout: OnTimeout,
    #[serde(default)]
    pub(super) request_ids: bool,
    /// If not 0, a sync only reaches the disk's volatile cache, which is flushed at this interval.
    #[serde(default, deserialize_with = "millis")]
    pub(super) cache_flush_ms: u64,
    #[serde(deserialize_with = "few")]
    pub(super) faults: Vec<Fault>,
    pub(super) check: Check,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum OnTimeout {
    #[default]
    ReportUnknown,
    ReportFailure,
    /// Sends the order up to twice more.
    Retry,
}

/// A fault that strikes when an order first reaches a stage.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Fault {
    pub(super) order: u64,
    pub(super) when: Stage,
    pub(super) target: Target,
    pub(super) kind: Kind,
    #[serde(deserialize_with = "within::<_, 1, 10_000>")]
    pub(super) for_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Stage {
    Sent,
    /// A follower has it, and has not synced it yet.
    Replicating,
    /// The leader has applied it, and has not answered yet.
    Committed,
    Acknowledged,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Target {
    Leader,
    Follower,
    Followers,
    All,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Kill,
    PowerCut,
    /// A power cut in which the current write reaches the disk except for this sector, from 1.
    TornSector(#[serde(deserialize_with = "within::<_, 1, 32>")] u64),
    /// Syncs take this many milliseconds.
    SyncMs(#[serde(deserialize_with = "within::<_, 1, 1_000>")] u64),
}

impl Cluster {
    pub(in crate::models) fn validated(self) -> Result<Self, String> {
        self.faults
            .iter()
            .try_for_each(|fault| exists("faults.order", fault.order, self.orders))?;
        Ok(self)
    }
}
