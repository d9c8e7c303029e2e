//! The messages between `quorate` and its watchdog: lines of JSON on a socket.

use std::{ffi::OsString, os::fd::RawFd};

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use quorate_types::Duration;

/// The first message of `quorate`.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Start {
    pub(super) command: Vec<OsString>,
    pub(super) environment: Vec<(String, String)>,
    /// The descriptor of CMD's standard input. That of the watchdog is the socket.
    pub(super) input: RawFd,
    /// The signals that were blocked when `quorate` started.
    pub(super) blocked: Vec<i32>,
    /// The signal that makes CMD reload.
    pub(super) reload: Option<i32>,
    /// Whether CMD runs in the process group of `quorate`.
    pub(super) shares_group: bool,
    /// Whether [`Order::Restart`] may follow, so that `input` is needed again.
    pub(super) may_restart: bool,
    /// Whether the processes that outlive CMD are stopped.
    pub(super) stops_leftovers: bool,
    /// The time between SIGTERM and SIGKILL.
    pub(super) grace: Duration,
    /// When to stop CMD, as a time of [`now`].
    pub(super) deadline: Option<Duration>,
}

/// The later messages of `quorate`.
#[derive(Debug, Deserialize, Serialize)]
pub(super) enum Order {
    /// Replaces [`Start::deadline`] and [`Start::grace`].
    Deadline {
        at: Duration,
        grace: Duration,
    },
    /// `quorate` received this signal.
    Forward(i32),
    /// Sends this signal to CMD's first process only.
    Notify(i32),
    /// Stops CMD, and starts it again.
    Restart,
    Stop,
}

/// The messages of the watchdog. The last three are final: no process of CMD is left.
#[derive(Debug, Deserialize, Serialize)]
pub(super) enum Report {
    Started {
        command: i32,
        group: i32,
    },
    /// CMD has ended, and other processes of it still run.
    Lingering,
    /// The deadline has passed.
    Overdue,
    NotStarted {
        errno: i32,
    },
    Ended(Status),
    Stopped,
}

/// How CMD's first process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum Status {
    Exited(u8),
    Killed(u8),
}

/// The time on a clock that both processes share.
pub(super) fn now() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().expect("the monotonic clock is not negative")
}

impl Order {
    /// The order that has ended CMD at `end`.
    pub(super) fn end_by(end: Instant, grace: Duration) -> Self {
        Self::Deadline { at: deadline(end, grace), grace }
    }
}

/// When to stop CMD so that SIGKILL has ended it at `end`, as a time of [`now`].
pub(super) fn deadline(end: Instant, grace: Duration) -> Duration {
    // In this order, a pause between the two readings makes the deadline earlier.
    let at = now();
    (at + end.saturating_duration_since(Instant::now())).saturating_sub(grace)
}

pub(super) fn line(message: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(message).expect("a message has no map");
    line.push(b'\n');
    line
}
