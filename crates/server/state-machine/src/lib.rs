//! The replicated state machine: what each command does, with one folder for each area.
//!
//! The state machine is deterministic: the same entries give the same state on every node, byte for
//! byte. Time comes only from the log.

mod auth;
mod cluster;
mod config;
mod core;
mod dedup;
mod discovery;
mod election;
mod erasure;
mod event;
#[cfg(test)]
mod fuzz;
mod group;
mod kafka;
mod kv;
mod lock;
mod machine;
mod session;
mod shard;
mod snapshot;
mod sql;
#[doc(hidden)]
pub mod testing;
mod transaction;

pub use crate::core::access::cache::RightsCache;
pub use crate::core::access::names::{Names, namespace_of};
pub use crate::core::access::requirement::{
    Require, RequiredAccess, Requirement, Requires, cluster as cluster_names,
};
pub use crate::core::access::rights::{AuthHead, HomeNamespace, Rights};
pub use crate::core::command::{
    COMMAND_VERSION, cancellation, encode_caller_address, may_wait, policy, validate,
};
pub use crate::core::error::{Error, catch_refusal, session_not_found};
pub use crate::core::level::{
    FEATURE_LEVEL, FIRST_LEVEL, RELEASED_LEVEL, RequiredLevel, TEST_LEVEL, UPGRADE_STEPS,
    UnknownPart, draft_of, required_level, with_level,
};
pub use crate::core::limits::{COMMAND_BYTES_MAX, KEY_BYTES_MAX as SHORT_KEY_BYTES_MAX};
pub use crate::core::policy::{Disk, Mention, Policy, Precheck, PutKeys, QuotaCheck, Rate, Retry};
pub use crate::core::request_id::RequestId;
pub use crate::core::rows::applied::Applied;
pub use crate::core::rows::block::{Block, StoredEvent};
pub use crate::core::rows::effect::{Change, ChangeKind, Keyspace, SessionEffect};
pub use crate::core::rows::head::{Counts, Head, KvHead};
pub use crate::core::rows::head_cache::HeadCache;
pub use crate::core::rows::history::{
    ChangeCollector, ChangeFilter, ChangeList, ChangePosition, RowList,
};
pub use crate::core::rows::holds::RestoreHolds;
pub use crate::core::rows::read::validate_range;
pub use crate::core::rows::sizes::Size;
pub use crate::core::rows::tables::{Declaration, Hole, Owner, Quota, Restore, Streams, Table};
pub use crate::core::rows::view::{SessionInfo, View};
pub use crate::core::settings::{Limits, MachineConfig, PlantedPanic, Shares};
pub use crate::core::tenant::rows::{ByteQuota, reserved_bytes};
pub use crate::core::tenant::subject::IssuerRow;
pub use auth::issuers::REFRESH_ERROR_BYTES_MAX;
pub use cluster::archives::{ArchiveRecord, GAPS_MAX};
pub use cluster::clock::{CLOCKS_DIFFER_MAX, repair};
pub use cluster::epochs::Epochs;
pub use cluster::restores::Ancestor;
pub use cluster::roster::Roster;
pub use config::documents::{AUTHOR_BYTES_MAX, check_document_name};
pub use core::rows::pending::overlap;
pub use discovery::{
    OutageCause, ServiceOutage, check_registration, decode_instance, validate_resolve,
};
pub use election::{check_election, leader_of};
pub use event::cursor::Selection;
pub use event::filter::{check_filters, selects};
pub use event::page::EventPage;
pub use event::start::{check_from, check_past};
pub use event::stream::{StreamBounds, check_start, check_stream};
pub use event::{
    APPEND_BYTES_MAX, APPEND_TAGS_MAX, DATA_BYTES_MAX, EVENT_KEY_BYTES_MAX, EVENTS_MAX,
    STREAMS_MAX, TYPE_BYTES_MAX, needs_record_limits,
};
pub use group::{Availability, GroupBacklog, OldestEvent, SearchCursor};
pub use kafka::{
    GROUP_BYTES_MAX, GroupSummary, OFFSET_METADATA_BYTES_MAX, PARTITIONS_MAX, Partition,
    RECORDS_MAX, TopicInfo, rows::streams_of,
};
pub use kv::deletions::limit_deletion;
pub use kv::large::Scans;
pub use kv::listing::{EarlierWrites, EncodedSize, Listing, ListingCost, RangeReader};
pub use kv::outline::{Outlined, is_outline};
pub use kv::put_stream::validate_streamed_put;
pub use kv::range::Reserve;
pub use kv::txn::only_reads;
pub use lock::{lock_event, lock_rows, revocation};
pub use machine::authorize::Authorization;
pub use machine::convert::finish_backup;
pub use machine::restore::{
    RESTORE_WAIT_MAX, RestoreOptions, restore, restore_lines, restore_with,
};
pub use machine::trace::{Object, RowAccess};
pub use machine::{ApplyError, ApplyFailure, Machine};
pub use shard::{ShardCounts, ShardOutage, shard_event, shard_rows};
pub use snapshot::census::Census;
pub use snapshot::describe::describe_rows;
pub use snapshot::salvage::{Salvaged, Skipped};
pub use snapshot::scrub::{describe_without_names, skip_newer_rows};
pub use snapshot::{SnapshotError, SnapshotLoader, SnapshotWriter};
pub use sql::{
    Assignment, ChunkWriter, MEMBERS_MAX, OFFER_TTL, QueryRow, QueryShare, REASON_BYTES_MAX,
    SHARED_COMMITS_MAX, SKIPPED_POSITIONS_KEPT, SQL_BYTES_MAX, VIEW_CHANGES_MAX,
    VIEW_KEY_BYTES_MAX, ViewPage, ViewState, definition_not_found, kind_name,
};
pub use transaction::TransactionCounts;
