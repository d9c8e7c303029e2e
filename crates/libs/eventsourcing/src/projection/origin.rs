//! Which history a view was built from, and whether a store continues that history.
//!
//! A restore gives a store another identity and reuses the positions after its backup. A view may
//! continue in such a store only if the store has the last event that the view has read.

use std::collections::BTreeSet;

use quorate_proto::event::v1::{EventFilter, ReadRequest, RecordedEvent};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::{ProjectionError, Restored, Selection, Store, selection, store::first_event};

/// Which events a view was built from. [`Views`](crate::Views) save it with the position, in any
/// format of serde, and need not look into it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Origin {
    /// The identity of the store.
    pub(super) store: String,
    /// A digest of each filter of the selection.
    filters: BTreeSet<String>,
    /// The position and the digest of the last event that the view has read.
    last: Option<(u64, String)>,
    /// No event up to this position is missing from the view, except in accepted gaps.
    pub(super) verified: u64,
    /// Events up to this position were applied by release 0.1, which kept no versions of streams.
    pub(super) inherited: u64,
    /// Whether a projector has found that its store has another history.
    pub(super) is_obsolete: bool,
}

/// A digest of fixed length. Views keep it in place of a stream's name, which may be erased.
pub(super) fn digest(text: &str) -> String {
    format!("{:032x}", xxh3_128(text.as_bytes()))
}

fn event_digest(event: &RecordedEvent) -> String {
    let time = event.record_time.unwrap_or_default();
    digest(&format!("{} {} {} {}", event.stream, event.id, time.seconds, time.nanos))
}

fn filter_digest(filter: &EventFilter) -> String {
    let [types, tags] = [&filter.types, &filter.tags].map(BTreeSet::from_iter);
    digest(&serde_json::json!([filter.stream_prefix, types, tags]).to_string())
}

impl Origin {
    /// The origin of a view without events.
    pub(super) fn new(store: String, selection: &Selection) -> Self {
        let mut filters = selection.filters();
        if filters.is_empty() {
            filters.push(selection::of_prefix(""));
        }
        Self { store, filters: filters.iter().map(filter_digest).collect(), ..Self::default() }
    }

    /// The origin of a view with the same store and selection, but without events.
    pub(super) fn emptied(&self) -> Self {
        Self { store: self.store.clone(), filters: self.filters.clone(), ..Self::default() }
    }

    /// Whether both views get the same events.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        (&self.store, &self.filters) == (&other.store, &other.filters)
    }

    /// Records the last event that the view has read.
    pub(super) fn pass(&mut self, event: &RecordedEvent) {
        self.last = Some((event.position, event_digest(event)));
    }

    /// The origin of a view at this position whose events no store has.
    pub(super) fn unknown(self, position: u64) -> Self {
        // No event has this digest.
        Self { last: Some((position, String::new())), ..self }
    }

    /// The origin of a view at a position that is taken to fit this store, without a proof.
    pub(super) async fn adopt(
        mut self,
        store: &dyn Store,
        selection: &Selection,
        position: u64,
    ) -> Result<Self, ProjectionError> {
        if position > store.last_position().await? {
            return Err(Restored::new(&self.store).into());
        }
        if position > 0 {
            let request = ReadRequest { backwards: true, ..read_from(selection, position) };
            match first_event(store, request).await? {
                Some(event) => self.pass(&event),
                None => return Ok(self.unknown(position)),
            }
        }
        Ok(self)
    }

    /// Where a view with this origin and position continues. `now` is the origin of a new view.
    pub(super) async fn resume(
        self,
        position: u64,
        now: Self,
        store: &dyn Store,
        selection: &Selection,
    ) -> Result<(u64, Self), ProjectionError> {
        let position = self.position_in(store, &now.store, selection, position).await?;
        self.check_selection(&now, store, selection, position).await?;
        let verified = self.verified.min(position);
        let inherited = self.inherited.min(position);
        Ok((position, Self { last: self.last, verified, inherited, ..now }))
    }

    /// Where the view continues in the store with this identity, if that has the view's history.
    async fn position_in(
        &self,
        store: &dyn Store,
        identity: &str,
        selection: &Selection,
        saved: u64,
    ) -> Result<u64, ProjectionError> {
        // Positions begin at 1, so a view without events is at 0.
        let (last, digest) = self.last.clone().unwrap_or_default();
        let found = match last {
            0 => None,
            last => first_event(store, read_from(selection, last)).await?,
        };
        // `None` if the store has no event to compare, for example after a trim.
        let is_same = found
            .filter(|event| event.position == last)
            .map(|event| event_digest(&event) == digest);
        if self.store == identity {
            // A copy of the data directories has the same identity.
            if is_same.unwrap_or(!self.is_obsolete) && saved <= store.last_position().await? {
                return Ok(saved);
            }
        } else if last == 0 || is_same == Some(true) {
            // The positions after the view's last event may have other events now.
            return Ok(last);
        }
        Err(Restored::new(identity).into())
    }

    /// Checks that no filter was removed, and that no new one selects an event up to `position`.
    async fn check_selection(
        &self,
        now: &Self,
        store: &dyn Store,
        selection: &Selection,
        position: u64,
    ) -> Result<(), ProjectionError> {
        if !self.filters.is_subset(&now.filters) {
            return Err(ProjectionError::OtherSelection);
        }
        let mut added = selection.filters();
        added.retain(|filter| !self.filters.contains(&filter_digest(filter)));
        if !added.is_empty() {
            let request = ReadRequest { filters: added, ..ReadRequest::default() };
            if first_event(store, request).await?.is_some_and(|event| event.position <= position) {
                return Err(ProjectionError::OtherSelection);
            }
        }
        Ok(())
    }
}

fn read_from(selection: &Selection, from: u64) -> ReadRequest {
    let filters = selection.prefixes().iter().map(|prefix| selection::of_prefix(prefix)).collect();
    ReadRequest { from, filters, ..ReadRequest::default() }
}
