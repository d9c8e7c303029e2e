//! The input of a query in batches: its events, merged with the changes of the materialized views that
//! it reads.
//!
//! A query first copies a view's rows in pages, as RisingWave's backfill does, and follows the changelog
//! for the keys that it has copied. Its result is *partial* until its events have reached the position of
//! those rows. From then on it never passes the view that is furthest behind.
//!
//! A *step* is all input from one atomic write: its events, and the changes that it has caused in the views.
//! The write's first position names the step. A view that includes that position includes the whole write.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use prost::Message as _;

use crate::{convert::record_time, partitions::Partitions};
use quorate_proto::command::v1::{ViewChange, ViewCursor};
use quorate_sql::ViewInput;
use quorate_state_machine::{StoredEvent, View, ViewState};
use quorate_store::StoreError;

/// What the search for a range of keys counts against the size of a batch, in bytes.
const RANGE_BYTES: usize = 256;

/// The next input of a query.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// The events that the query selects, in the order of the log; may be empty. It has all those of
    /// an atomic write, or none.
    pub events: VecDeque<StoredEvent>,
    /// The partitions that the query reads.
    pub partitions: Partitions,
    /// The changes of the views that the query reads, by position.
    pub changes: VecDeque<ViewUpdate>,
    /// No other event up to this position is selected.
    pub position: u64,
    /// The last step, if its changes may continue in the next batch. They have `position` there.
    pub split: Option<u64>,
    /// No later event has an earlier record time; in milliseconds since 1970.
    pub log_time: Option<i64>,
    /// If log time was ever repaired: the time of day of a state that has all of this batch, in
    /// milliseconds since 1970. Only a time from before a repair can be later.
    pub time_max: Option<i64>,
    /// Whether no later event was recorded yet, or the views do not include it yet.
    pub caught_up: bool,
    /// Whether the next batch can be read at once.
    pub more: bool,
    /// [`View::query_trimmed`] of the state that the events were read from; 0 if they come from the
    /// feed, which retention does not affect.
    pub trimmed: u64,
    /// [`View::query_removed_tombstone`], in the same way.
    pub removed_tombstone: u64,
    /// The reader that continues after this batch.
    pub views: ViewReader,
    /// Why the changes of a view cannot be read. The rest of the batch is then empty.
    pub gap: Option<String>,
}

/// A change of a view that a query reads.
#[derive(Clone, Debug)]
pub struct ViewUpdate {
    /// The view's id.
    pub view_id: u64,
    /// The change. Its position is never before the start of its batch.
    pub change: ViewChange,
    /// The cursor from which it was read.
    number: u64,
    /// Whether it is a row of the first copy, and not from the changelog.
    is_copy: bool,
}

impl ViewUpdate {
    /// Moves cursors past this change. They are those from before its batch, which the earlier changes
    /// of the batch have moved.
    pub fn advance(&self, cursors: &mut Vec<ViewCursor>) {
        let Self { view_id, number, .. } = *self;
        if self.is_copy {
            // A key followed by a zero byte is the smallest key after it.
            let backfill_from = Some(Bytes::from([&self.change.key[..], &[0]].concat()));
            cursors.retain(|cursor| cursor.view_id != view_id);
            cursors.push(ViewCursor { view_id, next_change: number, backfill_from });
        } else if let Some(cursor) = cursors.iter_mut().find(|cursor| cursor.view_id == view_id) {
            cursor.next_change = number + 1;
        }
    }
}

/// One input of a query.
#[derive(Debug)]
pub enum Item {
    /// An event of a source.
    Event(StoredEvent),
    /// A change of a view.
    Change(ViewUpdate),
}

impl Batch {
    /// Whether no event and no change is left.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.events.is_empty() && self.changes.is_empty()
    }

    /// The step of the next item.
    #[must_use]
    pub fn next_step(&self) -> Option<u64> {
        let event = self.events.front().map(StoredEvent::write_position);
        event.into_iter().chain(self.changes.front().map(|next| next.change.position)).min()
    }

    /// Whether this batch or the next may have a further item of a step.
    #[must_use]
    pub fn continues(&self, step: u64) -> bool {
        self.next_step().or(self.split) == Some(step)
    }

    /// The record time of the next event, in milliseconds since 1970.
    #[must_use]
    pub fn next_record_time(&self) -> Option<i64> {
        self.events.front().map(record_time)
    }

    /// Takes the next item. An event precedes the changes that it has caused.
    pub fn pop(&mut self) -> Option<Item> {
        if self.events.front().map(StoredEvent::write_position) == self.next_step() {
            self.events.pop_front().map(Item::Event)
        } else {
            self.changes.pop_front().map(Item::Change)
        }
    }

    /// The reader that continues with the items that are left, if the next one begins a step.
    pub(crate) fn rest_of_views(&self) -> ViewReader {
        let mut reader = self.views.clone();
        for cursor in &mut reader.cursors {
            let next = self.changes.iter().find(|next| next.view_id == cursor.view_id);
            cursor.next_change = next.map_or(cursor.next_change, |next| next.number);
        }
        reader
    }
}

