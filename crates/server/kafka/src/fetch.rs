//! Fetch: the records of partitions from an offset, as soon as there are some.
//!
//! There are no fetch sessions, so each request names all its partitions. Without transactions, both
//! isolation levels read the same. The leader sends a consumer that names its zone to a node there
//! (KIP-392). A consumer that names the epoch of its last record learns if a restore has lost that.

use std::time::Duration;

use crate::{
    batch,
    codec::{Decoded, Reader, Writer},
    compress,
    context::{Context, TopicKey, offload_if},
    errors::Code,
    metadata::cluster,
};
use quorate_api::{
    Memory,
    kafka::{Epochs, Fetch, FetchFrom, Fetched, FoundOffset, ReadPosition, StoredEvent},
};

/// The longest wait. A client that has asked for more just fetches again.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// An upper bound of a partition's size in a response, without its records, in bytes.
const PARTITION_BYTES: usize = 128;

/// The approximate memory of a partition in a waiting fetch, without its name, in bytes.
const WAITING_BYTES: usize = 256;

/// While a response of more bytes is encoded, another thread runs the other tasks.
const INLINE_BYTES_MAX: usize = 512 << 10;

/// A byte that is compressed counts this many times for that limit.
const COMPRESSION_WEIGHT: usize = 16;

/// The place of the leader epoch in a batch, after its offset and length. No checksum covers it.
const EPOCH_AT: usize = 12;

/// A partition in a request.
#[derive(Clone, Copy, Debug)]
struct Wanted {
    index: i32,
    /// The leader epoch that the client knows.
    epoch: i32,
    offset: i64,
    /// The leader epoch of the record before the offset.
    last_epoch: i32,
    bytes_max: usize,
}

/// Why a partition is not read.
#[derive(Clone, Copy, Debug)]
enum Omitted {
    Refused(Code),
    /// The consumer has read records that a restore has lost, from this offset on.
    Diverged(FoundOffset),
}

/// A Fetch request.
#[derive(Debug)]
pub(crate) struct Request<'a> {
    /// The fetch, still without its partitions.
    fetch: Fetch,
    has_session: bool,
    topics: Vec<(TopicKey<'a>, Vec<Wanted>)>,
    /// The consumer's `client.rack`.
    zone: &'a str,
}

