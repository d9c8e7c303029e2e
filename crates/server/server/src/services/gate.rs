//! The gate that every client call passes. It determines the kind of call, rejects calls when
//! limits are reached (see `overload.rs`) or the node drains or cannot serve, and enforces
//! deadlines.
//!
//! A rejected call was certainly not proposed. Every response names the leader.

use std::{convert::Infallible, future::ready, sync::Arc};

use http::{Request, Response};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tonic::{Status, body::Body};

use crate::services::{
    deadline::{self, Arrival},
    leader::LeaderHint,
    methods::{Class, Kind, Rpc},
    overload::{Overload, OverloadControl, Passed, leave},
    quotas::Quotas,
};
use quorate_metrics::Metrics;
use quorate_net::{Caller, Permit, Share};
use quorate_proto::{command::v1::Reason, refusal, status::from_refusal};
use quorate_replica::Outages;
use quorate_resilience::layers::{code_in, concurrency_limit};
use quorate_state_machine::COMMAND_BYTES_MAX;

/// OUT_OF_RANGE as a header value.
const OUT_OF_RANGE: &str = "11";

/// The header with the details of a status.
const STATUS_DETAILS: &str = "grpc-status-details-bin";

/// The limits of concurrent calls on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    /// Reads and writes.
    pub calls_max: usize,
    /// Calls that wait for a lock.
    pub waits_max: usize,
    /// Open streams.
    pub streams_max: usize,
    /// The maximum size of a message; a larger one is rejected without decoding.
    pub message_bytes_max: usize,
    /// The maximum number of bytes in unsent responses and unanswered requests.
    pub buffer_bytes_max: usize,
    /// Whether the limits are lowered under overload.
    pub overload_control: OverloadControl,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            calls_max: 4_096,
            waits_max: 16_384,
            streams_max: 16_384,
            message_bytes_max: 8 << 20,
            buffer_bytes_max: 256 << 20,
            overload_control: OverloadControl::default(),
        }
    }
}

/// What the gate passes to a handler together with the request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Call {
    /// The RPC; `None` without a gate.
    pub(crate) method: Option<&'static Rpc>,
    /// The deadline of the response.
    pub(crate) deadline: Option<Instant>,
    /// The permit for this kind of call; a stream holds it until it ends.
    pub(crate) permit: Option<Arc<Permit>>,
    /// Whether another node forwarded the call to this one.
    pub(crate) passed_on: bool,
    /// Asked by a handler that finds out that the call reads much; `None` without overload control.
    pub(crate) overload: Option<Overload>,
    /// The node's quotas for clients, if there is a gate.
    pub(crate) quotas: Option<Arc<Quotas>>,
    /// The client connection; `None` for forwarded calls.
    pub(crate) caller: Option<Caller>,
}

/// Marks a request that another node forwarded, in its extensions. Requests on the client listener
/// never have this mark.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PassedOn;

impl Call {
    /// Takes what the gate put into a request.
    pub(crate) fn of<T>(request: &mut tonic::Request<T>) -> Self {
        request.extensions_mut().remove().unwrap_or_default()
    }

    /// For a call of a kind that may wait, once its request has been read: takes the permit for a call that waits, or for
    /// one that returns immediately, which also gets a slot in the adaptive limit.
    pub(crate) fn settle(
        &mut self,
        waits: bool,
    ) -> Result<Option<concurrency_limit::Permit>, Status> {
        let Some(quotas) = &self.quotas else { return Ok(None) };
        if waits {
            self.permit = Some(quotas.wait(self.caller.as_ref())?);
            return Ok(None);
        }
        let class = self.method.map_or(Class::Locks, |method| method.class);
        if let Some(overload) = &self.overload {
            let place = overload.take_place(class)?;
            self.permit = None;
            return Ok(Some(place));
        }
        self.permit = Some(quotas.admit(Kind::Change, class, None)?);
        Ok(None)
    }

    /// The memory quota for data that this call's stream reads ahead of its reader.
    pub(crate) fn queued_bytes(&self) -> Option<Share> {
        self.quotas.as_ref().map(|quotas| quotas.queued_bytes(self.caller.as_ref()))
    }

