//! `quorate events`: append to streams, read them, subscribe, and limit what they keep.
//!
//! Input and output are JSON lines in the format of `lines.rs`. Status messages go to standard error.

use clap::{Args, Subcommand};

use crate::cli::{
    Error, OutputFormat,
    common::Prefix,
    context::Context,
    event::{
        advice::{Action, Target, explain_group},
        append::{self, AppendArgs, append},
        consume::{ConsumeArgs, consume},
        defaults::{self, DefaultsArgs},
        erase::{self, EraseArgs, ErasureArgs, RedactArgs},
        export::{self, ExportArgs},
        filter::FilterArgs,
        group::GroupsCommand,
        import::{self, ImportArgs},
        kafka::{Listing, show_both},
        retention::{self, DeleteArgs, LimitsArgs, TrimArgs, table},
        start::{Start, parse_from, parse_read_from},
    },
    output::{Markers, Shown, fields, id, lines, plain::subscription_lines, time},
};
use quorate_proto::event::v1::{
    DescribeStreamRequest, ListStreamsRequest, ListStreamsResponse, ListTopicsRequest, ReadRequest,
    RecordedEvent, SubscribeRequest,
};

const READ_HELP: &str = "Examples:
  quorate events read orders
  quorate events read --type Created --tag customer:7
  quorate events read orders --backwards --limit 1
  quorate events read orders --from 15m

A JSON payload is printed in \"data\", other text in \"data_text\", and binary data in \"data_base64\".";

const SUBSCRIBE_HELP: &str = "Examples:
  quorate events subscribe orders --from start
  quorate events subscribe --prefix user- --deletions";

const LIMITS_HELP: &str = "Examples:
  quorate events limits orders --max-age 30d --max-count 1000000
  quorate events limits orders --max-age none
  quorate events limits prices --compact --compaction-lag 1h
  quorate events limits orders
  quorate events limits --prefix click- --max-age 7d
  quorate events limits --prefix \"\"

Limits that are not given stay unchanged; none, or 0, removes a limit. When a limit is exceeded,
the oldest events are deleted; this applies to existing events too. Versions and positions are
never reused. Limits can be set before the first event.

A stream follows its own limits if it has any, or else those of its longest prefix. So a stream whose
last limit is removed follows its prefix again, which needs --inherit; --keep-all exempts it. The
prefix \"\" is the default of all streams except $audit. Without a limit, --prefix lists the rules that
start with it.

A new Kafka topic whose prefix has any limit does not copy the retention of `events topic-defaults`.
To limit a topic with several partitions, use kafka-configs.sh.";

const TRIM_HELP: &str = "Examples:
  quorate events trim orders --before 1000
  quorate events trim orders --before-position 250000

The event at the given version or position is the first one that is kept. Reading earlier events
then fails.";

const CONSUME_HELP: &str = "Examples:
  quorate events consume billing -- ./bill.sh
  quorate events consume billing --concurrency 8 --time-limit 5m -- ./bill.sh
  quorate events consume billing --limit 10

CMD gets the payload on standard input, and the rest in QUORATE_EVENT_* variables. Exit code 0
acknowledges the event, 65 parks it, and any other retries it; after 126 or 127, quorate exits too.
The delivery is extended while CMD runs, and CMD is stopped if it is lost. SIGTERM finishes the
current events. See docs/guides/scripts.md.

Without CMD, an event is acknowledged once it is printed, or read from the pipe. It is not
delivered again if the reader then fails.";

const EXPORT_HELP: &str = "Examples:
  quorate events export events.jsonl
  quorate events export orders.jsonl --prefix order-
  quorate events export - orders | gzip > orders.jsonl.gz
  quorate events export --format cloudevents orders.jsonl orders

Repeat the command to continue after an interruption, or to add the events since then. It fails
if events were deleted before it could export them. FILE.checkpoint records how far it is.";

const IMPORT_HELP: &str = "Examples:
  quorate events import events.jsonl
  quorate events import --format cloudevents received.jsonl orders

Events keep their streams, order, ids and content. They get new versions, positions and record
times, and the limits of streams are not copied; only a backup keeps all of these.

Repeat the command to continue after an interruption: events that exist are not appended again, as
long as they are retained.";

