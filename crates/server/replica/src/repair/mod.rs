//! The repair of a damaged state from the other members (decision 59). It has no threads and no clock.
//!
//! | File | Duty |
//! |---|---|
//! | `interface` | limits, events and jobs |
//! | `member`, `episode`, `fetch`, `rebuild`, `retention`, `reports` | all decisions; the replica runs them |
//! | `hold` | the applier's jobs |
//! | `worker`, `patched` | the jobs of the repair thread: verifying, retaining, and serving rows |
//! | `entries` | the entries that a replay fetches, because its log is damaged |
//! | `bases` | the older states from which the log is replayed |

mod bases;
mod entries;
mod episode;
mod fetch;
mod hold;
mod interface;
mod member;
mod patched;
mod ranges;
mod rebuild;
mod reports;
mod retention;
#[cfg(test)]
mod tests;
mod worker;

pub use bases::Bases;
pub(crate) use bases::anchor_request;
pub use hold::Hold;
pub use interface::{
    HoldJob, RepairEvent, RepairJobs, RepairLimits, RepairStatus, Resume, WorkerJob,
};
pub(crate) use member::Repair;
pub(crate) use reports::Context;
pub use worker::Worker;
