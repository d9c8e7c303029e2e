//! A connection's slot in its pool, from its first packet to its end. It counts the buffers that
//! belong to the connection and not to a call, and reports each change to the pool.

use std::{
    io,
    net::SocketAddr,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use tokio::{sync::OwnedSemaphorePermit, task::coop};

use super::{authority::FRAME_HEAD_BYTES, listener::ListenOptions, pool::Audience, pool::Pool};
use crate::{Caller, Permit, caller::Class};

/// The memory of an idle connection: its task, and its buffers for reading and writing.
const CONNECTION_BYTES: usize = 32 << 10;

/// What TLS adds to that.
const TLS_BYTES: usize = 24 << 10;

/// What waits above the socket while it accepts no bytes, and what TLS adds to that.
const BLOCKED_BYTES: usize = 48 << 10;
const TLS_BLOCKED_BYTES: usize = 64 << 10;

/// The most bytes that a connection in a budget reads before the other tasks run. A few bytes can
/// open a call, so this bounds what exists before it is counted.
pub(crate) const TURN_BYTES_MAX: usize = 4 << 10;

/// The operations that tokio allows a task in one turn.
const TURN_OPERATIONS: usize = 128;

/// What h2 keeps until the connection ends for each frame that arrives in the same read.
const FRAME_BYTES: usize = 512;

/// The same for a frame on the peer port, which may start a task before its call is counted.
const PEER_FRAME_BYTES: usize = 2 << 10;

/// What a connection has just read.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Received {
    pub(crate) bytes: usize,
    /// The frames of HTTP/2 that began in these bytes.
    pub(crate) frames: usize,
    /// The bytes of the header block that is not complete after them.
    pub(crate) header_bytes: usize,
}

#[derive(Debug)]
pub(crate) struct Slot {
    pub(crate) caller: Caller,
    pool: Arc<Pool>,
    id: u64,
    /// Whether it has arrived during a flood from another source, and reads before that.
    has_priority: bool,
    /// Counts the connection's fixed memory until the slot is dropped.
    _state: Permit,
    buffers: Option<Permit>,
    received_bytes: usize,
    frames_max: usize,
    header_bytes: usize,
    /// The class and the bytes that the pool knows.
    reported: Option<(Class, usize)>,
    task: Option<Waker>,
    _socket: OwnedSemaphorePermit,
}

impl Slot {
    pub(crate) fn new(
        options: &ListenOptions,
        from: SocketAddr,
        socket: OwnedSemaphorePermit,
        has_priority: bool,
    ) -> Self {
        let (caller, bytes) = match options.tls {
            Some(_) => (Caller::with_tls(from.ip()), CONNECTION_BYTES + TLS_BYTES),
            None => (Caller::in_plaintext(from.ip()), CONNECTION_BYTES),
        };
        let pool = Arc::clone(&options.pool);
        let state = pool.memory.state(&caller).count(bytes);
        Self {
            id: pool.insert(&caller, options.listener, from, &options.meter),
            has_priority,
            reported: caller.class().map(|class| (class, bytes)),
            caller,
            pool,
            _state: state,
            buffers: None,
            received_bytes: 0,
            frames_max: 0,
            header_bytes: 0,
            task: None,
            _socket: socket,
        }
    }

    /// Records the names of the verified client certificate.
    pub(crate) fn set_identities(&self, identities: Arc<[String]>) {
        self.caller.set_identities(identities);
        // The certificate of a client may belong to no user.
        if self.pool.audience == Audience::Peers {
            self.caller.authenticate();
        }
    }

    /// Reports what has changed, and fails if the connection must end. Call it before each use of the
    /// socket.
    pub(crate) fn check(&mut self, context: &Context<'_>) -> io::Result<()> {
        if !self.task.as_ref().is_some_and(|task| task.will_wake(context.waker())) {
            self.task = Some(context.waker().clone());
            self.caller.set_task(self.task.clone());
        }
        self.count_buffers();
        let current = self.caller.class().map(|class| (class, self.caller.budgeted_bytes()));
        if current != self.reported {
            self.reported = current;
            self.pool.update(self.id);
        }
        if self.caller.is_closed() { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
    }

    /// Waits until a connection in a budget may read.
    pub(crate) fn poll_turn(&self, context: &mut Context<'_>) -> Poll<()> {
        ready!(self.pool.freeing.poll_read(self.id, self.has_priority, context));
        coop::poll_proceed(context).map(|turn| turn.made_progress())
    }

    pub(crate) fn record_read(&mut self, context: &mut Context<'_>, received: Received) {
        self.header_bytes = received.header_bytes;
        if self.caller.is_budgeted() {
            self.received_bytes += received.bytes;
            self.frames_max = self.frames_max.max(received.frames);
            // Spend tokio's cooperative budget in proportion to the bytes, so that the task yields
            // after `TURN_BYTES_MAX`.
            for _ in 0..received.bytes * TURN_OPERATIONS / TURN_BYTES_MAX {
                let Poll::Ready(turn) = coop::poll_proceed(context) else { break };
                turn.made_progress();
            }
        }
    }

    /// Records the result of a write, and passes it on.
    pub(crate) fn record_write<T>(&mut self, written: Poll<T>) -> Poll<T> {
        // A task that has used up its turn is not blocked by the socket.
        if written.is_ready() || coop::has_budget_remaining() {
            self.caller.set_blocked(written.is_pending());
            self.count_buffers();
        }
        written
    }

    fn count_buffers(&mut self) {
        let mut bytes = self.header_bytes;
        if self.caller.is_blocked() {
            bytes += BLOCKED_BYTES + if self.caller.has_tls() { TLS_BLOCKED_BYTES } else { 0 };
        }
        let is_budgeted = self.caller.is_budgeted();
        if is_budgeted && self.pool.audience == Audience::Peers {
            // tonic's server does not report what it holds, so it may hold all that it has read.
            let frames = self.received_bytes.min(TURN_BYTES_MAX) / FRAME_HEAD_BYTES;
            bytes += self.received_bytes + frames * PEER_FRAME_BYTES;
            bytes += self.caller.call_bytes();
        } else if is_budgeted {
            bytes += self.frames_max * FRAME_BYTES;
        }
        if bytes == self.buffers.as_ref().map_or(0, Permit::amount) {
            return;
        }
        let memory = &self.pool.memory;
        // Peers must not use the memory of clients.
        let share = match self.pool.audience {
            Audience::Peers if !is_budgeted => memory.state(&self.caller),
            _ => memory.bytes(Some(&self.caller)),
        };
        share.hold(&mut self.buffers, bytes);
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.pool.remove(self.id);
        self.caller.set_task(None);
        self.caller.keep(None);
    }
}
