//! The driver's queue. Nothing waits to add to it, and the driver takes whole batches.
//!
//! Each sender names how long the queue may be for its input. Inputs that must not be lost have no
//! such limit: their senders bound their number.

use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Waker},
};

/// A queue with one receiver.
#[derive(Debug)]
pub(crate) struct Inputs<T>(Mutex<Queue<T>>);

#[derive(Debug)]
struct Queue<T> {
    /// `None` once the receiver has ended.
    inputs: Option<VecDeque<T>>,
    receiver: Option<Waker>,
}

impl<T> Default for Inputs<T> {
    fn default() -> Self {
        Self(Mutex::new(Queue { inputs: Some(VecDeque::new()), receiver: None }))
    }
}

impl<T> Inputs<T> {
    /// Adds an input, unless `max` are waiting or the receiver has ended.
    pub(crate) fn offer(&self, input: T, max: usize) -> bool {
        let mut queue = self.lock();
        let Some(inputs) = queue.inputs.as_mut().filter(|inputs| inputs.len() < max) else {
            return false;
        };
        inputs.push_back(input);
        let receiver = queue.receiver.take();
        drop(queue);
        receiver.into_iter().for_each(Waker::wake);
        true
    }

    /// Adds an input that must not be lost while the receiver runs.
    pub(crate) fn send(&self, input: T) {
        self.offer(input, usize::MAX);
    }

    /// Ready if an input waits.
    pub(crate) fn poll_ready(&self, context: &Context<'_>) -> Poll<()> {
        let mut queue = self.lock();
        if queue.inputs.as_ref().is_some_and(|inputs| !inputs.is_empty()) {
            return Poll::Ready(());
        }
        queue.receiver = Some(context.waker().clone());
        Poll::Pending
    }

    /// Moves the oldest inputs to `taken`, at most `max`.
    pub(crate) fn take(&self, max: usize, taken: &mut Vec<T>) {
        if let Some(inputs) = &mut self.lock().inputs {
            taken.extend(inputs.drain(..max.min(inputs.len())));
        }
    }

    /// Drops all inputs, also later ones.
    pub(crate) fn close(&self) {
        let inputs = self.lock().inputs.take();
        drop(inputs);
    }

    fn lock(&self) -> MutexGuard<'_, Queue<T>> {
        // Each change leaves it valid.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_refuses_offers_and_keeps_the_order_of_the_rest() {
        let (inputs, mut taken) = (Inputs::default(), Vec::new());
        assert_eq!([0, 1, 2].map(|input| inputs.offer(input, 2)), [true, true, false]);
        inputs.send(3);
        inputs.take(2, &mut taken);
        assert!(inputs.offer(4, 2));
        inputs.take(9, &mut taken);
        assert_eq!(taken, [0, 1, 3, 4]);
        inputs.close();
        assert!(!inputs.offer(5, 2));
    }
}
