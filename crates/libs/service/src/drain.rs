//! How a server enters and leaves service: its registrations, and the steps of a drain.

use std::{
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::future::join_all;
use tokio::{
    sync::{OnceCell, watch},
    time::timeout,
};
use tokio_util::{
    sync::CancellationToken,
    task::{AbortOnDropHandle, TaskTracker},
};

use crate::faults::{FailOnDrop, Faults};
use quorate_client::{Registration, RegistrationRequest};
use quorate_health::{Health, Probe, Snapshot};
use quorate_proto::discovery::v1;

/// How long the last statuses may take to reach the callers.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause before a failed report of the health is repeated.
const REPORT_AGAIN: Duration = Duration::from_secs(1);

/// Why a server could not be registered or drained. [`Server`](crate::Server) has an example.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A request to the registry failed. After a drain, the server has stopped anyway, and its
    /// registration expires.
    #[error("registry: {0}")]
    Registry(#[from] quorate_client::Error),
    /// The server is draining, so it was not registered.
    #[error("the server is draining, and cannot be registered")]
    Draining,
    /// Others cannot connect to the address of the listener.
    #[error("cannot register {0}; pass an address that others can reach to ServerLayer::register")]
    UnspecifiedAddress(std::net::SocketAddr),
    /// A task of the server has failed.
    #[error("{0}")]
    Task(String),
}

/// The result of a drain. [`Server`](crate::Server) has an example.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Drained {
    /// The number of calls and streams that were ended at the drain's timeout.
    pub ended: usize,
}

