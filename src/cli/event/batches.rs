//! Reads lines and forms the batches that `events append` and `events import` send.
//!
//! A batch stays within the limits of one append. It ends earlier only if a pipe pauses. A
//! malformed line ends the input, and each error names the lines that were appended.

use std::{collections::BTreeSet, io};

use prost::Message as _;
use tokio::{
    fs::File,
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    time::{Instant, timeout_at},
};
use tonic::Code;

use crate::cli::{
    Error,
    common::{BYTE_ORDER_MARK, Input},
    output::say,
};
use quorate_client::Reason;
use quorate_proto::{
    command::v1::command::Op,
    event::v1::{AppendRequest, Event},
};
use quorate_state_machine::{APPEND_BYTES_MAX, APPEND_TAGS_MAX, EVENTS_MAX, STREAMS_MAX, validate};
use quorate_types::Duration;

/// The longest line, in bytes: the largest record of Kafka with every byte escaped, and its headers' names.
const LINE_BYTES_MAX: usize = 24 << 20;

/// How many bytes are read at once.
const READ_BYTES: usize = 256 << 10;

/// A pause of this length in a pipe ends a batch.
const PAUSE: Duration = Duration::from_millis(50);

/// The longest time that an event from a pipe waits for further lines.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// Events for one append, each with the number of its line. Never empty.
#[derive(Debug)]
pub(crate) struct Batch {
    lines: Vec<(u64, Event)>,
    /// Whether its append has the limits of Kafka's records.
    pub(crate) record_limits: bool,
}

impl Batch {
    pub(crate) fn len(&self) -> u64 {
        self.lines.len() as u64
    }

    /// The events with their lines.
    pub(crate) fn lines(&self) -> &[(u64, Event)] {
        &self.lines
    }

    pub(crate) fn last(&self) -> &Event {
        &self.lines[self.lines.len() - 1].1
    }

    pub(crate) fn events(&self) -> Vec<Event> {
        self.lines.iter().map(|(_, event)| event.clone()).collect()
    }

    /// Puts its halves on a stack, the first on top. Fails with the error of the append if it has
    /// one event, or an invalid one.
    pub(crate) fn split(
        mut self,
        error: quorate_client::Error,
        stack: &mut Vec<Self>,
    ) -> Result<(), Error> {
        if self.lines.len() == 1 || self.invalid().is_some() {
            return Err(self.failed(error));
        }
        let second = Self {
            lines: self.lines.split_off(self.lines.len() / 2),
            record_limits: self.record_limits,
        };
        stack.extend([second, self]);
        Ok(())
    }

    /// The error of an append of this batch, with its place in the input.
    pub(crate) fn failed(&self, error: quorate_client::Error) -> Error {
        let first = self.lines[0].0;
        let last = self.lines[self.lines.len() - 1].0;
        let invalid = (error.code() == Code::InvalidArgument).then(|| self.invalid()).flatten();
        let what = match invalid {
            Some((line, why)) => format!("line {line}: {why}"),
            None if first == 1 => return error.into(),
            None if first == last => format!("line {first}: {error}"),
            None => format!("lines {first} to {last}: {error}"),
        };
        let error = Error::Call(error);
        let hint = Vec::from_iter([appended_before(first)].into_iter().chain(error.hint()));
        Error::with_hint(what, hint.join("; ")).exiting_with(Some(error.exit_code()))
    }

    /// The first line that no append accepts, and the reason. The server names no event.
    fn invalid(&self) -> Option<(u64, String)> {
        let why = |event: &Event| check(event.clone(), self.record_limits).err();
        self.lines.iter().find_map(|(line, event)| Some((*line, why(event)?)))
    }
}

/// Fails if no append accepts the event, which names its stream.
pub(crate) fn check(event: Event, record_limits: bool) -> Result<(), String> {
    let request = AppendRequest { events: vec![event], record_limits, ..Default::default() };
    validate(&Op::Append(request)).map_err(|refusal| refusal.message)
}

/// Whether smaller batches may succeed, because a node has a lower limit than the default.
pub(crate) fn is_too_large(error: &quorate_client::Error) -> bool {
    error.reason() == Some(Reason::TooLarge) && error.fact("exceeded") != Some("condition")
}

fn appended_before(line: u64) -> String {
    match line {
        1 => "nothing was appended".to_owned(),
        _ => format!("all lines before line {line} were appended"),
    }
}

/// A batch that is being filled.
#[derive(Debug, Default)]
struct Filling {
    events: Vec<(u64, Event)>,
    bytes: usize,
    tags: usize,
    streams: BTreeSet<String>,
}

