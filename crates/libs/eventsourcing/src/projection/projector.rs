//! Follows the events of a store and keeps a view current.

use std::{sync::Arc, time::Duration};

use futures_util::StreamExt as _;
use quorate_proto::event::v1::{SubscribeRequest, SubscribeResponse};
use tokio::time::{Instant, timeout_at};

use crate::{
    Progress, Projection, ProjectionError, Store, StoreError, Views, clock,
    projection::apply::{Applier, Batch, Target},
};

/// The pause after an interruption.
const PAUSE: Duration = Duration::from_secs(1);

/// How long the view may be behind while no event changes it.
const PROGRESS_PAUSE: Duration = Duration::from_millis(500);

/// Runs a projection.
///
/// Several processes may run the same projection: they take turns, and each event is applied once.
#[derive(Clone, Debug)]
pub struct Projector<V, P> {
    store: Arc<dyn Store>,
    applier: Applier<V, P>,
}

impl<V: Views, P: Projection<Target<V>>> Projector<V, P> {
    /// Builds the views of this projection from the events of a store.
    pub fn new(store: impl Store, views: V, projection: P) -> Self {
        Self { store: Arc::new(store), applier: Applier::new(views, projection) }
    }

    /// Applies all events, and new ones as they are recorded, until the projection fails on one. Waits
    /// while the events or the view cannot be reached.
    ///
    /// Cancel-safe: the next run continues after the last event that was applied.
    ///
    /// Returns [`ProjectionError::Event`], or a denial of the cluster. Run it again after the cause is
    /// removed.
    pub async fn run(&self) -> ProjectionError {
        loop {
            match self.follow(false).await {
                Err(error @ ProjectionError::Event { .. }) => return error,
                Err(error) if is_denied(&error) => return error,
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
    /// As [`Projector::run`].
    pub async fn catch_up(&self) -> Result<u64, ProjectionError> {
        self.follow(true).await
    }

    async fn follow(&self, once: bool) -> Result<u64, ProjectionError> {
        // Prepares the view, if this is the beginning.
        let Progress { position, mut active, .. } = self.applier.apply(Batch::default()).await?;
        let mut after = position.unwrap_or_default();
        let request = SubscribeRequest {
            from: after + 1,
            filters: self.applier.projection.events().filters(),
            ..SubscribeRequest::default()
        };
        let mut batches = self.store.subscribe(request);
        let (mut caught_up, mut through) = (false, after);
        // When to save a position that no event of this projection has.
        let mut save_at = None;
        loop {
            let next = match save_at {
                Some(at) => timeout_at(at, batches.next()).await,
                None => Ok(batches.next().await),
            };
            let (events, reached) = match next {
                Ok(None) => {
                    return Err(StoreError::Other("the subscription ended".into()).into());
                }
                Ok(Some(batch)) => {
                    let SubscribeResponse { events, position, caught_up, .. } = batch?;
                    let last = events.last().map_or(0, |event| event.position);
                    through = through.max(position).max(last);
                    (events, caught_up)
                }
                Err(_) => (Vec::new(), false),
            };
            caught_up |= reached;
            let overdue = save_at.is_some_and(|at| at <= Instant::now());
            if !events.is_empty() || reached || (caught_up && !active) || overdue {
                let batch = Batch { after, events: &events, through, caught_up };
                active = self.applier.apply(batch).await?.active;
                (after, save_at) = (through, None);
            } else if through > after {
                save_at.get_or_insert_with(|| Instant::now() + PROGRESS_PAUSE);
            }
            if reached && once {
                return Ok(after);
            }
        }
    }
}

fn is_denied(error: &ProjectionError) -> bool {
    let (ProjectionError::View(cause) | ProjectionError::Store(StoreError::Other(cause))) = error
    else {
        return false;
    };
    cause.downcast_ref::<quorate_client::Error>().is_some_and(quorate_client::Error::is_denied)
}
