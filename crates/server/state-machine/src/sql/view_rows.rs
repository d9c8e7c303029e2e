//! The rows of a materialized view, which change from the result of one position to that of another.
//!
//! A commit of one part changes the rows at once. The parts of a larger one write to an *overlay*. With
//! the last part, readers begin to merge it over the rows, and further commands *fold* it into them. So
//! no reader sees half of a commit, and no entry does more than a bounded part of the work.

use bytes::Bytes;

use super::view_log::{self, chunk_key, counted_bytes};
use crate::{
    core::{
        Error, Key, Table, TimerKind, WriteBuffer,
        limits::COMMAND_BYTES_MAX,
        miscounted,
        rows::{tables::last_number, write_buffer},
    },
    event::sweep::{is_spent, resume_time, spend, work_of},
};
use quorate_proto::{
    command::v1::{CommitQuery, Reason, Refusal, ViewChange, ViewChunk},
    refusal,
};
use quorate_store::{Reader, Row, Rows, StoreError};
use quorate_types::{KeyRange, plant};

/// The longest encoded key of a row of a materialized view, in bytes.
pub const VIEW_KEY_BYTES_MAX: usize = 4_096;
/// The maximum number of changes in one part of a commit.
pub const VIEW_CHANGES_MAX: usize = 10_000;

/// The length of a table's byte with a view's id.
const VIEW_PREFIX_BYTES: usize = 9;

/// A page of the rows of a materialized view.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ViewPage {
    /// The encoded keys, in the order of the read, each with its row as JSON.
    pub rows: Vec<(Bytes, Bytes)>,
    /// The key with which the next page starts; `None` if this one is the last.
    pub next: Option<Bytes>,
}

/// The encoded keys from `start` until before `end`. The default includes all keys.
#[derive(Clone, Copy, Default)]
pub(super) struct KeyBounds<'a> {
    pub(super) start: &'a [u8],
    pub(super) end: Option<&'a [u8]>,
    /// Whether they are read from the last to the first.
    pub(super) backwards: bool,
}

impl KeyBounds<'_> {
    /// The bounds as keys of the store, in one of a view's tables.
    fn range_in(self, table: Table, id: u64) -> KeyRange {
        let view = Key::of(table).u64(id);
        let start = view.clone().raw(self.start).bytes();
        let end = match self.end {
            Some(end) => Some(view.raw(end).bytes()),
            None => view.prefix().end,
        };
        KeyRange { start, end }
    }
}

/// The counts of a view's rows and changes.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(super) struct Totals {
    #[prost(uint64, tag = "1")]
    pub(super) rows: u64,
    /// The size of their keys and their JSON.
    #[prost(uint64, tag = "2")]
    pub(super) bytes: u64,
    #[prost(uint64, tag = "3")]
    pub(super) next_change: u64,
    /// What the retained changes count against a quota.
    #[prost(uint64, tag = "4")]
    pub(super) log_bytes: u64,
}

impl Totals {
    fn add_row(&mut self, key: &[u8], row: &[u8]) {
        self.rows += 1;
        self.bytes += (key.len() + row.len()) as u64;
    }

    fn remove_row(&mut self, key: &[u8], row: &[u8]) -> Result<(), StoreError> {
        let bytes = (key.len() + row.len()) as u64;
        if self.rows == 0 || self.bytes < bytes {
            return Err(miscounted("changes of a view"));
        }
        self.rows -= 1;
        self.bytes -= bytes;
        Ok(())
    }
}

/// What a view's overlay holds, and so which work is pending.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The overlay is empty.
    Idle,
    /// The overlay has the first parts of a commit. Readers ignore it.
    Staging,
    /// The overlay is committed. Readers merge it over the rows until it is folded into them.
    Folding,
    /// The overlay and the last chunks of the changelog belong to a commit that will never be
    /// finished. A sweep deletes them before the next commit begins.
    Abandoned,
    /// The query was dropped, which need not be a view. A sweep deletes all its rows, and then this metadata.
    Dropped,
}

