//! The state that a member's handles, guards and task share.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use quorate_client::{Client, SessionGuard};
use quorate_runtime::Clock;
use quorate_types::{Duration, Instant};
use tokio::sync::watch;

use super::error::Error;
use crate::protocol::{Assignment, Machine};

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) client: Client,
    pub(super) set: Arc<str>,
    pub(super) clock: Clock,
    /// Notifies the loops of the task, and calls that wait for a shard.
    pub(super) changed: watch::Sender<()>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) machine: Machine,
    pub(super) assignment: Assignment,
    pub(super) session: Option<SessionGuard>,
    /// The shards whose last callback has failed.
    pub(super) failures: BTreeMap<u32, Error>,
    /// Why the assignment is not followed.
    pub(super) watch_error: Option<Error>,
    /// When this state was locked.
    pub(super) now: Instant,
}

impl State {
    /// The time limit of a step of a move.
    pub(super) fn hand_over_timeout(&self) -> Duration {
        let limit = self.assignment.set().and_then(|set| set.hand_over_timeout);
        limit.and_then(|limit| limit.try_into().ok()).unwrap_or(Duration::from_secs(30))
    }
}

impl Shared {
    pub(super) fn new(client: Client, set: &str, assignment: Assignment) -> Self {
        let state = Mutex::new(State { assignment, ..State::default() });
        let changed = watch::Sender::new(());
        Self { client, set: set.into(), clock: Clock::start(), changed, state }
    }

    /// Locks the state and checks the session's deadline, so that a process that was paused serves
    /// nothing even before its tasks have run.
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.now = self.clock.now();
        let alive = state.session.as_ref().filter(|session| session.is_alive());
        match alive.map(SessionGuard::valid_until) {
            Some(until) => state.machine.renewed(self.clock.of(until)),
            None => state.machine.lose(),
        }
        state
    }

    /// Changes the state and notifies those that wait.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.lock());
        self.changed.send_replace(());
        result
    }

    /// Waits until `find` returns something. Cancel-safe.
    pub(super) async fn until<T>(&self, mut find: impl FnMut(&mut State) -> Option<T>) -> T {
        let mut changed = self.changed.subscribe();
        loop {
            let found = find(&mut self.lock());
            if let Some(found) = found {
                return found;
            }
            changed.changed().await.expect("`self` has the sender");
        }
    }
}
