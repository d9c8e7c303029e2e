//! Fetches that can be dropped: their events go to the next fetch, or back to the group.
//!
//! A fetch has no request id, so only its own response names its events. It first asks without waiting,
//! and that call always runs to its end. A call that waits is cancelled instead, because it would take
//! events for a consumer that has left.

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tokio::{
    runtime::Handle,
    time::{Instant, sleep_until},
};

use super::Groups;
use crate::{
    Error,
    call::{Limit, withdraw::Continued},
    client::bounded,
};
use quorate_proto::group::v1::{Action, Delivery, FetchRequest, FetchResponse};
use quorate_resilience::layers::BoxFuture;
use quorate_types::Duration;

/// How long a dropped fetch of a consumer is kept for its next one.
const KEPT_FOR: Duration = Duration::from_millis(250);

impl Groups {
    /// One call that waits for `wait`. If it is dropped, the events that it receives are handed back.
    pub(super) async fn fetch_once(
        &self,
        request: &FetchRequest,
        wait: Duration,
    ) -> Result<FetchResponse, Error> {
        let wait = bounded(wait);
        let mut request = FetchRequest { wait: wait.try_into().ok(), ..request.clone() };
        let (group, client, cleaner) =
            (request.group.clone(), self.client.clone(), self.client.clone());
        let call = async move {
            let limit = Limit::Waiting(client.timeout + wait);
            client.call_waiting(limit, &mut request, |it| it.wait.as_mut(), &mut |_| ()).await
        };
        let hand_back = |fetched: Result<FetchResponse, Error>| async move {
            let Some(FetchResponse { deliveries }) =
                fetched.ok().filter(|it| !it.deliveries.is_empty())
            else {
                return;
            };
            let consumer = cleaner.for_cleanup().groups().consumer(group, "");
            let reason = "the consumer cancelled its fetch";
            if let Err(error) =
                consumer.settle_with_reason(&deliveries, Action::Retry, reason).await
            {
                tracing::warn!(%error, "cannot hand back the events of a cancelled fetch");
            }
        };
        // A call that waits only reads a response that has already arrived.
        let limit = if wait.is_zero() { Duration::MAX } else { Duration::ZERO };
        Continued::new(call, limit, hand_back).await
    }
}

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
        let Some(fetch) = self.fetch.take().filter(|_| !std::thread::panicking()) else { return };
        let due = Instant::now() + KEPT_FOR;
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
