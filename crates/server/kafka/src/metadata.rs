//! Metadata: the brokers, and topics with their partitions. It also creates missing topics.
//!
//! Any node serves any partition. Clients are sent to one node, usually the Raft leader, because that
//! saves each batch a hop. Every node is a replica of each partition, and is in sync while it is a broker.

use crate::{
    codec::{Decoded, Malformed, Reader, Writer},
    context::{Context, NO_ID, TopicKey},
    errors::{Code, Failure},
};
use quorate_api::{Call, Refusal, kafka::TopicInfo};
use quorate_proto::{
    command::v1::{Reason, command::Op},
    event::v1::{GetTopicDefaultsRequest, TopicDefault},
    kafka::v1::CreateTopicRequest,
};

/// The most topics that one request creates. Clients ask again for the others.
const CREATED_MAX: usize = 32;

/// Stands for operations that were not requested or are not known.
pub(crate) const NO_OPERATIONS: i32 = i32::MIN;

/// The nodes that serve Kafka's clients.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) id: String,
    pub(crate) brokers: Vec<Broker>,
    /// Leads all partitions, and coordinates all groups; `None` during an election.
    pub(crate) leader: Option<Broker>,
    epoch: i32,
    /// The brokers and the offline nodes: the leader, then the others by id.
    replicas: Vec<i32>,
    offline: Vec<i32>,
}

/// One of those nodes.
#[derive(Clone, Debug)]
pub(crate) struct Broker {
    pub(crate) id: i32,
    pub(crate) host: String,
    pub(crate) port: i32,
    pub(crate) zone: String,
}

impl Broker {
    /// Writes the id, the host and the port, and the zone if the response has a field for it.
    pub(crate) fn write(&self, has_zone: bool, response: &mut Writer) {
        response.i32(self.id);
        response.string(&self.host);
        response.i32(self.port);
        if has_zone {
            response.nullable_string(Some(&*self.zone).filter(|zone| !zone.is_empty()));
        }
    }
}

/// The cluster as this node knows it, for an admitted caller.
pub(crate) async fn cluster(context: &Context) -> Result<Cluster, Refusal> {
    context.admitted.as_ref().map_err(Refusal::clone)?;
    let known = context.api.kafka().brokers(&context.address).await?;
    let brokers = known.nodes.into_iter().filter_map(|node| {
        let (host, port) = node.address.rsplit_once(':')?;
        let id = node.id.try_into().ok()?;
        let host = host.trim_matches(['[', ']']).to_owned();
        Some(Broker { id, host, port: port.parse().ok()?, zone: node.zone })
    });
    let brokers: Vec<Broker> = brokers.collect();
    let leader = brokers.iter().find(|broker| Some(broker.id as u64) == known.leader).cloned();
    let offline: Vec<i32> = known.offline.iter().filter_map(|&id| id.try_into().ok()).collect();
    let mut replicas: Vec<i32> = brokers.iter().map(|broker| broker.id).collect();
    replicas.extend(&offline);
    // Tools take the first for the preferred leader, and report each partition that has another.
    replicas.sort_unstable_by_key(|id| (Some(*id as u64) != known.leader, *id));
    Ok(Cluster { id: known.cluster_id, brokers, leader, epoch: known.epoch, replicas, offline })
}

/// The topics, or `None` for all, and whether missing ones are created.
pub(crate) fn decode(
    version: i16,
    mut request: Reader<'_>,
) -> Decoded<(Option<Vec<TopicKey<'_>>>, bool)> {
    let keys = request.nullable_array(|topic| {
        let id = if version >= 10 { topic.uuid()? } else { NO_ID };
        let name = if version >= 10 { topic.nullable_string()? } else { Some(topic.string()?) };
        topic.tags()?;
        Ok(match name {
            Some(name) if id == NO_ID => TopicKey::Name(name),
            _ => TopicKey::Id(id),
        })
    })?;
    // Version 0 has no null array: an empty one asks for all topics.
    let mut keys = keys.filter(|keys| version > 0 || !keys.is_empty());
    if let Some(keys) = &mut keys {
        keys.sort_unstable();
        keys.dedup();
    }
    Ok((keys, version < 4 || request.bool()?))
}

