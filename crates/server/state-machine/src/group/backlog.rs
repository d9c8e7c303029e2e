//! Finds and counts the events that a group has not admitted yet.
//!
//! An append does nothing for groups. Shortly after it, a round of timers counts the new events for
//! one group after the other, a bounded part in each entry. A read adds what is not counted yet. A
//! group that selects none of the new events skips them, so that no fetch reads them again.
//!
//! Events count as long as their rows are stored; `removed.rs` subtracts them when they are swept.

use prost::Message as _;

use crate::{
    core::{TimerKind, WriteBuffer, rows::write_buffer},
    event::{
        cursor::{Cursor, CursorItem, Selection},
        stream::{StreamRow, load_stream, stream_key, unswept_key},
    },
};
use quorate_proto::group::v1::{Group as Settings, Progress};
use quorate_store::{Reader, StoreError};
use quorate_types::{Duration, LogTime, Position, plant};

use super::rows::{GroupRow, group_key};

/// The pause between an append and the round that counts it, in log time.
const ROUND_INTERVAL: Duration = Duration::from_millis(200);
/// The pause between two steps while events are left to count, in log time.
const STEP_INTERVAL: Duration = Duration::from_millis(10);
/// The work of a step, as a part of the keys that a command may read.
const STEP_SHARE: u64 = 16;
/// This many bytes of a row count as one unit of work, like reading a small row.
const ROW_BYTES_PER_WORK: usize = 1_024;
/// This many bytes of a group's settings count as one unit of work when they are decoded or
/// compared with an event.
const SETTINGS_BYTES_PER_WORK: usize = 128;

/// The work of reading a row. The unit is a small row.
pub(super) const fn row_work(bytes: usize) -> u64 {
    1 + (bytes / ROW_BYTES_PER_WORK) as u64
}

/// The additional work of decoding large settings, or of comparing an event with them.
pub(super) fn settings_work(settings: &Settings) -> u64 {
    (settings.encoded_len() / SETTINGS_BYTES_PER_WORK) as u64
}

/// A search for the stored events that a group selects, whether they were removed or not. A *place*
/// is a version of the group's stream, or a position if it has none.
#[derive(Clone, Copy, Debug)]
pub(super) struct BacklogScan {
    /// The place after which the scan begins.
    pub(super) after: u64,
    /// The scan stops when it has found this many events.
    pub(super) count_max: u64,
    /// The scan stops after this much work, but not before it has passed one place.
    pub(super) work_max: u64,
}

/// The result of a [`BacklogScan`].
#[derive(Debug, Default)]
pub(super) struct BacklogScanResult {
    /// The places and positions of the events.
    pub(super) found: Vec<(u64, Position)>,
    /// The last place that was passed.
    pub(super) through: u64,
    /// The last place in the log.
    pub(super) last: u64,
    pub(super) work: u64,
}

impl BacklogScan {
    /// Searches a state whose last position is `head`.
    pub(super) fn over(
        self,
        reader: &dyn Reader,
        settings: &Settings,
        head: Position,
    ) -> Result<BacklogScanResult, StoreError> {
        let Settings { stream, filters, .. } = settings;
        let last = last_place(reader, settings, head)?;
        let mut scanned =
            BacklogScanResult { through: self.after, last, ..BacklogScanResult::default() };
        if self.after >= last {
            return Ok(scanned);
        }
        let matching = settings_work(settings);
        // Returns whether to stop.
        let mut visit = |place: u64, found: Option<Position>, work: u64| {
            scanned.found.extend(found.map(|position| (place, position)));
            scanned.through = place;
            scanned.work += work + matching;
            scanned.found.len() as u64 >= self.count_max || scanned.work >= self.work_max
        };
        let of = Selection { stream, filters, backwards: false };
        let row =
            if stream.is_empty() { StreamRow::default() } else { load_stream(reader, stream)? };
        let mut cursor = Cursor::new(reader, of, &row, self.after + 1)?;
        let mut steps = 0;
        while let Some(step) = cursor.next()? {
            let block = match step {
                CursorItem::Block(block) => block,
                CursorItem::Skip(span) if visit(span.last, None, 1) => return Ok(scanned),
                CursorItem::Skip(_) => continue,
            };
            let mut work = row_work(block.stored_bytes()) + cursor.steps() - steps;
            steps = cursor.steps();
            for event in block.events().filter(|event| of.place(event) > self.after) {
                let found = event.is_selected(filters).then_some(Position::new(event.position));
                if visit(of.place(&event), found, work) {
                    return Ok(scanned);
                }
                work = 1;
            }
        }
        Ok(BacklogScanResult { through: last, ..scanned })
    }
}

/// The last version of a group's stream, or the last position.
pub(super) fn last_place(
    reader: &dyn Reader,
    settings: &Settings,
    head: Position,
) -> Result<u64, StoreError> {
    if settings.stream.is_empty() {
        return Ok(head.value());
    }
    let row = write_buffer::load::<StreamRow>(reader, &stream_key(&settings.stream))?;
    Ok(row.map_or(0, |row| row.version))
}