const DELETE_HELP: &str = "Examples:
  quorate events delete orders --all
  quorate events delete orders --expect 1000

A later append creates the stream again; its versions continue after the last one.
The events stay in the members' files until `quorate events erase` removes them.";

const REDACT_HELP: &str = "Example:
  quorate events redact orders 17

Its id, type, key, tags and times stay. The rest stays in the members' files until
`quorate events erase` removes it.";

const ERASE_HELP: &str = "Examples:
  quorate events delete user-ada --all && quorate events erase user-ada
  quorate events redact orders 17 && quorate events erase orders

Events that the stream still has stay. The name of a deleted stream is erased too. The command
waits for every member, also for one that is down; the erasure continues if it is interrupted.
Backups, exports and the results of queries keep their copies; see docs/guides/event-erasure.md.";

const ERASURE_HELP: &str = "Examples:
  quorate events erasure 1
  quorate events erasure 1 --until-done";

/// `quorate events`.
#[derive(Debug, Subcommand)]
pub enum EventsCommand {
    /// Append events, or load the rows of a CSV or JSON lines file
    #[command(after_help = append::HELP)]
    Append(AppendArgs),
    /// Print the existing events of a stream, or of all streams
    #[command(after_help = READ_HELP)]
    Read(ReadArgs),
    /// Print the events of a stream, or of all streams, as they are appended
    #[command(after_help = SUBSCRIBE_HELP)]
    Subscribe(SubscribeArgs),
    /// List the streams, and the topics that Kafka's clients have created
    #[command(after_help = "Example:\n  quorate events list --prefix order-")]
    #[command(name = "list")]
    Streams {
        #[command(flatten)]
        prefix: Prefix,
        /// List the deleted streams instead, whose names are kept until they are erased
        #[arg(long)]
        deleted: bool,
        /// List only Kafka's topics
        #[arg(long, conflicts_with = "deleted")]
        topics: bool,
        /// Read the local state of the node that answers, which may be stale
        #[arg(long)]
        stale: bool,
    },
    /// Show the versions, the size and the limits of one stream
    #[command(after_help = "Example:\n  quorate events describe orders")]
    Describe {
        /// The stream's name
        stream: String,
        /// Read the local state of the node that answers, which may be stale
        #[arg(long)]
        stale: bool,
    },
    /// Show or set the retention limits of a stream, or of all streams with a prefix
    #[command(after_help = LIMITS_HELP)]
    Limits(LimitsArgs),
    /// Show or set the cluster's settings for Kafka's topics: automatic creation, partitions, retention
    #[command(after_help = defaults::HELP)]
    TopicDefaults(DefaultsArgs),
    /// Delete the oldest events of a stream
    #[command(after_help = TRIM_HELP)]
    Trim(TrimArgs),
    /// Manage consumer groups, which share the work on events
    #[command(subcommand)]
    Groups(GroupsCommand),
    /// Run a command for each event of a consumer group, or print and acknowledge the events
    #[command(after_help = CONSUME_HELP)]
    Consume(ConsumeArgs),
    /// Save events to a file, as JSON lines
    #[command(after_help = EXPORT_HELP)]
    Export(ExportArgs),
    /// Append the events of a file that `events export` wrote, or CloudEvents
    #[command(after_help = IMPORT_HELP)]
    Import(ImportArgs),
    /// Delete all events and limits of a stream
    #[command(after_help = DELETE_HELP)]
    Delete(DeleteArgs),
    /// Remove the data, metadata and headers of one event
    #[command(after_help = REDACT_HELP)]
    Redact(RedactArgs),
    /// Remove deleted and redacted data of a stream from the files of all members
    #[command(after_help = ERASE_HELP)]
    Erase(EraseArgs),
    /// Show how far an erasure is, and what it leaves alone
    #[command(after_help = ERASURE_HELP)]
    Erasure(ErasureArgs),
}

