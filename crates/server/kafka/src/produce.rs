//! Produce and InitProducerId.
//!
//! Each partition's batch is one command. The batches of a connection are proposed in their order
//! without waiting for an outcome, as long as they fit into its window. Nothing is retried here: the
//! client does that, and an idempotent one without duplicates.

use std::{
    collections::BTreeMap,
    mem::take,
    pin::Pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, oneshot},
    time::Instant,
};

use crate::{
    batch,
    codec::{Decoded, Malformed, Reader, Writer},
    context::{Context, TopicKey, offload_if},
    errors::{Code, Failure},
};
use quorate_api::{Call, Refusal, kafka::Kafka};
use quorate_net::Permit;
use quorate_proto::{
    command::v1::{Reason, command::Op, outcome},
    is_legal_topic,
    kafka::v1::{InitProducerRequest, ProduceRequest, ProduceResponse},
};
use quorate_types::lock;

/// How many bytes of a connection's records may be proposed and not applied yet.
const WINDOW_BYTES: usize = 4 << 20;

/// A batch takes at least this much of the window, which limits the number of batches.
const BATCH_BYTES_MIN: usize = 16 << 10;

/// While a batch of more bytes is decoded, another thread runs the other tasks.
const INLINE_BYTES_MAX: usize = 128 << 10;

/// A request gets at least this time, also if it asks for less.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// The longest pause that a response asks for, so that a producer soon notices a raised quota.
const THROTTLE_MAX: Duration = Duration::from_secs(10);

/// In how many partitions a connection follows its producers' pending batches.
const PENDING_MAX: usize = 512;

/// Only a closed connection notifies such a client of a failure.
pub(crate) const ACKS_ZERO_FAILED: Malformed = Malformed::new("a batch with acks=0 has failed");

/// A new connection's window.
pub(crate) fn window() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(WINDOW_BYTES))
}

/// A producer's writes to one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Sender {
    /// The producer's id and epoch, as the batch encodes them.
    producer: [u8; 10],
    topic_checksum: u32,
    partition: i32,
}

/// The lowest sequence number of each sender that is in flight on a connection, or has failed.
///
/// After a restore, a producer may leave a gap. Without this, a batch could overtake its predecessor.
#[derive(Debug, Default)]
pub(crate) struct Pending(Mutex<BTreeMap<Sender, u32>>);

impl Pending {
    /// Notes a batch, and returns whether it follows a pending one.
    fn enter(&self, sender: Sender, sequence: u32) -> bool {
        let mut pending = lock(&self.0);
        match pending.get(&sender) {
            Some(lowest) if *lowest < sequence => return true,
            None if pending.len() == PENDING_MAX => {}
            _ => {
                pending.insert(sender, sequence);
            }
        }
        false
    }

    /// Notes that a batch was appended. The partition accepts no gap after it.
    fn appended(&self, sender: Sender) {
        lock(&self.0).remove(&sender);
    }
}

fn sender_of(topic: TopicKey<'_>, (partition, records): &(i32, Bytes)) -> Option<(Sender, u32)> {
    let topic_checksum = match topic {
        TopicKey::Name(name) => crc32c::crc32c(name.as_bytes()),
        TopicKey::Id(id) => crc32c::crc32c(&id),
    };
    let (producer, sequence) = batch::stated_sequence(records)?;
    Some((Sender { producer, topic_checksum, partition: *partition }, sequence))
}

/// The permit to propose the next batches of a connection.
#[derive(Debug)]
pub(crate) struct ProposalPermit {
    pub(crate) window: Arc<Semaphore>,
    pub(crate) pending: Arc<Pending>,
    /// When it is dropped, the connection starts its next request.
    pub(crate) _proposed: oneshot::Sender<()>,
}

/// A Produce request.
#[derive(Debug)]
pub(crate) struct Request<'a> {
    acks: i16,
    timeout: Duration,
    /// The topics, each with its partitions and their records.
    pub(crate) topics: Vec<(TopicKey<'a>, Vec<(i32, Bytes)>)>,
}

impl<'a> Request<'a> {
    pub(crate) fn decode(version: i16, mut request: Reader<'a>) -> Decoded<Self> {
        if version >= 3 {
            // Skip the transactional id. The batches of a transaction are marked, and
            // `batch::decode` refuses them.
            request.nullable_string()?;
        }
        let acks = request.i16()?;
        let timeout_ms = request.i32()?;
        // A part of a split request ends with its batch.
        let tags = |reader: &mut Reader<'a>| match reader.rest() {
            [] => Ok(()),
            _ => reader.tags(),
        };
        let partition = |reader: &mut Reader<'a>| {
            let batch = (reader.i32()?, reader.bytes().map(|all| reader.share(all))?);
            tags(reader).map(|()| batch)
        };
        let topics = request.array(|topic| {
            let batches = (TopicKey::decode(version >= 13, topic)?, topic.array(partition)?);
            tags(topic).map(|()| batches)
        })?;
        let timeout = Duration::from_millis(timeout_ms.max(0) as u64).max(TIMEOUT_MIN);
        Ok(Self { acks, timeout, topics })
    }
}

