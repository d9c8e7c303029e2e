//! Reads of the revisioned keyspace, now or at a past revision, for a run of entries and for a
//! view. Never writes.

use core::ops::ControlFlow;

use bytes::Bytes;

use crate::core::{
    budget::Budget,
    error::{Error, invalid},
    limits::check_range,
    rows::{
        effect::Keyspace,
        head::Head,
        keyspace::{self, ChangeId, ChangeRow, Current},
        pending::Pending,
        tables::{Fields, Key, Table},
    },
};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    kv::v1::{KeyValue, RangeRequest, RangeResponse, whole_range::SortBy},
    refusal,
};
use quorate_store::{Reader, StoreError};
use quorate_types::{KeyRange, Revision, plant};

/// The maximum number of bytes of keys and values in the response to one range, so that it fits
/// into a gRPC message of 4 MiB. The first key is always returned.
const RANGE_BYTES_MAX: usize = 3 << 20;

/// The maximum number of keys that one range returns.
const RANGE_KEYS_MAX: usize = 10_000;

/// The maximum number of keys that one request counts.
const COUNTED_KEYS_MAX: u64 = 1_000_000;

/// The maximum number of bytes that one range reads at a past revision, approximately. Versions
/// that it passes and values that it omits count too.
const PAST_BYTES_MAX: u64 = 32 << 20;

/// The maximum number of keys and versions that one range reads at a past revision.
const PAST_ROWS_MAX: u64 = 2 * COUNTED_KEYS_MAX;

/// Checks a range against the limits in the proto files.
///
/// # Errors
/// The refusal of the request.
pub fn validate_range(request: &RangeRequest) -> Result<(), Refusal> {
    if request.whole.is_some_and(|whole| SortBy::try_from(whole.sort_by).is_err()) {
        return Err(invalid("`sort_by` is not a known field"));
    }
    check_range("range", &request.key, &request.range_end)
}

/// Checks that a revision can be read.
pub(crate) fn check_revision(
    head: &Head,
    keyspace: Keyspace,
    revision: Revision,
) -> Result<(), Refusal> {
    let newest = head.revision_of(keyspace);
    if revision > newest {
        return Err(future(revision, newest));
    }
    if revision < head.compact_revision_of(keyspace) {
        return Err(compacted(head, keyspace, revision));
    }
    Ok(())
}

/// The refusal for a revision after the newest.
pub(crate) fn future(revision: Revision, newest: Revision) -> Refusal {
    let message = format!("revision {revision} does not exist yet: the newest is {newest}");
    refusal(Reason::FutureRevision, message).with("revision", newest)
}

/// The refusal for a revision whose history was compacted.
pub(crate) fn compacted(head: &Head, keyspace: Keyspace, revision: Revision) -> Refusal {
    let compact = head.compact_revision_of(keyspace);
    let message =
        format!("revision {revision} was compacted: history is kept after revision {compact}");
    refusal(Reason::Compacted, message).with("compact_revision", compact)
}

/// The newest version of a user's key; `None` if it does not exist.
pub(crate) fn existing(
    reader: &dyn Reader,
    head: &Head,
    key: &[u8],
) -> Result<Option<Current>, StoreError> {
    let Some(current) = keyspace::current(reader, Keyspace::User, key)? else { return Ok(None) };
    let pending = Pending::load(reader, head)?;
    let is_deleted = pending.hiding(key, current.origin()).is_some();
    plant!(DeletedKeysStayVisible => let is_deleted = false);
    Ok((!is_deleted).then_some(current))
}

/// The users' keys of a range, ascending. `None` is the row of a deleted key, which is work too.
pub(crate) fn existing_in<'a>(
    reader: &'a dyn Reader,
    head: &Head,
    range: &KeyRange,
) -> Result<impl Iterator<Item = Result<Option<(Bytes, Current)>, StoreError>> + use<'a>, StoreError>
{
    let mut hidden = Pending::load(reader, head)?.through(head.kv_revision());
    let rows = (!range.is_empty()).then(|| keyspace::currents(reader, Keyspace::User, range));
    Ok(rows.into_iter().flatten().map(move |row| {
        Ok(Some(row?).filter(|(key, current)| !hidden.hides(key, current.origin())))
    }))
}

/// One page of a range. Reads at most one key after the page. If the budget is exceeded, the
/// response is incomplete and the caller rejects the request.
pub(crate) fn page(
    reader: &dyn Reader,
    head: &Head,
    request: &RangeRequest,
    budget: &mut Budget,
) -> Result<RangeResponse, Error> {
    let mut page = Page::new(request, budget);
    scan(reader, head, request, &mut page)?;
    let Page { kvs, count, next_key, .. } = page;
    let more = !next_key.is_empty();
    let revision = head.kv_revision().value();
    Ok(RangeResponse { kvs, count, more, revision, next_key })
}

