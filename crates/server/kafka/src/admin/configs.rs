//! DescribeConfigs and IncrementalAlterConfigs.

use super::settings::{Edit, Settings, check_replicas};
use crate::{
    codec::{Decoded, Malformed, Reader, Writer},
    context::Context,
    errors::{Code, Failure},
};
use quorate_api::kafka::{NAMES_MAX, TopicInfo};
use quorate_proto::{command::v1::command::Op, kafka::v1::AlterTopicRequest};

/// Types of resources.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;

/// Sources of values.
const SOURCE_TOPIC: i8 = 1;
const DEFAULT: i8 = 5;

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

fn topic(context: &Context, kind: i8, name: &str) -> Result<String, Failure> {
    if kind != TOPIC {
        return Err(Failure::new(Code::INVALID_REQUEST, "only topics have settings here"));
    }
    context.topic(name)
}

/// Handles DescribeConfigs. A broker has no settings of Kafka.
pub(crate) async fn describe(
    context: &Context,
    mut request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let resources = request
        .array(|reader| Ok((reader.i8()?, reader.string()?, reader.array(Reader::string)?)))?;
    if resources.len() > NAMES_MAX {
        return Err(Malformed("the request names more than 10000 resources"));
    }
    let names = resources.iter().map(|(kind, name, _)| topic(context, *kind, name));
    let names = names.map(Result::unwrap_or_default).collect();
    let found = match context.call() {
        Ok(call) => context.api.kafka().topics(names, &call).await,
        Err(refusal) => Err(refusal),
    };
    response.throttle();
    response.array(resources.iter().enumerate(), |response, (index, (kind, name, keys))| {
        let settings = (*kind != BROKER).then(|| -> Result<Settings, Failure> {
            topic(context, *kind, name)?;
            let info = found.as_ref().and_then(|each| each[index].as_ref());
            Ok(Settings::of(info.map_err(Clone::clone)?))
        });
        let settings = settings.transpose();
        response.outcome(&settings);
        response.i8(*kind);
        response.string(name);
        let all = settings.iter().flatten().flat_map(Settings::all);
        let wanted = Vec::from_iter(all.filter(|entry| keys.is_empty() || keys.contains(&entry.0)));
        response.array(wanted, |response, (name, value, is_default)| {
            response.string(name);
            response.string(value);
            // Read-only, the source, sensitive, and the synonyms.
            response.bool(false);
            response.i8(if is_default { DEFAULT } else { SOURCE_TOPIC });
            response.bool(false);
            response.count(0);
        });
    });
    Ok(())
}

async fn alter_one(
    context: &Context,
    name: Result<String, Failure>,
    edits: &[Edit<'_>],
    validate_only: bool,
) -> Result<(), Failure> {
    let name = name?;
    check_replicas(edits, context.api.kafka().majority())?;
    let (limits, configs) = Settings::alter(&find(context, &name).await?, edits)?;
    let request = AlterTopicRequest { name, limits: Some(limits), configs, ..Default::default() };
    execute(context, Op::AlterTopic(request), validate_only).await
}

/// The type and the name of a resource, and its edits.
pub(crate) fn edited_resource<'a>(
    request: &mut Reader<'a>,
) -> Decoded<(i8, &'a str, Vec<Edit<'a>>)> {
    let (kind, name) = (request.i8()?, request.string()?);
    Ok((
        kind,
        name,
        request.array(|reader| Ok((reader.string()?, reader.i8()?, reader.nullable_string()?)))?,
    ))
}

/// Handles IncrementalAlterConfigs.
pub(crate) async fn alter(
    context: &Context,
    mut request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let resources = request.array(edited_resource)?;
    let validate_only = request.bool()?;
    response.throttle();
    response.count(resources.len());
    for (kind, name, edits) in resources {
        let altered = alter_one(context, topic(context, kind, name), &edits, validate_only).await;
        response.outcome(&altered);
        response.i8(kind);
        response.string(name);
    }
    Ok(())
}
