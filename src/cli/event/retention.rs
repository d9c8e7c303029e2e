//! `quorate events limits|trim|delete`: retention of event streams.
//!
//! The server validates the values, not this file. In a change of limits, an absent field keeps its
//! limit, and zero removes it.

use clap::Args;
use tonic::Code;

use crate::cli::{
    Error,
    common::{NameOrPrefix, parse_duration},
    context::Context,
    event::{
        Expect,
        advice::{Action, Target},
        parse_expect,
    },
    output::{Cell, Table, counted, duration, optional, printable, say, time},
};
use quorate_proto::event::v1::{
    DeleteStreamRequest, DescribeStreamRequest, ListPrefixLimitsRequest, ListStreamsRequest,
    PrefixLimits, SetPrefixLimitsRequest, SetStreamLimitsRequest, Stream, StreamLimits,
    TrimStreamRequest, append_request, delete_stream_request, trim_stream_request::Before,
};

/// A limit that no stream reaches, and that overrides the limits of a prefix like any other.
const KEEP_ALL_COUNT: u64 = u64::MAX;

/// The values that remove a limit of count or bytes, and a limit of time.
const NO_LIMIT: u64 = 0;
const NO_TIME_LIMIT: prost_types::Duration = prost_types::Duration { seconds: 0, nanos: 0 };

/// The change that `--keep-all` makes.
const KEEP_ALL: StreamLimits = StreamLimits {
    max_age: Some(NO_TIME_LIMIT),
    max_count: Some(KEEP_ALL_COUNT),
    max_bytes: Some(NO_LIMIT),
    compact: Some(false),
    compaction_lag: Some(NO_TIME_LIMIT),
    tombstone_age: Some(NO_TIME_LIMIT),
};

/// Kafka's value for an unlimited retention.
const KAFKA_UNLIMITED: &str = "-1";

/// How many pages of a prefix's streams are searched for those with limits of their own.
const SEARCHED_PAGES_MAX: usize = 10;

/// Flags of `events limits`.
#[derive(Debug, Args)]
pub struct LimitsArgs {
    #[command(flatten)]
    of: NameOrPrefix,
    /// Maximum age of events: 90s, 12h, 30d; none removes the limit
    #[arg(long, value_name = "DURATION|none", value_parser = parse_age)]
    max_age: Option<prost_types::Duration>,
    /// Maximum number of events; none removes the limit
    #[arg(long, value_name = "N|none", value_parser = parse_number)]
    max_count: Option<u64>,
    /// Maximum total size of events: 65536, 64KiB, 10GiB; none removes the limit
    #[arg(long, value_name = "BYTES|none", value_parser = parse_bytes_or_none)]
    max_bytes: Option<u64>,
    /// Delete an event once a later one has its key; excludes a limit of count
    #[arg(long)]
    compact: bool,
    /// Stop compacting
    #[arg(long, conflicts_with = "compact")]
    no_compact: bool,
    /// How old that later event must be; none restores the default of 10m
    #[arg(long, value_name = "DURATION|none", value_parser = parse_age)]
    compaction_lag: Option<prost_types::Duration>,
    /// How long an event with a key and without data stays after that; none restores the default of 24h
    #[arg(long, value_name = "DURATION|none", value_parser = parse_age)]
    tombstone_age: Option<prost_types::Duration>,
    /// Keep all events, although a shorter prefix has limits; --max-count none ends this
    #[arg(long, conflicts_with_all = ["max_age", "max_count", "max_bytes"])]
    #[arg(conflicts_with_all = ["compact", "compaction_lag", "tombstone_age"])]
    keep_all: bool,
    /// Confirm that the limits of a shorter prefix apply once the last limit is removed
    #[arg(long, conflicts_with = "keep_all")]
    inherit: bool,
}

impl LimitsArgs {
    /// The requested change; `None` if the command only shows the limits.
    fn change(&self) -> Option<StreamLimits> {
        if self.keep_all {
            return Some(KEEP_ALL);
        }
        let change = StreamLimits {
            max_age: self.max_age,
            max_count: self.max_count,
            max_bytes: self.max_bytes,
            compact: (self.compact || self.no_compact).then_some(self.compact),
            compaction_lag: self.compaction_lag,
            tombstone_age: self.tombstone_age,
        };
        (change != StreamLimits::default()).then_some(change)
    }

    pub(super) fn target(&self) -> Option<Target> {
        let (name, is_prefix) = self.of.split().ok()?;
        let (stream, prefix) =
            if is_prefix { (String::new(), name) } else { (name, String::new()) };
        Some(Target { stream, prefix, action: Action::Limit })
    }
}