/// The stored metadata of a materialized view: its totals, its [`Phase`], and its unread input.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ViewMeta {
    /// As of the last commit.
    #[prost(message, required, tag = "1")]
    pub(super) totals: Totals,
    /// The totals with the changes of an unfinished commit, if that has any.
    #[prost(message, optional, tag = "2")]
    staged: Option<Totals>,
    /// The number of the oldest retained change.
    #[prost(uint64, tag = "3")]
    pub(super) first_change: u64,
    /// The stored form of [`Phase::Folding`].
    #[prost(bool, tag = "4")]
    pub(super) is_folding: bool,
    /// The stored form of [`Phase::Abandoned`].
    #[prost(bool, tag = "5")]
    is_abandoned: bool,
    /// The stored form of [`Phase::Dropped`].
    #[prost(bool, tag = "6")]
    is_dropped: bool,
    /// The key in the store at which the fold or the sweep continues, so that no scan has to skip
    /// the rows that are already deleted.
    #[prost(bytes = "bytes", tag = "7")]
    resume_from: Bytes,
    /// Whether there was a commit, and the last one was the result of one position.
    #[prost(bool, tag = "8")]
    pub(super) is_whole: bool,
    /// The position of the first event of its streams that the view has not read; 0 if it has read
    /// all.
    #[prost(uint64, tag = "9")]
    pub(super) first_input: u64,
    /// The position of the last unread event; 0 if the view has read all.
    #[prost(uint64, tag = "10")]
    last_input: u64,
    /// Whether the last commit had no cursor for one of the views that this view reads.
    #[prost(bool, tag = "11")]
    pub(super) lacks_cursor: bool,
    /// At least what the overlay of an unfinished commit counts against a quota.
    #[prost(uint64, tag = "12")]
    overlay_bytes: u64,
}

fn view_key(id: u64) -> Key {
    Key::of(Table::View).u64(id)
}

fn row_key(id: u64, key: &[u8]) -> Key {
    Key::of(Table::ViewData).u64(id).raw(key)
}

fn overlay_key(id: u64, key: &[u8]) -> Key {
    Key::of(Table::ViewOverlay).u64(id).raw(key)
}

impl ViewMeta {
    /// `None` if no view has the id, or if it was dropped.
    pub(super) fn find(reader: &dyn Reader, id: u64) -> Result<Option<Self>, StoreError> {
        let row: Option<Self> = write_buffer::load(reader, &view_key(id))?;
        Ok(row.filter(|row| !row.is_dropped))
    }

    /// The metadata of a view that is in the roster.
    pub(super) fn load(reader: &dyn Reader, id: u64) -> Result<Self, StoreError> {
        Self::find(reader, id)?.ok_or_else(|| miscounted("views"))
    }

    pub(super) fn save(&self, buffer: &mut WriteBuffer<'_>, id: u64) {
        buffer.save(view_key(id), self);
    }

    const fn phase(&self) -> Phase {
        if self.is_dropped {
            Phase::Dropped
        } else if self.is_abandoned {
            Phase::Abandoned
        } else if self.is_folding {
            Phase::Folding
        } else if self.staged.is_some() {
            Phase::Staging
        } else {
            Phase::Idle
        }
    }

    /// Records that the view's streams have new events between these positions, inclusive.
    pub(super) const fn add_input(&mut self, first: u64, last: u64) {
        if first <= last {
            if self.first_input == 0 {
                self.first_input = first;
            }
            self.last_input = last;
        }
    }

    /// Records that the view has read its streams through a position.
    pub(super) fn pass_input(&mut self, position: u64) {
        if position >= self.last_input {
            self.first_input = 0;
            self.last_input = 0;
        } else {
            self.first_input = self.first_input.max(position + 1);
        }
    }

    /// Stores the changes of a part. Those of all parts take effect with the last. The view has `reached`
    /// a position without them.
    pub(super) fn write(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        id: u64,
        part: &CommitQuery,
        reached: u64,
    ) -> Result<(), Error> {
        let CommitQuery { changes, log, .. } = part;
        let is_last = part.progress.is_some();
        // The overlay is needed once a part other than the last has changes.
        let is_staged =
            self.staged.is_some() || !(is_last || (changes.is_empty() && log.is_empty()));
        let mut totals = self.staged.unwrap_or(self.totals);
        let mut read_bytes = 0;
        for change in changes {
            let before = get(buffer, id, &change.key, is_staged)?.unwrap_or_default();
            // The command has each old row too, so this bound holds unless those are wrong.
            read_bytes += before.len();
            if before.is_empty() != change.before.is_empty() || read_bytes > COMMAND_BYTES_MAX {
                return Err(mismatch(change).into());
            }
            if !before.is_empty() {
                totals.remove_row(&change.key, &before)?;
            }
            if !change.after.is_empty() {
                totals.add_row(&change.key, &change.after);
            }
            if is_staged {
                let key = overlay_key(id, &change.key);
                self.overlay_bytes += counted_bytes(&key, &change.after);
                buffer.put_copy(key, &change.after);
            } else {
                set(buffer, id, &change.key, &change.after);
            }
        }
        for chunk in log {
            totals.next_change += view_log::count(chunk);
            totals.log_bytes += view_log::append(
                buffer,
                id,
                totals.next_change - 1,
                &ViewChunk { position_min: reached, ..chunk.clone() },
            );
        }
        if is_last {
            self.totals = totals;
            self.staged = None;
            self.is_folding = is_staged;
            self.overlay_bytes = 0;
        } else if is_staged {
            self.staged = Some(totals);
        }
        Ok(())
    }

