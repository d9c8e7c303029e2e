//! The commands as users and scripts run them.

pub(crate) mod archive;
mod bootstrap;
pub(crate) mod check;
pub(crate) mod commands;
mod elections;
mod experiments;
pub(crate) mod files;
pub(crate) mod guides;
pub(crate) mod identity;
pub(crate) mod loading;
pub(crate) mod locks;
pub(crate) mod permissions;
pub(crate) mod pipes;
pub(crate) mod releases;
pub(crate) mod scripts;
pub(crate) mod sql_shell;
pub(crate) mod trial;
mod verbs;
pub(crate) mod watching;
