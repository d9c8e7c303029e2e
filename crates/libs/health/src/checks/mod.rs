//! Ready-made checks. Those of configurations, databases and sessions need their features.

#[cfg(feature = "config")]
mod config;
mod lookup;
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

#[cfg(feature = "config")]
pub use config::ConfigLoaded;
pub use network::{Grpc, Http, Target, Tcp};
#[cfg(feature = "redis")]
pub use redis::Redis;
pub use resources::{DiskSpace, EventLoopLag, Limits, Memory, ResidentMemory};
#[cfg(feature = "session")]
pub use session::Session;
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
pub use sql::Sql;