    /// Moves the first rows of the committed overlay to the view's rows.
    pub(super) fn fold(&mut self, buffer: &mut WriteBuffer<'_>, id: u64) -> Result<(), StoreError> {
        let fold = |buffer: &mut WriteBuffer<'_>, (key, row): &Row| {
            set(buffer, id, &key[VIEW_PREFIX_BYTES..], row);
        };
        if self.drain(buffer, overlay_key(id, b"").prefix(), fold)? {
            self.is_folding = false;
            self.resume_from = Bytes::new();
        }
        Ok(())
    }

    /// Deletes the oldest changes before a number, while the changelog has more than so many bytes.
    pub(super) fn trim(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        id: u64,
        before: u64,
        kept_bytes: u64,
    ) -> Result<(), StoreError> {
        while self.totals.log_bytes > kept_bytes && self.first_change < before {
            let (key, chunk) = view_log::chunk_with(buffer, id, self.first_change)?;
            let next = last_number(&key)? + 1;
            let bytes = counted_bytes(&key, &chunk);
            if next > before {
                break;
            }
            self.first_change = next;
            self.totals.log_bytes = self.totals.log_bytes.saturating_sub(bytes);
            buffer.delete(key);
            spend(buffer, chunk.len());
            if is_spent(buffer) {
                break;
            }
        }
        Ok(())
    }

    /// Drops the changes of an unfinished commit. Returns an upper bound of the bytes that they
    /// count against the quota.
    pub(super) fn abandon(&mut self, buffer: &mut WriteBuffer<'_>, id: u64) -> u64 {
        let Some(staged) = self.staged.take() else { return 0 };
        self.is_abandoned = true;
        schedule_sweep(buffer, id);
        let log_bytes = staged.log_bytes.saturating_sub(self.totals.log_bytes);
        log_bytes + core::mem::take(&mut self.overlay_bytes)
    }

    /// Deletes some rows of a dropped view, or of an abandoned commit. Returns whether none are left.
    pub(super) fn sweep(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        id: u64,
    ) -> Result<bool, StoreError> {
        let ranges = match self.phase() {
            Phase::Dropped => {
                // In the order of their keys, because the sweep remembers only one.
                let tables = [
                    Table::QueryState,
                    Table::QueryOutput,
                    Table::ViewData,
                    Table::ViewOverlay,
                    Table::ViewLog,
                ];
                tables.map(|table| Key::of(table).u64(id).prefix()).into()
            }
            Phase::Abandoned => {
                vec![overlay_key(id, b"").prefix(), chunks_from(id, self.totals.next_change)]
            }
            Phase::Idle | Phase::Staging | Phase::Folding => return Ok(true),
        };
        for range in ranges {
            if !self.drain(buffer, range, |_, _| {})? {
                return Ok(false);
            }
        }
        self.is_abandoned = false;
        self.resume_from = Bytes::new();
        Ok(true)
    }

    /// Deletes as many rows of a range as the entry may, but at least one, and passes each to `handle`.
    /// Returns whether none are left.
    fn drain(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        range: KeyRange,
        handle: impl Fn(&mut WriteBuffer<'_>, &Row),
    ) -> Result<bool, StoreError> {
        let range = KeyRange { start: range.start.max(self.resume_from.clone()), end: range.end };
        if range.is_empty() {
            return Ok(true);
        }
        let mut rows = Vec::new();
        let mut work = buffer.removal_work;
        let mut next = None;
        for row in buffer.scan(&range.start, range.end.as_deref()) {
            let row = row?;
            if work >= buffer.config.limits.keys && !rows.is_empty() {
                next = Some(row.0);
                break;
            }
            work += work_of(row.0.len() + row.1.len());
            rows.push(row);
        }
        for (at, row) in rows.into_iter().enumerate() {
            // The budget may end earlier than estimated above, because counting a namespace's usage
            // also reads the rows that `handle` replaces.
            if at > 0 && is_spent(buffer) {
                next = Some(row.0);
                break;
            }
            handle(buffer, &row);
            spend(buffer, row.0.len() + row.1.len());
            buffer.delete(row.0);
        }
        let Some(next) = next else { return Ok(true) };
        self.resume_from = next;
        Ok(false)
    }

    fn shows_overlay(&self) -> bool {
        plant!(ViewOverlayVisibleEarly if self.staged.is_some() => return true);
        self.phase() == Phase::Folding
    }

    /// The committed row with a key.
    pub(super) fn row(
        &self,
        reader: &dyn Reader,
        id: u64,
        key: &[u8],
    ) -> Result<Option<Bytes>, StoreError> {
        get(reader, id, key, self.shows_overlay())
    }

    /// The first committed rows within the bounds of `keys`. The keys that the overlay deletes
    /// count as bytes too, so a page may be empty although it is not the last.
    pub(super) fn page(
        &self,
        reader: &dyn Reader,
        id: u64,
        keys: KeyBounds<'_>,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<ViewPage, StoreError> {
        let rows = scan(reader, keys.range_in(Table::ViewData, id), keys.backwards);
        let overlay: Rows<'_> = if self.shows_overlay() {
            let range = keys.range_in(Table::ViewOverlay, id);
            let start = range.start.max(self.resume_from.clone());
            scan(reader, KeyRange { start, end: range.end }, keys.backwards)
        } else {
            Box::new(core::iter::empty())
        };
        let mut merged = MergedRows::new(rows, overlay, keys.backwards)?;
        let mut page = ViewPage::default();
        let mut bytes = 0;
        while let Some((key, row)) = merged.peek() {
            if bytes > 0 && (page.rows.len() >= rows_max || bytes >= bytes_max) {
                page.next = Some(key);
                break;
            }
            merged.advance_past(&key)?;
            bytes += (key.len() + row.len()).max(1);
            if !row.is_empty() {
                page.rows.push((key, row));
            }
        }
        Ok(page)
    }
}

