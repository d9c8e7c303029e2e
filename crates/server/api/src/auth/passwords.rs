//! Runs the slow hash of passwords on blocking threads, and limits wrong guesses (decision 64).
//!
//! The attempts of an address take turns, so it has at most one place in the queue for a thread. An attempt
//! counts before its hash starts, so neither parallel nor cancelled calls pass the limit. A right password
//! is remembered, because etcd's Go client logs in again for each stream. So is the last wrong one: a
//! client that repeats it guesses nothing, and must not lock out the others at its address.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex},
};

use tokio::{
    sync::{Mutex as Turns, OwnedMutexGuard, Semaphore},
    time::Instant,
};
use xxhash_rust::xxh3::xxh3_64;

use crate::auth::recent::Recent;
use quorate_net::{
    network_of,
    password::{self, DerivedKey},
};
use quorate_proto::{
    command::v1::{PasswordHash, Reason, Refusal},
    refusal,
};
use quorate_types::{Duration, WeakMap, lock};

/// How many hashes a node runs at once.
const HASHES_MAX: usize = 2;

/// The limit of an address for one user.
const USER_LIMIT: GuessLimit = GuessLimit { burst: 10, cost: Duration::from_secs(3) };

/// The limit of an address for all users together.
const ADDRESS_LIMIT: GuessLimit = GuessLimit { burst: 30, cost: Duration::from_secs(1) };

/// How many counts of guesses, and how many right and wrong passwords a node remembers.
const COUNTS_MAX: usize = 16_384;
const REMEMBERED_MAX: usize = 8_192;

/// Allows `burst` wrong passwords at once, and one more after each `cost`.
struct GuessLimit {
    burst: u32,
    cost: Duration,
}

/// The settings of passwords.
#[derive(Clone, Copy, Debug)]
pub struct PasswordOptions {
    /// The iterations of the slow hash for new passwords.
    pub iterations: u32,
    /// How long the token of a login is valid.
    pub token_ttl: Duration,
}

/// An address, or the network of one of IPv6.
type Source = Option<IpAddr>;

/// Names a count of wrong guesses. An attempt is charged to one of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Counter {
    User { from: Source, name_hash: u64 },
    Address { from: Source },
}

impl Counter {
    fn limit(self) -> GuessLimit {
        match self {
            Self::User { .. } => USER_LIMIT,
            Self::Address { .. } => ADDRESS_LIMIT,
        }
    }
}

/// The hashes of a node.
#[derive(Debug)]
pub(crate) struct Passwords {
    pub(crate) options: PasswordOptions,
    /// Stands for the password of an unknown user.
    decoy: PasswordHash,
    threads: Arc<Semaphore>,
    /// The addresses with calls in flight. Admission bounds the number of these.
    turns: WeakMap<Source, Turns<()>>,
    /// When each count is back at zero.
    guesses: Mutex<Recent<Counter, Instant>>,
    remembered: Mutex<Recent<[u8; 32], DerivedKey>>,
    /// The fingerprint of the last wrong password of an address for a user.
    last_wrong: Mutex<Recent<Counter, [u8; 32]>>,
}

impl Passwords {
    pub(crate) fn new(options: PasswordOptions) -> Arc<Self> {
        Arc::new(Self {
            options,
            decoy: password::decoy(options.iterations),
            threads: Arc::new(Semaphore::new(HASHES_MAX)),
            turns: WeakMap::default(),
            guesses: Mutex::new(Recent::new(COUNTS_MAX)),
            remembered: Mutex::new(Recent::new(REMEMBERED_MAX)),
            last_wrong: Mutex::new(Recent::new(REMEMBERED_MAX)),
        })
    }

    /// Hashes a new password.
    pub(crate) async fn hash(&self, from: Source, text: &str) -> Result<PasswordHash, Refusal> {
        let turn = self.turn(from.map(network_of)).await;
        let text = text.to_owned();
        let iterations = self.options.iterations;
        self.run(turn, move || password::hash(text.as_bytes(), iterations)).await
    }

    /// The key of a password if it is right. Without a `stored` one, a decoy is checked, so that
    /// the time does not reveal whether the user exists.
    pub(crate) async fn check(
        self: &Arc<Self>,
        from: Source,
        user: &str,
        text: &str,
        stored: Option<&PasswordHash>,
    ) -> Result<Option<DerivedKey>, Refusal> {
        let from = from.map(network_of);
        let turn = self.turn(from).await;
        let of_user = Counter::User { from, name_hash: xxh3_64(user.as_bytes()) };
        let counters = [of_user, Counter::Address { from }];
        self.admit(&counters)?;
        let stored = stored.unwrap_or(&self.decoy).clone();
        let fingerprint = password::fingerprint(text.as_bytes(), &stored);
        let remembered = lock(&self.remembered).get(&fingerprint).map(|(key, _)| *key);
        if remembered.is_some() {
            return Ok(remembered);
        }
        if lock(&self.last_wrong).get(&of_user).is_some_and(|(last, _)| *last == fingerprint) {
            return Ok(None);
        }
        self.charge(&counters);
        let passwords = Arc::clone(self);
        let text = text.to_owned();
        let check = move || {
            let key = DerivedKey::of(text.as_bytes(), &stored);
            if !key.matches(&stored) {
                lock(&passwords.last_wrong).insert(of_user, fingerprint, 1);
                return None;
            }
            passwords.refund(&counters);
            lock(&passwords.remembered).insert(fingerprint, key, 1);
            Some(key)
        };
        self.run(turn, check).await
    }

