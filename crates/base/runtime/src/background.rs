//! A few threads of low priority for long computations, which must not delay requests.
//!
//! Jobs also yield to each other. One that pauses keeps its thread and its stack, and another thread
//! replaces it, so the number of jobs that run at a time never changes. New jobs and paused ones
//! each get half of the time: a short job does not wait for a whole round of long ones. Jobs belong
//! to groups, and groups take turns, so that many jobs of one group do not delay another.

use std::{
    cell::RefCell,
    collections::VecDeque,
    fmt, io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Condvar, Mutex, PoisonError, mpsc},
    thread,
};

use tokio::time::{Duration, Instant};

use quorate_types::lock;

/// The stack of each thread, in bytes. Only the part that is used takes memory.
const STACK_BYTES: usize = 64 << 20;

/// How long a job runs before it should yield.
const TIME_SLICE: Duration = Duration::from_millis(10);

/// A job that has not started.
struct Job {
    run: Box<dyn FnOnce() + Send>,
    group: u16,
}

/// A queue in which groups take turns.
struct RoundRobin<T> {
    /// The groups that have items, in the order of their turns.
    groups: VecDeque<GroupQueue<T>>,
}

struct GroupQueue<T> {
    group: u16,
    items: VecDeque<T>,
}

impl<T> Default for RoundRobin<T> {
    fn default() -> Self {
        Self { groups: VecDeque::new() }
    }
}

impl<T> RoundRobin<T> {
    fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    fn push(&mut self, group: u16, item: T) {
        match self.groups.iter_mut().find(|queue| queue.group == group) {
            Some(queue) => queue.items.push_back(item),
            None => self.groups.push_back(GroupQueue { group, items: VecDeque::from([item]) }),
        }
    }

    /// Takes the oldest item of the first group, and moves that group to the back.
    fn pop(&mut self) -> Option<T> {
        let mut queue = self.groups.pop_front()?;
        let item = queue.items.pop_front()?;
        if !queue.items.is_empty() {
            self.groups.push_back(queue);
        }
        Some(item)
    }
}

/// What a running job needs in order to yield.
struct RunningJob {
    pool: Arc<PoolState>,
    group: u16,
    slice_began_at: Instant,
}

thread_local! {
    /// The job of this thread; `None` on threads outside of a pool.
    static CURRENT: RefCell<Option<RunningJob>> = const { RefCell::new(None) };
}

/// Threads that start the jobs of a group in the order of their arrival. They end after this is dropped.
pub struct Background {
    pool: Arc<PoolState>,
}

struct PoolState {
    name: String,
    queues: Mutex<Queues>,
    changed: Condvar,
}

#[derive(Default)]
struct Queues {
    new: RoundRobin<Job>,
    /// A paused job continues when its sender is dropped.
    paused: RoundRobin<mpsc::Sender<()>>,
    /// New jobs have priority over paused ones until this time.
    resume_at: Option<Instant>,
    is_closed: bool,
}

impl Background {
    /// Starts one thread for every two processors: at least one, at most `threads_max`.
    ///
    /// # Errors
    /// If the operating system refuses a thread.
    pub fn start(name: &str, threads_max: usize) -> io::Result<Self> {
        let pool =
            PoolState { name: name.into(), queues: Mutex::default(), changed: Condvar::new() };
        let threads = Self { pool: Arc::new(pool) };
        #[cfg(feature = "simulated")]
        if crate::simulated::is_on() {
            lock(&threads.pool.queues).is_closed = true;
            return Ok(threads);
        }
        let processors = thread::available_parallelism().map_or(1, usize::from);
        let thread_count = (processors / 2).min(threads_max).max(1);
        for _ in 0..thread_count {
            threads.pool.add_thread(|| {
                // Only Linux has a priority per thread; elsewhere, `nice` affects the whole process.
                // The threads that this one starts inherit its priority.
                #[cfg(target_os = "linux")]
                let _best_effort = rustix::process::nice(10);
            })?;
        }
        Ok(threads)
    }

    /// Queues a job of a group; the caller bounds their number. A panic ends only that job.
    pub fn spawn(&self, group: u16, job: impl FnOnce() + Send + 'static) {
        #[cfg(feature = "simulated")]
        if crate::simulated::is_on() {
            let _logged = catch_unwind(AssertUnwindSafe(job));
            return;
        }
        let mut queues = lock(&self.pool.queues);
        // A pool that was started in a simulation is closed and has no threads, so it drops the job.
        if !queues.is_closed {
            queues.new.push(group, Job { run: Box::new(job), group });
            self.pool.changed.notify_one();
        }
    }

    /// Whether the calling job has run for 10 ms, and should yield. False outside of a job.
    #[must_use]
    pub fn is_slice_over() -> bool {
        CURRENT.with_borrow(|current| {
            current.as_ref().is_some_and(|job| job.slice_began_at.elapsed() >= TIME_SLICE)
        })
    }

