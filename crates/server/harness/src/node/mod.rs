//! One node on this machine: its process, its credentials and its readiness.

pub mod admin_token;
pub mod certificates;
pub mod probe;
pub mod process;
