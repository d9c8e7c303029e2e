//! Carries out the decisions of a member's state machine: callbacks and reports.

use std::{convert::Infallible, sync::Arc};

use quorate_balance::{BoxError, BoxFuture};
use quorate_proto::shard::v1::{FailedLoad, ReportRequest};
use quorate_runtime::catch_panic_async;
use quorate_types::Duration;
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    error::Error,
    handler::{Grant, Handler},
    shared::Shared,
};
use crate::protocol::Callback;

/// The most shards that are loaded at once; the first member of a set gets all of them.
const ACQUIRING_MAX: usize = 64;

/// The longest error in a report, in bytes.
const ERROR_BYTES_MAX: usize = 256;

/// The pause after a failed report.
const PAUSE: Duration = Duration::from_millis(200);

/// How long the loop of callbacks sleeps at most, if nothing is due.
const IDLE: Duration = Duration::from_secs(60);

/// Starts a callback of the application for a shard.
pub(super) type Start = Box<dyn Fn(u32, Callback) -> BoxFuture<Result<(), BoxError>> + Send + Sync>;

/// Hides the handler's type, so that the member's code is compiled once.
pub(super) fn erase<H: Handler>(handler: Arc<H>, set: Arc<str>) -> Start {
    Box::new(move |shard, callback| {
        let handler = Arc::clone(&handler);
        let set = Arc::clone(&set);
        Box::pin(async move {
            match callback {
                Callback::Prepare => handler.prepare(shard).await,
                Callback::Acquire(token) => handler.acquire(&Grant { set, shard, token }).await,
                Callback::Release(token) => handler.release(&Grant { set, shard, token }).await,
                Callback::Discard => {
                    handler.discard(shard).await;
                    Ok(())
                }
            }
        })
    })
}

const fn method(callback: Callback) -> &'static str {
    match callback {
        Callback::Prepare => "prepare",
        Callback::Acquire(_) => "acquire",
        Callback::Release(_) => "release",
        Callback::Discard => "discard",
    }
}

/// Runs each callback that is due in a task. Dropping this cancels them.
pub(super) async fn run_callbacks(shared: &Arc<Shared>, start: &Start) -> Infallible {
    let mut changed = shared.changed.subscribe();
    let mut running = JoinSet::new();
    let permits = Arc::new(Semaphore::new(ACQUIRING_MAX));
    loop {
        let (due, deadline, limit) = {
            let mut state = shared.lock();
            let now = state.now;
            (state.machine.poll(now), state.machine.next_deadline(), state.hand_over_timeout())
        };
        for (shard, callback) in due {
            let work = catch_panic_async(start(shard, callback));
            let shared = Arc::clone(shared);
            let permits = Arc::clone(&permits);
            running.spawn(async move {
                let _permit = match callback {
                    Callback::Acquire(_) => permits.acquire().await.ok(),
                    _ => None,
                };
                let result = match callback {
                    Callback::Prepare => timeout(limit, work)
                        .await
                        .unwrap_or_else(|_| Ok(Err(format!("no result within {limit:?}").into()))),
                    _ => work.await,
                };
                let result = result.unwrap_or_else(|panic| Err(panic.into()));
                record_result(&shared, shard, callback, result);
            });
        }
        // Frees the finished tasks, which have recorded their own results.
        while running.try_join_next().is_some() {}
        let wake_at = deadline.map_or_else(|| Instant::now() + IDLE, |at| shared.clock.at(at));
        // A change and the deadline both lead to the next poll.
        let _ = timeout_at(wake_at, changed.changed()).await;
    }
}

/// Passes the result of a callback to the state machine, and keeps a failure for reports.
fn record_result(shared: &Shared, shard: u32, callback: Callback, result: Result<(), BoxError>) {
    if let Err(error) = &result {
        tracing::warn!(set = &*shared.set, shard, ?callback, %error, "callback failed");
    }
    let failure = result.err().map(|error| Error::Callback {
        shard,
        callback: method(callback),
        message: error.to_string(),
    });
    shared.change(|state| {
        state.machine.completed(state.now, shard, failure.is_none());
        match failure {
            Some(failure) => state.failures.insert(shard, failure),
            None => state.failures.remove(&shard),
        }
    });
}

/// The start of a callback's error, as one line.
fn excerpt(failure: Option<&Error>) -> String {
    let Some(Error::Callback { message, .. }) = failure else { return String::new() };
    message[..message.floor_char_boundary(ERROR_BYTES_MAX)].replace(char::is_control, " ")
}

/// Sends the steps and results that are due, one report at a time, until the cluster has answered them.
pub(super) async fn send_reports(shared: &Shared) -> Infallible {
    let shards = shared.client.shards();
    loop {
        let due = shared.until(|state| {
            let report = state.machine.report().or_else(|| state.machine.report_loads())?;
            let failed = Vec::from_iter(report.failed.iter().map(|grant| FailedLoad {
                shard: grant.shard,
                fencing_token: grant.fencing_token,
                error: excerpt(state.failures.get(&grant.shard)),
            }));
            Some((report, failed))
        });
        let (report, failed) = due.await;
        let request = ReportRequest {
            name: shared.set.to_string(),
            session_id: report.session.value(),
            ready: report.ready.clone(),
            released: report.released.clone(),
            request_id: String::new(),
            loaded: report.loaded.clone(),
            failed,
        };
        match shards.report(request).await {
            Err(error) => {
                tracing::warn!(set = &*shared.set, %error, "report of shards failed");
                sleep(PAUSE).await;
            }
            Ok(_) => shared.lock().machine.reported(&report),
        }
    }
}
