//! A response body that a server can drop at its deadline although nothing reads it. If the reader
//! stalls, the transport does not poll the body, so a timer in the body would never fire.

use std::{
    mem,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body::{Body as _, Frame};
use tokio::{
    task::AbortHandle,
    time::{Instant, sleep_until},
};
use tonic::{Status, body::Body};

/// The body of a server's response.
///
/// ```
/// use quorate_resilience::grpc::Held;
/// use tokio::time::{Duration, Instant};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// let mut body = Held::Here(tonic::body::Body::empty());
/// body.watch(Instant::now() + Duration::from_secs(5));
/// assert!(matches!(body, Held::Watched(_)));
/// # }
/// ```
#[derive(Debug)]
pub enum Held {
    /// It is read directly.
    Here(Body),
    /// A task drops it at the deadline.
    Watched(Watched),
}

/// A body that a task drops at the deadline; see [`Held`].
#[derive(Debug)]
pub struct Watched {
    /// `None` after it was dropped.
    body: Arc<Mutex<Option<Body>>>,
    watch: AbortHandle,
}

impl Held {
    /// Polls the body for its next frame; pending once it was dropped at the deadline.
    pub fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match self {
            Self::Here(body) => Pin::new(body).poll_frame(context),
            Self::Watched(watched) => match &mut *watched.body() {
                Some(body) => Pin::new(body).poll_frame(context),
                None => Poll::Pending,
            },
        }
    }

    /// Drops the body at the deadline, whether it is being read or not.
    pub fn watch(&mut self, deadline: Instant) {
        let Self::Here(body) = self else { return };
        let shared = Arc::new(Mutex::new(Some(mem::take(body))));
        let body = Arc::clone(&shared);
        let watch = tokio::spawn(async move {
            sleep_until(deadline).await;
            let late = shared.lock().unwrap_or_else(PoisonError::into_inner).take();
            drop(late);
        });
        *self = Self::Watched(Watched { body, watch: watch.abort_handle() });
    }
}

impl Watched {
    fn body(&self) -> MutexGuard<'_, Option<Body>> {
        self.body.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.watch.abort();
        // Dropped here, not when the task has ended.
        let body = self.body().take();
        drop(body);
    }
}