/// Flags of `events trim`.
#[derive(Debug, Args)]
pub struct TrimArgs {
    /// The stream's name
    pub(super) stream: String,
    /// First version to keep
    #[arg(long, value_name = "VERSION", required_unless_present = "before_position")]
    before: Option<u64>,
    /// First position to keep, in the global order of all streams
    #[arg(long, value_name = "POSITION", conflicts_with = "before")]
    before_position: Option<u64>,
}

/// Flags of `events delete`.
#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// The stream's name
    pub(super) stream: String,
    /// Required state of the stream: any, exists, or its last version
    #[arg(long, default_value = "any", value_name = "any|exists|N", value_parser = parse_expect)]
    expect: Expect,
    /// Confirm that all its events are deleted; not needed with a version in --expect
    #[arg(long)]
    all: bool,
}

pub(crate) async fn limits(context: &Context, args: LimitsArgs) -> Result<(), Error> {
    let limits = args.change();
    let (name, is_prefix) = args.of.split()?;
    if let Some(change) = limits
        && !args.inherit
    {
        refuse_inheriting(context, &name, is_prefix, change).await?;
    }
    if is_prefix {
        prefix_limits(context, name, limits).await
    } else {
        stream_limits(context, name, limits).await
    }
}

/// Fails if the change removes the last limit, so that those of a shorter prefix would delete events.
async fn refuse_inheriting(
    context: &Context,
    name: &str,
    is_prefix: bool,
    change: StreamLimits,
) -> Result<(), Error> {
    let sets_a_limit = !leaves_no_limit(change, StreamLimits::default());
    // No rule applies to a reserved stream.
    if sets_a_limit || name.starts_with('$') {
        return Ok(());
    }
    let events = context.client.events();
    let rules = events.list_prefix_limits(ListPrefixLimitsRequest::default()).await?.rules;
    let is_own = |rule: &PrefixLimits| is_prefix && rule.prefix == name;
    let next = rules
        .iter()
        .filter(|rule| rule.limits.is_some() && name.starts_with(&rule.prefix) && !is_own(rule))
        .max_by_key(|rule| rule.prefix.len());
    let Some(next) = next else { return Ok(()) };
    if next.limits.is_some_and(keeps_all) {
        return Ok(());
    }
    let own = if is_prefix {
        rules.iter().find(|rule| is_own(rule)).and_then(|rule| rule.limits)
    } else {
        let request = DescribeStreamRequest { stream: name.to_owned(), stale: false };
        let stream = match events.describe_stream(request).await {
            Err(error) if error.code() == Code::NotFound => None,
            answer => answer?.stream,
        };
        stream.filter(|stream| stream.limits_prefix.is_none()).and_then(|stream| stream.limits)
    };
    if !own.is_some_and(|own| leaves_no_limit(change, own)) {
        return Ok(());
    }
    Err(Error::Usage(format!(
        "without its last limit, {name:?} follows the prefix {:?} ({}), which may delete events at \
         once; pass only --keep-all to keep them, or add --inherit to confirm",
        next.prefix,
        words(next.limits).join(", ")
    )))
}

/// Whether no limit remains once `change` is applied to `current`.
fn leaves_no_limit(change: StreamLimits, current: StreamLimits) -> bool {
    let times = [
        change.max_age.or(current.max_age),
        change.compaction_lag.or(current.compaction_lag),
        change.tombstone_age.or(current.tombstone_age),
    ];
    let sizes = [change.max_count.or(current.max_count), change.max_bytes.or(current.max_bytes)];
    times.into_iter().flatten().all(|limit| limit == NO_TIME_LIMIT)
        && sizes.into_iter().flatten().all(|limit| limit == NO_LIMIT)
        && !change.compact.or(current.compact).unwrap_or(false)
}

/// Whether stored limits consist only of the count that `--keep-all` sets.
fn keeps_all(limits: StreamLimits) -> bool {
    limits.max_count == Some(KEEP_ALL_COUNT)
        && limits.max_age.is_none()
        && limits.max_bytes.is_none()
        && !limits.compact()
        && limits.compaction_lag.is_none()
        && limits.tombstone_age.is_none()
}

async fn stream_limits(
    context: &Context,
    stream: String,
    limits: Option<StreamLimits>,
) -> Result<(), Error> {
    let events = context.client.events();
    if limits.is_none() {
        let answer = events.describe_stream(DescribeStreamRequest { stream, stale: false }).await?;
        return context.show.answer(&answer, |answer| table(answer.stream.as_slice()).into());
    }
    let request = SetStreamLimitsRequest { stream, limits, request_id: String::new() };
    let answer = events.set_stream_limits(request).await?;
    context.show.answer(&answer, |answer| table(answer.stream.as_slice()).into())
}