/// A topic in a response.
struct DescribedTopic {
    /// Its name for the client; `None` if its id is unknown.
    name: Option<String>,
    id: [u8; 16],
    partitions: Result<usize, Code>,
}

impl DescribedTopic {
    fn of(context: &Context, info: &TopicInfo) -> Self {
        let name = context.visible_name(&info.topic.name).map(str::to_owned);
        Self { name, id: info.id, partitions: Ok(info.topic.bases.len()) }
    }

    fn failed(key: TopicKey<'_>, code: Code) -> Self {
        let name = if let TopicKey::Name(name) = key { Some(name.to_owned()) } else { None };
        Self { name, id: key.id().unwrap_or(NO_ID), partitions: Err(code) }
    }
}

/// Handles Metadata.
pub(crate) async fn handle(
    context: &Context,
    request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    // The response has no field for an error, and an empty one would mean that all topics are gone.
    let refused = |_| Malformed::new("this node cannot list the brokers and the topics now");
    let version = context.version;
    let call = context.call().map_err(refused)?;
    let topics = match decode(version, request)? {
        (Some(keys), creates) => named(context, &call, &keys, creates, response).await,
        (None, _) => all(context, &call).await,
    };
    let topics = topics.map_err(refused)?;
    let cluster = cluster(context).await.map_err(refused)?;
    if version >= 3 {
        response.throttle();
    }
    response.array(&cluster.brokers, |response, broker| {
        broker.write(version >= 1, response);
        response.tags();
    });
    if version >= 2 {
        response.nullable_string(Some(&*cluster.id).filter(|id| !id.is_empty()));
    }
    if version >= 1 {
        response.i32(cluster.leader.as_ref().map_or(-1, |leader| leader.id));
    }
    response.array(topics, |response, DescribedTopic { name, id, partitions }| {
        response.code(partitions.err().unwrap_or(Code::NONE));
        response.nullable_string(name.as_deref().or((version < 12).then_some("")));
        if version >= 10 {
            response.uuid(id);
        }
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
        response.tags();
    });
    if (8..=10).contains(&version) {
        response.i32(NO_OPERATIONS);
    }
    if version >= 13 {
        response.code(Code::NONE);
    }
    response.tags();
    Ok(())
}

fn write_partition(version: i16, index: usize, cluster: &Cluster, response: &mut Writer) {
    let leader = cluster.leader.as_ref().map(|leader| leader.id);
    response.code(if leader.is_some() { Code::NONE } else { Code::LEADER_NOT_AVAILABLE });
    response.i32(index as i32);
    response.i32(leader.unwrap_or(-1));
    if version >= 7 {
        response.i32(cluster.epoch);
    }
    response.array(&cluster.replicas, |response, id| response.i32(*id));
    response.array(&cluster.brokers, |response, in_sync| response.i32(in_sync.id));
    if version >= 5 {
        response.array(&cluster.offline, |response, id| response.i32(*id));
    }
    response.tags();
}

async fn all(context: &Context, call: &Call) -> Result<Vec<DescribedTopic>, Refusal> {
    let topics = context.api.kafka().all_topics(call).await?;
    Ok(topics.iter().map(|info| DescribedTopic::of(context, info)).collect())
}

