//! The search for ways in which tenants can hurt each other.
//!
//! A victim and an administrator store something, hostile tenants then send what they can, and the first
//! two continue. `scenario.rs` makes such a log, and `oracle.rs` compares it with the same log without
//! the attack.

mod cluster;
pub(crate) mod oracle;
mod scenario;

pub use scenario::attack;

/// The tenant that stays inside its quota and its shares.
const VICTIM: &str = "bank";

/// The hostile tenants. All names of tenants have the same length, so one can replace another in an
/// encoded message.
const HOSTILE: [&str; 2] = ["shop", "mall"];

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|part| part == text.as_bytes())
}