impl Filling {
    /// Whether the event fits. The first one always does, so that the server validates it.
    fn fits(&self, event: &Event) -> bool {
        self.events.is_empty()
            || (self.bytes + event.encoded_len() <= APPEND_BYTES_MAX
                && self.tags + event.tags.len() <= APPEND_TAGS_MAX
                && (self.streams.len() < STREAMS_MAX || self.streams.contains(&event.stream)))
    }

    fn push(&mut self, line: u64, event: Event) {
        self.bytes += event.encoded_len();
        self.tags += event.tags.len();
        self.streams.insert(event.stream.clone());
        self.events.push((line, event));
    }

    fn take(&mut self) -> Option<Batch> {
        let Self { events, .. } = std::mem::take(self);
        (!events.is_empty()).then_some(Batch { lines: events, record_limits: false })
    }
}

/// Turns lines into events, each of which names its stream.
pub(crate) trait Parser {
    /// Whether all events before a malformed line are appended, or only the earlier batches.
    const CONTINUES_AT_ERROR: bool = false;

    /// Takes a line with its end, which only the last one lacks. Returns the event that it completes.
    fn line(&mut self, line: &str) -> Result<Option<Event>, String>;

    /// Whether the next line continues the last one.
    fn is_within_row(&self) -> bool {
        false
    }

    /// Whether a row that was cut off can look complete, so that only its line end proves it.
    fn needs_line_end(&self) -> bool {
        false
    }
}

impl<F: Fn(&str) -> Result<Event, String>> Parser for F {
    fn line(&mut self, line: &str) -> Result<Option<Event>, String> {
        content(line).map(&*self).transpose()
    }
}

/// A line of JSON without the space around it; `None` if it is blank.
pub(crate) fn content(line: &str) -> Option<&str> {
    // Files that were joined have the mark in the middle.
    Some(line.trim_start_matches(BYTE_ORDER_MARK).trim()).filter(|text| !text.is_empty())
}

/// The batches of an input.
#[derive(Debug)]
pub(crate) struct Batches<P> {
    input: BufReader<File>,
    name: String,
    parse: P,
    /// The size of a regular file, in bytes.
    size: Option<u64>,
    /// Whether a pause of the input ends a batch.
    ends_at_pause: bool,
    is_conditional: bool,
    is_at_end: bool,
    /// The error that follows the last batch.
    error: Option<Error>,
    /// The part of the next line that has arrived.
    line: Vec<u8>,
    lines_read: u64,
    /// The line in which the current event begins.
    first_line: u64,
    has_events: bool,
    bytes_read: u64,
    filling: Filling,
}

impl<P: Parser> Batches<P> {
    /// With `is_conditional`, a batch waits for the end of a pipe too: the lines depend on one
    /// decision, and must not be separated by chance.
    pub(crate) fn open(input: &Input, is_conditional: bool, parse: P) -> Result<Self, Error> {
        let failed = |error: io::Error| Error::failed(format!("{input}: {error}"));
        let file = input.open().map_err(failed)?;
        let found = file.metadata().map_err(failed)?;
        Ok(Self {
            input: BufReader::with_capacity(READ_BYTES, File::from_std(file)),
            name: input.to_string(),
            parse,
            size: found.is_file().then_some(found.len()),
            ends_at_pause: !found.is_file() && !is_conditional,
            is_conditional,
            is_at_end: false,
            error: None,
            line: Vec::new(),
            lines_read: 0,
            first_line: 1,
            has_events: false,
            bytes_read: 0,
            filling: Filling::default(),
        })
    }

    /// How much of a regular file was read, in percent.
    pub(crate) fn percent(&self) -> Option<u64> {
        self.size.and_then(|size| (self.bytes_read.min(size) * 100).checked_div(size))
    }

    /// The next batch; `None` at the end of the input. An error presumes that the earlier
    /// batches were appended.
    pub(crate) async fn next(&mut self) -> Result<Option<Batch>, Error> {
        if let Some(error) = self.error.take() {
            return Err(error);
        }
        let mut since = Instant::now();
        while !self.is_at_end && self.filling.events.len() < EVENTS_MAX {
            let is_empty = self.filling.events.is_empty();
            let read = if is_empty || !self.ends_at_pause {
                self.read_line().await
            } else {
                let deadline = (Instant::now() + PAUSE).min(since + WAIT_MAX);
                let Ok(read) = timeout_at(deadline, self.read_line()).await else { break };
                read
            };
            self.lines_read += 1;
            if !self.parse.is_within_row() {
                self.first_line = self.lines_read;
            }
            let read = read.map_err(|error| format!("cannot read {}: {error}", self.name));
            let event = match read.and_then(|()| self.parse_line()) {
                Ok(Some(event)) => event,
                Ok(None) => continue,
                Err(why) => return self.end_at_error(&why),
            };
            self.has_events = true;
            if is_empty {
                since = Instant::now();
            }
            let full = if self.filling.fits(&event) { None } else { self.filling.take() };
            self.filling.push(self.first_line, event);
            if full.is_some() {
                return Ok(full);
            }
        }
        Ok(self.filling.take())
    }

