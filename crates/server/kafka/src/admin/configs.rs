//! DescribeConfigs, AlterConfigs and IncrementalAlterConfigs, and the settings of a new topic.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    brokers::{self, Entry},
    catalog::SETTINGS,
    settings::{DELETE, Edit, SET, Settings},
};
use crate::{
    codec::{Decoded, Malformed, Reader, Writer},
    context::{Context, offload_if},
    errors::{Code, Failure},
    metadata,
};
use quorate_api::kafka::{NAMES_MAX, TopicInfo};
use quorate_proto::{
    command::v1::command::Op,
    event::v1::StreamLimits,
    kafka::v1::{AlterTopicRequest, CreateTopicRequest},
};

/// Types of resources.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;

/// Once a response has this many bytes, its further resources get an error instead of settings.
const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// While more resources are described, another thread runs the other tasks.
const INLINE_RESOURCES_MAX: usize = 32;

/// A topic, by its full name.
pub(super) async fn find(context: &Context, name: &str) -> Result<TopicInfo, Failure> {
    let mut found = context.api.kafka().topics(vec![name.to_owned()], &context.call()?).await?;
    Ok(found.pop().expect("each name has a result")?)
}

/// Executes a command, or only checks that the caller may.
pub(super) async fn execute(context: &Context, op: Op, validate_only: bool) -> Result<(), Failure> {
    let call = context.call()?;
    if validate_only {
        context.api.check_call(&call, &op).await?;
    } else {
        context.api.execute_retried(op, call).await?;
    }
    Ok(())
}

/// Creates a topic with this full name, by default with the cluster's number of partitions. Returns
/// that number, and the topic's settings.
pub(super) async fn create(
    context: &Context,
    name: String,
    partitions: Option<u32>,
    edits: &[Edit<'_>],
    validate_only: bool,
) -> Result<(u32, Settings), Failure> {
    let cluster = metadata::settings(context, false).await?;
    let majority = context.api.kafka().majority();
    let partitions = partitions.unwrap_or(metadata::creation(&cluster).0);
    let given = Settings::default().edited(edits, majority)?;
    if validate_only {
        match find(context, &name).await {
            Ok(_) => {
                let own = context.visible_name(&name).unwrap_or_default();
                let message = format!("topic {own:?} exists: use it, or delete it first");
                return Err(Failure::new(Code::TOPIC_ALREADY_EXISTS, message));
            }
            Err(failure) if failure.code == Code::UNKNOWN_TOPIC_OR_PARTITION => {}
            Err(failure) => return Err(failure),
        }
    }
    let (limits, configs) = given.creation();
    let request = CreateTopicRequest {
        name: name.clone(),
        partitions,
        limits: Some(limits),
        configs,
        as_writer: true,
        ..CreateTopicRequest::default()
    };
    execute(context, Op::CreateTopic(request), validate_only).await?;
    // Its prefix may have given it limits. The topic exists even if it cannot be read now.
    let created = if validate_only { None } else { find(context, &name).await.ok() };
    let Some(info) = created else {
        return Ok((partitions, given.with_cluster(&cluster, majority, true)));
    };
    Ok((partitions, Settings::described(&info).with_cluster(&cluster, majority, false)))
}

fn topic(context: &Context, kind: i8, name: &str) -> Result<String, Failure> {
    if kind != TOPIC {
        return Err(Failure::new(
            Code::INVALID_REQUEST,
            "only topics and brokers have settings here",
        ));
    }
    context.topic(name)
}

/// A DescribeConfigs request.
#[derive(Debug)]
pub(crate) struct Description<'a> {
    /// The type and the name of each resource, and the names of its settings; none stands for all.
    resources: Vec<(i8, &'a str, Vec<&'a str>)>,
    has_synonyms: bool,
    has_documentation: bool,
    version: i16,
}

impl<'a> Description<'a> {
    pub(crate) fn decode(version: i16, mut request: Reader<'a>) -> Decoded<Self> {
        let resources = request.array(|reader| {
            let resource = (reader.i8()?, reader.string()?, reader.array(Reader::string)?);
            reader.tags().map(|()| resource)
        })?;
        if resources.len() > NAMES_MAX {
            return Err(Malformed::beyond_limit("the request names more than 10000 resources"));
        }
        let has_synonyms = request.bool()?;
        let has_documentation = version >= 3 && request.bool()?;
        Ok(Self { resources, has_synonyms, has_documentation, version })
    }

    fn write(&self, entry: &Entry<'_>, response: &mut Writer) {
        let (_, value, source) = entry.values[0];
        response.string(entry.name);
        response.string(value);
        response.bool(entry.is_read_only);
        response.i8(source);
        // No setting is sensitive.
        response.bool(false);
        let synonyms =
            entry.values.iter().filter(|(name, ..)| self.has_synonyms && !name.is_empty());
        response.array(Vec::from_iter(synonyms), |response, (name, value, source)| {
            response.string(name);
            response.string(value);
            response.i8(*source);
            response.tags();
        });
        if self.version >= 3 {
            response.i8(entry.kind.code());
            response.nullable_string(self.has_documentation.then_some(entry.documentation));
        }
        response.tags();
    }
}

fn entries(settings: &Settings) -> Vec<Entry<'_>> {
    let all = SETTINGS.iter().map(|setting| Entry {
        name: setting.name,
        values: settings.values(setting).collect(),
        is_read_only: false,
        kind: setting.kind,
        documentation: setting.documentation,
    });
    all.filter(|entry| !entry.values.is_empty()).collect()
}

