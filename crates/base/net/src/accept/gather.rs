//! One write for many responses.
//!
//! h2 flushes as soon as its task runs, and tokio runs that task directly after the one that has
//! answered a call. So each response would cost a system call here and a wake-up at the client.
//! This buffer holds small writes while the other ready tasks run, and never waits for a timer.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::AsyncWrite;

/// A connection in plaintext or with TLS.
pub(crate) type Writer<'a> = Pin<&'a mut (dyn AsyncWrite + Unpin)>;

/// The most bytes that are held.
const BYTES_MAX: usize = 32 << 10;

/// A larger write bypasses the buffer.
const SMALL_WRITE_BYTES_MAX: usize = BYTES_MAX / 4;

/// The most turns of the connection's task for which bytes are held.
const TURNS_MAX: u8 = 3;

/// Bytes that were accepted and are not written yet. It suits a writer that flushes in each of its
/// turns, as h2 does: a flush that follows new bytes only asks for another turn.
#[derive(Debug, Default)]
pub(crate) struct Gather {
    bytes: Vec<u8>,
    written: usize,
    /// Whether bytes were added since the last flush.
    has_grown: bool,
    turns: u8,
}

impl Gather {
    /// Records that the task has read all that has arrived, which it does once in a turn.
    pub(crate) fn count_turn(&mut self) {
        self.turns = self.turns.saturating_add(u8::from(!self.bytes.is_empty()));
    }

    pub(crate) fn poll_write(
        &mut self,
        mut io: Writer<'_>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let len = parts.iter().map(|part| part.len()).sum();
        if len > SMALL_WRITE_BYTES_MAX || self.bytes.len() + len > BYTES_MAX {
            ready!(self.poll_drain(io.as_mut(), context))?;
        }
        if len > SMALL_WRITE_BYTES_MAX {
            return io.poll_write_vectored(context, parts);
        }
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
        self.has_grown = true;
        Poll::Ready(Ok(len))
    }

    pub(crate) fn poll_flush(
        &mut self,
        mut io: Writer<'_>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if core::mem::take(&mut self.has_grown) && self.turns < TURNS_MAX {
            // A task that wakes itself goes to the end of the queue.
            context.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_drain(io.as_mut(), context))?;
        io.poll_flush(context)
    }

    /// Writes all bytes that are held.
    pub(crate) fn poll_drain(
        &mut self,
        mut io: Writer<'_>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while self.written < self.bytes.len() {
            match ready!(io.as_mut().poll_write(context, &self.bytes[self.written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.written += count,
            }
        }
        // An idle connection keeps no memory.
        *self = Self::default();
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    /// Writes and flushes, and returns how many bytes have reached the connection.
    fn answer(gather: &mut Gather, sent: &mut Vec<u8>, bytes: &[u8]) -> usize {
        let context = &mut Context::from_waker(Waker::noop());
        if !bytes.is_empty() {
            assert!(gather.poll_write(Pin::new(sent), context, &[IoSlice::new(bytes)]).is_ready());
        }
        assert!(gather.poll_flush(Pin::new(sent), context).is_ready());
        sent.len()
    }

    #[test]
    fn answers_are_written_together_once_no_more_follow() {
        let (mut gather, mut sent) = (Gather::default(), Vec::new());
        assert_eq!(
            [&b"a"[..], b"b", b""].map(|bytes| answer(&mut gather, &mut sent, bytes)),
            [0, 0, 2]
        );
        answer(&mut gather, &mut sent, b"c");
        answer(&mut gather, &mut sent, &[b'd'; BYTES_MAX]);
        assert!(
            sent.starts_with(b"abcd") && sent.len() == 3 + BYTES_MAX,
            "a large one is not held"
        );
    }

    #[test]
    fn a_steady_trickle_is_held_only_for_a_few_turns() {
        let (mut gather, mut sent) = (Gather::default(), Vec::new());
        let turns = [(); 4].map(|()| {
            gather.count_turn();
            answer(&mut gather, &mut sent, b"a")
        });
        assert_eq!(turns, [0, 0, 0, 4]);
    }
}
