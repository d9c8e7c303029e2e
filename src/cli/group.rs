//! `quorate events groups` and `quorate events consume`: consumer groups.

use clap::{Args, Subcommand, ValueEnum};
use uuid::Uuid;

use crate::{
    cli::{
        Error,
        event::{FilterArgs, From, lines, parse_from},
        output::{
            show::{Shown, say},
            table::{Table, printable},
        },
        program::context::Context,
    },
    server::parse_duration,
};
use quorate_proto::group::v1::{
    Action, CreateRequest, DeleteRequest, Delivery, FetchRequest, FetchResponse, Group,
    ListParkedRequest, ListParkedResponse, ListRequest, ListResponse, ParkedAction,
    SettleParkedRequest, SettleParkedResponse, Strategy,
};

/// The most events that one request settles.
const SETTLED_MAX: usize = 1_000;

/// How long one fetch waits.
const FETCH_WAIT: prost_types::Duration = prost_types::Duration { seconds: 30, nanos: 0 };

/// `quorate events groups`.
#[derive(Debug, Subcommand)]
pub enum GroupsCommand {
    /// List the groups with their progress
    #[command(after_help = "Example:\n  quorate events groups list")]
    List,
    /// Create a group; one that exists with the same settings keeps its position
    #[command(
        after_help = "Examples:\n  quorate events groups create billing --type Created\n  quorate events groups create mail --strategy ordered-by-stream --from end"
    )]
    Create(CreateArgs),
    /// Delete a group and its parked events
    #[command(after_help = "Example:\n  quorate events groups delete billing")]
    Delete(NameArgs),
    /// Print the parked events of a group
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
    /// Where to begin: start, end, or a version (for all streams: a position)
    #[arg(long, default_value = "start", value_name = "start|end|N", value_parser = parse_from)]
    from: From,
    /// Time for a consumer to settle an event, before another one gets it
    #[arg(long, default_value = "30s", value_name = "DURATION", value_parser = parse_timeout)]
    ack_timeout: prost_types::Duration,
    /// Number of deliveries after which an event is parked
    #[arg(long, default_value_t = 10, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max_attempts: u32,
}

/// The strategies by the names of their flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum How {
    /// To the consumers in turn
    RoundRobin,
    /// The events of a stream in order
    OrderedByStream,
    /// The events with the same key in order; those without a key in any order
    OrderedByKey,
    /// All to one consumer, until it stops
    SingleConsumer,
}

/// Flags of `events consume`.
#[derive(Debug, Args)]
pub struct ConsumeArgs {
    /// The group's name
    group: String,
    /// This consumer's name, unique in the group
    #[arg(long = "as", value_name = "NAME", default_value_t = format!("cli-{}", Uuid::new_v4()))]
    #[arg(hide_default_value = true)]
    name: String,
    /// Stop after this number of events; 0 to continue indefinitely
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    limit: u64,
    /// Most events to fetch at once; they must be printed within the group's --ack-timeout
    #[arg(long, default_value_t = 100, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    batch_size: u32,
}

impl GroupsCommand {
    pub(super) async fn run(self, context: &Context) -> Result<(), Error> {
        match self {
            Self::List => list(context).await,
            Self::Create(args) => create(context, args).await,
            Self::Delete(NameArgs { group }) => {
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

async fn list(context: &Context) -> Result<(), Error> {
    let mut request = ListRequest::default();
    let mut all = ListResponse::default();
    loop {
        let page = context.client.groups().list(request.clone()).await?;
        all.groups.extend(page.groups);
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    for progress in &all.groups {
        let name = progress.group.as_ref().map(|group| printable(&group.name)).unwrap_or_default();
        if progress.full {
            say(&format!("{name} is full: it gets new events when some are settled or dropped"));
        }
        if progress.provisional {
            say(&format!("{name} is still counting events: its lag may be lower"));
        }
    }
    context.show.answer(&all, |all| {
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
    })
}

fn strategy_name(strategy: Strategy) -> String {
    let name = strategy.as_str_name();
    name.strip_prefix("STRATEGY_").unwrap_or(name).to_lowercase().replace('_', "-")
}

async fn create(context: &Context, args: CreateArgs) -> Result<(), Error> {
    let From(from) = args.from;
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
        ack_timeout: Some(args.ack_timeout),
        max_attempts: args.max_attempts,
    };
    let request = CreateRequest {
        group: Some(group),
        from: from.unwrap_or_default(),
        from_end: from.is_none(),
        request_id: String::new(),
    };
    let answer = context.client.groups().create(request).await?;
    context.show.answer(&answer, |answer| {
        let name = answer.group.as_ref().map(|group| printable(&group.name)).unwrap_or_default();
        let what = if answer.created { "created" } else { "exists; its position is unchanged" };
        format!("{name}: {what}").into()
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
        context.show.message(page, |page: &ListParkedResponse| lines(&page.parked))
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
        format!("{} settled, {} still parked", all.settled_count, all.parked_count).into()
    })?;
    if all.settled_count < named {
        let what = format!("{} of {named} events were not parked", named - all.settled_count);
        return Err(Error::with_hint(what, "`quorate events groups parked GROUP` lists them"));
    }
    Ok(())
}

/// Prints events, and acknowledges them once they are printed.
pub(super) async fn consume(context: &Context, args: ConsumeArgs) -> Result<(), Error> {
    let ConsumeArgs { group, name: consumer, limit, batch_size } = args;
    let groups = context.client.groups();
    let mut left = limit;
    loop {
        let wanted = u32::try_from(left).ok().filter(|_| limit > 0);
        let max = wanted.map_or(batch_size, |wanted| wanted.min(batch_size));
        let request = FetchRequest {
            group: group.clone(),
            consumer: consumer.clone(),
            max,
            wait: Some(FETCH_WAIT),
        };
        let answer = groups.fetch(request).await?;
        if answer.deliveries.is_empty() {
            continue;
        }
        context.show.message(&answer, |answer: &FetchResponse| lines(&answer.deliveries))?;
        let this = groups.consumer(group.as_str(), consumer.as_str());
        let expired = this.settle(&answer.deliveries, Action::Acknowledge).await?;
        if let Some(first) = expired.first() {
            say(&format!(
                "{} events, from position {first}, were acknowledged too late and may be processed \
                 twice; use a smaller --batch-size, or a group with a longer --ack-timeout",
                expired.len()
            ));
        }
        left = left.saturating_sub(u64::try_from(answer.deliveries.len()).unwrap_or(left));
        if limit > 0 && left == 0 {
            return Ok(());
        }
    }
}

fn lines(deliveries: &[Delivery]) -> Shown {
    let events = deliveries.iter().filter_map(|delivery| delivery.event.as_ref());
    Shown::Lines(events.map(lines::render).collect())
}

fn parse_timeout(text: &str) -> Result<prost_types::Duration, String> {
    let timeout = parse_duration(text)?;
    prost_types::Duration::try_from(timeout).map_err(|_| format!("`{text}` is too long"))
}
