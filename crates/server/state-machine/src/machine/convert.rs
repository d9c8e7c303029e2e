//! Converts the state in a backup of release 0.2 to this release's feature level.
//!
//! No other module knows an earlier format. A change of level 3 that old rows do not fit adds a step
//! here, and the backups in `tests/fixtures/0.2.0/` test it. Every founder converts the same rows, so
//! each step must be deterministic.
//!
//! A cluster that began on release 0.1 converted some rows only when a command next used them. The
//! first steps finish that work. The last ones add the fields of level 3.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message as _;

use crate::{
    core::{
        Fields, Key, Table, WriteBuffer, decode,
        level::{FIRST_LEVEL, draft_of},
        rows::{
            head::{self, Head},
            write_buffer::RunStart,
        },
        settings::{MachineConfig, WRITE_LIMITS},
        tenant::{
            rows::NamespaceRow,
            share::{Queue, Shared},
            usage,
        },
        text,
    },
    dedup,
    event::{notices, removals},
    group,
    kafka::{self, offsets::Subscription},
    machine::reports::Areas,
    snapshot::{SnapshotError, SnapshotLoader},
    sql,
};
use quorate_proto::{event::v1::Removals, kafka::v1::Topic};
use quorate_store::{Batch, Row, Store, StoreError};

/// The fields of the head row that name the format of the state.
#[derive(Clone, PartialEq, prost::Message)]
struct Format {
    #[prost(uint32, tag = "1")]
    level: u32,
    #[prost(uint32, tag = "82")]
    draft: u32,
}

/// The field that a namespace's row no longer has.
#[derive(Clone, PartialEq, prost::Message)]
struct OldNamespace {
    /// Whether its count in progress adds only overhead, because level 1 has counted the data.
    #[prost(bool, tag = "21")]
    is_recounting: bool,
}

/// The field that the row of all erasures no longer has.
#[derive(Clone, PartialEq, prost::Message)]
struct OldErasures {
    /// False until the first erasure at level 2.
    #[prost(bool, tag = "7")]
    are_queued: bool,
}

/// The field that a query's row no longer has.
#[derive(Clone, PartialEq, prost::Message)]
struct OldQuery {
    /// The sequence number at which the checkpoints begin that a new owner loads.
    #[prost(uint64, tag = "5")]
    chain_from: u64,
}

