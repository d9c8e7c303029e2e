//! Reads the events that a run of entries has recorded.

use quorate_proto::event::v1::RecordedEvent;
use quorate_state_machine::Applied;

/// The events of a run of entries, decoded.
pub(crate) fn recorded(applied: &Applied) -> Vec<RecordedEvent> {
    let events = applied.events.iter().flat_map(quorate_state_machine::Block::events);
    events.map(|event| event.decode().expect("a new block is intact")).collect()
}
