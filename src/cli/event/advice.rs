//! Advice for a command that names one of Kafka's topics or groups where a native name belongs.
//!
//! A command acts on exactly the stream that it names. A note or a hint is looked up after the command,
//! so it delays no change, and a lookup that fails leaves the command's exit code as it is.

use tonic::Code;

use crate::cli::{Error, context::Context, event::kafka::streams_of, output::say};
use quorate_client::Reason;
use quorate_proto::{
    auth::v1::StatusRequest,
    event::v1::{ListTopicsRequest, TopicSummary},
    group::v1::DescribeKafkaRequest,
    split_partition,
};

/// What a command does with the streams that it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Read,
    Limit,
    Trim,
    Delete,
    /// Anything else, which has no form for a whole topic.
    Other,
}

/// The stream that a command names, or else its prefix.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) stream: String,
    pub(super) prefix: String,
    pub(super) action: Action,
}

/// The name suggests a whole topic or a partition, but the command does not get that.
#[derive(Debug)]
pub(super) struct Advice {
    pub(super) text: String,
    /// Whether the command reaches no partition at all.
    pub(super) misses_all: bool,
}

impl Target {
    pub(super) fn stream(stream: &str, action: Action) -> Self {
        Self { stream: stream.to_owned(), prefix: String::new(), action }
    }

    pub(super) async fn advice(&self, context: &Context) -> Result<Option<Advice>, Error> {
        let name = match self.stream.as_str() {
            "" => self.prefix.strip_suffix(':').unwrap_or_default(),
            stream => split_partition(stream).0,
        };
        if name.is_empty() {
            return Ok(None);
        }
        // The name itself is the first one with that prefix. Topics seldom change, so any node can answer.
        let request = ListTopicsRequest {
            prefix: name.into(),
            page_size: 1,
            stale: true,
            ..Default::default()
        };
        let topics = context.client.events().list_topics(request).await?.topics;
        let topic = topics.iter().find(|topic| topic.name == name && topic.partition_count > 1);
        Ok(topic.and_then(|topic| self.compare(topic)))
    }

    fn compare(&self, topic: &TopicSummary) -> Option<Advice> {
        let Self { stream, prefix, action } = self;
        let name = &topic.name;
        // A topic that began with one partition keeps partition 0 in the stream with the topic's
        // name. All other partitions are the streams `NAME:NUMBER`.
        let is_grown = topic.first_stream == *name;
        let first = u32::from(is_grown);
        let is_numbered =
            || (first..topic.partition_count).any(|number| *stream == format!("{name}:{number}"));
        let (what, misses_all) = match stream.as_str() {
            "" if is_grown => (format!("the prefix {prefix:?} lacks partition 0"), false),
            "" => return None,
            _ if is_numbered() => return None,
            _ if *stream == topic.first_stream => {
                (format!("{stream:?} is only partition 0"), false)
            }
            _ => (format!("{stream:?} is no partition"), true),
        };
        let remedy = match action {
            Action::Read if is_grown => {
                format!("use both the stream {name:?} and --prefix \"{name}:\"")
            }
            Action::Read => format!("--prefix \"{name}:\" selects them all"),
            Action::Limit => "`kafka-configs.sh --alter --topic` sets the limits of all".to_owned(),
            Action::Trim => "trim each, or use `kafka-delete-records.sh`".to_owned(),
            Action::Delete => "`kafka-topics.sh --delete` deletes the whole topic".to_owned(),
            Action::Other => "name each of them".to_owned(),
        };
        let streams = streams_of(topic);
        let text = format!(
            "{what} of the Kafka topic {name:?}, which has the streams {streams}; {remedy}"
        );
        Some(Advice { text, misses_all })
    }

    /// Prints the advice, if there is any.
    pub(super) async fn note(&self, context: &Context) {
        if let Ok(Some(Advice { text, .. })) = self.advice(context).await {
            say(&format!("note: {text}"));
        }
    }

    /// Adds the advice to a command's result.
    pub(super) async fn add_advice(
        &self,
        context: &Context,
        result: Result<(), Error>,
    ) -> Result<(), Error> {
        match &result {
            Ok(()) => self.note(context).await,
            Err(Error::Call(error))
                if error.code() == Code::NotFound
                    || error.reason() == Some(Reason::TopicExists) =>
            {
                if let Ok(Some(Advice { text, .. })) = self.advice(context).await {
                    return Err(Error::with_hint(error.to_string(), text).with_status(error.code()));
                }
            }
            Err(_) => {}
        }
        result
    }
}

/// Explains the refusal of a group that belongs to Kafka's clients, or whose name lacks its namespace.
pub(super) async fn explain_group(context: &Context, error: Error) -> Error {
    let Error::Call(refusal) = &error else { return error };
    match (refusal.reason(), refusal.fact("group"), refusal.fact("grant")) {
        (Some(Reason::GroupNotFound), Some(group), _) => {
            let request = DescribeKafkaRequest { group: group.to_owned(), stale: false };
            if context.client.groups().describe_kafka(request).await.is_err() {
                return error;
            }
            let what =
                format!("{group:?} is a group of Kafka's clients, and this needs a native one");
            let hint = "`kafka-consumer-groups.sh` deletes it with --delete, and moves it with \
                        --reset-offsets; it parks no records, and `quorate events groups describe` shows its lag";
            Error::with_hint(what, hint).with_status(refusal.code())
        }
        (Some(Reason::PermissionDenied), _, Some(grant)) => {
            let group = grant.split_once(" group \"").and_then(|(_, rest)| rest.strip_suffix('"'));
            let Some(group) = group.filter(|group| !group.contains('/')) else { return error };
            let status = context.client.auth().status(StatusRequest::default()).await;
            let namespace = status.map(|status| status.namespace).unwrap_or_default();
            if namespace.is_empty() {
                return error;
            }
            let hint = format!(
                "names include their namespace, also those of Kafka's groups: try \"{namespace}/{group}\""
            );
            error.hinting(hint)
        }
        _ => error,
    }
}