impl<'a> Request<'a> {
    pub(crate) fn decode(version: i16, mut request: Reader<'a>) -> Decoded<Self> {
        let size = |bytes: i32| bytes.max(0) as usize;
        let _replica = request.take(if version < 15 { 4 } else { 0 })?;
        let wait_ms = request.i32()?;
        let wait = Duration::from_millis(wait_ms.max(0) as u64).min(WAIT_MAX);
        let bytes_min = size(request.i32()?);
        let bytes_max = size(request.i32()?);
        let _isolation = request.i8()?;
        let (session, _epoch) =
            if version >= 7 { (request.i32()?, request.i32()?) } else { (0, 0) };
        let partition = |request: &mut Reader<'a>| {
            let index = request.i32()?;
            let epoch = if version >= 9 { request.i32()? } else { Epochs::NONE };
            let offset = request.i64()?;
            let last_epoch = if version >= 12 { request.i32()? } else { Epochs::NONE };
            let _log_start = request.take(if version >= 5 { 8 } else { 0 })?;
            let bytes_max = size(request.i32()?);
            request.tags().map(|()| Wanted { index, epoch, offset, last_epoch, bytes_max })
        };
        let topics = request.array(|topic| {
            let wanted = (TopicKey::decode(version >= 13, topic)?, topic.array(partition)?);
            topic.tags().map(|()| wanted)
        })?;
        let mut zone = "";
        if version >= 11 {
            let _forgotten_by_session = request.array(|topic| {
                TopicKey::decode(version >= 13, topic)?;
                topic.array(Reader::i32)?;
                topic.tags()
            })?;
            zone = request.nullable_string()?.unwrap_or_default();
        }
        let fetch = Fetch { partitions: Vec::new(), bytes_min, bytes_max, wait };
        Ok(Self { fetch, has_session: session != 0, topics, zone })
    }

    /// Completes the fetch. Returns the epochs, and for each partition whether it is in the fetch.
    async fn prepare(&mut self, context: &Context) -> (Option<Epochs>, Vec<Result<(), Omitted>>) {
        let all = || self.topics.iter().flat_map(|(_, partitions)| partitions);
        let seen = all().map(|wanted| wanted.epoch).max().unwrap_or(Epochs::NONE);
        let epochs = match &context.admitted {
            Ok(call) => context.api.kafka().epochs(seen, call).await,
            Err(refusal) => Err(refusal.clone()),
        };
        let epochs = match epochs {
            Ok(epochs) => epochs,
            Err(refusal) => {
                return (None, vec![Err(Omitted::Refused(Code::of_read(&refusal))); all().count()]);
            }
        };
        let keys: Vec<_> = self.topics.iter().map(|(key, _)| *key).collect();
        let mut wanted = Vec::new();
        let mut suspects = Vec::new();
        let mut positions = Vec::new();
        for ((key, partitions), name) in self.topics.iter().zip(context.full_names(&keys).await) {
            let name = name.map_err(|failure| match failure.code {
                Code::INVALID_TOPIC_EXCEPTION => Code::UNKNOWN_TOPIC_OR_PARTITION,
                code => code,
            });
            for &Wanted { index, epoch, offset, last_epoch, bytes_max } in partitions {
                let topic = Code::check_epoch(epoch, epochs.current()).and_then(|()| name.clone());
                let topic_id = key.id();
                let partition = index.cast_unsigned();
                // A consumer whose last record precedes the restore may have read lost records.
                if let Ok(topic) = &topic
                    && (0..epochs.of_restore()).contains(&last_epoch)
                {
                    let topic = topic.clone();
                    let epoch = Some(last_epoch);
                    suspects.push(wanted.len());
                    positions.push(ReadPosition { topic, partition, offset, epoch });
                }
                let from = |topic| FetchFrom { topic, topic_id, partition, offset, bytes_max };
                wanted.push(topic.map(from).map_err(Omitted::Refused));
            }
        }
        if let Ok(call) = &context.admitted
            && !positions.is_empty()
        {
            let lost = Box::pin(context.api.kafka().lost_positions(positions, call)).await;
            for (suspect, index) in suspects.into_iter().enumerate() {
                match lost.as_ref().map(|each| each[suspect]) {
                    Ok(None) => {}
                    Ok(Some(end)) => wanted[index] = Err(Omitted::Diverged(end)),
                    Err(refusal) => wanted[index] = Err(Omitted::Refused(Code::of_read(refusal))),
                }
            }
        }
        let accept = |from: Result<_, _>| from.map(|from| self.fetch.partitions.push(from));
        let accepted: Vec<_> = wanted.into_iter().map(accept).collect();
        if accepted.iter().any(Result::is_err) {
            self.fetch.wait = Duration::ZERO;
        }
        (Some(epochs), accepted)
    }
}

/// The nodes in sync in a zone, if this node leads and is elsewhere. Only the leader sends a consumer
/// to another node, so that nodes with different states cannot pass it back and forth.
async fn nearer_nodes(context: &Context, zone: &str) -> Vec<i32> {
    if zone.is_empty() {
        return Vec::new();
    }
    let Ok(cluster) = cluster(context).await else { return Vec::new() };
    let own = context.api.responder().node_id;
    if cluster.leader.is_none_or(|leader| leader.id as u64 != own || leader.zone == zone) {
        return Vec::new();
    }
    cluster.brokers.iter().filter(|broker| broker.zone == zone).map(|broker| broker.id).collect()
}

