//! A few threads of low priority for long computations, so that those yield to requests.
//!
//! Jobs also yield to each other. One that pauses keeps its thread and its stack, and another thread
//! replaces it, so the number of jobs that run at a time never changes. New jobs and paused ones
//! each get half of the time: a short job does not wait for a whole round of long ones. Jobs belong
//! to groups, and groups take turns, so that many jobs of one group do not delay another.
//!
//! Even with a low priority, a busy thread gets a tenth of a processor, and delays others until its
//! slice ends. So jobs measure how long they wait for a processor, and work that can wait is then
//! throttled.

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

/// On an idle machine, a job waits no longer than this and a quarter of its work.
const IDLE_WAIT_MAX: Duration = Duration::from_micros(200);

/// The throttling after a longer wait, as a multiple of the excess, and its maximum.
const THROTTLE_FACTOR: u32 = 4;
const THROTTLE_MAX: Duration = Duration::from_millis(250);

/// A job, and when it was queued.
type Job = (Box<dyn FnOnce() + Send>, Instant);

/// A queue in which groups take turns.
struct RoundRobin<T>(VecDeque<(u16, VecDeque<T>)>);

impl<T> Default for RoundRobin<T> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T> RoundRobin<T> {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn push(&mut self, group: u16, item: T) {
        match self.0.iter_mut().find(|(other, _)| *other == group) {
            Some((_, items)) => items.push_back(item),
            None => self.0.push_back((group, VecDeque::from([item]))),
        }
    }

    fn pop(&mut self) -> Option<(u16, T)> {
        let (group, mut items) = self.0.pop_front()?;
        let item = items.pop_front()?;
        if !items.is_empty() {
            self.0.push_back((group, items));
        }
        Some((group, item))
    }
}

thread_local! {
    /// The threads that this one belongs to, when its time slice began, and its job's group.
    static CURRENT: RefCell<Option<(Arc<PoolState>, Instant, u16)>> = const { RefCell::new(None) };
}

/// Threads that start the jobs of a group in the order of their arrival. They end after this is dropped.
pub struct Background(Arc<PoolState>);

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
    /// Until then, new jobs go first.
    resume_at: Option<Instant>,
    rest_until: Option<Instant>,
    /// When a job last ended or paused.
    freed_at: Option<Instant>,
    is_closed: bool,
}

