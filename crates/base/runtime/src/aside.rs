//! Long work inside a task, without delaying the other tasks of its thread.
//!
//! Many connections share a thread (decision 32). If it waited for a disk or decoded a huge request,
//! renewals of sessions or heartbeats would be late. So another thread takes the other tasks over
//! meanwhile. That costs a few wake-ups, which short work must not pay.

use std::{
    cell::Cell,
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::Semaphore,
};

thread_local! {
    /// Set by [`request_offload`] for the [`with_offload`] that polls it.
    static OFFLOAD_REQUESTED: Cell<bool> = const { Cell::new(false) };
}

/// One poll runs aside at a time, so that long work does not multiply its memory.
static OFFLOAD_PERMIT: Semaphore = Semaphore::const_new(1);

/// Runs work on this thread, while another thread runs the runtime's other tasks. Without a runtime
/// of several threads it only runs the work.
pub fn aside<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Announces that the next poll of this task may take long. Return the result from the current poll.
pub fn request_offload<T>(context: &Context<'_>) -> Poll<T> {
    OFFLOAD_REQUESTED.set(true);
    context.waker().wake_by_ref();
    Poll::Pending
}

/// Why a future has stopped running.
enum Pause<T> {
    Finished(T),
    OffloadRequested,
}

/// Runs a future. Whenever it calls [`request_offload`], its next poll runs in [`aside`].
pub async fn with_offload<F: Future + Unpin>(mut future: F) -> F::Output {
    let mut poll = |context: &mut Context<'_>| {
        OFFLOAD_REQUESTED.set(false);
        match Pin::new(&mut future).poll(context) {
            Poll::Ready(output) => Poll::Ready(Pause::Finished(output)),
            Poll::Pending if OFFLOAD_REQUESTED.take() => Poll::Ready(Pause::OffloadRequested),
            Poll::Pending => Poll::Pending,
        }
    };
    let mut pause = poll_fn(&mut poll).await;
    loop {
        if let Pause::Finished(output) = pause {
            return output;
        }
        let permit = OFFLOAD_PERMIT.acquire().await;
        let offloaded = poll_fn(|context| Poll::Ready(aside(|| poll(context)))).await;
        drop(permit);
        pause = match offloaded {
            Poll::Ready(pause) => pause,
            Poll::Pending => poll_fn(&mut poll).await,
        };
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, time::Duration};

    use super::*;

    /// Requests an offload twice, and each time blocks until another task has run.
    async fn blocking_twice() {
        for _ in 0..2 {
            let mut stepped = false;
            poll_fn(|context| match std::mem::replace(&mut stepped, true) {
                false => request_offload(context),
                true => Poll::Ready(()),
            })
            .await;
            let (sender, receiver) = mpsc::channel();
            tokio::spawn(async move { sender.send(()) });
            receiver.recv_timeout(Duration::from_secs(30)).expect("the other task runs");
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_of_the_only_worker_run_during_a_poll_aside() {
        tokio::spawn(with_offload(Box::pin(blocking_twice()))).await.expect("it ends");
    }
}
