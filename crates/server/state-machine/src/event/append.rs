//! Event streams: each append adds all its events or none, in one global order without gaps.
//!
//! Event ids are checked before the conditions: a retry gets the first answer even if the streams
//! have grown since. Events are not part of the revision history, and nothing here uses a revision.
//! The rows are in `stream.rs`, the index of types and tags in `index.rs`; `retention.rs` removes
//! old events.

use std::collections::BTreeSet;

use bytes::Bytes;
use uuid::Uuid;

use crate::{
    apply::{
        command::{Command, client_request},
        outcome::{Decision, invalid},
    },
    cluster,
    event::{
        conditions::{self, check_expectation},
        index, retention,
        start::check_time,
        stream::{
            Labels, StreamRow, VersionRow, check_writable, event_key, id_key, load_event,
            load_version, read_number, stream_key, version_key,
        },
    },
    kv::{check_held_lock, check_lock},
    limits::{TAG_BYTES_MAX, check_metadata, check_size, check_text, too_many},
    rows::write_buffer::{self, WriteBuffer},
};
use quorate_proto::{
    command::v1::{Origin, Outcome, Reason, Refusal},
    event::v1::{
        AppendRequest, AppendResponse, AppendedStream, Event, RecordedEvent, append_request,
        stream_check,
    },
    refusal,
};
use quorate_store::StoreError;
use quorate_types::{Planted, planted};

/// The longest type or media type of an event, in bytes.
const TYPE_BYTES_MAX: usize = 256;
/// The most data of one event, in bytes.
pub const DATA_BYTES_MAX: usize = 1024 * 1024;
/// The longest key of an event, in bytes.
const EVENT_KEY_BYTES_MAX: usize = 1024;
/// The most labels of one event.
const TAGS_MAX: usize = 32;
/// The most headers of one event.
const HEADERS_MAX: usize = 64;
/// The largest size of these headers, names and values together, in bytes.
const HEADERS_BYTES_MAX: usize = 16 * 1024;
/// The most events of one append.
pub const EVENTS_MAX: usize = 1_000;
/// The most labels of all events of one append: each is a row.
pub const APPEND_TAGS_MAX: usize = 8_000;
/// The most streams that one append changes, and the most that it checks.
pub const STREAMS_MAX: usize = 100;
/// The largest encoded size of the events of one append, in bytes.
pub const APPEND_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Appends events to streams, or repeats the answer if they are already there.
impl Command for AppendRequest {
    client_request!(Append, needs_space: true, subject: stream);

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
            if let Some(id) = check_event(event)?
                && !ids.insert((stream_of(self, event), id))
            {
                return Err(invalid(format!("the event id {id} is given twice in one request")));
            }
        }
        Ok(())
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Decision<Option<Outcome>> {
        Ok(append(buffer, self)?.map(|response| Some(response.into())))
    }
}

/// Carries out a checked request, for its command or as a part of a transaction.
pub(crate) fn append(
    buffer: &mut WriteBuffer<'_>,
    request: &AppendRequest,
) -> Decision<AppendResponse> {
    let mut targets = Vec::with_capacity(1);
    for name in streams(request) {
        let row = buffer.load::<StreamRow>(&stream_key(name))?.unwrap_or_default();
        targets.push(Target { name, first: row.version + 1, row, count: 0 });
    }
    match answer_known(buffer, request, &targets)? {
        Ok(None) => {}
        Ok(Some(answer)) => return Ok(Ok(answer)),
        Err(refusal) => return Ok(Err(refusal)),
    }
    if let Err(refusal) = check_lock(buffer, request.require_lock.as_ref())? {
        return Ok(Err(refusal));
    }
    let known = |name: &str| targets.iter().find(|target| target.name == name);
    let known = |name: &str| known(name).map(|target| &target.row);
    if let Err(refusal) = conditions::hold(buffer, request, known)? {
        return Ok(Err(refusal));
    }
    let first_position = buffer.head.position.next().value();
    let salt = cluster::salt(buffer)?;
    for (n, event) in (0_u64..).zip(&request.events) {
        if planted(Planted::SecondStreamLost) && !event.stream.is_empty() {
            continue;
        }
        let id = Uuid::try_parse(&event.id).unwrap_or_else(|_| choose_id(buffer, salt, n));
        let name = stream_of(request, event);
        let target = targets.iter_mut().find(|target| target.name == name);
        record(buffer, target.expect("each event's stream was loaded"), id, event);
    }
    let last_position = buffer.head.position.value();
    let runs = targets.iter().map(|target| (target.name, target.first, target.row.version));
    let response = respond(runs, first_position, last_position, false);
    let streams = targets.len();
    for Target { name, row, count, .. } in targets {
        retention::appended(buffer, name, row, count, streams)?;
    }
    Ok(Ok(response))
}

