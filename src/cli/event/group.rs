//! `quorate events groups`: consumer groups.

use clap::{Args, Subcommand, ValueEnum};
use tonic::Code;

use crate::cli::{
    Error,
    common::{Prefix, parse_proto_duration},
    context::Context,
    event::{
        FilterArgs,
        kafka::{Listing, show_both, show_group},
        start::{Start, parse_from},
    },
    output::{Shown, Table, duration, fields, plain::delivery_lines, printable, say, time},
};
use quorate_proto::group::v1::{
    Consumer, CreateRequest, DeleteRequest, DescribeKafkaRequest, DescribeRequest, Group,
    ListKafkaRequest, ListParkedRequest, ListParkedResponse, ListRequest, ListResponse,
    ParkedAction, Progress, SeekRequest, SettleParkedRequest, SettleParkedResponse, Strategy,
    UpdateRequest,
};
use quorate_proto::{
    command::v1::Reason,
    event::v1::{DescribeStreamRequest, EventFilter},
};

/// The most events that one request settles.
const SETTLED_MAX: usize = 1_000;

/// `quorate events groups`.
#[derive(Debug, Subcommand)]
pub enum GroupsCommand {
    /// List the groups with their progress, also those of Kafka's clients
    #[command(after_help = "Example:\n  quorate events groups list")]
    List {
        #[command(flatten)]
        prefix: Prefix,
        /// List only the groups of Kafka's clients
        #[arg(long)]
        kafka: bool,
    },
    /// Show the settings, the progress and the consumers of a group
    #[command(after_help = "Example:\n  quorate events groups describe billing")]
    Describe {
        /// The group's name
        group: String,
        /// Show the group of Kafka's clients, even if a native one has the same name
        #[arg(long)]
        kafka: bool,
    },
    /// Create a group; one that exists with the same settings keeps its position
    #[command(
        after_help = "Examples:\n  quorate events groups create billing --type Created\n  quorate events groups create mail --strategy ordered-by-stream --from end"
    )]
    Create(CreateArgs),
    /// Change settings of a group; it keeps its position and its parked events
    #[command(
        after_help = "Example:\n  quorate events groups update billing --ack-timeout 2m --max-attempts 5\n\nThe stream, the filter and the strategy of a group cannot change."
    )]
    Update(UpdateArgs),
    /// Move a group back to deliver events again, or forward to skip them
    #[command(
        visible_alias = "rewind",
        after_help = "Examples:\n  quorate events groups seek billing --from 2h\n  quorate events groups seek billing --from end\n\nThe group forgets its open and parked events, and delivers every event from the new start on.\nConsumers can keep running; what they have fetched before can no longer be settled."
    )]
    Seek(SeekArgs),
    /// Delete a group
    #[command(after_help = "Example:\n  quorate events groups delete billing")]
    Delete {
        /// The group's name
        group: String,
        /// Delete it even if it has parked events
        #[arg(long)]
        drop_parked: bool,
    },
    /// Print the parked events of a group, with their attempts and the reasons of their failures
    #[command(after_help = "Example:\n  quorate events groups parked billing")]
    Parked(NameArgs),
    /// Deliver parked events again
    #[command(after_help = "Example:\n  quorate events groups replay billing")]
    Replay(ParkedArgs),
    /// Drop parked events
    #[command(after_help = "Example:\n  quorate events groups drop billing 1042")]
    Drop(ParkedArgs),
}

/// The name of a group.
#[derive(Debug, Args)]
pub struct NameArgs {
    /// The group's name
    group: String,
}

/// Flags of `events groups replay|drop`.
#[derive(Debug, Args)]
pub struct ParkedArgs {
    /// The group's name
    group: String,
    /// Positions of parked events; omit them for all
    positions: Vec<u64>,
}

/// Flags of `events groups create`.
#[derive(Debug, Args)]
pub struct CreateArgs {
    /// The group's name
    group: String,
    /// Stream to consume; omit it for all streams in the global order
    #[arg(long, default_value = "", hide_default_value = true)]
    stream: String,
    #[command(flatten)]
    filter: FilterArgs,
    /// How events are distributed among the consumers
    #[arg(long, value_enum, default_value_t = How::RoundRobin)]
    strategy: How,
    /// Where to begin: start, end, a version (for all streams: a position), or a record time such as
    /// 2026-03-01T09:00:00Z, 2026-03-01 (UTC) or 15m (ago)
    #[arg(long, default_value = "start", value_name = "start|end|N|TIME", value_parser = parse_from)]
    from: Start,
    /// Time for a consumer to settle an event, before another one gets it [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = parse_proto_duration)]
    ack_timeout: Option<prost_types::Duration>,
    /// Number of deliveries after which an event is parked [default: 10]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max_attempts: Option<u32>,
}

