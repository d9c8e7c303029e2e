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
    pub(super) outbox: Outbox,
    pub(super) producers: Vec<Producer>,
    pub(super) consumers: Consumers,
    pub(super) operator: Operator,
    /// The open calls, by node, start of its process, and sequence.
    pub(super) pending: BTreeMap<(usize, u64, u64), Purpose>,
    /// The time with a leader since the faults have stopped.
    pub(super) healed_for: Duration,
}

impl Cast {
    pub(super) fn new(rng: Rng) -> Self {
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
