//! The commands and reads of users, roles and namespaces (decision 37).

mod admin;
pub(crate) mod audit;
pub(crate) mod counting;
pub(crate) mod namespaces;
mod read;
mod requests;
mod roles;
#[cfg(test)]
mod tests;
mod users;
