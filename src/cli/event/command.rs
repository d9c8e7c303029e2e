//! `quorate events`: append to streams, read them, subscribe, and limit what they keep.
//!
//! Input and output are JSON lines in the format of `event_lines`; `--raw` and `-o json` print the
//! canonical JSON of the responses. Status messages go to standard error.

use std::io::IsTerminal as _;

use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};

use crate::cli::{
    Error, OutputFormat,
    event::{
        batches::{Batches, is_too_large},
        export::{self, ExportArgs},
        import::{self, ImportArgs},
        lines,
        retention::{self, DeleteArgs, LimitsArgs, TrimArgs},
    },
    group::{self, ConsumeArgs, GroupsCommand},
    output::{
        show::{Markers, Shown, say},
        table::{Cell, Table, printable, time},
    },
    program::context::Context,
};
use quorate_proto::event::v1::{
    AppendCondition, AppendRequest, AppendResponse, AppendedStream, EventFilter, ExpectedState,
    ListStreamsRequest, ListStreamsResponse, ReadRequest, RecordedEvent, Stream, SubscribeRequest,
    append_request::Expected,
};

/// `quorate events`.
#[derive(Debug, Subcommand)]
pub enum EventsCommand {
    /// Append events from standard input, one JSON object per line
    #[command(
        after_help = "Example:\n  echo '{\"type\":\"Visited\",\"data\":{\"n\":1}}' | quorate events append visits\n\nA line is {\"type\":..., \"data\"?, \"id\"?, \"metadata\"?, \"tags\"?, \"content_type\"?, \"key\"?, \"headers\"?,\n\"event_time\"?}. data is any JSON value; for another payload, use \"data_text\" or \"data_base64\".\nWithout STREAM, each line names its stream in \"stream\". The text output of `events read` is valid input;\nthe copies get new versions, positions and record times.\n\nLines are appended in atomic batches of up to 1000 events, 4 MiB, 100 streams and 8000 tags. A pause\nin a pipe also ends a batch, except with --expect and --unless-*. An error names the lines that were\nappended before it.\n\nOnly one event with a tag:\n  echo '{\"type\":\"Registered\",\"tags\":[\"email:ada@example.org\"]}' |\n    quorate events append user-7 --unless-tag email:ada@example.org"
    )]
    Append(AppendArgs),
    /// Print the existing events of a stream, or of all streams
    #[command(
        after_help = "Examples:\n  quorate events read orders\n  quorate events read --type Created --tag customer:7\n  quorate events read orders --backwards --limit 1\n\nA JSON payload is printed in \"data\", other text in \"data_text\", and binary data in \"data_base64\"."
    )]
    Read(ReadArgs),
    /// Print the events of a stream, or of all streams, as they are appended
    #[command(after_help = "Example:\n  quorate events subscribe orders --from start")]
    Subscribe(SubscribeArgs),
    /// List the streams
    #[command(after_help = "Example:\n  quorate events streams")]
    Streams(StreamsArgs),
    /// Show or set the retention limits of a stream
    #[command(
        after_help = "Examples:\n  quorate events limits orders --max-age 30d --max-count 1000000\n  quorate events limits orders --max-age none\n  quorate events limits orders\n\nLimits that are not given stay unchanged; none, or 0, removes a limit. When a limit is exceeded,\nthe oldest events are deleted; this applies to existing events too. Versions and positions are\nnever reused. Limits can be set before the first event."
    )]
    Limits(LimitsArgs),
    /// Delete the oldest events of a stream
    #[command(
        after_help = "Examples:\n  quorate events trim orders --before 1000\n  quorate events trim orders --before-position 250000\n\nThe event at the given version or position is the first one that is kept. Reading earlier events\nthen fails."
    )]
    Trim(TrimArgs),
    /// Manage consumer groups, which share the work on events
    #[command(subcommand)]
    Groups(GroupsCommand),
    /// Print the events that a consumer group gives to this consumer, and acknowledge them
    #[command(after_help = "Example:\n  quorate events consume billing --as worker-1")]
    Consume(ConsumeArgs),
    /// Save events to a file, as JSON lines
    #[command(
        after_help = "Examples:\n  quorate events export events.jsonl\n  quorate events export orders.jsonl --prefix order-\n  quorate events export - orders | gzip > orders.jsonl.gz\n\nRepeat the command to continue after an interruption, or to add the events since then. It fails\nif events were deleted before it could export them. FILE.checkpoint records how far it is."
    )]
    Export(ExportArgs),
    /// Append the events of a file that `events export` wrote
    #[command(
        after_help = "Example:\n  quorate events import events.jsonl\n\nEvents keep their streams, order, ids and content. They get new versions, positions and record\ntimes, and the limits of streams are not copied; only a backup keeps all of these.\n\nRepeat the command to continue after an interruption: events that exist are not appended again, as\nlong as they are retained."
    )]
    Import(ImportArgs),
    /// Delete all events and limits of a stream
    #[command(
        after_help = "Example:\n  quorate events delete orders --expect 1000\n\nA later append creates the stream again; its versions continue after the last one.\nA deletion does not erase the events from the disks; see docs/guides/event-retention.md."
    )]
    Delete(DeleteArgs),
}

