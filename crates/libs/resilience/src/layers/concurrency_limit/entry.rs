//! A limiter with its clock and its waiting calls, and the slots of calls in flight.
//!
//! The limiter is behind a short lock, because the limit, the calls in flight and the queue must
//! be consistent. Waiting tasks are not woken under the lock.

use std::{
    collections::HashMap,
    fmt,
    hash::{BuildHasher as _, RandomState},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use http::{Request, Response};
use tokio::{
    sync::oneshot,
    time::{Instant as TokioInstant, timeout_at},
};
use tonic::{Code, body::Body};

use crate::{
    callback::Panics,
    concurrency_limit::{
        self, Admission, Algorithm, Ended, Limiter, Next, Stats, Ticket, Usual, ValidConfig,
    },
    layers::{
        Outcome,
        hang::{Ending, Reading, Sent},
        keyed::Idle,
        refusal::Refusal,
    },
    log_limit::LogOnce,
};
use quorate_runtime::Clock;
use quorate_types::{Duration, Instant, Rng};

/// When to retry a rejected call: about the time in which a queue changes.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// The `ErrorInfo` reason of rejected calls.
pub const LIMIT_REACHED: &str = "LIMIT_REACHED";

/// Receives the class and the waiting time of each call that left the queue.
pub(super) type Delays = Arc<dyn Fn(u8, Duration) + Send + Sync>;

/// The meaning of a result for a limit: as in Netflix's library, a response counts with its
/// latency; UNAVAILABLE, RESOURCE_EXHAUSTED and DEADLINE_EXCEEDED count as overload; cancelled,
/// broken and other failed calls do not count.
#[must_use]
pub const fn sample_of(outcome: Outcome, latency: Duration) -> Ended {
    match outcome {
        Outcome::Status(Code::Unavailable | Code::ResourceExhausted | Code::DeadlineExceeded) => {
            Ended::Dropped
        }
        Outcome::Status(
            Code::Cancelled
            | Code::Unknown
            | Code::Internal
            | Code::DataLoss
            | Code::Unimplemented
            | Code::Unauthenticated,
        )
        | Outcome::Broken
        | Outcome::Cancelled => Ended::Ignored,
        Outcome::Status(_) => Ended::Answered(latency),
    }
}

/// The state of a limit. Cheap to clone.
#[derive(Clone)]
pub struct ConcurrencyLimitHandle(pub(crate) Arc<Entry>);

impl From<Arc<Entry>> for ConcurrencyLimitHandle {
    fn from(entry: Arc<Entry>) -> Self {
        Self(entry)
    }
}

impl ConcurrencyLimitHandle {
    /// The current state and statistics.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.0.stats()
    }
}

impl fmt::Debug for ConcurrencyLimitHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConcurrencyLimitHandle").field("stats", &self.stats()).finish()
    }
}

/// Why a call got no slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalCause {
    /// The queue was full.
    Full,
    /// It was displaced from the queue by more important calls.
    Displaced,
    /// It waited too long.
    Expired,
}

/// The message to a waiting call.
type Turn = Result<Permit, RefusalCause>;

/// A limit and its queue.
pub struct Entry {
    clock: Clock,
    machine: Mutex<Limiter<oneshot::Sender<Turn>>>,
    algorithm: Algorithm,
    usual: Mutex<Usual>,
    /// Its name in messages: `all calls`, or a key.
    name: String,
    delays: Option<Delays>,
    panics: Panics,
    /// Tracks whether it rejects calls, for logging.
    refuses: LogOnce,
}

impl Entry {
    /// A limit without calls; `name` is for messages.
    #[must_use]
    pub fn new(config: ValidConfig, clock: Clock, name: String) -> Self {
        // Randomness only determines when Vegas probes, which many limits should not do at once.
        let seed = RandomState::new().hash_one(&name);
        Self {
            clock,
            machine: Mutex::new(Limiter::new(config, Rng::new(seed))),
            algorithm: config.algorithm(),
            usual: Mutex::default(),
            name,
            delays: None,
            panics: Panics::default(),
            refuses: LogOnce::default(),
        }
    }

