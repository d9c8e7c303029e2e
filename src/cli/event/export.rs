//! `quorate events export`: saves events as JSON lines, and continues a file after its last event.
//!
//! A jump of versions or positions shows that events were deleted before they were exported. An
//! export never continues over such a gap without `--allow-gaps`, except within one compacted stream.
//! A small file beside the export records what its lines cannot show: the selection, and how far it
//! was searched.

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{self, BufWriter, Read as _, Seek as _, SeekFrom, Write as _},
    ops::Range,
    path::{Path, PathBuf},
};

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize, de::IgnoredAny};
use serde_json::value::RawValue;

use crate::cli::{
    Error, OutputFormat,
    common::Output,
    context::Context,
    event::{FilterArgs, range},
    output::{Progress, lines, say},
};
use quorate_client::{Events, Reason, cloudevents};
use quorate_proto::cluster::v1::StatusRequest;
use quorate_proto::event::v1::{
    DescribeStreamRequest, EventFilter, ListStreamsRequest, ReadRequest, RecordedEvent,
};
use quorate_state_machine::selects;

/// How many bytes are searched for the last line at first.
const TAIL_BYTES: u64 = 64 << 10;

/// The most bytes that are searched: more than two of the longest lines.
const TAIL_BYTES_MAX: u64 = 64 << 20;

/// After how many events the progress is updated.
const PROGRESS_EVENTS: u64 = 1_000;

/// The most headers that a node decodes in one append. A record of Kafka's clients can have more.
const IMPORTED_HEADERS_MAX: usize = 131_072;

/// How many gaps are named; further ones are only counted.
const GAPS_NAMED_MAX: u64 = 10;

/// Flags of `events export`.
#[derive(Debug, Args)]
pub struct ExportArgs {
    /// The file; if it exists, the export continues after its last event. - is standard output
    file: Output,
    /// The stream's name; omit it to export all streams
    #[arg(default_value = "", hide_default_value = true)]
    pub(super) stream: String,
    #[command(flatten)]
    pub(super) filter: FilterArgs,
    /// Continue a file even if events were deleted before they were exported
    #[arg(long)]
    allow_gaps: bool,
    /// The form of each line: as `events read` prints it, or the JSON of CloudEvents 1.0
    #[arg(long, value_enum, default_value_t)]
    format: LineFormat,
}

/// The form of an exported event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(super) enum LineFormat {
    #[default]
    Native,
    Cloudevents,
}

impl LineFormat {
    /// What each line begins with.
    const fn begin(self) -> &'static str {
        match self {
            Self::Native => lines::BEGIN,
            Self::Cloudevents => "{\"specversion\":",
        }
    }

    fn render(self, event: &RecordedEvent) -> String {
        match self {
            Self::Native => lines::render(event),
            Self::Cloudevents => cloudevents::to_json(event),
        }
    }

    /// `None` if the line is no exported event of this form.
    fn last(self, line: &[u8]) -> Option<Last> {
        if self == Self::Native {
            return serde_json::from_slice(line).ok();
        }
        let event = cloudevents::from_json(std::str::from_utf8(line).ok()?).ok()?;
        let members: BTreeMap<String, &RawValue> = serde_json::from_slice(line).ok()?;
        let number = |name: &str| members.get(name)?.get().trim_matches('"').parse::<u64>().ok();
        let version = number("quorateversion")?;
        let position = number("quorateposition")?;
        Some(Last { stream: event.stream, version, position, id: event.id })
    }
}

/// The last event of a file.
#[derive(Debug, Deserialize)]
struct Last {
    stream: String,
    version: u64,
    position: u64,
    id: String,
}

/// How far an export is. Its numbers are versions for one stream, and positions for all streams.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Checkpoint {
    /// A restored cluster has another id, and uses the same numbers for other events.
    cluster_id: String,
    stream: String,
    filter: FilterArgs,
    /// The size of the export, in bytes. The checkpoint does not apply to a shorter file.
    bytes: u64,
    /// All events up to this number were exported, filtered out, or reported as deleted.
    through: u64,
    /// The last position when an export of all streams began. Earlier deletions are expected.
    began_at: u64,
}

impl Checkpoint {
    fn path(export: &Output) -> PathBuf {
        let mut name = export.target().into_os_string();
        name.push(".checkpoint");
        name.into()
    }

    /// Without a valid one, the export relies on its last line, and reports every gap after it.
    fn load(export: &Output, bytes: u64) -> Option<Self> {
        let found: Self = serde_json::from_slice(&fs::read(Self::path(export)).ok()?).ok()?;
        // If lines were added since, the last of them shows how far the export is.
        let through = if found.bytes == bytes { found.through } else { 0 };
        (found.bytes <= bytes).then_some(Self { through, ..found })
    }

