//! Finds the events that trims, retention, compaction, deletions and erasures have removed.
//!
//! A read of several streams passes over removed events without an error. The list of streams has
//! their first retained versions, and the store's notices have the deleted streams. Look at them
//! after a read, so that a removal during the read is found too.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use futures_util::{TryStreamExt as _, future::try_join_all};
use quorate_proto::event::v1::{Deletion, ReadRequest, RecordedEvent, Stream};

use crate::{Gap, Store, StoreError, records::Records, store::first_event};

/// The most results that a repository keeps.
const CHECKS_MAX: usize = 1_024;

/// The removals that a reader has declared harmless.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tolerance {
    #[default]
    None,
    DeletedStreams,
    All,
}

/// The first events of a stream, which were removed.
pub(crate) struct Removal {
    /// Empty if the name is no longer known.
    pub(crate) stream: String,
    /// The last removed version.
    pub(crate) version: u64,
    /// No removed event had a later position.
    pub(crate) bound: u64,
    /// Whether the last removed event had exactly the position `bound`.
    pub(crate) is_exact: bool,
    /// Whether all events of the stream were removed.
    pub(crate) is_total: bool,
}

impl Removal {
    /// What a stream has lost at its start, unless the reader tolerates it.
    pub(crate) fn of(stream: Stream, tolerance: Tolerance) -> Option<Self> {
        let Stream { name, version, first_version, last_position, last_removed_position, .. } =
            stream;
        let is_tolerated =
            tolerance > Tolerance::None && first_version == stream.deleted_version + 1;
        let is_exact = last_removed_position > 0;
        (first_version > 1 && !is_tolerated).then(|| Self {
            stream: name,
            version: first_version - 1,
            bound: if is_exact { last_removed_position } else { last_position },
            is_exact,
            is_total: first_version > version,
        })
    }

    /// Looks up the exact position, which the notice of a deletion lacks, unless that is at most `floor`.
    pub(crate) async fn refine(&mut self, store: &dyn Store, floor: u64) -> Result<(), StoreError> {
        if !self.is_exact
            && self.bound > floor
            && !self.stream.is_empty()
            && let Some(exact) = store.describe(&self.stream).await?
            && let Some(exact) = Self::of(exact, Tolerance::None)
            && exact.is_exact
            && exact.version == self.version
        {
            self.bound = exact.bound;
            self.is_exact = true;
        }
        Ok(())
    }

    pub(crate) fn gap(self) -> Gap {
        let Self { stream, version, .. } = self;
        if stream.is_empty() { Gap::Unnamed } else { Gap::Stream { stream, version } }
    }

    /// Whether a removed event may have had a position after `floor`.
    pub(crate) async fn is_after(&self, store: &dyn Store, floor: u64) -> Result<bool, StoreError> {
        if self.bound <= floor || floor == 0 || self.is_exact || self.stream.is_empty() {
            return Ok(self.bound > floor);
        }
        // The bound is inexact. The first retained event, or else the stream's end, gives a closer one.
        let request = ReadRequest { stream: self.stream.clone(), ..ReadRequest::default() };
        if let Some(first) = first_event(store, request).await? {
            return Ok(first.version <= self.version || first.position - 1 > floor);
        }
        let stream = store.describe(&self.stream).await?;
        Ok(stream
            .is_none_or(|stream| stream.version < self.version || stream.last_position > floor))
    }
}

/// The result of [`survey`].
#[derive(Default)]
pub(crate) struct Survey {
    pub(crate) removals: Vec<Removal>,
    /// The streams that may lack events in the middle.
    compacted: Vec<String>,
    /// How many streams were listed.
    pub(crate) streams: usize,
}

/// The removals that may concern events after the position `after`. Events up to `floor` may be
/// missing, so it is no gap if the store has forgotten their deletions.
pub(crate) async fn survey(
    store: &dyn Store,
    prefixes: &[String],
    tolerance: Tolerance,
    after: u64,
    floor: u64,
) -> Result<Survey, StoreError> {
    let mut survey = Survey::default();
    for prefix in prefixes {
        let mut pages = store.streams(prefix);
        while let Some(page) = pages.try_next().await? {
            survey.streams += page.len();
            let changed = |stream: &Stream| stream.last_position > after && !stream.deleted;
            for stream in page.into_iter().filter(changed) {
                if stream.limits.is_some_and(|limits| limits.compact()) {
                    survey.compacted.push(stream.name.clone());
                }
                survey.removals.extend(Removal::of(stream, tolerance));
            }
        }
        // After the list, so that a stream that is deleted in between is in one of them.
        if tolerance == Tolerance::None {
            survey.removals.extend(deleted(store, prefix, after, floor).await?);
        }
    }
    Ok(survey)
}

