//! The settings of the brokers, which are those of the cluster (decision 69).
//!
//! All brokers have the same ones, so a change for one broker is a change for all. Beside them, a broker
//! reports the defaults of topics and what tools ask for, as read-only.

use super::{
    catalog::{Kind, REPLICAS, SETTINGS},
    settings::{DELETE, Edit, SET, SOURCE_CLUSTER, SOURCE_DEFAULT, Value},
};
use crate::{
    context::Context,
    errors::{Code, Failure},
    metadata,
};
use quorate_proto::{
    command::v1::{Reason, command::Op},
    event::v1::{SetTopicDefaultsRequest, TopicDefault},
};

/// Kinds that are only reported, and never parsed, so their bounds do not matter.
const TEXT: Kind = Kind::Choice(&[]);
const INT: Kind = Kind::Int(0, 0);
/// Kafka's source `STATIC_BROKER_CONFIG`.
const SOURCE_STATIC: i8 = 4;

/// A setting of a topic or broker in DescribeConfigs.
#[derive(Debug)]
pub(super) struct Entry<'a> {
    pub(super) name: &'a str,
    /// The setting's values by precedence: at least one, and the first applies.
    pub(super) values: Vec<Value<'a>>,
    pub(super) is_read_only: bool,
    pub(super) kind: Kind,
    pub(super) documentation: &'a str,
}

fn check_id(name: &str) -> Result<(), Failure> {
    if name.is_empty() || name.parse::<i32>().is_ok() {
        return Ok(());
    }
    let message = format!("\"{name:.80}\" is not a broker: give its id, or no name for all");
    Err(Failure::new(Code::INVALID_REQUEST, message))
}

/// The settings of a broker. Without an id, they are those that an administrator has set.
pub(super) fn describe<'a>(
    id: &'a str,
    cluster: &'a [TopicDefault],
    [replicas, majority]: &'a [String; 2],
) -> Result<Vec<Entry<'a>>, Failure> {
    check_id(id)?;
    let mut all = Vec::new();
    for setting in cluster.iter().filter(|setting| setting.is_set || !id.is_empty()) {
        let name = &*setting.name;
        let source = if setting.is_set { SOURCE_CLUSTER } else { SOURCE_DEFAULT };
        let (kind, documentation) = match SETTINGS.iter().find(|topic| topic.synonym == name) {
            Some(topic) => (topic.kind, topic.documentation),
            None if name == "num.partitions" => (INT, "The partitions of a new topic."),
            None => (Kind::Switch, "Whether a request for a missing topic creates it."),
        };
        let values = vec![(name, &*setting.value, source)];
        all.push(Entry { name, values, is_read_only: false, kind, documentation });
    }
    if id.is_empty() {
        return Ok(all);
    }
    let fixed = [
        ("broker.id", id, INT, "The id of the node."),
        ("node.id", id, INT, "The id of the node."),
        ("default.replication.factor", replicas.as_str(), INT, "Every node has every partition."),
        ("delete.topic.enable", "true", Kind::Switch, "Topics can be deleted."),
        // Kafbat's UI chooses its calls by this.
        ("inter.broker.protocol.version", "4.0-IV3", TEXT, "The release of Kafka that it follows."),
        ("offsets.retention.minutes", "10080", INT, "How long an idle group is kept."),
    ];
    let defaults = SETTINGS.iter().filter_map(|topic| {
        let is_listed =
            topic.synonym.is_empty() || cluster.iter().any(|set| set.name == topic.synonym);
        let default = if topic.name == REPLICAS { majority.as_str() } else { topic.default? };
        let row = (topic.synonym, default, topic.kind, topic.documentation);
        (!is_listed).then_some((row, SOURCE_DEFAULT))
    });
    for (row, source) in fixed.into_iter().map(|row| (row, SOURCE_STATIC)).chain(defaults) {
        let (name, value, kind, documentation) = row;
        let values = vec![(name, value, source)];
        all.push(Entry { name, values, is_read_only: true, kind, documentation });
    }
    all.sort_by_key(|entry| entry.name);
    Ok(all)
}

/// Changes the cluster's settings. If the edits `replace` them, the others return to their defaults.
pub(super) async fn alter(
    context: &Context,
    id: &str,
    edits: &[Edit<'_>],
    replaces: bool,
    validate_only: bool,
) -> Result<(), Failure> {
    check_id(id)?;
    let cluster = metadata::settings(context, false).await?;
    let mut request = SetTopicDefaultsRequest::default();
    let is_deleted = |name| edits.iter().any(|edit| (edit.0, edit.1) == (name, DELETE));
    for setting in cluster.iter().filter(|set| set.is_set && (replaces || is_deleted(&*set.name))) {
        // An empty value returns a setting to its default.
        request.settings.insert(setting.name.clone(), String::new());
    }
    for (name, operation, value) in edits.iter().filter(|edit| edit.1 != DELETE) {
        let Some(value) = value.filter(|value| *operation == SET && !value.is_empty()) else {
            let message = format!("{name:.80} needs a single value: set or delete it");
            return Err(Failure::new(Code::INVALID_CONFIG, message));
        };
        request.settings.insert((*name).to_owned(), value.to_owned());
    }
    let is_empty = request.settings.is_empty();
    let op = Op::SetTopicDefaults(request);
    let call = context.call()?;
    let result = match context.api.check_call(&call, &op).await {
        Ok(()) if is_empty => Ok(()),
        Ok(()) if validate_only => quorate_api::kafka::validate(&op),
        Ok(()) => context.api.execute_retried(op, call).await.map(drop),
        denied => denied,
    };
    result.map_err(|refusal| match refusal.reason() {
        Reason::PermissionDenied => {
            Failure::new(Code::CLUSTER_AUTHORIZATION_FAILED, refusal.message)
        }
        _ => refusal.into(),
    })
}