    /// For a call that turns out to read much: sheds it like other lists, or admits it.
    pub(crate) fn admit_list(&self) -> Result<(), Status> {
        self.overload.as_ref().map_or(Ok(()), Overload::admit_list)
    }
}

/// Checks calls when they arrive, before any other work. Without overload control it admits all
/// calls.
#[derive(Clone, Debug, Default)]
pub(crate) struct Admission {
    overload: Option<Overload>,
    quotas: Option<Arc<Quotas>>,
    leader: LeaderHint,
    drain: CancellationToken,
}

impl Admission {
    pub(crate) fn new(
        limits: &Limits,
        drain: CancellationToken,
        leader: LeaderHint,
        metrics: &Metrics,
    ) -> Self {
        let overload = match limits.overload_control {
            OverloadControl::Adaptive => Some(Overload::new(limits.calls_max, metrics.clone())),
            OverloadControl::Fixed => None,
        };
        let quotas = Some(Arc::new(Quotas::new(limits, metrics.clone())));
        Self { overload, quotas, leader, drain }
    }

    /// The node's quotas for clients, if there are limits.
    pub(crate) const fn quotas(&self) -> Option<&Arc<Quotas>> {
        self.quotas.as_ref()
    }

    /// Rejects a call, or admits it and marks it in its extensions. Returns `None` if admitted.
    pub(crate) fn reject<B>(
        &self,
        method: &Rpc,
        request: &mut http::Request<B>,
    ) -> Option<http::Response<tonic::body::Body>> {
        let overload = self.overload.as_ref()?;
        if self.drain.is_cancelled() {
            // The gate responds with a more specific status.
            return None;
        }
        let mut refused = overload.reject(method, request)?;
        self.leader.tell(refused.headers_mut());
        Some(refused)
    }
}

/// The resources of an admitted call.
#[derive(Debug, Default)]
struct Admitted {
    /// A permit of the fixed limits.
    permit: Option<Arc<Permit>>,
    /// A slot in the adaptive limit.
    place: Option<concurrency_limit::Permit>,
}

/// The future of a response, as generated servers return it.
pub(super) type Answer = tonic::codegen::BoxFuture<Response<Body>, Infallible>;

/// The gate's state.
#[derive(Debug)]
pub(crate) struct Gate {
    /// The check before the gate.
    admission: Admission,
    quotas: Arc<Quotas>,
    message_bytes_max: usize,
    outages: Outages,
}

impl Gate {
    pub(crate) fn new(limits: Limits, admission: Admission, metrics: Metrics) -> Self {
        let quotas = admission.quotas.clone();
        let quotas = quotas.unwrap_or_else(|| Arc::new(Quotas::new(&limits, metrics)));
        let outages = Outages::default();
        Self { admission, quotas, message_bytes_max: limits.message_bytes_max, outages }
    }

    /// Refuses streams and waiting calls during these outages.
    pub(crate) fn closed_during(self, outages: Outages) -> Self {
        Self { outages, ..self }
    }

    /// Admits a call, `judged` or not yet. Forwarded calls were admitted by the node that
    /// forwarded them. Calls that are not subject to the adaptive limit use the fixed ones.
    fn admit(
        &self,
        method: &Rpc,
        passed_on: bool,
        caller: Option<&Caller>,
        judged: Option<Passed>,
    ) -> Result<Admitted, Status> {
        let permit = || self.quotas.admit(method.kind, method.class, caller).map(Some);
        if method.kind.is_foreign() {
            return Ok(Admitted { permit: permit()?, place: None });
        }
        if self.admission.drain.is_cancelled() {
            let sentence = "this node is shutting down; use another node";
            return Err(from_refusal(refusal(Reason::Draining, sentence)));
        }
        if let Some(refusal) = self.outages.current(method.needs) {
            return Err(from_refusal(refusal));
        }
        let overload = self.admission.overload.as_ref().filter(|_| !passed_on);
        let Some(overload) = overload else {
            return Ok(Admitted { permit: permit()?, place: None });
        };
        let passed = judged.map_or_else(|| overload.enter(method), Ok)?;
        let place = passed.into_place();
        let permit = if place.is_some() { None } else { permit()? };
        Ok(Admitted { permit, place })
    }