/// Receives the keys of a range in ascending order.
pub(crate) trait Collector {
    /// Counts what is read.
    fn budget(&mut self) -> &mut Budget;

    /// Takes a key. Breaks if no more are needed.
    fn add(&mut self, reader: &dyn Reader, found: FoundKey) -> Result<ControlFlow<()>, StoreError>;

    /// Whether to end before this key, after much history was read.
    fn ends_before(&mut self, key: &Bytes) -> bool;
}

/// Passes the keys of a request's range, at its revision, to a collector.
pub(crate) fn scan(
    reader: &dyn Reader,
    head: &Head,
    request: &RangeRequest,
    page: &mut impl Collector,
) -> Result<(), Error> {
    let revision = Revision::new(request.revision);
    let newest = head.kv_revision();
    let at = if revision.is_zero() { newest } else { revision };
    check_revision(head, Keyspace::User, at)?;
    let range = KeyRange::from_wire(&request.key, &request.range_end);
    if range.is_empty() {
        return Ok(());
    }
    if request.range_end.is_empty() && at == newest {
        if let Some(current) = existing(reader, head, &request.key)? {
            // There is only one key, so it does not matter whether the collector wants more.
            let _ = page.add(reader, FoundKey::Newest(request.key.clone(), current))?;
        }
    } else if at == newest {
        for row in existing_in(reader, head, &range)? {
            let continues = match row? {
                Some((key, current)) => {
                    page.add(reader, FoundKey::Newest(key, current))?.is_continue()
                }
                None => page.budget().spend(1, 0),
            };
            if !continues {
                break;
            }
        }
    } else {
        add_keys_at(reader, head, &range, at, page)?;
    }
    Ok(())
}

/// Adds the version of each key that was current at a revision, until the page is full.
///
/// A key that existed then either exists now or has the waypoint of its deletion.
fn add_keys_at(
    reader: &dyn Reader,
    head: &Head,
    range: &KeyRange,
    at: Revision,
    page: &mut impl Collector,
) -> Result<(), StoreError> {
    let mut hidden = Pending::load(reader, head)?.through(at);
    let end = range.end.as_ref().map(|end| keyspace::waypoints(end).bytes());
    let end = end.or_else(|| Key::of(Table::Waypoint).prefix().end);
    // A key is "marked" if it has a waypoint. The loop merges those keys with the existing ones.
    let first_marked = |from: Key| {
        let row = reader.scan(&from, end.as_deref()).next();
        row.map(|row| Fields::of_key(&row?.0).name()).transpose()
    };
    let mut currents = keyspace::currents(reader, Keyspace::User, range);
    let mut existing = currents.next().transpose()?;
    let mut marked = first_marked(keyspace::waypoints(&range.start))?;
    let before = *page.budget();
    while let Some(key) = existing.iter().map(|(key, _)| key).chain(&marked).min().cloned() {
        let spent = page.budget().spent_since(&before);
        let has_read_enough = spent.keys > PAST_ROWS_MAX || spent.bytes > PAST_BYTES_MAX;
        if has_read_enough && page.ends_before(&key) {
            break;
        }
        let current = existing.take_if(|(of, _)| *of == key).map(|(_, current)| current);
        let is_marked = marked.as_ref() == Some(&key);
        let found = match current {
            Some(current) if hidden.hides(&key, current.origin()) => None,
            Some(current) if current.id.revision <= at => {
                Some(FoundKey::Newest(key.clone(), current))
            }
            _ => {
                let waypoint = if is_marked { waypoint_after(reader, &key, at)? } else { None };
                let newest = current.filter(|row| row.create_revision <= at.value());
                let from = waypoint.or_else(|| newest.map(|row| row.id)).unwrap_or_default();
                walk_back(reader, from, at, page.budget())?
                    .map(|id| FoundKey::Past(key.clone(), id))
            }
        };
        let continues = match found {
            Some(found) => page.add(reader, found)?.is_continue(),
            None => page.budget().spend(1, key.len()),
        };
        if !continues {
            break;
        }
        if current.is_some() {
            existing = currents.next().transpose()?;
        }
        if is_marked {
            marked = first_marked(keyspace::waypoints(&key).u64(u64::MAX).u8(0))?;
        }
    }
    Ok(())
}

/// The version to which the first waypoint of a key after a revision points.
fn waypoint_after(
    reader: &dyn Reader,
    key: &[u8],
    at: Revision,
) -> Result<Option<ChangeId>, StoreError> {
    let start = keyspace::waypoints(key).u64(at.next().value());
    let row = reader.scan(&start, keyspace::waypoints(key).prefix().end.as_deref()).next();
    row.map(|row| ChangeId::decode(&mut Fields::of_value(&row?.1))).transpose()
}

