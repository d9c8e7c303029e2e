//! Access to the machine that the code runs on: sockets, random numbers, suspensions of the
//! machine, blocking threads, and the modes of files. Their contents are in `quorate-storage`.
//!
//! In a release build these are the types of tokio and the operating system under other names. In
//! the build of the unit tests, a simulation can replace them, so that the tests run the same code
//! as a release (docs/internals/testing.md).

mod aside;
mod background;
mod clock;
mod dedicated;
pub mod os;
mod panic;
#[cfg(unix)]
pub mod private;
#[cfg(feature = "simulated")]
pub mod simulated;
mod suspended;
mod system;
pub mod tcp;
#[cfg(target_os = "wasi")]
mod wasi;

pub use aside::{aside, request_offload, with_offload};
pub use background::Background;
pub use clock::Clock;
pub use dedicated::Dedicated;
pub use panic::{Panic, catch_panic, catch_panic_async};
pub use suspended::suspended;
pub use system::is_linux;
#[cfg(target_os = "wasi")]
pub use wasi::private;

use core::{any::Any, pin::Pin};

use tokio::{sync::mpsc, task::JoinError};
use uuid::Uuid;

/// A random UUID, for ids and for the seeds of jitter.
#[must_use]
pub fn random() -> Uuid {
    #[cfg(feature = "simulated")]
    if let Some(drawn) = simulated::draw() {
        return drawn;
    }
    Uuid::new_v4()
}

/// A random seed.
#[must_use]
pub fn seed() -> u64 {
    random().as_u64_pair().0
}

/// Hides the type of a future, for one allocation. Use it for tasks and rare branches: tokio's code for a task is
/// compiled again for each type of future, and each caller of an `async fn` checks all futures within it.
pub fn boxed<'a, T>(
    future: impl Future<Output = T> + Send + 'a,
) -> Pin<Box<dyn Future<Output = T> + Send + 'a>> {
    Box::pin(future)
}

/// Runs work that may take long on a blocking thread.
///
/// # Errors
/// If the work panicked, or the runtime shut down before it started.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    let result = spawn_erased(Box::new(|| Box::new(work()))).await?;
    Ok(*result.downcast().expect("the work returns a `T`"))
}

/// Not generic, because tokio's code for a task is compiled again for each type of work and result.
async fn spawn_erased(
    work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>,
) -> Result<Box<dyn Any + Send>, JoinError> {
    #[cfg(feature = "simulated")]
    if simulated::is_on() {
        return tokio::spawn(async { work() }).await;
    }
    tokio::task::spawn_blocking(work).await
}

/// Runs an iterator that may take long on a blocking thread and sends its items to a queue, no
/// faster than they are received.
pub fn produce<T: Send + 'static>(
    items: impl Iterator<Item = T> + Send + 'static,
    queue: mpsc::Sender<T>,
) {
    #[cfg(feature = "simulated")]
    if simulated::is_on() {
        tokio::spawn(async move {
            for item in items {
                if queue.send(item).await.is_err() {
                    return;
                }
            }
        });
        return;
    }
    tokio::task::spawn_blocking(move || {
        for item in items {
            if queue.blocking_send(item).is_err() {
                return;
            }
        }
    });
}
