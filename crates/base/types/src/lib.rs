//! Basic types that all other crates use.
//!
//! Identifiers are private newtypes, so that a term is never added to an index. Time is a number
//! that the caller passes in, and random numbers come from a seed.

mod address;
pub mod backoff;
mod ids;
mod log_limit;
mod mutex;
mod plant;
#[cfg(feature = "lab")]
mod planted;
mod range;
mod rng;
mod time;
mod transaction;
mod units;
mod weak_map;

pub use address::{InvalidAddress, check_address, check_advertised};
pub use ids::{
    ClusterId, FencingToken, Incarnation, LogIndex, NodeId, Position, Revision, SessionId, Term,
};
pub use log_limit::LogLimit;
pub use mutex::lock;
#[cfg(feature = "lab")]
pub use planted::{Planted, Planting, planted};
pub use range::KeyRange;
pub use rng::Rng;
pub use time::{Duration, Instant, LogTime};
pub use transaction::{InvalidTransactionId, TransactionId};
pub use units::{InvalidBytes, InvalidDuration, parse_bytes, parse_duration};
pub use weak_map::WeakMap;
