//! A channel between two tasks whose capacity is a number of bytes. It works on any runtime.

use core::{
    future::poll_fn,
    pin::{Pin, pin},
    task::{Context, Poll, Waker},
};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_core::Stream;

use crate::weigh::{Weigh, size};

/// The recommended capacity: 64 events of 1 KiB. In the measurements of `benches/tuning`, a channel has
/// nearly its best throughput from 64 messages on, and further capacity mostly adds waiting time.
pub const BUFFER_BYTES: usize = 64 << 10;

#[derive(Debug)]
struct Buffer<T> {
    items: VecDeque<(T, usize)>,
    bytes: usize,
    capacity: usize,
    closed: bool,
    /// Whether a panic dropped one half.
    panicked: bool,
    sender: Option<Waker>,
    receiver: Option<Waker>,
}

#[derive(Debug)]
struct Half<T>(Arc<Mutex<Buffer<T>>>);

impl<T> Half<T> {
    fn lock(&self) -> MutexGuard<'_, Buffer<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Drop for Half<T> {
    fn drop(&mut self) {
        let mut buffer = self.lock();
        buffer.closed = true;
        buffer.panicked |= std::thread::panicking();
        let wakers = [buffer.sender.take(), buffer.receiver.take()];
        drop(buffer);
        wakers.into_iter().flatten().for_each(Waker::wake);
    }
}

/// The receiver was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the receiver was dropped")]
pub struct Closed;

/// The sending half of a [`channel`].
#[derive(Debug)]
pub struct Sender<T> {
    half: Half<T>,
    item_bytes: fn(&T) -> usize,
}

/// The receiving half of a [`channel`]: a stream that ends when it is empty and the sender is dropped.
///
/// # Panics
/// Instead of ending, if a panic dropped the sender. An end would close all windows, and pass their
/// incomplete results as final.
#[derive(Debug)]
pub struct Receiver<T>(Half<T>);

/// A channel that accepts items until it holds `capacity` bytes; see [`BUFFER_BYTES`]. The last item may
/// exceed the capacity, so items of any size pass. With 0 it holds one item, and with `usize::MAX` all.
pub fn channel<T: Weigh>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    let buffer = Arc::new(Mutex::new(Buffer {
        items: VecDeque::new(),
        bytes: 0,
        capacity: capacity.max(1),
        closed: false,
        panicked: false,
        sender: None,
        receiver: None,
    }));
    let item_bytes = |item: &T| size::<(T, usize)>() + item.heap_bytes();
    (Sender { half: Half(buffer.clone()), item_bytes }, Receiver(Half(buffer)))
}

impl<T> Sender<T> {
    /// Waits for capacity, and adds an item. If the future is dropped, the item is not sent.
    ///
    /// # Errors
    /// If the receiver was dropped.
    pub async fn send(&mut self, item: T) -> Result<(), Closed> {
        let mut item = Some(item);
        poll_fn(|context| self.poll_send(&mut item, context)).await
    }

    /// Sends all items of a stream, and reads it only as fast as the receiver does.
    ///
    /// # Errors
    /// If the receiver was dropped, even while the stream has no item.
    pub async fn send_all(mut self, items: impl Stream<Item = T>) -> Result<(), Closed> {
        let mut items = pin!(items);
        loop {
            let next = poll_fn(|context| {
                if let Poll::Ready(next) = items.as_mut().poll_next(context) {
                    return Poll::Ready(Ok(next));
                }
                let mut buffer = self.half.lock();
                buffer.sender = Some(context.waker().clone());
                if buffer.closed { Poll::Ready(Err(Closed)) } else { Poll::Pending }
            });
            let Some(item) = next.await? else { return Ok(()) };
            self.send(item).await?;
        }
    }

    /// Takes the item, if there is one, unless the channel is full or closed.
    pub(crate) fn poll_send(
        &mut self,
        item: &mut Option<T>,
        context: &Context<'_>,
    ) -> Poll<Result<(), Closed>> {
        let Some(bytes) = item.as_ref().map(self.item_bytes) else { return Poll::Ready(Ok(())) };
        let mut buffer = self.half.lock();
        if buffer.closed {
            return Poll::Ready(Err(Closed));
        }
        if buffer.bytes >= buffer.capacity {
            buffer.sender = Some(context.waker().clone());
            return Poll::Pending;
        }
        buffer.bytes += bytes;
        buffer.items.extend(item.take().map(|item| (item, bytes)));
        let receiver = buffer.receiver.take();
        drop(buffer);
        receiver.into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(()))
    }
}

impl<T> Receiver<T> {
    /// The bytes of the items that wait.
    pub fn buffered_bytes(&self) -> usize {
        self.0.lock().bytes
    }
}

impl<T> Stream for Receiver<T> {
    type Item = T;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        let mut buffer = self.0.lock();
        let Some((item, bytes)) = buffer.items.pop_front() else {
            assert!(!buffer.panicked, "the task that sends to this channel panicked");
            buffer.receiver = Some(context.waker().clone());
            return if buffer.closed { Poll::Ready(None) } else { Poll::Pending };
        };
        buffer.bytes -= bytes;
        // Waking costs more than an item, so the sender sleeps until it can send many.
        let sender = if buffer.bytes <= buffer.capacity / 2 { buffer.sender.take() } else { None };
        drop(buffer);
        sender.into_iter().for_each(Waker::wake);
        Poll::Ready(Some(item))
    }
}
