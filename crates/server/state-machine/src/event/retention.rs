//! Removes events from a stream: by its limits, by a trim, or all of them when it is deleted.
//!
//! Removal raises one number, which readers follow at once; versions and positions are never
//! reused. The rows of removed events are swept a few at a time, with appends to the stream and by
//! a timer. So no entry takes long, an idle cluster frees its disk too, and every node sweeps the
//! same rows. Age is measured in log time (rule 30).

use crate::{
    apply::{
        command::{CHECKED, Command, client_request, done},
        outcome::{Decision, invalid},
        timers::{AGE, SWEEP},
    },
    event::{
        conditions::{check_expectation, check_expected},
        index,
        limits::{LimitsRow, check_change, describe},
        stream::{
            StreamBounds, StreamRow, VersionRow, check_stream, check_writable, event_key,
            first_owing, id_key, load_version, owing_key, read_number, stream_key, version_key,
        },
    },
    group::{self, Readers},
    rows::{
        view::View,
        write_buffer::{self, WriteBuffer},
    },
    sql::inputs,
};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::{Origin, Outcome, Reason, Refusal},
    event::v1::{
        DeleteStreamRequest, DeleteStreamResponse, DescribeStreamRequest, DescribeStreamResponse,
        SetStreamLimitsRequest, SetStreamLimitsResponse, TrimStreamRequest, TrimStreamResponse,
        append_request, delete_stream_request, trim_stream_request::Before,
    },
    refusal,
};
use quorate_store::StoreError;
use quorate_types::{Duration, LogTime};

/// How many events a command sweeps. Twice the number of events that it appends is added, so that
/// the sweep is faster than any writer.
const SWEPT_PER_COMMAND: usize = 32;
/// How many events the timer sweeps.
const SWEPT_PER_TIMER: usize = 256;
/// The pause between two sweeps of the timer, in log time.
const SWEEP_INTERVAL: Duration = Duration::from_millis(10);
/// The interval between two checks of a stream's age, in log time. An event may stay this much
/// longer than its age limit.
const AGE_INTERVAL: Duration = Duration::from_secs(1);

impl Command for SetStreamLimitsRequest {
    client_request!(SetStreamLimits, needs_space: false, subject: stream);

    fn uses_reserve(&self) -> bool {
        true
    }

    fn check(&self) -> Result<(), Refusal> {
        check_stream(&self.stream)?;
        check_change(self.limits)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Decision<Option<Outcome>> {
        let name = &self.stream;
        let mut row = buffer.load::<StreamRow>(&stream_key(name))?.unwrap_or_default();
        let owed = row.owes();
        let own = LimitsRow::own(&row).changed(self.limits);
        (row.max_age_ms, row.max_count, row.max_bytes) =
            (own.max_age_ms, own.max_count, own.max_bytes);
        enforce(buffer, name, &mut row)?;
        let stream = Some(describe(buffer, name, &row)?);
        if row == StreamRow::default() {
            account(buffer, name, &row)?;
            buffer.delete(stream_key(name)); // It never was, and nothing is asked of it any more.
        } else {
            sweep_and_save(buffer, name, row, owed, SWEPT_PER_COMMAND)?;
        }
        done(SetStreamLimitsResponse { stream })
    }
}

impl Command for TrimStreamRequest {
    client_request!(TrimStream, needs_space: false, subject: stream);

