//! The settings of a node: their declaration, their sources and their validation.

mod budgets;
mod cgroup;
mod declare;
pub(crate) mod error;
mod flag;
pub(crate) mod memory;
pub(crate) mod secure;
pub(crate) mod sources;
mod table;
mod units;
pub(crate) mod validate;

pub use error::ConfigError;
pub use table::{Config, LogFormat, Settings};
pub use units::{parse_bytes, parse_duration, parse_ip_port};