    /// Passes a call to `serve` or rejects it, and responds when its deadline expires. `serve` must
    /// do nothing until its future is polled.
    pub(super) fn pass(
        &self,
        mut request: Request<Body>,
        serve: impl FnOnce(Request<Body>) -> Answer,
    ) -> Answer {
        let Some(arrival) = Arrival::of(&request) else {
            return Box::pin(ready(Ok(answer(Status::unimplemented("")))));
        };
        let Arrival { at, method, deadline } = arrival;
        let leader = (!method.kind.is_foreign()).then(|| self.admission.leader.clone());
        let name_leader = move |mut response: Response<Body>| {
            leader.iter().for_each(|leader| leader.tell(response.headers_mut()));
            Ok(response)
        };
        let (call, place) = match self.open(arrival, &mut request) {
            Ok(opened) => opened,
            Err(status) => return Box::pin(ready(name_leader(answer(status)))),
        };
        // A lock call changes its permit after the request was read.
        let kept = call.permit.clone().filter(|_| method.kind != Kind::Wait);
        let (overload, message_bytes_max) = (call.overload.clone(), self.message_bytes_max);
        request.extensions_mut().insert(call);
        let run = serve(request);
        Box::pin(async move {
            if deadline.is_some_and(|deadline| deadline.has_passed()) {
                return name_leader(answer(deadline::passed()));
            }
            if let Some(overload) = &overload {
                overload.measure(method.class, at).await;
            }
            let Ok(mut response) = match deadline {
                Some(deadline) => timeout_at(deadline.gate, run)
                    .await
                    .unwrap_or_else(|_| Ok(answer(deadline::exceeded(method.kind)))),
                None => run.await,
            };
            if method.kind.is_foreign() {
                // No task of ours could hold the permit of a stream, so the response body holds it.
                if let Some(permit) = kept {
                    response.extensions_mut().insert(permit);
                }
                return Ok(response);
            }
            drop(kept);
            if let Some(place) = place {
                let allowed = deadline.map(|deadline| deadline.gate.saturating_duration_since(at));
                leave(place, code_in(response.headers()), allowed);
            }
            if is_too_large_to_decode(&response) {
                response = answer(too_large(message_bytes_max));
            }
            name_leader(response)
        })
    }

    /// What the handler of an admitted call gets, and the call's slot in the adaptive limit.
    fn open(
        &self,
        Arrival { method, deadline, .. }: Arrival,
        request: &mut Request<Body>,
    ) -> Result<(Call, Option<concurrency_limit::Permit>), Status> {
        let extensions = request.extensions_mut();
        let (passed_on, judged) = (extensions.get::<PassedOn>().is_some(), extensions.remove());
        let caller = extensions.get::<Caller>().cloned();
        let Admitted { permit, place } = self.admit(method, passed_on, caller.as_ref(), judged)?;
        let call = Call {
            method: Some(method),
            deadline: deadline.map(|deadline| deadline.handler),
            permit,
            passed_on,
            overload: self.admission.overload.clone().filter(|_| !passed_on),
            quotas: Some(Arc::clone(&self.quotas)),
            caller,
        };
        Ok((call, place))
    }
}

/// Whether tonic refused to decode the request because of its size. tonic then returns OUT_OF_RANGE
/// without details; every OUT_OF_RANGE of Quorate has details.
fn is_too_large_to_decode(response: &Response<Body>) -> bool {
    let headers = response.headers();
    let code = headers.get(Status::GRPC_STATUS);
    code.is_some_and(|code| code == OUT_OF_RANGE) && !headers.contains_key(STATUS_DETAILS)
}

fn too_large(message_bytes_max: usize) -> Status {
    let limit = COMMAND_BYTES_MAX.min(message_bytes_max);
    let sentence = format!("the request is larger than the limit of {limit} bytes");
    from_refusal(refusal(Reason::TooLarge, sentence).with("limit", limit))
}

fn answer(status: Status) -> Response<Body> {
    status.into_http()
}

#[cfg(test)]
mod tests;
