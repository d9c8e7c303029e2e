//! Applies batches of events to a view, each event once.
//!
//! It knows neither where events come from nor time, so the simulator runs it as it is.

use std::{collections::BTreeMap, ops::Deref, slice};

use quorate_proto::event::v1::RecordedEvent;
use quorate_runtime::catch_panic_async;
use quorate_types::plant;

use crate::{
    BoxError, Checkpoint, Origin, Progress, Projection, ProjectionError, Recorded, Selection,
    ViewError, Views, error::Unknown, gaps::Tolerance, projection::origin::digest,
};

/// What a projection changes in a kind of view.
pub(super) type Target<V> = <<V as Views>::Transaction as Deref>::Target;

/// A projection with its view.
#[derive(Clone, Debug)]
pub struct Applier<V, P> {
    pub(super) views: V,
    pub(super) projection: P,
}

/// Events that follow each other.
#[derive(Clone, Copy, Debug, Default)]
pub struct Batch<'a> {
    /// The position after which the batch begins.
    pub after: u64,
    /// All events that the store has for the projection between `after` and `through`, in order.
    pub events: &'a [RecordedEvent],
    /// The last position that the batch covers.
    pub through: u64,
    /// Whether a subscription has reached the live end.
    pub caught_up: bool,
    /// The store and selection of the events, which must be those of the view; `None` is not checked.
    pub origin: Option<&'a Origin>,
    /// Whether removed events can be missing.
    pub evidence: Evidence,
    /// The positions of events that are not applied.
    pub parked: &'a [u64],
}

/// What is known about removed events.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Evidence {
    /// Removed events may be missing.
    #[default]
    None,
    /// The batch lacks no event.
    Complete,
    /// The batch lacks no event, and neither does the view as it was when the batch began.
    Surveyed,
}

impl Batch<'_> {
    /// Whether a view at `position`, which is verified up to `verified`, lacks no event after this batch.
    fn proves_complete(&self, position: u64, verified: u64) -> bool {
        // Another process may have added events without a check.
        let is_view_verified = verified >= position;
        match self.evidence {
            Evidence::None => false,
            Evidence::Complete => is_view_verified,
            Evidence::Surveyed => is_view_verified || position == self.after,
        }
    }
}

/// The events of a batch that the view lacks.
struct Pending<'a> {
    events: &'a [RecordedEvent],
    /// The positions of events that are not applied.
    parked: &'a [u64],
    /// The projection may have seen the events up to this position before.
    replayed_through: u64,
}

/// Why a batch was not saved.
enum Failure {
    /// The projection failed on the event at this position.
    Event(u64, ProjectionError),
    /// The changes of events up to this position cannot be saved.
    Refused(u64, BoxError),
    /// The view could not be reached, or is not where the batch begins.
    View(BoxError),
}

impl Failure {
    /// The error of a batch with these events: one, or none.
    fn into_error(self, events: &[RecordedEvent]) -> ProjectionError {
        match (self, events) {
            (Self::Event(_, error), _) => error,
            (Self::Refused(_, source), [event, ..]) => failed(event, source),
            (Self::Refused(_, error) | Self::View(error), _) => ProjectionError::View(error),
        }
    }
}

