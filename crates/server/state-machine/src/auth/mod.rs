//! Users, roles, namespaces and the audit log (decision 37).
//!
//! A credential leads to a user, a user to roles, and roles to grants; `resolve.rs` merges them into
//! `Rights`. Each request declares its requirements (`requests.rs`), and one pure function compares
//! the two (`judge.rs`): for a command when it is applied, and for a read on its view.

mod admin;
pub(crate) mod audit;
pub(crate) mod cache;
pub(crate) mod history;
pub(crate) mod judge;
pub(crate) mod names;
pub(crate) mod namespaces;
mod read;
mod requests;
pub(crate) mod requirement;
pub(crate) mod resolve;
pub(crate) mod rights;
mod roles;
pub(crate) mod rows;
#[cfg(test)]
mod tests;
pub(crate) mod trace;
pub(crate) mod usage;
mod users;
