//! The model of a FIFO queue.

use std::collections::VecDeque;

use crate::{
    checker::{
        model::{Entry, Model, Names, known},
        ops::Op,
    },
    history::{Answer, Call},
};

/// A queue.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    names: Names,
}

/// An operation on a queue.
#[derive(Debug)]
pub(crate) enum QueueOp {
    Enqueue {
        value: u32,
    },
    /// `value` is `None` if the queue was empty.
    Dequeue {
        value: Option<u32>,
    },
    /// A dequeue with an unknown outcome, which may have returned any value.
    UnknownDequeue,
}

impl Model for Queue {
    type State = VecDeque<u32>;
    type Op = QueueOp;

    fn read(ops: &[&Op<'_>]) -> (Self, Vec<Entry<QueueOp>>) {
        let mut model = Self::default();
        let mut entries = Vec::with_capacity(ops.len());
        for op in ops {
            let read = match (op.call, known(op)) {
                (Call::Enqueue { value, .. }, _) => {
                    QueueOp::Enqueue { value: model.names.number(value) }
                }
                (Call::Dequeue { .. }, Some(Answer::Dequeued { value })) => {
                    let value = value.as_deref().map(|value| model.names.number(value));
                    QueueOp::Dequeue { value }
                }
                (Call::Dequeue { .. }, _) => QueueOp::UnknownDequeue,
                _ => continue,
            };
            entries.push(Entry::new(op, read));
        }
        (model, entries)
    }

    fn start(&self) -> VecDeque<u32> {
        VecDeque::new()
    }

    fn step(&self, state: &VecDeque<u32>, op: &QueueOp, next: &mut Vec<VecDeque<u32>>) {
        let mut after = state.clone();
        match *op {
            QueueOp::Enqueue { value } => after.push_back(value),
            QueueOp::Dequeue { value } => {
                if after.pop_front() != value {
                    return;
                }
            }
            QueueOp::UnknownDequeue => {
                after.pop_front();
            }
        }
        next.push(after);
    }

    fn legal(&self, state: &VecDeque<u32>, op: &QueueOp) -> String {
        match op {
            QueueOp::Enqueue { .. } => "done".into(),
            QueueOp::Dequeue { .. } | QueueOp::UnknownDequeue => {
                self.names.describe(state.front().copied())
            }
        }
    }
}
