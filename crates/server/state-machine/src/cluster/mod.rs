//! The cluster: its identity, its members, its time and its archives.

pub(crate) mod archives;
mod calls;
pub(crate) mod clock;
pub(crate) mod epochs;
mod identity;
pub(crate) mod members;
pub(crate) mod restores;
pub(crate) mod roster;

pub(crate) use identity::{disown, id, id_key, salt};