/// Flags of `events read`.
#[derive(Debug, Args)]
pub struct ReadArgs {
    /// The stream's name; omit it to read all streams in the global order
    #[arg(default_value = "", hide_default_value = true)]
    stream: String,
    /// Where to begin: start, a version (for all streams: a position), or a record time such as
    /// 2026-03-01T09:00:00Z, 2026-03-01 (UTC) or 15m (ago). Default: start, or the last event with
    /// --backwards
    #[arg(long, default_value = "start", value_name = "start|N|TIME", value_parser = parse_read_from)]
    #[arg(hide_default_value = true)]
    from: Start,
    /// Print the newest event first
    #[arg(long)]
    backwards: bool,
    #[command(flatten)]
    filter: FilterArgs,
    /// Maximum number of events to print; 0 for all
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    limit: u64,
    /// Read the local state of the node that answers, which may be stale
    #[arg(long)]
    stale: bool,
    /// Print the canonical JSON of the responses
    #[arg(long)]
    raw: bool,
}

/// Flags of `events subscribe`.
#[derive(Debug, Args)]
pub struct SubscribeArgs {
    /// The stream's name; omit it to subscribe to all streams in the global order
    #[arg(default_value = "", hide_default_value = true)]
    stream: String,
    /// Where to begin: start, end, a version (for all streams: a position), or a record time such as
    /// 2026-03-01T09:00:00Z, 2026-03-01 (UTC) or 15m (ago)
    #[arg(long, default_value = "end", value_name = "start|end|N|TIME", value_parser = parse_from)]
    from: Start,
    #[command(flatten)]
    filter: FilterArgs,
    /// Also print a line when a stream is deleted or an event is redacted
    #[arg(long)]
    deletions: bool,
    /// The number of the first such notice. Default: those after the event before --from
    #[arg(long, value_name = "N", requires = "deletions")]
    from_deletion: Option<u64>,
    /// Stop after this number of events and notices; 0 to continue indefinitely
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    limit: u64,
    /// Print the canonical JSON of the responses
    #[arg(long)]
    raw: bool,
}

impl EventsCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Error> {
        let target = self.target();
        match (self.execute(context).await, target) {
            (result, Some(target)) => target.add_advice(context, result).await,
            (Err(error), None) => Err(explain_group(context, error).await),
            (Ok(()), None) => Ok(()),
        }
    }

    /// The stream or prefix for which advice about Kafka's topics follows the command.
    ///
    /// `subscribe` may never end, so it prints its advice when it starts. `append` needs none,
    /// because the cluster refuses an append that misses a topic's partitions.
    fn target(&self) -> Option<Target> {
        Some(match self {
            Self::Read(ReadArgs { stream, filter, .. })
            | Self::Export(ExportArgs { stream, filter, .. }) => filter.target(stream),
            Self::Limits(args) => args.target()?,
            Self::Trim(args) => Target::stream(&args.stream, Action::Trim),
            Self::Delete(args) => Target::stream(&args.stream, Action::Delete),
            Self::Describe { stream, .. }
            | Self::Redact(RedactArgs { stream, .. })
            | Self::Erase(EraseArgs { stream, .. }) => Target::stream(stream, Action::Other),
            _ => return None,
        })
    }

    async fn execute(self, context: &Context) -> Result<(), Error> {
        match self {
            Self::Append(args) => append(context, args).await,
            Self::Read(args) => read(context, args).await,
            Self::Subscribe(args) => subscribe(context, args).await,
            Self::Streams { prefix, topics: true, stale, .. } => {
                let request =
                    ListTopicsRequest { prefix: prefix.text(), stale, ..Default::default() };
                context.show.answer(&context.client.all_pages(request).await?, Listing::table)
            }
            Self::Streams { prefix, deleted, stale, .. } => {
                let request = ListStreamsRequest {
                    prefix: prefix.text(),
                    deleted,
                    stale,
                    ..Default::default()
                };
                streams(context, request).await
            }
            Self::Describe { stream, stale } => describe(context, stream, stale).await,
            Self::Groups(command) => command.run(context).await,
            Self::Consume(args) => consume(context, args).await,
            Self::Export(args) => export::export(context, args).await,
            Self::Import(args) => import::import(context, args).await,
            Self::Limits(args) => retention::limits(context, args).await,
            Self::TopicDefaults(args) => defaults::topic_defaults(context, args).await,
            Self::Trim(args) => retention::trim(context, args).await,
            Self::Delete(args) => retention::delete(context, args).await,
            Self::Redact(args) => erase::redact(context, args).await,
            Self::Erase(args) => erase::erase(context, args).await,
            Self::Erasure(args) => erase::erasure(context, args).await,
        }
    }
}