/// Flags of `events groups update`.
#[derive(Debug, Args)]
pub struct UpdateArgs {
    /// The group's name
    group: String,
    /// Time for a consumer to settle an event, before another one gets it
    #[arg(long, value_name = "DURATION", value_parser = parse_proto_duration)]
    #[arg(required_unless_present = "max_attempts")]
    ack_timeout: Option<prost_types::Duration>,
    /// Number of deliveries after which an event is parked
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max_attempts: Option<u32>,
}

/// Flags of `events groups seek`.
#[derive(Debug, Args)]
pub struct SeekArgs {
    /// The group's name
    group: String,
    /// Where to continue: start, end, a version (for all streams: a position), or a record time such
    /// as 2026-03-01T09:00:00Z, 2026-03-01 (UTC) or 15m (ago)
    #[arg(long, value_name = "start|end|N|TIME", value_parser = parse_from)]
    from: Start,
    /// Move the group although it has parked events; those before the new start are dropped
    #[arg(long)]
    drop_parked: bool,
}

/// The strategies by the names of their flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum How {
    /// To the consumers in turn
    RoundRobin,
    /// The events of a stream in order
    OrderedByStream,
    /// The events with the same key in order; those without a key in any order
    OrderedByKey,
    /// All to one consumer, until it stops
    SingleConsumer,
}

impl GroupsCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Error> {
        match self {
            Self::List { prefix, kafka } => list(context, prefix.text(), kafka).await,
            Self::Describe { group, kafka } => describe(context, group, kafka).await,
            Self::Update(args) => update(context, args).await,
            Self::Seek(args) => seek(context, args).await,
            Self::Create(args) => create(context, args).await,
            Self::Delete { group, drop_parked } => {
                if !drop_parked {
                    refuse_parked(context, &group, "a deletion drops them").await?;
                }
                let request = DeleteRequest { group, ..Default::default() };
                let answer = context.client.groups().delete(request).await?;
                context.show.answer(&answer, |_| "deleted".to_owned().into())
            }
            Self::Parked(args) => parked(context, args).await,
            Self::Replay(args) => settle_parked(context, args, ParkedAction::Replay).await,
            Self::Drop(args) => settle_parked(context, args, ParkedAction::Drop).await,
        }
    }
}

async fn list(context: &Context, prefix: String, only_kafka: bool) -> Result<(), Error> {
    let kafka = ListKafkaRequest { prefix: prefix.clone(), ..Default::default() };
    if only_kafka {
        return context.show.answer(&context.client.all_pages(kafka).await?, Listing::table);
    }
    let all = context.client.all_pages(ListRequest { prefix, ..Default::default() }).await?;
    all.groups.iter().for_each(warn);
    let people = |all: &ListResponse| {
        let mut table = Table::new(&[
            "GROUP", "STREAM", "STRATEGY", "THROUGH", "LAST", "LAG", "OPEN", "PARKED", "MISSED",
        ]);
        for progress in &all.groups {
            let group = progress.group.clone().unwrap_or_default();
            let stream = match (&*group.stream, &*group.filters) {
                ("", []) => "(all)",
                ("", _) => "(filtered)",
                (stream, _) => stream,
            };
            table.row([
                printable(&group.name).into(),
                printable(stream).into(),
                strategy_name(group.strategy()).into(),
                progress.through.into(),
                progress.last.into(),
                progress.lag.into(),
                progress.open_count.into(),
                progress.parked_count.into(),
                progress.missed_count.into(),
            ]);
        }
        table.into()
    };
    show_both(context, &all, !all.groups.is_empty(), people, kafka).await
}

/// Reports what the numbers of a group do not show.
fn warn(progress: &Progress) {
    let name = progress.group.as_ref().map(|group| printable(&group.name)).unwrap_or_default();
    if progress.full {
        say(&format!("{name} is full: it gets new events when some are settled or dropped"));
    }
    if progress.provisional {
        say(&format!("{name} is still counting events: its lag may be lower"));
    }
}

fn strategy_name(strategy: Strategy) -> String {
    let name = strategy.as_str_name();
    name.strip_prefix("STRATEGY_").unwrap_or(name).to_lowercase().replace('_', "-")
}

