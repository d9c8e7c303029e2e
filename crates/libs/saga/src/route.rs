//! Finds the participant of a call, and limits the calls in flight to each host and port, so that a
//! participant that hangs does not stall the others.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, timeout},
};

use crate::{
    protocol::{Outcome, Request, Target},
    transport::Participant,
};

/// How long a saga waits for a permit to call its participant.
const PERMIT_WAIT: Duration = Duration::from_secs(1);
/// For how long it is handed back after that, and further sagas do not wait for this participant.
pub(crate) const BUSY_PAUSE: Duration = Duration::from_secs(5);

/// The allowed URLs of a runner.
pub(crate) struct Routes {
    routes: Vec<Route>,
    calls_per_origin: usize,
}

struct Route {
    prefix: Target,
    participant: Arc<dyn Participant>,
    origin: Arc<Origin>,
}

/// A host and port, or a participant in this process.
struct Origin {
    /// One for each call in flight.
    permits: Semaphore,
    busy_until: Mutex<Instant>,
}

impl Routes {
    pub(crate) const fn new(calls_per_origin: usize) -> Self {
        Self { routes: Vec::new(), calls_per_origin }
    }

    /// Adds a route, which replaces an earlier one for the same URLs.
    pub(crate) fn add(&mut self, prefix: Target, participant: Arc<dyn Participant>) {
        self.routes.retain(|route| !route.prefix.is_same_prefix(&prefix));
        let origin = match self.routes.iter().find(|route| route.prefix.has_origin_of(&prefix)) {
            Some(route) => Arc::clone(&route.origin),
            None => Arc::new(Origin {
                permits: Semaphore::new(self.calls_per_origin),
                busy_until: Mutex::new(Instant::now()),
            }),
        };
        self.routes.push(Route { prefix, participant, origin });
    }

    pub(crate) fn prefixes(&self) -> Arc<[Target]> {
        self.routes.iter().map(|route| route.prefix.clone()).collect()
    }

    /// Makes a call to an allowed URL; `None` if its participant has too many in flight.
    pub(crate) async fn call(&self, request: Request) -> Option<Outcome> {
        let covering = self.routes.iter().filter(|route| route.prefix.covers(&request.target));
        let route = covering.max_by_key(|route| route.prefix.path().len());
        let route = route.expect("each allowed target has a route");
        let _permit = route.origin.admit().await?;
        let limit = request.timeout;
        let call =
            quorate_runtime::catch_panic_async(async { route.participant.call(request).await });
        Some(match timeout(limit, call).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(panic)) => Outcome::Unknown(format!("the participant {panic}")),
            Err(_) => Outcome::Unknown(format!("no response within {limit:?}")),
        })
    }
}

impl Origin {
    async fn admit(&self) -> Option<SemaphorePermit<'_>> {
        const LOCKED: &str = "no thread panics with it";
        let busy_until = *self.busy_until.lock().expect(LOCKED);
        if Instant::now() < busy_until {
            return self.permits.try_acquire().ok();
        }
        let permit = timeout(PERMIT_WAIT, self.permits.acquire()).await;
        if permit.is_err() {
            *self.busy_until.lock().expect(LOCKED) = Instant::now() + BUSY_PAUSE;
        }
        permit.ok()?.ok()
    }
}
