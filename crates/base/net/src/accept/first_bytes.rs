//! A time limit for the first bytes of a connection.
//!
//! HTTP/2's keep-alive probes begin only after the client's preface; without this limit, a silent
//! connection could stay open indefinitely. Every other protocol limits the time of a request that
//! has begun, and its first request may be shorter than that preface.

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

/// The start of the preface of HTTP/2, with which no request of another protocol begins.
pub(super) const H2_METHOD: [u8; 3] = *b"PRI";

/// Monitors the first bytes of a connection.
#[derive(Debug)]
pub(super) struct FirstBytes {
    seen: usize,
    may_be_http2: bool,
    deadline: Pin<Box<Sleep>>,
    from: SocketAddr,
    plain: bool,
    shared: Arc<ListenerShared>,
}

impl FirstBytes {
    pub(super) fn new(shared: &Arc<ListenerShared>, from: SocketAddr, plain: bool) -> Box<Self> {
        let deadline = Box::pin(tokio::time::sleep_until(shared.deadline()));
        let shared = Arc::clone(shared);
        Box::new(Self { seen: 0, may_be_http2: true, deadline, from, plain, shared })
    }

    /// Processes received bytes; none means the end of the stream. Returns whether the time limit
    /// no longer applies.
    pub(super) fn read(&mut self, bytes: &[u8]) -> bool {
        if self.plain && self.seen == 0 && bytes.first() == Some(&TLS_HANDSHAKE) {
            self.shared.refuse(self.from, Fault::Tls, "");
        }
        let expected = H2_METHOD.iter().skip(self.seen);
        self.may_be_http2 &= expected.zip(bytes).all(|(expected, byte)| expected == byte);
        self.seen += bytes.len();
        let needed = if self.may_be_http2 { PREFACE_BYTES } else { H2_METHOD.len() };
        bytes.is_empty() || self.seen >= needed
    }

    /// Called when no data is available. Returns an error once the time limit has passed.
    pub(super) fn poll_timeout(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        self.deadline.as_mut().poll(context).map(|()| {
            self.shared.refuse(self.from, Fault::TooSlow, "");
            io::Error::from(io::ErrorKind::TimedOut)
        })
    }
}
