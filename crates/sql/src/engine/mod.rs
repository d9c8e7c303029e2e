//! Runs a plan.
#![allow(missing_docs)]
use crate::{Change, Event, Query, Row};

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Bytes of the operators' state in memory.
    pub state_bytes: usize,
    /// State, plus rows in flight, plus output that was not taken.
    pub memory_bytes: usize,
}
impl Default for Limits {
    fn default() -> Self {
        Self { state_bytes: 64 << 20, memory_bytes: 128 << 20 }
    }
}

/// Part of a checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub events: u64,
    pub late: u64,
    pub skipped: u64,
    pub rows: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pushed {
    /// No source selects the event.
    Ignored,
    Accepted,
    /// An operator dropped it as late: the caller sends the event itself to the late output.
    Late,
    /// It does not fit, with the reason.
    Skipped(String),
}

/// After an error the engine is unusable; continue from a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RunError {
    #[error("state")]
    StateLimit { limit: usize },
    #[error("memory")]
    MemoryLimit { limit: usize },
    /// One event caused too much work.
    #[error("work")]
    WorkLimit { limit: u64 },
    #[error("invalid")]
    InvalidEvent { position: u64, reason: String },
    #[error("evaluation")]
    Evaluation { position: u64, reason: String },
    #[error("checkpoint")]
    Checkpoint(String),
}

/// Send. Each call is bounded, but can take a second in the worst case: never call it on a runtime's worker.
#[derive(Debug)]
pub struct Engine {}

impl Engine {
    pub fn new(query: &Query, limits: Limits) -> Self {
        todo!()
    }
    /// Events come in the order of the log; those that no source selects may be left out.
    pub fn push(&mut self, event: &Event<'_>) -> Result<Pushed, RunError> {
        todo!()
    }
    /// Whether `advance` can produce output (PROCTIME(), idle timeouts).
    pub fn follows_log_time(&self) -> bool {
        todo!()
    }
    /// Promises that every later event has `record_time >= log_time`. Only makes results appear earlier.
    /// Call it once with `i64::MIN` at the start to get the rows that need no event (`COUNT(*)` = 0).
    pub fn advance(&mut self, log_time: i64) -> Result<(), RunError> {
        todo!()
    }
    /// The end of the input: closes all windows, and gives the final rows of a query that is not continuous.
    pub fn finish(&mut self) -> Result<(), RunError> {
        todo!()
    }
    /// Whether a LIMIT is reached, so that no more input is needed.
    pub fn is_done(&self) -> bool {
        todo!()
    }
    /// Takes the next change of the result. Output is not part of a checkpoint.
    pub fn pop(&mut self) -> Option<Change<Row>> {
        todo!()
    }
    pub fn counts(&self) -> Counts {
        todo!()
    }
    pub fn watermark(&self) -> Option<i64> {
        todo!()
    }
    pub fn state_bytes(&self) -> usize {
        todo!()
    }
    pub fn memory_bytes(&self) -> usize {
        todo!()
    }
    /// A generous estimate of the size of `checkpoint(false)`.
    pub fn changed_bytes(&self) -> usize {
        todo!()
    }
    /// The state that changed since the last checkpoint or restore; or all of it, which replaces all earlier checkpoints.
    pub fn checkpoint(&mut self, full: bool) -> Vec<u8> {
        todo!()
    }
    /// Loads one checkpoint; they come in order. Refuses that of another plan or format.
    pub fn restore(&mut self, checkpoint: &[u8]) -> Result<(), RunError> {
        todo!()
    }
}