/// Admits the first batch of a request. The error has the time to retry if the rate is used up.
/// The handler finds and reports any other fault.
pub(crate) async fn admit_first(
    kafka: Kafka<'_>,
    version: i16,
    body: Reader<'_>,
    call: &Call,
) -> Result<(), Option<Instant>> {
    let first = Request::decode(version, body).ok().and_then(|request| {
        let (topic, partitions) = request.topics.iter().find(|(_, all)| !all.is_empty())?;
        let (partition, records) = partitions.first()?;
        Some((*topic, partition.cast_unsigned(), batch::stated_count(records)))
    });
    let Some((topic, partition, count)) = first else { return Err(None) };
    let topic = match topic {
        TopicKey::Name(name) => is_legal_topic(name).then(|| kafka.namespace(call) + name),
        TopicKey::Id(id) => {
            let names = Box::pin(kafka.topic_names(vec![id], call)).await;
            names.into_iter().flatten().flatten().next()
        }
    };
    let Some(topic) = topic else { return Err(None) };
    let admitted = kafka.admit_batch(&topic, partition, count, call).await;
    admitted.map_err(|(_, retry)| retry)
}

type BatchOutcome = Result<ProduceResponse, Failure>;

/// A batch that was proposed.
struct Proposed {
    /// The batch's index among the partitions of its request.
    index: usize,
    outcome: Pin<Box<dyn Future<Output = Result<ProduceResponse, Refusal>> + Send>>,
    _held: (OwnedSemaphorePermit, Option<Permit>),
}

/// The batches of one request.
#[derive(Default)]
struct Batches {
    /// The outcome of each batch so far; that of a proposed one is a placeholder.
    outcomes: Vec<BatchOutcome>,
    proposed: Vec<Proposed>,
}

impl Batches {
    async fn propose(
        &mut self,
        turn: &ProposalPermit,
        context: &Context,
        call: &Call,
        topic: &Result<String, Failure>,
        (partition, records): &(i32, Bytes),
        follows_pending: bool,
    ) -> Result<(), Failure> {
        if call.deadline().is_some_and(|deadline| deadline <= Instant::now()) {
            return Err(Failure::new(Code::REQUEST_TIMED_OUT, "the request's time has passed"));
        }
        let topic = topic.clone()?;
        if !(context.has_admitted_batch && self.outcomes.is_empty()) {
            let count = batch::stated_count(records);
            let admitted =
                context.api.kafka().admit_batch(&topic, partition.cast_unsigned(), count, call);
            admitted.await.map_err(|(refusal, _)| refusal)?;
        }
        offload_if(batch::is_compressed(records) && records.len() > INLINE_BYTES_MAX / 4).await;
        let batch = batch::decode(records)?;
        let bytes = batch.records.len();
        let mut memory = None;
        context.memory.hold_request(&mut memory, bytes)?;
        let size = bytes.clamp(BATCH_BYTES_MIN, WINDOW_BYTES);
        if turn.window.available_permits() < size {
            self.await_outcomes().await;
        }
        let window = Arc::clone(&turn.window).acquire_many_owned(size as u32).await;
        let _held = (window.expect("it is never closed"), memory);
        // The events are made last, because they are large and are dropped when they are proposed.
        offload_if(bytes > INLINE_BYTES_MAX).await;
        let events = batch::events(&batch)?;
        let sequence = batch.sequence;
        let partition = partition.cast_unsigned();
        let request = ProduceRequest {
            topic,
            partition,
            events,
            sequence,
            codec: batch::codec(records),
            sent_bytes: records.len() as u32,
            follows_pending,
            ..Default::default()
        };
        let outcome = context.api.kafka().produce(request, call).await;
        self.proposed.push(Proposed { index: self.outcomes.len(), outcome, _held });
        Ok(())
    }

    /// Waits for the outcomes of the batches that were proposed.
    async fn await_outcomes(&mut self) {
        for Proposed { index, outcome, _held } in take(&mut self.proposed) {
            self.outcomes[index] = outcome.await.map_err(|refusal| match refusal.reason() {
                Reason::InvalidArgument => Failure::new(Code::INVALID_RECORD, refusal.message),
                _ => refusal.into(),
            });
        }
    }
}