/// Handles Fetch.
pub(crate) async fn handle(
    context: &Context,
    request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let mut request = Request::decode(context.version, request)?;
    response.throttle();
    if context.version >= 7 {
        let has_session = request.has_session;
        response.code(if has_session { Code::FETCH_SESSION_ID_NOT_FOUND } else { Code::NONE });
        // The session id 0 means that no session was created.
        response.i32(0);
    }
    if request.has_session {
        response.count(0);
        response.tags();
        return Ok(());
    }
    let (epochs, accepted) = request.prepare(context).await;
    let Request { mut fetch, topics, zone, .. } = request;
    let nearer = nearer_nodes(context, zone).await;
    if !nearer.is_empty() {
        fetch.wait = Duration::ZERO;
        fetch.bytes_max = 0;
    }
    // The names are copied for each partition, so they may take far more than the request.
    let waiting: usize = fetch.partitions.iter().map(|part| part.topic.len() + WAITING_BYTES).sum();
    let mut held = None;
    let counted = if waiting > Memory::UNCOUNTED_MAX {
        context.memory.hold_request(&mut held, waiting)
    } else {
        Ok(())
    };
    let found = match counted.and_then(|()| context.call()) {
        Ok(call) => context.api.kafka().fetch(fetch, call).await,
        Err(refusal) => Err(refusal),
    };
    let each = found.as_deref().unwrap_or_default();
    let mut bytes = each.len() * PARTITION_BYTES;
    let mut compressed = 0;
    for Fetched { events, codec, .. } in each.iter().flatten() {
        let size: usize = events.iter().map(StoredEvent::size).sum();
        bytes += size;
        compressed += if *codec == 0 { 0 } else { size };
    }
    offload_if(bytes + compressed * COMPRESSION_WEIGHT > INLINE_BYTES_MAX).await;
    response.buffer.reserve(bytes);
    let mut accepted = accepted.into_iter();
    let mut next = 0;
    response.array(&topics, |response, (topic, partitions)| {
        topic.write(response);
        response.array(partitions.iter().zip(&mut accepted), |response, (wanted, accepted)| {
            let code =
                |omitted| if let Omitted::Refused(code) = omitted { code } else { Code::NONE };
            let fetched = accepted.map_err(code).and_then(|()| {
                next += 1;
                found.as_ref().and_then(|each| each[next - 1].as_ref()).map_err(Code::of_read)
            });
            let preferred = nearer.get(wanted.index as usize % nearer.len().max(1)).copied();
            response.i32(wanted.index);
            write_bounds(context.version, fetched, preferred, response);
            let start = response.begin_sized();
            if let (Ok(fetched), Some(epochs), None) = (fetched, &epochs, preferred) {
                write_records(context.version, fetched, epochs, response);
            }
            response.end_bytes(start);
            match accepted {
                Err(Omitted::Diverged(end)) => write_diverging_epoch(end, response),
                _ => response.tags(),
            }
        });
        response.tags();
    });
    response.tags();
    Ok(())
}

fn write_bounds(
    version: i16,
    fetched: Result<&Fetched, Code>,
    preferred: Option<i32>,
    response: &mut Writer,
) {
    response.code(fetched.err().unwrap_or(Code::NONE));
    let end = fetched.map_or(-1, |fetched| fetched.partition.end.cast_signed());
    // The high watermark, and the last stable offset.
    response.i64(end);
    response.i64(end);
    if version >= 5 {
        response.i64(fetched.map_or(-1, |fetched| fetched.partition.start.cast_signed()));
    }
    // No aborted transactions.
    response.count(0);
    if version >= 11 {
        response.i32(if fetched.is_ok() { preferred.unwrap_or(-1) } else { -1 });
    }
}

/// Ends a partition with one tagged field: its number 0, its size, and `DivergingEpoch`.
fn write_diverging_epoch(end: FoundOffset, response: &mut Writer) {
    response.buffer.extend([1, 0, 13]);
    response.i32(end.epoch);
    response.i64(end.offset.cast_signed());
    response.tags();
}

/// Writes the records as batches, each of one leader epoch.
fn write_records(version: i16, fetched: &Fetched, epochs: &Epochs, response: &mut Writer) {
    let Fetched { partition, events, .. } = fetched;
    let codec = compress::readable(fetched.codec, version);
    let epoch_of = |event: &StoredEvent| epochs.of_position(event.position);
    for events in events.chunk_by(|event, next| epoch_of(event) == epoch_of(next)) {
        let mut start = response.buffer.len();
        batch::encode(events, partition, codec, response);
        // Set the epoch in each batch just written. The 4 bytes before it have the batch's length.
        while let Some(head) = response.buffer.get_mut(start..start + EPOCH_AT + 4) {
            head[EPOCH_AT..].copy_from_slice(&epoch_of(&events[0]).to_be_bytes());
            start += EPOCH_AT + u32::from_be_bytes([head[8], head[9], head[10], head[11]]) as usize;
        }
    }
}
