//! Checks that no event was removed before a view got it.
//!
//! A subscription at the live end misses nothing, and neither does a batch without a jump in its
//! positions. Other batches get two checks. The versions of each stream must continue those in the
//! view. And a survey of the streams finds removed events that no later event reveals.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::event::v1::{ReadRequest, RecordedEvent, SubscribeResponse};

use crate::{
    Gap, Origin, Projection, ProjectionError, Selection, Store, StoreError, Views,
    gaps::{self, Removal, Tolerance},
    projection::{
        apply::{Applier, Evidence, Target},
        origin::digest,
    },
    records::Records,
    store::first_event,
};

/// The checks of one subscription.
pub(super) struct Audit<'a, V, P> {
    pub(super) store: &'a dyn Store,
    pub(super) records: &'a Records,
    pub(super) applier: &'a Applier<V, P>,
    pub(super) selection: &'a Selection,
    pub(super) state: AuditState,
}

#[derive(Default)]
pub(super) struct AuditState {
    is_live: bool,
    /// The evidence for the events since the view was last saved.
    pub(super) evidence: Evidence,
    /// Events up to this position may be missing.
    accepted: u64,
    /// After how many events the next survey is due: as many as the last one listed streams, so that
    /// surveys cost no more than the events.
    survey_in: usize,
}

impl AuditState {
    /// For a view with this origin and position.
    pub(super) fn new(origin: &Origin, position: u64) -> Self {
        let mut state = Self { accepted: origin.inherited, ..Self::default() };
        state.saved(origin, position);
        state
    }

    /// Continues after the view was saved, by this process or by another one.
    pub(super) fn saved(&mut self, origin: &Origin, position: u64) {
        self.evidence =
            if origin.verified < position { Evidence::None } else { Evidence::Complete };
    }
}

