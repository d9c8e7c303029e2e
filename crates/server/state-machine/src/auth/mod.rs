//! The commands and reads of users, roles and namespaces (decision 37).

mod admin;
pub(crate) mod counting;
pub(crate) mod namespaces;
mod read;
mod requests;
pub(crate) mod roles;
mod setup;
#[cfg(test)]
mod tests;
mod users;
