//! The output of a task, and how its spawner receives it.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use tokio::sync::oneshot;

use crate::layers::{BoxError, scope::caught::Caught};

/// The future of a task, with its output reduced to success or failure.
pub(super) type Work = Caught<Result<(), BoxError>>;

/// The output of a task: nothing, a result whose error cancels the tree, or `!`.
pub trait TaskOutput {
    /// The type of the value for the spawner.
    type Value: Send + 'static;

    /// Converts the output to the value, or to the error of the task.
    ///
    /// # Errors
    /// The error of the task.
    fn into_value(self) -> Result<Self::Value, BoxError>;
}

impl TaskOutput for () {
    type Value = ();

    fn into_value(self) -> Result<(), BoxError> {
        Ok(())
    }
}

/// A task that runs until it is cancelled returns `!`, which stable Rust can only name as the
/// return type of a function.
impl TaskOutput for <fn() -> ! as Returns>::Output {
    type Value = ();

    fn into_value(self) -> Result<(), BoxError> {
        match self {}
    }
}

#[doc(hidden)]
pub trait Returns {
    type Output;
}

impl<T> Returns for fn() -> T {
    type Output = T;
}

impl<T: Send + 'static, E: Into<BoxError>> TaskOutput for Result<T, E> {
    type Value = T;

    fn into_value(self) -> Result<T, BoxError> {
        self.map_err(Into::into)
    }
}

/// The value of a task, available by awaiting it; `None` if the task failed, panicked or was
/// cancelled, see the scope's outcome. Available before the cleanups run. Dropping it does not
/// affect the task.
#[derive(Debug)]
pub struct Returned<T>(oneshot::Receiver<T>);

impl<T> Future for Returned<T> {
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        Pin::new(&mut self.0).poll(context).map(Result::ok)
    }
}

/// The future of a task, and the receiver of its value.
pub(super) fn work<F>(future: F) -> (Work, Returned<<F::Output as TaskOutput>::Value>)
where
    F: Future<Output: TaskOutput> + Send + 'static,
{
    let (sender, receiver) = oneshot::channel();
    let work = Caught::new(async move {
        let value = future.await.into_value()?;
        // The spawner may have dropped the receiver.
        let _ = sender.send(value);
        Ok(())
    });
    (work, Returned(receiver))
}
