//! One stream: it reads batches, starts their calls, and sends the answers that are ready.
//!
//! It is the body of its own response. So it reads no more calls while its client reads no answers.
//! Nor does it while its connection has many calls that may wait: the next ones wait unread.

use std::{
    convert::Infallible,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use futures_util::{
    FutureExt as _, Stream, StreamExt as _, future::BoxFuture, stream::FuturesUnordered,
};
use tokio::task::JoinSet;
use tonic::{Request, Response, Status, Streaming};

use super::{
    calls::{Origin, answer},
    outbox::Outbox,
};
use quorate_api::{Api, Refusal, Updates, is_patient};
use quorate_listener::{Pacing, Responses, parts, streamed};
use quorate_net::{Share, call_bytes};
use quorate_proto::{
    batch::v1::{Call, ExchangeRequest, ExchangeResponse, batch_service_server::BatchService},
    batching::CALLS_MAX,
    command::v1::Reason,
    refusal,
};
use quorate_types::Duration;

/// The most calls in one task. They share their wake-ups, and a larger batch uses several threads.
const TASK_CALLS_MAX: usize = 32;

/// After this many calls and requests, the stream lets other tasks run.
const TURN_CALLS_MAX: usize = 512;

/// No batch of a connection is read while it has so many patient calls. Other calls do not count: they
/// never wait, and a node must read them to refuse them.
const PATIENT_CALLS_MAX: usize = 2_048;

/// Implements the service.
#[derive(Debug)]
pub(crate) struct Batches(pub(crate) Arc<Api>);

#[tonic::async_trait]
impl BatchService for Batches {
    type ExchangeStream = Responses<ExchangeResponse>;

    async fn exchange(
        &self,
        mut request: Request<Streaming<ExchangeRequest>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let origin: Origin = request.extensions_mut().remove().expect("the front end adds it");
        let (call, requests) = parts(request);
        let memory = self.0.admission().connection_memory();
        let exchange = Exchange {
            input: Input::Open(Box::new(requests), self.0.stream_end(call, Duration::ZERO)),
            tasks: JoinSet::new(),
            outbox: Arc::new(Outbox::new(memory.bytes(Some(&origin.connection)))),
            state: memory.state(&origin.connection),
            patient: memory.batched(&origin.connection),
            pause: None,
            api: Arc::clone(&self.0),
            origin,
        };
        exchange.check_connection()?;
        let mut response = streamed(exchange);
        response.extensions_mut().insert(Pacing::Unpaced);
        Ok(response)
    }
}

struct Exchange {
    api: Arc<Api>,
    origin: Origin,
    input: Input,
    /// Dropping them cancels the calls.
    tasks: JoinSet<()>,
    outbox: Arc<Outbox>,
    /// Counts the memory of open calls.
    state: Share,
    /// Counts the patient calls of the connection.
    patient: Share,
    /// Ends when some of those are answered.
    pause: Option<BoxFuture<'static, ()>>,
}

enum Input {
    /// The requests, and the refusal that ends them.
    Open(Box<Streaming<ExchangeRequest>>, Updates<Infallible>),
    /// No more calls are begun. The stream will end with this status.
    Closing(Option<Status>),
    /// `closed` was sent.
    Closed(Option<Status>),
}

impl Stream for Exchange {
    type Item = Result<ExchangeResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        if let Poll::Ready(end) = this.poll_requests(context) {
            this.input = Input::Closing(end.err());
        }
        while let Poll::Ready(Some(ended)) = this.tasks.poll_join_next(context) {
            if ended.is_err() {
                return Poll::Ready(Some(Err(Status::internal(
                    "a call of this stream has failed",
                ))));
            }
        }
        let answers = this.outbox.take(context);
        if !answers.is_empty() {
            return Poll::Ready(Some(Ok(ExchangeResponse { answers, closed: false })));
        }
        match &mut this.input {
            Input::Closing(end) if this.tasks.is_empty() => {
                this.input = Input::Closed(end.take());
                Poll::Ready(Some(Ok(ExchangeResponse { answers, closed: true })))
            }
            Input::Closed(end) => Poll::Ready(end.take().map(Err)),
            Input::Open(..) | Input::Closing(_) => Poll::Pending,
        }
    }
}

impl Exchange {
    /// Starts the calls that have arrived. Ready when the input ends.
    fn poll_requests(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        let mut work = 0;
        while let Input::Open(requests, end) = &mut self.input {
            if let Poll::Ready(Some(Err(refusal))) = end.poll_next_unpin(context) {
                return Poll::Ready(Err(refusal.into()));
            }
            // The caller sends answers next, and then polls again.
            if self.outbox.is_full() {
                break;
            }
            if work >= TURN_CALLS_MAX {
                context.waker().wake_by_ref();
                break;
            }
            if self.patient.own() >= PATIENT_CALLS_MAX {
                let patient = self.patient.clone();
                let returned = async move { patient.returned().await };
                ready!(self.pause.get_or_insert_with(|| returned.boxed()).poll_unpin(context));
                self.pause = None;
                continue;
            }
            self.pause = None;
            let Poll::Ready(next) = requests.poll_next_unpin(context) else { break };
            let Some(ExchangeRequest { calls }) = next.transpose()? else {
                return Poll::Ready(Ok(()));
            };
            if calls.len() > CALLS_MAX {
                let message = format!("the request has more than {CALLS_MAX} calls; split it");
                let refusal = refusal(Reason::TooLarge, message).with("limit", CALLS_MAX);
                return Poll::Ready(Err(refusal.into()));
            }
            self.check_connection()?;
            self.api.metrics().record_batched_calls(calls.len());
            work += calls.len() + 1;
            calls.chunks(TASK_CALLS_MAX).for_each(|calls| self.start(calls));
        }
        Poll::Pending
    }

    /// Refuses a connection whose memory would not bound its batches. Its unary calls still work.
    fn check_connection(&self) -> Result<(), Refusal> {
        if self.origin.connection.is_budgeted() {
            let message = "a batch needs a credential; call each method by itself";
            return Err(refusal(Reason::Unauthenticated, message));
        }
        if self.outbox.memory.is_full() {
            let message = "this node has no memory for a batch now; call each method by itself";
            return Err(refusal(Reason::Overloaded, message).with("resource", "bytes"));
        }
        Ok(())
    }

    fn start(&mut self, calls: &[Call]) {
        let state = self.state.count(calls.iter().map(|call| call_bytes(&call.method)).sum());
        let timeouts = calls.iter().map(|call| call.timeout.and_then(|time| time.try_into().ok()));
        let patient = self.patient.count(timeouts.filter(|timeout| is_patient(*timeout)).count());
        let begun = Vec::from_iter(calls.iter().map(|call| (call.id, self.origin.begin(call))));
        let outbox = Arc::clone(&self.outbox);
        self.tasks.spawn(async move {
            let calls = begun.into_iter().map(|(id, response)| answer(id, response, &outbox));
            FuturesUnordered::from_iter(calls).collect::<()>().await;
            drop(state);
            drop(patient);
        });
    }
}