/// A part of a query's checkpoint, under the sequence number of its command.
#[derive(Clone, PartialEq, prost::Message)]
struct OldChunk {
    /// The sequence number of the checkpoint's first part.
    #[prost(uint64, tag = "1")]
    from: u64,
    #[prost(bool, tag = "2")]
    is_last: bool,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

/// Completes the load of a backup into `store`, and converts its state if release 0.2 made it.
///
/// # Errors
/// Like [`SnapshotLoader::finish`], and [`SnapshotError::Obsolete`] for a backup of feature level 1.
pub fn finish_backup(
    mut loader: SnapshotLoader<&dyn Store>,
    store: &dyn Store,
) -> Result<Head, SnapshotError> {
    let head_row = loader.finish_rows()?;
    match Format::decode(&*head_row) {
        Ok(Format { level: 1, .. }) => Err(SnapshotError::Obsolete),
        // The format of release 0.2.
        Ok(Format { level: 2, draft: 16 }) => Ok(convert(store, &head_row)?),
        _ => loader.finish(),
    }
}

fn convert(store: &dyn Store, head_row: &[u8]) -> Result<Head, StoreError> {
    // In protobuf, the last value of a field counts.
    let format = Format { level: FIRST_LEVEL, draft: draft_of(FIRST_LEVEL) };
    let head_row = [head_row, &format.encode_to_vec()].concat();
    store.commit(Batch { rows: vec![(head::key(), Some(head_row.into()))] })?;
    wrap_requests(store)?;

    let config = MachineConfig::default();
    let (head, counters) = head::load(store)?;
    let start = RunStart { head, counters, requests: dedup::blocks::load(store)? };
    let mut buffer = WriteBuffer::new(store, &config, &Areas, start);
    buffer.begin();
    // This step comes first, because it decides which changes of the others count against a quota.
    restart_recounts(&mut buffer)?;
    queue_erasures(&mut buffer)?;
    record_early_deletions(&mut buffer)?;
    store_topic_ids(&mut buffer)?;
    count_offsets(&mut buffer)?;
    if let Some(limits) = &mut buffer.counters.write_limits {
        limits.operations = WRITE_LIMITS.operations;
    }
    group::count_waiting(&mut buffer)?;
    // A pause saves the row of a query without its old fields.
    keep_last_checkpoints(&mut buffer)?;
    pause_readers_of_topics(&mut buffer)?;
    usage::settle(&mut buffer)?;
    let finished = buffer.finish();
    store.commit_changes(finished.batch)?;
    Ok(finished.applied.head)
}

/// Release 0.2 had a row for each remembered request. Each becomes a block with the same number.
fn wrap_requests(store: &dyn Store) -> Result<(), StoreError> {
    let range = Key::of(Table::Request).prefix();
    let mut rows = Vec::new();
    for row in store.scan(&range.start, range.end.as_deref()) {
        let (key, request) = row?;
        rows.push((key, Some(dedup::blocks::of_one(&request))));
    }
    store.commit(Batch { rows })
}

fn rows_of(buffer: &WriteBuffer<'_>, table: Table) -> Result<Vec<Row>, StoreError> {
    buffer.scan_prefix(Key::of(table)).collect()
}

/// Replaces an unfinished count of a namespace's overhead by a count of all its rows.
fn restart_recounts(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    for (key, value) in rows_of(buffer, Table::Namespace)? {
        if decode::<OldNamespace>(value.clone())?.is_recounting {
            let mut namespace: NamespaceRow = decode(value)?;
            namespace.usage.bytes = 0;
            namespace.usage.keys = 0;
            namespace.overhead = None;
            namespace.counted_to = Some(Bytes::new());
            buffer.save(key, &namespace);
        }
    }
    Ok(())
}

/// Adds the erasures of level 1 to the queue from which old records are dropped.
fn queue_erasures(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    let all = buffer.load::<OldErasures>(&Key::of(Table::Erasures))?.unwrap_or_default();
    if all.are_queued {
        return Ok(());
    }
    let mut queue = Queue::load(buffer, Shared::Erasures, "")?;
    for (key, _) in rows_of(buffer, Table::Erasure)? {
        queue.push(buffer, &Fields::of_key(&key).u64()?, 0);
    }
    Ok(())
}

/// Level 1 did not record the kinds of deleted streams, so its last deletion counts for all kinds.
/// Level 2 wrote this row before its own first deletion.
fn record_early_deletions(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    let key = removals::unknown_kind_key();
    if buffer.head.notices > 0 && buffer.get(&key)?.is_none() {
        let last_deletion_position = notices::position_of(buffer, buffer.head.notices)?;
        buffer.save(key, &Removals { last_deletion_position, stamp: 1 });
    }
    Ok(())
}

/// Gives each topic of level 1 the id that level 2 derived for it at each read.
fn store_topic_ids(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    for (_, value) in rows_of(buffer, Table::KafkaTopic)? {
        let mut topic: Topic = decode(value)?;
        if topic.id.is_empty() {
            topic.id = kafka::ids::of_created(&topic.name, 0).to_vec().into();
            let key = kafka::rows::topic_key(&topic.name);
            kafka::rows::store(buffer, &topic.name, key, Some(topic.encode_to_vec()))?;
        }
    }
    Ok(())
}

/// Sums the offsets of each topic anew. The totals of level 2 lack the groups that last committed at level 1.
fn count_offsets(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    for (key, _) in rows_of(buffer, Table::KafkaTopicTotals)? {
        buffer.delete(key);
    }
    for (key, value) in rows_of(buffer, Table::KafkaGroupTopic)? {
        let mut fields = Fields::of_key(&key);
        let group = text(&fields.name()?)?;
        let topic = text(fields.rest())?;
        buffer.delete(key);
        kafka::offsets::subscribe(buffer, &group, &topic, Some(Subscription::decode(&value)?))?;
    }
    Ok(())
}

/// In release 0.2, a topic's name selected only the stream of that name, and users added the other
/// partitions with UNION ALL. Such a query would now count those twice.
fn pause_readers_of_topics(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    for query in sql::roster::all(buffer)? {
        for name in &query.streams.inputs {
            if sql::sources::streams(buffer, name)?.len() > 1 {
                let reason = format!(
                    "FROM STREAM '{name}' now reads all partitions of that topic, and read at most one \
                     in release 0.2: create the query again with only that source"
                );
                sql::pause(buffer, query.id, &reason, sql::Pause::Draining)?;
            }
        }
    }
    Ok(())
}

/// Release 0.2 stored a query's state as a chain of checkpoints. Only the query's plan can read those, so
/// its next owner turns them into rows. This step leaves just the complete ones: the key of each part is
/// the sequence number of its checkpoint and then its own, and the value is its data.
fn keep_last_checkpoints(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    let mut complete = BTreeSet::new();
    // The last part of a checkpoint comes first.
    for (key, value) in rows_of(buffer, Table::QueryState)?.into_iter().rev() {
        let mut fields = Fields::of_key(&key);
        let id = fields.u64()?;
        let sequence = fields.u64()?;
        let Some(query) = buffer.load::<OldQuery>(&Key::of(Table::Query).u64(id))? else {
            // The query was dropped, and its sweep is unfinished.
            sql::remove(buffer, id);
            continue;
        };
        let OldChunk { from, is_last, data } = decode(value)?;
        buffer.delete(key);
        if is_last {
            complete.insert((id, from));
        }
        if from >= query.chain_from && complete.contains(&(id, from)) {
            buffer.put(Key::of(Table::QueryState).u64(id).u64(from).u64(sequence), data);
        }
    }
    Ok(())
}
