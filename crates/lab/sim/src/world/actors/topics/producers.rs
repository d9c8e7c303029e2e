//! An idempotent producer, as in Kafka's clients: it pipelines up to five batches, which may overtake
//! each other, and repeats them until they are acknowledged.

use std::collections::VecDeque;

use super::outbox::{Outbox, Purpose};
use quorate_proto::{
    command::v1::{Reason, command::Op, outcome::Result as Done},
    kafka::v1::{InitProducerRequest, ProduceRequest, ProducerSequence},
};
use quorate_types::{Duration, Instant};

/// During faults, a producer restarts or sends new batches in one of this many steps.
const RESTART_ONE_IN: u64 = 600;
const PRODUCE_ONE_IN: u64 = 24;

const IN_FLIGHT_MAX: usize = 5;
const RETRY: Duration = Duration::from_millis(400);

#[derive(Debug)]
pub(in crate::world) struct Producer {
    number: usize,
    /// The place of its next batch, once it has an id.
    next: Option<ProducerSequence>,
    /// The topic and partition of this epoch.
    target: (String, u32),
    /// The batches that are not acknowledged, oldest first.
    pub(in crate::world) open: VecDeque<ProduceRequest>,
    retry_at: Instant,
}

impl Producer {
    pub(in crate::world) fn new(number: usize) -> Self {
        let target = (String::new(), 0);
        let open = VecDeque::new();
        Self { number, next: None, target, open, retry_at: Instant::ZERO }
    }

    pub(in crate::world) fn act(&mut self, outbox: &mut Outbox) {
        if self.retry_at <= outbox.now {
            self.retry_at = outbox.now.after(RETRY);
            if self.next.is_none() && outbox.has_faults {
                let purpose = Purpose::Init { producer: self.number };
                outbox.send(Op::InitProducer(InitProducerRequest {}), Some(purpose));
            }
            (0..self.open.len()).for_each(|index| self.send(index, outbox));
        }
        if outbox.fails(RESTART_ONE_IN) {
            // The producer restarts, and its open batches may or may not be appended.
            *self = Self::new(self.number);
        }
        let Some(mut next) = self.next else { return };
        // New batches are drawn like faults, so that they end with them and the run can settle.
        if !outbox.fails(PRODUCE_ONE_IN) {
            return;
        }
        if next.first_sequence == 0 {
            self.target = outbox.partition();
        }
        for _ in 0..outbox.pick(&[1, 1, 3]).min(IN_FLIGHT_MAX - self.open.len()) {
            let (topic, partition) = self.target.clone();
            let events = outbox.events(&["", "", "T"]);
            let sequence = Some(next);
            next.first_sequence += events.len() as u32;
            self.open.push_back(ProduceRequest {
                topic,
                partition,
                events,
                sequence,
                ..Default::default()
            });
            self.send(self.open.len() - 1, outbox);
        }
        self.next = Some(next);
    }

    fn send(&self, index: usize, outbox: &mut Outbox) {
        let batch = self.open[index].clone();
        let producer = self.number;
        let sequence = batch.sequence.unwrap_or_default();
        let purpose = Purpose::Batch { producer, sequence, is_oldest: index == 0 };
        outbox.send(Op::Produce(batch), Some(purpose));
    }

    pub(in crate::world) fn got_id(&mut self, producer_id: u64) {
        self.next.get_or_insert(ProducerSequence { producer_id, epoch: 0, first_sequence: 0 });
    }

    pub(in crate::world) fn answered(
        &mut self,
        batch: ProducerSequence,
        is_oldest: bool,
        done: &Done,
    ) {
        let index = self.open.iter().position(|open| open.sequence == Some(batch));
        let Some(index) = index else { return };
        let Done::Refusal(refusal) = done else {
            // The partition has the earlier ones too.
            self.open.drain(..=index);
            return;
        };
        let is_final = matches!(
            refusal.reason(),
            Reason::OutOfSequence
                | Reason::UnknownProducer
                | Reason::TopicNotFound
                | Reason::ErasureRunning
        );
        // The topic was deleted: it reports its open batches as failed, and takes a new epoch (KIP-360).
        if is_final && is_oldest {
            self.open.clear();
            self.next =
                Some(ProducerSequence { epoch: batch.epoch + 1, first_sequence: 0, ..batch });
        }
    }
}