impl<V: Views, P: Projection<Target<V>>> Audit<'_, V, P> {
    /// Checks a response that covers so many positions, before its events are applied.
    pub(super) async fn check(
        &mut self,
        origin: &Origin,
        response: &SubscribeResponse,
        positions: u64,
    ) -> Result<(), ProjectionError> {
        let SubscribeResponse { events, caught_up, fell_behind, .. } = response;
        if self.selection.tolerance == Tolerance::All {
            self.state.evidence = Evidence::Surveyed;
            return Ok(());
        }
        self.state.is_live &= !fell_behind;
        let is_complete = self.state.is_live || events.len() as u64 == positions;
        if !is_complete {
            self.state.evidence = Evidence::None;
        }
        self.state.survey_in = self.state.survey_in.saturating_sub(events.len());
        let is_due = self.state.survey_in == 0 || *caught_up || self.state.is_live;
        let surveys = self.state.evidence == Evidence::None && is_due;
        // The operator's records are read only at a gap. If they accept more, the checks run again.
        loop {
            let mut gap = if is_complete { None } else { self.find_version_gap(events).await? };
            if gap.is_none() && surveys {
                gap = self.survey(origin, events).await?;
            }
            let Some(gap) = gap else { break };
            let accepted = self.records.accepted().await?.position;
            if accepted <= self.state.accepted {
                return Err(gap.into());
            }
            tracing::warn!(projection = P::NAME, position = accepted, "gaps accepted");
            self.state.accepted = accepted;
        }
        if surveys {
            self.state.evidence = Evidence::Surveyed;
        }
        self.state.is_live |= caught_up;
        Ok(())
    }

    /// The gap before an event whose version does not follow the last one of its stream.
    async fn find_version_gap(
        &self,
        events: &[RecordedEvent],
    ) -> Result<Option<Gap>, ProjectionError> {
        let continuing = events.iter().filter(|event| event.version > 1);
        let mut versions =
            self.versions(continuing.map(|event| digest(&event.stream)).collect()).await?;
        for event in events {
            let last = versions.entry(digest(&event.stream)).or_default();
            // Another process may have applied later events.
            if event.version > *last + 1
                && event.position - 1 > self.state.accepted
                && !self.has_predecessor(event).await?
                && !self.follows_allowed_gap(event).await?
            {
                return Ok(Some(gaps::before(event)));
            }
            *last = event.version.max(*last);
        }
        Ok(None)
    }

    /// If the event before still exists, the view has it, even if release 0.1 did not note that.
    async fn has_predecessor(&self, event: &RecordedEvent) -> Result<bool, StoreError> {
        let stream = event.stream.clone();
        let from = event.version - 1;
        match first_event(self.store, ReadRequest { stream, from, ..Default::default() }).await {
            Err(StoreError::Trimmed(_)) => Ok(false),
            found => Ok(found?.is_some_and(|event| event.version == from)),
        }
    }

    /// Whether the event is the first of its stream, after a removal that is accepted or tolerated.
    async fn follows_allowed_gap(&self, event: &RecordedEvent) -> Result<bool, StoreError> {
        let stream = self.store.describe(&event.stream).await?;
        Ok(stream.filter(|stream| stream.first_version == event.version).is_some_and(|stream| {
            let removal = Removal::of(stream, self.selection.tolerance);
            removal.is_none_or(|removal| removal.bound <= self.state.accepted)
        }))
    }

    /// A removal of events that are neither in the view nor in this batch.
    async fn survey(
        &mut self,
        origin: &Origin,
        events: &[RecordedEvent],
    ) -> Result<Option<Gap>, ProjectionError> {
        let prefixes = self.selection.prefixes();
        let tolerance = self.selection.tolerance;
        let floor = origin.verified.max(self.state.accepted);
        let mut survey =
            gaps::survey(self.store, &prefixes, tolerance, origin.verified, floor).await?;
        self.state.survey_in = survey.streams;
        let streams = survey.removals.iter().map(|removal| digest(&removal.stream)).collect();
        let mut versions = self.versions(streams).await?;
        for event in events {
            let last = versions.entry(digest(&event.stream)).or_default();
            *last = event.version.max(*last);
        }
        // An erased name begins at version 1 again, so versions alone can mislead.
        for removal in &mut survey.removals {
            if versions.get(&digest(&removal.stream)).is_some_and(|last| *last >= removal.version) {
                removal.refine(self.store, floor).await?;
            }
        }
        // A removal whose exact position is after the view's was not seen, whatever its version.
        let mut position = floor;
        if survey.removals.iter().any(|removal| removal.is_exact && removal.bound > floor) {
            // This transaction only reads the view's position, and is dropped.
            let begun = self.applier.views.begin(P::NAME, P::VERSION).await;
            let (_view, progress) = begun.map_err(ProjectionError::View)?;
            position = progress.position.unwrap_or_default().max(floor);
        }
        let is_unseen = |removal: &Removal| {
            let is_in_batch =
                events.binary_search_by_key(&removal.bound, |event| event.position).is_ok();
            removal.is_exact && removal.bound > position && !is_in_batch
        };
        let mut passed = BTreeMap::new();
        for removal in survey.removals {
            let stream = digest(&removal.stream);
            let is_named = !removal.stream.is_empty();
            let has_version = versions.get(&stream).is_some_and(|last| *last >= removal.version);
            if is_named && has_version && !is_unseen(&removal) {
                continue;
            }
            if removal.is_after(self.store, floor).await? {
                return Ok(Some(removal.gap()));
            }
            if is_named && removal.is_total {
                // The stream's next event must not look like a new gap.
                let last = passed.entry(stream).or_default();
                *last = removal.version.max(*last);
            }
        }
        self.applier.note_versions(origin, passed).await?;
        Ok(None)
    }

    /// The last versions that the view has of these streams.
    async fn versions(
        &self,
        streams: BTreeSet<String>,
    ) -> Result<BTreeMap<String, u64>, ProjectionError> {
        if streams.is_empty() {
            return Ok(BTreeMap::new());
        }
        let streams = Vec::from_iter(streams);
        let versions = self.applier.views.stream_versions(P::NAME, P::VERSION, &streams).await;
        versions.map_err(ProjectionError::View)
    }
}
