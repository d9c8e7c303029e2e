//! Batching on a stream: queued items are sent as one message.
//!
//! The first item is never delayed to wait for more, so batches only form while the stream is
//! busy. The order is preserved.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::sync::mpsc;
use tokio_stream::Stream;

use quorate_proto::raft::v1::{ForwardRequest, ForwardResponse};
use quorate_replica::calls::forwards::join;

/// A batch with this many bytes accepts no more items.
const BATCH_BYTES_MAX: usize = 1024 * 1024;

/// The overhead of an item in a batch, in bytes.
const ITEM_BYTES: usize = 32;

/// An item that can be merged into a batch.
pub(crate) trait Merge: Unpin {
    /// The approximate size in bytes.
    fn weight(&self) -> usize;
    /// Merges the other item, or returns it if one message cannot contain both.
    fn merge(&mut self, other: Self) -> Option<Self>
    where
        Self: Sized;
}

impl Merge for ForwardRequest {
    fn weight(&self) -> usize {
        let commands: usize = self.proposals.iter().map(|propose| propose.command.len()).sum();
        let items = self.proposals.len() + self.reads.len() + self.renewals.len();
        commands + items * ITEM_BYTES
    }

    fn merge(&mut self, other: Self) -> Option<Self> {
        join(self, other)
    }
}

impl Merge for ForwardResponse {
    fn weight(&self) -> usize {
        // Results of accepted requests are small; a refusal has a message.
        self.answers.len() * ITEM_BYTES * 4
    }

    fn merge(&mut self, other: Self) -> Option<Self> {
        let Self { mut answers } = other;
        self.answers.append(&mut answers);
        None
    }
}

/// A queue as a stream of batches.
#[derive(Debug)]
pub(crate) struct Batches<T> {
    queue: mpsc::Receiver<T>,
    held: Option<T>,
}

impl<T> Batches<T> {
    pub(crate) const fn new(queue: mpsc::Receiver<T>) -> Self {
        Self { queue, held: None }
    }
}

impl<T: Merge> Stream for Batches<T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        let mut batch = match self.held.take() {
            Some(held) => held,
            None => match ready!(self.queue.poll_recv(cx)) {
                Some(item) => item,
                None => return Poll::Ready(None),
            },
        };
        while batch.weight() < BATCH_BYTES_MAX
            && let Ok(item) = self.queue.try_recv()
        {
            self.held = batch.merge(item);
            if self.held.is_some() {
                break;
            }
        }
        Poll::Ready(Some(batch))
    }
}

#[cfg(test)]
mod tests {
    use tokio_stream::StreamExt as _;

    use super::*;
    use quorate_proto::raft::v1::forward_request::{Propose, ReadIndex, Space};

    fn propose(sequence: u64, bytes: usize) -> ForwardRequest {
        let command = vec![0; bytes].into();
        let proposals = vec![Propose { sequence, command, expected_term: 1 }];
        ForwardRequest { proposals, ..Default::default() }
    }

    fn read(sequence: u64) -> ForwardRequest {
        ForwardRequest { reads: vec![ReadIndex { sequence, term: 1 }], ..Default::default() }
    }

    fn transfer(sequence: u64) -> ForwardRequest {
        ForwardRequest { transfer_target: 2, transfer_sequence: sequence, ..Default::default() }
    }

    async fn batches(requests: Vec<ForwardRequest>) -> Vec<ForwardRequest> {
        let (sender, queue) = mpsc::channel(requests.len());
        for request in requests {
            sender.try_send(request).unwrap();
        }
        drop(sender);
        Batches::new(queue).collect().await
    }

    #[tokio::test]
    async fn what_waits_goes_out_as_one_message_in_order() {
        let out = batches(vec![propose(1, 9), read(2), propose(3, 9), transfer(4)]).await;
        assert_eq!(out.len(), 1);
        let sequences: Vec<_> = out[0].proposals.iter().map(|propose| propose.sequence).collect();
        assert_eq!(sequences, [1, 3]);
        assert_eq!(out[0].reads, [ReadIndex { sequence: 2, term: 1 }]);
        assert_eq!((out[0].transfer_target, out[0].transfer_sequence), (2, 4));
    }

    #[tokio::test]
    async fn a_batch_keeps_the_latest_report_of_disk_space() {
        let space = |needed_bytes| {
            let space = Some(Space { needed_bytes, ..Space::default() });
            ForwardRequest { space, ..ForwardRequest::default() }
        };
        let out = batches(vec![propose(1, 9), space(9), read(2), space(8), read(3)]).await;
        assert_eq!(out.len(), 1);
        assert_eq!(out[0].space.map(|space| space.needed_bytes), Some(8));
    }

    #[tokio::test]
    async fn a_batch_is_bounded_in_bytes() {
        let out = batches((0..5).map(|n| propose(n, BATCH_BYTES_MAX / 2)).collect()).await;
        assert_eq!(out.iter().map(|batch| batch.proposals.len()).collect::<Vec<_>>(), [2, 2, 1]);
    }

    #[tokio::test]
    async fn two_transfers_are_never_made_one() {
        let out = batches(vec![transfer(1), read(2), transfer(3), read(4)]).await;
        let sequences: Vec<_> = out.iter().map(|batch| batch.transfer_sequence).collect();
        assert_eq!(sequences, [1, 3]);
        assert_eq!((out[0].reads.len(), out[1].reads.len()), (1, 1));
    }
}