    fn check(&self) -> Result<(), Refusal> {
        check_stream(&self.stream)?;
        match self.before {
            None => Err(invalid("set `before_version` or `before_position`: the first to keep")),
            Some(Before::BeforeVersion(0)) => Err(invalid("`before_version` is 0; the first is 1")),
            Some(Before::BeforePosition(0)) => {
                Err(invalid("`before_position` is 0; the first is 1"))
            }
            Some(_) => Ok(()),
        }
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Decision<Option<Outcome>> {
        let name = &self.stream;
        let Some(mut row) = existing(buffer, name)? else { return Ok(Err(not_found(name))) };
        let owed = row.owes();
        let (what, before, end) = match self.before {
            Some(Before::BeforeVersion(version)) => ("version", version, row.version),
            Some(Before::BeforePosition(position)) => {
                ("position", position, buffer.head.position.value())
            }
            None => unreachable!("{CHECKED}"),
        };
        if before > end.saturating_add(1) {
            let message = format!(
                "{what} {before} is after the next event of stream \"{name}\": the last {what} is {end}"
            );
            let refusal = refusal(Reason::FutureRevision, message).with("stream", name);
            return Ok(Err(refusal.with(&format!("last_{what}"), end)));
        }
        let to = match self.before {
            Some(Before::BeforePosition(position)) => {
                let before = |version: &VersionRow| version.position.value() < position;
                last_that(buffer, name, row.trimmed, row.version, before)?
            }
            _ => before - 1,
        };
        let trimmed_before = row.trimmed;
        trim_to(buffer, name, &mut row, to)?;
        let response = TrimStreamResponse {
            stream: name.clone(),
            first_version: row.trimmed + 1,
            trimmed_count: row.trimmed - trimmed_before,
        };
        sweep_and_save(buffer, name, row, owed, SWEPT_PER_COMMAND)?;
        done(response)
    }
}

impl Command for DeleteStreamRequest {
    client_request!(DeleteStream, needs_space: false, subject: stream);

