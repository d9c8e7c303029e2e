//! Catches a panic while an entry is applied, and describes what failed (decision 49).
//!
//! The message of a panic may quote keys and values, so it is never printed or displayed: a panic
//! hook keeps only its source location. Panics outside the state machine reach the previous hook.

use core::{any::Any, cell::Cell, fmt};
use std::{
    backtrace::{Backtrace, BacktraceStatus},
    io::Write as _,
    panic::{self, AssertUnwindSafe},
    sync::Once,
};

use prost::Message as _;

use crate::core::{
    TimerKind, access::rights::ANONYMOUS, settings::PlantedPanic, tenant::rows::UserRow,
};
use quorate_proto::command::v1::Command;
use quorate_raft::{Entry, Payload};
use quorate_store::Reader;
use quorate_types::LogIndex;

/// An entry that this program cannot apply, because it panics. Its text quotes no data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplyFailure {
    /// The committed entry. The state is that before it.
    pub index: LogIndex,
    /// What failed, such as `the command Put of user "ada"` or `the timer lock-wait`.
    pub work: String,
    /// The file and line of the panic, unless the program has replaced the panic hook.
    pub location: Option<String>,
    /// The message of the panic. It may quote data, so only tests and the simulator show it.
    pub panic_message: String,
}

impl ApplyFailure {
    /// The prefix of the failure's text. The index follows, then a colon and the work.
    pub const PREFIX: &str = "cannot apply entry ";

    /// Removes the user's name, or a JWT's subject and issuer, from a text that has the work of a failure.
    #[must_use]
    pub fn without_user(text: &str) -> String {
        // The earliest marker counts, because a subject may itself end in " of user ".
        let markers = [" of user \"", " of subject \""];
        let start = markers.into_iter().filter_map(|marker| text.find(marker)).min();
        match (start, text.rsplit_once('"')) {
            (Some(start), Some((_, after))) => [&text[..start], after].concat(),
            _ => text.to_owned(),
        }
    }
}

impl fmt::Display for ApplyFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}: {} panicked", Self::PREFIX, self.index.value(), self.work)?;
        self.location.as_ref().map_or(Ok(()), |location| write!(f, " at {location}"))
    }
}

/// A part of the work of an entry.
#[derive(Clone, Copy, Debug)]
pub(super) enum Work {
    /// The entry's command, or its other payload.
    Payload,
    /// A timer of this kind that was due before the entry.
    Timer(TimerKind),
    /// Background work with this name.
    Step(&'static str),
}

std::thread_local! {
    /// What this thread is applying; `None` outside of [`catch`].
    static WORK: Cell<Option<Work>> = const { Cell::new(None) };
    /// The source location of this thread's last panic inside [`catch`].
    static LOCATION: Cell<Option<String>> = const { Cell::new(None) };
}

impl Work {
    /// Attributes any later panic to this work.
    pub(super) fn begin(self) {
        WORK.set(Some(self));
    }
}

/// A panic that was caught.
#[derive(Debug)]
pub(super) struct Panic {
    work: Work,
    location: Option<String>,
    message: String,
}

/// Runs `apply`. After a panic, the caller must discard all that it has changed.
pub(super) fn catch<T>(apply: impl FnOnce() -> T) -> Result<T, Panic> {
    static HOOK: Once = Once::new();
    HOOK.call_once(install_hook);
    Work::Payload.begin();
    let result = panic::catch_unwind(AssertUnwindSafe(apply));
    let work = WORK.take().unwrap_or(Work::Payload);
    result.map_err(|payload| Panic {
        work,
        location: LOCATION.take(),
        message: message_of(payload.as_ref()),
    })
}

fn install_hook() {
    let previous = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if WORK.get().is_none() {
            return previous(info);
        }
        LOCATION.set(info.location().map(|at| format!("{}:{}", at.file(), at.line())));
        let backtrace = Backtrace::capture();
        let is_planted = message_of(info.payload()).starts_with(PlantedPanic::MESSAGE);
        if backtrace.status() == BacktraceStatus::Captured && !is_planted {
            tracing::error!(%backtrace, "the state machine panicked");
        }
    }));
}

fn message_of(panic: &(dyn Any + Send)) -> String {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    formatted.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or_default().to_owned()
}

impl Panic {
    /// Describes the panic of an entry. `state` is the state before it.
    pub(super) fn describe(&self, entry: &Entry, state: &dyn Reader) -> ApplyFailure {
        let work = match (self.work, &entry.payload) {
            (Work::Timer(kind), _) => format!("the timer {}", kind.name()),
            (Work::Step(name), _) => format!("the background work {name}"),
            (Work::Payload, Payload::Noop) => "the first entry of a term".to_owned(),
            (Work::Payload, Payload::Membership(_)) => "a change of the members".to_owned(),
            (Work::Payload, Payload::Command(data)) => {
                describe_command(&Command::decode(data.clone()).unwrap_or_default(), state)
            }
        };
        let location = self.location.clone();
        let panic_message = self.message.clone();
        ApplyFailure { index: entry.index, work, location, panic_message }
    }
}

fn describe_command(command: &Command, state: &dyn Reader) -> String {
    let Some(op) = &command.op else { return "an unknown command".to_owned() };
    // The variant's name comes first. Formatting ends when the buffer is full.
    let mut start = [0; 64];
    let _ = write!(&mut start[..], "{op:?}");
    let name = start.split(|byte| !byte.is_ascii_alphanumeric()).next().unwrap_or_default();
    let caller =
        match command.actor.map(|actor| (actor.user_id, UserRow::load(state, actor.user_id))) {
            None => "a node".to_owned(),
            Some((0, _)) => format!("user {ANONYMOUS:?}"),
            Some((_, Ok(Some(user)))) => format!("user {:?}", user.name),
            Some((id, _)) => command.jwt.as_ref().map_or_else(
                || format!("the user with id {id}"),
                |jwt| format!("subject {:?} of issuer {:?}", jwt.subject, jwt.issuer),
            ),
        };
    format!("the command {} of {caller}", name.escape_ascii())
}

#[cfg(test)]
mod tests;
