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
pub(crate) struct Heard {
    first: Arc<Mutex<Vec<u8>>>,
    /// Cancelled when the first bytes arrive.
    spoken: CancellationToken,
    clock: Clock,
    /// The time of the last read, in nanoseconds of the clock.
    last: Arc<AtomicU64>,
    /// The send time of the first call after which nothing was read.
    asked: Arc<AtomicU64>,
}

impl Heard {
    /// Wraps a stream of bytes in order to record what is read.
    pub(crate) fn listen<T: AsyncRead>(
        &self,
        io: T,
    ) -> InspectReader<T, impl FnMut(&[u8]) + Send + use<T>> {
        let heard = self.clone();
        let mut is_whole = false;
        InspectReader::new(io, move |said| {
            if !said.is_empty() {
                heard.last.store(heard.clock.now().as_nanos(), Relaxed);
                is_whole = is_whole || heard.keep(said);
            }
        })
    }

    /// Records bytes. Returns whether enough are kept.
    fn keep(&self, said: &[u8]) -> bool {
        let mut first = self.lock();
        let available = HEARD_BYTES_MAX - first.len();
        first.extend_from_slice(&said[..said.len().min(available)]);
        self.spoken.cancel();
        first.len() == HEARD_BYTES_MAX
    }

    /// Resolves when the first bytes have arrived.
    pub(crate) async fn spoken(&self) {
        self.spoken.cancelled().await;
    }

    /// Records that a call is sent.
    pub(crate) fn asked(&self) {
        if self.unanswered_for().is_none() {
            self.asked.store(self.clock.now().as_nanos(), Relaxed);
        }
    }

    /// How long the other side has sent nothing since a call was sent; `None` if it has.
    pub(crate) fn unanswered_for(&self) -> Option<Duration> {
        let asked = self.asked.load(Relaxed);
        let is_open = asked > self.last.load(Relaxed);
        is_open.then(|| self.clock.now().since(Instant::from_nanos(asked)))
    }

    /// How long the other side has sent nothing.
    pub(crate) fn quiet_for(&self) -> Duration {
        self.clock.now().since(Instant::from_nanos(self.last.load(Relaxed)))
    }

    fn lock(&self) -> MutexGuard<'_, Vec<u8>> {
        self.first.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The reason in a GOAWAY among the first frames.
    pub(crate) fn farewell(&self) -> Option<h2::Reason> {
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
        assert_eq!(heard.farewell(), None);
        heard.lock().extend_from_slice(&settings);
        assert_eq!(heard.farewell(), None);
        heard.lock().extend_from_slice(&goaway);
        assert_eq!(heard.farewell(), Some(h2::Reason::INADEQUATE_SECURITY));
        let last = heard.lock().len() - 1;
        heard.lock()[last] = 0;
        assert_eq!(heard.farewell(), None, "it only ended");
        heard.lock().truncate(20);
        assert_eq!(heard.farewell(), None, "half a frame");
    }
}
