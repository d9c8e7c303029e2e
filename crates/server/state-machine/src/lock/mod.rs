//! Exclusive locks, shared locks and semaphores, granted in the order of requests.
//!
//! Each grant has a row in the revisioned keyspace, which is what watchers see. The queue of
//! waiters, and the calls that receive a grant, are internal rows outside the history. A free lock
//! has no queue, except in the wait after a restore: the entry that frees a lock grants it to the
//! first waiter. The fencing token is the revision of the grant, and no two grants of a lock share a
//! revision. So the tokens of a name always grow, whatever happens to the lock in between (rule L2).

mod acquire;
mod grant;
mod holds;
mod mode;
mod queue;
mod read;
mod recount;
mod release;

pub use acquire::revocation;
pub(crate) use grant::{admit, admit_from, grant_to};
pub use holds::lock_rows;
pub(crate) use holds::{holder, is_held, is_taken};
pub use read::lock_event;
pub(crate) use read::longest_ttl;
pub(crate) use recount::recount;
pub(crate) use release::{end_delay, leave_queues, release_ended, time_out};

#[cfg(test)]
mod keep_place_tests;
#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod sharing_tests;
#[cfg(test)]
mod tests;
