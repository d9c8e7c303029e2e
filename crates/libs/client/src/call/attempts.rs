//! Executes a unary call: tries one node after another until there is a response or the time limit
//! is reached.
//!
//! Each attempt passes the limit and the breakers of [`crate::client::stack`]. If a node is slow to respond,
//! another one is asked too, if repeating the call is harmless, so that a paused node does not cost the
//! whole call. An attempt that a breaker rejected was not sent, and goes to another node immediately.
//!
//! Requests that were certainly not proposed are always retried, within a budget for all calls;
//! while it is exhausted, the call waits. Requests that may have been proposed are retried only if
//! repeating is harmless. [`super::outcome`] decides that, and whether the outcome is unknown.

use std::{
    borrow::Cow,
    future::Future,
    pin::{Pin, pin},
    sync::Arc,
};

use bytes::Bytes;
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, sleep_until, timeout, timeout_at},
};
use tonic::{Status, metadata::MetadataMap};

use crate::{
    Client, Error,
    call::{
        outcome::{Cause, RetryDecision, decide, decides_both},
        raw::{self, Answer, Transport},
    },
    client::retries::Pauses,
    client::stack::{BREAKER_TIME_MIN, breaker_bypass_wait, verdict},
};
use quorate_balance::{MessageCall, Picked};
use quorate_net::Fault;
use quorate_proto::{CLUSTER_ID_KEY, Effect, Method, TRACEPARENT, command::v1::Reason};
use quorate_resilience::{Breaker, breaker::Verdict, grpc::CIRCUIT_OPEN, time_out};
use quorate_types::{Duration, Rng};

/// A node counts as silent after this fraction of the call's remaining time.
const HEDGE_DELAY_DIVISOR: u32 = 4;

/// In this last fraction of a change's time, no attempt is started that might not complete.
const MARGIN_DIVISOR: u32 = 8;

/// A waiting call that lasted this long was established, and its next outage is a new one.
pub(crate) const ESTABLISHED_AFTER: Duration = Duration::from_secs(1);

/// Decodes a response. An error counts as one of the node that sent it.
type DecodeResponse<'a> = dyn FnMut(Bytes) -> Result<(), Status> + Send + 'a;

/// The id of the cluster that has responded, if it has named one.
type Responder = Option<Arc<str>>;

/// Encodes the request for an attempt.
type Encode<'a> = dyn FnMut() -> Bytes + Send + 'a;

/// The encoded response to one attempt.
type AttemptResult = Result<Answer, Status>;

/// An attempt that waits for the response of its node.
struct InFlight<'a, F> {
    node: Picked,
    response: Pin<&'a mut F>,
}

/// The time limit of a call.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Limit {
    /// A limit on the whole call.
    Within(Duration),
    /// A limit on a whole call that mostly waits in a queue: asking another node would not help.
    Waiting(Duration),
    /// No limit in total, but on the time without a node that accepts the call: at first, and
    /// after it was established.
    Outage { first: Duration, established: Duration },
}

impl Limit {
    /// The remaining limit after this time.
    pub(crate) fn after(self, elapsed: Duration) -> Self {
        match self {
            Self::Within(span) => Self::Within(span.saturating_sub(elapsed)),
            Self::Waiting(span) => Self::Waiting(span.saturating_sub(elapsed)),
            Self::Outage { .. } => self,
        }
    }
}

pub(super) fn decode<R: prost::Message + Default>(encoded: Bytes) -> Result<R, Status> {
    R::decode(encoded).map_err(|error| Status::internal(format!("malformed response: {error}")))
}

impl Client {
    /// Sends a request as it is, without drawing a request id.
    pub(crate) async fn call_method<R: prost::Message + Default>(
        &self,
        method: Method,
        limit: Limit,
        request: &impl prost::Message,
    ) -> Result<R, Error> {
        let request = Bytes::from(request.encode_to_vec());
        let mut response = R::default();
        let mut take = |encoded| {
            response = decode(encoded)?;
            Ok(())
        };
        self.exchange(limit, method, None, &mut || request.clone(), &mut take).await?;
        Ok(response)
    }

