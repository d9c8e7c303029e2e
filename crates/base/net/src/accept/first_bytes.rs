//! A time limit for the first bytes of a connection.
//!
//! HTTP/2's keep-alive probes begin only after the client's preface; without this limit, a silent
//! connection could stay open indefinitely. Afterwards it costs nothing.

use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use tokio::time::Sleep;

use super::{authority::PREFACE_BYTES, listener::ListenerShared};
use crate::Fault;

/// The first byte of a TLS handshake record.
pub(super) const TLS_HANDSHAKE: u8 = 0x16;

/// Monitors the first bytes of a connection.
#[derive(Debug)]
pub(super) struct FirstBytes {
    seen: usize,
    deadline: Pin<Box<Sleep>>,
    from: SocketAddr,
    plain: bool,
    shared: Arc<ListenerShared>,
}

impl FirstBytes {
    pub(super) fn new(shared: &Arc<ListenerShared>, from: SocketAddr, plain: bool) -> Box<Self> {
        let deadline = Box::pin(tokio::time::sleep_until(shared.deadline()));
        Box::new(Self { seen: 0, deadline, from, plain, shared: Arc::clone(shared) })
    }

    /// Processes received bytes; none means the end of the stream. Returns whether the preface is
    /// complete.
    pub(super) fn read(&mut self, bytes: &[u8]) -> bool {
        if self.plain && self.seen == 0 && bytes.first() == Some(&TLS_HANDSHAKE) {
            self.shared.refuse(self.from, Fault::Tls, "");
        }
        self.seen += bytes.len();
        bytes.is_empty() || self.seen >= PREFACE_BYTES
    }

    /// Called when no data is available. Returns an error once the time limit has passed.
    pub(super) fn poll_timeout(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        self.deadline.as_mut().poll(context).map(|()| {
            self.shared.refuse(self.from, Fault::TooSlow, "");
            io::Error::from(io::ErrorKind::TimedOut)
        })
    }
}
