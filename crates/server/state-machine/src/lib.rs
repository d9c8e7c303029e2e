//! The replicated state machine: what each command does, with one folder for each area.
//!
//! It is deterministic: the same entries give the same state on every node, byte for byte. Time
//! comes only from the log.

mod apply;
mod auth;
mod cluster;
mod config;
mod discovery;
mod duration;
mod election;
mod event;
#[cfg(test)]
mod fuzz;
mod group;
mod kafka;
mod kv;
mod limits;
mod lock;
mod rows;
mod session;
mod shard;
mod snapshot;
mod sql;
#[cfg(any(test, feature = "simulated"))]
pub mod testing;
mod transaction;

pub use apply::applied::Applied;
pub use apply::command::{
    COMMAND_VERSION, Properties, cancellation, may_wait, properties, uses_reserve, validate,
};
pub use apply::effect::{Change, ChangeKind, Keyspace, SessionEffect};
pub use apply::level::{FEATURE_LEVEL, FIRST_LEVEL, LEVEL_DRAFT, Need, TEST_LEVEL, draft_of, need};
pub use apply::outcome::{Error, catch_refusal, session_not_found};
pub use apply::request_id::RequestId;
pub use apply::settings::{Limits, MachineConfig, PlantedPanic};
pub use apply::{ApplyError, ApplyFailure, Machine};
pub use auth::audit::is_audited_removal;
pub use auth::cache::RightsCache;
pub use auth::judge::Verdict;
pub use auth::names::{Names, namespace_of};
pub use auth::requirement::{Require, Requirement, Requires, Wanted, cluster as cluster_names};
pub use auth::rights::{AuthHead, Home, Rights};
pub use auth::trace::{Object, Use};
pub use cluster::clock::repair;
pub use cluster::roster::Roster;
pub use config::documents::check_document_name;
pub use discovery::{check_registration, decode_instance, validate_resolve};
pub use election::{check_election, leader_of};
pub use event::block::{Block, StoredEvent};
pub use event::cursor::Selection;
pub use event::filter::{check_filters, selects};
pub use event::page::EventPage;
pub use event::start::{check_from, check_past};
pub use event::stream::{StreamBounds, check_start, check_stream};
pub use event::{APPEND_BYTES_MAX, APPEND_TAGS_MAX, DATA_BYTES_MAX, EVENTS_MAX, STREAMS_MAX};
pub use group::{Seen, Supply};
pub use kafka::{GROUP_BYTES_MAX, GroupSummary, PARTITIONS_MAX, Partition, RECORDS_MAX, TopicInfo};
pub use kv::deletions::limit_deletion;
pub use kv::put_stream::validate_streamed_put;
pub use kv::range::Reserve;
pub use kv::txn::only_reads;
pub use limits::COMMAND_BYTES_MAX;
pub use lock::{lock_event, lock_rows, take_back};
pub use rows::head::{Counts, Head, KvHead};
pub use rows::history::{ChangeFilter, ChangeGatherer, ChangeList, ChangePlace, RowList};
pub use rows::read::validate_range;
pub use rows::view::{SessionInfo, View};
pub use session::lease::{KEY_BYTES_MAX as LEASE_KEY_BYTES_MAX, KEYS_MAX as LEASE_KEYS_MAX};
pub use shard::{ShardCounts, shard_event, shard_rows};
pub use snapshot::census::Census;
pub use snapshot::delta::{Chunks, Delta, DeltaStep, DeltaWriter, is_delta, summarize};
pub use snapshot::restore::restore;
pub use snapshot::scrub::skip_newer_rows;
pub use snapshot::{SnapshotError, SnapshotLoader, SnapshotWriter};
pub use sql::{
    Assignment, MEMBERS_MAX, OFFER_TTL, QueryRow, REASON_BYTES_MAX, SQL_BYTES_MAX, Share,
    definition_not_found, kind_name,
};
pub use transaction::TransactionCounts;