/// How far a query has read its views. The default reads none.
#[derive(Clone, Debug, Default)]
pub struct ViewReader {
    inputs: Arc<[ViewInput]>,
    /// For the first inputs; the others are not begun. While the result is partial, `backfill_from` is
    /// empty for a view whose rows are all copied.
    cursors: Vec<ViewCursor>,
    /// The position from which the result is no longer partial, once it is known.
    whole_from: Option<u64>,
    /// [`summary`] at the last read; `None` if that had to wait.
    seen: Option<Summary>,
    /// Whether the last batch ended within a step.
    is_split: bool,
}

/// The state of all views, reduced to what shows that there is news.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Summary {
    /// The number of all changes.
    changes: u64,
    is_any_paused: bool,
}

fn summary(states: &[ViewState]) -> Summary {
    let changes = states.iter().map(|state| state.next_change).sum();
    Summary { changes, is_any_paused: states.iter().any(|state| state.paused.is_some()) }
}

/// The position that all views include; `None` until they are ready.
fn limit(states: &[ViewState]) -> Option<u64> {
    states.iter().map(|state| state.is_ready.then_some(state.settled)).min().flatten()
}

impl ViewReader {
    /// Continues at the cursors of a commit, or starts without any.
    #[must_use]
    pub fn new(inputs: Vec<ViewInput>, cursors: &[ViewCursor]) -> Self {
        let of = |input: &ViewInput| cursors.iter().find(|of| of.view_id == input.id).cloned();
        let cursors = inputs.iter().map_while(of).collect();
        Self { inputs: inputs.into(), cursors, ..Self::default() }
    }

