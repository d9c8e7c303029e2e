//! What an application writes for a process manager, and the commands and timers of a reaction.

use std::{
    future::Future,
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, SystemTime},
};

use quorate_client::{Client, Put};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    Aggregate, BoxError, CommandError, Committed, Recorded, Repository, Scope, Selection,
    error::Unknown, once::Once, repository::check_identity,
};

/// The keys of timers have 16 digits for milliseconds since 1970.
const TIME_MAX: Duration = Duration::from_millis(9_999_999_999_999_999);

/// Reacts to events with commands, for example to move money from one account to another.
///
/// The methods may run again for the same event after a failure. They must then make the same calls in
/// the same order: the calls that were made before return what they returned then. Decide by the event
/// and by what [`Steps::execute`] returns, not by other reads. Only these calls take effect once;
/// anything else, such as an e-mail, may happen again.
pub trait Process: Send + Sync + 'static {
    /// The name of the process manager, and of its consumer group.
    const NAME: &'static str;

    /// The events to which it reacts. If you select other streams or filters later, delete the
    /// consumer group first: the new one starts with the first event, and commands that were executed
    /// before are not executed again.
    fn events(&self) -> Selection;

    /// Reacts to an event. The events of one stream arrive in order. Take less than 30 seconds: then
    /// another process that runs the same process manager gets the event, too.
    ///
    /// # Errors
    /// The event is delivered again after a pause of up to a minute, and parked after 20 attempts. A
    /// panic stops the process manager.
    fn on_event(
        &self,
        event: &Recorded,
        steps: &Steps,
    ) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Reacts to a timer that [`Steps::remind`] has set.
    ///
    /// # Errors
    /// The timer runs again after a pause. A panic stops the process manager.
    fn on_timer(
        &self,
        _timer: &Timer,
        _steps: &Steps,
    ) -> impl Future<Output = Result<(), BoxError>> + Send {
        async { Ok(()) }
    }
}

/// The commands and timers of one reaction.
#[derive(Debug)]
pub struct Steps {
    pub(super) client: Client,
    pub(super) repository: Repository,
    /// The prefix of the keys of timers.
    pub(super) timers: String,
    /// Identifies the event or timer.
    pub(super) cause: String,
    /// The identity of the cluster that has it.
    pub(super) identity: String,
    /// When it happened.
    pub(super) time: SystemTime,
    pub(super) next: AtomicU64,
    /// The first unknown type or field that a command has met.
    pub(super) unknown: std::sync::OnceLock<Unknown>,
}

impl Steps {
    /// Executes a command once. If it is called again for the same event, it returns the same outcome,
    /// also a rejection.
    ///
    /// # Errors
    /// The rejection, or a failure. Return the failure, so that the event is delivered again. An event with
    /// an unknown type or field in the aggregate stops the process manager.
    pub async fn execute<A: Aggregate>(
        &self,
        scope: impl Into<Scope> + Send,
        command: A::Command,
    ) -> Result<Committed<A::Event>, CommandError<A::Rejection>> {
        let id = self.next();
        let once = Once { id: &id, reacts_in: Some(&self.identity) };
        let outcome = self.repository.run::<A>(&scope.into(), command, Some(once)).await;
        match &outcome {
            Err(CommandError::Failed(crate::Error::UnknownType(unknown))) => {
                self.unknown.get_or_init(|| Unknown::Type(unknown.clone()));
            }
            Err(CommandError::Failed(crate::Error::UnknownField(unknown))) => {
                self.unknown.get_or_init(|| Unknown::Field(unknown.clone()));
            }
            _ => {}
        }
        outcome
    }

    /// Sets a timer: [`Process::on_timer`] runs this long after the event, at most about a second late.
    /// It survives restarts. With zero it runs at once. One that is more than 300,000 years ahead, as with
    /// [`Duration::MAX`], never runs and is not saved.
    ///
    /// # Errors
    /// If the timer cannot be saved, or `about` would not be the same when it is read. Return the error, so
    /// that the event is delivered again.
    pub async fn remind<T: PartialEq + Serialize + DeserializeOwned + Sync>(
        &self,
        after: Duration,
        about: &T,
    ) -> Result<(), BoxError> {
        let id = self.next();
        let data = serde_json::to_vec(about)?;
        if serde_json::from_slice::<T>(&data)? != *about {
            return Err("the value of the timer differs after it was written and read".into());
        }
        let is_reached = |at: &SystemTime| {
            at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default() <= TIME_MAX
        };
        let Some(at) = self.time.checked_add(after).filter(is_reached) else { return Ok(()) };
        let due = Due { at, due: at, id };
        check_identity(&self.client, &self.identity).await?;
        self.client.kv().put(Put::new(due.key(&self.timers), data)).await?;
        Ok(())
    }

    fn next(&self) -> String {
        format!("{}/{}", self.cause, self.next.fetch_add(1, Ordering::Relaxed))
    }
}

/// When a timer runs, and its identity.
pub(super) struct Due {
    /// When it runs next; later than `due` after a failure.
    pub(super) at: SystemTime,
    pub(super) due: SystemTime,
    pub(super) id: String,
}

impl Due {
    /// The key; in the order of time.
    pub(super) fn key(&self, timers: &str) -> String {
        let [at, due] = [self.at, self.due].map(|time| {
            time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis()
        });
        format!("{timers}{at:016}/{due}/{}", self.id)
    }

    pub(super) fn parse(timers: &str, key: &[u8]) -> Option<Self> {
        let rest = std::str::from_utf8(key).ok()?.strip_prefix(timers)?;
        let mut parts = rest.splitn(3, '/');
        let mut time = || {
            let millis = Duration::from_millis(parts.next()?.parse().ok()?);
            SystemTime::UNIX_EPOCH.checked_add(millis)
        };
        let at = time()?;
        let due = time()?;
        Some(Self { at, due, id: parts.next()?.to_owned() })
    }
}

/// A timer that is due.
#[derive(Clone, Debug)]
pub struct Timer {
    pub(super) data: bytes::Bytes,
}

impl Timer {
    /// What [`Steps::remind`] was given.
    ///
    /// # Errors
    /// If it is not a `T`.
    pub fn about<T: DeserializeOwned>(&self) -> Result<T, BoxError> {
        Ok(serde_json::from_slice(&self.data)?)
    }
}
