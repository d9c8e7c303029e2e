//! The state of load shedding: measures delays, and decides which calls to admit.
//!
//! The runtime's delay is how long a runnable task waits for its turn: from the call of the
//! service until its future is polled, plus the time for one more pass through the run queue. At
//! most one call per millisecond makes that second measurement.
//!
//! The shedder is behind a short lock, because its interval, observations and pressure must be
//! consistent.

use std::{
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use tokio::{task::yield_now, time::Instant as TokioInstant};

use crate::load_shed::{Change, Shedder, State, Stats, ValidConfig};
use quorate_runtime::Clock;
use quorate_types::{Duration, Instant};

/// The minimum interval between measurements of the run queue.
const PROBE_INTERVAL: Duration = Duration::from_millis(1);

struct Shared {
    clock: Clock,
    machine: Mutex<Shedder>,
    /// The time of the last measurement of the run queue, in nanoseconds.
    probed: AtomicU64,
    /// The result of that measurement, in nanoseconds.
    runtime: AtomicU64,
    /// Whether a queue reports its delays, including zero. Then the calls that measure the run
    /// queue must not report for it.
    has_reports: AtomicBool,
}

impl Shared {
    fn machine(&self) -> MutexGuard<'_, Shedder> {
        self.machine.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a delay in a queue, plus that of the runtime.
    fn observe(&self, class: u8, delay: Duration, now: Instant) {
        let delay = delay.saturating_add(Duration::from_nanos(self.runtime.load(Relaxed)));
        let changed = self.machine().observe(class, delay, now);
        match changed {
            None => {}
            Some(Change::Sheds { class }) => {
                let delay_ms = delay.as_millis();
                tracing::warn!(
                    class,
                    delay_ms,
                    "queue is not draining, shedding this class and less important ones"
                );
            }
            Some(Change::Calm) => tracing::info!("queue has drained, load shedding stopped"),
        }
    }

    async fn measure(&self, class: u8, called: TokioInstant) {
        if self.probes(self.clock.now()) {
            yield_now().await;
            let delay = u64::try_from(called.elapsed().as_nanos()).unwrap_or(u64::MAX);
            self.runtime.store(delay, Relaxed);
            if !self.has_reports.load(Relaxed) {
                self.observe(class, Duration::ZERO, self.clock.now());
            }
        }
    }

    /// Whether this call should measure the run queue.
    fn probes(&self, now: Instant) -> bool {
        let probed = self.probed.load(Relaxed);
        let due = Instant::from_nanos(probed).after(PROBE_INTERVAL);
        now >= due && self.probed.compare_exchange(probed, now.as_nanos(), Relaxed, Relaxed).is_ok()
    }
}

/// Access to the state of load shedding. Cheap to clone.
#[derive(Clone)]
pub struct LoadShedHandle(Arc<Shared>);

/// The state and the statistics of load shedding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadShedStats {
    /// The current state.
    pub state: State,
    /// The current pressure; see [`Shedder::pressure`].
    pub pressure: u32,
    /// The number of admitted calls per class.
    pub admitted: [u64; 8],
    /// The number of rejected calls per class.
    pub shed: [u64; 8],
}

impl LoadShedHandle {
    /// Load shedding without a layer, for a server that admits its calls itself.
    #[must_use]
    pub fn new(config: ValidConfig) -> Self {
        let clock = Clock::start();
        let machine = Mutex::new(Shedder::new(config, clock.now()));
        let (probed, runtime, has_reports) = Default::default();
        Self(Arc::new(Shared { clock, machine, probed, runtime, has_reports }))
    }

    /// Records how long a call of a class waited in a queue behind the layer; report calls that
    /// did not wait too. The layer adds the runtime's own delay.
    pub fn observe(&self, class: u8, delay: Duration) {
        if !self.0.has_reports.load(Relaxed) {
            self.0.has_reports.store(true, Relaxed);
        }
        self.0.observe(class, delay, self.0.clock.now());
    }

    /// Measures the runtime's delay if a measurement is due: the time from `called` until the task
    /// has its turn. The layer does this itself; this method is for code that is not a tower
    /// service.
    pub async fn measure(&self, class: u8, called: TokioInstant) {
        self.0.measure(class, called).await;
    }

    /// Whether a call of a class can begin. The layer checks this itself; this method is for calls
    /// whose class is only determined while they are in flight.
    #[must_use]
    pub fn admit(&self, class: u8) -> bool {
        self.0.machine().admit(class, self.0.clock.now())
    }

    /// The current state and statistics.
    #[must_use]
    pub fn stats(&self) -> LoadShedStats {
        let machine = self.0.machine();
        let Stats { admitted, shed } = machine.stats();
        LoadShedStats { state: machine.state(), pressure: machine.pressure(), admitted, shed }
    }
}

impl fmt::Debug for LoadShedHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoadShedHandle").field("stats", &self.stats()).finish()
    }
}
