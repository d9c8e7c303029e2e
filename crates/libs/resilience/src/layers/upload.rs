//! Finds out from its body whether a request is a stream, so that no user has to list such methods.
//!
//! A unary request is one message and then its end. A request is a stream if a second message
//! begins, or if its sender pauses between messages or stalls within the first. The body passes unchanged.

use std::{
    future::pending,
    mem,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, Ordering::SeqCst},
    },
    task::{Context, Poll},
};

use bytes::Bytes;
use http::Request;
use http_body::{Body as HttpBody, Frame, SizeHint};
use tokio::{
    sync::Notify,
    time::{Duration, sleep},
};
use tonic::{Status, body::Body};

/// A longer pause makes a request a stream. The headers, the message and the end of a unary
/// request are separate frames, which may arrive with a small delay.
const PAUSE: Duration = Duration::from_millis(20);

/// So does a first message that takes longer. Otherwise a few bytes could hold all permits of a server.
const STALL: Duration = Duration::from_secs(1);

/// The length of the prefix of a message: a flag, and the length in four bytes.
const PREFIX_BYTES: u8 = 5;

const FIRST_MESSAGE: u8 = 0;
const PAUSED: u8 = 1;
const INCOMPLETE: u8 = 2;
const MORE_MESSAGES: u8 = 3;
const ENDED: u8 = 4;

/// The progress of a request's body; `None` for an empty one.
#[derive(Debug)]
pub(super) struct Upload(Option<Arc<Progress>>);

#[derive(Debug, Default)]
struct Progress {
    phase: AtomicU8,
    /// Whether the end must wake a task. That of a unary request need not.
    wants_end: AtomicBool,
    changed: Notify,
}

impl Progress {
    fn set(&self, phase: u8) {
        let has_changed = self.phase.swap(phase, SeqCst) != phase;
        if has_changed && (phase != ENDED || self.wants_end.load(SeqCst)) {
            self.changed.notify_waiters();
        }
    }

    async fn wait_for(&self, wanted: impl Fn(u8) -> bool) -> u8 {
        loop {
            let changed = pin!(self.changed.notified());
            match self.phase.load(SeqCst) {
                phase if wanted(phase) => return phase,
                _ => changed.await,
            }
        }
    }
}

impl Upload {
    /// Follows the body of a request while others read it.
    pub(super) fn of(request: &mut Request<Body>) -> Self {
        if request.body().is_end_stream() {
            return Self(None);
        }
        let progress = Arc::<Progress>::default();
        let body = mem::take(request.body_mut());
        let followed = Followed { body, progress: Arc::clone(&progress), prefix: 0, left: 0 };
        *request.body_mut() = Body::new(followed);
        Self(Some(progress))
    }

    /// Resolves if the request is a stream that has not ended.
    pub(super) async fn is_stream(&self) {
        let Some(progress) = &self.0 else { return pending().await };
        loop {
            match progress.wait_for(|phase| phase != FIRST_MESSAGE).await {
                ENDED => return pending().await,
                PAUSED => Box::pin(sleep(PAUSE)).await,
                INCOMPLETE => {
                    let is_whole =
                        progress.wait_for(|phase| phase >= MORE_MESSAGES || phase == PAUSED);
                    if Box::pin(tokio::time::timeout(STALL, is_whole)).await.is_err()
                        && progress.phase.load(SeqCst) == INCOMPLETE
                    {
                        return;
                    }
                    continue;
                }
                _ => return,
            }
            if matches!(progress.phase.load(SeqCst), PAUSED | MORE_MESSAGES) {
                return;
            }
        }
    }

    /// Resolves when the body was read to its end, or dropped.
    pub(super) async fn ended(&self) {
        if let Some(progress) = &self.0 {
            progress.wants_end.store(true, SeqCst);
            progress.wait_for(|phase| phase == ENDED).await;
        }
    }
}

/// A body that reports its progress.
struct Followed {
    body: Body,
    progress: Arc<Progress>,
    /// How many bytes of the first message's prefix have passed.
    prefix: u8,
    /// The bytes of the first message that are still to come.
    left: u64,
}

impl Followed {
    fn read(&mut self, mut data: &[u8]) {
        while let Some((byte, rest)) = data.split_first()
            && self.prefix < PREFIX_BYTES
        {
            self.left = if self.prefix == 0 { 0 } else { self.left << 8 | u64::from(*byte) };
            self.prefix += 1;
            data = rest;
        }
        match self.left.checked_sub(data.len() as u64) {
            Some(left) => {
                self.left = left;
                self.progress.set(FIRST_MESSAGE);
            }
            None => self.progress.set(MORE_MESSAGES),
        }
    }

    const fn is_between_messages(&self) -> bool {
        self.prefix == 0 || (self.prefix == PREFIX_BYTES && self.left == 0)
    }
}

impl HttpBody for Followed {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        let is_open = self.progress.phase.load(SeqCst) < MORE_MESSAGES;
        match &polled {
            Poll::Pending if is_open && self.is_between_messages() => self.progress.set(PAUSED),
            Poll::Pending if is_open => self.progress.set(INCOMPLETE),
            Poll::Pending => {}
            Poll::Ready(Some(Ok(frame))) if !self.body.is_end_stream() => {
                if let Some(data) = frame.data_ref()
                    && is_open
                {
                    self.read(data);
                }
            }
            Poll::Ready(_) => self.progress.set(ENDED),
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Followed {
    fn drop(&mut self) {
        self.progress.set(ENDED);
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, StreamBody};
    use tokio::time::timeout;
    use tokio_stream::StreamExt as _;

    use super::*;

    /// Whether a request that sends these frames, and then ends or pauses, is a stream.
    async fn is_stream(frames: &[&'static [u8]], ends: bool) -> bool {
        let frames = frames.iter().map(|data| Ok(Frame::data(Bytes::from_static(data))));
        let frames = tokio_stream::iter(Vec::<Result<_, Status>>::from_iter(frames));
        let body = if ends {
            Body::new(StreamBody::new(frames))
        } else {
            Body::new(StreamBody::new(frames.chain(tokio_stream::pending())))
        };
        let mut request = Request::new(body);
        let upload = Upload::of(&mut request);
        tokio::spawn(request.into_body().collect());
        timeout(Duration::from_secs(60), upload.is_stream()).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_is_a_stream_after_a_pause_between_messages_or_with_a_second_one() {
        assert!(!is_stream(&[b"\0\0\0\0\x02ab"], true).await);
        assert!(is_stream(&[b"\0\0", b"\0\0\x02a"], false).await, "it has stalled");
        assert!(is_stream(&[b"\0\0\0"], false).await);
        assert!(is_stream(&[], false).await);
        assert!(is_stream(&[b"\x01\0", b"\0\0\x02a", b"b"], false).await);
        assert!(is_stream(&[b"\0\0\0\0\x02ab\0\0"], false).await);
    }
}
