//! What the members and the operator share: the time, randomness, and an unreliable network.

use quorate_proto::command::v1::{Reason, command::Op};
use quorate_shard::Report;
use quorate_types::{Duration, Instant, Rng, SessionId};

/// During faults, one in this many requests is duplicated, lost or late.
const DUPLICATED_ONE_IN: u64 = 6;
const LOST_ONE_IN: u64 = 80;
const LATE_ONE_IN: u64 = 50;

/// The longest freeze, hang, and delay of a request, in milliseconds.
pub(in crate::world) const LATE_MS_MAX: u64 = 3_000;

/// A request for any node.
#[derive(Debug)]
pub(in crate::world) struct Call {
    pub(in crate::world) request: Request,
    /// The process that waits for the response, and why.
    pub(in crate::world) caller: Option<(u64, Purpose)>,
}

#[derive(Clone, Debug)]
pub(in crate::world) enum Request {
    Command(Box<Op>),
    Renew(SessionId),
}

#[derive(Debug)]
pub(in crate::world) enum Purpose {
    /// The session lasts for `lease` from `sent` on.
    Open {
        sent: Instant,
        lease: Duration,
    },
    Renew {
        sent: Instant,
        session: SessionId,
    },
    Register(SessionId),
    Join,
    /// A change of the instance's state or health.
    Update,
    Report(Report),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::world) enum Answer {
    Done,
    Opened(SessionId),
    Refused(Reason),
}

/// Which loads always fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::world) enum Defects {
    /// None, and the members report nothing.
    Unreported,
    /// The loads of some processes, until the faults stop.
    Mended,
    /// The loads of some processes.
    Lasting,
    /// Also those of this shard, in each process.
    Poisoned(u32),
}

#[derive(Debug)]
pub(in crate::world) struct Environment {
    pub(in crate::world) defects: Defects,
    pub(in crate::world) now: Instant,
    pub(in crate::world) has_faults: bool,
    pub(in crate::world) rng: Rng,
    /// How much faster than real time the fastest clock of a node runs, in parts per million.
    pub(super) fastest_ppm: u64,
    /// The requests for the world's queue, each with its delay.
    pub(in crate::world) sent: Vec<(Duration, Call)>,
}

impl Environment {
    pub(in crate::world) fn one_in(&mut self, count: u64) -> bool {
        self.rng.below(count) == 0
    }

    pub(in crate::world) fn one_of<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.rng.below(all.len() as u64) as usize]
    }

    /// Whether a fault happens that has this frequency.
    pub(in crate::world) fn fails(&mut self, one_in: u64) -> bool {
        self.has_faults && self.one_in(one_in)
    }

    /// A time within so many milliseconds.
    pub(super) fn within(&mut self, millis: u64) -> Instant {
        self.now.after(self.rng.between(Duration::ZERO, Duration::from_millis(millis)))
    }

    /// The end of a brief action. During faults, one in `one_in` of them may take seconds.
    pub(super) fn soon(&mut self, one_in: u64) -> Instant {
        let millis = if self.fails(one_in) { LATE_MS_MAX } else { 20 };
        self.within(millis)
    }

    /// Sends a request. During faults it may be lost or late, and a repeatable one may arrive
    /// twice.
    pub(super) fn send(&mut self, request: Request, caller: Option<(u64, Purpose)>) {
        let is_repeatable = matches!(&request, Request::Command(op)
            if matches!(**op, Op::ReportShards(_) | Op::JoinShards(_) | Op::Put(_)));
        if is_repeatable && self.fails(DUPLICATED_ONE_IN) {
            let delay = self.within(LATE_MS_MAX).since(self.now);
            self.sent.push((delay, Call { request: request.clone(), caller: None }));
        }
        if !self.fails(LOST_ONE_IN) {
            let delay = self.soon(LATE_ONE_IN).since(self.now);
            self.sent.push((delay, Call { request, caller }));
        }
    }

    pub(super) fn command(&mut self, op: Op, caller: Option<(u64, Purpose)>) {
        self.send(Request::Command(Box::new(op)), caller);
    }
}
