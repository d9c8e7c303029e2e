//! Sessions: their start, and their end with everything that is bound to them.

pub(crate) mod ending;
pub(crate) mod lease;
mod lifecycle;
mod read;
pub(crate) mod sequences;

pub(crate) use lifecycle::{
    Kind, SessionRow, WAITING_TTL, exists, is_hidden, is_intervention, key, load, load_own, remove,
    restart, save_started, start, start_holding, user_of,
};
