//! Removes events from a stream: by its limits, by a trim, or all of them when it is deleted.
//!
//! Removal raises one number, which readers follow at once; versions and positions are never
//! reused. The rows of removed events are swept a few at a time, with appends to the stream and by
//! a timer. So no entry takes long, an idle cluster frees its disk too, and every node sweeps the
//! same rows. Age is measured in log time (rule 30).

use crate::{
    core::{
        CHECKED, Command, Disk, Error, Mention, Policy, Precheck, QuotaCheck, Rate, Record,
        Require, Retry, TimerKind, View, WriteBuffer, done, invalid,
        rows::{block::StoredEvent, write_buffer},
    },
    event::{
        compact,
        conditions::{check_expectation, check_expected},
        limits::{LimitsRow, check_change, describe, limits_detail, only_removes},
        removals,
        span::{
            Span, last_version_where, span_at, spans, trim_point_without_exempt, version_until,
        },
        stream::{
            StreamBounds, StreamRow, account, check_not_beside_topic, check_stream, check_writable,
            first_unswept, removal_requirement, save_stream, stream_key, unswept_key,
        },
        sweep::{RemovalReport, is_spent},
        write::{Edit, rewrite},
    },
};
use quorate_proto::{
    command::v1::{Origin, Outcome, Reason, Refusal, outcome::Result as Answer},
    event::v1::{
        DeleteStreamRequest, DeleteStreamResponse, DescribeStreamRequest, DescribeStreamResponse,
        SetStreamLimitsRequest, SetStreamLimitsResponse, TrimStreamRequest, TrimStreamResponse,
        append_request, delete_stream_request, trim_stream_request::Before,
    },
    refusal,
};
use quorate_store::StoreError;
use quorate_types::{Duration, LogTime, Position, plant};

/// How many events a command sweeps. Twice the number of events that it appends is added, so that
/// the sweep is faster than any writer.
const SWEPT_PER_COMMAND: u64 = 32;
/// How many events the timer sweeps.
const SWEPT_PER_TIMER: u64 = 1_024;
/// This many bytes of a swept block count as reading one row (`sweep::is_spent`).
const BYTES_PER_WORK: usize = 512;
/// The pause between two sweeps of the timer, in log time.
const SWEEP_INTERVAL: Duration = Duration::from_millis(10);
/// The interval between two checks of a stream's age, in log time. An event may stay this much
/// longer than its age limit.
const AGE_INTERVAL: Duration = Duration::from_secs(1);

impl Command for SetStreamLimitsRequest {
    fn policy(&self) -> Policy<'_> {
        fn names_stream(answer: &Answer, name: &str) -> bool {
            let Answer::SetStreamLimits(response) = answer else { return false };
            response.stream.as_ref().is_some_and(|stream| {
                stream.name == name || stream.limits_prefix.as_deref() == Some(name)
            })
        }
        Policy {
            subject: self.stream.as_bytes(),
            retry: Retry::ByClient(&self.request_id),
            disk: Disk::UsesReserve,
            rate: Rate::Counted,
            quota: QuotaCheck::Enforced,
            precheck: Precheck::None,
            streams: &[Mention::AuditObject("SetStreamLimits"), Mention::Outcome(names_stream)],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(removal_requirement(&self.stream));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("SetStreamLimits", &self.stream, limits_detail(self.limits))]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_stream(&self.stream)?;
        check_change(self.limits)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let name = &self.stream;
        let mut row = buffer.load::<StreamRow>(&stream_key(name))?.unwrap_or_default();
        let was_unswept = row.has_unswept_rows();
        let own = LimitsRow::own(&row).changed(self.limits);
        own.check(name).and(row.check_not_erasing(name))?;
        // Limits from before the topic can still be removed.
        if !(row.is_limited() && self.limits.is_some_and(only_removes)) {
            check_not_beside_topic(buffer, name, &row)?;
        }
        own.assign(&mut row);
        enforce(buffer, name, &mut row)?;
        let stream = Some(describe(buffer, name, &row)?);
        if row == StreamRow::default() {
            account(buffer, name, &row)?;
            // The stream has no events and no limits, so it needs no row.
            buffer.delete(stream_key(name));
        } else {
            sweep_and_save(buffer, name, row, was_unswept, SWEPT_PER_COMMAND)?;
        }
        done(SetStreamLimitsResponse { stream })
    }
}

