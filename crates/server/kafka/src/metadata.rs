//! Metadata: the brokers, and topics with their partitions. It also creates missing topics.
//!
//! Any node serves any partition. Clients are sent to one node, usually the Raft leader, because that
//! saves each batch a hop. Every broker counts as a replica in sync.

use crate::{
    codec::{Decoded, Malformed, Reader, Writer},
    context::Context,
    errors::Code,
};
use quorate_api::{Call, Refusal};
use quorate_proto::{
    command::v1::{Reason, command::Op},
    kafka::v1::CreateTopicRequest,
};

/// The most topics that one request creates. Clients ask again for the others.
const CREATED_MAX: usize = 32;

/// Stands for operations that were not requested or are not known.
const NO_OPERATIONS: i32 = i32::MIN;

/// The nodes that serve Kafka's clients.
#[derive(Debug)]
pub(crate) struct Cluster {
    id: String,
    pub(crate) brokers: Vec<Broker>,
    /// Leads all partitions, and coordinates all groups; `None` during an election.
    pub(crate) leader: Option<Broker>,
}

/// One of those nodes.
#[derive(Clone, Debug)]
pub(crate) struct Broker {
    pub(crate) id: i32,
    pub(crate) host: String,
    pub(crate) port: i32,
    zone: String,
}

/// The cluster as this node knows it, for an admitted caller.
pub(crate) async fn cluster(context: &Context) -> Result<Cluster, Refusal> {
    context.admitted.as_ref().map_err(Refusal::clone)?;
    let known = context.api.kafka().brokers(&context.address).await?;
    let brokers = known.nodes.into_iter().filter_map(|node| {
        let (host, port) = node.address.rsplit_once(':')?;
        let (id, host) = (node.id.try_into().ok()?, host.trim_matches(['[', ']']).to_owned());
        Some(Broker { id, host, port: port.parse().ok()?, zone: node.zone })
    });
    let brokers: Vec<Broker> = brokers.collect();
    let leader = brokers.iter().find(|broker| Some(broker.id as u64) == known.leader).cloned();
    Ok(Cluster { id: known.cluster_id, brokers, leader })
}

/// The names of the topics, or `None` for all, and whether missing ones are created.
pub(crate) fn decode(version: i16, mut request: Reader<'_>) -> Decoded<(Option<Vec<&str>>, bool)> {
    let names = request.nullable_array(Reader::string)?;
    let mut names = names.filter(|names| version > 0 || !names.is_empty());
    if let Some(names) = &mut names {
        names.sort_unstable();
        names.dedup();
    }
    Ok((names, version < 4 || request.bool()?))
}

/// A topic as the client names it, and its number of partitions.
type DescribedTopic = (String, Result<usize, Code>);

/// Handles Metadata.
pub(crate) async fn handle(
    context: &Context,
    request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    // The response has no field for an error, and an empty one would mean that all topics are gone.
    let refused = |_| Malformed("this node cannot list the brokers and the topics now");
    let (version, call) = (context.version, context.call().map_err(refused)?);
    let topics = match decode(version, request)? {
        (Some(names), creates) => named(context, &call, &names, creates).await,
        (None, _) => all(context, &call).await,
    };
    let (topics, cluster) = (topics.map_err(refused)?, cluster(context).await.map_err(refused)?);
    if version >= 3 {
        response.throttle();
    }
    response.array(&cluster.brokers, |response, broker| {
        response.i32(broker.id);
        response.string(&broker.host);
        response.i32(broker.port);
        if version >= 1 {
            response.nullable_string(Some(&*broker.zone).filter(|zone| !zone.is_empty()));
        }
    });
    if version >= 2 {
        response.nullable_string(Some(&*cluster.id).filter(|id| !id.is_empty()));
    }
    if version >= 1 {
        response.i32(cluster.leader.as_ref().map_or(-1, |leader| leader.id));
    }
    response.array(topics, |response, (name, partitions)| {
        response.code(partitions.err().unwrap_or(Code::NONE));
        response.string(&name);
        if version >= 1 {
            // No topic is internal.
            response.bool(false);
        }
        response.array(0..partitions.unwrap_or(0), |response, index| {
            write_partition(version, index, &cluster, response);
        });
        if version >= 8 {
            response.i32(NO_OPERATIONS);
        }
    });
    if version >= 8 {
        response.i32(NO_OPERATIONS);
    }
    Ok(())
}

