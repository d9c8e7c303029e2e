//! The load driver: a closed loop of clients, and what it has measured.
//!
//! Each client sends its next operation after the response to the last one. A pause is the time
//! between two acknowledged operations of the whole run: the outage that users see during a failover.

use std::{
    collections::BTreeMap,
    fmt::Display,
    future::Future,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use futures_util::TryFutureExt as _;
use hdrhistogram::Histogram;
use tokio::{
    task::{JoinError, JoinSet},
    time::{Instant, interval_at, sleep, timeout_at},
};
use tokio_util::sync::CancellationToken;

use quorate_client as client;
use quorate_types::Duration;

/// How long a client waits after an error, so that refused calls are not repeated at full speed.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(20);

/// The interval of progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// How long [`Drive::repeat`] waits for the operations that are in flight at the end.
const GRACE: Duration = Duration::from_secs(30);

/// The phases of a run with a warm-up.
#[derive(Clone, Copy, Debug)]
pub struct Times {
    /// How long the load runs before operations count.
    pub warm_up: Duration,
    /// How long operations then count.
    pub measured: Duration,
}

/// A client's task has panicked.
#[derive(Debug, thiserror::Error)]
#[error("a client failed: {0}")]
pub struct ClientFailed(JoinError);

/// The state that the clients of a run share. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Drive {
    shared: Arc<Shared>,
    /// If set, only operations count that end in this time since the start.
    window: Option<Range<Duration>>,
    progress: Option<fn(Duration, u64)>,
}

#[derive(Debug)]
struct Shared {
    started: Instant,
    duration: Duration,
    count: Option<u64>,
    left: AtomicU64,
    stop: CancellationToken,
    acknowledged: AtomicU64,
    pauses: Pauses,
}

/// The longest pause between two operations, in nanoseconds.
#[derive(Debug, Default)]
struct Pauses {
    last: AtomicU64,
    longest: AtomicU64,
}

impl Pauses {
    fn note(&self, now: u64) {
        let last = self.last.fetch_max(now, Ordering::Relaxed);
        self.longest.fetch_max(now.saturating_sub(last), Ordering::Relaxed);
    }
}

impl Shared {
    fn new(duration: Duration, count: Option<u64>) -> Self {
        Self {
            started: Instant::now(),
            duration,
            count,
            left: AtomicU64::new(count.unwrap_or(u64::MAX)),
            stop: CancellationToken::new(),
            acknowledged: AtomicU64::new(0),
            pauses: Pauses::default(),
        }
    }
}

impl Drive {
    /// Begins a run. No operation begins after `duration`, or after `count` operations.
    pub fn new(duration: Duration, count: Option<u64>) -> Self {
        Self { shared: Arc::new(Shared::new(duration, count)), window: None, progress: None }
    }

    /// Begins a run that counts only the operations that end after the warm-up and before the end.
    pub fn with_warm_up(times: Times) -> Self {
        let end = times.warm_up + times.measured;
        Self { window: Some(times.warm_up..end), ..Self::new(end, None) }
    }

    /// Calls `report` each second, with the time since the start and the number of acknowledged
    /// operations.
    pub fn report_progress(&mut self, report: fn(Duration, u64)) {
        self.progress = Some(report);
    }

    /// Ends the run early, and abandons the operations in flight.
    pub fn stop(&self) {
        self.shared.stop.cancel();
    }

    /// The same run with a new start time, after preparations.
    pub fn restarted(&self) -> Self {
        let stop = self.shared.stop.clone();
        let shared = Shared { stop, ..Shared::new(self.shared.duration, self.shared.count) };
        Self { shared: Arc::new(shared), ..self.clone() }
    }

    /// Has each client repeat `operation` until the run ends. Its arguments are the client's number,
    /// from 0, and the number of that client's earlier operations. Errors are counted by their text.
    ///
    /// # Errors
    /// If an operation panics.
    pub async fn repeat<F, E>(
        &self,
        clients: usize,
        operation: impl Fn(usize, u64) -> F + Clone + Send + 'static,
    ) -> Result<Measured, ClientFailed>
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + 'static,
    {
        let give_up = self.shared.started + self.shared.duration + GRACE;
        let body = |number: u64, mut worker: Worker| {
            let operation = operation.clone();
            async move {
                let mut sequence = 0;
                while worker.drive.take() {
                    let pending = timeout_at(give_up, operation(number as usize, sequence));
                    let outcome = async {
                        let ended = pending.await.map_err(|_| "no response".to_owned())?;
                        ended.map_err(|error| error.to_string())
                    };
                    worker.measure_with_reason(outcome).await;
                    sequence += 1;
                }
                (worker, ())
            }
        };
        Ok(self.clients(clients as u64, body).await?.0)
    }

