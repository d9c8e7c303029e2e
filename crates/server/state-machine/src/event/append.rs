//! Event streams: each append adds all its events or none, in one global order without gaps.
//!
//! Event ids are checked before the conditions: a retry gets the first response even if the streams
//! have grown since. Events are not part of the revision history, and nothing here uses a revision.
//! `write.rs` stores the events, and `retention.rs` removes old ones.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message as _;
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{
    core::{
        Command, Disk, Error, Mention, Policy, Precheck, QuotaCheck, Rate, Record, Require,
        Requirement, Requires, Retry, WriteBuffer, done, invalid,
        limits::{TAG_BYTES_MAX, check_metadata, check_size, check_text, too_many},
        miscounted,
        rows::block::body_bytes,
    },
    event::{
        conditions::{self, check_expectation},
        filter::require_events,
        retention,
        span::{find_id, span_at},
        start::check_time,
        stream::{Lookup, StreamRow, check_not_beside_topic, check_writable, load_stream},
        write,
    },
    kv::{check_held_lock, check_lock},
};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::{Origin, Outcome, Reason, Refusal, command::Op, outcome::Result as Answer},
    event::v1::{
        AppendRequest, AppendResponse, AppendedStream, Event, Header, RecordedEvent,
        append_request, stream_check,
    },
    refusal,
};
use quorate_store::StoreError;
use quorate_types::plant;

/// The longest type or media type of an event, in bytes.
pub const TYPE_BYTES_MAX: usize = 256;
/// The most data of one event, in bytes.
pub const DATA_BYTES_MAX: usize = 1024 * 1024;
/// The largest record of Kafka's clients, in bytes. An event is alone in a response if it is large, so
/// this keeps each response below the 4 MiB that gRPC's clients accept by default.
pub(crate) const RECORD_BYTES_MAX: usize = 3 << 20;
/// The longest key of an event, in bytes.
pub const EVENT_KEY_BYTES_MAX: usize = 16 * 1024;
/// The maximum number of labels of one event.
const TAGS_MAX: usize = 32;
/// The maximum number of headers of one event.
const HEADERS_MAX: usize = 256;
/// The largest size of these headers, names and values together, in bytes.
const HEADERS_BYTES_MAX: usize = 64 * 1024;
/// The maximum number of events of one append.
pub const EVENTS_MAX: usize = 1_000;
/// The maximum number of labels of all events of one append: each is a row.
pub const APPEND_TAGS_MAX: usize = 8_000;
/// The maximum number of streams that one append changes, and the most that it checks.
pub const STREAMS_MAX: usize = 100;
/// The largest encoded size of the events of one append, in bytes.
pub const APPEND_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Appends events to streams, or repeats the response if the events are already stored.
impl Command for AppendRequest {
    fn policy(&self) -> Policy<'_> {
        fn names_stream(answer: &Answer, name: &str) -> bool {
            let Answer::Append(response) = answer else { return false };
            append_names(response, name)
        }
        Policy {
            subject: self.stream.as_bytes(),
            retry: Retry::ByClient(&self.request_id),
            disk: Disk::AddsEvents,
            rate: Rate::Counted,
            quota: QuotaCheck::Enforced,
            precheck: Precheck::None,
            streams: &[Mention::Outcome(names_stream)],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        let Self {
            stream,
            events: all,
            expected,
            request_id: _,
            checks,
            condition,
            require_lock,
            record_limits: _,
        } = self;
        let mut is_appended = false;
        for event in all {
            let is_own = event.stream.is_empty();
            plant!(EventStreamNotAuthorized => let is_own = true);
            let target = if is_own { stream } else { &event.stream };
            is_appended |= target == stream;
            require(Requirement::write(Kind::Stream, target));
        }
        // The response shows the version of a stream to its writer anyway.
        if expected.is_some() && !is_appended {
            require(Requirement::read(Kind::Stream, stream));
        }
        checks.iter().for_each(|check| require(Requirement::read(Kind::Stream, &check.stream)));
        condition.iter().for_each(|condition| require_events("", &condition.none_match, require));
        require_lock.iter().for_each(|lock| lock.requires(require));
    }

