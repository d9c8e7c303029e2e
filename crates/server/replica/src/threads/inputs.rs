//! The driver's queue. Nothing waits to add to it, and the driver takes whole batches.
//!
//! Each sender names how long the queue may be for its input. Inputs that must not be lost have no
//! such limit: their senders bound their number.
//!
//! Calls come from other threads than the driver's. They wake it through a task on their own
//! runtime, so that all calls that are ready cost one wake-up of a thread (decision 32).

use std::{
    collections::VecDeque,
    future::poll_fn,
    sync::Mutex,
    task::{Context, Poll, Waker},
};

use quorate_types::lock;

/// A queue with one receiver.
#[derive(Debug)]
pub(crate) struct Inputs<T>(Mutex<Queue<T>>);

#[derive(Debug)]
struct Queue<T> {
    /// `None` once the receiver has ended.
    inputs: Option<VecDeque<T>>,
    receiver: Option<Waker>,
    relay: Relay,
}

/// The state of [`Inputs::relay`].
#[derive(Debug)]
enum Relay {
    Absent,
    Waiting(Waker),
    /// The relay was woken and will wake the receiver.
    Woken,
}

impl<T> Default for Inputs<T> {
    fn default() -> Self {
        Self(Mutex::new(Queue {
            inputs: Some(VecDeque::new()),
            receiver: None,
            relay: Relay::Absent,
        }))
    }
}

impl<T> Inputs<T> {
    /// Adds an input, unless `max` are waiting or the receiver has ended.
    pub(crate) fn offer(&self, input: T, max: usize) -> bool {
        self.push(input, max, |queue| queue.receiver.take())
    }

    /// As [`Inputs::offer`], but a running [`Inputs::relay`] wakes the receiver.
    pub(crate) fn offer_relayed(&self, input: T, max: usize) -> bool {
        self.push(input, max, |queue| match core::mem::replace(&mut queue.relay, Relay::Woken) {
            Relay::Waiting(relay) => Some(relay),
            Relay::Woken => None,
            Relay::Absent => {
                queue.relay = Relay::Absent;
                queue.receiver.take()
            }
        })
    }

    fn push(&self, input: T, max: usize, waker: fn(&mut Queue<T>) -> Option<Waker>) -> bool {
        let mut queue = lock(&self.0);
        let Some(inputs) = queue.inputs.as_mut().filter(|inputs| inputs.len() < max) else {
            return false;
        };
        inputs.push_back(input);
        let waker = waker(&mut queue);
        drop(queue);
        waker.into_iter().for_each(Waker::wake);
        true
    }

    /// Wakes the receiver for relayed inputs, once the other ready tasks of this runtime have
    /// added theirs. Ends with the receiver.
    pub(crate) async fn relay(&self) {
        loop {
            // The first poll wakes the receiver and parks the relay. The second ends the wait.
            let mut has_waited = false;
            let is_open = poll_fn(|context| {
                let mut queue = lock(&self.0);
                let Some(inputs) = &queue.inputs else { return Poll::Ready(false) };
                if core::mem::replace(&mut has_waited, true) {
                    return Poll::Ready(true);
                }
                let receiver = if inputs.is_empty() { None } else { queue.receiver.take() };
                queue.relay = Relay::Waiting(context.waker().clone());
                drop(queue);
                receiver.into_iter().for_each(Waker::wake);
                Poll::Pending
            });
            if !is_open.await {
                return;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Adds an input that must not be lost while the receiver runs.
    pub(crate) fn send(&self, input: T) {
        self.offer(input, usize::MAX);
    }

    /// Ready if an input waits.
    pub(crate) fn poll_ready(&self, context: &Context<'_>) -> Poll<()> {
        let mut queue = lock(&self.0);
        if queue.inputs.as_ref().is_some_and(|inputs| !inputs.is_empty()) {
            return Poll::Ready(());
        }
        queue.receiver = Some(context.waker().clone());
        Poll::Pending
    }

    /// Moves the oldest inputs to `taken`, at most `max`.
    pub(crate) fn take(&self, max: usize, taken: &mut Vec<T>) {
        if let Some(inputs) = &mut lock(&self.0).inputs {
            taken.extend(inputs.drain(..max.min(inputs.len())));
        }
    }

    /// Drops all inputs, also later ones.
    pub(crate) fn close(&self) {
        let inputs = lock(&self.0).inputs.take();
        drop(inputs);
        let relay = core::mem::replace(&mut lock(&self.0).relay, Relay::Absent);
        if let Relay::Waiting(relay) = relay {
            relay.wake();
        }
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

    #[test]
    fn only_relayed_inputs_wait_for_the_relay() {
        let (inputs, context) = (Inputs::default(), &mut Context::from_waker(Waker::noop()));
        let mut relay = std::pin::pin!(inputs.relay());
        let is_asleep = || lock(&inputs.0).receiver.is_some();
        assert!(relay.as_mut().poll(context).is_pending());
        for _ in 0..2 {
            assert!(inputs.poll_ready(context).is_pending());
            assert!(inputs.offer_relayed(0, 9) && is_asleep());
            assert!(relay.as_mut().poll(context).is_pending() && is_asleep(), "it yields first");
            assert!(inputs.offer_relayed(1, 9) && is_asleep());
            assert!(relay.as_mut().poll(context).is_pending() && !is_asleep());
            inputs.take(9, &mut Vec::new());
        }
        assert!(inputs.poll_ready(context).is_pending());
        assert!(inputs.offer_relayed(0, 9) && inputs.offer(1, 9) && !is_asleep());
        inputs.close();
        assert!(relay.as_mut().poll(context).is_ready());
    }
}