    /// Runs `body` for each client, with its number from 0, and merges the measurements.
    ///
    /// # Errors
    /// If a client panics.
    pub async fn clients<F, T>(
        &self,
        clients: u64,
        body: impl Fn(u64, Worker) -> F,
    ) -> Result<(Measured, Vec<T>), ClientFailed>
    where
        F: Future<Output = (Worker, T)> + Send + 'static,
        T: Send + 'static,
    {
        let mut tasks = JoinSet::new();
        for number in 0..clients {
            tasks.spawn(body(number, Worker::new(self.clone())));
        }
        let mut measured = Measured::new();
        let mut results = Vec::new();
        let first = Instant::now() + PROGRESS_INTERVAL;
        let mut progress = interval_at(first, PROGRESS_INTERVAL);
        loop {
            tokio::select! {
                ended = tasks.join_next() => {
                    let Some(ended) = ended else { break };
                    let (worker, result) = ended.map_err(ClientFailed)?;
                    measured.add(&worker);
                    results.push(result);
                }
                _ = progress.tick(), if self.progress.is_some() => {
                    let done = self.shared.acknowledged.load(Ordering::Relaxed);
                    self.progress.inspect(|report| report(self.shared.started.elapsed(), done));
                }
            }
        }
        let window = self.window.as_ref().map(|window| window.end - window.start);
        measured.elapsed = window.unwrap_or_else(|| self.shared.started.elapsed());
        self.shared.pauses.note(self.nanos());
        let longest = self.shared.pauses.longest.load(Ordering::Relaxed);
        measured.longest_pause = Duration::from_nanos(longest);
        Ok((measured, results))
    }

    /// Whether another operation may begin; counts it if so.
    pub fn take(&self) -> bool {
        if self.is_over() {
            return false;
        }
        let left = &self.shared.left;
        left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok()
    }

    fn is_over(&self) -> bool {
        self.is_stopped() || self.shared.started.elapsed() >= self.shared.duration
    }

    /// Whether the run was interrupted.
    pub fn is_stopped(&self) -> bool {
        self.shared.stop.is_cancelled()
    }

