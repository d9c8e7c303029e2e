//! The replicated state machine, and the store trait that it needs.
//!
//! It is deterministic: the same entries give the same state on every node, byte for byte. Time
//! comes only from the log.

mod applied;
mod apply;
mod budget;
mod census;
mod clock;
mod cluster;
mod command;
mod compaction;
mod conditions;
mod config;
mod dedup;
mod deletions;
mod delta;
mod discovery;
mod documents;
mod duration;
mod effect;
mod election;
mod ending;
mod event_merge;
mod event_page;
mod events;
mod filter;
#[cfg(test)]
mod format;
#[cfg(test)]
mod fuzz;
mod group;
#[cfg(test)]
mod handle_tests;
mod head;
mod history;
mod keyspace;
mod kv;
mod labels;
mod level;
mod limits;
#[cfg(test)]
mod load_tests;
mod lock;
mod members;
mod outcome;
mod page;
mod put_stream;
mod read;
mod request_id;
mod restore;
mod retention;
mod roster;
mod scrub;
mod session;
mod snapshot;
mod sql;
pub mod store;
mod stream;
mod tables;
#[cfg(any(test, feature = "simulated"))]
pub mod testing;
mod timers;
mod txn;
mod view;
mod write_buffer;

pub use applied::Applied;
pub use apply::{ApplyError, Machine};
pub use census::Census;
pub use clock::repair;
pub use command::{COMMAND_VERSION, Properties, cancellation, may_wait, properties, validate};
pub use config::{Limits, MachineConfig};
pub use deletions::limit_deletion;
pub use delta::{Chunks, Delta, DeltaStep, DeltaWriter, is_delta, summarize};
pub use discovery::{check_registration, decode_instance, validate_resolve};
pub use documents::check_document_name;
pub use effect::{Change, ChangeKind, Keyspace, SessionEffect};
pub use election::{check_election, leader_of};
pub use event_page::{EventPage, Selection};
pub use events::{APPEND_BYTES_MAX, APPEND_TAGS_MAX, DATA_BYTES_MAX, EVENTS_MAX, STREAMS_MAX};
pub use filter::{check_filters, selects};
pub use group::{Seen, Supply};
pub use head::{Head, KvHead};
pub use history::{ChangeFilter, ChangeGatherer, ChangeList, ChangePlace, RowList};
pub use level::{FEATURE_LEVEL, FIRST_LEVEL, Need, TEST_LEVEL, need};
pub use limits::COMMAND_BYTES_MAX;
pub use lock::{lock_event, lock_rows, take_back};
pub use outcome::{Decision, session_not_found};
pub use put_stream::validate_streamed_put;
pub use read::validate_range;
pub use request_id::RequestId;
pub use restore::restore;
pub use roster::Roster;
pub use scrub::skip_newer_rows;
pub use snapshot::{SnapshotError, SnapshotLoader, SnapshotWriter};
pub use sql::{
    Assignment, OFFER_TTL, QueryRow, REASON_BYTES_MAX, SQL_BYTES_MAX, Share, definition_not_found,
    kind_name,
};
pub use stream::{StreamBounds, check_start, check_stream};
pub use txn::only_reads;
pub use view::{SessionInfo, View};