    /// Whether the query reads no view.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.inputs.is_empty()
    }

    /// Whether the input so far is not yet that of one position.
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.is_copying() || self.cursors.iter().any(|cursor| cursor.backfill_from.is_some())
    }

    /// Where the next batch continues, for [`ViewReader::new`].
    #[must_use]
    pub fn cursors(&self) -> &[ViewCursor] {
        &self.cursors
    }

    fn is_copying(&self) -> bool {
        self.cursors.len() < self.inputs.len() || self.cursors.last().is_some_and(has_rows_left)
    }

    /// Whether a read after `position` would make progress. `has_events`: whether the query has later
    /// events of its own.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn has_news(
        &self,
        view: &View,
        position: u64,
        has_events: bool,
    ) -> Result<bool, StoreError> {
        let Ok(states) = self.states(view)? else { return Ok(true) };
        let has_unread = states
            .iter()
            .zip(&self.cursors)
            .any(|(state, cursor)| cursor.next_change < state.next_change);
        let waits = has_events || self.is_partial() || has_unread;
        Ok(limit(&states).is_some_and(|limit| {
            let has_changed = Some(summary(&states)) != self.seen;
            self.is_copying() || (has_changed && limit >= position) || (waits && limit > position)
        }))
    }

    /// Adds about `bytes_max` of changes to a batch of the events after the position `after`, and
    /// removes the events that have to wait for a view.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn read(
        &self,
        view: &View,
        after: u64,
        mut batch: Batch,
        bytes_max: usize,
    ) -> Result<Batch, StoreError> {
        if self.is_empty() {
            return Ok(batch);
        }
        let partitions = batch.partitions.clone();
        let nothing =
            Batch { position: after, partitions, views: self.clone(), ..Batch::default() };
        let states = match self.states(view)? {
            Ok(states) => states,
            Err(gap) => return Ok(Batch { gap: Some(gap), ..nothing }),
        };
        let Some(limit) = limit(&states) else { return Ok(nothing) };
        if limit < after && !self.is_copying() {
            // Time has changed one view, and another that reads it has yet to follow.
            let views = Self { seen: None, ..self.clone() };
            return Ok(Batch { views, split: self.is_split.then_some(after), ..nothing });
        }
        let head = view.head()?.position.value();
        let seen = summary(&states);
        let mut next = Self { seen: Some(seen), ..self.clone() };
        if !self.is_copying() && self.whole_from.is_some_and(|from| from <= after) {
            next.cursors.iter_mut().for_each(|cursor| cursor.backfill_from = None);
        }
        batch.more &= batch.position < limit;
        // A long history of events must not let the changelogs outgrow their bound.
        let is_ahead = self.is_copying() || (next.is_partial() && batch.more);
        if next.is_partial() && (is_ahead || next.whole_from.is_none()) {
            next.whole_from = Some(head);
        }
        let mut through =
            if self.is_copying() { after } else { batch.position.min(limit).max(after) };
        // Reads a page of each changelog. The batch must end where the first incomplete page does.
        let bytes_max = bytes_max.div_ceil(self.inputs.len());
        let mut changes = Vec::new();
        let mut unread_from = None::<u64>;
        for (cursor, state) in next.cursors.iter().zip(&states) {
            let page = view.view_changes(cursor.view_id, cursor.next_change, bytes_max)?;
            let is_short = cursor.next_change + (page.len() as u64) < state.next_change;
            let at =
                |change: &ViewChange| if is_ahead { after } else { change.position.max(after) };
            let open = page.last().map(at).filter(|&last| is_short && last <= through);
            unread_from = unread_from.into_iter().chain(open).min();
            let placed = |change: ViewChange| ViewChange { position: at(&change), ..change };
            changes.push(Vec::from_iter(page.into_iter().map(placed)));
        }
        if let Some(position) = unread_from {
            through = position;
            batch.more = true;
            batch.split = (!is_ahead).then_some(position);
        }
        // Takes the changes up to that end. Keys that are yet to be copied need none.
        for ((cursor, input), page) in next.cursors.iter_mut().zip(&*self.inputs).zip(changes) {
            for change in page.into_iter().take_while(|change| change.position <= through) {
                let view_id = cursor.view_id;
                let number = cursor.next_change;
                cursor.next_change += 1;
                if is_copied(cursor, &change.key) && is_needed(input, &change.key) {
                    batch.changes.push_back(ViewUpdate { view_id, change, number, is_copy: false });
                }
            }
        }
        batch.changes.make_contiguous().sort_by_key(|update| update.change.position);
        if self.is_copying() && unread_from.is_none() {
            next.copy_rows(view, &states, after, &mut batch, bytes_max)?;
        }
        let kept = batch.events.partition_point(|event| event.write_position() <= through);
        let waiting = batch.events.get(kept).map(record_time);
        batch.events.truncate(kept);
        through = through.max(batch.events.back().map_or(0, |last| last.position));
        // Log time must not pass a view that is behind.
        let behind = states.iter().filter(|state| state.position < head);
        let held_at = behind.map(|state| state.log_time_ms.cast_signed()).min().or(Some(i64::MAX));
        let is_whole = !next.is_partial();
        let becomes_whole = !is_whole && next.whole_from.is_some_and(|from| from <= through);
        batch.more |= self.is_copying() || becomes_whole;
        batch.log_time =
            if unread_from.is_none() { waiting.or(batch.log_time).min(held_at) } else { None };
        batch.caught_up = is_whole && !batch.more && !seen.is_any_paused;
        next.is_split = batch.split.is_some();
        Ok(Batch { position: through, views: next, ..batch })
    }

    /// Adds the next rows of the first view that has any left. All changelogs are read to their end.
    fn copy_rows(
        &mut self,
        view: &View,
        states: &[ViewState],
        position: u64,
        batch: &mut Batch,
        mut bytes_left: usize,
    ) -> Result<(), StoreError> {
        let begun = self.cursors.pop_if(|cursor| has_rows_left(cursor));
        let mut from = Some(begun.and_then(|cursor| cursor.backfill_from).unwrap_or_default());
        let input = &self.inputs[self.cursors.len()];
        let number = states[self.cursors.len()].next_change;
        while bytes_left > 0
            && let Some(key) = from.take()
        {
            let is_left = |end: &Option<Vec<u8>>| end.as_deref().is_none_or(|end| end > &key[..]);
            let Some((start, end)) = input.ranges.iter().find(|(_, end)| is_left(end)) else {
                break;
            };
            let start = (&start[..]).max(&key[..]);
            let page = view.view_rows(input.id, start, end.as_deref(), usize::MAX, bytes_left)?;
            bytes_left = bytes_left.saturating_sub(RANGE_BYTES);
            for (key, after) in page.rows {
                let change = ViewChange { key, before: Bytes::new(), after, position };
                bytes_left = bytes_left.saturating_sub(change.encoded_len());
                let update = ViewUpdate { view_id: input.id, change, number, is_copy: true };
                batch.changes.push_back(update);
            }
            from = page.next.or_else(|| end.clone().map(Bytes::from));
        }
        let backfill_from = Some(from.unwrap_or_default());
        self.cursors.push(ViewCursor { view_id: input.id, next_change: number, backfill_from });
        Ok(())
    }

    /// The state of each view, or why one cannot be read any further.
    fn states(&self, view: &View) -> Result<Result<Vec<ViewState>, String>, StoreError> {
        let mut states = Vec::new();
        for (at, ViewInput { id, name, .. }) in self.inputs.iter().enumerate() {
            let Some(state) = view.view_state(*id)? else {
                return Ok(Err(format!("materialized view \"{name}\" was dropped or replaced")));
            };
            if let Some(cursor) =
                self.cursors.get(at).filter(|of| of.next_change < state.first_change)
            {
                return Ok(Err(format!(
                    "{} changes of materialized view \"{name}\" were removed before the query read them",
                    state.first_change - cursor.next_change
                )));
            }
            states.push(state);
        }
        Ok(Ok(states))
    }
}

fn has_rows_left(cursor: &ViewCursor) -> bool {
    cursor.backfill_from.as_ref().is_some_and(|from| !from.is_empty())
}

/// Whether the first copy of the view has passed this key.
fn is_copied(cursor: &ViewCursor, key: &[u8]) -> bool {
    cursor.backfill_from.as_ref().is_none_or(|from| from.is_empty() || key < &from[..])
}

fn is_needed(input: &ViewInput, key: &[u8]) -> bool {
    let begun = &input.ranges[..input.ranges.partition_point(|(start, _)| &start[..] <= key)];
    begun.last().is_some_and(|(_, end)| end.as_deref().is_none_or(|end| key < end))
}