    /// The events before a malformed line if they are appended, else its error.
    fn end_at_error(&mut self, why: &str) -> Result<Option<Batch>, Error> {
        let is_appended = P::CONTINUES_AT_ERROR && !self.is_conditional;
        let good = if is_appended { self.filling.take() } else { None };
        let first = self.filling.events.first().map_or(self.first_line, |(line, _)| *line);
        let hint = appended_before(if self.has_events { first } else { 1 });
        let error = Error::with_hint(format!("line {}: {why}", self.first_line), hint);
        if good.is_none() {
            return Err(error);
        }
        self.error = Some(error);
        Ok(good)
    }

    /// Completes `line`. Cancel-safe: what has arrived stays there.
    async fn read_line(&mut self) -> io::Result<()> {
        let left = (LINE_BYTES_MAX + 1).saturating_sub(self.line.len());
        (&mut self.input).take(left as u64).read_until(b'\n', &mut self.line).await?;
        self.is_at_end = !self.line.ends_with(b"\n");
        Ok(())
    }

    /// Consumes `line`; `None` if it completes no event.
    fn parse_line(&mut self) -> Result<Option<Event>, String> {
        let line = std::mem::take(&mut self.line);
        self.bytes_read += line.len() as u64;
        if line.len() > LINE_BYTES_MAX {
            return Err(format!("it has more than {LINE_BYTES_MAX} bytes"));
        }
        let event = self.parse.line(std::str::from_utf8(&line).map_err(|_| "it is not UTF-8")?)?;
        if event.is_some() && self.is_at_end && self.parse.needs_line_end() {
            let doubt = "the last row has no line end, so it may be cut off";
            if self.size.is_none() {
                return Err(format!("{doubt}; if it is complete, add one, as `| awk 1` does"));
            }
            say(&format!("warning: line {}: {doubt}; loading it as it is", self.first_line));
        }
        Ok(event)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cli::output::lines;

    async fn batches(text: &str) -> Result<Vec<Batch>, Error> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let parse = |line: &str| lines::parse(line, "");
        let mut batches = Batches::open(&file.path().into(), false, parse)?;
        let mut all = Vec::new();
        while let Some(batch) = batches.next().await? {
            all.push(batch);
        }
        Ok(all)
    }

    #[tokio::test]
    async fn each_batch_is_the_largest_that_the_server_accepts() {
        let is_valid =
            |events| validate(&Op::Append(AppendRequest { events, ..Default::default() })).is_ok();
        for (count, streams, tags, bytes) in [
            (2_001, 1, 0, 0),
            (450, 450, 0, 0),
            (900, 101, 0, 0),
            (600, 1, 32, 0),
            (9, 1, 0, (1 << 20) - 2),
            (1_100, 100, 8, 4_100),
        ] {
            let line = |n: usize| {
                let tags = Vec::from_iter((0..tags).map(|tag: usize| tag.to_string()));
                let (stream, data) = (format!("s{}", n % streams), "x".repeat(bytes));
                json!({"stream": stream, "type": n.to_string(), "tags": tags, "data": data})
                    .to_string()
            };
            let all = batches(&Vec::from_iter((0..count).map(line)).join("\n")).await.unwrap();
            assert!(all.len() > 1 && all.iter().all(|batch| is_valid(batch.events())), "{count}");
            for pair in all.windows(2) {
                assert!(!is_valid([&pair[0].events()[..], &pair[1].events()[..1]].concat()));
            }
            let types = all.iter().flat_map(Batch::events).map(|event| event.r#type);
            assert!(types.eq((0..count).map(|n| n.to_string())), "all events are there in order");
        }
    }

    #[tokio::test]
    async fn an_error_names_its_line_and_the_lines_that_were_appended() {
        let good = "{\"stream\":\"s\",\"type\":\"A\"}\r\n";
        let long = " ".repeat(LINE_BYTES_MAX + 1);
        for (before, bad, hint) in [
            (1, "{\"type\":}", "nothing was appended"),
            (1_000, "[]", "all lines before line 1001 were appended"),
            (1_500, &long, "all lines before line 1001 were appended"),
        ] {
            let error =
                batches(&format!("{}{bad}\n{good}", good.repeat(before))).await.unwrap_err();
            assert!(error.to_string().starts_with(&format!("line {}: ", before + 1)), "{error}");
            assert_eq!(error.hint().unwrap(), hint);
        }
    }
}