async fn create(context: &Context, args: CreateArgs) -> Result<(), Error> {
    let Start { from, from_end, from_time } = args.from;
    let stream = args.stream.clone();
    let advice = args.filter.target(&stream).advice(context).await?;
    // The group would wait indefinitely, and its stream cannot change.
    if let Some(advice) = advice.as_ref().filter(|advice| advice.misses_all)
        && is_missing(context, &stream).await
    {
        let what = format!("the stream {stream:?} does not exist and cannot get events");
        return Err(Error::with_hint(what, &advice.text).with_status(Code::NotFound));
    }
    let strategy = match args.strategy {
        How::RoundRobin => Strategy::RoundRobin,
        How::OrderedByStream => Strategy::OrderedByStream,
        How::OrderedByKey => Strategy::OrderedByKey,
        How::SingleConsumer => Strategy::SingleConsumer,
    };
    let group = Group {
        name: args.group,
        stream: args.stream,
        filters: args.filter.into_filters(),
        strategy: strategy.into(),
        ack_timeout: args.ack_timeout,
        max_attempts: args.max_attempts.unwrap_or_default(),
    };
    let request =
        CreateRequest { group: Some(group), from, from_end, from_time, request_id: String::new() };
    let answer = context.client.groups().create(request).await?;
    if let Some(advice) = advice {
        say(&format!("note: {}", advice.text));
    } else if !stream.is_empty() && is_missing(context, &stream).await {
        say(&format!("note: stream {stream:?} does not exist yet; the group waits for its events"));
    }
    context.show.answer(&answer, |answer| {
        let name = answer.group.as_ref().map(|group| printable(&group.name)).unwrap_or_default();
        let what = if answer.created { "created" } else { "exists; its position is unchanged" };
        format!("{name}: {what}").into()
    })
}

/// Whether a stream is known not to exist.
async fn is_missing(context: &Context, stream: &str) -> bool {
    let request = DescribeStreamRequest { stream: stream.to_owned(), stale: false };
    match context.client.events().describe_stream(request).await {
        Ok(answer) => answer.stream.is_some_and(|stream| stream.version == 0 || stream.deleted),
        Err(error) => error.reason() == Some(Reason::StreamNotFound),
    }
}

async fn describe(context: &Context, group: String, only_kafka: bool) -> Result<(), Error> {
    let groups = context.client.groups();
    let kafka = DescribeKafkaRequest { group: group.clone(), stale: false };
    if only_kafka {
        return show_group(context, &groups.describe_kafka(kafka).await?);
    }
    let answer = match groups.describe(DescribeRequest { group, stale: false }).await {
        Err(missing) if missing.reason() == Some(Reason::GroupNotFound) => {
            return match groups.describe_kafka(kafka).await {
                Err(error) if error.code() == Code::NotFound => Err(missing.into()),
                described => show_group(context, &described?),
            };
        }
        described => described?,
    };
    answer.progress.iter().for_each(warn);
    context.show.answer(&answer, |answer| {
        let progress = answer.progress.clone().unwrap_or_default();
        let group = progress.group.unwrap_or_default();
        let (place, stream) = match group.stream.as_str() {
            "" => ("position", "(all)"),
            stream => ("version", stream),
        };
        let filters: Vec<String> = group.filters.iter().map(filter_flags).collect();
        let consumers = answer.consumers.iter().map(|consumer| {
            let Consumer { name, in_flight_count, delivery_count, last_delivery_time } = consumer;
            let name = printable(name);
            let last = time(last_delivery_time.as_ref());
            let counts = format!("{in_flight_count} in flight, {delivery_count} received");
            ("consumer", format!("{name}: {counts}, last at {last}"))
        });
        let facts = [
            ("group", group.name.clone()),
            ("stream", stream.to_owned()),
            ("filter", filters.join(" or ")),
            ("strategy", strategy_name(group.strategy())),
            ("ack timeout", duration(group.ack_timeout.as_ref())),
            ("max attempts", group.max_attempts.to_string()),
            ("through", format!("{place} {} of {}", progress.through, progress.last)),
            ("lag", progress.lag.to_string()),
            ("open", progress.open_count.to_string()),
            ("parked", progress.parked_count.to_string()),
            ("missed", progress.missed_count.to_string()),
        ];
        fields(facts.into_iter().chain(consumers))
    })
}

/// A filter as the flags that create it.
fn filter_flags(EventFilter { stream_prefix, types, tags }: &EventFilter) -> String {
    let prefix = (!stream_prefix.is_empty()).then(|| format!("--prefix {stream_prefix}"));
    let types = types.iter().map(|kind| format!("--type {kind}"));
    let tags = tags.iter().map(|tag| format!("--tag {tag}"));
    Vec::from_iter(prefix.into_iter().chain(types).chain(tags)).join(" ")
}