    /// Nanoseconds since the start.
    pub fn nanos(&self) -> u64 {
        u64::try_from(self.shared.started.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn acknowledge(&self) {
        self.shared.acknowledged.fetch_add(1, Ordering::Relaxed);
        self.shared.pauses.note(self.nanos());
    }
}

/// One client's measurements.
#[derive(Debug)]
pub struct Worker {
    /// The run that the client belongs to.
    pub drive: Drive,
    latencies: Histogram<u64>,
    errors: BTreeMap<String, u64>,
}

impl Worker {
    fn new(drive: Drive) -> Self {
        Self { drive, latencies: histogram(), errors: BTreeMap::new() }
    }

    /// Runs one operation. Returns `None` if it failed or the run was interrupted.
    pub async fn measure<T>(
        &mut self,
        operation: impl Future<Output = Result<T, client::Error>>,
    ) -> Option<T> {
        self.measure_with_reason(operation.map_err(|error| reason(&error))).await
    }

    async fn measure_with_reason<T>(
        &mut self,
        operation: impl Future<Output = Result<T, String>>,
    ) -> Option<T> {
        let started = Instant::now();
        let stop = self.drive.shared.stop.clone();
        let outcome = tokio::select! {
            outcome = operation => outcome,
            () = stop.cancelled() => return None,
        };
        match outcome {
            Ok(answer) => {
                self.record(started.elapsed());
                Some(answer)
            }
            Err(reason) => {
                *self.errors.entry(reason).or_default() += 1;
                sleep(PAUSE_AFTER_ERROR).await;
                None
            }
        }
    }

    /// Records an acknowledged operation.
    pub fn record(&mut self, latency: Duration) {
        self.drive.acknowledge();
        let Drive { window, shared, .. } = &self.drive;
        if window.as_ref().is_some_and(|window| !window.contains(&shared.started.elapsed())) {
            return;
        }
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        self.latencies.record(micros.max(1)).expect("the histogram grows");
    }

    /// Records a failed operation.
    pub fn failed(&mut self, error: &client::Error) {
        *self.errors.entry(reason(error)).or_default() += 1;
    }
}

/// The name of an error's reason, or else of its code.
fn reason(error: &client::Error) -> String {
    match error.reason_name() {
        "" => format!("{:?}", error.code()),
        name => name.to_owned(),
    }
}

/// The measurements of a whole run.
#[derive(Debug)]
pub struct Measured {
    /// The latency of each acknowledged operation, in microseconds.
    pub latencies: Histogram<u64>,
    /// The number of failed operations, by their reason.
    pub errors: BTreeMap<String, u64>,
    /// The time in which the operations were counted.
    pub elapsed: Duration,
    /// The longest time between two acknowledged operations.
    pub longest_pause: Duration,
}

impl Measured {
    /// The acknowledged operations per second.
    pub fn rate(&self) -> f64 {
        self.latencies.len() as f64 / self.elapsed.as_secs_f64().max(f64::EPSILON)
    }

    /// The number of failed operations.
    pub fn failures(&self) -> u64 {
        self.errors.values().sum()
    }

    /// The rate of a run in which nothing may fail.
    ///
    /// # Errors
    /// The reason of a failed operation.
    pub fn rate_without_failures(&self) -> Result<f64, String> {
        self.errors.keys().next().map_or(Ok(self.rate()), |reason| Err(reason.clone()))
    }

    fn new() -> Self {
        Self {
            latencies: histogram(),
            errors: BTreeMap::new(),
            elapsed: Duration::ZERO,
            longest_pause: Duration::ZERO,
        }
    }

    fn add(&mut self, worker: &Worker) {
        self.latencies.add(&worker.latencies).expect("the histogram grows");
        for (kind, count) in &worker.errors {
            *self.errors.entry(kind.clone()).or_default() += count;
        }
    }
}

/// Microseconds with three significant digits.
fn histogram() -> Histogram<u64> {
    Histogram::new(3).expect("three digits are allowed")
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep_until;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    async fn run(drive: &Drive) -> Measured {
        let body = |_, mut worker: Worker| async move {
            while worker.drive.take() {
                worker.measure(async { Ok::<_, client::Error>(()) }).await;
            }
            (worker, ())
        };
        drive.clients(4, body).await.expect("no client fails").0
    }

    #[tokio::test]
    async fn a_run_ends_after_its_count_over_all_clients() {
        assert_eq!(run(&Drive::new(MINUTE, Some(100))).await.latencies.len(), 100);
    }

    #[tokio::test]
    async fn an_interrupted_run_ends_with_its_report() {
        let drive = Drive::new(MINUTE, None);
        let stop = drive.clone();
        let body = move |_, mut worker: Worker| {
            let stop = stop.clone();
            async move {
                while worker.drive.take() {
                    worker.measure(async { Ok::<_, client::Error>(()) }).await;
                    stop.stop();
                }
                (worker, ())
            }
        };
        let (measured, _) = drive.clients(1, body).await.expect("no client fails");
        assert_eq!(measured.latencies.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn only_operations_between_the_warm_up_and_the_end_count() {
        let times =
            Times { warm_up: Duration::from_millis(1_050), measured: Duration::from_secs(2) };
        let operation = |_, _| async {
            sleep_until(Instant::now() + Duration::from_millis(100)).await;
            Ok::<_, String>(())
        };
        let measured = Drive::with_warm_up(times).repeat(3, operation).await.expect("none panics");
        assert_eq!((measured.latencies.len(), measured.rate_without_failures()), (60, Ok(30.0)));
    }

    #[tokio::test(start_paused = true)]
    async fn errors_and_operations_without_a_response_are_counted() {
        let operation = |_, sequence| async move {
            if sequence < 2 { Err("refused") } else { std::future::pending().await }
        };
        let measured = Drive::new(MINUTE, None).repeat(1, operation).await.expect("none panics");
        assert_eq!(measured.errors, [("no response".into(), 1), ("refused".into(), 2)].into());
        assert!(measured.rate_without_failures().is_err());
    }

    #[test]
    fn the_longest_pause_is_that_between_two_moments() {
        let pauses = Pauses::default();
        for now in [10, 510, 500, 530, 700] {
            pauses.note(now);
        }
        assert_eq!(pauses.longest.load(Ordering::Relaxed), 500);
    }
}