/// Handles DescribeConfigs.
pub(crate) async fn describe(
    context: &Context,
    request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let request = Description::decode(context.version, request)?;
    let names = request.resources.iter().map(|(kind, name, _)| topic(context, *kind, name));
    // Any other resource gets the empty name, which no topic has, so the indexes stay aligned.
    let names = names.map(Result::unwrap_or_default).collect();
    let found = async {
        // Reading the topics makes the node catch up if it can, so the settings may be read stale.
        let topics = context.api.kafka().topics(names, &context.call()?).await?;
        Ok::<_, Failure>((topics, metadata::settings(context, true).await?))
    };
    let found = found.await;
    let nodes = context.api.kafka().brokers(&context.address).await;
    let majority = context.api.kafka().majority();
    let replicas = nodes.map_or(1, |known| known.nodes.len() + known.offline.len());
    let replicas = [replicas, majority].map(|count| count.to_string());
    offload_if(request.resources.len() > INLINE_RESOURCES_MAX).await;
    response.throttle();
    response.array(
        request.resources.iter().enumerate(),
        |response, (index, (kind, name, keys))| {
            let mut settings = None;
            let described = match (&found, *kind) {
                (Err(failure), _) => Err(failure.clone()),
                _ if response.buffer.len() > RESPONSE_BYTES_MAX => Err(Failure::new(
                    Code::POLICY_VIOLATION,
                    "the response is full: describe fewer",
                )),
                (_, BROKER_LOGGER) => Ok(Vec::new()),
                (Ok((_, cluster)), BROKER) => brokers::describe(name, cluster, &replicas),
                (Ok((topics, cluster)), _) => {
                    match (topic(context, *kind, name), &topics[index]) {
                        (Err(failure), _) => Err(failure),
                        (_, Err(refusal)) => Err(refusal.clone().into()),
                        (_, Ok(info)) => Ok(entries(settings.insert(
                            Settings::described(info).with_cluster(cluster, majority, false),
                        ))),
                    }
                }
            };
            response.note(if *kind == TOPIC { name } else { "" }, &described);
            response.outcome(&described);
            response.i8(*kind);
            response.string(name);
            let wanted = described.iter().flatten();
            let wanted = wanted.filter(|entry| keys.is_empty() || keys.contains(&entry.name));
            response
                .array(Vec::from_iter(wanted), |response, entry| request.write(entry, response));
            response.tags();
        },
    );
    response.tags();
    Ok(())
}

/// An AlterConfigs or IncrementalAlterConfigs request.
#[derive(Debug)]
pub(crate) struct Alteration<'a> {
    /// The type and the name of each resource, and its edits.
    resources: Vec<(i8, &'a str, Vec<Edit<'a>>)>,
    /// Whether the settings that it does not name return to their defaults, as in AlterConfigs.
    replaces: bool,
    validate_only: bool,
}

impl<'a> Alteration<'a> {
    pub(crate) fn decode(replaces: bool, mut request: Reader<'a>) -> Decoded<Self> {
        let edit = |reader: &mut Reader<'a>| {
            let name = reader.string()?;
            let operation = if replaces { SET } else { reader.i8()? };
            let value = reader.nullable_string()?;
            reader.tags().map(|()| (name, operation, value))
        };
        let resources = request.array(|reader| {
            let resource = (reader.i8()?, reader.string()?, reader.array(edit)?);
            reader.tags().map(|()| resource)
        })?;
        Ok(Self { resources, replaces, validate_only: request.bool()? })
    }

    async fn alter(
        &self,
        context: &Context,
        kind: i8,
        name: &str,
        edits: &[Edit<'_>],
    ) -> Result<(), Failure> {
        let mut named = BTreeSet::new();
        for (name, operation, value) in edits {
            let fault = if !named.insert(*name) {
                "is named twice"
            } else if value.is_none() && *operation != DELETE {
                "is null"
            } else {
                continue;
            };
            let message = format!("{name:.80} {fault}: give one value");
            return Err(Failure::new(Code::INVALID_REQUEST, message));
        }
        if kind == BROKER {
            return brokers::alter(context, name, edits, self.replaces, self.validate_only).await;
        }
        let name = topic(context, kind, name)?;
        let others =
            SETTINGS.iter().filter(|setting| self.replaces && !named.contains(setting.name));
        let others = others.map(|setting| (setting.name, DELETE, None));
        let edits = Vec::from_iter(others.chain(edits.iter().copied()));
        let info = find(context, &name).await?;
        let (limits, configs) = Settings::alter(&info, &edits, context.api.kafka().majority())?;
        // MirrorMaker repeats all settings periodically, which needs no entry and no audit event.
        let is_same = limits == StreamLimits::default() && configs.is_empty();
        let request =
            AlterTopicRequest { name, limits: Some(limits), configs, ..Default::default() };
        execute(context, Op::AlterTopic(request), self.validate_only || is_same).await
    }
}

/// Handles AlterConfigs, which `replaces` all settings of a resource, and IncrementalAlterConfigs.
pub(crate) async fn alter(
    replaces: bool,
    context: &Context,
    request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let request = Alteration::decode(replaces, request)?;
    let mut counts: BTreeMap<(i8, &str), usize> = BTreeMap::new();
    for (kind, name, _) in &request.resources {
        *counts.entry((*kind, *name)).or_default() += 1;
    }
    response.throttle();
    response.count(request.resources.len());
    for (kind, name, edits) in &request.resources {
        let altered = match counts[&(*kind, *name)] {
            1 => request.alter(context, *kind, name, edits).await,
            _ => Err(Failure::new(Code::INVALID_REQUEST, "the resource is named twice")),
        };
        response.note(if *kind == TOPIC { name } else { "" }, &altered);
        response.outcome(&altered);
        response.i8(*kind);
        response.string(name);
        response.tags();
    }
    response.tags();
    Ok(())
}
