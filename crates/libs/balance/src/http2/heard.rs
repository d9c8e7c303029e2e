//! Records the first bytes that the other side of a connection sent, and when it sent the last
//! ones.

use std::sync::{
    Arc, Mutex, MutexGuard, PoisonError,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use tokio::io::AsyncRead;
use tokio_util::{io::InspectReader, sync::CancellationToken};

use quorate_runtime::Clock;
use quorate_types::{Duration, Instant};

/// How many of the first bytes are kept.
const HEARD_BYTES_MAX: usize = 256;

/// The length of a frame's header (RFC 9113, section 4.1).
const FRAME_HEADER_BYTES: usize = 9;

/// The type of a GOAWAY frame (RFC 9113, section 6.8).
const GOAWAY: u8 = 7;

/// The first bytes from the other side, and the time of the last ones. If a connection without
/// calls ends, h2 does not report the reason; a node that requires TLS sends it immediately.
#[derive(Clone, Default)]
pub(super) struct Heard {
    first: Arc<Mutex<Vec<u8>>>,
    /// Cancelled when the first bytes arrive.
    has_read: CancellationToken,
    clock: Clock,
    /// The time of the last read, in nanoseconds of the clock.
    last: Arc<AtomicU64>,
    /// The send time of the first call after which nothing was read.
    unanswered_since: Arc<AtomicU64>,
}

impl Heard {
    /// Wraps a stream of bytes in order to record what is read.
    pub(super) fn listen<T: AsyncRead>(
        &self,
        io: T,
    ) -> InspectReader<T, impl FnMut(&[u8]) + Send + use<T>> {
        let heard = self.clone();
        let mut has_enough = false;
        InspectReader::new(io, move |bytes| {
            if !bytes.is_empty() {
                heard.last.store(heard.clock.now().as_nanos(), Relaxed);
                has_enough = has_enough || heard.keep(bytes);
            }
        })
    }

    /// Records bytes. Returns whether enough are kept.
    fn keep(&self, bytes: &[u8]) -> bool {
        let mut first = self.lock();
        let available = HEARD_BYTES_MAX - first.len();
        first.extend_from_slice(&bytes[..bytes.len().min(available)]);
        self.has_read.cancel();
        first.len() == HEARD_BYTES_MAX
    }

    /// Resolves when the first bytes have arrived.
    pub(super) async fn first_bytes(&self) {
        self.has_read.cancelled().await;
    }

    /// Records that a call is sent.
    pub(super) fn record_call(&self) {
        if self.unanswered_for().is_none() {
            self.unanswered_since.store(self.clock.now().as_nanos(), Relaxed);
        }
    }

    /// How long the other side has sent nothing since a call was sent; `None` if it has.
    pub(super) fn unanswered_for(&self) -> Option<Duration> {
        let unanswered_since = self.unanswered_since.load(Relaxed);
        let is_open = unanswered_since > self.last.load(Relaxed);
        is_open.then(|| self.clock.now().since(Instant::from_nanos(unanswered_since)))
    }

    /// How long the other side has sent nothing.
    pub(super) fn quiet_for(&self) -> Duration {
        self.clock.now().since(Instant::from_nanos(self.last.load(Relaxed)))
    }

    fn lock(&self) -> MutexGuard<'_, Vec<u8>> {
        self.first.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The reason in a GOAWAY among the first frames.
    pub(super) fn goaway_reason(&self) -> Option<h2::Reason> {
        let heard = self.lock();
        let mut rest = heard.as_slice();
        while let [one, two, three, kind, ..] = *rest {
            let length = u32::from_be_bytes([0, one, two, three]) as usize;
            let payload = rest.get(FRAME_HEADER_BYTES..)?;
            if kind == GOAWAY {
                let code = payload.get(4..8)?.try_into().ok()?;
                let reason = h2::Reason::from(u32::from_be_bytes(code));
                return (reason != h2::Reason::NO_ERROR).then_some(reason);
            }
            rest = payload.get(length..)?;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_farewell_is_found_behind_other_frames() {
        let settings = [0, 0, 6, 4, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 100];
        let goaway = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 12];
        let heard = Heard::default();
        assert_eq!(heard.goaway_reason(), None);
        heard.lock().extend_from_slice(&settings);
        assert_eq!(heard.goaway_reason(), None);
        heard.lock().extend_from_slice(&goaway);
        assert_eq!(heard.goaway_reason(), Some(h2::Reason::INADEQUATE_SECURITY));
        let last = heard.lock().len() - 1;
        heard.lock()[last] = 0;
        assert_eq!(heard.goaway_reason(), None, "it only ended");
        heard.lock().truncate(20);
        assert_eq!(heard.goaway_reason(), None, "half a frame");
    }
}
