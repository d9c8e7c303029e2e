//! What all commands share: the global flags, files, errors and exit codes.

mod companion;
pub(crate) mod encryption;
mod error;
pub(crate) mod file;
mod flags;
mod globals;

pub(crate) use companion::Companion;
pub use error::Error;
pub(crate) use error::{DATA_LOST_HINT, refused};
pub(crate) use file::{BYTE_ORDER_MARK, Input, Output, Stored, blocking};
pub(crate) use flags::{
    Fence, NameOrPrefix, Prefix, parse_address, parse_peer_address, parse_proto_duration, whoami,
};
pub(crate) use globals::parse_limit;
pub use globals::{Globals, OutputFormat};

pub(crate) use crate::server::parse_duration;