    fn may_audit(&self) -> bool {
        false
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    /// Hashes the events one by one, because a copy of the request would allocate for each of them.
    fn fingerprint(&self) -> u64 {
        let mut bytes =
            Vec::with_capacity(self.events.first().map_or(0, Event::encoded_len).max(256));
        let rest = Self {
            stream: self.stream.clone(),
            expected: self.expected,
            checks: self.checks.clone(),
            condition: self.condition.clone(),
            require_lock: self.require_lock.clone(),
            record_limits: self.record_limits,
            events: Vec::new(),
            request_id: String::new(),
        };
        Op::Append(rest).encode(&mut bytes);
        self.events.iter().fold(xxh3_64_with_seed(&bytes, 0), |hash, event| {
            bytes.clear();
            event.encode(&mut bytes).expect("a vector grows");
            xxh3_64_with_seed(&bytes, hash)
        })
    }

    fn check(&self) -> Result<(), Refusal> {
        let count = self.events.len();
        if count == 0 {
            return Err(invalid("`events` is empty; append at least one"));
        }
        if count > EVENTS_MAX {
            return Err(too_many("`events`", count, EVENTS_MAX));
        }
        let named = self.events.iter().all(|event| !event.stream.is_empty());
        if !named || self.expected.is_some() || !self.stream.is_empty() {
            check_writable(&self.stream)?;
        }
        let streams = streams(self);
        if streams.len() > STREAMS_MAX {
            return Err(too_many("`events`: the streams", streams.len(), STREAMS_MAX));
        }
        streams.into_iter().try_for_each(check_writable)?;
        let bytes: usize = self.events.iter().map(prost::Message::encoded_len).sum();
        check_size("`events`", bytes, APPEND_BYTES_MAX)?;
        let tags = self.events.iter().map(|event| event.tags.len()).sum();
        if tags > APPEND_TAGS_MAX {
            return Err(too_many("`events`: the tags", tags, APPEND_TAGS_MAX));
        }
        check_expectation(self.expected)?;
        if self.checks.len() > STREAMS_MAX {
            return Err(too_many("`checks`", self.checks.len(), STREAMS_MAX));
        }
        conditions::check(self)?;
        check_held_lock(self.require_lock.as_ref())?;
        let mut ids = BTreeSet::new();
        for event in &self.events {
            if let Some(id) = check_event(event, self.record_limits)?
                && !ids.insert((id, stream_of(self, event)))
            {
                return Err(invalid(format!("the event id {id} is given twice in one request")));
            }
        }
        Ok(())
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        done(append(buffer, self)?)
    }
}

/// Executes a checked request, for its command or as a part of a transaction.
pub(crate) fn append(
    buffer: &mut WriteBuffer<'_>,
    request: &AppendRequest,
) -> Result<AppendResponse, Error> {
    let mut targets = Vec::with_capacity(1);
    for name in streams(request) {
        let row = load_stream(buffer, name)?;
        row.check_not_erasing(name)?;
        check_not_beside_topic(buffer, name, &row)?;
        targets.push(Target { name, first: row.version + 1, row });
    }
    if let Some(answer) = deduplicate(buffer, request, &targets)? {
        return Ok(answer);
    }
    check_lock(buffer, request.require_lock.as_ref())?;
    let known = |name: &str| targets.iter().find(|target| target.name == name);
    let known = |name: &str| known(name).map(|target| &target.row);
    conditions::hold(buffer, request, known)?;
    let first_position = buffer.head.position.next().value();
    for events in request.events.chunk_by(|a, b| a.stream == b.stream) {
        plant!(SecondStreamLost if !events[0].stream.is_empty() => continue);
        let name = stream_of(request, &events[0]);
        let target = targets.iter_mut().find(|target| target.name == name);
        let row = &mut target.expect("each event's stream was loaded").row;
        write::append(buffer, name, row, events, "")?;
    }
    let last_position = buffer.head.position.value();
    let runs = targets.iter().map(|target| Run {
        stream: target.name,
        first_version: target.first,
        last_version: target.row.version,
    });
    let response = respond(runs, first_position, last_position, false);
    let streams = targets.len();
    for Target { name, mut row, first } in targets {
        let count = row.version + 1 - first;
        retention::appended(buffer, name, &mut row, count, streams)?;
    }
    Ok(response)
}

/// Appends an event of the state machine itself, which no command contains, and returns its size. If
/// it `is_exempt`, the stream's limits of count and bytes ignore it.
pub(crate) fn append_own(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    event: &Event,
    is_exempt: bool,
) -> Result<u64, StoreError> {
    let mut row = load_stream(buffer, name)?;
    let before = row.bytes_end;
    write::append(buffer, name, &mut row, core::slice::from_ref(event), "")?;
    let bytes = row.bytes_end - before;
    if is_exempt {
        row.exempt_count += 1;
        row.exempt_bytes += bytes;
    }
    // Counting as one of many streams leaves this event the smallest share of a command's sweep.
    retention::appended(buffer, name, &mut row, 1, STREAMS_MAX)?;
    Ok(bytes)
}

/// Appends events without ids that were checked to one stream, and returns its row. An
/// event without a type has `default_type`.
pub(crate) fn append_batch(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    events: &[Event],
    default_type: &str,
) -> Result<StreamRow, StoreError> {
    let mut row = load_stream(buffer, name)?;
    write::append(buffer, name, &mut row, events, default_type)?;
    retention::appended(buffer, name, &mut row, events.len() as u64, 1)?;
    Ok(row)
}

/// A stream that an append changes.
struct Target<'a> {
    name: &'a str,
    row: StreamRow,
    /// The version of the first event that is appended.
    first: u64,
}