/// Appends an event of the state machine itself, which no command has.
pub(crate) fn append_own(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    event: &Event,
) -> Result<(), StoreError> {
    let row = buffer.load::<StreamRow>(&stream_key(name))?.unwrap_or_default();
    let mut target = Target { name, first: row.version + 1, row, count: 0 };
    let id = choose_id(buffer, cluster::salt(buffer)?, target.first);
    record(buffer, &mut target, id, event);
    retention::appended(buffer, name, target.row, 1, STREAMS_MAX)
}

/// A stream that an append changes.
struct Target<'a> {
    name: &'a str,
    row: StreamRow,
    /// The version of the first event that is appended.
    first: u64,
    /// How many events were appended.
    count: usize,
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

/// The answer for runs of events: each with its stream and its first and last version.
fn respond<'a>(
    runs: impl Iterator<Item = (&'a str, u64, u64)>,
    first_position: u64,
    last_position: u64,
    duplicate: bool,
) -> AppendResponse {
    let mut streams: Vec<AppendedStream> = runs
        .map(|(stream, first_version, last_version)| AppendedStream {
            stream: stream.to_owned(),
            first_version,
            last_version,
        })
        .collect();
    let AppendedStream { stream, first_version, last_version } = streams[0].clone();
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

/// Checks one event and parses its id, if it has one.
fn check_event(event: &Event) -> Result<Option<Uuid>, Refusal> {
    check_text("type", &event.r#type, 1, TYPE_BYTES_MAX)?;
    check_text("content_type", &event.content_type, 0, TYPE_BYTES_MAX)?;
    check_metadata(&event.metadata)?;
    check_size("`data`", event.data.as_ref().map_or(0, Bytes::len), DATA_BYTES_MAX)?;
    check_size("`key`", event.key.len(), EVENT_KEY_BYTES_MAX)?;
    if event.tags.len() > TAGS_MAX {
        return Err(too_many("`tags`", event.tags.len(), TAGS_MAX));
    }
    for tag in &event.tags {
        check_text("tags", tag, 1, TAG_BYTES_MAX)?;
    }
    if event.headers.len() > HEADERS_MAX {
        return Err(too_many("`headers`", event.headers.len(), HEADERS_MAX));
    }
    for header in &event.headers {
        check_text("headers.name", &header.name, 1, TAG_BYTES_MAX)?;
    }
    let bytes = event.headers.iter().map(|header| header.name.len() + header.value.len()).sum();
    check_size("`headers`", bytes, HEADERS_BYTES_MAX)?;
    check_time("event_time", event.event_time)?;
    if event.id.is_empty() {
        return Ok(None);
    }
    let id = Uuid::try_parse(&event.id).map_err(|_| {
        let message = format!("the event id \"{}\" is not a UUID", event.id.escape_debug());
        invalid(message)
    })?;
    Ok(Some(id))
}

/// Stores an event with its indexes.
fn record(buffer: &mut WriteBuffer<'_>, target: &mut Target<'_>, id: Uuid, event: &Event) {
    let Target { name, row: stream, count, .. } = target;
    if !stream.exists() {
        (stream.create_time_ms, stream.deleted) = (buffer.time_of_day().as_millis(), false);
    }
    let position = buffer.head.position.next();
    buffer.head.position = position;
    *count += 1;
    stream.version += 1;
    stream.last_position = position.value();
    let recorded = RecordedEvent {
        stream: (*name).to_owned(),
        version: stream.version,
        position: position.value(),
        id: id.to_string(),
        r#type: event.r#type.clone(),
        data: event.data.clone(),
        metadata: event.metadata.clone(),
        tags: event.tags.clone(),
        record_time: Some(buffer.time_of_day().to_timestamp()),
        content_type: event.content_type.clone(),
        key: event.key.clone(),
        headers: event.headers.clone(),
        event_time: event.event_time,
    };
    let row = Bytes::from(prost::Message::encode_to_vec(&recorded));
    stream.bytes_end += row.len() as u64;
    buffer.put(event_key(position), row);
    let labels = Labels { kind: event.r#type.clone(), tags: event.tags.clone() };
    index::add(buffer, &labels, position);
    let bytes_end = stream.bytes_end;
    let version = VersionRow { position, bytes_end, time: buffer.now, id, labels };
    buffer.put(version_key(name, stream.version), version.encode());
    buffer.put(id_key(name, id), number(stream.version));
    buffer.applied.events.push(recorded);
}

/// The answer if ids of the request are already in its streams: the first answer if all of them are
/// there, as one run in each stream, and a refusal if the request is no retry. Ids of trimmed events
/// are forgotten.
fn answer_known(
    buffer: &WriteBuffer<'_>,
    request: &AppendRequest,
    targets: &[Target<'_>],
) -> Decision<Option<AppendResponse>> {
    let (mut runs, mut known) = (Vec::with_capacity(targets.len()), None);
    for Target { name, row, .. } in targets {
        let mut versions = Vec::with_capacity(request.events.len());
        for event in request.events.iter().filter(|event| stream_of(request, event) == *name) {
            let version = match Uuid::try_parse(&event.id) {
                Ok(id) => buffer.get(&id_key(name, id))?,
                Err(_) => None,
            };
            let version = version.as_deref().map(read_number).transpose()?;
            let version = version.filter(|&version| version > row.trimmed);
            known = known.or(version.map(|version| (*name, &event.id, version)));
            versions.push(version);
        }
        let follows = |first: &u64| (*first..).zip(&versions).all(|(due, at)| *at == Some(due));
        let last = |first| first + versions.len() as u64 - 1;
        runs.extend(versions[0].filter(follows).map(|first| (*name, first, last(first))));
    }
    let Some((stream, id, version)) = known else { return Ok(Ok(None)) };
    if runs.len() < targets.len() {
        return Ok(Err(id_exists(stream, id, version, "but not as part of these events")));
    }
    for &(name, first, _) in &runs {
        let events = request.events.iter().filter(|event| stream_of(request, event) == name);
        let expected = expected_version(request, name);
        for (version, event) in (first..).zip(events) {
            let why = if expected >= version {
                format!("and the expected version {expected} includes it")
            } else if let Some(field) = difference(buffer, name, version, event)? {
                format!("and its `{field}` differs")
            } else {
                continue;
            };
            return Ok(Err(id_exists(name, &event.id, version, &why)));
        }
    }
    let (mut first_position, mut last_position) = (u64::MAX, 0);
    for (name, first, last) in &runs {
        first_position = first_position.min(load_version(buffer, name, *first)?.position.value());
        last_position = last_position.max(load_version(buffer, name, *last)?.position.value());
    }
    Ok(Ok(Some(respond(runs.into_iter(), first_position, last_position, true))))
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
    match request.checks.iter().find(|check| check.stream == stream).and_then(|it| it.expected) {
        Some(stream_check::Expected::ExpectedVersion(version)) => version,
        _ => 0,
    }
}

/// The first field in which an event differs from a recorded one. Metadata, headers and the event
/// time are not compared, because a retry may have another trace or clock.
fn difference(
    buffer: &WriteBuffer<'_>,
    stream: &str,
    version: u64,
    event: &Event,
) -> Result<Option<&'static str>, StoreError> {
    let position = load_version(buffer, stream, version)?.position;
    let recorded: RecordedEvent = write_buffer::decode(load_event(buffer, position)?)?;
    let fields = [
        ("type", recorded.r#type == event.r#type),
        ("data", recorded.data == event.data),
        ("content_type", recorded.content_type == event.content_type),
        ("key", recorded.key == event.key),
        ("tags", BTreeSet::from_iter(&recorded.tags) == BTreeSet::from_iter(&event.tags)),
    ];
    Ok(fields.into_iter().find(|(_, is_equal)| !is_equal).map(|(field, _)| field))
}

/// Generates an id that is the same on every node and unique in the cluster: log time, the event's
/// number in its entry, and the entry's index, shifted by the cluster's salt so that clusters
/// differ. It has the form of RFC 9562, version 8.
fn choose_id(buffer: &WriteBuffer<'_>, salt: u64, n: u64) -> Uuid {
    let time = u128::from(buffer.now.as_millis() & 0xffff_ffff_ffff);
    let entry = u128::from(buffer.index.value().wrapping_add(salt) & 0x3fff_ffff_ffff_ffff);
    let id = time << 80 | 0x8 << 76 | u128::from(n & 0xfff) << 64 | 0b10 << 62 | entry;
    Uuid::from_u128(id)
}

fn number(value: u64) -> Bytes {
    Bytes::copy_from_slice(&value.to_be_bytes())
}

#[cfg(test)]
mod tests;