/// Flags of `events append`.
#[derive(Debug, Args)]
pub struct AppendArgs {
    /// The stream's name; omit it if each line names its stream
    #[arg(default_value = "", hide_default_value = true)]
    stream: String,
    /// Required state of the stream before the first append: any, exists, no-stream, or its last
    /// version
    #[arg(long, default_value = "any", value_name = "any|exists|no-stream|N")]
    #[arg(value_parser = parse_expect)]
    expect: Expect,
    /// Append only if no event of any stream has this type; with several types, one of them
    #[arg(long, value_name = "TYPE")]
    unless_type: Vec<String>,
    /// Append only if no event of any stream has this tag; with several tags, all of them
    #[arg(long, value_name = "TAG")]
    unless_tag: Vec<String>,
    /// Consider only events after this position for --unless-type and --unless-tag
    #[arg(long, default_value_t = 0, value_name = "POSITION", hide_default_value = true)]
    after: u64,
    /// Append only while this lock is held with this fencing token
    #[arg(long, value_name = "NAME:TOKEN", value_parser = crate::cli::kv::held_lock)]
    require_lock: Option<quorate_proto::kv::v1::HeldLock>,
}

/// Flags that select events.
#[derive(Clone, Debug, Default, PartialEq, Args, Serialize, Deserialize)]
pub(crate) struct FilterArgs {
    /// Only events with this type; with several types, one of them
    #[arg(long = "type", value_name = "TYPE")]
    types: Vec<String>,
    /// Only events with this tag; with several tags, all of them
    #[arg(long = "tag", value_name = "TAG")]
    tags: Vec<String>,
    /// Only events of streams with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
}

impl FilterArgs {
    pub(crate) fn into_filters(self) -> Vec<EventFilter> {
        let Self { types, tags, prefix: stream_prefix } = self;
        let filter = EventFilter { stream_prefix, types, tags };
        if filter == EventFilter::default() { Vec::new() } else { vec![filter] }
    }
}

/// Flags of `events read`.
#[derive(Debug, Args)]
pub struct ReadArgs {
    /// The stream's name; omit it to read all streams in the global order
    #[arg(default_value = "", hide_default_value = true)]
    stream: String,
    /// Where to begin: start, or a version (for all streams: a position). Default: start, or the
    /// last event with --backwards
    #[arg(long, default_value = "start", value_name = "start|N", value_parser = parse_start)]
    #[arg(hide_default_value = true)]
    from: u64,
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
    /// Where to begin: start, end, or a version (for all streams: a position)
    #[arg(long, default_value = "end", value_name = "start|end|N", value_parser = parse_from)]
    from: From,
    #[command(flatten)]
    filter: FilterArgs,
    /// Stop after this number of events; 0 to continue indefinitely
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    limit: u64,
    /// Print the canonical JSON of the responses
    #[arg(long)]
    raw: bool,
}

/// Flags of `events streams`.
#[derive(Debug, Args)]
pub struct StreamsArgs {
    /// List only streams with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Read the local state of the node that answers, which may be stale
    #[arg(long)]
    stale: bool,
}