/// A view's rows and its overlay, in the order of their keys. Of equal keys, the overlay's wins.
struct MergedRows<'a> {
    rows: Rows<'a>,
    overlay: Rows<'a>,
    next_row: Option<Row>,
    next_overlay: Option<Row>,
    backwards: bool,
}

impl<'a> MergedRows<'a> {
    fn new(mut rows: Rows<'a>, mut overlay: Rows<'a>, backwards: bool) -> Result<Self, StoreError> {
        let next_row = next_without_prefix(&mut rows)?;
        let next_overlay = next_without_prefix(&mut overlay)?;
        Ok(Self { rows, overlay, next_row, next_overlay, backwards })
    }

    /// The next key with its row, which is empty if the overlay deletes it.
    fn peek(&self) -> Option<Row> {
        match (&self.next_row, &self.next_overlay) {
            (Some((key, _)), Some((overlay_key, _)))
                if key != overlay_key && (key < overlay_key) != self.backwards =>
            {
                self.next_row.clone()
            }
            (_, Some(_)) => self.next_overlay.clone(),
            (_, None) => self.next_row.clone(),
        }
    }

    fn advance_past(&mut self, key: &Bytes) -> Result<(), StoreError> {
        if self.next_overlay.as_ref().is_some_and(|(next, _)| next == key) {
            self.next_overlay = next_without_prefix(&mut self.overlay)?;
        }
        if self.next_row.as_ref().is_some_and(|(next, _)| next == key) {
            self.next_row = next_without_prefix(&mut self.rows)?;
        }
        Ok(())
    }
}

fn next_without_prefix(rows: &mut Rows<'_>) -> Result<Option<Row>, StoreError> {
    let next = rows.next().transpose()?;
    Ok(next.map(|(key, row)| (key.slice(VIEW_PREFIX_BYTES..), row)))
}

fn scan(reader: &dyn Reader, range: KeyRange, backwards: bool) -> Rows<'_> {
    if range.is_empty() {
        return Box::new(core::iter::empty());
    }
    let end = range.end.as_deref();
    if backwards { reader.scan_back(&range.start, end) } else { reader.scan(&range.start, end) }
}

