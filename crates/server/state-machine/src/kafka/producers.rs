//! Idempotent producers (KIP-98): each partition remembers the last five batches of a producer, so it
//! appends none twice and none out of order.
//!
//! A partition forgets a producer a day after its last batch, or earlier if too many are remembered for
//! the namespace of its user, or for all other callers. The rows name a partition by its stream's id and
//! its base. So they need not be deleted with a topic.
//!
//! A restore loses batches that were acknowledged. So a producer that is older than the restore may leave
//! one gap in each partition (decision 76).

use bytes::Bytes;

use crate::{
    cluster::epochs::precedes_restore,
    core::{
        Command, Error, Fields, Key, NO_STREAMS, Policy, Record, Require, Requirement, Retry,
        Table, TimerKind, WriteBuffer, done, invalid,
        rows::tables::last_number,
        tenant::share::{existing_namespace, prefix_namespace},
        timers::WORK_INTERVAL,
    },
    kafka::rows::load_stream,
};
use quorate_proto::{
    command::v1::{Origin, Outcome, Reason, Refusal, outcome::Result as Answer},
    kafka::v1::{InitProducerRequest, InitProducerResponse, ProducerSequence},
    refusal,
};
use quorate_store::StoreError;
use quorate_types::{Duration, LogTime, plant};

/// Clients have at most this many batches of a partition in flight.
const BATCHES_KEPT: usize = 5;
/// Sequence numbers wrap to 0 after this one.
const SEQUENCE_MAX: u32 = u32::MAX >> 1;
/// The maximum number of pairs of a producer and a partition that are remembered, besides those of
/// namespaces. Tests reach it with few.
const REMEMBERED_MAX: u64 = if cfg!(test) { 8 } else { 1_000_000 };
/// How long an idle producer is remembered: Kafka's default for `producer.id.expiration.ms`.
const REMEMBERED_FOR: Duration = Duration::from_secs(86_400);
/// An active producer moves to the end of the queue this often, so that a batch changes one row.
const REQUEUE_INTERVAL: Duration = Duration::from_secs(60);
/// How many producers the timer forgets.
const FORGOTTEN_PER_TIMER: usize = 256;

/// The maximum number of a stream's deleted topics in which a partition searches for an unknown
/// producer.
const FORMER_TOPICS_MAX: usize = 64;

/// Identifies a partition, also among those of deleted topics that had the same stream.
#[derive(Clone, Copy)]
pub(super) struct PartitionId {
    pub(super) stream_id: u64,
    /// The last version that the stream had before the topic.
    pub(super) base: u64,
}

/// A batch that an idempotent producer has sent.
#[derive(Clone, Copy)]
pub(super) struct Batch<'a> {
    pub(super) sequence: &'a ProducerSequence,
    /// The number of records.
    pub(super) count: u32,
}

/// What a partition remembers of a producer.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ProducerRow {
    #[prost(uint32, tag = "1")]
    epoch: u32,
    /// The last batches, oldest first.
    #[prost(message, repeated, tag = "2")]
    batches: Vec<BatchRow>,
    /// The producer's time in the queue, in milliseconds of log time; absent until it is stored.
    #[prost(uint64, optional, tag = "3")]
    queued_ms: Option<u64>,
    /// The namespace in whose queue it is; empty for that of all other callers.
    #[prost(string, tag = "4")]
    namespace: String,
    /// `Counters::id_base` at its last batch, which each restore changes.
    #[prost(uint64, tag = "5")]
    id_base: u64,
}

impl ProducerRow {
    fn next_sequence(&self) -> u32 {
        self.batches.last().map_or(0, |batch| (batch.first_sequence + batch.count) & SEQUENCE_MAX)
    }
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct BatchRow {
    #[prost(uint32, tag = "1")]
    first_sequence: u32,
    #[prost(uint32, tag = "2")]
    count: u32,
    #[prost(uint64, tag = "3")]
    base_offset: u64,
}

/// The statistics of the producers in one queue.
#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Totals {
    /// The number of producer rows.
    #[prost(uint64, tag = "1")]
    count: u64,
    /// No producer with a higher id was ever forgotten.
    #[prost(uint64, tag = "2")]
    forgotten: u64,
    /// Whether the timer is set.
    #[prost(bool, tag = "3")]
    has_timer: bool,
    /// No row of the queue is older, so a scan need not skip the deleted ones.
    #[prost(uint64, tag = "4")]
    oldest_ms: u64,
}

