//! A few threads of low priority for long computations, so that those yield to requests.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Mutex, PoisonError, mpsc},
    thread,
};

/// The stack of each thread, in bytes. Only the part that is used takes memory.
const STACK_BYTES: usize = 64 << 20;

type Job = Box<dyn FnOnce() + Send>;

/// Threads that run jobs in the order of their arrival. They end after this is dropped.
#[derive(Debug)]
pub struct Background(mpsc::Sender<Job>);

impl Background {
    /// Starts one thread for every two processors: at least one, at most `threads_max`.
    ///
    /// # Errors
    /// If the operating system refuses a thread.
    pub fn start(name: &str, threads_max: usize) -> io::Result<Self> {
        let (sender, jobs) = mpsc::channel::<Job>();
        #[cfg(feature = "simulated")]
        if crate::simulated::is_on() {
            return Ok(Self(sender));
        }
        let jobs = Arc::new(Mutex::new(jobs));
        let processors = thread::available_parallelism().map_or(1, usize::from);
        for _ in 0..(processors / 2).min(threads_max).max(1) {
            let jobs = Arc::clone(&jobs);
            let next = move || jobs.lock().unwrap_or_else(PoisonError::into_inner).recv();
            thread::Builder::new().name(name.to_owned()).stack_size(STACK_BYTES).spawn(
                move || {
                    // Other systems would lower the priority of the whole process.
                    #[cfg(target_os = "linux")]
                    let _best_effort = rustix::process::nice(10);
                    while let Ok(job) = next() {
                        let _logged = catch_unwind(AssertUnwindSafe(job));
                    }
                },
            )?;
        }
        Ok(Self(sender))
    }

    /// Queues a job; the caller bounds their number. A panic ends only that job.
    pub fn spawn(&self, job: impl FnOnce() + Send + 'static) {
        #[cfg(feature = "simulated")]
        if crate::simulated::is_on() {
            let _logged = catch_unwind(AssertUnwindSafe(job));
            return;
        }
        // Without threads, which is after a simulation, the job is dropped.
        let _ = self.0.send(Box::new(job));
    }
}