async fn prefix_limits(
    context: &Context,
    prefix: String,
    limits: Option<StreamLimits>,
) -> Result<(), Error> {
    let events = context.client.events();
    if limits.is_none() {
        let request = ListPrefixLimitsRequest { prefix, stale: false };
        let answer = events.list_prefix_limits(request).await?;
        return context.show.answer(&answer, |answer| rules(&answer.rules).into());
    }
    let request = SetPrefixLimitsRequest { prefix, limits, request_id: String::new() };
    let answer = events.set_prefix_limits(request).await?;
    context.show.answer(&answer, |answer| rules(answer.rule.as_slice()).into())?;
    if let Some(PrefixLimits { prefix, limits: Some(limits), .. }) = answer.rule {
        // The rule is set already, so these notes ignore a lookup that fails.
        note_own_limits(context, prefix).await;
        note_topic_defaults(context, limits).await;
    }
    Ok(())
}

/// Reports the streams that a rule does not reach, such as the partitions of a topic with a retention.
async fn note_own_limits(context: &Context, prefix: String) {
    let mut request = ListStreamsRequest { prefix, ..Default::default() };
    let mut names = Vec::new();
    let mut bound = "at least ";
    let has_own = |stream: &Stream| {
        stream.limits.is_some() && stream.limits_prefix.is_none() && !stream.name.starts_with('$')
    };
    for _ in 0..SEARCHED_PAGES_MAX {
        let Ok(page) = context.client.events().list_streams(request.clone()).await else { break };
        names.extend(page.streams.into_iter().filter(has_own).map(|stream| stream.name));
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            bound = "";
            break;
        }
    }
    if let Some(first) = names.first() {
        let streams = counted(names.len() as u64, "stream");
        say(&format!(
            "note: the rule does not apply to streams with their own limits: {bound}{streams}, such as \
             {first:?}; change those by name, or a Kafka topic's with `kafka-configs.sh --alter --topic`"
        ));
    }
}

/// Reports the cluster's retention for topics that a rule turns off without replacing it.
async fn note_topic_defaults(context: &Context, rule: StreamLimits) {
    let defaults = context.client.events().topic_defaults().await.unwrap_or_default();
    for setting in defaults.settings.iter().filter(|setting| setting.value != KAFKA_UNLIMITED) {
        let flag = match setting.name.as_str() {
            "log.retention.ms" if rule.max_age.is_none() => "--max-age",
            "log.retention.bytes" if rule.max_bytes.is_none() => "--max-bytes",
            _ => continue,
        };
        say(&format!(
            "note: new Kafka topics with this prefix follow the rule, and do not copy {}={}; add {flag} \
             to limit that too",
            setting.name, setting.value
        ));
    }
}

fn rules(rules: &[PrefixLimits]) -> Table {
    let mut table = Table::new(&["PREFIX", "LIMITS", "STATE"]);
    for PrefixLimits { prefix, limits, applying } in rules {
        let state = match (*applying, limits) {
            (true, _) => "applying",
            (false, Some(_)) => "applied",
            (false, None) => "removed",
        };
        let prefix = if prefix.is_empty() { "(default)".to_owned() } else { printable(prefix) };
        table.row([prefix.into(), optional(&words(*limits).join(", ")).into(), state.into()]);
    }
    table
}

pub(crate) async fn trim(context: &Context, args: TrimArgs) -> Result<(), Error> {
    let before = args.before.map(Before::BeforeVersion);
    let before = before.or(args.before_position.map(Before::BeforePosition));
    let request = TrimStreamRequest { stream: args.stream, before, request_id: String::new() };
    let answer = context.client.events().trim_stream(request).await?;
    context.show.answer(&answer, |answer| {
        let events = counted(answer.trimmed_count, "event");
        let name = printable(&answer.stream);
        let first = answer.first_version;
        format!("{name}: deleted {events}, first version is now {first}").into()
    })
}

pub(crate) async fn delete(context: &Context, args: DeleteArgs) -> Result<(), Error> {
    use delete_stream_request::Expected;
    let expected = args.expect.0.map(|expected| match expected {
        append_request::Expected::ExpectedVersion(version) => Expected::ExpectedVersion(version),
        append_request::Expected::ExpectedState(state) => Expected::ExpectedState(state),
    });
    if !args.all && !matches!(expected, Some(Expected::ExpectedVersion(_))) {
        return Err(Error::Usage(format!(
            "this deletes every event of {:?}; add --all or --expect VERSION to confirm",
            args.stream
        )));
    }
    let request = DeleteStreamRequest { stream: args.stream, expected, request_id: String::new() };
    let answer = context.client.events().delete_stream(request).await?;
    context.show.answer(&answer, |answer| {
        let events = counted(answer.deleted_count, "event");
        let name = printable(&answer.stream);
        let last = answer.last_version;
        format!("{name}: deleted {events}, last version was {last}").into()
    })
}

