//! ListOffsets: the first and the next offset of partitions, and the first record since a time.

use crate::{
    codec::{Decoded, Reader, Writer},
    context::Context,
    errors::Code,
};
use quorate_api::kafka::OffsetAt;

/// The topics, each with its partitions and the requested offsets.
type Request<'a> = Vec<(&'a str, Vec<(i32, OffsetAt)>)>;

pub(crate) fn decode<'a>(version: i16, mut request: Reader<'a>) -> Decoded<Request<'a>> {
    let _replica_and_isolation = request.take(if version >= 2 { 5 } else { 4 })?;
    let partition = |request: &mut Reader<'a>| {
        let index = request.i32()?;
        let _leader_epoch = request.take(if version >= 4 { 4 } else { 0 })?;
        let at = match request.i64()? {
            -1 => OffsetAt::End,
            -2 => OffsetAt::Start,
            time_ms => OffsetAt::Time(time_ms),
        };
        Ok((index, at))
    };
    request.array(|topic| Ok((topic.string()?, topic.array(partition)?)))
}

/// Handles ListOffsets.
pub(crate) async fn handle(
    context: &Context,
    request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let (topics, mut offsets_at) = (decode(context.version, request)?, Vec::new());
    for (topic, partitions) in &topics {
        // No topic has an empty name.
        let topic = context.topic(topic).unwrap_or_default();
        offsets_at.extend(
            partitions.iter().map(|(index, at)| (topic.clone(), index.cast_unsigned(), *at)),
        );
    }
    let found = match context.call() {
        Ok(call) => context.api.kafka().offsets(offsets_at, &call).await,
        Err(refusal) => Err(refusal),
    };
    if context.version >= 2 {
        response.throttle();
    }
    let mut index = 0;
    response.array(&topics, |response, (topic, partitions)| {
        response.string(topic);
        response.array(partitions, |response, (partition, at)| {
            let found = match at {
                // These stand for queries of later versions, such as that for the highest
                // timestamp.
                OffsetAt::Time(..0) => Err(Code::UNSUPPORTED_VERSION),
                _ => found.as_ref().and_then(|each| each[index].as_ref()).map_err(Code::of_read),
            };
            index += 1;
            response.i32(*partition);
            response.code(found.err().unwrap_or(Code::NONE));
            let found = found.ok().copied().flatten();
            response.i64(found.and_then(|found| found.time_ms).unwrap_or(-1));
            response.i64(found.map_or(-1, |found| found.offset.cast_signed()));
            if context.version >= 4 {
                // No leader epoch.
                response.i32(-1);
            }
        });
    });
    Ok(())
}
