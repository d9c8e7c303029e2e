//! Applies batches of events to a view, each event once.
//!
//! It knows neither where events come from nor time, so the simulator runs it as it is.

use std::{ops::Deref, slice};

use quorate_proto::event::v1::RecordedEvent;
use quorate_types::{Planted, planted};

use crate::{BoxError, Progress, Projection, ProjectionError, Recorded, ViewError, Views};

/// What a projection changes in a kind of view.
pub(super) type Target<V> = <<V as Views>::Transaction as Deref>::Target;

/// A projection with its view.
#[derive(Clone, Debug)]
pub struct Applier<V, P> {
    views: V,
    pub(super) projection: P,
}

/// Events that follow each other.
#[derive(Clone, Copy, Debug, Default)]
pub struct Batch<'a> {
    /// The events are all that the projection selects after this position,
    pub after: u64,
    /// in their order,
    pub events: &'a [RecordedEvent],
    /// up to this position.
    pub through: u64,
    /// Whether a subscription has reached the live end.
    pub caught_up: bool,
}

/// Why a batch was not saved.
enum Failure {
    /// The projection failed on an event.
    Event { position: u64, kind: String, source: BoxError },
    /// The changes of events up to this position cannot be saved.
    Refused(u64, BoxError),
    /// The view could not be reached, or is not where the batch begins.
    View(BoxError),
}

impl Failure {
    /// The error of a batch with these events: one, or none.
    fn of(self, events: &[RecordedEvent]) -> ProjectionError {
        match (self, events) {
            (Self::Event { position, kind, source }, _) => {
                ProjectionError::Event { position, kind, source }
            }
            (Self::Refused(_, source), [event, ..]) => {
                let (position, kind) = (event.position, event.r#type.clone());
                ProjectionError::Event { position, kind, source }
            }
            (Self::Refused(_, error) | Self::View(error), _) => ProjectionError::View(error),
        }
    }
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
        let tried = match self.save(batch, 0).await {
            Ok(progress) => return Ok(progress),
            Err(Failure::Event { position, .. }) => position,
            Err(Failure::Refused(last, _)) => last + 1,
            Err(failure @ Failure::View(_)) => return Err(failure.of(&[])),
        };
        // One by one, so that the failed event is known and those before it are saved.
        let mut after = batch.after;
        for event in batch.events {
            let events = slice::from_ref(event);
            let one = Batch { after, events, through: event.position, caught_up: false };
            self.save(one, tried).await.map_err(|failure| failure.of(events))?;
            after = event.position;
        }
        let rest = Batch { after, events: &[], ..batch };
        self.save(rest, tried).await.map_err(|failure| failure.of(&[]))
    }

    /// Applies events and saves the view with its position. Those before the position `tried` were
    /// applied before, but not saved.
    async fn save(&self, batch: Batch<'_>, tried: u64) -> Result<Progress, Failure> {
        let Batch { after, events, through, caught_up } = batch;
        loop {
            let begun = self.views.begin(P::NAME, P::VERSION).await;
            let (mut view, mut progress) = begun.map_err(Failure::View)?;
            if progress.position.is_none() {
                self.projection.prepare(&mut view).await.map_err(Failure::View)?;
            }
            let done = progress.position.unwrap_or_default();
            if done < after {
                let message = format!(
                    "the view is at position {done} and not at {after}: it was deleted or restored"
                );
                return Err(Failure::View(message.into()));
            }
            // This process or another one may have applied some of them.
            let first = events.partition_point(|event| event.position <= done);
            let mut next = first;
            while let Some(event) = events.get(next)
                && !(next > first && self.views.is_full(&view))
            {
                let replayed = event.position <= progress.highest || event.position < tried;
                let event = Recorded::new(event.clone(), replayed);
                let applied = self.projection.apply(&mut view, &event).await;
                applied.map_err(|source| Failure::Event {
                    position: event.position(),
                    kind: event.record().r#type.clone(),
                    source,
                })?;
                next += 1;
            }
            let all = next == events.len();
            let mut reached = if all { through } else { events[next - 1].position };
            if planted(Planted::PositionAheadOfView) {
                reached = through;
            }
            let activate = all && caught_up && !progress.active;
            if all && done >= through && progress.position.is_some() && !activate {
                return Ok(progress);
            }
            if activate {
                self.projection.activate(&mut view).await.map_err(Failure::View)?;
            }
            progress.active |= activate;
            let position = done.max(reached);
            progress.position = Some(position);
            match self.views.commit(P::NAME, P::VERSION, view, position, activate).await {
                Ok(()) if all => return Ok(progress),
                Ok(()) | Err(ViewError::Superseded) => {}
                Err(ViewError::Refused(error)) => {
                    let last = next.checked_sub(1).map_or(0, |last| events[last].position);
                    return Err(Failure::Refused(last, error));
                }
                Err(ViewError::Other(error)) => return Err(Failure::View(error)),
            }
        }
    }
}