    /// Sends an encoded request until `take` accepts an encoded response. `origins` are the clusters
    /// that its numbers may come from.
    ///
    /// The future is boxed so that it is compiled once, and not for each message in each program.
    pub(super) fn exchange<'a>(
        &'a self,
        limit: Limit,
        method: Method,
        origins: Option<&'a str>,
        request: &'a mut Encode<'a>,
        take: &'a mut DecodeResponse<'a>,
    ) -> Pin<Box<dyn Future<Output = Result<Responder, Error>> + Send + 'a>> {
        Box::pin(self.attempts(limit, method, origins, request, take))
    }

    async fn attempts(
        &self,
        limit: Limit,
        method: Method,
        origins: Option<&str>,
        encode: &mut Encode<'_>,
        take: &mut DecodeResponse<'_>,
    ) -> Result<Responder, Error> {
        self.retries.called();
        let mut attempts = Attempts { origins, ..Attempts::new(self, method.effect, limit) };
        loop {
            let began = Instant::now();
            let (permit, node) = match self.permit_and_node(&attempts).await {
                Ok(found) => found,
                Err(error) => {
                    Box::pin(attempts.failed(None, began, error)).await?;
                    continue;
                }
            };
            let started = Instant::now();
            let (at, response) = attempts.send_hedged(node, method, encode()).await;
            drop(permit);
            let status = match response {
                Ok(response) => {
                    self.router.record_leader(&response.metadata);
                    let cluster = self.history.responded(&response.metadata);
                    let Err(status) = take(response.message) else { return Ok(cluster) };
                    status
                }
                Err(status) => {
                    self.router.record_leader(status.metadata());
                    status
                }
            };
            Box::pin(attempts.failed(Some(at.address()), started, status.into())).await?;
        }
    }

    /// The permit of an attempt in the concurrency limit, if it needs one, and its node.
    async fn permit_and_node(
        &self,
        attempts: &Attempts<'_>,
    ) -> Result<(Option<OwnedSemaphorePermit>, Picked), Error> {
        let permit = match attempts.limit {
            Limit::Within(_) => self.stack.acquire_permit(attempts.deadline).await?,
            Limit::Waiting(_) | Limit::Outage { .. } => None,
        };
        Ok((permit, self.pick(attempts).await?))
    }

    /// Another available node for a hedged attempt, if the budget allows it.
    fn pick_hedge_node(&self, node: &Picked, attempts: &Attempts<'_>) -> Option<Picked> {
        let mut avoid = self.stack.refusing();
        avoid.push(Arc::clone(node.shared_address()));
        let excluded = avoid.len();
        avoid.extend_from_slice(&attempts.failed_at);
        let other = self.router.try_pick(&avoid)?;
        let is_another = !avoid[..excluded].contains(other.shared_address());
        let other = other.intercepted(&self.interceptors).for_attempt(attempts.failures + 2);
        (is_another && self.retries.allows()).then_some(other)
    }

    /// Chooses the node for the next attempt.
    ///
    /// # Errors
    /// If no node is available. Nothing was sent then.
    pub(crate) async fn pick(&self, attempts: &Attempts<'_>) -> Result<Picked, Error> {
        self.follow_registry();
        let mut avoid = Cow::Borrowed(&attempts.failed_at);
        let refusing = self.stack.refusing();
        if !refusing.is_empty() {
            avoid.to_mut().extend(refusing);
        }
        let picking = self.router.pick(attempts.effect, &avoid);
        let began = Instant::now();
        let picked = timeout_at(attempts.fails_at(began), picking).await;
        let picked = picked.map_err(|_| Error::connecting(began.elapsed()))?;
        let picked = picked?.intercepted(&self.interceptors);
        Ok(picked.for_attempt(attempts.failures.saturating_add(1)))
    }
}

/// The attempts of one call, or of one opening of a stream.
#[derive(Debug)]
pub(crate) struct Attempts<'a> {
    client: &'a Client,
    effect: Effect,
    limit: Limit,
    /// The clusters that the numbers of a unary request may come from.
    origins: Option<&'a str>,
    pub(crate) deadline: Option<Instant>,
    outage_since: Option<Instant>,
    established: bool,
    /// Whether an attempt may have taken effect.
    in_doubt: bool,
    last: Option<Error>,
    failures: u32,
    /// The call fails after this many failures.
    failures_max: u32,
    /// The nodes at which attempts failed, until all were tried.
    failed_at: Vec<Arc<str>>,
    /// The number of consecutive failures that waiting does not fix.
    permanent_failures: usize,
    /// Created at the first failure, because its seed costs a system call.
    pauses: Option<Pauses>,
}