async fn named(
    context: &Context,
    call: &Call,
    keys: &[TopicKey<'_>],
    asks_to_create: bool,
    response: &mut Writer,
) -> Result<Vec<DescribedTopic>, Refusal> {
    let kafka = context.api.kafka();
    let names = context.full_names(keys).await;
    let legal: Vec<String> = names.iter().flatten().cloned().collect();
    let found = if legal.is_empty() { vec![] } else { kafka.topics(legal, call).await? };
    // The node has just caught up if it reports a missing topic.
    let (partitions, creates) = if asks_to_create && found.iter().any(Result::is_err) {
        creation(&settings(context, true).await?)
    } else {
        (0, false)
    };
    let mut found = found.into_iter();
    let mut described = Vec::new();
    let mut created = 0;
    for (key, name) in keys.iter().zip(names) {
        let own = if let TopicKey::Name(own) = key { Some(*own) } else { None };
        response.note(own.unwrap_or_default(), &name);
        let info = match name {
            Err(failure) => Err(retriable(failure.code)),
            Ok(topic) => match found.next().expect("each legal name has a result") {
                Ok(info) if key.id().is_some_and(|id| id != info.id) => Err(Code::UNKNOWN_TOPIC_ID),
                Ok(info) => Ok(info),
                Err(refusal)
                    if refusal.reason() != Reason::TopicNotFound
                        || !asks_to_create
                        || own.is_none() =>
                {
                    Err(code_of(&refusal))
                }
                // A monitor would read the empty topic, and report that no group lags.
                Err(_) if own == Some("__consumer_offsets") => {
                    let code = Code::UNKNOWN_TOPIC_OR_PARTITION;
                    let cause = "Quorate keeps offsets in no topic: read them with OffsetFetch";
                    response.refuse(own.unwrap_or_default(), code, cause);
                    Err(code)
                }
                // A producer sends no batch then, so only this request shows why it waits.
                Err(_) if !creates => {
                    let code = Code::UNKNOWN_TOPIC_OR_PARTITION;
                    let cause = "there is no such topic, and auto.create.topics.enable is false";
                    response.refuse(own.unwrap_or_default(), code, cause);
                    Err(code)
                }
                Err(_) if created == CREATED_MAX => Err(Code::LEADER_NOT_AVAILABLE),
                Err(_) => {
                    created += 1;
                    let outcome = create(context, call, topic.clone(), partitions).await;
                    response.note(own.unwrap_or_default(), &outcome);
                    match outcome {
                        Ok(()) => {
                            let info = kafka.topics(vec![topic], call).await?.remove(0);
                            info.map_err(|_| Code::LEADER_NOT_AVAILABLE)
                        }
                        Err(failure) => Err(failure.code),
                    }
                }
            },
        };
        described.push(match info {
            Ok(info) => DescribedTopic::of(context, &info),
            Err(code) => DescribedTopic::failed(*key, code),
        });
    }
    Ok(described)
}

/// The cluster's settings for topics.
pub(crate) async fn settings(context: &Context, stale: bool) -> Result<Vec<TopicDefault>, Refusal> {
    let request = GetTopicDefaultsRequest { stale };
    Ok(context.api.read(request, context.call()?).await?.settings)
}

/// The partitions of a new topic, and whether Metadata creates missing topics.
pub(crate) fn creation(cluster: &[TopicDefault]) -> (u32, bool) {
    let value =
        |name| cluster.iter().find(|setting| setting.name == name).map(|found| &*found.value);
    let partitions = value("num.partitions").and_then(|count| count.parse().ok());
    (partitions.unwrap_or(1), value("auto.create.topics.enable") != Some("false"))
}

async fn create(
    context: &Context,
    call: &Call,
    name: String,
    partitions: u32,
) -> Result<(), Failure> {
    let request = CreateTopicRequest { name, partitions, ..CreateTopicRequest::default() };
    match context.api.execute_retried(Op::CreateTopic(request), call.clone()).await {
        Ok(_) => Ok(()),
        // A consumer that may only read waits until a producer creates the topic.
        Err(refusal) if refusal.reason() == Reason::PermissionDenied => {
            Err(Failure::new(Code::UNKNOWN_TOPIC_OR_PARTITION, refusal.message))
        }
        Err(refusal) => Err(Failure::new(code_of(&refusal), refusal.message)),
    }
}

fn code_of(refusal: &Refusal) -> Code {
    retriable(Code::of_topic(refusal))
}

/// Replaces transient codes by the one that clients expect of Metadata.
const fn retriable(code: Code) -> Code {
    match code {
        Code::NOT_LEADER_OR_FOLLOWER | Code::REQUEST_TIMED_OUT | Code::TOPIC_ALREADY_EXISTS => {
            Code::LEADER_NOT_AVAILABLE
        }
        code => code,
    }
}
