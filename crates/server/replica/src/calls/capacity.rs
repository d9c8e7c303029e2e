//! The common limit of a node's put streams for bytes in flight.
//!
//! Each stream has its own window, but the number of streams is not limited. Without a common limit
//! they could keep every state machine of the cluster seconds behind. A reservation ends when its
//! puts are applied, whether or not the client reads the acknowledgements.

use std::sync::Arc;

use tokio::sync::watch;

/// The most bytes of streamed puts that a node has in flight.
pub(crate) const PUT_STREAM_BYTES_MAX: usize = 8 << 20;

/// How many bytes are in flight.
#[derive(Clone, Debug, Default)]
pub(crate) struct Capacity(Arc<watch::Sender<usize>>);

impl Capacity {
    /// Reserves `bytes` if they fit. Any number fits while nothing else is in flight.
    pub(crate) fn reserve(&self, bytes: usize) -> Option<Reserved> {
        let mut fits = false;
        self.0.send_if_modified(|in_flight| {
            fits = *in_flight == 0 || *in_flight + bytes <= PUT_STREAM_BYTES_MAX;
            *in_flight += if fits { bytes } else { 0 };
            // A reservation frees nothing, so no waiter is woken.
            false
        });
        fits.then(|| Reserved { capacity: self.clone(), bytes })
    }

    /// Waits until half of the capacity is free.
    pub(crate) async fn freed(&self) {
        let mut in_flight = self.0.subscribe();
        // The sender exists as long as `self`.
        let _ = in_flight.wait_for(|in_flight| *in_flight <= PUT_STREAM_BYTES_MAX / 2).await;
    }
}

/// Reserved bytes, which are free again when this is dropped.
#[derive(Debug)]
pub struct Reserved {
    capacity: Capacity,
    bytes: usize,
}

impl Drop for Reserved {
    fn drop(&mut self) {
        self.capacity.0.send_if_modified(|in_flight| {
            assert!(*in_flight >= self.bytes, "only reserved bytes are released");
            *in_flight -= self.bytes;
            *in_flight <= PUT_STREAM_BYTES_MAX / 2
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_streams_have_in_flight_is_bounded_together() {
        let capacity = Capacity::default();
        let quarter = PUT_STREAM_BYTES_MAX / 4;
        let mut reserved: Vec<Reserved> =
            std::iter::from_fn(|| capacity.reserve(quarter)).collect();
        assert_eq!(reserved.len(), 4);
        let waiting = tokio::spawn({
            let capacity = capacity.clone();
            async move { capacity.freed().await }
        });
        reserved.truncate(3);
        assert!(capacity.reserve(quarter + 1).is_none());
        reserved.truncate(2);
        waiting.await.unwrap();
        reserved.clear();
        assert!(capacity.reserve(PUT_STREAM_BYTES_MAX * 2).is_some(), "a large one passes alone");
    }
}