/// A short description of a stream's limits, and where they come from.
pub(crate) fn describe(stream: &Stream) -> String {
    let deleted = stream.deleted.then(|| "deleted".to_owned());
    let text = Vec::from_iter(deleted.into_iter().chain(words(stream.limits))).join(", ");
    match stream.limits_prefix.as_deref() {
        None => optional(&text),
        Some("") => format!("{text} (default)"),
        Some(prefix) => format!("{text} (prefix {})", printable(prefix)),
    }
}

fn words(limits: Option<StreamLimits>) -> Vec<String> {
    if limits.is_some_and(keeps_all) {
        return vec!["keep all".to_owned()];
    }
    let StreamLimits { max_age, max_count, max_bytes, compact, compaction_lag, tombstone_age } =
        limits.unwrap_or_default();
    let span = |name, span: Option<_>| span.map(|span| format!("{name} {}", duration(Some(&span))));
    let age = span("age", max_age);
    let compact = compact.unwrap_or(false).then(|| "compacted".to_owned());
    let lag = span("lag", compaction_lag);
    let tombstones = span("tombstones", tombstone_age);
    let count =
        max_count.filter(|count| *count != KEEP_ALL_COUNT).map(|count| format!("count {count}"));
    let bytes = max_bytes.map(|bytes| format!("bytes {bytes}"));
    [age, count, bytes, compact, lag, tombstones].into_iter().flatten().collect()
}

fn parse_age(text: &str) -> Result<prost_types::Duration, String> {
    if text == "none" || text == "0" {
        return Ok(NO_TIME_LIMIT);
    }
    let age = parse_duration(text).map_err(|why| format!("{why}, nor none"))?;
    prost_types::Duration::try_from(age).map_err(|_| format!("`{text}` is too long"))
}

fn parse_number(text: &str) -> Result<u64, String> {
    if text == "none" {
        return Ok(NO_LIMIT);
    }
    text.parse().map_err(|_| format!("`{text}` is neither a number nor none"))
}

fn parse_bytes_or_none(text: &str) -> Result<u64, String> {
    if text == "none" {
        return Ok(NO_LIMIT);
    }
    crate::server::parse_bytes(text).map_err(|why| format!("{why}, nor none"))
}

/// The streams as a table.
pub(crate) fn table(streams: &[Stream]) -> Table {
    Table::of(streams)
        .column("STREAM", |stream| printable(&stream.name))
        .column("VERSION", |stream| stream.version)
        .column("FIRST", |stream| {
            if stream.first_version > stream.version {
                Cell::from("-")
            } else {
                stream.first_version.into()
            }
        })
        .column("LAST POSITION", |stream| stream.last_position)
        .column("BYTES", |stream| stream.bytes)
        .column("CREATED", |stream| time(stream.create_time.as_ref()))
        .column("LIMITS", describe)
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn none_takes_a_limit_away() {
        assert_eq!(parse_age("none"), Ok(prost_types::Duration { seconds: 0, nanos: 0 }));
        assert_eq!(parse_age("1.5h"), Ok(prost_types::Duration { seconds: 5_400, nanos: 0 }));
        assert_eq!((parse_number("none"), parse_number("7")), (Ok(0), Ok(7)));
        assert_eq!((parse_bytes_or_none("none"), parse_bytes_or_none("1KiB")), (Ok(0), Ok(1_024)));
        assert!(parse_age("-5s").is_err() && parse_age("5").is_err() && parse_age("").is_err());
        assert!(parse_number("-1").is_err() && parse_number("many").is_err());
        assert!(parse_bytes_or_none("-1").is_err() && parse_bytes_or_none("1 apple").is_err());
    }

    #[test]
    fn limits_are_reported_in_a_few_words() {
        let mut stream = Stream::default();
        assert_eq!(describe(&stream), "-");
        let max_age = Some(prost_types::Duration { seconds: 90, nanos: 0 });
        stream.limits = Some(StreamLimits { max_age, max_count: Some(5), ..Default::default() });
        assert!(describe(&stream).ends_with(", count 5"), "{}", describe(&stream));
    }
}