/// What to do with a batch.
pub(super) enum SequenceCheck {
    /// Append the batch, and [`record`] it in this row.
    Append(ProducerRow),
    /// The batch was appended before.
    Duplicate { base_offset: u64 },
}

impl Command for InitProducerRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::control(&[], Retry::WithoutId, NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::AnyWrite);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        Ok(())
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        done(InitProducerResponse { producer_id: buffer.entry_number() })
    }
}

fn producer_key(partition: PartitionId, producer: u64) -> Key {
    Key::of(Table::KafkaProducer).u64(partition.stream_id).u64(partition.base).u64(producer)
}

fn queue_of(namespace: &str) -> Key {
    match namespace {
        "" => Key::of(Table::KafkaProducerQueue),
        name => Key::of(Table::KafkaNamespaceQueue).name(name.as_bytes()),
    }
}

fn queue_key(namespace: &str, time_ms: u64, producer_key: &[u8]) -> Key {
    queue_of(namespace).u64(time_ms).raw(producer_key)
}

fn totals_key(namespace: &str) -> Key {
    Key::of(Table::KafkaProducerTotals).raw(namespace.as_bytes())
}

fn totals(buffer: &WriteBuffer<'_>, namespace: &str) -> Result<Totals, StoreError> {
    Ok(buffer.load(&totals_key(namespace))?.unwrap_or_default())
}