/// The state that a server's calls share. A drain cancels its tokens in this order.
#[derive(Debug)]
pub(crate) struct Lifecycle {
    pub(crate) health: Health,
    pub(crate) faults: Arc<Faults>,
    delay: Duration,
    timeout: Duration,
    draining: CancellationToken,
    pub(crate) closing: CancellationToken,
    pub(crate) expired: CancellationToken,
    /// Closes the connections of callers that do not even read their status.
    pub(crate) aborted: CancellationToken,
    pub(crate) calls: TaskTracker,
    pub(crate) servers: TaskTracker,
    /// Each task returns its registration when the drain begins.
    registrations: Mutex<Vec<AbortOnDropHandle<Registration>>>,
    /// Cancels `expired` later, if the drain has found the server idle before its timeout.
    expiry_timer: Mutex<Option<AbortOnDropHandle<()>>>,
    result: OnceCell<watch::Receiver<Option<Result<Drained, Error>>>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Lifecycle {
    pub(crate) fn new(health: &Health, delay: Duration, timeout: Duration) -> Self {
        Self {
            health: health.clone(),
            faults: Arc::new(Faults::new(health)),
            delay,
            timeout,
            draining: CancellationToken::new(),
            closing: CancellationToken::new(),
            expired: CancellationToken::new(),
            aborted: CancellationToken::new(),
            calls: TaskTracker::new(),
            servers: TaskTracker::new(),
            registrations: Mutex::default(),
            expiry_timer: Mutex::default(),
            result: OnceCell::new(),
        }
    }

    pub(crate) async fn register(&self, request: RegistrationRequest) -> Result<(), Error> {
        let mut health = self.health.watch();
        let decided = health.wait_for(|now| now.draining || now.report(Probe::Readiness).ok);
        if decided.await.is_ok_and(|now| now.draining) {
            return Err(Error::Draining);
        }
        let registration = request.await?;
        let mut registrations = lock(&self.registrations);
        if self.draining.is_cancelled() {
            return Err(Error::Draining);
        }
        let reason = format!("the registration as {:?} has ended", registration.service());
        let mut end = FailOnDrop { faults: Arc::clone(&self.faults), reason };
        let draining = self.draining.clone();
        registrations.push(AbortOnDropHandle::new(tokio::spawn(async move {
            tokio::select! {
                () = draining.cancelled() => {}
                () = report_health(&registration, health), if !registration.is_probed() => {}
                why = registration.lost() => end.reason += &format!(": {why}"),
            }
            drop(end);
            registration
        })));
        Ok(())
    }

    pub(crate) async fn drain(self: &Arc<Self>) -> Result<Drained, Error> {
        // The first call starts the drain in a task, so that it continues if the caller is cancelled.
        let start = async || {
            let (sender, result) = watch::channel(None);
            let this = Arc::clone(self);
            tokio::spawn(async move { sender.send(Some(this.run_drain().await)) });
            result
        };
        let mut result = self.result.get_or_init(start).await.clone();
        let result = result.wait_for(Option::is_some).await.ok().and_then(|result| result.clone());
        result.unwrap_or_else(|| Err(Error::Task("the drain's task has stopped".to_owned())))
    }

    async fn run_drain(&self) -> Result<Drained, Error> {
        self.draining.cancel();
        self.health.drain();
        let tasks = mem::take(&mut *lock(&self.registrations));
        let registrations = join_all(tasks).await;
        let marked = join_all(registrations.iter().flatten().map(Registration::drain)).await;
        for error in marked.into_iter().filter_map(Result::err) {
            tracing::warn!(%error, "cannot mark the registration as draining");
        }
        pause(self.delay).await;
        let ended = self.close().await;
        let mut result = Ok(Drained { ended });
        for registration in registrations {
            let removed = match registration {
                Ok(registration) => registration.deregister().await.map_err(Error::from),
                Err(error) => Err(Error::Task(format!("a registration's task failed: {error}"))),
            };
            match removed {
                Err(Error::Registry(error)) if is_gone(&error) => {}
                Err(error) => result = Err(error),
                Ok(_) => {}
            }
        }
        result
    }

    /// Closes the server and waits for its calls. Returns how many it had to end.
    async fn close(&self) -> usize {
        self.closing.cancel();
        self.calls.close();
        self.servers.close();
        let idle = async || {
            self.servers.wait().await;
            self.calls.wait().await;
        };
        let limit = self.timeout;
        let expired = self.expired.clone();
        if timeout(limit, idle()).await.is_ok() {
            // A server of the user may still receive a stream that was sent before it closed.
            *lock(&self.expiry_timer) = Some(AbortOnDropHandle::new(tokio::spawn(async move {
                pause(limit).await;
                expired.cancel();
            })));
            return 0;
        }
        let ended = self.calls.len();
        tracing::warn!(calls = ended, "drain timed out, ending the remaining calls");
        expired.cancel();
        let _flushed = timeout(FLUSH_TIMEOUT, idle()).await;
        self.aborted.cancel();
        self.servers.wait().await;
        ended
    }
}

/// Whether the registration had expired or was replaced, which is as good as removed.
fn is_gone(error: &quorate_client::Error) -> bool {
    error.code() == tonic::Code::NotFound
        || error.reason() == Some(quorate_client::Reason::InstanceReplaced)
}

async fn pause(span: Duration) {
    tokio::time::sleep(span).await;
}

/// Reports each change of readiness to the registry, which believes that the instance is ready.
async fn report_health(registration: &Registration, mut health: watch::Receiver<Snapshot>) {
    // Unknown after a failed report.
    let mut reported = Some(true);
    loop {
        let changed = health.wait_for(|now| Some(now.report(Probe::Readiness).ok) != reported);
        let Ok(report) = changed.await.map(|now| now.report(Probe::Readiness)) else { return };
        let mut down =
            report.checks.iter().filter(|(_, check)| check.critical && !check.state.is_up());
        let detail = down.next().map(|(name, check)| format!("check {name} is {}", check.state));
        let state = if report.ok { v1::Health::Passing } else { v1::Health::Critical };
        reported = match registration.set_health(state, detail.unwrap_or_default()).await {
            Ok(_) => Some(report.ok),
            Err(error) => {
                tracing::warn!(%error, "cannot report the health to the registry");
                pause(REPORT_AGAIN).await;
                None
            }
        };
    }
}