async fn update(context: &Context, args: UpdateArgs) -> Result<(), Error> {
    let UpdateArgs { group, ack_timeout, max_attempts } = args;
    let max_attempts = max_attempts.unwrap_or_default();
    let request = UpdateRequest { group, ack_timeout, max_attempts, request_id: String::new() };
    let answer = context.client.groups().update(request).await?;
    context.show.answer(&answer, |answer| {
        let Group { name, ack_timeout, max_attempts, .. } =
            answer.group.clone().unwrap_or_default();
        let name = printable(&name);
        let timeout = duration(ack_timeout.as_ref());
        format!("{name}: ack timeout {timeout}, max attempts {max_attempts}").into()
    })
}

async fn refuse_parked(context: &Context, group: &str, why: &str) -> Result<(), Error> {
    let request = DescribeRequest { group: group.to_owned(), stale: false };
    let answer = context.client.groups().describe(request).await?;
    let name = printable(group);
    match answer.progress.map_or(0, |progress| progress.parked_count) {
        0 => Ok(()),
        count => Err(Error::with_hint(
            format!("{name} has parked events ({count}); {why}"),
            format!("see them with `quorate events groups parked {name}`, or add --drop-parked"),
        )),
    }
}

async fn seek(context: &Context, args: SeekArgs) -> Result<(), Error> {
    let SeekArgs { group, from: start, drop_parked } = args;
    let groups = context.client.groups();
    let name = printable(&group);
    // From the start, all parked events are delivered again.
    if !drop_parked && start != Start::default() {
        refuse_parked(context, &group, "a seek drops those before its start").await?;
    }
    let Start { from, from_end, from_time } = start;
    let request = SeekRequest { group, from, from_end, from_time, request_id: String::new() };
    let answer = groups.seek(request).await?;
    context.show.answer(&answer, |answer| {
        let Progress { lag, provisional, .. } = answer.progress.clone().unwrap_or_default();
        let bound = if provisional { "at most " } else { "" };
        let parked = match answer.dropped_parked_count {
            0 => String::new(),
            count => format!("; {count} no longer parked"),
        };
        format!("{name}: moved, its lag is {bound}{lag}{parked}").into()
    })
}

/// Calls `each` with the pages of a group's parked events.
async fn parked_pages(
    context: &Context,
    group: String,
    mut each: impl FnMut(&ListParkedResponse) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut request = ListParkedRequest { group, ..Default::default() };
    loop {
        let page = context.client.groups().list_parked(request.clone()).await?;
        each(&page)?;
        if page.next_after == 0 {
            return Ok(());
        }
        request.after = page.next_after;
    }
}

async fn parked(context: &Context, args: NameArgs) -> Result<(), Error> {
    let show = |page: &ListParkedResponse| {
        context.show.message(page, |page| Shown::Lines(delivery_lines(page).unwrap_or_default()))
    };
    parked_pages(context, args.group, show).await
}

async fn settle_parked(
    context: &Context,
    args: ParkedArgs,
    action: ParkedAction,
) -> Result<(), Error> {
    let ParkedArgs { group, mut positions } = args;
    positions.sort_unstable();
    positions.dedup();
    let named = positions.len() as u64;
    if positions.is_empty() {
        // Only those that are parked now: replayed events may be parked again meanwhile.
        let collect = |page: &ListParkedResponse| {
            let events = page.parked.iter().filter_map(|parked| parked.event.as_ref());
            positions.extend(events.map(|event| event.position));
            Ok(())
        };
        parked_pages(context, group.clone(), collect).await?;
    }
    let mut all = SettleParkedResponse::default();
    let verb = if action == ParkedAction::Replay { "replayed" } else { "dropped" };
    for positions in positions.chunks(SETTLED_MAX) {
        let request = SettleParkedRequest {
            group: group.clone(),
            positions: positions.to_vec(),
            action: action.into(),
            request_id: String::new(),
        };
        let answer = context.client.groups().settle_parked(request).await?;
        all.settled_count += answer.settled_count;
        all.parked_count = answer.parked_count;
    }
    context.show.answer(&all, |all| {
        format!("{} {verb}, {} still parked", all.settled_count, all.parked_count).into()
    })?;
    if all.settled_count < named {
        let what = format!("{} of {named} events were not parked", named - all.settled_count);
        return Err(Error::with_hint(what, "`quorate events groups parked GROUP` lists them"));
    }
    Ok(())
}
