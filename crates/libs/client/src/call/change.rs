//! Begins each unary call, and gives a change its request id, so that it is safe to retry it.
//!
//! The steps see the messages as trait objects, so that they are compiled once and not for each method.

use std::any::Any;

use bytes::Bytes;
use tokio::time::Instant;
use tonic::Status;

use crate::{
    Client, Error,
    call::{Limit, attempts::decode},
    client::{batch::needs_stream, request_ids::may_retry_with_new_id},
};
use quorate_proto::{Method, Unary};
use quorate_types::Duration;

/// The maximum number of ids per call: the reason for a new id may occur again.
const IDS_MAX: u32 = 4;

/// The field of a request that limits its wait; `None` if it has no such limit.
pub(crate) type Wait<Q> = fn(&mut Q) -> Option<&mut prost_types::Duration>;

/// A callback that gets the request of each attempt before it is sent.
pub(crate) type OnAttempt<'a, Q> = dyn FnMut(&Q) + Send + 'a;

/// The request of any method.
trait AnyRequest: Send {
    fn message(&self) -> &dyn Any;
    fn id(&mut self) -> Option<&mut String>;
    fn wait(&mut self) -> Option<&mut prost_types::Duration>;
    fn encode_attempt(&mut self) -> Bytes;
}

struct TypedRequest<'a, Q> {
    message: Q,
    wait: Wait<Q>,
    sending: &'a mut OnAttempt<'a, Q>,
}

impl<Q: Unary> AnyRequest for TypedRequest<'_, Q> {
    fn message(&self) -> &dyn Any {
        &self.message
    }

    fn id(&mut self) -> Option<&mut String> {
        self.message.request_id_mut()
    }

    fn wait(&mut self) -> Option<&mut prost_types::Duration> {
        (self.wait)(&mut self.message)
    }

    fn encode_attempt(&mut self) -> Bytes {
        (self.sending)(&self.message);
        self.message.encode_to_vec().into()
    }
}

/// Receives the decoded response of any method.
trait ResponseSlot: Any + Send {
    fn replace(&mut self, encoded: Bytes) -> Result<(), Status>;
}

impl<R: prost::Message + Default + 'static> ResponseSlot for R {
    fn replace(&mut self, encoded: Bytes) -> Result<(), Status> {
        *self = decode(encoded)?;
        Ok(())
    }
}

impl Client {
    /// Calls the method of a request, and repeats it as the options in its proto allow. An empty
    /// request id is generated; all attempts have the same id.
    pub(crate) async fn call<Q: Unary>(&self, request: Q) -> Result<Q::Response, Error> {
        self.call_within(Limit::Within(self.timeout), request, |_| None, &mut |_| ()).await
    }

    /// Like `call`, with another time limit, for a request that may wait.
    pub(crate) async fn call_within<Q: Unary>(
        &self,
        limit: Limit,
        message: Q,
        wait: Wait<Q>,
        sending: &mut OnAttempt<'_, Q>,
    ) -> Result<Q::Response, Error> {
        let mut request = TypedRequest { message, wait, sending };
        let mut response = Q::Response::default();
        self.call_with_id(Q::METHOD, limit, &mut request, &mut response).await?;
        Ok(response)
    }

    async fn call_with_id(
        &self,
        method: Method,
        limit: Limit,
        request: &mut dyn AnyRequest,
        response: &mut dyn ResponseSlot,
    ) -> Result<(), Error> {
        if request.id().is_none_or(|id| !id.is_empty()) {
            return self.call_waiting(method, limit, request, response).await;
        }
        let began = Instant::now();
        let whole = request.wait().and_then(|wait| Duration::try_from(*wait).ok());
        let mut drawn = 0;
        loop {
            *request.id().expect("it was checked above") = self.ids.generate();
            drawn += 1;
            let left = limit.after(began.elapsed());
            if drawn > 1
                && let Some(whole) = whole
                && let Some(wait) = request.wait()
            {
                *wait = whole.saturating_sub(began.elapsed()).try_into().expect("it has not grown");
            }
            let result = self.call_waiting(method, left, request, response).await;
            if let Err(error) = &result {
                self.ids.correct_clock(error);
            }
            match result {
                Err(error) if may_retry_with_new_id(&error) && drawn < IDS_MAX => {}
                settled => return settled,
            }
        }
    }

    /// A repeated attempt waits only for the rest of the request's wait, so that it ends before the
    /// call's deadline.
    async fn call_waiting(
        &self,
        method: Method,
        limit: Limit,
        request: &mut dyn AnyRequest,
        response: &mut dyn ResponseSlot,
    ) -> Result<(), Error> {
        let origins = self.origins(request.message());
        let is_small = method.is_small && !needs_stream(request.message());
        let method = Method { is_small, ..method };
        let mut sent_at = None;
        let mut encode = || {
            let now = Instant::now();
            if let Some(before) = sent_at.replace(now)
                && let Some(wait) = request.wait()
                && let Ok(span) = Duration::try_from(*wait)
            {
                *wait = span.saturating_sub(now - before).try_into().expect("it has not grown");
            }
            request.encode_attempt()
        };
        let mut take = |encoded| response.replace(encoded);
        let responder =
            self.exchange(limit, method, origins.as_deref(), &mut encode, &mut take).await?;
        if let Some(cluster) = responder {
            self.history.record(&cluster, request.message(), response);
        }
        Ok(())
    }
}