impl<'a> Attempts<'a> {
    pub(crate) fn new(client: &'a Client, effect: Effect, limit: Limit) -> Self {
        let deadline = match limit {
            Limit::Within(span) | Limit::Waiting(span) => Some(Instant::now() + span),
            Limit::Outage { .. } => None,
        };
        // Calls that wait for a lock, and streams, always reconnect.
        let failures_max = match limit {
            Limit::Within(_) => client.stack.retry().map_or(1, |retry| retry.attempts_max),
            Limit::Waiting(_) | Limit::Outage { .. } => u32::MAX,
        };
        Self {
            client,
            effect,
            limit,
            origins: None,
            deadline,
            outage_since: None,
            established: false,
            in_doubt: false,
            last: None,
            failures: 0,
            failures_max,
            failed_at: Vec::new(),
            permanent_failures: 0,
            pauses: None,
        }
    }

    /// The time at which the call fails, or an outage that has lasted at least since `began`.
    fn fails_at(&self, began: Instant) -> Instant {
        match self.limit {
            Limit::Within(_) | Limit::Waiting(_) => {
                self.deadline.expect("a call within a span has a deadline")
            }
            Limit::Outage { first, established } => {
                let span = if self.established { established } else { first };
                self.outage_since.unwrap_or(began) + span
            }
        }
    }

    fn pauses(&mut self) -> &mut Pauses {
        let config = self.client.stack.pauses();
        self.pauses.get_or_insert_with(|| Pauses::new(config, Rng::new(quorate_runtime::seed())))
    }

    /// The remaining time until the deadline.
    fn left(&self) -> Option<Duration> {
        self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }

    /// The breaker that an attempt at this node must pass, if any.
    fn breaker(&self, node: &Picked) -> Option<Breaker> {
        let Client { stack, router, .. } = self.client;
        let uses_breaker = matches!(self.limit, Limit::Within(_))
            && stack.uses_breakers()
            && self.left().is_some_and(|left| left >= BREAKER_TIME_MIN);
        if uses_breaker { stack.breaker(node.address(), router) } else { None }
    }

    /// After how long without a response another node is asked too. `None` if that could do harm,
    /// or if the call is expected to wait.
    fn hedge_delay(&self) -> Option<Duration> {
        let may_repeat = matches!(self.limit, Limit::Within(_)) && self.effect != Effect::Once;
        if !may_repeat || !self.client.stack.hedges() {
            return None;
        }
        self.left().map(|left| left / HEDGE_DELAY_DIVISOR)
    }

