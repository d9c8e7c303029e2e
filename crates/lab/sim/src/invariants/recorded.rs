//! Decodes what the checks read: the command of an entry, and the events that it has recorded.

use prost::Message as _;

use quorate_proto::{command::v1::Command, event::v1::RecordedEvent};
use quorate_raft::{Entry, Payload};
use quorate_state_machine::Applied;

/// The events of a run of entries, decoded.
pub(crate) fn recorded(applied: &Applied) -> Vec<RecordedEvent> {
    let events = applied.events.iter().flat_map(quorate_state_machine::Block::events);
    events.map(|event| event.decode().expect("a new block is intact")).collect()
}

/// The command of an entry; an empty one if the entry has none or it cannot be decoded.
pub(crate) fn command_of(entry: &Entry) -> Command {
    let Payload::Command(bytes) = &entry.payload else { return Command::default() };
    Command::decode(bytes.clone()).unwrap_or_default()
}
