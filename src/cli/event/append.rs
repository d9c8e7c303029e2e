//! `quorate events append`: events as JSON lines, or with `--type` the plain rows of a file.
//!
//! It prints one summary at the end. An error names its line and the lines that were appended.

use std::{io::IsTerminal as _, path::Path};

use clap::Args;
use serde_json::json;
use tonic::Code;

use crate::cli::{
    Error, OutputFormat,
    common::{Input, refused},
    context::Context,
    event::{
        batches::Batches,
        rows::{Rows, RowsArgs},
        sender::{Existing, Summary, send},
    },
    output::{counted, lines, printable, say},
};
use quorate_proto::event::v1::{
    AppendCondition, AppendRequest, AppendedStream, EventFilter, ExpectedState,
    append_request::Expected,
};

/// The end of `events append --help`.
pub(super) const HELP: &str = r#"Examples:
  echo '{"type":"Visited","data":{"n":1}}' | quorate events append visits
  quorate events append trips --type Trip trips.csv --time-column start --key-column bike
  zcat trips.jsonl.gz | quorate events append trips --type Trip --format jsonl --load-name may -

With --type, each row of CSV or JSON lines becomes the data of one event. After an interruption or a
bad row, repeat the command: it continues behind the rows that exist. Do not edit those rows.

Without --type, a line is {"type":..., "data"?, "id"?, "metadata"?, "tags"?, "content_type"?, "key"?,
"headers"?, "event_time"?}. data is any JSON value; for another payload, use "data_text" or
"data_base64". Without STREAM, each line names its stream in "stream". The output of `events read` is
valid input; the copies get new versions, positions and record times.

Lines are appended in atomic batches of up to 1000 events, 4 MiB, 100 streams and 8000 tags. A pause
in a pipe also ends a batch, except with --expect and --unless-*. An error names the lines that were
appended before it.

Only one event with a tag:
  echo '{"type":"Registered","tags":["email:ada@example.org"]}' |
    quorate events append user-7 --unless-tag email:ada@example.org"#;

/// Flags of `events append`.
#[derive(Debug, Args)]
pub struct AppendArgs {
    /// The stream's name; omit it if each line names its stream
    #[arg(default_value = "", hide_default_value = true)]
    stream: String,
    /// The file to read; - is standard input
    #[arg(default_value = "-")]
    file: Input,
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
    #[command(flatten)]
    fence: crate::cli::common::Fence,
    #[command(flatten)]
    rows: RowsArgs,
}

/// The state that an append requires; `None` accepts any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Expect(pub(crate) Option<Expected>);

pub(super) async fn append(context: &Context, args: AppendArgs) -> Result<(), Error> {
    let require_lock = args.fence.lock()?;
    let AppendArgs { stream, file, expect: Expect(expected), .. } = args;
    if file.is_stdin() && is_file_of_rows(Path::new(&stream)) {
        return Err(Error::Usage(format!(
            "{stream:?} is a file, but the stream comes first: events append STREAM {stream}"
        )));
    }
    let none = EventFilter { types: args.unless_type, tags: args.unless_tag, ..Default::default() };
    let condition = (none != EventFilter::default())
        .then(|| AppendCondition { none_match: vec![none], after: args.after });
    let is_conditional = expected.is_some() || condition.is_some();
    let rows = Rows::new(args.rows, &stream, &file).map_err(Error::Usage)?;
    if file.is_stdin() && std::io::stdin().is_terminal() {
        say("reading from standard input, line by line; press Ctrl-D to finish");
    }
    let request = AppendRequest {
        stream: stream.clone(),
        expected,
        condition,
        require_lock,
        ..Default::default()
    };
    let unreadable = |error: Error| Error::Usage(error.to_string());
    let Some(rows) = rows else {
        let parse = move |line: &str| lines::parse(line, &stream);
        let batches = Batches::open(&file, is_conditional, parse).map_err(unreadable)?;
        let summary = send(context, batches, request, Existing::WholeBatches).await?;
        return print(context, &summary, &of_events(&summary));
    };
    let existing = if rows.has_id_column() { Existing::Rows } else { Existing::Prefix };
    let batches = Batches::open(&file, is_conditional, rows).map_err(unreadable)?;
    let summary = send(context, batches, request, existing)
        .await
        .map_err(|error| advised(error, existing))?;
    let Summary { appended, existing: known, .. } = summary;
    let rows = counted(appended, "row");
    let mut line = format!("{}: appended {rows}, {known} existed already", printable(&stream));
    if known > 0 && existing == Existing::Prefix {
        line.push_str(" (from a load of the same name; see --load-name)");
    }
    print(context, &summary, &line)
}

/// Whether a stream's name is more likely a misplaced input file: it exists, with such an
/// extension.
fn is_file_of_rows(path: &Path) -> bool {
    let extension = path.extension().unwrap_or_default().to_ascii_lowercase();
    ["csv", "tsv", "json", "jsonl", "ndjson"].iter().any(|known| extension == *known)
        && path.is_file()
}

fn advised(error: Error, existing: Existing) -> Error {
    let is_conflict = error.exit_code() == refused(Code::AlreadyExists);
    error.hinting(match existing {
        Existing::Prefix if is_conflict => {
            "an earlier load stored the row with other flags or headers; to change them, run \
             `quorate events delete STREAM --all` and load again; another --load-name appends all \
             rows a second time"
        }
        _ if is_conflict => {
            "another row has the same id, or an earlier load had other flags; to start over, run \
             `quorate events delete STREAM --all`"
        }
        _ => "remove the cause and repeat the command, which continues without duplicates",
    })
}

fn of_events(summary: &Summary) -> String {
    let Some(places) = summary.places() else { return "the input has no events".to_owned() };
    match (summary.appended, summary.existing) {
        (_, 0) => places,
        (0, _) => format!("{places} (already appended earlier)"),
        (_, existing) => format!("{places} ({existing} of them already appended earlier)"),
    }
}

fn print(context: &Context, summary: &Summary, line: &str) -> Result<(), Error> {
    let run = |run: &AppendedStream| {
        let AppendedStream { stream, first_version, last_version } = run;
        json!({"stream": stream, "firstVersion": first_version, "lastVersion": last_version})
    };
    match context.show.format {
        OutputFormat::Table | OutputFormat::Csv => context.show.line(line),
        OutputFormat::Json | OutputFormat::Jsonl => context.show.json(&json!({
            "appended": summary.appended,
            "existing": summary.existing,
            "streams": summary.streams.as_ref().map(|runs| Vec::from_iter(runs.iter().map(run))),
            "firstPosition": summary.positions.map(|(first, _)| first),
            "lastPosition": summary.positions.map(|(_, last)| last),
        })),
        // Each response was printed.
        OutputFormat::ProtoJson => Ok(()),
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expectations_are_words_or_numbers() {
        assert_eq!(parse_expect("any"), Ok(Expect(None)));
        assert_eq!(parse_expect("7"), Ok(Expect(Some(Expected::ExpectedVersion(7)))));
        let none = Expected::ExpectedState(ExpectedState::NoStream.into());
        assert_eq!(parse_expect("no-stream"), Ok(Expect(Some(none))));
        assert!(parse_expect("none").is_err());
    }
}