    fn metadata(&self) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        if let Some(parent) = self.client.trace_parent() {
            let text = parent.to_string().parse().expect("hexadecimal digits and dashes");
            metadata.insert(TRACEPARENT, text);
        }
        if let Some(origins) = self.origins {
            metadata.insert(CLUSTER_ID_KEY, origins.parse().expect("ids are visible ASCII"));
        }
        metadata
    }

    /// Sends one attempt to a node.
    fn send(
        &self,
        node: &Picked,
        method: Method,
        request: Bytes,
    ) -> impl Future<Output = AttemptResult> + use<> {
        let transport = match self.limit {
            Limit::Within(_) if method.is_small && self.client.stack.batches() => {
                Transport::Batched
            }
            Limit::Within(_) | Limit::Outage { .. } => Transport::Unary,
            Limit::Waiting(_) => Transport::Waiting,
        };
        let call = MessageCall {
            path: method.path,
            request,
            metadata: self.metadata(),
            credential: None,
            deadline: self.deadline,
            response_bytes_max: raw::response_bytes_max(method),
        };
        let breaker = self.breaker(node);
        let node = node.clone();
        async move {
            let permit = breaker.as_ref().map(Breaker::try_acquire).transpose()?;
            let response = raw::send(node, method, call, transport).await;
            if let Some(permit) = permit {
                permit.record(response.as_ref().map_or_else(verdict, |_| Verdict::Success));
            }
            response
        }
    }

    /// Sends one attempt, and a hedge to another node if the first stays silent. Returns the response
    /// that counts, with its node.
    async fn send_hedged(
        &mut self,
        node: Picked,
        method: Method,
        request: Bytes,
    ) -> (Picked, AttemptResult) {
        let hedge_delay = self.hedge_delay();
        let mut attempt = pin!(Some(self.send(&node, method, request.clone())));
        let mut first = attempt.as_mut().as_pin_mut().expect("it was just stored");
        let Some(silence) = hedge_delay else { return (node, first.await) };
        if let Ok(response) = timeout(silence, &mut first).await {
            return (node, response);
        }
        let Some(other) = self.client.pick_hedge_node(&node, self) else {
            return (node, first.await);
        };
        let mut hedge = Box::pin(self.send(&other, method, request));
        let first = InFlight { node, response: first };
        let second = InFlight { node: other, response: hedge.as_mut() };
        let decided = Box::pin(self.first_decisive_response(first, second, silence)).await;
        // If the first node is still silent, it has exceeded the client's own limit.
        time_out(|| attempt.set(None));
        decided
    }

    /// The first response that decides the call. If the first response does not, the other node gets
    /// only `silence` more: it may stay silent until the end of the call, while further nodes could
    /// be asked.
    async fn first_decisive_response<F: Future<Output = AttemptResult>>(
        &mut self,
        mut first: InFlight<'_, F>,
        mut second: InFlight<'_, F>,
        silence: Duration,
    ) -> (Picked, AttemptResult) {
        let (first_responded, answer) = tokio::select! {
            biased;
            answer = &mut first.response => (true, answer),
            answer = &mut second.response => (false, answer),
        };
        let (at, other) = if first_responded { (first.node, second) } else { (second.node, first) };
        let Err(status) = answer else { return (at, answer) };
        let error = Error::from(status.clone());
        if !decides_both(self.effect, &error) {
            if let Ok(answer) = timeout(silence, other.response).await {
                self.in_doubt |= error.outcome_unknown();
                return (other.node, answer);
            }
            self.failed_at.push(Arc::clone(other.node.shared_address()));
        }
        // The outcome of the other attempt is unknown.
        self.in_doubt = true;
        (at, Err(status))
    }

    /// Records a failed attempt and waits for the next one.
    ///
    /// # Errors
    /// If there should be no further attempt.
    pub(crate) async fn failed(
        &mut self,
        at: Option<&str>,
        started: Instant,
        error: Error,
    ) -> Result<(), Error> {
        let mut error = self.client.review_token(error, started);
        let decision = decide(self.effect, self.in_doubt, Cause::Failed, &error);
        self.in_doubt |= error.outcome_unknown();
        match decision {
            RetryDecision::Retry => {}
            RetryDecision::Fail => return Err(error),
            RetryDecision::Unknown => return Err(error.into_unknown()),
            RetryDecision::Expired => return Err(self.expired()),
        }
        if at.is_none()
            && let Some(last) = &self.last
            && last.tls_fault().is_some_and(Fault::stays)
        {
            // The last error of a node explains better why no node is available.
            error = last.clone();
        }
        let now = Instant::now();
        self.record(at, now - started, &error);
        let router = &self.client.router;
        let leader = error.fact("leader_address").map(str::to_owned);
        let leader = leader.filter(|leader| router.follow(at, leader));
        let pause = self.next_pause(at, &error, leader.is_some());
        let was_sent = at.is_some() && !is_circuit_open(&error);
        // An error with a node's reason is more useful than one about unreachable or avoided nodes.
        if has_node_reason(&error) || !self.last.as_ref().is_some_and(has_node_reason) {
            self.last = Some(error);
        }
        if self.failures >= self.failures_max {
            return Err(self.give_up(Cause::OutOfAttempts, at.is_none()));
        }
        if !self.established && self.permanent_failures >= router.len() {
            return Err(self.give_up(Cause::OutOfAttempts, true));
        }
        // The time in which no node was available is part of the outage.
        let outage_since =
            *self.outage_since.get_or_insert(if at.is_some() { now } else { started });
        let margin = if at.is_some() { self.margin(now - started) } else { Duration::ZERO };
        // Attempts that were not sent cost the cluster nothing, and waiting calls reconnect one by
        // one.
        let counts = was_sent && matches!(self.limit, Limit::Within(_));
        self.wait(pause, counts, margin, self.fails_at(outage_since)).await?;
        if let Some(leader) = leader {
            // Otherwise the next attempt would go to a node that is not the leader.
            router.await_connection(&leader).await;
        }
        Ok(())
    }

    /// Counts a failure, and begins a new outage if the attempt was established.
    fn record(&mut self, at: Option<&str>, lasted: Duration, error: &Error) {
        if !is_circuit_open(error) {
            self.failures = self.failures.saturating_add(1);
        }
        let is_permanent = error.tls_fault().is_some_and(Fault::stays) || error.is_fault();
        // If no node was available, this applies to all of them.
        let nodes = if at.is_some() { 1 } else { self.client.router.len() };
        self.permanent_failures = if is_permanent { self.permanent_failures + nodes } else { 0 };
        // A call that waited only to be refused was never established.
        let was_cut = error.outcome_unknown()
            || matches!(error.reason(), Some(Reason::Draining | Reason::Unauthenticated));
        // The first request that is cut may be in a queue, however young it is.
        let may_be_queued = error.outcome_unknown()
            && !self.established
            && self.effect != Effect::Read
            && matches!(self.limit, Limit::Outage { .. });
        if may_be_queued || (was_cut && lasted >= ESTABLISHED_AFTER) {
            self.established = true;
            self.outage_since = None;
            self.pauses = None;
        }
    }

    /// Marks the node as tried, and returns the pause before the next attempt.
    fn next_pause(&mut self, at: Option<&str>, error: &Error, redirected: bool) -> Duration {
        // The node works. Each node has its own rate, so asking the next one would evade the quota.
        if error.reason() == Some(Reason::RateLimited) {
            let requested = error.retry_after();
            return self.pauses().next_pause(requested).max(requested.unwrap_or_default());
        }
        self.failed_at.extend(at.map(Arc::from));
        let all_tried = at.is_none() || self.failed_at.len() >= self.client.router.len();
        if all_tried {
            self.failed_at.clear();
        }
        // The pause that one node requests does not apply to others: it counts only after all were
        // tried.
        let requested = if all_tried && !redirected { error.retry_after() } else { None };
        match (is_circuit_open(error), all_tried) {
            (true, false) => Duration::ZERO,
            // Leave time for the attempt that ignores the breakers.
            (true, true) => self
                .pauses()
                .next_pause(requested)
                .min(self.left().map_or(Duration::MAX, breaker_bypass_wait)),
            (false, _) => self.pauses().next_pause(requested),
        }
    }

    /// The time that another attempt needs, if the last one `lasted` this long. If the deadline
    /// interrupted it, a definite refusal would become an unknown outcome.
    fn margin(&self, lasted: Duration) -> Duration {
        match self.limit {
            Limit::Within(span) if self.effect != Effect::Read && !self.in_doubt => {
                (lasted * 2).min(span / MARGIN_DIVISOR)
            }
            _ => Duration::ZERO,
        }
    }

    /// Waits for the next attempt, and for the budget if the attempt `counts`.
    async fn wait(
        &mut self,
        mut pause: Duration,
        counts: bool,
        margin: Duration,
        give_up_at: Instant,
    ) -> Result<(), Error> {
        loop {
            let now = Instant::now();
            if pause.saturating_add(margin) >= give_up_at.saturating_duration_since(now) {
                return Err(self.give_up(Cause::OutOfTime, true));
            }
            sleep_until(now + pause).await;
            if !counts || self.client.retries.allows() {
                return Ok(());
            }
            pause = self.pauses().longest();
        }
    }

    /// The error if the deadline expired during an attempt.
    pub(crate) fn expired(&self) -> Error {
        let within = match self.limit {
            Limit::Outage { established, .. } if self.established => established,
            Limit::Within(span) | Limit::Waiting(span) | Limit::Outage { first: span, .. } => span,
        };
        Error::deadline(within, self.effect != Effect::Read, self.last.as_ref())
    }

    /// The error of a call that is not retried again. It names `all_nodes` if none was reached.
    fn give_up(&self, cause: Cause, all_nodes: bool) -> Error {
        let last = self.last.clone().expect("set before a call is given up");
        let last = if self.effect == Effect::Read { last.of_read() } else { last };
        match decide(self.effect, self.in_doubt, cause, &last) {
            RetryDecision::Expired => self.expired(),
            RetryDecision::Unknown => last.into_unknown(),
            RetryDecision::Fail if all_nodes => last.of_all(&self.client.router.addresses()),
            RetryDecision::Fail | RetryDecision::Retry => last,
        }
    }
}

/// Whether a breaker rejected the attempt. Nothing was sent, and other nodes are not affected.
fn is_circuit_open(error: &Error) -> bool {
    error.reason_name() == CIRCUIT_OPEN
}

fn has_node_reason(error: &Error) -> bool {
    !error.reason_name().is_empty() && !is_circuit_open(error)
}