fn write_partition(version: i16, index: usize, cluster: &Cluster, response: &mut Writer) {
    let leader = cluster.leader.as_ref().map(|leader| leader.id);
    response.code(if leader.is_some() { Code::NONE } else { Code::LEADER_NOT_AVAILABLE });
    response.i32(index as i32);
    response.i32(leader.unwrap_or(-1));
    if version >= 7 {
        // Without a leader epoch, clients do not look for a truncated log, which cannot occur.
        response.i32(-1);
    }
    for _replicas_and_those_in_sync in 0..2 {
        response.array(&cluster.brokers, |response, broker| response.i32(broker.id));
    }
    if version >= 5 {
        // No replica is offline.
        response.count(0);
    }
}

async fn all(context: &Context, call: &Call) -> Result<Vec<DescribedTopic>, Refusal> {
    let topics = context.api.kafka().all_topics(call).await?.into_iter();
    let described = topics.filter_map(|info| {
        Some((context.visible_name(&info.topic.name)?.to_owned(), Ok(info.topic.bases.len())))
    });
    Ok(described.collect())
}

async fn named(
    context: &Context,
    call: &Call,
    names: &[&str],
    creates: bool,
) -> Result<Vec<DescribedTopic>, Refusal> {
    let legal: Vec<String> = names.iter().filter_map(|name| context.topic(name).ok()).collect();
    let found =
        if legal.is_empty() { vec![] } else { context.api.kafka().topics(legal, call).await? };
    let (mut found, mut described, mut created) = (found.into_iter(), Vec::new(), 0);
    for name in names {
        let partitions = match context.topic(name) {
            Err(failure) => Err(failure.code),
            Ok(topic) => match found.next().expect("each legal name has a result") {
                Ok(info) => Ok(info.topic.bases.len()),
                Err(refusal) if refusal.reason() != Reason::TopicNotFound || !creates => {
                    Err(code_of(&refusal))
                }
                Err(_) if created == CREATED_MAX => Err(Code::LEADER_NOT_AVAILABLE),
                Err(_) => {
                    created += 1;
                    create(context, call, topic).await
                }
            },
        };
        described.push(((*name).to_owned(), partitions));
    }
    Ok(described)
}

/// Creates a topic, and returns its number of partitions.
async fn create(context: &Context, call: &Call, name: String) -> Result<usize, Code> {
    let request = CreateTopicRequest { name, partitions: 1, ..CreateTopicRequest::default() };
    match context.api.execute_retried(Op::CreateTopic(request), call.clone()).await {
        Ok(_) => Ok(1),
        // A consumer that may only read waits until a producer creates the topic.
        Err(refusal) if refusal.reason() == Reason::PermissionDenied => {
            Err(Code::UNKNOWN_TOPIC_OR_PARTITION)
        }
        // At POLICY_VIOLATION, Java's producer asks again until it reports a timeout.
        Err(refusal) if refusal.reason() == Reason::QuotaExceeded => {
            Err(Code::TOPIC_AUTHORIZATION_FAILED)
        }
        Err(refusal) => Err(code_of(&refusal)),
    }
}

fn code_of(refusal: &Refusal) -> Code {
    match Code::of_topic(refusal) {
        Code::NOT_LEADER_OR_FOLLOWER | Code::REQUEST_TIMED_OUT | Code::TOPIC_ALREADY_EXISTS => {
            Code::LEADER_NOT_AVAILABLE
        }
        code => code,
    }
}