    /// Makes the export durable first, so that the checkpoint is never ahead of it.
    fn save(&mut self, export: &Output, file: &File) -> Result<(), Error> {
        let synced = file.sync_all().and_then(|()| file.metadata());
        self.bytes = synced.map_err(|error| export.error(&error))?.len();
        let text = serde_json::to_string(self).expect("it is plain data");
        Output::from(Self::path(export)).write(text + "\n")
    }
}

/// A running export.
struct Export {
    events: Events,
    output: Output,
    filters: Vec<EventFilter>,
    allow_gaps: bool,
    format: LineFormat,
    /// The numbers of the events that may exist.
    kept: Range<u64>,
    /// Whether gaps among them are expected, because later events replace earlier ones.
    is_compacted: bool,
    at: Checkpoint,
    exported: u64,
    gaps: u64,
    deleted: u64,
}

pub(crate) async fn export(context: &Context, args: ExportArgs) -> Result<(), Error> {
    let ExportArgs { file: output, stream, filter, allow_gaps, format } = args;
    let events = context.client.events();
    let is_named_csv =
        output.path().extension().is_some_and(|extension| extension.eq_ignore_ascii_case("csv"));
    if is_named_csv || context.show.format == OutputFormat::Csv {
        let what = "an export has JSON lines; for CSV, use `quorate -o csv sql`";
        return Err(Error::Usage(what.to_owned()));
    }
    if stream.is_empty() && !output.is_stdout() && !output.path().exists() {
        refuse_stream_as_file(&events, &output.path().to_string_lossy()).await?;
    }
    let (kept, is_compacted) = if stream.is_empty() {
        let request = ListStreamsRequest { page_size: 1, ..Default::default() };
        (1..events.list_streams(request).await?.last_position + 1, false)
    } else {
        let request = DescribeStreamRequest { stream: stream.clone(), stale: false };
        let found = events.describe_stream(request).await?.stream.unwrap_or_default();
        (
            found.first_version..found.version + 1,
            found.limits.is_some_and(|limits| limits.compact()),
        )
    };
    let filters = filter.clone().into_filters();
    let cluster_id =
        context.client.cluster().status(StatusRequest { local: true }).await?.cluster_id;
    let at = Checkpoint { cluster_id, stream, filter, ..Default::default() };
    let mut export = Export {
        events,
        output,
        filters,
        allow_gaps,
        format,
        kept,
        is_compacted,
        at,
        exported: 0,
        gaps: 0,
        deleted: 0,
    };
    export.run().await?;
    let Export { output, exported, deleted, .. } = export;
    let deleted = if deleted > 0 { format!("; {deleted} had been deleted") } else { String::new() };
    say(&format!("exported {exported} events to {output}{deleted}"));
    Ok(())
}

fn warn_of_headers(RecordedEvent { stream, version, headers, .. }: &RecordedEvent) {
    if headers.len() > IMPORTED_HEADERS_MAX {
        say(&format!(
            "warning: version {version} of {stream:?} has {} headers, and `events import` accepts \
             {IMPORTED_HEADERS_MAX}; only a backup restores it",
            headers.len()
        ));
    }
}

/// In other commands, the stream comes first.
async fn refuse_stream_as_file(events: &Events, name: &str) -> Result<(), Error> {
    let request = DescribeStreamRequest { stream: name.to_owned(), stale: false };
    let found = events.describe_stream(request).await.ok().and_then(|found| found.stream);
    if found.is_some_and(|stream| stream.version > 0) {
        Err(Error::Usage(format!(
            "{name:?} is a stream, but the file comes first: `events export FILE {name}`; to export \
             all streams to a file of that name, write ./{name}"
        )))
    } else {
        Ok(())
    }
}

impl Export {
    async fn run(&mut self) -> Result<(), Error> {
        if self.output.is_sequential() {
            let file = self.output.create().map_err(|error| self.output.error(&error))?;
            self.begin();
            return self.copy(&file, true).await;
        }
        let existed = self.output.path().exists();
        let opened =
            open(self.output.path(), self.format).map_err(|error| self.output.error(&error))?;
        let Some(Opened { file, bytes, last }) = opened else {
            return Err(self.refused("does not end with an exported event"));
        };
        let checkpoint = if existed { Checkpoint::load(&self.output, bytes) } else { None };
        let is_new = checkpoint.is_none() && last.is_none();
        if is_new {
            self.begin();
            self.at.save(&self.output, &file)?;
        } else {
            self.resume(checkpoint, last).await?;
        }
        self.copy(&file, is_new).await?;
        self.at.save(&self.output, &file)
    }

