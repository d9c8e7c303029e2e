//! A node as a process: settings, assembly, listeners, health, shutdown.
//!
//! [`run`] implements `quorate node`; [`Server`] runs the same node inside another program.
//! Everything specific to a process (signals, exit codes) is in [`run`].

mod activity;
mod addresses;
mod admin;
mod assemble;
mod buffers;
mod config;
mod descriptors;
mod discovery;
mod drain;
mod error;
#[cfg(test)]
mod fuzz;
mod join;
mod listeners;
mod registration;
mod reload;
mod requests;
mod run;
mod secure;
mod services;
mod settings;
mod shape;
mod signals;
mod slow;
mod sources;
mod spans;
mod sql;
mod supervisor;
pub mod telemetry;

use std::{future::Future, pin::Pin};

pub use addresses::Addresses;
pub use admin::Readiness;
pub use assemble::Server;
pub use config::{Config, ConfigError, LogFormat, ValidConfig};
pub use drain::Scope;
pub use error::Error;
pub use run::run;
pub use services::OverloadControl;
pub use settings::{Settings, parse_bytes, parse_duration};
pub use sources::Sources;

/// A future that is compiled in this crate, and not again in each program that awaits it.
type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
