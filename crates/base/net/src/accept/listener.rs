//! The options of a listener, and what its connections share: time limits, and the counts and log
//! messages of rejected connections.

use std::{io, net::SocketAddr, sync::Arc};

use tokio::{sync::Semaphore, time::Instant};

use super::pool::Pool;
use crate::{Fault, Meter, Tls, fault::Diagnosis};
use quorate_runtime::Clock;
use quorate_types::{Duration, LogLimit};

/// The maximum number of log messages about rejected connections per second, so that attackers
/// cannot fill the disk.
const LOGGED_PER_SECOND: u32 = 1;

/// The maximum number of such messages at once.
const LOG_BURST: u32 = 20;

/// The most steps of handshakes that a listener computes before the other ready tasks run.
const HANDSHAKE_STEPS_MAX: usize = 2;

/// The options of a listener.
#[derive(Clone, Debug)]
pub struct ListenOptions {
    /// The listener's name in logs and metrics: `client`, `etcd`, `peer`, `admin` or `web`.
    pub listener: &'static str,
    /// Limits the connections, together with those of other listeners in the same pool.
    pub pool: Arc<Pool>,
    /// The time limit for a handshake, and for the first bytes after it.
    pub handshake_timeout: Duration,
    /// Its certificates; without them it uses plaintext.
    pub tls: Option<Arc<Tls>>,
    /// Counts rejected connections.
    pub meter: Arc<dyn Meter>,
}

/// The shared state of a listener's connections.
#[derive(Debug)]
pub(super) struct ListenerShared {
    pub(super) options: ListenOptions,
    pub(super) handshake_steps: Semaphore,
    clock: Clock,
    limit: LogLimit,
}

impl ListenerShared {
    pub(super) fn new(options: ListenOptions) -> Self {
        let limit = LogLimit::new(LOGGED_PER_SECOND, LOG_BURST);
        let handshake_steps = Semaphore::new(HANDSHAKE_STEPS_MAX);
        Self { options, handshake_steps, clock: Clock::start(), limit }
    }

    /// The deadline of a handshake that begins now.
    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.options.handshake_timeout
    }

    /// Whether another rejection may be logged; if so, the number of omitted messages.
    pub(super) fn may_log(&self) -> Option<u64> {
        self.limit.pass(self.clock.now())
    }

    /// Records a rejected connection.
    pub(super) fn refuse(&self, from: SocketAddr, fault: Fault, detail: &str) {
        self.record(from, fault, Diagnosis::of_fault(fault), detail);
    }

    /// Records a connection whose handshake has failed.
    pub(super) fn refuse_handshake(&self, from: SocketAddr, error: &io::Error) {
        let fault = Fault::of_handshake(error, true);
        self.record(from, fault, Diagnosis::of_handshake(error), &error.to_string());
    }

    fn record(&self, from: SocketAddr, fault: Fault, diagnosis: Diagnosis, detail: &str) {
        let listener = self.options.listener;
        let reason = fault.name();
        self.options.meter.handshake_failed(listener, reason);
        if fault == Fault::Closed {
            // Port scanners and health checks close connections early.
            tracing::debug!(listener, %from, reason, detail, "connection refused");
        } else if let Some(left_out) = self.may_log() {
            let Diagnosis { why, remedy } = diagnosis;
            tracing::warn!(
                listener, %from, reason, why, remedy, detail, left_out, "connection refused"
            );
        }
    }

    /// Records a connection that was rejected because too many are open.
    pub(super) fn full(&self, from: SocketAddr) {
        let listener = self.options.listener;
        self.options.meter.refused(listener);
        if let Some(left_out) = self.may_log() {
            let most = self.options.pool.connections_max;
            tracing::warn!(listener, %from, most, left_out, "connection refused, too many are open");
        }
    }
}