/// Whether a partition may have forgotten a producer of the caller.
fn may_be_forgotten(buffer: &WriteBuffer<'_>, stream: &str, id: u64) -> Result<bool, StoreError> {
    for namespace in ["", buffer.share_owner(), prefix_namespace(stream).unwrap_or_default()] {
        if id <= totals(buffer, namespace)?.forgotten {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) fn check(batch: &ProducerSequence) -> Result<(), Refusal> {
    match batch.first_sequence {
        0..=SEQUENCE_MAX => Ok(()),
        first => {
            Err(invalid(format!("`first_sequence` is {first}; it wraps after {SEQUENCE_MAX}")))
        }
    }
}

/// Compares a batch with the earlier ones of its producer. `follows_pending` is from the request.
pub(super) fn check_sequence(
    buffer: &WriteBuffer<'_>,
    stream: &str,
    partition: PartitionId,
    batch: Batch<'_>,
    follows_pending: bool,
) -> Result<SequenceCheck, Error> {
    let ProducerSequence { producer_id: id, epoch, first_sequence: first } = *batch.sequence;
    let mut row: ProducerRow = buffer.load(&producer_key(partition, id))?.unwrap_or_default();
    if epoch < row.epoch {
        let message = format!("producer {id} has epoch {}, not {epoch}: restart it", row.epoch);
        return Err(refusal(Reason::ProducerFenced, message).into());
    }
    if epoch > row.epoch {
        row.epoch = epoch;
        row.batches = Vec::new();
    }
    let is_same =
        |stored: &&BatchRow| stored.first_sequence == first && stored.count == batch.count;
    if let Some(&BatchRow { base_offset, .. }) = row.batches.iter().find(is_same) {
        plant!(ProducerRetryAppended => return Ok(SequenceCheck::Append(row)));
        return Ok(SequenceCheck::Duplicate { base_offset });
    }
    let next = row.next_sequence();
    plant!(ProducerGapAccepted if first > next => return Ok(SequenceCheck::Append(row)));
    if first == next {
        return Ok(SequenceCheck::Append(row));
    }
    // A client may not notice that its topic was created again, and librdkafka stops permanently if
    // it is unknown after any other error.
    if row.queued_ms.is_none() && continues(buffer, stream, partition, batch.sequence)? {
        return Ok(SequenceCheck::Append(row));
    }
    // Sequences wrap, so a batch is ahead if it is within half of their range after `next`. The
    // client cannot send again what a restore has lost, and librdkafka stops at either refusal.
    let is_ahead = row.batches.is_empty() || first.wrapping_sub(next) & SEQUENCE_MAX < 1 << 30;
    let resumes =
        is_ahead && row.id_base != buffer.counters.id_base && precedes_restore(buffer, id)?;
    if resumes && !follows_pending {
        return Ok(SequenceCheck::Append(row));
    }
    // A client sends the missing batch again if there is a gap, and starts anew if its producer is
    // unknown.
    if !resumes
        && row.queued_ms.is_none()
        && (partition.base > 0 || may_be_forgotten(buffer, stream, id)?)
    {
        let message = format!("the partition does not know producer {id}: start with sequence 0");
        return Err(refusal(Reason::UnknownProducer, message).into());
    }
    let message = format!("producer {id} has sent sequence {first}: send {next} first");
    Err(refusal(Reason::OutOfSequence, message).with("next_sequence", next).into())
}

/// Whether a batch follows the last one of its producer in this partition of a deleted topic.
fn continues(
    buffer: &WriteBuffer<'_>,
    stream: &str,
    partition: PartitionId,
    batch: &ProducerSequence,
) -> Result<bool, StoreError> {
    let follows = |partition: PartitionId| -> Result<bool, StoreError> {
        let former = former_row(buffer, partition, batch.producer_id)?;
        let next = former.map(|row| (row.epoch, row.next_sequence()));
        Ok(next == Some((batch.epoch, batch.first_sequence)))
    };
    // The stream of partition 0 depends on whether the topic has other partitions.
    let other = match stream.rsplit_once(':') {
        None => format!("{stream}:0"),
        Some((topic, "0")) => topic.to_owned(),
        Some(_) => return follows(partition),
    };
    if follows(partition)? {
        return Ok(true);
    }
    // With the highest base, all topics of the other stream count as former ones.
    follows(PartitionId { stream_id: load_stream(buffer, &other)?.id, base: u64::MAX })
}

/// The row of a producer in the last deleted topic of this stream to which it has written.
fn former_row(
    buffer: &WriteBuffer<'_>,
    mut partition: PartitionId,
    producer: u64,
) -> Result<Option<ProducerRow>, StoreError> {
    for _ in 0..FORMER_TOPICS_MAX {
        if partition.base == 0 {
            break;
        }
        let start = producer_key(PartitionId { base: 0, ..partition }, 0);
        let end = producer_key(partition, 0);
        let Some((key, _)) = buffer.scan_back(&start, Some(&end)).next().transpose()? else {
            break;
        };
        let mut fields = Fields::of_key(&key);
        let _stream_id = fields.u64()?;
        partition.base = fields.u64()?;
        if let Some(row) = buffer.load::<ProducerRow>(&producer_key(partition, producer))? {
            return Ok(Some(row));
        }
    }
    Ok(None)
}

/// Remembers an appended batch, whose first record has the offset `base_offset`.
pub(super) fn record(
    buffer: &mut WriteBuffer<'_>,
    partition: PartitionId,
    mut row: ProducerRow,
    batch: Batch<'_>,
    base_offset: u64,
) -> Result<(), StoreError> {
    let Batch { sequence, count } = batch;
    if row.batches.len() == BATCHES_KEPT {
        row.batches.remove(0);
    }
    row.batches.push(BatchRow { first_sequence: sequence.first_sequence, count, base_offset });
    row.id_base = buffer.counters.id_base;
    let key = producer_key(partition, sequence.producer_id);
    let now = buffer.now;
    match row.queued_ms {
        Some(queued) if LogTime::from_millis(queued).after(REQUEUE_INTERVAL) > now => {
            buffer.save(key, &row);
            return Ok(());
        }
        Some(queued) => buffer.delete(queue_key(&row.namespace, queued, &key)),
        None => {
            row.namespace = buffer.share_owner().to_owned();
            admit(buffer, &row.namespace)?;
        }
    }
    row.queued_ms = Some(now.as_millis());
    buffer.put(queue_key(&row.namespace, now.as_millis(), &key), Bytes::new());
    buffer.save(key, &row);
    Ok(())
}

/// Counts a new row, and forgets the oldest of its queue if that has too many.
fn admit(buffer: &mut WriteBuffer<'_>, namespace: &str) -> Result<(), StoreError> {
    let mut totals = totals(buffer, namespace)?;
    let limit = if namespace.is_empty() { REMEMBERED_MAX } else { buffer.config.shares.producers };
    if totals.count >= limit
        && let Some(oldest) = oldest(buffer, namespace, &mut totals)?
    {
        forget(buffer, namespace, &mut totals, &oldest)?;
    }
    totals.count += 1;
    if !core::mem::replace(&mut totals.has_timer, true) {
        let due = due(buffer.now.as_millis());
        buffer.set_timer(due, TimerKind::KafkaProducers, namespace.as_bytes());
    }
    buffer.save(totals_key(namespace), &totals);
    Ok(())
}

fn due(queued_ms: u64) -> LogTime {
    LogTime::from_millis(queued_ms).after(REQUEUE_INTERVAL + REMEMBERED_FOR)
}

/// The first key of a queue. Its time becomes `oldest_ms`.
fn oldest(
    buffer: &WriteBuffer<'_>,
    namespace: &str,
    totals: &mut Totals,
) -> Result<Option<Bytes>, StoreError> {
    let start = queue_key(namespace, totals.oldest_ms, &[]);
    let end = queue_of(namespace).prefix().end;
    let Some((key, _)) = buffer.scan(&start, end.as_deref()).next().transpose()? else {
        return Ok(None);
    };
    totals.oldest_ms = Fields::of_value(&key[queue_of(namespace).len()..]).u64()?;
    Ok(Some(key))
}

fn forget(
    buffer: &mut WriteBuffer<'_>,
    namespace: &str,
    totals: &mut Totals,
    queued: &[u8],
) -> Result<(), StoreError> {
    let mut fields = Fields::of_value(&queued[queue_of(namespace).len()..]);
    let _queued_ms = fields.u64()?;
    buffer.delete(fields.rest());
    buffer.delete(queued);
    totals.count = totals.count.saturating_sub(1);
    // A client may invent an id that was not assigned yet.
    totals.forgotten = totals.forgotten.max(last_number(queued)?.min(buffer.entry_number()));
    Ok(())
}

/// Records that the partition with this stream may have forgotten any producer that exists now.
pub(super) fn mark_all_possibly_forgotten(
    buffer: &mut WriteBuffer<'_>,
    stream: &str,
) -> Result<(), StoreError> {
    let namespace = existing_namespace(buffer, stream)?.unwrap_or_default();
    let totals = Totals { forgotten: buffer.entry_number(), ..totals(buffer, namespace)? };
    buffer.save(totals_key(namespace), &totals);
    Ok(())
}

/// How many producers of a queue its timer would forget at this time, up to a maximum.
pub(crate) fn overdue_producers(
    reader: &dyn quorate_store::Reader,
    namespace: &str,
    now: LogTime,
    max: usize,
) -> Result<usize, StoreError> {
    let last = now.before(REQUEUE_INTERVAL + REMEMBERED_FOR).as_millis();
    let rows = reader.scan(&queue_of(namespace), Some(&queue_key(namespace, last + 1, &[])));
    rows.take(max).try_fold(0, |count, row| row.map(|_| count + 1))
}

/// Handles the timer of the oldest producer of a queue.
pub(crate) fn expire_producers(
    buffer: &mut WriteBuffer<'_>,
    namespace: &str,
    deadline: LogTime,
) -> Result<(), StoreError> {
    buffer.clear_timer(deadline, TimerKind::KafkaProducers, namespace.as_bytes());
    let mut totals = totals(buffer, namespace)?;
    let mut left = FORGOTTEN_PER_TIMER;
    totals.has_timer = false;
    while let Some(oldest) = oldest(buffer, namespace, &mut totals)? {
        let due = due(totals.oldest_ms);
        if left == 0 || due > buffer.now {
            let due = due.max(buffer.now.after(WORK_INTERVAL));
            buffer.set_timer(due, TimerKind::KafkaProducers, namespace.as_bytes());
            totals.has_timer = true;
            break;
        }
        forget(buffer, namespace, &mut totals, &oldest)?;
        left -= 1;
    }
    buffer.save(totals_key(namespace), &totals);
    Ok(())
}

/// Compares the numbers of producers with their rows.
pub(crate) fn recount(recount: &crate::core::rows::recount::Recount<'_>) -> Result<(), StoreError> {
    use crate::core::{decode, text};

    let mut all = 0;
    for (key, row) in recount.rows(totals_key(""))? {
        let count = decode::<Totals>(row)?.count;
        recount.equal_rows("queued producers", count, queue_of(&text(&key[1..])?))?;
        all += count;
    }
    recount.equal_rows("producers", all, Key::of(Table::KafkaProducer))
}
