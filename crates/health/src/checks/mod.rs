//! Ready-made checks. Those of databases and sessions need their features.

mod network;
#[cfg(feature = "redis")]
mod redis;
mod resources;
#[cfg(feature = "session")]
mod session;
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
mod sql;
#[cfg(test)]
mod tests;

pub use network::{Grpc, Http, Target, Tcp};
#[cfg(feature = "redis")]
pub use redis::Redis;
pub use resources::{DiskSpace, EventLoopLag, Limits, Memory, ResidentMemory};
#[cfg(feature = "session")]
pub use session::Session;
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
pub use sql::Sql;
