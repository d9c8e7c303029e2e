//! Follows the events of a store and keeps a view current.
//!
//! It never passes over an event by itself: it stops with the reason, and continues only after the
//! projection or an operator has declared the exception.

use std::{sync::Arc, time::Duration};

use futures_util::StreamExt as _;
use quorate_proto::event::v1::{SubscribeRequest, SubscribeResponse};
use quorate_runtime::catch_panic_async;
use tokio::time::{Instant, timeout_at};

use crate::{
    Batches, Checkpoint, Origin, Parked, Progress, Projection, ProjectionError, RunStatus,
    Selection, Store, StoreError, UnknownField, UnknownType, ViewError, Views, clock,
    gaps::Tolerance,
    projection::{
        apply::{Applier, Batch, Target},
        audit::{Audit, AuditState},
    },
    records::{GAPS_ACCEPTED, RESTORE_ACCEPTED, Record, Records},
    selection,
};

/// The pause after an interruption.
const PAUSE: Duration = Duration::from_secs(1);

/// How long the view may be behind while no event changes it.
const PROGRESS_PAUSE: Duration = Duration::from_millis(500);

/// How long a projector follows its store.
#[derive(Clone, Copy, PartialEq)]
enum Until {
    CaughtUp,
    Failure,
}

/// How a subscription has ended without an error.
enum Followed {
    /// The view has all existing events, up to this position.
    CaughtUp(u64),
    /// Events may have been removed or replaced meanwhile, so all checks must start again.
    Reconnected,
}

/// How far a subscription has been read, and how much of that is saved in the view.
struct Cursor {
    saved: u64,
    received: u64,
    /// Whether the subscription has reached the live end at least once.
    caught_up: bool,
    /// When to save a position that no event of this projection has.
    save_at: Option<Instant>,
}

impl Cursor {
    const fn at(position: u64) -> Self {
        Self { saved: position, received: position, caught_up: false, save_at: None }
    }

    /// Moves past a response, and returns how many positions that covers.
    fn advance(&mut self, response: &SubscribeResponse) -> u64 {
        let before = self.received;
        let last_event = response.events.last().map_or(0, |event| event.position);
        self.received = before.max(response.position).max(last_event);
        self.caught_up |= response.caught_up;
        self.received - before
    }

    fn is_save_due(&self) -> bool {
        self.save_at.is_some_and(|at| at <= Instant::now())
    }

    /// Schedules a save if the view is behind, unless one is scheduled.
    fn schedule_save(&mut self) {
        if self.received > self.saved && self.save_at.is_none() {
            self.save_at = Some(Instant::now() + PROGRESS_PAUSE);
        }
    }

    const fn mark_saved(&mut self) {
        self.saved = self.received;
        self.save_at = None;
    }
}

/// Runs a projection.
///
/// Several processes may run the same projection: they take turns, and each event is applied once.
#[derive(Clone, Debug)]
pub struct Projector<V, P> {
    store: Arc<dyn Store>,
    records: Records,
    applier: Applier<V, P>,
    status: RunStatus,
}

impl<V: Views, P: Projection<Target<V>>> Projector<V, P> {
    /// Builds the views of this projection from the events of a store.
    pub fn new(store: impl Store, views: V, projection: P) -> Self {
        let store: Arc<dyn Store> = Arc::new(store);
        let records = Records::new(&store, "projections", P::NAME);
        let applier = Applier::new(views, projection);
        Self { store, records, applier, status: RunStatus::default() }
    }

    /// Whether [`Projector::run`] works, for a health check.
    #[must_use]
    pub fn status(&self) -> RunStatus {
        self.status.clone()
    }

    /// Applies all events, and new ones as they are recorded. Waits while the events or the view cannot
    /// be reached.
    ///
    /// Cancel-safe: the next run continues after the last event that was applied.
    ///
    /// Returns the first error for which waiting does not help, such as an unknown type, a gap, a
    /// restore, a panic, or a denial of the cluster. Run it again after the cause is removed.
    pub async fn run(&self) -> ProjectionError {
        let _run = self.status.start();
        loop {
            match self.attempt(Until::Failure).await {
                Err(error) if error.is_final() => return error,
                Err(error) => {
                    tracing::warn!(projection = P::NAME, %error, "projection interrupted");
                    clock::pause(PAUSE).await;
                }
                Ok(_) => {}
            }
        }
    }

