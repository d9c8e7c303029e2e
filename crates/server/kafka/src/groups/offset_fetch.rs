//! OffsetFetch, for one group or several. Any node answers it.
//!
//! There are no transactions, so all offsets are stable, and no member has to identify itself.
//!
//! A restore may have lost all commits of a running group in a partition. By default its members would
//! then skip to the end, so they get the partition's start (decision 76).

use std::collections::{BTreeMap, BTreeSet};

use super::{
    driver::Groups,
    topics::{decode_topic, full_names},
};
use crate::{
    codec::{Decoded, Reader, Writer},
    context::{Context, TopicKey},
    errors::Code,
};
use quorate_api::kafka::{NAMES_MAX, OffsetAt};
use quorate_proto::{command::v1::Reason, kafka::v1::Offset};

/// Once so many bytes of offsets were read, the client must ask again for the other groups.
const READ_BYTES_MAX: usize = 4 << 20;
/// The extra bytes charged for each group, and for the search among all topics for an unknown id.
const GROUP_BYTES: usize = 1 << 10;
const SEARCH_BYTES: usize = 1 << 20;

/// A group, with the partitions that the client names; `None` asks for all.
pub(crate) struct Wanted<'a> {
    group: &'a str,
    topics: Option<Vec<(TopicKey<'a>, Vec<i32>)>>,
}

/// A topic of the response, with its full name or the code for its partitions.
struct Answered<'a> {
    topic: TopicKey<'a>,
    name: Result<String, Code>,
    partitions: BTreeSet<i32>,
}

pub(crate) fn decode<'a>(version: i16, mut request: Reader<'a>) -> Decoded<Vec<Wanted<'a>>> {
    let wanted = |request: &mut Reader<'a>| {
        let group = request.string()?;
        if version >= 9 {
            let _member = (request.nullable_string()?, request.i32()?);
        }
        let topics = request.nullable_array(|request| {
            let topic = (decode_topic(version, request)?, request.array(Reader::i32)?);
            request.tags().map(|()| topic)
        })?;
        Ok(Wanted { group, topics })
    };
    if version < 8 {
        return Ok(vec![wanted(&mut request)?]);
    }
    request.array(|request| {
        let group = wanted(request)?;
        request.tags().map(|()| group)
    })
}

async fn committed(context: &Context, group: &str) -> Result<Vec<Offset>, Code> {
    let refused = |refusal| Code::of_coordinator(&refusal);
    let group = context.group(group)?;
    let call = context.call().map_err(refused)?;
    context.api.kafka().committed(&group, &call).await.map_err(refused)
}

/// Adds the start of each wanted partition that has no offset.
async fn with_starts(
    context: &Context,
    wanted: &[(TopicKey<'_>, Vec<i32>)],
    mut offsets: Vec<Offset>,
) -> Result<Vec<Offset>, Code> {
    let refused = |refusal| Code::of_coordinator(&refusal);
    let call = context.call().map_err(refused)?;
    let mut places = Vec::new();
    for Answered { name, partitions, .. } in named(context, wanted.to_vec()).await? {
        let Ok(name) = name else { continue };
        let missing =
            partitions.into_iter().filter(|index| find(&offsets, &name, *index).is_none());
        let missing = missing.take(NAMES_MAX - places.len());
        places.extend(missing.map(|index| (name.clone(), index.cast_unsigned(), OffsetAt::Start)));
    }
    let (starts, _) = context.api.kafka().offsets(places.clone(), &call).await.map_err(refused)?;
    for ((topic, partition, _), start) in places.into_iter().zip(starts) {
        if let Ok(Some(start)) = start {
            let offset = start.offset.cast_signed();
            offsets.push(Offset { topic, partition, offset, ..Offset::default() });
        }
    }
    offsets.sort_unstable_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    Ok(offsets)
}

fn find<'a>(offsets: &'a [Offset], topic: &str, partition: i32) -> Option<&'a Offset> {
    let at = (topic, partition.cast_unsigned());
    let index = offsets.binary_search_by(|own| (own.topic.as_str(), own.partition).cmp(&at));
    index.ok().map(|index| &offsets[index])
}

/// The partitions that the client names, each once.
async fn named<'a>(
    context: &Context,
    named: Vec<(TopicKey<'a>, Vec<i32>)>,
) -> Result<Vec<Answered<'a>>, Code> {
    let mut topics: BTreeMap<TopicKey<'a>, BTreeSet<i32>> = BTreeMap::new();
    for (topic, partitions) in named {
        topics.entry(topic).or_default().extend(partitions);
    }
    let names = full_names(context, topics.keys().copied().collect()).await?;
    let answered = |((topic, partitions), name)| Answered { topic, name, partitions };
    Ok(topics.into_iter().zip(names).map(answered).collect())
}

