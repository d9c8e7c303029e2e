//! Snapshots of aggregates. One is used only if it gives exactly the state that was saved.
//!
//! A snapshot is JSON. If JSON cannot hold the state, such as a map with pairs as keys or an infinite
//! number, it is CBOR.

pub(crate) mod fingerprint;

use std::{collections::VecDeque, time::SystemTime};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Aggregate, BoxError};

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

/// Identifies the last event of a state. A restore or an erasure reuses versions and positions.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct LastEvent {
    pub(crate) id: String,
    pub(crate) time: SystemTime,
}

/// A state with its last event, which a snapshot of release 0.1 does not name.
#[derive(Default)]
pub(crate) struct Folded<A> {
    pub(crate) loaded: Loaded<A>,
    pub(crate) last: Option<LastEvent>,
    /// Hashes of the tags of the last commands with ids, so that a trim does not repeat them.
    pub(crate) commands: VecDeque<u64>,
    /// Whether an event had a field that this program dropped. Newer code must not inherit that state.
    pub(crate) has_ignored_field: bool,
}

/// A saved state.
#[derive(Serialize, Deserialize)]
struct Snapshot<S> {
    /// [`Aggregate::STATE_VERSION`].
    state_version: u32,
    version: u64,
    position: u64,
    last: Option<LastEvent>,
    #[serde(default)]
    commands: VecDeque<u64>,
    /// Of the state; `None` in a snapshot of release 0.1.
    fingerprint: Option<u64>,
    state: S,
}

/// The snapshot of an aggregate.
pub(crate) fn write<A: Aggregate>(folded: &Folded<A>) -> Result<Bytes, BoxError> {
    if folded.has_ignored_field {
        return Err("the state lacks fields of events that this program ignores".into());
    }
    let Loaded { state, version, position } = &folded.loaded;
    let snapshot = Snapshot {
        state_version: A::STATE_VERSION,
        version: *version,
        position: *position,
        last: folded.last.clone(),
        commands: folded.commands.clone(),
        fingerprint: Some(fingerprint::of(state)?),
        state,
    };
    if let Ok(json) = serde_json::to_vec(&snapshot)
        && read::<A>(&json).is_some()
    {
        return Ok(json.into());
    }
    let mut cbor = Vec::new();
    ciborium::into_writer(&snapshot, &mut cbor)?;
    read::<A>(&cbor).ok_or("the state differs after it was written and read")?;
    Ok(cbor.into())
}

/// The aggregate of a snapshot, unless its state had other fields.
///
/// The state that is read has another fingerprint if a field was added, removed, renamed, or has
/// another type. A new field would otherwise silently have its default value.
pub(crate) fn read<A: Aggregate>(bytes: &[u8]) -> Option<Folded<A>> {
    let snapshot: Snapshot<A> = match bytes {
        [b'{', ..] => serde_json::from_slice(bytes).ok()?,
        _ => ciborium::from_reader(bytes).ok()?,
    };
    let Snapshot { state_version, version, position, last, commands, fingerprint, state } =
        snapshot;
    let is_same = match fingerprint {
        Some(saved) => fingerprint::of(&state).ok()? == saved,
        None => {
            let saved: Snapshot<Value> = serde_json::from_slice(bytes).ok()?;
            let now = serde_json::to_value(&state).ok()?;
            fingerprint::of(&now).ok()? == fingerprint::of(&saved.state).ok()?
        }
    };
    let loaded = Loaded { state, version, position };
    (is_same && state_version == A::STATE_VERSION && version > 0).then_some(Folded {
        loaded,
        last,
        commands,
        has_ignored_field: false,
    })
}
