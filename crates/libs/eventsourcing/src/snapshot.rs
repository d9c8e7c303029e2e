//! Snapshots of aggregates, which are discarded when the state's schema has changed.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Aggregate;

/// An aggregate as it was read.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Loaded<A> {
    /// The state; the default if nothing has happened.
    pub state: A,
    /// The version of the last event, 0 if there is none. With a query, 0.
    pub version: u64,
    /// The position of the last event, 0 if there is none.
    pub position: u64,
}

/// A saved state.
#[derive(Serialize, Deserialize)]
pub(crate) struct Snapshot {
    /// [`Aggregate::STATE_VERSION`].
    state_version: u32,
    version: u64,
    position: u64,
    state: Value,
}

impl Snapshot {
    /// The snapshot of an aggregate.
    pub(crate) fn of<A: Aggregate>(loaded: &Loaded<A>) -> Result<Bytes, serde_json::Error> {
        let Loaded { state, version, position } = loaded;
        let state = serde_json::to_value(state)?;
        let snapshot =
            Self { state_version: A::STATE_VERSION, version: *version, position: *position, state };
        Ok(serde_json::to_vec(&snapshot)?.into())
    }

    /// The aggregate of a snapshot, unless its state had other fields.
    ///
    /// A state that is read and written again differs from the snapshot if a field was added, removed,
    /// renamed, or has another type. A new field would otherwise silently have its default value.
    pub(crate) fn open<A: Aggregate>(snapshot: &[u8]) -> Option<Loaded<A>> {
        let snapshot: Self = serde_json::from_slice(snapshot).ok()?;
        let state = A::deserialize(&snapshot.state).ok()?;
        let same = snapshot.state_version == A::STATE_VERSION
            && serde_json::to_value(&state).ok()? == snapshot.state;
        let Self { version, position, .. } = snapshot;
        same.then_some(Loaded { state, version, position })
    }
}
