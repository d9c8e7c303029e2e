//! Keeps the dropped fetch of a consumer for a moment, so that its next fetch gets the events.

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tokio::{
    runtime::Handle,
    time::{Instant, sleep_until},
};

use crate::Error;
use quorate_proto::group::v1::Delivery;
use quorate_resilience::BoxFuture;
use quorate_types::Duration;

/// How long a dropped fetch of a consumer is kept for its next one.
const RESUME_WINDOW: Duration = Duration::from_millis(250);

type Fetch = BoxFuture<Result<Vec<Delivery>, Error>>;

/// The last dropped fetch of a consumer, and until when it is kept.
#[derive(Default)]
pub(super) struct Interrupted(Mutex<Option<(Instant, Fetch)>>);

impl Interrupted {
    fn slot(&self) -> MutexGuard<'_, Option<(Instant, Fetch)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Continues the dropped fetch, or else runs `new`. If this is dropped, that fetch is kept.
    pub(super) async fn resume_or(self: &Arc<Self>, new: Fetch) -> Result<Vec<Delivery>, Error> {
        let fetch = self.slot().take().map_or(new, |(_, dropped)| dropped);
        let mut running = Running { owner: self, fetch: Some(fetch), runtime: Handle::current() };
        let fetched = running.fetch.as_mut().expect("it was just set").await;
        running.fetch = None;
        fetched
    }
}

impl fmt::Debug for Interrupted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Interrupted").field(&self.slot().is_some()).finish()
    }
}

struct Running<'a> {
    owner: &'a Arc<Interrupted>,
    fetch: Option<Fetch>,
    runtime: Handle,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let Some(fetch) = self.fetch.take() else { return };
        if std::thread::panicking() {
            return;
        }
        let due = Instant::now() + RESUME_WINDOW;
        *self.owner.slot() = Some((due, fetch));
        let owner = Arc::downgrade(self.owner);
        self.runtime.spawn(async move {
            sleep_until(due).await;
            if let Some(owner) = owner.upgrade() {
                owner.slot().take_if(|(kept_until, _)| *kept_until <= due);
            }
        });
    }
}
