//! The load: a mix of calls, in a closed loop and in an open one.
//!
//! Calls are not retried. The time of a call counts from when it was due, even if the load was
//! late.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use hdrhistogram::Histogram;
use quorate::pb::{
    kv::v1::{PutRequest, RangeRequest, kv_service_client::KvServiceClient},
    lock::v1::{AcquireRequest, ReleaseRequest, lock_service_client::LockServiceClient},
};
use tokio::{sync::mpsc, task::JoinSet};
use tonic::{
    Code, Request, Response, Status,
    transport::{Channel, Endpoint},
};

/// Connections to each node.
const CONNECTIONS: usize = 4;

/// Keys that a list returns, and keys that puts and reads go over.
const LISTED: u64 = 100;
const KEYS: u64 = 1_000;

/// The size of a value.
const VALUE_BYTES: usize = 100;

/// Before what is measured the load runs for so long.
const WARM_UP: Duration = Duration::from_secs(2);

/// A call that takes this long, whatever its deadline, was forgotten.
const FORGOTTEN: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Op {
    Lists,
    Puts,
    Gets,
    Locks,
}

impl Op {
    pub(crate) const ALL: [Self; 4] = [Self::Lists, Self::Puts, Self::Gets, Self::Locks];

    pub(crate) const fn percent(self) -> u64 {
        match self {
            Self::Lists => 20,
            Self::Puts => 50,
            Self::Gets => 25,
            Self::Locks => 5,
        }
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Lists => "lists",
            Self::Puts => "puts",
            Self::Gets => "reads",
            Self::Locks => "locks",
        }
    }

    /// How many calls a place of the mix comes to, in the mean: a lock is taken and released.
    pub(crate) fn calls_each() -> f64 {
        1.0 + Self::Locks.percent() as f64 / 100.0
    }

    /// The call with this number: the mix, evenly spread.
    fn of(number: u64) -> Self {
        // Coprime to 100, so that a hundred calls in a row are the mix.
        match number * 37 % 100 {
            0..20 => Self::Lists,
            20..70 => Self::Puts,
            70..95 => Self::Gets,
            _ => Self::Locks,
        }
    }
}

/// What came of the calls.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) good: u64,
    pub(crate) refused: u64,
    pub(crate) late: u64,
    pub(crate) failed: u64,
}

pub(crate) struct Outcome {
    by_op: [Counts; 4],
    /// Of what was answered in time, in microseconds.
    times: Histogram<u64>,
    /// How late calls were sent, in microseconds: what the load itself lacks.
    behind: Histogram<u64>,
    /// By the second in which they were due.
    by_second: Vec<Counts>,
    span: Duration,
}

/// How one call ended.
struct Ended {
    op: Op,
    answer: Result<(), Status>,
    /// When it was due.
    at: Instant,
    /// How much later than that it was sent.
    behind: Duration,
    /// How long it took, from when it was due.
    took: Duration,
}

impl Outcome {
    fn new(span: Duration) -> Self {
        let times: Histogram<u64> =
            Histogram::new_with_bounds(1, 60_000_000, 3).expect("bounds that fit");
        let (behind, by_second) = (times.clone(), Vec::new());
        let by_op = [Counts::default(); 4];
        Self { by_op, times, behind, by_second, span }
    }

    pub(crate) const fn of(&self, op: Op) -> Counts {
        self.by_op[op as usize]
    }

    /// The sums over all kinds of calls.
    pub(crate) fn total(&self) -> Counts {
        self.by_op.iter().fold(Counts::default(), |sum, of| Counts {
            good: sum.good + of.good,
            refused: sum.refused + of.refused,
            late: sum.late + of.late,
            failed: sum.failed + of.failed,
        })
    }

    pub(crate) fn by_second(&self) -> &[Counts] {
        &self.by_second
    }

    /// How late the load was: the median and the 99th percentile, in milliseconds.
    pub(crate) fn behind_ms(&self) -> (f64, f64) {
        let of = |percentile| self.behind.value_at_percentile(percentile) as f64 / 1e3;
        (of(50.0), of(99.0))
    }

    pub(crate) fn good_per_second(&self) -> f64 {
        self.total().good as f64 / self.span.as_secs_f64()
    }

    pub(crate) fn percentile_ms(&self, percentile: f64) -> f64 {
        self.times.value_at_percentile(percentile) as f64 / 1e3
    }

    fn add(&mut self, ended: &Ended, second: usize, deadline: Duration) {
        let micros = |span: Duration| u64::try_from(span.as_micros()).unwrap_or(u64::MAX);
        if self.by_second.len() <= second {
            self.by_second.resize(second + 1, Counts::default());
        }
        self.behind.saturating_record(micros(ended.behind));
        let which: fn(&mut Counts) -> &mut u64 = match &ended.answer {
            Ok(()) if ended.took <= deadline => {
                self.times.saturating_record(micros(ended.took));
                |counts| &mut counts.good
            }
            Ok(()) => |counts| &mut counts.late,
            Err(status) => match status.code() {
                Code::ResourceExhausted => |counts| &mut counts.refused,
                // The client's own timer says CANCELLED.
                Code::DeadlineExceeded | Code::Cancelled => |counts| &mut counts.late,
                _ => |counts| &mut counts.failed,
            },
        };
        *which(&mut self.by_op[ended.op as usize]) += 1;
        *which(&mut self.by_second[second]) += 1;
    }
}

/// Where calls go: connections to every node.
pub(crate) struct Target {
    lines: Vec<(KvServiceClient<Channel>, LockServiceClient<Channel>)>,
}

