//! A thread for tasks that must not wait for the other tasks of the process.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};

/// A runtime with one worker, and its own timers, sockets and blocking threads. Dropping it drops
/// its tasks, without waiting for them.
#[derive(Debug)]
pub struct Dedicated {
    handle: Handle,
    /// `None` in a simulation, which has one thread for everything.
    runtime: Option<Runtime>,
}

impl Dedicated {
    /// Starts the thread.
    ///
    /// # Errors
    /// If the operating system refuses a resource of the runtime.
    pub fn start(name: &str) -> io::Result<Self> {
        #[cfg(feature = "simulated")]
        if crate::simulated::is_on() {
            return Ok(Self { handle: Handle::current(), runtime: None });
        }
        // Only this kind of runtime lets a task step aside.
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).thread_name(name).enable_all().build()?;
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    /// Spawns tasks on the thread. A socket is served by the runtime in which it was created.
    #[must_use]
    pub const fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Runs `start` on the calling thread. The tasks that it spawns run on the dedicated one.
    pub fn within<T>(&self, start: impl FnOnce() -> T) -> T {
        let _entered = self.handle.enter();
        start()
    }
}

impl Drop for Dedicated {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