fn chunks_from(id: u64, number: u64) -> KeyRange {
    KeyRange { start: chunk_key(id, number).bytes(), end: Some(chunk_key(id, u64::MAX).bytes()) }
}

/// An empty row of the overlay is a deletion.
fn get(
    reader: &dyn Reader,
    id: u64,
    key: &[u8],
    has_overlay: bool,
) -> Result<Option<Bytes>, StoreError> {
    if has_overlay && let Some(row) = reader.get(&overlay_key(id, key))? {
        return Ok(Some(row).filter(|row| !row.is_empty()));
    }
    reader.get(&row_key(id, key))
}

fn set(buffer: &mut WriteBuffer<'_>, id: u64, key: &[u8], row: &[u8]) {
    if row.is_empty() {
        buffer.delete(row_key(id, key))
    } else {
        buffer.put_copy(row_key(id, key), row)
    }
}

/// The refusal for a change that does not fit the stored rows. It becomes the reason for a pause.
fn mismatch(change: &ViewChange) -> Refusal {
    let fault = if change.before.is_empty() {
        &format!(
            "adds a second row with the same key, {:.200}: replace the view by one whose key is \
             unique, or by one without a PRIMARY KEY",
            String::from_utf8_lossy(&change.after)
        )
    } else {
        "changes a row that the view does not have: replace the view, which builds it again"
    };
    refusal(Reason::QueryFailed, format!("the write at position {} {fault}", change.position))
}

fn schedule_sweep(buffer: &mut WriteBuffer<'_>, id: u64) {
    buffer.set_timer(resume_time(buffer), TimerKind::ViewSweep, &id.to_be_bytes());
}

/// Schedules the deletion of the rows of a query. If it is a view, readers no longer find it.
pub(super) fn remove(buffer: &mut WriteBuffer<'_>, id: u64) {
    ViewMeta { is_dropped: true, ..ViewMeta::default() }.save(buffer, id);
    schedule_sweep(buffer, id);
}

/// Does one step of a scheduled sweep, and schedules the next.
pub(super) fn continue_sweep(buffer: &mut WriteBuffer<'_>, id: u64) -> Result<(), StoreError> {
    let Some(mut view) = buffer.load::<ViewMeta>(&view_key(id))? else { return Ok(()) };
    if !view.sweep(buffer, id)? {
        schedule_sweep(buffer, id);
    } else if view.is_dropped {
        buffer.delete(view_key(id));
        return Ok(());
    }
    view.save(buffer, id);
    Ok(())
}

/// Whether a view has this id, or a dropped query that still has rows.
pub(super) fn exists(reader: &dyn Reader, id: u64) -> Result<bool, StoreError> {
    Ok(reader.get(&view_key(id))?.is_some())
}

/// Compares the totals of each view with its rows and changes.
pub(crate) fn recount(recount: &crate::core::rows::recount::Recount<'_>) -> Result<(), StoreError> {
    let reader = recount.reader;
    for table in [Table::ViewData, Table::ViewOverlay, Table::ViewLog] {
        for (key, _) in recount.rows(Key::of(table))? {
            let has_view = exists(reader, last_number(&key[..VIEW_PREFIX_BYTES])?)?;
            recount.equal(&format!("the views of {key:?}"), has_view.into(), 1)?;
        }
    }
    for (key, _) in recount.rows(Key::of(Table::View))? {
        let id = last_number(&key)?;
        let Some(view) = ViewMeta::find(reader, id)? else { continue };
        let Totals { rows, bytes, next_change, log_bytes } = view.totals;
        let all = view.page(reader, id, KeyBounds::default(), usize::MAX, usize::MAX)?.rows;
        recount.equal("a view's rows", rows, all.len() as u64)?;
        let sizes = all.iter().map(|(key, row)| (key.len() + row.len()) as u64);
        recount.equal("a view's bytes", bytes, sizes.sum())?;
        let changes = view_log::read(reader, id, 0..next_change, usize::MAX)?.len() as u64;
        recount.equal("a view's changes", next_change - view.first_change, changes)?;
        let chunks = recount.rows(Key::of(Table::ViewLog).u64(id))?;
        let chunks = chunks.iter().filter(|(key, _)| key[..] < *chunk_key(id, next_change));
        let counted = chunks.map(|(key, chunk)| counted_bytes(key, chunk)).sum();
        recount.equal("the bytes of a view's changes", log_bytes, counted)?;
    }
    Ok(())
}