impl Background {
    /// Starts one thread for every two processors: at least one, at most `threads_max`.
    ///
    /// # Errors
    /// If the operating system refuses a thread.
    pub fn start(name: &str, threads_max: usize) -> io::Result<Self> {
        let shared =
            PoolState { name: name.into(), queues: Mutex::default(), changed: Condvar::new() };
        let threads = Self(Arc::new(shared));
        #[cfg(feature = "simulated")]
        if crate::simulated::is_on() {
            lock(&threads.0.queues).is_closed = true;
            return Ok(threads);
        }
        let processors = thread::available_parallelism().map_or(1, usize::from);
        for _ in 0..(processors / 2).min(threads_max).max(1) {
            threads.0.add_thread(|| {
                // Other systems would lower the priority of the whole process. Later threads inherit it.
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
        let mut queues = lock(&self.0.queues);
        // Without threads, which is after a simulation, the job is dropped.
        if !queues.is_closed {
            queues.new.push(group, (Box::new(job), Instant::now()));
            self.0.changed.notify_one();
        }
    }

    /// Until when work that can wait should queue no job, because the processors are busy with other
    /// threads. It is at most 250 ms ahead.
    #[must_use]
    pub fn rest_until(&self) -> Option<Instant> {
        lock(&self.0.queues).rest_until.filter(|until| *until > Instant::now())
    }

    /// Whether the calling job has run for 10 ms, and should yield. False outside of a job.
    #[must_use]
    pub fn is_slice_over() -> bool {
        CURRENT.with_borrow(|of| {
            of.as_ref().is_some_and(|(_, began, _)| began.elapsed() >= TIME_SLICE)
        })
    }

    /// Blocks the calling job while waiting jobs run. It must hold no lock that they need. Returns
    /// at once outside of a job, or if the operating system refuses a thread.
    pub fn yield_slice() {
        CURRENT.with_borrow_mut(|current| {
            if let Some((shared, began, group)) = current {
                shared.pause(*group, began.elapsed());
                *began = Instant::now();
            }
        });
    }
}

impl Queues {
    /// Records the end of a job and its processor time. Waiting for other jobs does not count.
    fn ended(&mut self, queued: Instant, used: Duration, now: Instant) {
        let ready = self.freed_at.replace(now).map_or(queued, |freed| freed.max(queued));
        let excess = (now - ready).saturating_sub(used + used / 4 + IDLE_WAIT_MAX);
        if !excess.is_zero() {
            let until =
                self.rest_until.map_or(now, |until| until.max(now)) + excess * THROTTLE_FACTOR;
            self.rest_until = Some(until.min(now + THROTTLE_MAX));
        }
    }
}

/// The processor time of the calling thread.
#[cfg(unix)]
fn processor_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
}

#[cfg(target_os = "wasi")]
fn processor_time() -> Duration {
    unreachable!("WASI cannot start the threads that call this")
}

impl PoolState {
    fn add_thread(self: &Arc<Self>, prepare: fn()) -> io::Result<()> {
        let shared = Arc::clone(self);
        let work = move || {
            prepare();
            while let Some((group, (job, queued))) = shared.next() {
                let began = Instant::now();
                let used = processor_time();
                CURRENT.set(Some((Arc::clone(&shared), began, group)));
                let _logged = catch_unwind(AssertUnwindSafe(job));
                lock(&shared.queues).ended(queued, processor_time() - used, Instant::now());
            }
        };
        thread::Builder::new().name(self.name.clone()).stack_size(STACK_BYTES).spawn(work).map(drop)
    }

    /// `None` if the calling thread must end: a paused job has replaced it, or no job is left.
    fn next(&self) -> Option<(u16, Job)> {
        let is_idle = |of: &mut Queues| of.new.is_empty() && of.paused.is_empty() && !of.is_closed;
        let queues = self.changed.wait_while(lock(&self.queues), is_idle);
        let mut queues = queues.unwrap_or_else(PoisonError::into_inner);
        let is_due = queues.new.is_empty() || queues.resume_at <= Some(Instant::now());
        if is_due && queues.paused.pop().is_some() { None } else { queues.new.pop() }
    }

    fn pause(self: &Arc<Self>, group: u16, used: Duration) {
        let mut queues = lock(&self.queues);
        let is_replaced = if queues.new.is_empty() {
            queues.paused.pop().is_some()
        } else {
            self.add_thread(|| ()).is_ok()
        };
        if is_replaced {
            let (sender, resumed) = mpsc::channel();
            queues.paused.push(group, sender);
            queues.resume_at = Some(Instant::now() + used.max(TIME_SLICE));
            queues.freed_at = Some(Instant::now());
            drop(queues);
            self.changed.notify_one();
            let _disconnected = resumed.recv();
        }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        lock(&self.0.queues).is_closed = true;
        self.0.changed.notify_all();
    }
}

impl fmt::Debug for Background {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Background").field(&self.0.name).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use super::*;

    #[test]
    fn only_waiting_for_a_processor_calls_for_a_rest() {
        let (start, mut queues) = (Instant::now(), Queues::default());
        let at = |micros| start + Duration::from_micros(micros);
        let work = Duration::from_millis(4);
        queues.ended(at(0), work, at(5_200));
        // The second job has waited for the first.
        queues.ended(at(0), work, at(10_000));
        assert_eq!(queues.rest_until, None);
        queues.ended(at(20_000), work, at(27_200));
        assert_eq!(queues.rest_until, Some(at(35_200)));
        queues.ended(at(30_000), work, at(9_000_000));
        assert_eq!(queues.rest_until, Some(at(9_250_000)));
    }

    #[test]
    fn many_jobs_of_one_group_do_not_delay_another() {
        let threads = Background::start("test", 1).unwrap();
        let ((release, blocked), (sender, ran)) = (mpsc::channel::<()>(), mpsc::channel());
        threads.spawn(0, move || assert!(blocked.recv().is_err()));
        for group in [1, 1, 1, 2] {
            let sender = sender.clone();
            threads.spawn(group, move || sender.send(group).unwrap());
        }
        drop((release, sender));
        assert_eq!(Vec::from_iter(ran), [1, 2, 1, 1]);
    }

    #[test]
    fn long_jobs_take_turns_with_each_other_and_with_new_ones_but_never_overlap() {
        const JOBS: usize = 5;
        let threads = Background::start("test", 1).unwrap();
        let counters = Arc::new([(); 2].map(|()| AtomicUsize::new(0)));
        let (sender, ended) = mpsc::channel();
        for _ in 0..JOBS {
            let (counters, sender) = (Arc::clone(&counters), sender.clone());
            threads.spawn(0, move || {
                let [started, running] = &*counters;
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
        (0..JOBS).for_each(|_| ended.recv_timeout(Duration::from_secs(60)).unwrap());
    }
}