/// The consecutive versions that the events of one append have in one stream.
struct Run<'a> {
    stream: &'a str,
    first_version: u64,
    last_version: u64,
}

/// The stream of an event.
fn stream_of<'a>(request: &'a AppendRequest, event: &'a Event) -> &'a str {
    if event.stream.is_empty() { &request.stream } else { &event.stream }
}

/// The streams that a request appends to, in the order of their first events.
fn streams(request: &AppendRequest) -> Vec<&str> {
    let mut names = Vec::with_capacity(1);
    for event in &request.events {
        let name = stream_of(request, event);
        if !names.contains(&name) {
            names.push(name);
            if names.len() > STREAMS_MAX {
                break;
            }
        }
    }
    names
}

/// The response to an append, which has one run for each of its streams.
fn respond<'a>(
    runs: impl Iterator<Item = Run<'a>>,
    first_position: u64,
    last_position: u64,
    duplicate: bool,
) -> AppendResponse {
    let mut streams: Vec<AppendedStream> = runs
        .map(|Run { stream, first_version, last_version }| AppendedStream {
            stream: stream.to_owned(),
            first_version,
            last_version,
        })
        .collect();
    let AppendedStream { stream, first_version, last_version } = streams[0].clone();
    // The other fields describe the first stream, so the list is only for several.
    if streams.len() == 1 {
        streams.clear();
    }
    AppendResponse {
        stream,
        first_version,
        last_version,
        first_position,
        last_position,
        duplicate,
        streams,
    }
}

