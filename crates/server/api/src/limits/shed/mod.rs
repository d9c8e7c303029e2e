//! Load shedding: decides which calls to reject while a server is overloaded, the least important
//! first.
//!
//! Overload is detected as in CoDel (Nichols and Jacobson, "Controlling Queue Delay", ACM Queue
//! 2012; RFC 8289): a queue whose minimum delay stays above a target for a whole interval is not
//! draining, while one that becomes empty in between only had a burst. The reaction is different,
//! because calls are not equally important: instead of dropping calls from the head of the queue,
//! a pressure increases in steps at shorter and shorter intervals, by CoDel's law (the n-th after
//! interval / sqrt(n)). Ten steps shed one class completely, starting with the least important;
//! one step sheds a tenth of its calls, evenly distributed. Once the queue has drained, the
//! pressure decreases by one step per interval.
//!
//! | state | minimum delay in an interval | next |
//! |---|---|---|
//! | calm | above the target | rising, and a step up |
//! | rising | above the target | a step up after interval / sqrt(n) |
//! | rising | from half the target to the target | holding |
//! | holding | above the target | rising, with about the pace that it had |
//! | rising, holding | below half the target, or no calls | a step down: holding, or calm at zero |
//! | holding | in between | holding |
//!
//! Only the least important class that occurred in an interval counts, because in a queue by class
//! the others go first. The gap between the target and half of it is the hysteresis. [`Shedder`]
//! is deterministic: it does not wait or read a clock.

mod monitor;
mod shedder;

#[cfg(test)]
mod tests;

pub(super) use monitor::LoadShed;
pub(super) use shedder::Config;
use shedder::{Change, Shedder};