/// The state that an append requires; `None` accepts any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Expect(pub(crate) Option<Expected>);

/// Where a subscription begins; `None` is after the last event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct From(pub(crate) Option<u64>);

impl EventsCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Error> {
        match self {
            Self::Append(args) => append(context, args).await,
            Self::Read(args) => read(context, args).await,
            Self::Subscribe(args) => subscribe(context, args).await,
            Self::Streams(args) => streams(context, args).await,
            Self::Groups(command) => command.run(context).await,
            Self::Consume(args) => group::consume(context, args).await,
            Self::Export(args) => export::export(context, args).await,
            Self::Import(args) => import::import(context, args).await,
            Self::Limits(args) => retention::limits(context, args).await,
            Self::Trim(args) => retention::trim(context, args).await,
            Self::Delete(args) => retention::delete(context, args).await,
        }
    }
}

async fn append(context: &Context, args: AppendArgs) -> Result<(), Error> {
    if std::io::stdin().is_terminal() {
        say("reading events from standard input, one JSON object per line; press Ctrl-D to finish");
    }
    let Expect(mut expected) = args.expect;
    let none = EventFilter { types: args.unless_type, tags: args.unless_tag, ..Default::default() };
    let mut condition = (none != EventFilter::default())
        .then(|| AppendCondition { none_match: vec![none], after: args.after });
    let is_conditional = expected.is_some() || condition.is_some();
    let parse = |line: &str| lines::parse(line, &args.stream);
    let mut batches = Batches::open(&"-".into(), is_conditional, parse)?;
    while let Some(batch) = batches.next().await? {
        let mut stack = vec![batch];
        while let Some(batch) = stack.pop() {
            let mut events = batch.events();
            if !args.stream.is_empty() {
                events.iter_mut().for_each(|event| event.stream.clear());
            }
            let request = AppendRequest {
                stream: args.stream.clone(),
                events,
                expected,
                condition: condition.clone(),
                require_lock: args.require_lock.clone(),
                ..Default::default()
            };
            let answer = match context.client.events().append(request).await {
                Ok(answer) => answer,
                Err(error) if is_too_large(&error) => {
                    batch.split(error, &mut stack)?;
                    continue;
                }
                Err(error) => return Err(batch.failed(error)),
            };
            // The next batch requires that no other writer came in between.
            expected = expected.map(|_| Expected::ExpectedVersion(answer.last_version));
            if let Some(condition) = &mut condition {
                condition.after = answer.last_position;
            }
            // The rest of the input is appended even if the reader of the output has left.
            context.show.message(&answer, appended).or_else(Error::unless_closed)?;
        }
    }
    Ok(())
}

fn appended(answer: &AppendResponse) -> Shown {
    let again = if answer.duplicate { " (already appended earlier)" } else { "" };
    let stream =
        |name: &str, first, last| format!("{}: {}", printable(name), range("version", first, last));
    let of = |to: &AppendedStream| stream(&to.stream, to.first_version, to.last_version);
    let streams = if answer.streams.is_empty() {
        stream(&answer.stream, answer.first_version, answer.last_version)
    } else {
        answer.streams.iter().map(of).collect::<Vec<_>>().join("; ")
    };
    let positions = range("position", answer.first_position, answer.last_position);
    format!("{streams}, {positions}{again}").into()
}

pub(crate) fn range(what: &str, first: u64, last: u64) -> String {
    if first == last { format!("{what} {first}") } else { format!("{what}s {first} to {last}") }
}

async fn read(context: &Context, args: ReadArgs) -> Result<(), Error> {
    let ReadArgs { stream, from, backwards, filter, limit, stale, raw } = args;
    let filters = filter.into_filters();
    let request = ReadRequest { stream, from, limit, stale, filters, backwards };
    let mut read = context.client.events().read(request);
    let show = canonical(context, raw);
    while let Some(response) = read.next().await? {
        show.message(&response, |response| lines(&response.events))?;
    }
    Ok(())
}