/// Checks the types, the metadata and the time of one event.
pub(crate) fn check_description(event: &Event) -> Result<(), Refusal> {
    check_text("type", &event.r#type, 0, TYPE_BYTES_MAX)?;
    check_text("content_type", &event.content_type, 0, TYPE_BYTES_MAX)?;
    check_metadata(&event.metadata)?;
    check_time("event_time", event.event_time)
}

/// Checks one event, except for its id, its stream and that it has a type.
pub(crate) fn check_content(event: &Event) -> Result<(), Refusal> {
    check_description(event)?;
    check_size("`data`", event.data.as_ref().map_or(0, Bytes::len), DATA_BYTES_MAX)?;
    check_size("`key`", event.key.as_ref().map_or(0, Bytes::len), EVENT_KEY_BYTES_MAX)?;
    check_tags(event)?;
    if event.headers.len() > HEADERS_MAX {
        return Err(too_many("`headers`", event.headers.len(), HEADERS_MAX));
    }
    for header in &event.headers {
        check_text("headers.name", &header.name, 0, TAG_BYTES_MAX)?;
    }
    let size = |Header { name, value }: &Header| name.len() + value.as_ref().map_or(0, Bytes::len);
    check_size("`headers`", event.headers.iter().map(size).sum(), HEADERS_BYTES_MAX)
}

fn check_tags(event: &Event) -> Result<(), Refusal> {
    if event.tags.len() > TAGS_MAX {
        return Err(too_many("`tags`", event.tags.len(), TAGS_MAX));
    }
    event.tags.iter().try_for_each(|tag| check_text("tags", tag, 1, TAG_BYTES_MAX))
}

/// Like [`check_content`], for an append with `record_limits`.
fn check_copy(event: &Event) -> Result<(), Refusal> {
    check_description(event)?;
    check_tags(event)?;
    check_size("an event, with its key and headers,", body_bytes(event), RECORD_BYTES_MAX)
}

/// Whether only an append with `record_limits` accepts the content of this event.
#[must_use]
pub fn needs_record_limits(event: &Event) -> bool {
    check_content(event).is_err() && check_copy(event).is_ok()
}

/// Checks one event and parses its id, if it has one.
fn check_event(event: &Event, record_limits: bool) -> Result<Option<Uuid>, Refusal> {
    check_text("type", &event.r#type, 1, TYPE_BYTES_MAX)?;
    if record_limits { check_copy(event) } else { check_content(event) }?;
    if event.id.is_empty() {
        return Ok(None);
    }
    let id = Uuid::try_parse(&event.id).map_err(|_| {
        let message = format!("the event id \"{}\" is not a UUID", event.id.escape_debug());
        invalid(message)
    })?;
    Ok(Some(id))
}

/// Deduplicates an append by its event ids. Returns the original response if all ids are stored, as
/// one run in each stream, and a refusal if only some are. Ids of trimmed events are forgotten.
fn deduplicate(
    buffer: &WriteBuffer<'_>,
    request: &AppendRequest,
    targets: &[Target<'_>],
) -> Result<Option<AppendResponse>, Error> {
    if request.events.iter().all(|event| event.id.is_empty()) {
        return Ok(None);
    }
    let mut runs = Vec::new();
    let mut known = None;
    for Target { name, row, .. } in targets {
        let mut versions = Vec::with_capacity(request.events.len());
        for event in request.events.iter().filter(|event| stream_of(request, event) == *name) {
            let version = match Uuid::try_parse(&event.id) {
                Ok(id) => find_id(buffer, row, id)?,
                Err(_) => None,
            };
            known = known.or(version.map(|version| (*name, &event.id, version)));
            versions.push(version);
        }
        let follows = |first: &u64| (*first..).zip(&versions).all(|(due, at)| *at == Some(due));
        if let Some(first_version) = versions[0].filter(follows) {
            let last_version = first_version + versions.len() as u64 - 1;
            runs.push(Run { stream: name, first_version, last_version });
        }
    }
    let Some((stream, id, version)) = known else { return Ok(None) };
    if runs.len() < targets.len() {
        return Err(id_exists(stream, id, version, "but not as part of these events").into());
    }
    original_response(buffer, request, targets, runs).map(Some)
}

/// The response to the first attempt of an append whose ids are stored as `runs`. Refuses a request
/// that only reuses those ids: its content differs, or its expected version includes them.
fn original_response(
    buffer: &WriteBuffer<'_>,
    request: &AppendRequest,
    targets: &[Target<'_>],
    runs: Vec<Run<'_>>,
) -> Result<AppendResponse, Error> {
    let mut first_position = u64::MAX;
    let mut last_position = 0;
    let mut lookup = Lookup::default();
    for (run, Target { row, .. }) in runs.iter().zip(targets) {
        let name = run.stream;
        let events = request.events.iter().filter(|event| stream_of(request, event) == name);
        let expected = expected_version(request, name);
        for (version, event) in (run.first_version..).zip(events) {
            let position = span_at(buffer, row, version)?.position_of(version);
            first_position = first_position.min(position);
            last_position = last_position.max(position);
            let recorded = lookup.stored(buffer, position)?.ok_or_else(|| miscounted("events"))?;
            let why = if expected >= version {
                format!("and the expected version {expected} includes it")
            } else if let Some(field) = difference(&recorded.decode()?, event) {
                format!("and its `{field}` differs")
            } else {
                continue;
            };
            return Err(id_exists(name, &event.id, version, &why).into());
        }
    }
    Ok(respond(runs.into_iter(), first_position, last_position, true))
}

fn id_exists(stream: &str, id: &str, version: u64, why: &str) -> Refusal {
    let message = format!(
        "event {id} is in stream \"{stream}\" already, {why}: give each new event a new id"
    );
    refusal(Reason::EventIdExists, message)
        .with("stream", stream)
        .with("event_id", id)
        .with("version", version)
}

/// The version that a request expects of a stream; 0 if it names none.
fn expected_version(request: &AppendRequest, stream: &str) -> u64 {
    if let Some(append_request::Expected::ExpectedVersion(version)) = request.expected
        && request.stream == stream
    {
        return version;
    }
    match request
        .checks
        .iter()
        .find(|check| check.stream == stream)
        .and_then(|check| check.expected)
    {
        Some(stream_check::Expected::ExpectedVersion(version)) => version,
        _ => 0,
    }
}

/// The first field in which an event differs from a recorded one. Metadata, headers and the event
/// time are not compared, because a retry may have another trace or clock.
fn difference(recorded: &RecordedEvent, event: &Event) -> Option<&'static str> {
    let fields = [
        ("type", recorded.r#type == event.r#type),
        ("data", recorded.redacted || recorded.data == event.data),
        ("content_type", recorded.content_type == event.content_type),
        ("key", recorded.key == event.key),
        ("tags", BTreeSet::from_iter(&recorded.tags) == BTreeSet::from_iter(&event.tags)),
    ];
    fields.into_iter().find(|(_, is_equal)| !is_equal).map(|(field, _)| field)
}

/// Whether a response names a stream.
pub(crate) fn append_names(response: &AppendResponse, name: &str) -> bool {
    response.stream == name || response.streams.iter().any(|part| part.stream == name)
}

#[cfg(test)]
mod tests;