impl GroupRow {
    /// Counts further events. Returns the last place in the log, and the work that it took.
    pub(super) fn count_more(
        &mut self,
        reader: &dyn Reader,
        head: Position,
        work_max: u64,
    ) -> Result<(u64, u64), StoreError> {
        let Settings { stream, filters, .. } = &self.settings;
        // Without filters and gaps each version is a selected event, so none has to be read.
        if filters.is_empty()
            && !stream.is_empty()
            && let row @ StreamRow { version, swept, .. } = load_stream(reader, stream)?
            && !row.has_gaps()
        {
            self.backlog += version.saturating_sub(self.counted.max(swept));
            self.counted = version;
            self.pass(swept);
            return Ok((version, 1));
        }
        let scan = BacklogScan { after: self.counted, count_max: u64::MAX, work_max };
        let BacklogScanResult { found, through, last, work } =
            scan.over(reader, &self.settings, head)?;
        if let Some((first, _)) = found.first()
            && self.backlog == 0
        {
            self.through = first - 1;
        }
        self.backlog += found.len() as u64;
        self.counted = through;
        // If the backlog is empty, this moves `through` past all that was counted.
        self.pass(self.through);
        Ok((last, work))
    }

    /// Records that an event after `through` was admitted or swept.
    pub(super) fn leave_backlog(&mut self, place: u64) {
        if place <= self.counted {
            self.backlog = self.backlog.checked_sub(1).expect("a counted event is in the backlog");
        }
    }

    /// Records that no event up to this place is left to admit.
    pub(super) fn pass(&mut self, place: u64) {
        self.counted = self.counted.max(place);
        self.through = if self.backlog == 0 { self.counted } else { self.through.max(place) };
    }

    /// The group's progress, and the work spent on counting. `is_sweeping` is whether any stream
    /// has rows of removed events.
    pub(super) fn progress(
        mut self,
        reader: &dyn Reader,
        head: Position,
        is_sweeping: bool,
        work_max: u64,
    ) -> Result<(Progress, u64), StoreError> {
        let stream = &self.settings.stream;
        let is_sweeping =
            is_sweeping && (stream.is_empty() || reader.get(&unswept_key(stream))?.is_some());
        let work = if work_max > 0 { self.count_more(reader, head, work_max)?.1 } else { 0 };
        let last = last_place(reader, &self.settings, head)?;
        let progress = Progress {
            through: self.through,
            last,
            open_count: self.open_count,
            parked_count: self.parked_count,
            lag: self.lag(last),
            missed_count: self.missed_count,
            provisional: is_sweeping || self.counted < last,
            full: self.space() == 0,
            group: Some(self.settings),
        };
        Ok((progress, work))
    }

    /// How many events the group still has to process, at most; `last` is the last place in the
    /// log.
    fn lag(&self, last: u64) -> u64 {
        let backlog = self.backlog;
        plant!(LagCountsOtherEvents => let backlog = self.counted - self.through);
        self.open_count + backlog + last.saturating_sub(self.counted)
    }
}

/// Makes a round of counting follow soon, even if no event is appended.
pub(super) const fn request_round(buffer: &mut WriteBuffer<'_>) {
    buffer.counters.counted_position = 0;
}

/// Runs after each entry: sets the timer for a round if there are events to count.
pub(crate) fn continue_counting(buffer: &mut WriteBuffer<'_>) {
    let counters = &mut buffer.counters;
    if counters.groups == 0
        || counters.counting
        || counters.counted_position == buffer.head.position.value()
    {
        return;
    }
    counters.counting = true;
    let pause = if counters.counted_position == 0 { STEP_INTERVAL } else { ROUND_INTERVAL };
    buffer.set_timer(buffer.now.after(pause), TimerKind::GroupCount, &[]);
}

/// Handles the timer of a round: counts for the groups from this name on.
pub(crate) fn count(
    buffer: &mut WriteBuffer<'_>,
    from: &str,
    deadline: LogTime,
) -> Result<(), StoreError> {
    buffer.clear_timer(deadline, TimerKind::GroupCount, from.as_bytes());
    let head = buffer.head.position;
    if from.is_empty() {
        buffer.counters.counted_position = head.value();
    }
    let work_max = (buffer.config.limits.keys / STEP_SHARE).max(1);
    let mut changed = Vec::new();
    let mut next = None;
    let mut is_complete = true;
    let mut work = 0;
    for row in buffer.scan(&group_key(from), group_key("").prefix().end.as_deref()) {
        let mut row: GroupRow = write_buffer::decode(row?.1)?;
        if work >= work_max {
            next = Some(row.settings.name);
            break;
        }
        let before = row.counted;
        let (last, spent) = row.count_more(buffer, head, work_max - work)?;
        work += 1 + settings_work(&row.settings) + spent;
        is_complete &= row.counted == last;
        if row.counted != before {
            changed.push(row);
        }
    }
    for row in changed {
        buffer.save(group_key(&row.settings.name), &row);
    }
    if !is_complete {
        request_round(buffer);
    }
    match next {
        Some(name) => buffer.set_timer(
            buffer.now.after(STEP_INTERVAL),
            TimerKind::GroupCount,
            name.as_bytes(),
        ),
        None => buffer.counters.counting = false,
    }
    Ok(())
}
