//! The commands and reads of users, roles and namespaces (decision 37).

mod accounts;
mod admin;
mod bindings;
pub(crate) mod counting;
pub(crate) mod issuers;
pub(crate) mod namespaces;
pub(crate) mod overhead;
mod read;
mod requests;
pub(crate) mod roles;
mod setup;
#[cfg(test)]
mod tests;
mod users;