async fn deleted(
    store: &dyn Store,
    prefix: &str,
    after: u64,
    floor: u64,
) -> Result<Vec<Removal>, StoreError> {
    let last = store.removals(prefix).await?.map_or(u64::MAX, |known| known.last_deletion_position);
    if last <= after {
        return Ok(Vec::new());
    }
    let mut notices = store.deletions(prefix, after).await;
    if matches!(notices, Err(StoreError::Trimmed(_))) && floor > after {
        notices = store.deletions(prefix, floor).await;
    }
    let notices = match notices {
        // The store has forgotten some deletions. Assume the worst: any stream, at any position.
        Err(StoreError::Trimmed(_)) => vec![Deletion { position: u64::MAX, ..Deletion::default() }],
        notices => notices?,
    };
    let removal = |Deletion { stream, version, position, .. }| Removal {
        // A notice without a name may be of other streams.
        bound: if stream.is_empty() { position.min(last) } else { position },
        stream,
        version,
        is_exact: false,
        is_total: true,
    };
    Ok(notices.into_iter().map(removal).collect())
}

/// The properties of a query that its gaps depend on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Reader {
    pub(crate) aggregate: &'static str,
    pub(crate) prefixes: Vec<String>,
    pub(crate) tolerance: Tolerance,
}

/// The results of [`find`] for the queries of a repository. Each holds until the next removal.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    results: Mutex<BTreeMap<Reader, Checked>>,
    /// Queries that arrive during a listing wait for its result.
    listing: tokio::sync::Mutex<()>,
}

#[derive(Clone, Debug)]
struct Checked {
    /// The stamp of the removals under each prefix, at the time of the check.
    stamps: Vec<u64>,
    gap: Option<Gap>,
    /// The position up to which gaps were accepted at that time.
    accepted: u64,
}

impl Checks {
    fn results(&self) -> MutexGuard<'_, BTreeMap<Reader, Checked>> {
        self.results.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a check has found no gap, and nothing was removed since.
    fn is_known_complete(&self, key: &Reader, stamps: &[u64]) -> bool {
        self.results()
            .get(key)
            .is_some_and(|checked| checked.stamps == stamps && checked.gap.is_none())
    }

    /// The gap that a check has found, if nothing was removed or accepted since.
    fn known_gap(&self, key: &Reader, stamps: &[u64], accepted: u64) -> Option<Gap> {
        let results = self.results();
        let checked = results.get(key)?;
        if checked.stamps == stamps && checked.accepted == accepted {
            checked.gap.clone()
        } else {
            None
        }
    }

    /// As [`find`], for the queries of an aggregate.
    pub(crate) async fn find(
        &self,
        store: &dyn Store,
        key: Reader,
        records: &Records,
    ) -> Result<Option<Gap>, StoreError> {
        let Reader { prefixes, tolerance, .. } = &key;
        let removals = try_join_all(prefixes.iter().map(|prefix| store.removals(prefix))).await?;
        let stamps: Option<Vec<u64>> =
            removals.into_iter().map(|removal| Some(removal?.stamp)).collect();
        let Some(stamps) = stamps else { return find(store, prefixes, *tolerance, records).await };
        if self.is_known_complete(&key, &stamps) {
            return Ok(None);
        }
        let _listing = self.listing.lock().await;
        if self.is_known_complete(&key, &stamps) {
            return Ok(None);
        }
        let accepted = records.accepted().await?.position;
        if let Some(gap) = self.known_gap(&key, &stamps, accepted) {
            return Ok(Some(gap));
        }
        let gap = find(store, prefixes, *tolerance, records).await?;
        let mut results = self.results();
        if results.len() == CHECKS_MAX {
            results.clear();
        }
        results.insert(key.clone(), Checked { stamps, gap: gap.clone(), accepted });
        Ok(gap)
    }
}

/// A gap for a reader that needs all events of these streams, unless its operator has accepted it.
pub(crate) async fn find(
    store: &dyn Store,
    prefixes: &[String],
    tolerance: Tolerance,
    records: &Records,
) -> Result<Option<Gap>, StoreError> {
    if tolerance == Tolerance::All {
        return Ok(None);
    }
    let floor = records.accepted().await?.position;
    let survey = survey(store, prefixes, tolerance, floor, floor).await?;
    for removal in survey.removals {
        if removal.is_after(store, floor).await? {
            return Ok(Some(removal.gap()));
        }
    }
    for stream in survey.compacted {
        if let Some(gap) = in_stream(store, &stream, floor).await? {
            return Ok(Some(gap));
        }
    }
    Ok(None)
}

/// The first gap in the versions of a stream that may have had events after a position.
pub(crate) async fn in_stream(
    store: &dyn Store,
    stream: &str,
    floor: u64,
) -> Result<Option<Gap>, StoreError> {
    let mut batches = store.read(ReadRequest { stream: stream.to_owned(), ..Default::default() });
    let mut last = 0;
    while let Some(events) = batches.try_next().await? {
        for event in events {
            if event.version > last + 1 && event.position - 1 > floor {
                return Ok(Some(before(&event)));
            }
            last = event.version;
        }
    }
    Ok(None)
}

/// The gap directly before an event.
pub(crate) fn before(event: &RecordedEvent) -> Gap {
    Gap::Stream { stream: event.stream.clone(), version: event.version - 1 }
}
