//! What the users of topics share: the time, randomness, and an unreliable way to the nodes.

use bytes::Bytes;

use crate::{invariants::secret, world::actors::groups::one_of};
use quorate_proto::{
    command::v1::command::Op,
    event::v1::{Event, Header},
    kafka::v1::{Offset, ProducerSequence},
};
use quorate_types::{Duration, Instant, Rng};

/// Each has one or two partitions, or does not exist.
pub(super) const TOPICS: [&str; 2] = ["t", "u"];
/// The longest freeze, and delay of a request, in milliseconds.
pub(in crate::world) const LATE_MS_MAX: u64 = 2_500;

/// A command for any node.
#[derive(Debug)]
pub(in crate::world) struct Call {
    pub(in crate::world) op: Op,
    pub(in crate::world) purpose: Option<Purpose>,
}

/// Who waits for the outcome of a command.
#[derive(Clone, Copy, Debug)]
pub(in crate::world) enum Purpose {
    Init {
        producer: usize,
    },
    /// `is_oldest` is whether all earlier batches were acknowledged when it was sent.
    Batch {
        producer: usize,
        sequence: ProducerSequence,
        is_oldest: bool,
    },
    Save {
        number: u64,
    },
    Commit {
        member: usize,
        generation: u32,
    },
}

#[derive(Debug)]
pub(in crate::world) struct Outbox {
    pub(in crate::world) now: Instant,
    pub(in crate::world) has_faults: bool,
    pub(in crate::world) rng: Rng,
    last_number: u64,
    /// The commands for the world's queue, each with its time.
    pub(in crate::world) sent: Vec<(Instant, Call)>,
}

impl Outbox {
    pub(in crate::world) const fn new(rng: Rng) -> Self {
        Self { now: Instant::ZERO, has_faults: true, rng, last_number: 0, sent: Vec::new() }
    }

    pub(super) fn one_in(&mut self, count: u64) -> bool {
        self.rng.below(count) == 0
    }

    pub(in crate::world) fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        one_of(all, &mut self.rng)
    }

    /// Whether a fault happens that has this frequency.
    pub(in crate::world) fn fails(&mut self, one_in: u64) -> bool {
        self.has_faults && self.one_in(one_in)
    }

    /// A time within so many milliseconds.
    pub(super) fn within(&mut self, millis: u64) -> Instant {
        self.now.after(self.rng.between(Duration::ZERO, Duration::from_millis(millis)))
    }

    /// A number that was never used; from 1.
    pub(in crate::world) const fn number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Sends a command, which may be lost or late.
    pub(super) fn send(&mut self, op: Op, purpose: Option<Purpose>) {
        if !self.fails(60) {
            let millis = if self.fails(25) { LATE_MS_MAX } else { 10 };
            let at = self.within(millis);
            self.sent.push((at, Call { op, purpose }));
        }
    }

    /// A topic and a partition, which may not exist.
    pub(super) fn partition(&mut self) -> (String, u32) {
        (self.pick(&TOPICS).to_owned(), self.pick(&[0, 0, 1]))
    }

    pub(super) fn offsets(&mut self) -> Vec<Offset> {
        let offset = |_| {
            let (topic, partition) = self.partition();
            let number = self.number();
            let offset = number.cast_signed();
            let metadata = number.to_string();
            Offset { topic, partition, offset, metadata, leader_epoch: None }
        };
        (0..2).map(offset).collect()
    }

    /// A batch with few keys and some tombstones. Its data and headers are secrets.
    pub(super) fn events(&mut self, types: &[&str]) -> Vec<Event> {
        let count = if self.one_in(40) { 24 } else { 1 + self.rng.below(3) };
        let event = |_| {
            let data = (!self.one_in(4)).then(|| Bytes::from(secret(self.number())));
            let key = self.pick(&["", "a", "b", "c", "d", "e", "f", "g"]);
            let header = Header { name: "h".to_owned(), value: data.clone() };
            Event {
                r#type: self.pick(types).to_owned(),
                key: (!self.one_in(12)).then(|| Bytes::from(key)),
                headers: Vec::from_iter((!self.one_in(3)).then_some(header)),
                data,
                ..Event::default()
            }
        };
        (0..count).map(event).collect()
    }
}
