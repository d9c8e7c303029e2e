//! The accepting side: the connections of listeners, their pools, and the budgets of those that have
//! not authenticated.

mod authority;
mod budget;
mod first_bytes;
mod freeing;
mod gather;
mod incoming;
mod listener;
mod pool;
mod slot;
mod stall;
mod waiting;

#[cfg(test)]
pub(crate) use budget::Source;
#[cfg(test)]
pub(crate) use incoming::poll_throttled;
pub use incoming::{Connection, Incoming, incoming};
pub use listener::ListenOptions;
pub use pool::Pool;
