//! What locks, sessions and registrations share: a lease that is renewed in the background.

pub(crate) mod renewal;
mod state;
mod stream;

pub use state::LostReason;
pub(crate) use state::{Lease, LeaseAction};
