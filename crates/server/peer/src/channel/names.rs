//! Looks up the DNS name of a peer, in the background.
//!
//! A lookup may take any time, and cannot be cancelled. So it outlives the attempt to connect that
//! began it, and later attempts use its answer. A failure keeps the addresses of the last answer.

use std::{io, net::SocketAddr, sync::Arc};

use tokio::{
    sync::{Semaphore, watch},
    time::Instant,
};

use quorate_runtime::boxed;
use quorate_types::{Duration, backoff};

/// The most addresses of a name that are dialled.
const ADDRESSES_MAX: usize = 16;

/// Another lookup begins if one has had no answer for this long; for each further one, twice as long.
const REPEAT_DELAY: Duration = Duration::from_secs(10);

/// The most lookups for one peer that are in flight. Each takes a thread.
const LOOKUPS_MAX: usize = 8;

/// What is known about a `host:port`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Answer {
    name: String,
    /// The addresses of the last lookup that succeeded.
    pub(crate) addresses: Vec<SocketAddr>,
    failure: Option<String>,
    pending_since: Option<Instant>,
}

impl Answer {
    /// Whether a lookup is in flight.
    pub(crate) const fn is_pending(&self) -> bool {
        self.pending_since.is_some()
    }

    /// Why the addresses may be outdated.
    pub(crate) fn problem(&self) -> Option<String> {
        let slow = || self.is_pending().then(|| too_slow(&self.name));
        self.failure.clone().or_else(slow)
    }
}

/// The lookups for one peer.
#[derive(Debug)]
pub(crate) struct Lookups {
    answer: watch::Sender<Answer>,
    permits: Arc<Semaphore>,
}

impl Default for Lookups {
    fn default() -> Self {
        Self { answer: watch::Sender::default(), permits: Arc::new(Semaphore::new(LOOKUPS_MAX)) }
    }
}

impl Lookups {
    /// Begins a lookup, unless a recent one is in flight or the address is literal.
    pub(crate) fn refresh(&self, name: &str) -> watch::Receiver<Answer> {
        let in_flight = LOOKUPS_MAX - self.permits.available_permits();
        let delay =
            backoff::doubled(REPEAT_DELAY, in_flight.saturating_sub(1) as u32, Duration::MAX);
        self.answer.send_modify(|answer| {
            if answer.name != name {
                *answer = Answer { name: name.to_owned(), ..Answer::default() };
            }
            if let Ok(literal) = name.parse() {
                answer.addresses = vec![literal];
            } else if answer.pending_since.is_none_or(|since| since.elapsed() >= delay) {
                answer.pending_since = Some(Instant::now());
                self.begin(name.to_owned());
            }
        });
        self.answer.subscribe()
    }

    fn begin(&self, name: String) {
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else { return };
        let answers = self.answer.clone();
        // A shutdown does not wait for this task.
        tokio::spawn(boxed(async move {
            let result = lookup(&name).await;
            drop(permit);
            answers.send_modify(|answer| {
                if answer.name == name {
                    answer.pending_since = None;
                    match result {
                        Ok(found) => {
                            answer.addresses = found;
                            answer.failure = None;
                        }
                        Err(reason) => answer.failure = Some(reason),
                    }
                }
            });
        }));
    }
}

/// The reason for a lookup without an answer.
pub(crate) fn too_slow(name: &str) -> String {
    format!("cannot resolve {name}: DNS does not answer in time")
}

/// The addresses of a `host:port`, without a time limit.
pub(crate) async fn lookup(name: &str) -> Result<Vec<SocketAddr>, String> {
    let mut found = query(name).await.map_err(|error| format!("cannot resolve {name}: {error}"))?;
    found.truncate(ADDRESSES_MAX);
    if found.is_empty() {
        return Err(format!("cannot resolve {name}: it has no address"));
    }
    Ok(found)
}

async fn query(name: &str) -> io::Result<Vec<SocketAddr>> {
    #[cfg(test)]
    if name.contains(".test:") {
        return fake::lookup(name).await;
    }
    quorate_runtime::tcp::lookup(name).await
}

/// The names below `.test`, which tests define.
#[cfg(test)]
pub(crate) mod fake {
    use std::{collections::BTreeMap, io, net::SocketAddr, sync::Mutex};

    use tokio::time::{Instant, sleep_until};

    use quorate_types::{Duration, lock};

    static NAMES: Mutex<BTreeMap<String, (Duration, Vec<SocketAddr>)>> =
        Mutex::new(BTreeMap::new());

    /// Answers after the delay; without addresses, that the name does not exist.
    pub(crate) fn set(name: &str, delay: Duration, addresses: &[SocketAddr]) {
        lock(&NAMES).insert(name.to_owned(), (delay, addresses.to_vec()));
    }

    pub(super) async fn lookup(name: &str) -> io::Result<Vec<SocketAddr>> {
        let (delay, found) = lock(&NAMES).get(name).cloned().unwrap_or_default();
        sleep_until(Instant::now() + delay).await;
        if found.is_empty() { Err(io::Error::other("no such name")) } else { Ok(found) }
    }
}
