//! The limits that level 2 has lifted, in all areas.

use crate::{kafka, kv};
use quorate_proto::command::v1::{Refusal, command::Op};

/// Checks a valid command against the limits of level 1. Release 0.1 checks them when it applies an
/// entry, so every node must do the same at that level.
///
/// # Errors
/// The refusal of release 0.1.
pub fn check_first_level(op: &Op) -> Result<(), Refusal> {
    match op {
        Op::Produce(batch) => kafka::check_first_level_batch(op, batch),
        Op::CreateTopic(topic) => kafka::check_first_level_topic(topic),
        _ => kv::first_level::check_first_level(op),
    }
}