/// Handles Produce.
pub(crate) async fn handle(
    turn: ProposalPermit,
    context: &Context,
    request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let Request { acks, timeout, topics } = Request::decode(context.version, request)?;
    let mut call = match acks {
        -1..=1 => context.call().map_err(Failure::from),
        _ => Err(Failure::new(Code::INVALID_REQUIRED_ACKS, format!("acks is {acks}: use all"))),
    };
    if let Ok(call) = &mut call {
        call.set_deadline(call.deadline().map(|deadline| deadline.min(Instant::now() + timeout)));
    }
    let mut batches = Batches::default();
    let keys: Vec<_> = topics.iter().map(|(key, _)| *key).collect();
    let names = context.full_names(&keys).await;
    let pending = Arc::clone(&turn.pending);
    for (topic, (key, partitions)) in names.iter().zip(&topics) {
        for partition in partitions {
            let follows = sender_of(*key, partition)
                .is_some_and(|(sender, sequence)| pending.enter(sender, sequence));
            let proposed = match &call {
                Ok(call) => batches.propose(&turn, context, call, topic, partition, follows).await,
                Err(failure) => Err(failure.clone()),
            };
            // A small batch can be much work if it is compressed, but then it fills the window or fails.
            if proposed.is_err() {
                tokio::task::yield_now().await;
            }
            batches.outcomes.push(proposed.map(|()| ProduceResponse::default()));
        }
    }
    // All batches are proposed, so the connection may start its next request.
    drop(turn);
    batches.await_outcomes().await;
    let sent = topics.iter().flat_map(|(key, all)| all.iter().map(|batch| sender_of(*key, batch)));
    for (batch, outcome) in sent.zip(&batches.outcomes) {
        if let (Some((sender, _)), Ok(ProduceResponse { duplicate: false, .. })) = (batch, outcome)
        {
            pending.appended(sender);
        }
    }
    let mut outcomes = batches.outcomes.iter();
    for (name, (_, partitions)) in names.iter().zip(&topics) {
        let name = name.as_ref().ok().and_then(|name| context.visible_name(name));
        for Failure { code, message } in
            outcomes.by_ref().take(partitions.len()).filter_map(|outcome| outcome.as_ref().err())
        {
            let is_missing =
                matches!(*code, Code::UNKNOWN_TOPIC_OR_PARTITION | Code::UNKNOWN_TOPIC_ID);
            if acks == 0 || is_missing || code.is_logged() {
                response.refuse(name.unwrap_or_default(), *code, message);
            }
        }
    }
    if acks == 0 {
        let Some(refused) = &response.refused else { return Ok(()) };
        context.log_refusal("Produce", refused);
        return Err(ACKS_ZERO_FAILED);
    }
    write_response(context, &topics, batches.outcomes, response);
    Ok(())
}

/// Writes the outcome of each batch, and how long the producer should pause.
fn write_response(
    context: &Context,
    topics: &[(TopicKey<'_>, Vec<(i32, Bytes)>)],
    outcomes: Vec<BatchOutcome>,
    response: &mut Writer,
) {
    let mut outcomes = outcomes.into_iter();
    response.array(topics, |response, (topic, partitions)| {
        topic.write(response);
        response.array(partitions.iter().zip(&mut outcomes), |response, ((index, _), outcome)| {
            response.i32(*index);
            write_outcome(context.version, &outcome, response);
        });
        response.tags();
    });
    if context.version >= 1 {
        let delay = context.api.kafka().delay_of_batch(&context.prefix);
        response.i32(delay.min(THROTTLE_MAX).as_millis() as i32);
    }
    response.tags();
}

pub(crate) fn write_outcome(version: i16, outcome: &BatchOutcome, response: &mut Writer) {
    let written = outcome.as_ref().ok();
    let failure = outcome.as_ref().err();
    response.code_of(outcome);
    response.i64(written.map_or(-1, |written| written.base_offset.cast_signed()));
    if version >= 2 {
        response.i64(written.and_then(|written| written.append_time_ms).unwrap_or(-1));
    }
    if version >= 5 {
        // After -1, the Java client repeats the batch of an unknown producer until it expires.
        let is_unknown = failure.is_some_and(|failure| failure.code == Code::UNKNOWN_PRODUCER_ID);
        let missing = if is_unknown { 0 } else { -1 };
        response.i64(written.map_or(missing, |written| written.start_offset.cast_signed()));
    }
    if version >= 8 {
        response.count(0);
        response.nullable_string(failure.map(|failure| &*failure.message));
    }
    response.tags();
}

/// Handles InitProducerId. A producer that had an id gets a new one too.
pub(crate) async fn init(
    context: &Context,
    mut request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let id = match request.nullable_string()? {
        // All clients give up at this code, and it names the setting.
        Some(_) => Err(Code::TRANSACTIONAL_ID_AUTHORIZATION_FAILED),
        None => new_producer(context).await,
    };
    response.throttle();
    response.code(id.err().unwrap_or(Code::NONE));
    response.i64(id.map_or(-1, u64::cast_signed));
    response.i16(if id.is_ok() { 0 } else { -1 });
    response.tags();
    Ok(())
}

async fn new_producer(context: &Context) -> Result<u64, Code> {
    let op = Op::InitProducer(InitProducerRequest {});
    let result = match context.call() {
        Ok(call) => context.api.execute(op, call).await,
        Err(refusal) => Err(refusal),
    };
    match result {
        Ok(outcome::Result::InitProducer(response)) => Ok(response.producer_id),
        Err(refusal) if refusal.reason() == Reason::PermissionDenied => {
            Err(Code::CLUSTER_AUTHORIZATION_FAILED)
        }
        // An id that was taken in vain does no harm, so the client may always retry.
        _ => Err(Code::COORDINATOR_LOAD_IN_PROGRESS),
    }
}