    /// Applies all events that exist now, and returns the position of the view.
    ///
    /// Cancel-safe, like [`Projector::run`].
    ///
    /// # Errors
    /// As [`Projector::run`]; also if the events or the view cannot be reached.
    pub async fn catch_up(&self) -> Result<u64, ProjectionError> {
        loop {
            if let Followed::CaughtUp(position) = self.attempt(Until::CaughtUp).await? {
                return Ok(position);
            }
        }
    }

    /// Parks the event at a position: from now on, every version of this projection passes over it if
    /// it fails or has an unknown type. The stream `eventsourcing/projections/NAME` records that with
    /// the reason. Then run the projector again.
    ///
    /// # Errors
    /// If the position is 0 or after the last event, or the record cannot be appended.
    pub async fn park(&self, position: u64, reason: &str) -> Result<(), StoreError> {
        self.records.park(position, reason).await
    }

    /// The events that were parked for this projection.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub async fn parked(&self) -> Result<Vec<Parked>, StoreError> {
        self.records.parked().await
    }

    /// Accepts that events which were recorded until now are missing from the view if they are removed.
    /// It is recorded like [`Projector::park`]. A gap in later events stops the projection again.
    ///
    /// # Errors
    /// If the record cannot be appended.
    pub async fn accept_gaps(&self, reason: &str) -> Result<(), StoreError> {
        self.records.add(GAPS_ACCEPTED, Record::because(reason)).await
    }

    /// Continues the view at its position after [`ProjectionError::Restored`]. It is recorded like
    /// [`Projector::park`].
    ///
    /// Use it only if the backup has all events of the view, and the projector cannot verify that
    /// because the last one was removed. Otherwise build the view again.
    ///
    /// # Errors
    /// [`ProjectionError::Restored`] if the view is ahead of the store; or if either cannot be reached.
    pub async fn accept_restore(&self, reason: &str) -> Result<(), ProjectionError> {
        let views = &self.applier.views;
        let selection = self.applier.projection.events();
        let (view, progress) =
            views.begin(P::NAME, P::VERSION).await.map_err(ProjectionError::View)?;
        let (Some(position), Some(mut origin)) = (progress.position, progress.origin) else {
            return Ok(());
        };
        origin.store = self.store.identity().await?;
        origin.is_obsolete = false;
        let origin = origin.adopt(&*self.store, &selection, position).await?;
        let record = Record { position: Some(position), ..Record::because(reason) };
        self.records.add(RESTORE_ACCEPTED, record).await?;
        let checkpoint = Checkpoint { position, origin, ..Checkpoint::default() };
        let saved = views.commit(P::NAME, P::VERSION, view, checkpoint).await;
        saved.map_err(|error| ProjectionError::View(error.into()))
    }

    /// Follows one subscription, and reports its failure.
    async fn attempt(&self, until: Until) -> Result<Followed, ProjectionError> {
        self.applier.views.started(&self.store);
        let outcome =
            catch_panic_async(self.follow(until)).await.unwrap_or_else(|panic| Err(panic.into()));
        if let Err(error) = &outcome {
            self.status.fail(error);
            if error.is_final() {
                tracing::error!(projection = P::NAME, %error, "projection stopped");
                self.applier.views.stopped(error);
            }
        }
        outcome
    }

    /// Checks that the store continues the view's history, and returns the view's origin.
    async fn resume(&self, selection: &Selection) -> Result<Origin, ProjectionError> {
        let store = &*self.store;
        let views = &self.applier.views;
        loop {
            let now = Origin::new(store.identity().await?, selection);
            let begun = views.begin(P::NAME, P::VERSION).await;
            let (view, progress) = begun.map_err(ProjectionError::View)?;
            let Progress { position: Some(saved), origin, .. } = progress else { return Ok(now) };
            let resumed = match origin.clone() {
                Some(origin) => origin.resume(saved, now.clone(), store, selection).await,
                // Release 0.1 saved no origin, so its position is trusted.
                None => now.clone().adopt(store, selection, saved).await.map(|mut origin| {
                    origin.inherited = saved;
                    (saved, origin)
                }),
            };
            let (position, next, outcome) = match resumed {
                Ok((position, next)) => (position, next.clone(), Ok(next)),
                // Readers that wait for a position must not take the old numbers for new ones.
                Err(error @ ProjectionError::Restored(_)) => {
                    let mut origin = origin.clone().unwrap_or_else(|| now.unknown(saved));
                    origin.is_obsolete = true;
                    (saved, origin, Err(error))
                }
                Err(error) => return Err(error),
            };
            if position == saved && origin.as_ref() == Some(&next) {
                return outcome;
            }
            let rewinds = position < saved;
            let checkpoint = Checkpoint { position, origin: next, rewinds, ..Default::default() };
            match views.commit(P::NAME, P::VERSION, view, checkpoint).await {
                Ok(()) => return outcome,
                Err(ViewError::Superseded) => {}
                Err(error) => return Err(ProjectionError::View(error.into())),
            }
        }
    }

    /// Subscribes at the view's position. Checks each response for gaps, and then applies it.
    async fn follow(&self, until: Until) -> Result<Followed, ProjectionError> {
        let selection = &self.applier.projection.events();
        let mut origin = self.resume(selection).await?;
        // Prepares the view, if this is the beginning.
        let begun = self.applier.apply(Batch { origin: Some(&origin), ..Batch::default() }).await?;
        let mut cursor = Cursor::at(begun.position.unwrap_or_default());
        let mut active = begun.active;
        origin = begun.origin.unwrap_or(origin);
        let mut audit = Audit {
            store: &*self.store,
            records: &self.records,
            applier: &self.applier,
            selection,
            state: AuditState::new(&origin, cursor.saved),
        };
        let mut responses = self.store.subscribe(subscription(selection, &origin, cursor.saved));
        let mut is_first = true;
        loop {
            let response = next_response(&mut responses, cursor.save_at).await?;
            if let Some(response) = &response {
                // Only the first response of a connection names the cluster.
                if !is_first && !response.cluster_id.is_empty() {
                    return Ok(Followed::Reconnected);
                }
                is_first = false;
                let positions = cursor.advance(response);
                audit.check(&origin, response, positions).await?;
            }

            let SubscribeResponse { events, caught_up, .. } = response.unwrap_or_default();
            let must_activate = cursor.caught_up && !active;
            if !events.is_empty() || caught_up || must_activate || cursor.is_save_due() {
                let batch = Batch {
                    after: cursor.saved,
                    events: &events,
                    through: cursor.received,
                    caught_up: cursor.caught_up,
                    origin: Some(&origin),
                    evidence: audit.state.evidence,
                    parked: &[],
                };
                let progress = self.apply(batch).await?;
                active = progress.active;
                origin = progress.origin.unwrap_or(origin);
                audit.state.saved(&origin, progress.position.unwrap_or_default());
                cursor.mark_saved();
                self.status.recover();
            } else {
                cursor.schedule_save();
            }
            if caught_up && until == Until::CaughtUp {
                return Ok(Followed::CaughtUp(cursor.saved));
            }
        }
    }

    /// Applies a batch without the events that fail and are parked.
    async fn apply(&self, batch: Batch<'_>) -> Result<Progress, ProjectionError> {
        let mut parked = Vec::new();
        loop {
            let outcome = self.applier.apply(Batch { parked: &parked, ..batch }).await;
            match outcome {
                Err(
                    ProjectionError::Event { position, .. }
                    | ProjectionError::UnknownType(UnknownType { position, .. })
                    | ProjectionError::UnknownField(UnknownField { position, .. }),
                ) if !parked.contains(&position) && self.records.is_parked(position).await? => {
                    tracing::warn!(projection = P::NAME, position, "parked event passed over");
                    parked.push(position);
                }
                outcome => return outcome,
            }
        }
    }
}

/// The next response of a subscription; `None` if the deadline comes first.
async fn next_response(
    responses: &mut Batches<SubscribeResponse>,
    deadline: Option<Instant>,
) -> Result<Option<SubscribeResponse>, StoreError> {
    let next = match deadline {
        Some(deadline) => timeout_at(deadline, responses.next()).await,
        None => Ok(responses.next().await),
    };
    match next {
        Ok(Some(response)) => response.map(Some),
        Ok(None) => Err(StoreError::Other("the subscription ended".into())),
        Err(_elapsed) => Ok(None),
    }
}

fn subscription(selection: &Selection, origin: &Origin, after: u64) -> SubscribeRequest {
    let filters = match selection.tolerance {
        Tolerance::All => selection.filters(),
        // Only whole streams show whether their versions have gaps.
        _ => selection.prefixes().iter().map(|prefix| selection::of_prefix(prefix)).collect(),
    };
    let cluster_id = origin.store.clone();
    SubscribeRequest { from: after + 1, filters, cluster_id, ..SubscribeRequest::default() }
}
