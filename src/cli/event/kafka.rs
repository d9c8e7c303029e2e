//! Kafka's topics and groups in `quorate events list` and `quorate events groups`.
//!
//! They follow the native ones: in a table of their own, or in a further field of the JSON. A cluster
//! without any prints only the native list.

use prost::Name;
use quorate_client::Paged;
use serde_json::Value;

use crate::cli::{
    Error, OutputFormat,
    context::Context,
    output::{Shown, Table, fields, json, optional, plain, printable, say},
};
use quorate_proto::{
    event::v1::{ListTopicsResponse, TopicSummary},
    group::v1::{DescribeKafkaResponse, KafkaGroup, KafkaPartition, ListKafkaResponse},
};

/// A list of Kafka's objects.
pub(super) trait Listing: Name + Default {
    /// The JSON field with the list's items.
    const ITEMS_FIELD: &'static str;
    /// The name of that field beside a native list.
    const MERGED_FIELD: &'static str;
    /// The flag that prints only this list.
    const FLAG: &'static str;

    fn is_empty(&self) -> bool;

    fn table(&self) -> Shown;
}

impl Listing for ListTopicsResponse {
    const ITEMS_FIELD: &'static str = "topics";
    const MERGED_FIELD: &'static str = "topics";
    const FLAG: &'static str = "--topics";

    fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    fn table(&self) -> Shown {
        let mut table = Table::new(&["KAFKA TOPIC", "PARTITIONS", "STREAMS", "BYTES"]);
        for topic in &self.topics {
            let streams = streams_of(topic);
            let name = printable(&topic.name);
            let count = topic.partition_count;
            table.row([name.into(), count.into(), printable(&streams).into(), topic.bytes.into()]);
        }
        table.into()
    }
}

/// The names of a topic's streams. The first has no number if the topic began with one partition.
pub(super) fn streams_of(topic: &TopicSummary) -> String {
    let TopicSummary { name, first_stream: first, last_stream: last, .. } = topic;
    match topic.partition_count {
        1 => first.clone(),
        2 if first == name => format!("{first}, {last}"),
        _ if first == name => format!("{first}, {name}:1 to {last}"),
        _ => format!("{first} to {last}"),
    }
}

impl Listing for ListKafkaResponse {
    const ITEMS_FIELD: &'static str = "groups";
    const MERGED_FIELD: &'static str = "kafkaGroups";
    const FLAG: &'static str = "--kafka";

    fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    fn table(&self) -> Shown {
        let mut table = Table::new(&["KAFKA GROUP", "STATE", "MEMBERS", "LAG", "TOPICS"]);
        for group in &self.groups {
            warn(group);
            table.row([
                printable(&group.name).into(),
                state(group).into(),
                group.member_count.into(),
                lag(group).into(),
                optional(&group.topics.join(",")).into(),
            ]);
        }
        table.into()
    }
}

const fn state(group: &KafkaGroup) -> &'static str {
    match group.member_count {
        0 => "empty",
        _ if group.rebalancing => "rebalancing",
        _ => "stable",
    }
}

/// A range if partitions with records have no committed offset: the group may have read none or all of them.
fn lag(group: &KafkaGroup) -> String {
    match group.uncommitted_count {
        0 => group.lag.to_string(),
        count => format!("{} to {}", group.lag, group.lag.saturating_add(count)),
    }
}

fn warn(group: &KafkaGroup) {
    if group.truncated {
        let name = printable(&group.name);
        say(&format!("{name} has more partitions than are shown: its lag may be higher"));
    }
}

/// Prints a native list, and after it the list that `request` returns.
pub(super) async fn show_both<M: Name + Default, R: Paged<Response: Listing>>(
    context: &Context,
    native: &M,
    has_native: bool,
    people: impl FnOnce(&M) -> Shown,
    request: R,
) -> Result<(), Error> {
    let kafka = context.client.all_pages(request).await?;
    let show = &context.show;
    if kafka.is_empty() {
        return show.answer(native, people);
    }
    if show.is_json() {
        let mut all = to_json(native, show.format)?;
        all[R::Response::MERGED_FIELD] =
            to_json(&kafka, show.format)?[R::Response::ITEMS_FIELD].take();
        return show.json(&all);
    }
    if show.format == OutputFormat::Csv {
        show.answer(native, people)?;
        say(&format!("note: CSV has one table; {} prints that of Kafka", R::Response::FLAG));
        return Ok(());
    }
    if has_native {
        show.answer(native, people)?;
        show.line("")?;
    }
    show.shown(&kafka.table())
}

fn to_json<M: Name + Default>(message: &M, format: OutputFormat) -> Result<Value, Error> {
    let text = match format {
        OutputFormat::ProtoJson => json::line(message)?,
        _ => plain::text(message, false)?,
    };
    Ok(serde_json::from_str(&text).expect("it is JSON"))
}

/// Prints a group, its members and its partitions; CSV has only the partitions.
pub(super) fn show_group(context: &Context, answer: &DescribeKafkaResponse) -> Result<(), Error> {
    let show = &context.show;
    let group = answer.group.clone().unwrap_or_default();
    warn(&group);
    if show.format == OutputFormat::Table {
        let facts = [
            ("Kafka group", group.name.clone()),
            ("type", group.protocol_type.clone()),
            ("state", state(&group).to_owned()),
            ("generation", group.generation.to_string()),
            ("members", group.member_count.to_string()),
            ("lag", lag(&group)),
        ];
        let members = answer.members.iter().map(|member| {
            let id = &member.member_id;
            let client = &member.client_id;
            let host = &member.client_host;
            ("member", format!("{id}: client {client:?} at {}", host.trim_start_matches('/')))
        });
        show.shown(&fields(facts.into_iter().chain(members)))?;
        show.line("")?;
    }
    show.answer(answer, |answer| {
        let mut table = Table::new(&["TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "MEMBER"]);
        for KafkaPartition { topic, partition, committed_offset, end_offset, lag, member_index } in
            &answer.partitions
        {
            let member = member_index.and_then(|index| answer.members.get(index as usize));
            let known = |text: Option<String>| optional(&text.unwrap_or_default());
            table.row([
                printable(topic).into(),
                partition.into(),
                known(committed_offset.map(|offset| offset.to_string())).into(),
                end_offset.into(),
                known(committed_offset.map(|_| lag.to_string())).into(),
                known(member.map(|member| member.member_id.clone())).into(),
            ]);
        }
        table.into()
    })
}
