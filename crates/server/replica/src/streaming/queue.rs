//! The queue between a stream's task and its reader: a few responses, with a limit on the memory of
//! those that were read from the state.
//!
//! Responses from the feed share their memory with it and are not counted. Data read from the state
//! belongs to one stream, so thousands of stalled readers would add up.

use tokio::sync::mpsc::{self, error::SendError};

use quorate_net::{Permit, Share};

/// The approximate size of a response that was read from the state, in bytes.
pub(super) const READ_BYTES: usize = 512 << 10;

/// A response, and the memory that is reserved for it until it is taken.
pub(super) type Queued<R> = (R, Option<Permit>);

/// The sending end, for a stream's task.
#[derive(Debug)]
pub struct Queue<R> {
    sender: mpsc::Sender<Queued<R>>,
    pub(super) memory: Option<Share>,
}

impl<R> Clone for Queue<R> {
    fn clone(&self) -> Self {
        Self { sender: self.sender.clone(), memory: self.memory.clone() }
    }
}

/// A slot in the queue.
#[derive(Debug)]
pub struct Slot<'a, R> {
    slot: mpsc::Permit<'a, Queued<R>>,
    /// The memory that is reserved until the reader takes the response.
    pub(super) memory: Option<Permit>,
}

impl<R> Queue<R> {
    /// Creates a queue for `length` responses, with its receiver. Data read from the state is
    /// counted against `memory`, if it is set.
    pub fn new(length: usize, memory: Option<Share>) -> (Self, mpsc::Receiver<Queued<R>>) {
        let (sender, receiver) = mpsc::channel(length);
        (Self { sender, memory }, receiver)
    }

    /// Waits until the reader has left.
    pub async fn closed(&self) {
        self.sender.closed().await;
    }

    /// Waits until the stream has waited too long for memory, although its reader has taken all.
    pub(super) async fn starved(&self) {
        let Some(memory) = &self.memory else { return core::future::pending().await };
        loop {
            memory.starved().await;
            // The producer has reserved one slot.
            if self.sender.capacity() + 1 >= self.sender.max_capacity() {
                return;
            }
        }
    }

    /// Waits for a slot.
    ///
    /// # Errors
    /// If the reader has left.
    pub async fn reserve(&self) -> Result<Slot<'_, R>, SendError<()>> {
        Ok(Slot { slot: self.sender.reserve().await?, memory: None })
    }

    /// Waits for a slot and for the memory of a response that is read from the state.
    ///
    /// # Errors
    /// If the reader has left.
    pub async fn reserve_read(&self) -> Result<Slot<'_, R>, SendError<()>> {
        let slot = self.sender.reserve().await?;
        let memory = match &self.memory {
            Some(memory) => Some(memory.wait(READ_BYTES).await),
            None => None,
        };
        Ok(Slot { slot, memory })
    }

    /// Counts the real size of a slot's response in place of the estimate, even above the limit.
    #[must_use]
    pub fn resize<'a>(&self, slot: Slot<'a, R>, bytes: usize) -> Slot<'a, R> {
        Slot { memory: self.memory.as_ref().map(|memory| memory.count(bytes)), ..slot }
    }

    /// Adds a response once there is a free slot.
    ///
    /// # Errors
    /// If the reader has left.
    pub async fn send(&self, response: R) -> Result<(), SendError<()>> {
        self.reserve().await?.send(response);
        Ok(())
    }
}

impl<R> Slot<'_, R> {
    /// Fills the slot.
    pub fn send(self, response: R) {
        self.slot.send((response, self.memory));
    }
}

#[cfg(test)]
mod tests {
    use core::{
        pin::pin,
        task::{Context, Waker},
    };

    use super::*;
    use quorate_net::{Budget, Caller, Resource};

    #[tokio::test(start_paused = true)]
    async fn stalled_readers_hold_a_bounded_part_of_the_state() {
        let quota = Budget::new(Resource::Queued, 16 * READ_BYTES);
        let caller = Caller::default();
        let stream = || Queue::<u64>::new(2, Some(quota.of(Some(&caller))));
        let (streams, mut readers): (Vec<_>, Vec<_>) = (0..4).map(|_| stream()).unzip();
        for stream in &streams {
            stream.reserve_read().await.expect("it has a reader").send(1);
        }
        streams[1].reserve().await.expect("what is live needs none").send(2);
        assert_eq!(quota.taken(), 4 * READ_BYTES);
        {
            let mut next = pin!(streams[0].reserve_read());
            assert!(next.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            // A reader takes a response from another stream of the connection.
            drop(readers[1].recv().await);
            next.await.expect("it has a reader").send(3);
        }
        drop((streams, readers));
        assert_eq!(quota.taken(), 0);
    }
}