    pub(crate) fn with_delay_observer(mut self, delays: Option<Delays>) -> Self {
        self.delays = delays;
        self
    }

    fn machine(&self) -> MutexGuard<'_, Limiter<oneshot::Sender<Turn>>> {
        self.machine.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What the end of a call says about the load. `latency` is known if its response has begun.
    fn sample(
        &self,
        sent: &Sent,
        outcome: Outcome,
        reading: Reading,
        latency: Option<Duration>,
    ) -> Ended {
        let now = self.clock.now();
        let usual = || self.usual.lock().unwrap_or_else(PoisonError::into_inner);
        match sent.ending(outcome, reading, now) {
            Ending::Own(outcome) => {
                let waited = || sent.waits_since().map(|since| now.since(since));
                let latency = if sent.has_response() { latency } else { waited() };
                match (sample_of(outcome, Duration::ZERO), latency) {
                    (Ended::Answered(_), None) => Ended::Ignored,
                    (Ended::Answered(_), Some(latency)) => {
                        let scaled = usual().answered(sent.method(), latency, now);
                        // The bound of AIMD is the owner's, for all methods.
                        let is_absolute = matches!(self.algorithm, Algorithm::Aimd(_));
                        Ended::Answered(if is_absolute { latency } else { scaled })
                    }
                    (ended, _) => ended,
                }
            }
            Ending::Unanswered { since } | Ending::Empty { since } => {
                let waited = now.since(since);
                let is_own_limit = sent.is_own_limit(waited);
                let is_overload = usual().is_overload(sent.method(), waited, is_own_limit, now);
                if is_overload { Ended::Dropped } else { Ended::Ignored }
            }
            Ending::Void => Ended::Ignored,
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// The current state and statistics.
    #[must_use]
    pub fn stats(&self) -> Stats {
        Stats { panics: self.panics.count(), ..self.machine().stats() }
    }

    /// Waits for a slot, at most until `give_up_at`. Leaves the queue if dropped.
    pub async fn enter_until(
        self: &Arc<Self>,
        class: u8,
        give_up_at: Option<TokioInstant>,
    ) -> Result<Permit, RefusalCause> {
        match self.arrive(class) {
            Arrival::Reported(entered) => entered,
            Arrival::Queued(queued) => queued.turn(give_up_at).await,
        }
    }

    /// Takes a slot, or a position in the queue.
    pub(super) fn arrive(self: &Arc<Self>, class: u8) -> Arrival {
        let now = self.clock.now();
        let mut turn = None;
        let admission = self.machine().arrive(class, now, || {
            let (sender, receiver) = oneshot::channel();
            turn = Some(receiver);
            sender
        });
        match admission {
            Admission::Admitted(permit) => {
                self.report_delay(class, Duration::ZERO, now);
                Arrival::Reported(Ok(Permit::new(Arc::clone(self), permit)))
            }
            Admission::Refused => Arrival::Reported(Err(self.refused(RefusalCause::Full))),
            Admission::Queued { ticket, until, displaced } => {
                if let Some(displaced) = displaced {
                    // If its caller has just left, there is no receiver.
                    let _ = displaced.send(Err(RefusalCause::Displaced));
                }
                let turn = turn.expect("a queued call has made its waiter");
                let waiting = Waiting { entry: Arc::clone(self), ticket };
                Arrival::Queued(Queued { waiting, turn, class, since: now, until })
            }
        }
    }

    /// Takes a slot if one is free now. The caller reports a rejection.
    pub fn try_enter(self: &Arc<Self>, class: u8) -> Option<Permit> {
        let Some(permit) = self.machine().try_arrive(class) else {
            self.refused(RefusalCause::Full);
            return None;
        };
        self.report_delay(class, Duration::ZERO, self.clock.now());
        Some(Permit::new(Arc::clone(self), permit))
    }

    /// See [`Limiter::fits`].
    pub fn fits(&self, class: u8) -> bool {
        self.machine().fits(class)
    }

    fn finish(self: &Arc<Self>, permit: concurrency_limit::Permit, ended: Ended) {
        let now = self.clock.now();
        let changed = self.machine().finish(permit, ended, now);
        if let Some(limit) = changed {
            tracing::debug!(name = self.name, limit, "concurrency limit changed");
        }
        self.pump();
    }

    /// Assigns free slots to waiting calls.
    fn pump(self: &Arc<Self>) {
        loop {
            let now = self.clock.now();
            let next = self.machine().next(now);
            match next {
                None => break,
                Some(Next::Expired(waiter)) => {
                    let _ = waiter.send(Err(RefusalCause::Expired));
                }
                Some(Next::Admitted { waiter, permit, class, since }) => {
                    self.report_delay(class, now.since(since), now);
                    let permit = Permit::new(Arc::clone(self), permit);
                    if let Err(Ok(mut unused)) = waiter.send(Ok(permit))
                        && let Some(permit) = unused.inner.take()
                    {
                        // The call was cancelled at this moment. The slot is not simply dropped,
                        // because that would call this function recursively for each cancelled
                        // call.
                        self.machine().finish(permit, Ended::Ignored, now);
                    }
                }
            }
        }
    }

    fn report_delay(&self, class: u8, delay: Duration, now: Instant) {
        if let Some(delays) = &self.delays {
            self.panics.catch("delay observer", || delays(class, delay));
        }
        if self.refuses.ended(now) {
            tracing::info!(name = self.name, "concurrency limit no longer rejects calls");
        }
    }

    /// Records a rejection.
    fn refused(&self, why: RefusalCause) -> RefusalCause {
        if self.refuses.started(self.clock.now()) {
            let name = &self.name;
            let Stats { limit, in_flight, queued, .. } = self.stats();
            tracing::warn!(name, limit, in_flight, queued, "concurrency limit rejects calls");
        }
        why
    }

    /// The response to a call without a slot.
    pub fn answer(&self, why: RefusalCause) -> Response<Body> {
        let limit = self.stats().limit;
        let why = match why {
            RefusalCause::Full => "the queue is full",
            RefusalCause::Displaced => "it was displaced from the queue by more important calls",
            RefusalCause::Expired => "it waited in the queue for too long",
        };
        let message = format!(
            "the concurrency limit of {name} rejected the call before it began: {why} (limit: {limit} \
             concurrent calls); retry later",
            name = self.name
        );
        let facts = HashMap::from([("limit".to_owned(), limit.to_string())]);
        let code = Code::ResourceExhausted;
        let reason = LIMIT_REACHED;
        Refusal { code, reason, message, retry_after: Some(RETRY_AFTER), facts }.into_response()
    }
}

impl Idle for Entry {
    fn is_idle(&self, _: Instant) -> bool {
        self.machine().is_idle()
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stats = self.machine().stats();
        f.debug_struct("Entry").field("name", &self.name).field("stats", &stats).finish()
    }
}

/// The result of an arrival.
pub(super) enum Arrival {
    /// Immediate.
    Reported(Turn),
    /// In the queue. Leaves it if dropped.
    Queued(Queued),
}

/// A call in the queue.
pub(super) struct Queued {
    waiting: Waiting,
    turn: oneshot::Receiver<Turn>,
    class: u8,
    since: Instant,
    until: Instant,
}

impl Queued {
    /// Waits for its slot, at most until `give_up_at`.
    pub(super) async fn turn(self, give_up_at: Option<TokioInstant>) -> Turn {
        let Self { waiting, turn, class, since, until } = self;
        let entry = Arc::clone(&waiting.entry);
        let until = entry.clock.at(until);
        let until = give_up_at.map_or(until, |give_up_at| give_up_at.min(until));
        let got = waiting.turn(turn, until).await;
        if matches!(got, Err(RefusalCause::Expired)) {
            let gone = entry.clock.now();
            entry.report_delay(class, gone.since(since), gone);
        }
        got.map_err(|why| entry.refused(why))
    }
}

/// A waiting call. Leaves the queue if dropped.
struct Waiting {
    entry: Arc<Entry>,
    ticket: Ticket,
}

impl Waiting {
    async fn turn(self, mut turn: oneshot::Receiver<Turn>, until: TokioInstant) -> Turn {
        if let Ok(reported) = timeout_at(until, &mut turn).await {
            return reported.unwrap_or(Err(RefusalCause::Expired));
        }
        if self.entry.machine().leave(self.ticket, true).is_some() {
            return Err(RefusalCause::Expired);
        }
        // It has just left the queue, and the message is about to arrive.
        turn.await.unwrap_or(Err(RefusalCause::Expired))
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        // If a call leaves, another one behind it may begin whose class can use more of the limit.
        if self.entry.machine().leave(self.ticket, false).is_some() {
            self.entry.pump();
        }
    }
}

/// The slot of a call in flight. If it is dropped, the call counts as cancelled.
#[derive(Debug)]
pub struct Permit {
    entry: Arc<Entry>,
    /// Taken when the slot is released.
    inner: Option<concurrency_limit::Permit>,
    since: TokioInstant,
    /// See [`Permit::follow`].
    sent: Option<Sent>,
    latency: Option<Duration>,
    /// See [`Permit::weigh_from`].
    weighed_from: Option<Duration>,
}

impl Permit {
    fn new(entry: Arc<Entry>, permit: concurrency_limit::Permit) -> Self {
        Self {
            entry,
            inner: Some(permit),
            since: TokioInstant::now(),
            sent: None,
            latency: None,
            weighed_from: None,
        }
    }

    /// Follows the call of this request, so that an adaptive limit can distinguish what its caller
    /// does from what the load does.
    pub(super) fn follow(mut self, request: &mut Request<Body>) -> Self {
        let Entry { algorithm, clock, .. } = *self.entry;
        self.sent = (algorithm != Algorithm::Fixed).then(|| Sent::new(request, clock, clock.now()));
        self
    }

    /// Records the headers of the response, if they have no status.
    pub(super) fn responded(&mut self) {
        self.latency = self.sent.as_mut().and_then(|sent| sent.responded(self.entry.clock.now()));
    }

    /// Records the end of a call that it follows.
    pub(super) fn conclude(&mut self, outcome: Outcome, reading: Reading) {
        let sample = |sent| self.entry.sample(sent, outcome, reading, self.latency);
        self.finish(self.sent.as_ref().map_or(Ended::Ignored, sample));
    }

    /// The number of calls in flight when it got its slot, including this one.
    pub fn in_flight(&self) -> usize {
        self.inner.as_ref().map_or(0, concurrency_limit::Permit::in_flight)
    }

    /// A call that is cancelled after this time counts as a response with that latency: one of
    /// many, and not a sign of overload by itself.
    pub const fn weigh_from(mut self, latency: Duration) -> Self {
        self.weighed_from = Some(latency);
        self
    }

    /// The time since the call got its slot.
    pub fn age(&self) -> Duration {
        self.since.elapsed()
    }

    /// Records the end of the call.
    pub fn end(mut self, ended: Ended) {
        self.finish(ended);
    }

    fn finish(&mut self, ended: Ended) {
        if let Some(permit) = self.inner.take() {
            self.entry.finish(permit, ended);
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if self.inner.is_none() {
            return;
        }
        let age = self.age();
        match self.weighed_from {
            Some(latency) if age >= latency => self.finish(Ended::Answered(age)),
            _ => self.conclude(Outcome::Cancelled, Reading::NotBegun),
        }
    }
}
