//! Load shedding as a tower layer: rejects calls while a server is overloaded, the least important
//! ones first.
//!
//! Applies the decisions of [`crate::load_shed`], based on the delay in the runtime's own queue,
//! measured by the calls themselves, and on delays of other queues that are reported to the
//! handle. On a server it should be the outermost layer, where rejections cost least.

mod handle;
#[cfg(feature = "all-layers")]
mod layer;

#[cfg(all(test, feature = "all-layers"))]
mod tests;

pub use handle::{LoadShedHandle, LoadShedStats};
#[cfg(feature = "all-layers")]
pub use layer::{GrpcLoadShed, GrpcLoadShedLayer, LOAD_SHED};
