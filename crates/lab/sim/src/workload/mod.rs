//! Workloads for simulations and real processes: intents, and the state of each client.
//!
//! An [`Intent`] is data, so plans can contain it. A [`Client`] converts it to a call, using
//! earlier responses; the executor of the calls records both in a history.

mod client;
pub(crate) mod generate;
mod intent;

pub use client::{Client, RENEWED_TTL_MS};
pub use generate::{Family, Planned, Shape, generate};
pub use intent::{Expect, Intent};
