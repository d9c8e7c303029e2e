//! Measures how long runnable tasks wait for the CPU, and reports that to the shedder.
//!
//! The delay is the time from the arrival of a call until its task has passed through the run queue
//! once more. At most one call per millisecond measures it.

use std::sync::{
    Mutex,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use tokio::{task::yield_now, time::Instant as TokioInstant};

use super::{Change, Config, Shedder};
use quorate_runtime::Clock;
use quorate_types::{Duration, Instant, lock};

/// The minimum interval between measurements.
const MEASURE_INTERVAL: Duration = Duration::from_millis(1);

/// A shedder that calls share.
#[derive(Debug)]
pub(crate) struct LoadShed {
    clock: Clock,
    shedder: Mutex<Shedder>,
    /// The time of the last measurement, in nanoseconds.
    measured_at: AtomicU64,
}

impl LoadShed {
    pub(crate) fn new(config: Config) -> Self {
        let clock = Clock::start();
        let shedder = Mutex::new(Shedder::new(config, clock.now()));
        Self { clock, shedder, measured_at: AtomicU64::new(0) }
    }

    /// Measures the delay of a call that arrived at `arrival`, if a measurement is due.
    pub(crate) async fn measure(&self, class: u8, arrival: TokioInstant) {
        if self.takes_turn(self.clock.now()) {
            yield_now().await;
            self.observe(class, arrival.elapsed());
        }
    }

    /// Records the delay of a call.
    pub(crate) fn observe(&self, class: u8, delay: Duration) {
        let change = lock(&self.shedder).observe(class, delay, self.clock.now());
        match change {
            None => {}
            Some(Change::Sheds { class }) => tracing::warn!(
                class,
                delay_ms = delay.as_millis(),
                "queue is not draining, shedding this class and less important ones"
            ),
            Some(Change::Calm) => tracing::info!("queue has drained, load shedding stopped"),
        }
    }

    /// Whether a call of a class can begin.
    pub(crate) fn admit(&self, class: u8) -> bool {
        lock(&self.shedder).admit(class, self.clock.now())
    }

    /// See [`Shedder::pressure`].
    pub(crate) fn pressure(&self) -> u32 {
        lock(&self.shedder).pressure()
    }

    /// Whether this call should measure.
    fn takes_turn(&self, now: Instant) -> bool {
        let last = self.measured_at.load(Relaxed);
        now >= Instant::from_nanos(last).after(MEASURE_INTERVAL)
            && self.measured_at.compare_exchange(last, now.as_nanos(), Relaxed, Relaxed).is_ok()
    }
}
