//! The state of all users of topics.

use std::collections::BTreeMap;

use super::{
    consumers::Consumers,
    operator::Operator,
    outbox::{Outbox, Purpose},
    producers::Producer,
};
use quorate_types::{Duration, Rng};

const PRODUCERS: usize = 3;

#[derive(Debug)]
pub(in crate::world) struct Cast {
    pub(in crate::world) outbox: Outbox,
    pub(in crate::world) producers: Vec<Producer>,
    pub(in crate::world) consumers: Consumers,
    pub(in crate::world) operator: Operator,
    /// The open calls, by node, start of its process, and sequence.
    pub(in crate::world) pending: BTreeMap<(usize, u64, u64), Purpose>,
    /// The time with a leader since the faults have stopped.
    pub(in crate::world) healed_for: Duration,
}

impl Cast {
    pub(in crate::world) fn new(rng: Rng) -> Self {
        Self {
            outbox: Outbox::new(rng),
            producers: (0..PRODUCERS).map(Producer::new).collect(),
            consumers: Consumers::new(),
            operator: Operator::default(),
            pending: BTreeMap::new(),
            healed_for: Duration::ZERO,
        }
    }
}
