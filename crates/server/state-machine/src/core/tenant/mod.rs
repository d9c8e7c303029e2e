//! The rows of users, roles and namespaces, as every area needs them: for rights and for quotas.
//!
//! A credential leads to a user, a user to roles, and roles to grants; `resolve.rs` merges them into
//! `Rights`. The area `auth` has the commands that change these rows.

pub(crate) mod audit;
pub(crate) mod history;
pub(crate) mod payers;
pub(crate) mod resolve;
pub(crate) mod rows;
pub(crate) mod share;
pub(crate) mod subject;
pub(crate) mod usage;