impl Command for TrimStreamRequest {
    fn policy(&self) -> Policy<'_> {
        fn names_stream(answer: &Answer, name: &str) -> bool {
            let Answer::TrimStream(response) = answer else { return false };
            response.stream == name
        }
        Policy {
            subject: self.stream.as_bytes(),
            retry: Retry::ByClient(&self.request_id),
            disk: Disk::AuditedRemoval,
            rate: Rate::Freeing,
            quota: QuotaCheck::Exempt,
            precheck: Precheck::None,
            streams: &[Mention::AuditObject("TrimStream"), Mention::Outcome(names_stream)],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(removal_requirement(&self.stream));
    }

    fn audit(&self, _: &WriteBuffer<'_>, response: &Answer) -> Vec<Record> {
        match response {
            Answer::TrimStream(trim) if trim.trimmed_count > 0 => {
                vec![Record::new(
                    "TrimStream",
                    &self.stream,
                    format_args!("{} events", trim.trimmed_count),
                )]
            }
            _ => Vec::new(),
        }
    }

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

    /// A repetition frees nothing, although it deletes rows that still wait for the sweep.
    fn frees(&self, buffer: &WriteBuffer<'_>) -> Result<Option<bool>, Error> {
        let Some(row) = existing(buffer, &self.stream)? else { return Ok(Some(false)) };
        Ok((last_to_trim(buffer, self, &row)? <= row.trimmed).then_some(false))
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let name = &self.stream;
        let Some(mut row) = existing(buffer, name)? else { return Err(not_found(name).into()) };
        let was_unswept = row.has_unswept_rows();
        let to = last_to_trim(buffer, self, &row)?;
        let trimmed_before = row.trimmed;
        trim_to(buffer, name, &mut row, to)?;
        let response = TrimStreamResponse {
            stream: name.clone(),
            first_version: row.trimmed + 1,
            trimmed_count: row.trimmed - trimmed_before,
        };
        sweep_and_save(buffer, name, row, was_unswept, SWEPT_PER_COMMAND)?;
        done(response)
    }
}

/// The last version that a checked request removes.
fn last_to_trim(
    buffer: &WriteBuffer<'_>,
    request: &TrimStreamRequest,
    row: &StreamRow,
) -> Result<u64, Error> {
    let name = &request.stream;
    let (what, before, end) = match request.before {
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
        return Err(refusal.with(&format!("last_{what}"), end).into());
    }
    Ok(match request.before {
        Some(Before::BeforePosition(_)) => version_until(buffer, row, before - 1)?,
        _ => before - 1,
    })
}

