//! DescribeCluster and DescribeLogDirs: the brokers, and the sizes of the partitions at this node.

use crate::{
    codec::{Decoded, Malformed, Reader, Writer},
    context::Context,
    errors::{Code, Failure},
    metadata::{NO_OPERATIONS, cluster},
};
use quorate_api::Refusal;

/// The name of a node's only directory. The real path is not for clients.
const LOG_DIR: &str = "/quorate";

/// The kinds of listeners that DescribeCluster distinguishes (KIP-919).
const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

/// The kind of listener that DescribeCluster asks for.
pub(crate) fn decode_endpoint(version: i16, mut request: Reader<'_>) -> Decoded<i8> {
    let _with_operations = request.bool()?;
    if version >= 1 { request.i8() } else { Ok(BROKERS) }
}

/// Handles DescribeCluster. The address of an offline node is unknown, so none is listed as fenced.
pub(crate) async fn describe(
    context: &Context,
    request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let failed =
        |code| Err(Failure::new(code, "this listener is a broker's: use bootstrap.servers"));
    let outcome = match decode_endpoint(context.version, request)? {
        BROKERS => Ok(()),
        CONTROLLERS => failed(Code::MISMATCHED_ENDPOINT_TYPE),
        _ => failed(Code::UNSUPPORTED_ENDPOINT_TYPE),
    };
    // Clients retry after no code of this API, but they do after a closed connection.
    let refused = |_| Malformed::new("this node cannot list the brokers now");
    let cluster = cluster(context).await.map_err(refused)?;
    response.throttle();
    response.outcome(&outcome);
    if context.version >= 1 {
        response.i8(BROKERS);
    }
    response.string(&cluster.id);
    response.i32(cluster.leader.map_or(-1, |leader| leader.id));
    response.array(&cluster.brokers, |response, broker| {
        broker.write(true, response);
        if context.version >= 2 {
            response.bool(false);
        }
        response.tags();
    });
    response.i32(NO_OPERATIONS);
    response.tags();
    Ok(())
}

/// Topics with some of their partitions.
type Topics<Name> = Vec<(Name, Vec<u32>)>;

/// The partitions that DescribeLogDirs asks for, or `None` for all.
pub(crate) fn decode_partitions(mut request: Reader<'_>) -> Decoded<Option<Topics<&str>>> {
    request.nullable_array(|topic| {
        let wanted = (topic.string()?, topic.array(|index| index.i32().map(i32::cast_unsigned))?);
        topic.tags().map(|()| wanted)
    })
}

/// Handles DescribeLogDirs. It omits partitions that are missing, or that the caller may not read.
pub(crate) async fn log_dirs(
    context: &Context,
    request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let refused = |_| Malformed::new("this node cannot list the partitions now");
    let topics = sizes(context, decode_partitions(request)?).await.map_err(refused)?;
    response.throttle();
    if context.version >= 3 {
        response.code(Code::NONE);
    }
    response.count(1);
    response.code(Code::NONE);
    response.string(LOG_DIR);
    response.array(topics, |response, (name, partitions)| {
        response.string(context.visible_name(&name).unwrap_or_default());
        response.array(partitions, |response, (index, bytes)| {
            response.i32(index.cast_signed());
            response.i64(bytes.cast_signed());
            // The replica does not lag, and is not being moved.
            response.i64(0);
            response.bool(false);
            response.tags();
        });
        response.tags();
    });
    if context.version >= 4 {
        // The node measures only the free space of its disk.
        response.i64(-1);
        response.i64(context.api.kafka().free_bytes().map_or(-1, u64::cast_signed));
    }
    if context.version >= 5 {
        // The log directory is not cordoned.
        response.bool(false);
    }
    response.tags();
    response.tags();
    Ok(())
}

/// The full names of topics, each with its partitions and their sizes.
async fn sizes(
    context: &Context,
    named: Option<Topics<&str>>,
) -> Result<Vec<(String, Vec<(u32, u64)>)>, Refusal> {
    let kafka = context.api.kafka();
    let call = context.call()?;
    let topics: Topics<String> = match named {
        Some(named) => {
            let full = |(name, indexes)| Some((context.topic(name).ok()?, indexes));
            named.into_iter().filter_map(full).collect()
        }
        None => {
            let all = kafka.all_topics(&call).await?.into_iter().map(|info| info.topic);
            all.map(|topic| (topic.name, (0..).take(topic.bases.len()).collect())).collect()
        }
    };
    let mut sizes = kafka.sizes(topics.clone(), &call).await?.into_iter();
    let sized = topics.into_iter().filter_map(|(name, indexes)| {
        let known = indexes.into_iter().filter_map(|index| Some((index, sizes.next()??)));
        Some((name, known.collect::<Vec<_>>())).filter(|(_, known)| !known.is_empty())
    });
    Ok(sized.collect())
}