    async fn turn(&self, from: Source) -> OwnedMutexGuard<()> {
        self.turns.get_or_insert_with(&from, Turns::default).lock_owned().await
    }

    /// Runs a hash, which keeps its turn and its thread's permit even if the call is cancelled.
    async fn run<T: Send + 'static>(
        &self,
        turn: OwnedMutexGuard<()>,
        hash: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let permit = Arc::clone(&self.threads).acquire_owned().await;
        let result = quorate_runtime::blocking(move || {
            let _held = (turn, permit);
            hash()
        });
        result.await.map_err(|_| refusal(Reason::Internal, "the hash of the password was aborted"))
    }

    /// Refuses an attempt if one of its counters is at its limit.
    fn admit(&self, counters: &[Counter]) -> Result<(), Refusal> {
        let guesses = lock(&self.guesses);
        let now = Instant::now();
        for counter in counters {
            let GuessLimit { burst, cost } = counter.limit();
            // Each guess adds `cost` to a debt that time pays off (a leaky bucket). The debt may
            // reach `burst * cost` with this attempt, so it must be one `cost` lower before it.
            let debt_max = cost * (burst - 1);
            if zero_time(&guesses, counter, now) > now + debt_max {
                let message = format!("too many wrong passwords from this address: wait {cost:?}");
                return Err(refusal(Reason::RateLimited, message));
            }
        }
        Ok(())
    }

    /// Counts an attempt as a wrong guess.
    fn charge(&self, counters: &[Counter]) {
        let mut guesses = lock(&self.guesses);
        let now = Instant::now();
        for counter in counters {
            let charged = zero_time(&guesses, counter, now) + counter.limit().cost;
            guesses.insert(*counter, charged, 1);
        }
    }

    /// Undoes the charge of an attempt whose password was right.
    fn refund(&self, counters: &[Counter]) {
        let mut guesses = lock(&self.guesses);
        let now = Instant::now();
        for counter in counters {
            let charged = zero_time(&guesses, counter, now);
            let refunded = charged.checked_sub(counter.limit().cost).unwrap_or(charged);
            guesses.insert(*counter, refunded, 1);
        }
    }
}

/// When a counter is back at zero; `now` if it already is.
fn zero_time(guesses: &Recent<Counter, Instant>, counter: &Counter, now: Instant) -> Instant {
    guesses.get(counter).map_or(now, |(until, _)| now.max(*until))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn wrong_guesses_are_limited_for_each_address_and_right_ones_are_not() {
        let passwords =
            Passwords::new(PasswordOptions { iterations: 1, token_ttl: Duration::ZERO });
        let stored = passwords.hash(None, "right").await.unwrap();
        let attempt = async |from: &str, user: &str, text: &str| {
            let stored = (user == "ada").then_some(&stored);
            let checked = passwords.check(from.parse().ok(), user, text, stored).await;
            checked.ok().map(|key| key.is_some())
        };
        for _ in 0..50 {
            assert_eq!(attempt("10.0.0.1", "ada", "right").await, Some(true));
        }
        for user in ["ada", "unknown", "other"] {
            for guess in ["one", "two"].repeat(5) {
                assert_eq!(attempt("10.0.0.1", user, guess).await, Some(false));
            }
            assert_eq!(attempt("10.0.0.1", user, "right").await, None, "{user}");
        }
        assert_eq!(attempt("10.0.0.1", "fourth", "guess").await, None);
        assert_eq!(attempt("10.0.0.2", "ada", "right").await, Some(true));
        tokio::time::advance(USER_LIMIT.cost).await;
        assert_eq!(attempt("10.0.0.1", "ada", "right").await, Some(true));
    }

    #[tokio::test(start_paused = true)]
    async fn a_repeated_wrong_password_locks_no_client_out() {
        let passwords =
            Passwords::new(PasswordOptions { iterations: 1, token_ttl: Duration::ZERO });
        let is_right = async |user: &str, text: &str, stored: Option<&PasswordHash>| {
            passwords.check(None, user, text, stored).await.expect("it is not limited").is_some()
        };
        let stored = passwords.hash(None, "new").await.unwrap();
        for _ in 0..50 {
            assert!(!is_right("ada", "old", Some(&stored)).await);
            assert!(!is_right("unknown", "old", None).await);
            assert!(is_right("ada", "new", Some(&stored)).await);
        }
        let changed_back = passwords.hash(None, "old").await.unwrap();
        assert!(is_right("ada", "old", Some(&changed_back)).await);
    }
}