impl Command for DeleteStreamRequest {
    fn policy(&self) -> Policy<'_> {
        fn names_stream(answer: &Answer, name: &str) -> bool {
            let Answer::DeleteStream(response) = answer else { return false };
            response.stream == name
        }
        Policy {
            subject: self.stream.as_bytes(),
            retry: Retry::ByClient(&self.request_id),
            disk: Disk::AuditedRemoval,
            rate: Rate::Freeing,
            quota: QuotaCheck::Exempt,
            precheck: Precheck::None,
            streams: &[Mention::AuditObject("DeleteStream"), Mention::Outcome(names_stream)],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(removal_requirement(&self.stream));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("DeleteStream", &self.stream, "")]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_writable(&self.stream)?;
        check_expectation(expected(self))
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let name = &self.stream;
        let Some(mut row) = existing(buffer, name)? else { return Err(not_found(name).into()) };
        check_expected(name, expected(self), &row)?;
        let was_unswept = row.has_unswept_rows();
        let deleted_count = row.count();
        let last = row.version;
        trim_to(buffer, name, &mut row, last)?;
        clear_age_timer(buffer, name, &mut row);
        LimitsRow::default().assign(&mut row);
        compact::arm(buffer, name, &mut row, LimitsRow::default())?;
        row.deleted = true;
        removals::record_deletion(buffer, name, &mut row)?;
        sweep_and_save(buffer, name, row, was_unswept, SWEPT_PER_COMMAND)?;
        super::notices::note(buffer, name, last, false)?;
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
/// appends to this many `streams`, which share the work of the sweep.
pub(crate) fn appended(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    row: &mut StreamRow,
    count: u64,
    streams: usize,
) -> Result<(), StoreError> {
    let was_unswept = row.has_unswept_rows();
    let limits = LimitsRow::of(buffer, name, row)?;
    let to = trim_point_by_size(buffer, row, limits)?;
    trim_to(buffer, name, row, to)?;
    arm_age_timer(buffer, name, row, limits)?;
    compact::arm(buffer, name, row, limits)?;
    let events_max = SWEPT_PER_COMMAND / streams as u64 + 2 * count;
    sweep_stream(buffer, name, row, was_unswept, events_max).map(|_| ())
}

/// Enforces a stream's limits after they have changed.
fn enforce(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    row: &mut StreamRow,
) -> Result<(), StoreError> {
    let limits = LimitsRow::of(buffer, name, row)?;
    clear_age_timer(buffer, name, row);
    let to = trim_point_by_size(buffer, row, limits)?.max(trim_point_by_age(buffer, row, limits)?);
    trim_to(buffer, name, row, to)?;
    compact::arm(buffer, name, row, limits)?;
    arm_age_timer(buffer, name, row, limits)
}

/// Enforces a stream's limits after the rule for one of its prefixes has changed. The timer of the
/// sweep deletes the rows.
pub(super) fn apply_prefix_rule(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    before: &StreamRow,
) -> Result<(), StoreError> {
    let mut row = before.clone();
    enforce(buffer, name, &mut row)?;
    if row == *before {
        Ok(())
    } else {
        sweep_and_save(buffer, name, row, before.has_unswept_rows(), 0)
    }
}

/// Handles the timer of a stream's age.
pub(crate) fn expire_by_age(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    deadline: LogTime,
) -> Result<(), StoreError> {
    buffer.clear_timer(deadline, TimerKind::EventAge, name.as_bytes());
    let Some(mut row) = buffer.load::<StreamRow>(&stream_key(name))? else { return Ok(()) };
    if row.age_due_ms != deadline.as_millis() {
        return Ok(());
    }
    row.age_due_ms = 0;
    let was_unswept = row.has_unswept_rows();
    enforce(buffer, name, &mut row)?;
    sweep_and_save(buffer, name, row, was_unswept, SWEPT_PER_COMMAND)
}

/// Whether the age timer has to trim a compacted stream that is too large.
pub(crate) fn trims_by_size(buffer: &WriteBuffer<'_>, name: &str) -> Result<bool, StoreError> {
    let Some(row) = buffer.load::<StreamRow>(&stream_key(name))? else { return Ok(false) };
    let limits = LimitsRow::of(buffer, name, &row)?;
    Ok(compact::measures(&row, limits) && compact::is_too_large(&row, limits))
}

/// Handles the timer of the sweep: deletes the rows of some removed events.
pub(crate) fn sweep(buffer: &mut WriteBuffer<'_>, deadline: LogTime) -> Result<(), StoreError> {
    buffer.clear_timer(deadline, TimerKind::EventSweep, &[]);
    let mut left = SWEPT_PER_TIMER;
    while let Some(name) = first_unswept(buffer)? {
        if left == 0 || is_spent(buffer) {
            buffer.set_timer(buffer.now.after(SWEEP_INTERVAL), TimerKind::EventSweep, &[]);
            break;
        }
        let row = buffer.load::<StreamRow>(&stream_key(&name))?;
        let mut row = row.expect("a stream's row is kept while its events are swept");
        left -= sweep_stream(buffer, &name, &mut row, true, left)?.max(1);
    }
    Ok(())
}

fn existing(buffer: &WriteBuffer<'_>, name: &str) -> Result<Option<StreamRow>, StoreError> {
    Ok(buffer.load::<StreamRow>(&stream_key(name))?.filter(StreamRow::exists))
}

pub(crate) fn not_found(name: &str) -> Refusal {
    let message = format!("there is no stream \"{name}\": list the streams to see their names");
    refusal(Reason::StreamNotFound, message).with("stream", name)
}

/// The last version to remove so that the rest is within the limits of count and bytes.
fn trim_point_by_size(
    buffer: &mut WriteBuffer<'_>,
    row: &StreamRow,
    limits: LimitsRow,
) -> Result<u64, StoreError> {
    if compact::measures(row, limits) {
        return compact::trim_point(buffer, row, limits);
    }
    let buffer = &*buffer;
    if row.exempt_count > 0 {
        return trim_point_without_exempt(buffer, row, limits.max_count, limits.max_bytes);
    }
    let mut to = row.trimmed;
    if limits.max_count > 0 {
        to = to.max(row.version.saturating_sub(limits.max_count));
    }
    let excess = row.bytes_end.saturating_sub(limits.max_bytes);
    if limits.max_bytes > 0 && excess > row.bytes_trimmed && to < row.version {
        let too_few = |span: &Span, version| Ok(span.bytes_through(buffer, version)? < excess);
        let enough = last_version_where(buffer, row, to, &too_few)? + 1;
        // The limit of count may already remove enough bytes.
        let done = to > row.trimmed && !too_few(&span_at(buffer, row, to)?, to)?;
        // The newest event stays, however large it is.
        to = if done { to } else { enough.min(row.version - 1).max(to) };
    }
    Ok(to)
}

/// The last version that is too old.
fn trim_point_by_age(
    buffer: &WriteBuffer<'_>,
    row: &StreamRow,
    limits: LimitsRow,
) -> Result<u64, StoreError> {
    let is_held = buffer.counters.holds.retention;
    plant!(RestoreDeletesByAge => let is_held = false);
    if limits.max_age_ms == 0 || is_held {
        return Ok(row.trimmed);
    }
    let age = Duration::from_millis(limits.max_age_ms);
    let now = buffer.now;
    last_version_where(buffer, row, row.trimmed, &|span, _| Ok(span.time().after(age) <= now))
}

fn trim_to(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    row: &mut StreamRow,
    version: u64,
) -> Result<(), StoreError> {
    if version > row.trimmed {
        let span = span_at(buffer, row, version)?;
        let position = Position::new(span.position_of(version));
        buffer.observer.events_trimmed(buffer, name, row.trimmed + 1..=version, position)?;
        row.bytes_trimmed = row.bytes_trimmed.max(span.bytes_through(buffer, version)?);
        row.trimmed = version;
        row.trimmed_position = position.value();
        removals::record_removal(buffer, name)?;
    }
    Ok(())
}

fn clear_age_timer(buffer: &mut WriteBuffer<'_>, name: &str, row: &mut StreamRow) {
    let due = core::mem::take(&mut row.age_due_ms);
    if due > 0 {
        buffer.clear_timer(LogTime::from_millis(due), TimerKind::EventAge, name.as_bytes());
    }
}

/// Sets a timer for the oldest event if the stream has an age limit and no timer. It also continues to
/// trim a compacted stream that is too large.
fn arm_age_timer(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    row: &mut StreamRow,
    limits: LimitsRow,
) -> Result<(), StoreError> {
    if compact::measures(row, limits) && compact::is_too_large(row, limits) {
        let due = buffer.now.after(10 * SWEEP_INTERVAL);
        // After a restore, an overdue timer may have been set aside, and would not fire.
        let may_be_aside =
            buffer.counters.holds.has_timers && row.age_due_ms <= buffer.now.as_millis();
        if may_be_aside || row.age_due_ms == 0 || row.age_due_ms > due.as_millis() {
            clear_age_timer(buffer, name, row);
            row.age_due_ms = due.as_millis();
            buffer.set_timer(due, TimerKind::EventAge, name.as_bytes());
        }
    }
    if limits.max_age_ms == 0 || row.age_due_ms > 0 || row.trimmed == row.version {
        return Ok(());
    }
    let oldest = span_at(buffer, row, row.trimmed + 1)?.time();
    let due =
        oldest.after(Duration::from_millis(limits.max_age_ms)).max(buffer.now.after(AGE_INTERVAL));
    row.age_due_ms = due.as_millis();
    buffer.set_timer(due, TimerKind::EventAge, name.as_bytes());
    Ok(())
}

fn sweep_and_save(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    mut row: StreamRow,
    was_unswept: bool,
    events_max: u64,
) -> Result<(), StoreError> {
    sweep_stream(buffer, name, &mut row, was_unswept, events_max).map(|_| ())
}

/// Deletes at most `events_max` removed events. Returns their number.
fn sweep_blocks(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    row: &mut StreamRow,
    events_max: u64,
) -> Result<u64, StoreError> {
    let first = row.swept + 1;
    let mut count = 0;
    let mut report = RemovalReport::default();
    let has_budget = |buffer: &WriteBuffer<'_>, count| count < events_max && !is_spent(buffer);
    while row.has_unswept_rows() && has_budget(buffer, count) {
        let next = spans(buffer, row, row.swept + 1).next().transpose()?;
        let Some(span) = next.filter(|span| span.first() <= row.trimmed) else {
            row.swept = row.trimmed; // Compaction has removed the rest.
            break;
        };
        let block = span.block(buffer)?;
        let mut through = span.last.min(row.trimmed);
        for event in block.events().take_while(|event| event.version <= row.trimmed) {
            if !has_budget(buffer, count) {
                through = event.version - 1;
                break;
            }
            report.add(buffer, &event)?;
            compact::forget(buffer, row, &event)?;
            count += 1;
        }
        buffer.removal_work += (block.stored_bytes() / BYTES_PER_WORK) as u64;
        let edit =
            |event: &StoredEvent| if event.version <= through { Edit::Remove } else { Edit::Keep };
        rewrite(buffer, row, &span, &block, edit)?;
        row.swept = through;
    }
    report.finish(buffer)?;
    if row.swept >= first {
        buffer.observer.events_swept(buffer, name, first..=row.swept)?;
    }
    Ok(count)
}

/// Deletes at most `events_max` removed events, and stores the stream's row. `was_unswept` is
/// whether the stream is listed as having events to sweep. Returns the number of events.
fn sweep_stream(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    row: &mut StreamRow,
    was_unswept: bool,
    events_max: u64,
) -> Result<u64, StoreError> {
    let count = sweep_blocks(buffer, name, row, events_max)?;
    match (was_unswept, row.has_unswept_rows()) {
        (false, true) => {
            if first_unswept(buffer)?.is_none() {
                buffer.set_timer(buffer.now.after(SWEEP_INTERVAL), TimerKind::EventSweep, &[]);
            }
            buffer.put(unswept_key(name), bytes::Bytes::new());
        }
        (true, false) => buffer.delete(unswept_key(name)),
        _ => {}
    }
    save_stream(buffer, name, row)?;
    Ok(count)
}

impl View {
    /// The first and last version of a stream; one that never existed starts at 1.
    pub fn stream_bounds(&self, stream: &str) -> Result<StreamBounds, StoreError> {
        let row = write_buffer::load::<StreamRow>(self.reader().as_ref(), &stream_key(stream))?;
        let row = row.unwrap_or_default();
        let first = row.first_version()?;
        Ok(StreamBounds { first, last: row.version, exists: row.exists() })
    }

    /// `event.v1.EventService/DescribeStream`.
    pub fn describe_stream(
        &self,
        request: &DescribeStreamRequest,
    ) -> Result<DescribeStreamResponse, Error> {
        check_stream(&request.stream)?;
        let row =
            write_buffer::load::<StreamRow>(self.reader().as_ref(), &stream_key(&request.stream))?;
        let row = row.ok_or_else(|| not_found(&request.stream))?;
        let stream = describe(self.reader().as_ref(), &request.stream, &row)?;
        Ok(DescribeStreamResponse { stream: Some(stream) })
    }
}

#[cfg(test)]
mod tests;
