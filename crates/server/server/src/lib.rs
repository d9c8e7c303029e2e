//! A node as a process: settings, assembly, listeners, health, shutdown.
//!
//! [`run`] implements `quorate node`; [`Server`] runs the same node inside another program.
//! Everything specific to a process (signals, exit codes) is in [`run`].

mod admin;
mod assemble;
mod auth;
mod discovery;
mod drain;
mod error;
#[cfg(test)]
mod fuzz;
mod health;
mod issuer_keys;
mod join;
mod listeners;
mod log_time;
mod queries;
mod registration;
mod reload;
mod run;
mod server;
mod settings;
mod start;
mod supervisor;
mod tasks;
pub mod telemetry;

use std::{future::Future, pin::Pin};

pub use auth::request_recovery;
pub use drain::Scope;
pub use error::Error;
pub use quorate_addresses::{Adapter, AdapterInfo, Addresses, Readiness};
#[doc(hidden)]
pub use quorate_replica::machine_config;
pub use registration::{IS_UNOPTIMIZED, UNOPTIMIZED_KEY};
pub use run::{check, run};
pub use server::Server;
pub use settings::sources::Sources;
pub use settings::{Config, LogFormat, Settings, parse_bytes, parse_duration, parse_ip_port};
pub use settings::{ConfigError, validate::ValidConfig};

/// A future that is compiled in this crate, and not again in each program that awaits it.
type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
