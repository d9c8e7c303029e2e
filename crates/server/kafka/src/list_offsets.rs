//! ListOffsets: the first and the next offset of partitions, and records by their timestamps.
//! OffsetForLeaderEpoch: where the records that a consumer has read differ from a restored partition.

use crate::{
    codec::{Decoded, Reader, Writer},
    context::Context,
    errors::Code,
};
use quorate_api::kafka::{Epochs, FoundOffset, OffsetAt};

/// The timestamps that stand for other queries, by Kafka's names.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// A partition, the leader epoch that the client knows, and the requested offset.
type Wanted = (i32, i32, OffsetAt);

/// The topics, each with its partitions.
type Request<'a> = Vec<(&'a str, Vec<Wanted>)>;

fn topics<'a>(
    mut request: Reader<'a>,
    partition: impl Fn(&mut Reader<'a>) -> Decoded<Wanted>,
) -> Decoded<Request<'a>> {
    request.array(|topic| {
        let name = topic.string()?;
        let partitions = topic.array(|fields| {
            let wanted = partition(fields)?;
            fields.tags().map(|()| wanted)
        })?;
        topic.tags().map(|()| (name, partitions))
    })
}

pub(crate) fn decode(version: i16, mut request: Reader<'_>) -> Decoded<Request<'_>> {
    let _replica_and_isolation = request.take(if version >= 2 { 5 } else { 4 })?;
    topics(request, |request| {
        let index = request.i32()?;
        let epoch = if version >= 4 { request.i32()? } else { Epochs::NONE };
        let at = match (request.i64()?, version) {
            (LATEST, _) => OffsetAt::End,
            // Every record is local.
            (EARLIEST, _) | (EARLIEST_LOCAL, 8..) => OffsetAt::Start,
            (MAX_TIMESTAMP, 7..) => OffsetAt::LatestTime,
            (LATEST_TIERED, 9..) | (EARLIEST_PENDING_UPLOAD, 11..) => OffsetAt::Tiered,
            (time_ms, _) => OffsetAt::Time(time_ms),
        };
        Ok((index, epoch, at))
    })
}

pub(crate) fn decode_epochs(version: i16, mut request: Reader<'_>) -> Decoded<Request<'_>> {
    let _replica = request.take(if version >= 3 { 4 } else { 0 })?;
    topics(request, |fields| {
        Ok((fields.i32()?, fields.i32()?, OffsetAt::EndOfEpoch(fields.i32()?)))
    })
}

/// Handles ListOffsets.
pub(crate) async fn handle(
    context: &Context,
    request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let topics = decode(context.version, request)?;
    if context.version >= 2 {
        response.throttle();
    }
    let write = |response: &mut Writer, index, code, found: Option<FoundOffset>| {
        response.i32(index);
        response.code(code);
        response.i64(found.and_then(|found| found.time_ms).unwrap_or(-1));
        response.i64(found.map_or(-1, |found| found.offset.cast_signed()));
        if context.version >= 4 {
            response.i32(found.map_or(Epochs::NONE, |found| found.epoch));
        }
    };
    respond(context, topics, response, write).await;
    Ok(())
}

/// Handles OffsetForLeaderEpoch.
pub(crate) async fn end_of_epoch(
    context: &Context,
    request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let topics = decode_epochs(context.version, request)?;
    response.throttle();
    let write = |response: &mut Writer, index, code, found: Option<FoundOffset>| {
        response.code(code);
        response.i32(index);
        response.i32(found.map_or(Epochs::NONE, |found| found.epoch));
        response.i64(found.map_or(-1, |found| found.offset.cast_signed()));
    };
    respond(context, topics, response, write).await;
    Ok(())
}

/// Finds the offsets, and writes the rest of the response; `write` writes the fields of a partition.
async fn respond(
    context: &Context,
    topics: Request<'_>,
    response: &mut Writer,
    write: impl Fn(&mut Writer, i32, Code, Option<FoundOffset>),
) {
    let mut places = Vec::new();
    for (topic, partitions) in &topics {
        // An illegal name becomes the empty one, which no topic has.
        let topic = context.topic(topic).unwrap_or_default();
        places.extend(
            partitions.iter().map(|(index, _, at)| (topic.clone(), index.cast_unsigned(), *at)),
        );
    }
    let found = match context.call() {
        Ok(call) => context.api.kafka().offsets(places, &call).await,
        Err(refusal) => Err(refusal),
    };
    let mut next = 0;
    response.array(&topics, |response, (topic, partitions)| {
        response.string(topic);
        response.array(partitions, |response, &(index, epoch, at)| {
            let found = match (&found, at) {
                // Other negative timestamps stand for queries of later versions.
                (_, OffsetAt::Time(..0)) => Err(Code::UNSUPPORTED_VERSION),
                (Err(refusal), _) => Err(Code::of_read(refusal)),
                (Ok((each, epochs)), _) => Code::check_epoch(epoch, epochs.current())
                    .and(each[next].as_ref().copied().map_err(Code::of_read)),
            };
            next += 1;
            write(response, index, found.err().unwrap_or(Code::NONE), found.ok().flatten());
            response.tags();
        });
        response.tags();
    });
    response.tags();
}