/// The partitions of all these offsets.
async fn all<'a>(context: &Context, offsets: &'a [Offset]) -> Result<Vec<Answered<'a>>, Code> {
    let of_topic = |offsets: &'a [Offset]| {
        let name = &offsets[0].topic;
        let partitions = offsets.iter().map(|offset| offset.partition.cast_signed()).collect();
        let topic = TopicKey::Name(context.visible_name(name)?);
        Some(Answered { topic, name: Ok(name.clone()), partitions })
    };
    let topics: Vec<_> = offsets.chunk_by(|a, b| a.topic == b.topic).filter_map(of_topic).collect();
    if context.version < 10 || topics.is_empty() {
        return Ok(topics);
    }
    let refused = |refusal| Code::of_coordinator(&refusal);
    let names = topics.iter().filter_map(|topic| topic.name.clone().ok()).collect();
    let call = context.call().map_err(refused)?;
    let found = context.api.kafka().topics(names, &call).await.map_err(refused)?;
    let mut with_ids = Vec::new();
    for (answered, found) in topics.into_iter().zip(found) {
        match found {
            Ok(found) => with_ids.push(Answered { topic: TopicKey::Id(found.id), ..answered }),
            // The topic was deleted meanwhile, and its offsets with it.
            Err(refusal) if refusal.reason() == Reason::TopicNotFound => {}
            Err(refusal) => return Err(refused(refusal)),
        }
    }
    Ok(with_ids)
}

/// Writes the topics of a group, adds its work to `read_bytes`, and returns its code.
async fn write_topics(
    context: &Context,
    wanted: Option<Vec<(TopicKey<'_>, Vec<i32>)>>,
    committed: &Result<Vec<Offset>, Code>,
    read_bytes: &mut usize,
    response: &mut Writer,
) -> Code {
    let version = context.version;
    let offsets = committed.as_deref().unwrap_or_default();
    let topics = match (wanted, committed) {
        // Before version 8, the partitions have the group's error too.
        (_, Err(code)) if version >= 8 => Err(*code),
        (Some(wanted), _) => named(context, wanted).await,
        (None, _) => all(context, offsets).await,
    };
    let bytes = |offset: &Offset| size_of::<Offset>() + offset.metadata.len();
    *read_bytes += GROUP_BYTES + offsets.iter().map(bytes).sum::<usize>();
    if topics.iter().flatten().any(|topic| topic.name == Err(Code::UNKNOWN_TOPIC_ID)) {
        *read_bytes += SEARCH_BYTES;
    }
    let code = *committed.as_ref().err().or(topics.as_ref().err()).unwrap_or(&Code::NONE);
    response.array(topics.unwrap_or_default(), |response, Answered { topic, name, partitions }| {
        topic.write(response);
        response.array(partitions, |response, partition| {
            let offset = name.as_ref().ok().and_then(|name| find(offsets, name, partition));
            response.i32(partition);
            response.i64(offset.map_or(-1, |offset| offset.offset));
            if version >= 5 {
                let epoch = offset.and_then(|offset| offset.leader_epoch);
                response.i32(epoch.map_or(-1, u32::cast_signed));
            }
            response.string(offset.map_or("", |offset| &offset.metadata));
            // As in Kafka, a name of no topic has no offsets, and an id of none is an error.
            response.code(match (topic, &name) {
                (TopicKey::Id(_), Err(code)) => *code,
                _ => code,
            });
            response.tags();
        });
        response.tags();
    });
    code
}

/// Handles OffsetFetch.
pub(crate) async fn handle(
    coordinated: &Groups,
    context: &Context,
    request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let version = context.version;
    let groups = decode(version, request)?;
    let mut read_bytes = 0;
    if version >= 3 {
        response.throttle();
    }
    if version >= 8 {
        response.count(groups.len());
    }
    for Wanted { group, topics } in groups {
        let mut committed = if read_bytes < READ_BYTES_MAX {
            committed(context, group).await
        } else {
            Err(Code::COORDINATOR_LOAD_IN_PROGRESS)
        };
        if let (Some(wanted), Ok(offsets)) = (&topics, &mut committed)
            && context.group(group).is_ok_and(|name| coordinated.is_survivor(&name))
        {
            committed = Box::pin(with_starts(context, wanted, core::mem::take(offsets))).await;
            read_bytes += SEARCH_BYTES;
        }
        if version >= 8 {
            response.string(group);
        }
        let code = write_topics(context, topics, &committed, &mut read_bytes, response).await;
        if version >= 2 {
            response.code(code);
        }
        if version >= 8 {
            response.tags();
        }
    }
    response.tags();
    Ok(())
}