fn failed(event: &RecordedEvent, source: BoxError) -> ProjectionError {
    ProjectionError::Event { position: event.position, kind: event.r#type.clone(), source }
}

impl<V: Views, P: Projection<Target<V>>> Applier<V, P> {
    /// Applies the events of a projection to its view.
    pub const fn new(views: V, projection: P) -> Self {
        Self { views, projection }
    }

    /// Applies a batch and saves the view with its position. If an event fails, saves those before
    /// it. Events that the view includes are passed over.
    ///
    /// # Errors
    /// If an event fails, or the view, or if the view lacks events before the batch.
    pub async fn apply(&self, batch: Batch<'_>) -> Result<Progress, ProjectionError> {
        let tried_before = match self.save(batch, 0).await {
            Ok(progress) => return Ok(progress),
            Err(Failure::Event(position, _)) => position,
            Err(Failure::Refused(last, _)) => last + 1,
            Err(failure @ Failure::View(_)) => return Err(failure.into_error(&[])),
        };
        // One by one, so that the failed event is known and those before it are saved.
        let mut after = batch.after;
        for event in batch.events {
            let events = slice::from_ref(event);
            let one = Batch { after, events, through: event.position, caught_up: false, ..batch };
            self.save(one, tried_before).await.map_err(|failure| failure.into_error(events))?;
            after = event.position;
        }
        let rest = Batch { after, events: &[], ..batch };
        self.save(rest, tried_before).await.map_err(|failure| failure.into_error(&[]))
    }

    /// Saves versions of streams whose events the view will never get.
    pub(super) async fn note_versions(
        &self,
        origin: &Origin,
        mut versions: BTreeMap<String, u64>,
    ) -> Result<(), ProjectionError> {
        while !versions.is_empty() {
            let batch = Batch { origin: Some(origin), ..Batch::default() };
            let (view, _, mut checkpoint) =
                self.begin(batch).await.map_err(ProjectionError::View)?;
            while !self.views.is_full(&view, checkpoint.stream_versions.len())
                && let Some((stream, version)) = versions.pop_first()
            {
                checkpoint.stream_versions.insert(stream, version);
            }
            let part = checkpoint.stream_versions.clone();
            match self.views.commit(P::NAME, P::VERSION, view, checkpoint).await {
                Ok(()) => {}
                Err(ViewError::Superseded) => versions.extend(part),
                Err(error) => return Err(ProjectionError::View(error.into())),
            }
        }
        Ok(())
    }

    /// Begins a transaction on a view that the batch continues. Its checkpoint changes nothing yet.
    async fn begin(
        &self,
        Batch { after, origin: expected, .. }: Batch<'_>,
    ) -> Result<(V::Transaction, Progress, Checkpoint), BoxError> {
        let (mut view, progress) = self.views.begin(P::NAME, P::VERSION).await?;
        let position = progress.position.unwrap_or_default();
        if position < after {
            let message = format!(
                "the view is at position {position} and not at {after}: it was deleted or restored"
            );
            return Err(message.into());
        }
        let origin = match (&progress.origin, expected) {
            (_, None) => Origin::default(),
            (_, Some(expected)) if progress.position.is_none() => expected.emptied(),
            (Some(origin), Some(expected)) if origin.is_like(expected) => origin.clone(),
            _ => return Err("another process has continued the view with other events".into()),
        };
        if progress.position.is_none() {
            self.projection.prepare(&mut view).await?;
        }
        Ok((view, progress, Checkpoint { position, origin, ..Checkpoint::default() }))
    }

    /// Applies events and saves the view with its position. Events before the position `tried_before` were
    /// applied before, but not saved.
    ///
    /// Each iteration is one transaction. Another follows if that was full, or was superseded.
    async fn save(&self, batch: Batch<'_>, tried_before: u64) -> Result<Progress, Failure> {
        let Batch { events, through, caught_up, parked, .. } = batch;
        let selection = self.projection.events();
        loop {
            let (mut view, mut progress, mut checkpoint) =
                self.begin(batch).await.map_err(Failure::View)?;
            let view_position = checkpoint.position;
            // This process or another one may have applied some of them.
            let first = events.partition_point(|event| event.position <= view_position);
            let pending = Pending {
                events: &events[first..],
                parked,
                replayed_through: progress.highest.max(tried_before.saturating_sub(1)),
            };
            let next = first + self.fill(&selection, &mut view, &mut checkpoint, pending).await?;
            let is_last_part = next == events.len();
            let reached = if is_last_part { through } else { events[next - 1].position };
            plant!(PositionAheadOfView => let reached = through);

            let origin = &mut checkpoint.origin;
            let verified = origin.verified;
            if batch.proves_complete(view_position, verified) {
                origin.verified = verified.max(reached);
            }
            let activate = is_last_part && caught_up && !progress.active;
            let has_new_origin = progress.position.is_none() || origin.verified > verified;
            let is_unchanged =
                is_last_part && view_position >= through && !has_new_origin && !activate;
            if is_unchanged {
                return Ok(progress);
            }

            if let Some(last) = events[first..next].last() {
                origin.pass(last);
            }
            origin.is_obsolete = false;
            if activate {
                self.projection.activate(&mut view).await.map_err(Failure::View)?;
            }
            checkpoint.position = view_position.max(reached);
            checkpoint.activate = activate;
            progress.active |= activate;
            progress.position = Some(checkpoint.position);
            progress.origin = Some(checkpoint.origin.clone());
            match self.views.commit(P::NAME, P::VERSION, view, checkpoint).await {
                Ok(()) if is_last_part => return Ok(progress),
                Ok(()) | Err(ViewError::Superseded) => {}
                Err(ViewError::Refused(error)) => {
                    let last = next.checked_sub(1).map_or(0, |last| events[last].position);
                    return Err(Failure::Refused(last, error));
                }
                Err(ViewError::Other(error)) => return Err(Failure::View(error)),
            }
        }
    }

    /// Applies events until the transaction is full, but at least one. Returns how many it has taken.
    async fn fill(
        &self,
        selection: &Selection,
        view: &mut V::Transaction,
        checkpoint: &mut Checkpoint,
        pending: Pending<'_>,
    ) -> Result<usize, Failure> {
        for (taken, event) in pending.events.iter().enumerate() {
            if taken > 0 && self.views.is_full(view, checkpoint.stream_versions.len()) {
                return Ok(taken);
            }
            if !pending.parked.contains(&event.position) {
                let replayed = event.position <= pending.replayed_through;
                let applied = self.apply_one(selection, view, event, replayed).await;
                applied.map_err(|error| Failure::Event(event.position, error))?;
            }
            if selection.tolerance < Tolerance::All {
                checkpoint.stream_versions.insert(digest(&event.stream), event.version);
            }
        }
        Ok(pending.events.len())
    }

    async fn apply_one(
        &self,
        selection: &Selection,
        view: &mut V::Transaction,
        event: &RecordedEvent,
        replayed: bool,
    ) -> Result<(), ProjectionError> {
        let apply = async {
            if selection.selects(event).map_err(Unknown::into_error::<ProjectionError>)? {
                let recorded = Recorded::new(event.clone(), replayed);
                let applied = self.projection.apply(view, &recorded).await;
                applied.map_err(|source| failed(event, source))?;
            }
            Ok(())
        };
        catch_panic_async(apply).await.unwrap_or_else(|panic| Err(failed(event, panic.into())))
    }
}
