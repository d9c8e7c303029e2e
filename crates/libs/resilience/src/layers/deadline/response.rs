//! A default time limit that is safe for streams: it limits the wait for the start of a response.
//!
//! A layer cannot know before a call whether its response is a stream, and a server ends any call
//! at its `grpc-timeout`. So this limit is never sent; a late call is cancelled instead.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use http::Request;
use tokio::time::{Duration, timeout};
use tonic::body::Body;

use super::{
    Stats,
    body::{Side, refused, status},
    stats::Counters,
    timeout_in,
};
use crate::layers::{hang::TimeLimit, upload::Upload};

/// Ends a call of a client with DEADLINE_EXCEEDED if its response does not begin in time.
///
/// It never ends a stream whose response has begun. If the request is a stream, the time counts
/// from its end. A request with its own `grpc-timeout` is not limited. Put it outside of all other
/// layers; inner ones count a late call as a failure if the server answered nothing else meanwhile.
#[derive(Clone, Debug)]
pub struct GrpcResponseTimeoutLayer {
    limit: Duration,
    counters: Arc<Counters>,
}

impl GrpcResponseTimeoutLayer {
    /// With zero, each call that it applies to fails without being sent. `Duration::MAX` is no
    /// limit.
    #[must_use]
    pub fn new(limit: Duration) -> Self {
        Self { limit, counters: Arc::default() }
    }

    /// The statistics.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.counters.read()
    }
}

layer! {
    /// A service with a time limit, from [`GrpcResponseTimeoutLayer`].
    GrpcResponseTimeout from GrpcResponseTimeoutLayer
}

service!(
    GrpcResponseTimeout<S>,
    S::Error,
    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        TimeLimit { limit: self.layer.limit, is_deadline: false }.add_to(&mut request);
        if self.layer.limit == Duration::MAX || timeout_in(request.headers()).is_some() {
            return Box::pin(self.inner.call(request));
        }
        let GrpcResponseTimeoutLayer { limit, counters } = self.layer.clone();
        counters.calls.fetch_add(1, Relaxed);
        if limit.is_zero() {
            return Box::pin(std::future::ready(refused(Side::Client, &counters)));
        }
        let upload = Upload::of(&mut request);
        let mut call = Box::pin(self.inner.call(request));
        Box::pin(async move {
            tokio::select! {
                biased;
                answered = &mut call => return answered,
                () = expired(&upload, limit) => {}
            }
            drop(call);
            counters.expired.fetch_add(1, Relaxed);
            let message = format!(
                "no response began within {limit:?}, and the client ended the call; the request may \
                 have taken effect: check before you retry, or give the request its own timeout"
            );
            Ok(status(&message).into_http())
        })
    }
);

async fn expired(upload: &Upload, limit: Duration) {
    if timeout(limit, upload.is_stream()).await.is_ok() {
        upload.ended().await;
        tokio::time::sleep(limit).await;
    }
}