async fn subscribe(context: &Context, args: SubscribeArgs) -> Result<(), Error> {
    let SubscribeArgs { stream, from: From(from), filter, limit, raw } = args;
    let request = SubscribeRequest {
        stream,
        from: from.unwrap_or_default(),
        from_end: from.is_none(),
        filters: filter.into_filters(),
        cluster_id: String::new(),
    };
    let mut subscription = context.client.events().subscribe(request).await?;
    let show = canonical(context, raw);
    let mut markers = Markers::default();
    let mut left = limit;
    while let Some(mut response) = subscription.next().await? {
        let place = format!("position {}", response.position);
        if limit > 0 {
            response.events.truncate(usize::try_from(left).unwrap_or(usize::MAX));
            left -= u64::try_from(response.events.len()).unwrap_or(left);
        }
        show.message(&response, |response| lines(&response.events))?;
        if limit > 0 && left == 0 {
            break;
        }
        let (caught_up, fell_behind) = (response.caught_up, response.fell_behind);
        markers.annotate(subscription.breaks(), caught_up, fell_behind, &place);
    }
    Ok(())
}

/// Whether to print canonical JSON: `--raw` has the same effect as `-o json`.
fn canonical(context: &Context, raw: bool) -> crate::cli::output::show::Show {
    let mut show = context.show;
    if raw {
        show.format = OutputFormat::Jsonl;
    }
    show
}

fn lines(events: &[RecordedEvent]) -> Shown {
    Shown::Lines(events.iter().map(lines::render).collect())
}

async fn streams(context: &Context, args: StreamsArgs) -> Result<(), Error> {
    let mut request =
        ListStreamsRequest { prefix: args.prefix, stale: args.stale, ..Default::default() };
    let mut all = ListStreamsResponse::default();
    loop {
        let page = context.client.events().list_streams(request.clone()).await?;
        all.streams.extend(page.streams);
        all.last_position = page.last_position;
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    context.show.answer(&all, |all| table(&all.streams).into())
}

/// The streams as a table.
pub(crate) fn table(streams: &[Stream]) -> Table {
    let mut table =
        Table::new(&["STREAM", "VERSION", "FIRST", "LAST POSITION", "BYTES", "CREATED", "LIMITS"]);
    for stream in streams {
        let empty = stream.first_version > stream.version;
        table.row([
            printable(&stream.name).into(),
            stream.version.into(),
            if empty { Cell::from("-") } else { stream.first_version.into() },
            stream.last_position.into(),
            stream.bytes.into(),
            time(stream.create_time.as_ref()).into(),
            retention::describe(stream).into(),
        ]);
    }
    table
}

pub(crate) fn parse_expect(text: &str) -> Result<Expect, String> {
    let state = |state: ExpectedState| Some(Expected::ExpectedState(state.into()));
    Ok(Expect(match text {
        "any" => None,
        "exists" => state(ExpectedState::Exists),
        "no-stream" => state(ExpectedState::NoStream),
        number => {
            Some(Expected::ExpectedVersion(number.parse().map_err(|_| {
                format!("`{number}` is neither any, exists, no-stream nor a version")
            })?))
        }
    }))
}

fn parse_start(text: &str) -> Result<u64, String> {
    if text == "start" {
        return Ok(0);
    }
    text.parse().map_err(|_| format!("`{text}` is neither start nor a number"))
}

pub(crate) fn parse_from(text: &str) -> Result<From, String> {
    if text == "end" {
        return Ok(From(None));
    }
    parse_start(text)
        .map(|from| From(Some(from)))
        .map_err(|_| format!("`{text}` is neither start, end nor a number"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expectations_and_places_are_words_or_numbers() {
        assert_eq!(parse_expect("any"), Ok(Expect(None)));
        assert_eq!(parse_expect("7"), Ok(Expect(Some(Expected::ExpectedVersion(7)))));
        let none = Expected::ExpectedState(ExpectedState::NoStream.into());
        assert_eq!(parse_expect("no-stream"), Ok(Expect(Some(none))));
        assert!(parse_expect("none").is_err());
        assert_eq!(parse_from("end"), Ok(From(None)));
        assert_eq!(parse_from("start"), Ok(From(Some(0))));
        assert_eq!(parse_from("7"), Ok(From(Some(7))));
        assert!(parse_from("middle").is_err() && parse_start("end").is_err());
    }
}