    /// Blocks the calling job while waiting jobs run. It must hold no lock that they need. Returns
    /// at once outside of a job, or if the operating system refuses a thread.
    pub fn yield_slice() {
        CURRENT.with_borrow_mut(|current| {
            if let Some(job) = current {
                job.pool.pause(job.group, job.slice_began_at.elapsed());
                job.slice_began_at = Instant::now();
            }
        });
    }
}

impl Queues {
    /// Resumes the next paused job by dropping its sender. Returns whether there was one.
    fn resume_paused_job(&mut self) -> bool {
        self.paused.pop().is_some()
    }

    /// Whether a thread has to wait: no job is queued, but more may come.
    fn is_idle(&self) -> bool {
        self.new.is_empty() && self.paused.is_empty() && !self.is_closed
    }
}

impl PoolState {
    /// Starts a thread that calls `prepare` and then runs jobs.
    fn add_thread(self: &Arc<Self>, prepare: fn()) -> io::Result<()> {
        let pool = Arc::clone(self);
        let work = move || {
            prepare();
            while let Some(job) = pool.next_job() {
                pool.run(job);
            }
        };
        thread::Builder::new().name(self.name.clone()).stack_size(STACK_BYTES).spawn(work)?;
        Ok(())
    }

    fn run(self: &Arc<Self>, job: Job) {
        let slice_began_at = Instant::now();
        CURRENT.set(Some(RunningJob { pool: Arc::clone(self), group: job.group, slice_began_at }));
        let _logged = catch_unwind(AssertUnwindSafe(job.run));
    }

    /// Waits for a new job. Returns `None` if the calling thread must end: a paused job has replaced
    /// it, or the pool is closed and no job is left.
    fn next_job(&self) -> Option<Job> {
        let queues = self.changed.wait_while(lock(&self.queues), |queues| queues.is_idle());
        let mut queues = queues.unwrap_or_else(PoisonError::into_inner);
        let paused_jobs_go_first = queues.new.is_empty()
            || queues.resume_at.is_none_or(|resume_at| resume_at <= Instant::now());
        if paused_jobs_go_first && queues.resume_paused_job() {
            return None;
        }
        queues.new.pop()
    }

    /// Blocks the calling job, whose slice has lasted for `used`, until another thread resumes it.
    /// Returns at once if nothing can run instead, so that the number of running jobs is constant.
    fn pause(self: &Arc<Self>, group: u16, used: Duration) {
        let mut queues = lock(&self.queues);
        let is_replaced = if queues.new.is_empty() {
            queues.resume_paused_job()
        } else {
            self.add_thread(|| ()).is_ok()
        };
        if !is_replaced {
            return;
        }

        let (sender, resumed) = mpsc::channel();
        queues.paused.push(group, sender);
        // New jobs get as much time as this slice took, which is their half.
        queues.resume_at = Some(Instant::now() + used.max(TIME_SLICE));
        drop(queues);
        self.changed.notify_one();
        let _disconnected = resumed.recv();
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        lock(&self.pool.queues).is_closed = true;
        self.pool.changed.notify_all();
    }
}

impl fmt::Debug for Background {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Background").field(&self.pool.name).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use super::*;

    #[test]
    fn many_jobs_of_one_group_do_not_delay_another() {
        let threads = Background::start("test", 1).unwrap();
        let (release, blocked) = mpsc::channel::<()>();
        let (sender, ran) = mpsc::channel();
        threads.spawn(0, move || assert!(blocked.recv().is_err()));
        for group in [1, 1, 1, 2] {
            let sender = sender.clone();
            threads.spawn(group, move || sender.send(group).unwrap());
        }
        drop(release);
        drop(sender);
        assert_eq!(Vec::from_iter(ran), [1, 2, 1, 1]);
    }

    #[test]
    fn long_jobs_take_turns_with_each_other_and_with_new_ones_but_never_overlap() {
        const JOBS: usize = 5;
        let threads = Background::start("test", 1).unwrap();
        let started = Arc::new(AtomicUsize::new(0));
        let running = Arc::new(AtomicUsize::new(0));
        let (sender, ended) = mpsc::channel();
        for _ in 0..JOBS {
            let started = Arc::clone(&started);
            let running = Arc::clone(&running);
            let sender = sender.clone();
            threads.spawn(0, move || {
                started.fetch_add(1, SeqCst);
                // No job can end before all have started.
                let mut turns = 0;
                while turns < 3 || started.load(SeqCst) < JOBS {
                    assert_eq!(running.fetch_add(1, SeqCst), 0);
                    while !Background::is_slice_over() {
                        thread::yield_now();
                    }
                    running.fetch_sub(1, SeqCst);
                    Background::yield_slice();
                    turns += 1;
                }
                sender.send(()).unwrap();
            });
        }
        drop(threads);
        for _ in 0..JOBS {
            ended.recv_timeout(Duration::from_secs(60)).unwrap();
        }
    }
}