    fn check(&self) -> Result<(), Refusal> {
        check_writable(&self.stream)?;
        check_expectation(expected(self))
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Decision<Option<Outcome>> {
        let name = &self.stream;
        let Some(mut row) = existing(buffer, name)? else { return Ok(Err(not_found(name))) };
        if let Err(refusal) = check_expected(name, expected(self), &row) {
            return Ok(Err(refusal));
        }
        let (owed, deleted_count) = (row.owes(), row.version - row.trimmed);
        let last = row.version;
        trim_to(buffer, name, &mut row, last)?;
        clear_age_timer(buffer, name, &mut row);
        (row.max_age_ms, row.max_count, row.max_bytes) = (0, 0, 0);
        row.deleted = true;
        sweep_and_save(buffer, name, row, owed, SWEPT_PER_COMMAND)?;
        done(DeleteStreamResponse { stream: name.clone(), last_version: last, deleted_count })
    }
}

/// The expectation of a deletion, as the one of an append.
fn expected(request: &DeleteStreamRequest) -> Option<append_request::Expected> {
    use delete_stream_request::Expected;
    request.expected.map(|expected| match expected {
        Expected::ExpectedVersion(version) => append_request::Expected::ExpectedVersion(version),
        Expected::ExpectedState(state) => append_request::Expected::ExpectedState(state),
    })
}

/// Enforces a stream's limits after an append of `count` events, and stores its row. The command
/// appends to so many `streams`, which share the work of the sweep.
pub(crate) fn appended(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    mut row: StreamRow,
    count: usize,
    streams: usize,
) -> Result<(), StoreError> {
    let owed = row.owes();
    let limits = LimitsRow::of(buffer, name, &row)?;
    let to = within_size(buffer, name, &row, limits)?;
    trim_to(buffer, name, &mut row, to)?;
    arm_age_timer(buffer, name, &mut row, limits)?;
    sweep_and_save(buffer, name, row, owed, SWEPT_PER_COMMAND / streams + 2 * count)
}

/// Enforces a stream's limits after they have changed.
fn enforce(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    row: &mut StreamRow,
) -> Result<(), StoreError> {
    let limits = LimitsRow::of(buffer, name, row)?;
    clear_age_timer(buffer, name, row);
    let to = within_size(buffer, name, row, limits)?.max(within_age(buffer, name, row, limits)?);
    trim_to(buffer, name, row, to)?;
    arm_age_timer(buffer, name, row, limits)
}

/// Enforces a stream's limits after the rule for one of its prefixes has changed. The timer of the
/// sweep deletes the rows.
pub(super) fn follow_rule(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    before: &StreamRow,
) -> Result<(), StoreError> {
    let mut row = before.clone();
    enforce(buffer, name, &mut row)?;
    if row == *before { Ok(()) } else { sweep_and_save(buffer, name, row, before.owes(), 0) }
}

/// Handles the timer of a stream's age.
pub(crate) fn grow_old(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    deadline: LogTime,
) -> Result<(), StoreError> {
    buffer.clear_timer(deadline, AGE, name.as_bytes());
    let Some(mut row) = buffer.load::<StreamRow>(&stream_key(name))? else { return Ok(()) };
    if row.age_due_ms != deadline.as_millis() {
        return Ok(());
    }
    row.age_due_ms = 0;
    let owed = row.owes();
    enforce(buffer, name, &mut row)?;
    sweep_and_save(buffer, name, row, owed, SWEPT_PER_COMMAND)
}

/// Handles the timer of the sweep: deletes the rows of some removed events.
pub(crate) fn sweep(buffer: &mut WriteBuffer<'_>, deadline: LogTime) -> Result<(), StoreError> {
    buffer.clear_timer(deadline, SWEEP, &[]);
    let mut left = SWEPT_PER_TIMER;
    while let Some(name) = first_owing(buffer)? {
        if left == 0 || group::is_spent(buffer) {
            buffer.set_timer(buffer.now.after(SWEEP_INTERVAL), SWEEP, &[]);
            break;
        }
        let row = buffer.load::<StreamRow>(&stream_key(&name))?;
        let row = row.expect("a stream's row is kept while its events are swept");
        left -= sweep_stream(buffer, &name, row, true, left)?;
    }
    Ok(())
}

fn existing(buffer: &WriteBuffer<'_>, name: &str) -> Result<Option<StreamRow>, StoreError> {
    Ok(buffer.load::<StreamRow>(&stream_key(name))?.filter(StreamRow::exists))
}

fn not_found(name: &str) -> Refusal {
    let message = format!("there is no stream \"{name}\": list the streams to see their names");
    refusal(Reason::StreamNotFound, message).with("stream", name)
}

/// The last version to remove so that the rest is within the limits of count and bytes.
fn within_size(
    buffer: &WriteBuffer<'_>,
    name: &str,
    row: &StreamRow,
    limits: LimitsRow,
) -> Result<u64, StoreError> {
    let mut to = row.trimmed;
    if limits.max_count > 0 {
        to = to.max(row.version.saturating_sub(limits.max_count));
    }
    let excess = row.bytes_end.saturating_sub(limits.max_bytes);
    if limits.max_bytes > 0 && excess > row.bytes_trimmed && to < row.version {
        let too_few = |version: &VersionRow| version.bytes_end < excess;
        let enough = last_that(buffer, name, to, row.version, too_few)? + 1;
        let done = to > row.trimmed && load_version(buffer, name, to)?.bytes_end >= excess;
        // The newest event stays, however large it is.
        to = if done { to } else { enough.min(row.version - 1).max(to) };
    }
    Ok(to)
}

/// The last version that is too old.
fn within_age(
    buffer: &WriteBuffer<'_>,
    name: &str,
    row: &StreamRow,
    limits: LimitsRow,
) -> Result<u64, StoreError> {
    if limits.max_age_ms == 0 {
        return Ok(row.trimmed);
    }
    let age = Duration::from_millis(limits.max_age_ms);
    let now = buffer.now;
    last_that(buffer, name, row.trimmed, row.version, |version| version.time.after(age) <= now)
}

/// The last version above `low`, up to `high`, for which `holds` is true; `low` if there is none.
/// `holds` must be true for all versions up to some point and false after it. Checks few versions
/// if that point is near `low`, and never more than twice the logarithm of their number.
fn last_that(
    buffer: &WriteBuffer<'_>,
    name: &str,
    low: u64,
    high: u64,
    holds: impl Fn(&VersionRow) -> bool,
) -> Result<u64, StoreError> {
    let (mut low, mut high, mut step) = (low, high, 1);
    while low < high {
        let probe =
            if step > 0 { low.saturating_add(step).min(high) } else { low.midpoint(high + 1) };
        if holds(&load_version(buffer, name, probe)?) {
            low = probe;
            step *= 2;
        } else {
            high = probe - 1;
            step = 0;
        }
    }
    Ok(low)
}

fn trim_to(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    row: &mut StreamRow,
    version: u64,
) -> Result<(), StoreError> {
    if version > row.trimmed {
        let last = load_version(buffer, name, version)?;
        group::note_removal(buffer, name, row.trimmed + 1..=version)?;
        row.bytes_trimmed = last.bytes_end;
        row.trimmed = version;
        inputs::trimmed(buffer, name, last.position)?;
    }
    Ok(())
}

fn clear_age_timer(buffer: &mut WriteBuffer<'_>, name: &str, row: &mut StreamRow) {
    let due = core::mem::take(&mut row.age_due_ms);
    if due > 0 {
        buffer.clear_timer(LogTime::from_millis(due), AGE, name.as_bytes());
    }
}

/// Sets a timer for the oldest event if the stream has an age limit and no timer.
fn arm_age_timer(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    row: &mut StreamRow,
    limits: LimitsRow,
) -> Result<(), StoreError> {
    if limits.max_age_ms == 0 || row.age_due_ms > 0 || row.trimmed == row.version {
        return Ok(());
    }
    let oldest = load_version(buffer, name, row.trimmed + 1)?.time;
    let due =
        oldest.after(Duration::from_millis(limits.max_age_ms)).max(buffer.now.after(AGE_INTERVAL));
    row.age_due_ms = due.as_millis();
    buffer.set_timer(due, AGE, name.as_bytes());
    Ok(())
}

fn sweep_and_save(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    row: StreamRow,
    owed: bool,
    events_max: usize,
) -> Result<(), StoreError> {
    sweep_stream(buffer, name, row, owed, events_max).map(|_| ())
}

/// Deletes the rows of at most `events_max` removed events, and stores the stream's row. `owed`
/// tells whether the stream is listed as having rows to sweep. Returns the number of events.
fn sweep_stream(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    mut row: StreamRow,
    owed: bool,
    events_max: usize,
) -> Result<usize, StoreError> {
    let count = usize::try_from(row.trimmed - row.swept).map_or(events_max, |n| n.min(events_max));
    let before = row.swept;
    let mut readers = Readers::of(name);
    for version in (row.swept + 1..=row.trimmed).take(count) {
        if group::is_spent(buffer) {
            break;
        }
        let removed = load_version(buffer, name, version)?;
        readers.remove(buffer, version, &removed)?;
        let VersionRow { position, id, labels, .. } = removed;
        index::remove(buffer, &labels, position);
        buffer.delete(event_key(position));
        buffer.delete(version_key(name, version));
        let id = id_key(name, id);
        // Another event may have used the id since.
        let names = buffer.get(&id)?.as_deref().map(read_number).transpose()?;
        if names == Some(version) {
            buffer.delete(id);
        }
        row.swept = version;
    }
    readers.save(buffer, before + 1..=row.swept)?;
    match (owed, row.owes()) {
        (false, true) => {
            if first_owing(buffer)?.is_none() {
                buffer.set_timer(buffer.now.after(SWEEP_INTERVAL), SWEEP, &[]);
            }
            buffer.put(owing_key(name), bytes::Bytes::new());
        }
        (true, false) => buffer.delete(owing_key(name)),
        _ => {}
    }
    account(buffer, name, &row)?;
    buffer.save(stream_key(name), &row);
    Ok(usize::try_from(row.swept - before).expect("at most `count`"))
}

/// Reports to the quotas that a stream's row is about to be replaced.
fn account(buffer: &mut WriteBuffer<'_>, name: &str, row: &StreamRow) -> Result<(), StoreError> {
    if buffer.counters.namespaces == 0 {
        return Ok(());
    }
    let (key, name) = (stream_key(name), name.as_bytes());
    let before = buffer.load::<StreamRow>(&key)?.map(|row| row.usage(name));
    buffer.account((Kind::Stream, name), &key, before, Some(row.usage(name)))
}

impl View {
    /// The first and last version of a stream; one that never existed starts at 1.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn stream_bounds(&self, stream: &str) -> Result<StreamBounds, StoreError> {
        let row = write_buffer::load::<StreamRow>(self.reader().as_ref(), &stream_key(stream))?;
        let row = row.unwrap_or_default();
        let first = row.first_version()?;
        Ok(StreamBounds { first, last: row.version, exists: row.exists() })
    }

    /// `event.v1.EventService/DescribeStream`.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn describe_stream(
        &self,
        request: &DescribeStreamRequest,
    ) -> Result<Result<DescribeStreamResponse, Refusal>, StoreError> {
        if let Err(refusal) = check_stream(&request.stream) {
            return Ok(Err(refusal));
        }
        let row =
            write_buffer::load::<StreamRow>(self.reader().as_ref(), &stream_key(&request.stream))?;
        Ok(match row {
            Some(row) => {
                let stream = describe(self.reader().as_ref(), &request.stream, &row)?;
                Ok(DescribeStreamResponse { stream: Some(stream) })
            }
            None => Err(not_found(&request.stream)),
        })
    }
}

#[cfg(test)]
mod tests;
