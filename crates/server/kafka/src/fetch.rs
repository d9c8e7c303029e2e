//! Fetch: the records of partitions from an offset, as soon as there are some.
//!
//! There are no fetch sessions, so each request names all its partitions. Without transactions, both
//! isolation levels read the same.

use std::time::Duration;

use crate::{
    batch,
    codec::{Decoded, Reader, Writer},
    context::{Context, offload_if},
    errors::Code,
};
use quorate_api::{
    Memory,
    kafka::{Fetch, FetchFrom, Fetched, StoredEvent},
};

/// The longest wait. A client that has asked for more just fetches again.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// An upper bound of a partition's size in a response, without its records, in bytes.
const PARTITION_BYTES: usize = 128;

/// The approximate memory of a partition in a waiting fetch, without its name, in bytes.
const WAITING_BYTES: usize = 256;

/// While a response of more bytes is encoded, another thread runs the other tasks.
const INLINE_BYTES_MAX: usize = 512 << 10;

/// A partition, its first offset, and its limit in bytes.
type PartitionRequest = (i32, i64, usize);

/// A Fetch request.
#[derive(Debug)]
pub(crate) struct Request<'a> {
    /// The fetch, still without its partitions.
    fetch: Fetch,
    has_session: bool,
    topics: Vec<(&'a str, Vec<PartitionRequest>)>,
}

impl<'a> Request<'a> {
    pub(crate) fn decode(version: i16, mut request: Reader<'a>) -> Decoded<Self> {
        let size = |bytes: i32| bytes.max(0) as usize;
        let (_replica, wait_ms) = (request.i32()?, request.i32()?);
        let wait = Duration::from_millis(wait_ms.max(0) as u64).min(WAIT_MAX);
        let (bytes_min, bytes_max) = (size(request.i32()?), size(request.i32()?));
        let _isolation = request.i8()?;
        let (session, _epoch) =
            if version >= 7 { (request.i32()?, request.i32()?) } else { (0, 0) };
        let partition = |request: &mut Reader<'a>| {
            let index = request.i32()?;
            let _leader_epoch = request.take(if version >= 9 { 4 } else { 0 })?;
            let offset = request.i64()?;
            let _log_start = request.take(if version >= 5 { 8 } else { 0 })?;
            Ok((index, offset, size(request.i32()?)))
        };
        let topics = request.array(|topic| Ok((topic.string()?, topic.array(partition)?)))?;
        let fetch = Fetch { partitions: Vec::new(), bytes_min, bytes_max, wait };
        Ok(Self { fetch, has_session: session != 0, topics })
    }
}

/// Handles Fetch.
pub(crate) async fn handle(
    context: &Context,
    request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let Request { mut fetch, has_session, topics } = Request::decode(context.version, request)?;
    response.throttle();
    if context.version >= 7 {
        response.code(if has_session { Code::FETCH_SESSION_ID_NOT_FOUND } else { Code::NONE });
        response.i32(0);
    }
    if has_session {
        response.count(0);
        return Ok(());
    }
    for (topic, partitions) in &topics {
        // No topic has an empty name.
        let topic = context.topic(topic).unwrap_or_default();
        fetch.partitions.extend(partitions.iter().map(|&(index, offset, bytes_max)| FetchFrom {
            topic: topic.clone(),
            partition: index.cast_unsigned(),
            offset,
            bytes_max,
        }));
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
    let events = each.iter().flatten().flat_map(|fetched| &fetched.events);
    let bytes = events.map(StoredEvent::size).sum::<usize>() + each.len() * PARTITION_BYTES;
    offload_if(bytes > INLINE_BYTES_MAX).await;
    response.buffer.reserve(bytes);
    let mut index = 0;
    response.array(&topics, |response, (topic, partitions)| {
        response.string(topic);
        response.array(partitions, |response, (partition, ..)| {
            response.i32(*partition);
            let fetched = found.as_ref().and_then(|each| each[index].as_ref());
            write_partition(context.version, fetched.map_err(Code::of_read), response);
            index += 1;
        });
    });
    Ok(())
}

fn write_partition(version: i16, fetched: Result<&Fetched, Code>, response: &mut Writer) {
    response.code(fetched.err().unwrap_or(Code::NONE));
    let end = fetched.map_or(-1, |fetched| fetched.partition.end.cast_signed());
    // The high watermark, and the last stable offset.
    response.i64(end);
    response.i64(end);
    if version >= 5 {
        response.i64(fetched.map_or(-1, |fetched| fetched.partition.start.cast_signed()));
    }
    // No aborted transactions, and no other node to prefer.
    response.count(0);
    if version >= 11 {
        response.i32(-1);
    }
    let start = response.begin_sized();
    if let Ok(Fetched { partition, events, .. }) = fetched {
        batch::encode(events, partition.base, response);
    }
    response.end_sized(start);
}
