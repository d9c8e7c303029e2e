//! A future that returns panics as values, from polling and from dropping it.

use std::{
    any::Any,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    task::{Context, Poll},
};

use crate::layers::BoxFuture;

/// The payload of a panic.
pub(super) type Payload = Box<dyn Any + Send>;

/// A future that returns panics as values. Must not be polled again after it has ended.
pub(super) struct Caught<T>(Option<BoxFuture<T>>);

impl<T> Caught<T> {
    pub(super) fn new(future: impl Future<Output = T> + Send + 'static) -> Self {
        Self(Some(Box::pin(future)))
    }

    /// Drops the future and returns its panic, if there is one.
    pub(super) fn end(&mut self) -> Result<(), Payload> {
        let future = self.0.take();
        catch_unwind(AssertUnwindSafe(|| drop(future)))
    }
}

impl<T> Future for Caught<T> {
    type Output = Result<T, Payload>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let future = self.0.as_mut().expect("it is not polled after its end").as_mut();
        // The future is not used after a panic, so its state does not matter.
        let polled = catch_unwind(AssertUnwindSafe(|| future.poll(context)));
        let ended = match polled {
            Ok(Poll::Pending) => return Poll::Pending,
            Ok(Poll::Ready(output)) => Ok(output),
            Err(payload) => Err(payload),
        };
        match (ended, self.end()) {
            (Ok(_), Err(payload)) | (Err(payload), _) => Poll::Ready(Err(payload)),
            (Ok(output), Ok(())) => Poll::Ready(Ok(output)),
        }
    }
}

impl<T> fmt::Debug for Caught<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Caught").field("ended", &self.0.is_none()).finish()
    }
}

/// The message of a panic.
pub(super) fn panic_message(payload: &Payload) -> String {
    quorate_runtime::Panic::of(&**payload).message().to_owned()
}
