//! The cluster: its identity, its members and its time.

mod calls;
pub(crate) mod clock;
pub(crate) mod epochs;
mod identity;
pub(crate) mod members;
pub(crate) mod roster;

pub(crate) use identity::{disown, id, id_key, salt};
