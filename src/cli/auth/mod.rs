//! `quorate auth`, `user`, `role`, `token`, `issuer` and `namespace`: who may do what.

mod command;
mod common;
mod issuer;
mod namespace;
mod recover;
mod role;
mod token;
mod user;

pub(crate) use command::AuthCommand;
pub(crate) use issuer::IssuerCommand;
pub(crate) use namespace::NamespaceCommand;
pub(crate) use role::RoleCommand;
pub(crate) use token::TokenCommand;
pub(crate) use user::UserCommand;