    /// Starts with the events that exist now.
    fn begin(&mut self) {
        self.deleted = self.kept.start - 1;
        self.at.through = self.kept.start - 1;
        self.at.began_at = if self.at.stream.is_empty() { self.kept.end - 1 } else { 0 };
    }

    /// Continues where the file ends, if it is an export of the same events.
    async fn resume(&mut self, saved: Option<Checkpoint>, last: Option<Last>) -> Result<(), Error> {
        if let Some(saved) = saved {
            if (&saved.stream, &saved.filter) != (&self.at.stream, &self.at.filter) {
                return Err(self.refused("was exported with another stream or other filters"));
            }
            if saved.cluster_id != self.at.cluster_id {
                return Err(self.refused("has events of another cluster"));
            }
            self.at = saved;
        }
        let mut is_ours = true;
        if let Some(last) = last {
            if !self.at.stream.is_empty() && last.stream != self.at.stream {
                return Err(self.refused(&format!("ends with an event of {:?}", last.stream)));
            }
            let number = if self.at.stream.is_empty() { last.position } else { last.version };
            self.at.through = self.at.through.max(number);
            // An event that was deleted cannot be compared.
            is_ours = self.event(number).await?.is_none_or(|event| event.id == last.id);
        }
        if !is_ours || self.at.through >= self.kept.end {
            return Err(self.refused("has events of another cluster"));
        }
        Ok(())
    }

    async fn event(&self, number: u64) -> Result<Option<RecordedEvent>, Error> {
        let stream = self.at.stream.clone();
        let request = ReadRequest { stream, from: number, limit: 1, ..Default::default() };
        let found = match self.events.read(request).next().await {
            Err(error)
                if matches!(error.reason(), Some(Reason::Trimmed | Reason::StreamNotFound)) =>
            {
                None
            }
            found => found?.and_then(|mut found| found.events.pop()),
        };
        Ok(found.filter(|event| self.number(event) == number))
    }

    fn number(&self, event: &RecordedEvent) -> u64 {
        if self.at.stream.is_empty() { event.position } else { event.version }
    }

    /// Writes the events after `through`.
    async fn copy(&mut self, file: &File, is_new: bool) -> Result<(), Error> {
        let start = self.at.through + 1;
        let end = self.kept.end;
        // Only a read without filters shows deletions, so a continued export filters by itself.
        let filters = if is_new { self.filters.clone() } else { Vec::new() };
        let is_complete = filters.is_empty();
        if start.max(self.kept.start) < end {
            // 0 is the first event that is kept, even if a limit has deleted more by now.
            let from = if start <= self.kept.start { 0 } else { start };
            let stream = self.at.stream.clone();
            let request = ReadRequest { stream, from, filters, ..Default::default() };
            let mut read = self.events.read(request);
            let mut out = BufWriter::new(file);
            let mut progress = Progress::every(PROGRESS_EVENTS);
            while let Some(response) = read.next().await? {
                for event in &response.events {
                    let number = self.number(event);
                    if is_new && self.exported == 0 && !self.at.stream.is_empty() {
                        self.at.began_at = number - 1;
                    }
                    if is_complete {
                        self.pass_gap(self.at.through + 1..number)?;
                    }
                    if selects(&self.filters, event) {
                        let written = writeln!(out, "{}", self.format.render(event));
                        written.map_err(|error| self.output.error(&error))?;
                        self.exported += 1;
                        warn_of_headers(event);
                    }
                    self.at.through = number;
                }
                let done = self.at.through.min(end).saturating_sub(start);
                let percent = done * 100 / (end - start);
                progress.show(done, || format!("{} events, {percent} %", self.exported));
            }
            out.flush().map_err(|error| self.output.error(&error))?;
        }
        if is_complete {
            self.pass_gap(self.at.through + 1..end)?;
        }
        self.at.through = self.at.through.max(end - 1);
        Ok(())
    }

    /// Counts deleted events. Fails if the export should have contained them.
    fn pass_gap(&mut self, gap: Range<u64>) -> Result<(), Error> {
        self.deleted += gap.end.saturating_sub(gap.start);
        let end = if self.is_compacted { gap.end.min(self.kept.start) } else { gap.end };
        let gap = gap.start.max(self.at.began_at + 1)..end;
        if gap.is_empty() {
            return Ok(());
        }
        let missing = match self.at.stream.as_str() {
            "" => range("position", gap.start, gap.end - 1),
            stream => format!("{} of {stream:?}", range("version", gap.start, gap.end - 1)),
        };
        let lacks = if self.filters.is_empty() { "lacks" } else { "may lack" };
        let what = format!("{} {lacks} {missing}: deleted before the export", self.output);
        if !self.allow_gaps {
            return Err(Error::with_hint(what, "continue without these events with --allow-gaps"));
        }
        self.gaps += 1;
        if self.gaps <= GAPS_NAMED_MAX {
            say(&format!("warning: {what}"));
        }
        Ok(())
    }

