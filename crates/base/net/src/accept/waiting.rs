//! The connections of a listener that are accepted and wait, unread, to enter its pool.
//!
//! The system's queue has one order for all, so a flood there delays everybody. Here the sources take
//! turns. A connection that waits takes a socket of the pool, and none of its memory.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Bound,
    sync::Mutex,
};

use tokio::sync::{Notify, OwnedSemaphorePermit};

use super::{budget::Source, pool::Pool};
use quorate_types::lock;

/// Up to this many connections of a source keep their places when no further one can wait.
const SOURCE_KEPT_MAX: usize = 256;

/// The queues of all sources. One task adds to them, and another takes from them.
#[derive(Debug)]
pub(super) struct Waiting<T> {
    state: Mutex<State<T>>,
    added: Notify,
    taken: Notify,
}

#[derive(Debug)]
struct State<T> {
    /// None of them is empty.
    queues: BTreeMap<Source, VecDeque<T>>,
    count: usize,
    /// One for each connection, except possibly the newest.
    sockets: Vec<OwnedSemaphorePermit>,
    last_turn: Option<Source>,
}

impl<T> Waiting<T> {
    pub(super) fn new() -> Self {
        let state =
            State { queues: BTreeMap::new(), count: 0, sockets: Vec::new(), last_turn: None };
        Self { state: Mutex::new(state), added: Notify::new(), taken: Notify::new() }
    }

    /// Adds a connection, and waits until there is space for another. If a connection must be closed
    /// for that, it returns the newest of the source that has most. A pool without budgets delays no
    /// connection, so there the others stay in the system's queue.
    pub(super) async fn add(&self, pool: &Pool, source: Source, connection: T) -> Option<T> {
        {
            let mut state = lock(&self.state);
            state.queues.entry(source).or_default().push_back(connection);
            state.count += 1;
        }
        self.added.notify_one();
        loop {
            {
                let mut state = lock(&self.state);
                if state.count > state.sockets.len() {
                    state.sockets.extend(pool.spare_socket());
                }
                if state.count <= state.sockets.len() {
                    return None;
                }
                let longest = state.queues.values_mut().max_by_key(|queue| queue.len());
                let longest =
                    longest.filter(|queue| queue.len() > SOURCE_KEPT_MAX && pool.is_restricted());
                if let Some(newest) = longest.and_then(VecDeque::pop_back) {
                    state.count -= 1;
                    return Some(newest);
                }
            }
            self.taken.notified().await;
        }
    }

    /// Waits for a connection, and returns the source that has the next turn.
    pub(super) async fn next_turn(&self) -> Source {
        loop {
            {
                let mut state = lock(&self.state);
                let after = state.last_turn.map_or(Bound::Unbounded, Bound::Excluded);
                let mut sources =
                    state.queues.range((after, Bound::Unbounded)).chain(&state.queues);
                let next = sources.next().map(|(source, _)| *source);
                if let Some(source) = next {
                    state.last_turn = next;
                    return source;
                }
            }
            self.added.notified().await;
        }
    }

    /// Takes the oldest connection of a source, with a socket if there is one.
    pub(super) fn take(&self, source: Source) -> Option<(T, Option<OwnedSemaphorePermit>)> {
        let mut state = lock(&self.state);
        let queue = state.queues.get_mut(&source)?;
        let connection = queue.pop_front()?;
        if queue.is_empty() {
            state.queues.remove(&source);
        }
        state.count -= 1;
        self.taken.notify_one();
        Some((connection, state.sockets.pop()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;
    use crate::ConnectionMemory;
    use quorate_types::Duration;

    fn source(host: u8) -> Source {
        Source::new("client", [10, 0, 0, host].into())
    }

    async fn next(waiting: &Waiting<usize>) -> usize {
        waiting.take(waiting.next_turn().await).unwrap().0
    }

    #[tokio::test]
    async fn a_flood_loses_its_own_connections_and_delays_other_addresses_by_one_turn() {
        let (pool, waiting) =
            (Pool::for_anyone(800, &ConnectionMemory::unlimited()), Waiting::new());
        for number in 0..2_000 {
            let closed = waiting.add(&pool, source(2), number).await;
            assert_eq!(closed, (number >= 700).then_some(number));
        }
        assert_eq!(next(&waiting).await, 0);
        assert_eq!(waiting.add(&pool, source(1), 5_001).await, None);
        assert_eq!(waiting.add(&pool, source(3), 5_003).await, Some(699));
        for expected in [5_003, 5_001, 1, 2] {
            assert_eq!(next(&waiting).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn without_budgets_a_burst_from_one_address_loses_no_connection() {
        let (pool, waiting) = (Pool::without_budget(800), Waiting::new());
        for number in 0..=700 {
            let added = timeout(Duration::from_secs(1), waiting.add(&pool, source(1), number));
            assert_eq!(added.await.ok(), (number < 700).then_some(None));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_from_many_addresses_loses_no_connection_and_takes_only_spare_sockets() {
        let (pool, waiting) = (Pool::without_budget(80), Waiting::new());
        for host in 0..=70 {
            let added = timeout(Duration::from_secs(1), waiting.add(&pool, source(host), 0)).await;
            assert_eq!(added.ok(), (host < 70).then_some(None));
        }
        assert!(pool.socket().await.is_some(), "other listeners still get one");
    }
}