impl Target {
    pub(crate) async fn connect(endpoints: &[String]) -> Self {
        let mut lines = Vec::new();
        for _ in 0..CONNECTIONS {
            for endpoint in endpoints {
                let endpoint =
                    Endpoint::from_shared(format!("http://{endpoint}")).expect("an address");
                let channel = endpoint.tcp_nodelay(true).connect().await.expect("it listens");
                let lock = LockServiceClient::new(channel.clone());
                lines.push((KvServiceClient::new(channel), lock));
            }
        }
        Self { lines }
    }

    /// Writes what lists return.
    pub(crate) async fn fill(&self) {
        for number in 0..LISTED {
            let (mut kv, _) = self.lines[0].clone();
            kv.put(put(format!("list/{number:04}"))).await.expect("it is written");
        }
        for number in 0..KEYS {
            let (mut kv, _) = self.lines[0].clone();
            kv.put(put(format!("key/{number:04}"))).await.expect("it is written");
        }
    }

    /// What stands at a place of the mix, due at a time; `notifier` hears of each call's end. A lock is
    /// two of them, the release due once the lock is held.
    async fn calls(&self, number: u64, at: Instant, deadline: Duration, notifier: impl Fn(Ended)) {
        let (mut kv, mut lock) = self.lines[number as usize % self.lines.len()].clone();
        let (op, behind) = (Op::of(number), at.elapsed());
        let ended = |answer| notifier(Ended { op, answer, at, behind, took: at.elapsed() });
        let left = deadline.saturating_sub(behind).max(Duration::from_millis(1));
        let key = format!("key/{:04}", number % KEYS);
        match op {
            Op::Lists => {
                let (key, range_end) = ("list/".into(), "list0".into());
                let request = RangeRequest { key, range_end, ..Default::default() };
                ended(answered(kv.range(within(left, request))).await.map(drop));
            }
            Op::Puts => ended(answered(kv.put(within(left, put(key)))).await.map(drop)),
            Op::Gets => {
                let request = RangeRequest { key: key.into(), ..Default::default() };
                ended(answered(kv.range(within(left, request))).await.map(drop));
            }
            Op::Locks => {
                let name = format!("lock/{number}");
                let wait = Some(prost_types::Duration::default());
                let request = AcquireRequest { name: name.clone(), wait, ..Default::default() };
                let got = answered(lock.acquire(within(left, request))).await;
                let token = got.as_ref().ok().map(|got| got.fencing_token);
                ended(got.map(drop));
                let Some(fencing_token) = token else { return };
                let (at, behind) = (Instant::now(), Duration::ZERO);
                let request = ReleaseRequest { name, fencing_token, ..Default::default() };
                let answer = answered(lock.release(within(deadline, request))).await.map(drop);
                notifier(Ended { op, answer, at, behind, took: at.elapsed() });
            }
        }
    }
}

fn within<T>(timeout: Duration, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(timeout);
    request
}

/// An answer, or that there never was one.
async fn answered<R>(call: impl Future<Output = Result<Response<R>, Status>>) -> Result<R, Status> {
    let answer = tokio::time::timeout(FORGOTTEN, call).await;
    let answer = answer.unwrap_or_else(|_| Err(Status::unknown("never answered")));
    answer.map(Response::into_inner)
}

fn put(key: String) -> PutRequest {
    PutRequest { key: key.into(), value: vec![b'x'; VALUE_BYTES].into(), ..Default::default() }
}

/// So many callers, each of which calls again when it was answered.
pub(crate) async fn closed(
    target: &Arc<Target>,
    callers: usize,
    span: Duration,
    deadline: Duration,
) -> Outcome {
    let (start, mut tasks) = (Instant::now() + WARM_UP, JoinSet::new());
    let (ended, results) = mpsc::unbounded_channel();
    for caller in 0..callers {
        let (target, ended) = (Arc::clone(target), ended.clone());
        tasks.spawn(async move {
            // Far from what others and the open loop number.
            let mut number = 1_000_000_000 + caller as u64 * 10_000_019;
            loop {
                let began = Instant::now();
                if began >= start + span {
                    break;
                }
                number += 1;
                let notifier = |of| drop(ended.send(of));
                target.calls(number, began, deadline, notifier).await;
            }
        });
    }
    drop(ended);
    let outcome = tokio::spawn(collect(results, start, span, deadline));
    tasks.join_all().await;
    outcome.await.expect("it counts")
}

/// So many places of the mix a second, evenly, whatever comes back.
pub(crate) async fn open(
    target: &Arc<Target>,
    rate: f64,
    span: Duration,
    deadline: Duration,
) -> Outcome {
    let (begin, mut sent) = (Instant::now(), 0_u64);
    let (ended, results) = mpsc::unbounded_channel();
    let outcome = tokio::spawn(collect(results, begin + WARM_UP, span, deadline));
    let mut tick = tokio::time::interval(Duration::from_millis(1));
    while begin.elapsed() < WARM_UP + span {
        tick.tick().await;
        let due = (begin.elapsed().as_secs_f64() * rate) as u64;
        while sent < due {
            let at = begin + Duration::from_secs_f64(sent as f64 / rate);
            let (target, ended, number) = (Arc::clone(target), ended.clone(), sent);
            sent += 1;
            tokio::spawn(async move {
                target.calls(number, at, deadline, |of| drop(ended.send(of))).await;
            });
        }
    }
    drop(ended);
    outcome.await.expect("it counts")
}

async fn collect(
    mut results: mpsc::UnboundedReceiver<Ended>,
    start: Instant,
    span: Duration,
    deadline: Duration,
) -> Outcome {
    let mut outcome = Outcome::new(span);
    while let Some(ended) = results.recv().await {
        // What was due outside the span is load, and nothing else.
        let since = ended.at.checked_duration_since(start).filter(|since| *since < span);
        if let Some(since) = since {
            outcome.add(&ended, since.as_secs() as usize, deadline);
        }
    }
    outcome
}
