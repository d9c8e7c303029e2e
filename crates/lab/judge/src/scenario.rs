//! What differs between the user's own test and each exercise.

use crate::{plan::Step, process::Environment, run::Stop};

/// The servers, the workload and the verdict of a test. `test` calls the methods in this order.
#[tonic::async_trait]
pub(crate) trait Scenario: Send + Sync {
    /// Prepares what a copy connects to, and returns the variables that lead there.
    fn environment(&self, copy: u64) -> Result<Environment, Stop>;

    /// Waits until the copies work.
    async fn await_start(&self) -> Result<(), Stop>;

    /// Runs the workload beside the faults. After them, it ends the workload and waits for the copies to catch up.
    async fn work(&self) -> Result<(), Stop>;

    /// Carries out a fault, and returns when it is over.
    async fn inject(&self, step: Step) -> Result<(), Stop>;

    /// Checks the rules that hold at any time. It runs after each fault, so that a failure ends the run early.
    async fn check(&self) -> Result<(), Stop> {
        Ok(())
    }

    /// Gives the verdict, after the copies have ended.
    async fn judge(&self) -> Result<(), Stop> {
        self.check().await
    }
}
