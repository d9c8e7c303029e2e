//! Runs the threads of a node as one task, for a simulation in which time advances only when no
//! work is left. Only in the build of the unit tests.
//!
//! Each millisecond of simulated time, the driver, the writer of the log and the applier take the
//! same turns as their threads, until none has work. A sync takes no simulated time, and there is
//! no disk guard.

use tokio::{task::JoinHandle, time::interval};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    replica::Event,
    threads::{
        parts::Parts,
        shared::{DriverInput, NodeShared},
        wal_writer,
    },
};
use quorate_types::Duration;

/// The interval at which the task polls for work.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The task. Dropping it ends the node as a crash would.
#[derive(Debug)]
pub(crate) struct Task(AbortOnDropHandle<()>);

impl Task {
    pub(crate) fn spawn(mut parts: Parts) -> Self {
        let task: JoinHandle<()> = tokio::spawn(async move {
            parts.driver.publish_status();
            let mut events = Vec::new();
            let mut steps = interval(POLL_INTERVAL);
            loop {
                steps.tick().await;
                if !parts.step(&mut events) {
                    return;
                }
            }
        });
        Self(AbortOnDropHandle::new(task))
    }

    /// Stops the node gracefully.
    pub(crate) async fn stop(self, shared: &NodeShared) {
        shared.driver.send(DriverInput::Stop);
        let _ = self.0.await;
    }
}

impl Parts {
    /// Works until nothing is left to do now. Returns `false` once the node has stopped.
    fn step(&mut self, events: &mut Vec<Event>) -> bool {
        let clock = self.shared.clock;
        let mut due = self.driver.replica.next_deadline(clock.now()) <= clock.now();
        loop {
            let mut idle = true;
            while let Ok(first) = self.wal_inputs.try_recv() {
                idle = false;
                if !wal_writer::execute(&mut self.wal, first, &self.wal_inputs, &self.shared) {
                    return false;
                }
            }
            for read in self.log_reads.try_iter() {
                crate::threads::log_reader::execute(read, &self.shared);
            }
            for job in self.worker_jobs.try_iter() {
                super::repairer::execute(&mut self.worker, job, &self.shared);
            }
            let mut next = self.applier_jobs.try_recv().ok();
            while let Some(job) = next.take() {
                idle = false;
                if !self.applier.execute(job, &self.applier_jobs, &mut next) {
                    return false;
                }
                next = next.or_else(|| self.applier_jobs.try_recv().ok());
            }
            if !self.driver.take_events(events) {
                return false;
            }
            if !events.is_empty() || core::mem::take(&mut due) {
                idle = false;
                self.driver.turn(events);
            }
            if idle {
                return true;
            }
        }
    }
}
