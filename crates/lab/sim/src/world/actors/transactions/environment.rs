//! What the programs of the application share: the time, the databases, and an unreliable network.

use core::fmt::Debug;

use super::{
    database::{Connection, Database},
    messages::{Due, Reply, Request, Statement},
};
use crate::invariants::{Broken, Ledger, Xid};
use quorate_proto::command::v1::command::Op;
use quorate_types::{Duration, Instant, Rng, SessionId};

/// The longest freeze, and the longest delay of a message, in milliseconds.
pub(in crate::world) const LATE_MS_MAX: u64 = 3_000;

/// A process that does one thing at a time.
pub(super) trait Program: Debug {
    /// Takes the responses to its requests, in their order; none after a pause or a crash.
    fn step(
        &mut self,
        replies: Vec<Reply>,
        environment: &mut Environment,
        ledger: &mut Ledger,
    ) -> Result<Next, Broken>;

    /// Forgets what a process keeps in memory.
    fn crash(&mut self, _: &mut Environment) {}

    /// The session that it renews unless it is frozen.
    fn session(&self) -> Option<SessionId> {
        None
    }
}

#[derive(Debug)]
pub(in crate::world) enum Next {
    /// Sends at least one request, all at once.
    Send(Vec<Request>),
    Pause(Duration),
}

impl Next {
    pub(super) fn command(op: Op) -> Self {
        Self::Send(vec![Request::Command(Box::new(op))])
    }
}

#[derive(Debug)]
pub(in crate::world) struct Environment {
    pub(in crate::world) now: Instant,
    pub(in crate::world) has_faults: bool,
    pub(in crate::world) rng: Rng,
    pub(in crate::world) databases: [Database; 2],
    /// The events for the world's queue, each with its delay.
    pub(in crate::world) scheduled: Vec<(Duration, Due)>,
}

impl Environment {
    pub(in crate::world) fn one_in(&mut self, count: u64) -> bool {
        self.rng.below(count) == 0
    }

    pub(in crate::world) fn one_of<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.rng.below(all.len() as u64) as usize].clone()
    }

    /// Whether a fault happens that has this frequency.
    pub(super) fn fails(&mut self, one_in: u64) -> bool {
        self.has_faults && self.one_in(one_in)
    }

    pub(super) fn up_to(&mut self, millis: u64) -> Duration {
        self.rng.between(Duration::from_micros(100), Duration::from_millis(millis))
    }

    /// The delay of a message, which is very late with this frequency.
    pub(in crate::world) fn delay(&mut self, one_in: u64) -> Duration {
        let millis = if self.fails(one_in) { LATE_MS_MAX } else { 4 };
        let slow = if self.fails(16) { self.up_to(200) } else { Duration::ZERO };
        self.up_to(millis).max(slow)
    }

    /// Closes the connection of a branch. The server may notice that much later.
    pub(super) fn close(&mut self, database: usize, xid: &Xid) {
        let branch = self.databases[database].branches.get_mut(xid);
        let Some(branch) = branch.filter(|branch| branch.connection == Connection::Open) else {
            return;
        };
        branch.connection = Connection::Closing;
        let request = Request::Statement(database, Statement::Close(xid.clone()));
        let delay = self.delay(2);
        self.scheduled.push((delay, Due::Arrives(None, request)));
    }
}