/// Follows a key's versions back to the one at a revision. `None` if the key was created later, or
/// if the budget is exceeded.
fn walk_back(
    reader: &dyn Reader,
    mut id: ChangeId,
    at: Revision,
    budget: &mut Budget,
) -> Result<Option<ChangeId>, StoreError> {
    while id.revision > at {
        let row = ChangeRow::load(reader, id)?;
        if row.replaced.revision >= id.revision {
            return Err(StoreError::Corrupt(format!(
                "revision {} replaces a later one",
                id.revision
            )));
        }
        if !budget.spend(1, row.bytes()) {
            return Ok(None);
        }
        id = row.replaced;
    }
    Ok((!id.revision.is_zero()).then_some(id))
}

/// A key in a range before its version is read.
pub(crate) enum FoundKey {
    /// The key, and what is known of its newest version.
    Newest(Bytes, Current),
    /// The key, and the position of the version.
    Past(Bytes, ChangeId),
}

impl FoundKey {
    pub(crate) fn key(&self) -> &Bytes {
        let (Self::Newest(key, _) | Self::Past(key, _)) = self;
        key
    }

    /// Reads the version, and returns it with the bytes of key and value that were read. The newest
    /// one needs no lookup if its value is not requested.
    pub(crate) fn load(
        &self,
        reader: &dyn Reader,
        keys_only: bool,
    ) -> Result<(KeyValue, usize), StoreError> {
        let mut kv = match self {
            Self::Newest(key, current) if keys_only => current.describe(key),
            Self::Newest(_, Current { id, .. }) | Self::Past(_, id) => keyspace::load(reader, *id)?,
        };
        let bytes = kv.key.len() + kv.value.len();
        plant!(KeyKeepsItsRow if keys_only => kv.value.clear());
        plant!(KeyKeepsItsRow => return Ok((kv, bytes)));
        if keys_only && matches!(self, Self::Past(..)) {
            // The key and the value are slices of the stored row, and would keep it in memory.
            kv.key = Bytes::copy_from_slice(&kv.key);
            kv.value = Bytes::new();
        }
        Ok((kv, bytes))
    }
}

/// The response to a range while it is built.
struct Page<'a> {
    budget: &'a mut Budget,
    limit: usize,
    count_only: bool,
    keys_only: bool,
    kvs: Vec<KeyValue>,
    bytes: usize,
    count: u64,
    /// The first key that was omitted; empty if there is none.
    next_key: Bytes,
}

impl<'a> Page<'a> {
    fn new(request: &RangeRequest, budget: &'a mut Budget) -> Self {
        let limit = match usize::try_from(request.limit) {
            Ok(limit) if limit > 0 => limit.min(RANGE_KEYS_MAX),
            _ => RANGE_KEYS_MAX,
        };
        Self {
            budget,
            limit,
            count_only: request.count_only,
            keys_only: request.keys_only,
            kvs: Vec::new(),
            bytes: 0,
            count: 0,
            next_key: Bytes::new(),
        }
    }
}

impl Collector for Page<'_> {
    fn budget(&mut self) -> &mut Budget {
        self.budget
    }

    fn ends_before(&mut self, key: &Bytes) -> bool {
        self.next_key = key.clone();
        true
    }

    /// Adds a key, or records it as the first omitted one.
    fn add(&mut self, reader: &dyn Reader, found: FoundKey) -> Result<ControlFlow<()>, StoreError> {
        if !self.budget.spend(1, 0) {
            return Ok(ControlFlow::Break(()));
        }
        let full = if self.count_only {
            self.count == COUNTED_KEYS_MAX
        } else {
            self.kvs.len() == self.limit
        };
        if full {
            self.next_key = found.key().clone();
            return Ok(ControlFlow::Break(()));
        }
        if self.count_only {
            if !self.budget.spend(0, found.key().len()) {
                return Ok(ControlFlow::Break(()));
            }
        } else {
            let (kv, read_bytes) = found.load(reader, self.keys_only)?;
            if !self.budget.spend(0, read_bytes) {
                return Ok(ControlFlow::Break(()));
            }
            // The fixed part is an estimate of the other fields.
            self.bytes += kv.key.len() + kv.value.len() + 64;
            if self.bytes > RANGE_BYTES_MAX && !self.kvs.is_empty() {
                self.next_key = found.key().clone();
                return Ok(ControlFlow::Break(()));
            }
            self.kvs.push(kv);
        }
        self.count += 1;
        Ok(ControlFlow::Continue(()))
    }
}

#[cfg(test)]
mod tests;