    fn refused(&self, why: &str) -> Error {
        Error::with_hint(format!("{} {why}", self.output), "use another file name")
    }
}

/// An export file that is ready for appending.
#[derive(Debug)]
struct Opened {
    file: File,
    bytes: u64,
    last: Option<Last>,
}

/// Opens and locks a file behind its last complete line. Returns it with its size and the event in
/// that line. An incomplete line is removed. `None` for a file that is no export; it is unchanged.
fn open(path: &Path, format: LineFormat) -> io::Result<Option<Opened>> {
    let mut file = OpenOptions::new().create(true).append(true).read(true).open(path)?;
    if let Err(fs::TryLockError::WouldBlock) = file.try_lock() {
        return Err(io::Error::other("another export is writing to it"));
    }
    let mut length = file.metadata()?.len();
    let mut tail = TAIL_BYTES;
    while tail <= TAIL_BYTES_MAX {
        let start = length.saturating_sub(tail);
        let mut bytes = Vec::new();
        file.seek(SeekFrom::Start(start))?;
        file.read_to_end(&mut bytes)?;
        let mut lines = bytes.rsplit(|byte| *byte == b'\n');
        let rest = lines.next().unwrap_or_default();
        let line = lines.next();
        // Without a line feed before it, the last line may begin before the bytes that were read.
        if start > 0 && lines.next().is_none() {
            tail *= 4;
            continue;
        }
        // A whole event that lacks only its line feed is kept: it may be deleted in the cluster.
        let is_whole = serde_json::from_slice::<IgnoredAny>(rest).is_ok();
        let line = if is_whole { Some(rest) } else { line };
        let last = line.and_then(|line| format.last(line));
        if line.is_some() && last.is_none() {
            return Ok(None);
        }
        let begin = format.begin().as_bytes();
        if is_whole {
            file.write_all(b"\n")?;
            length += 1;
        } else if rest.starts_with(begin) || begin.starts_with(rest) {
            length -= rest.len() as u64;
            file.set_len(length)?;
        } else {
            break;
        }
        return Ok(Some(Opened { file, bytes: length, last }));
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_export_continues_after_the_last_complete_line() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("events");
        let line = |version: u64, text: &str| {
            format!(
                "{}\"s\",\"version\":{version},\"position\":9,\"id\":\"i\",\"data\":\"{text}\"}}\n",
                lines::BEGIN
            )
        };
        let long = "x".repeat(usize::try_from(TAIL_BYTES).unwrap() * 3);
        let (one, two, three) = (line(1, ""), line(2, "a"), line(3, &long));
        for (before, after, last) in [
            (String::new(), String::new(), 0),
            (one[..3].to_owned(), String::new(), 0),
            (one.clone(), one.clone(), 1),
            (format!("{one}{two}{}", &one[..20]), format!("{one}{two}"), 2),
            (format!("{one}{three}"), format!("{one}{three}"), 3),
            (format!("{one}{two}{}", &three[..three.len() - 2]), format!("{one}{two}"), 2),
            (format!("{one}{}", three.trim_end()), format!("{one}{three}"), 3),
        ] {
            fs::write(&path, before).unwrap();
            let Opened { file, bytes, last: found } =
                open(&path, LineFormat::Native).unwrap().expect("it is an export");
            assert_eq!((found.map_or(0, |found| found.version), bytes), (last, after.len() as u64));
            assert!(fs::read_to_string(&path).unwrap() == after);
            assert!(
                open(&path, LineFormat::Native).unwrap_err().to_string().contains("another export")
            );
            file.unlock().unwrap();
        }
    }

    #[test]
    fn a_file_that_is_no_export_is_left_as_it_is() {
        let folder = tempfile::tempdir().unwrap();
        let input = r#"{"stream":"s","type":"T"}"#;
        let texts = ["a note", "a note\n", "notes\nand more", "{\"stream\":7}\n", "{}\n", input];
        for (n, text) in texts.into_iter().enumerate() {
            let path = folder.path().join(n.to_string());
            fs::write(&path, text).unwrap();
            assert!(open(&path, LineFormat::Native).unwrap().is_none(), "{text}");
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
        }
    }
}