async fn read(context: &Context, args: ReadArgs) -> Result<(), Error> {
    let ReadArgs { stream, from, backwards, filter, limit, stale, raw } = args;
    let filters = filter.into_filters();
    let Start { from, from_time, .. } = from;
    let request = ReadRequest {
        stream,
        from,
        from_time,
        limit,
        stale,
        filters,
        backwards,
        ..Default::default()
    };
    let mut read = context.client.events().read(request);
    let show = canonical(context, raw);
    while let Some(response) = read.next().await? {
        show.message(&response, |response| lines(&response.events))?;
    }
    Ok(())
}

async fn subscribe(context: &Context, args: SubscribeArgs) -> Result<(), Error> {
    let SubscribeArgs { stream, from, filter, deletions, from_deletion, limit, raw } = args;
    let Start { from, from_end, from_time } = from;
    let show = canonical(context, raw);
    if deletions && show.format == OutputFormat::Csv {
        return Err(Error::Usage("--deletions has no CSV form; omit -o csv".to_owned()));
    }
    let target = filter.target(&stream);
    let request = SubscribeRequest {
        stream,
        from,
        from_end,
        from_time,
        filters: filter.into_filters(),
        deletions,
        from_deletion: from_deletion.unwrap_or_default(),
        ..Default::default()
    };
    let mut subscription = context.client.events().subscribe(request).await?;
    target.note(context).await;
    let mut markers = Markers::default();
    let mut left = limit;
    while let Some(mut response) = subscription.next().await? {
        let place = format!("position {}", response.position);
        if limit > 0 {
            response.events.truncate(usize::try_from(left).unwrap_or(usize::MAX));
            left -= u64::try_from(response.events.len()).unwrap_or(left);
            response.deletions.truncate(usize::try_from(left).unwrap_or(usize::MAX));
            left -= u64::try_from(response.deletions.len()).unwrap_or(left);
        }
        show.message(&response, |response| Shown::Lines(subscription_lines(response)))?;
        if limit > 0 && left == 0 {
            break;
        }
        let caught_up = response.caught_up;
        let fell_behind = response.fell_behind;
        markers.annotate(subscription.breaks(), caught_up, fell_behind, &place);
    }
    Ok(())
}

/// Whether to print canonical JSON: `--raw` has the same effect as `-o proto-json`.
fn canonical(context: &Context, raw: bool) -> crate::cli::output::Show {
    let mut show = context.show;
    if raw {
        show.format = OutputFormat::ProtoJson;
    }
    show
}

fn lines(events: &[RecordedEvent]) -> Shown {
    Shown::Lines(events.iter().map(lines::render).collect())
}

async fn streams(context: &Context, request: ListStreamsRequest) -> Result<(), Error> {
    let ListStreamsRequest { prefix, deleted, stale, .. } = request.clone();
    // The removals serve projections, and are no part of this command's output.
    let all = ListStreamsResponse { removals: None, ..context.client.all_pages(request).await? };
    let to_table = |all: &ListStreamsResponse| table(&all.streams).into();
    if deleted {
        return context.show.answer(&all, to_table);
    }
    let topics = ListTopicsRequest { prefix, stale, ..Default::default() };
    show_both(context, &all, !all.streams.is_empty(), to_table, topics).await
}

async fn describe(context: &Context, stream: String, stale: bool) -> Result<(), Error> {
    let request = DescribeStreamRequest { stream, stale };
    let answer = context.client.events().describe_stream(request).await?;
    context.show.answer(&answer, |answer| {
        let stream = answer.stream.clone().unwrap_or_default();
        let events = (stream.version + 1).saturating_sub(stream.first_version.max(1));
        let is_compacted = stream.limits.is_some_and(|limits| limits.compact());
        fields([
            ("stream", stream.name.clone()),
            ("events", if is_compacted { format!("at most {events}") } else { events.to_string() }),
            ("first version", id(if events == 0 { 0 } else { stream.first_version })),
            ("last version", id(stream.version)),
            ("last position", id(stream.last_position)),
            ("bytes", stream.bytes.to_string()),
            ("created", time(stream.create_time.as_ref())),
            ("limits", retention::describe(&stream)),
        ])
    })
}
