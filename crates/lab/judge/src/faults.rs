//! The faults that are aimed at the calls of a copy.
//!
//! Each is a fixed rule: it waits for a call that matches, does its harm, and records the calls that show its effect.
//! It returns `None` if no call has matched. No fault judges the program.

use std::time::Duration;

use tokio::time::sleep;

use crate::{
    call::{Actor, Call, CallId, Grant},
    copies::Copies,
    history::{History, Line},
    plan::{Kind, Step},
    run::Run,
    trap::{Caught, Point, Trap},
};
use quorate_proto::{Unary as _, group::v1::FetchRequest};

/// The longest pause of a holder, and how much longer than its TTL it may be.
const PAUSE_MAX: Duration = Duration::from_secs(120);
const HANDOVER_LIMIT: Duration = Duration::from_secs(8);

/// How long a fault waits for a call that shows its effect.
const EFFECT_LIMIT: Duration = Duration::from_secs(4);

/// The delay of `delay-write`.
const DELAY: Duration = Duration::from_millis(1_200);

/// A client has given up once it has had no attempt in flight for this long.
const QUIET: Duration = Duration::from_millis(500);

/// How long a fault waits for that. The clients give up after 5 seconds by default.
const GIVE_UP_LIMIT: Duration = Duration::from_secs(8);

/// How long a cut lasts.
const CUT: Duration = Duration::from_secs(3);

/// Whether the copies have made the kind of call that a fault needs.
pub(crate) fn applies(kind: Kind, history: &History) -> bool {
    match kind {
        Kind::HoldWrite | Kind::HoldAnswer => history.has_grants(),
        Kind::DelayWrite | Kind::LateWrite | Kind::DropAnswers | Kind::KillWriter => {
            history.of_copies().any(|call| call.write().is_some())
        }
        Kind::KillConsumer => {
            history.of_copies().any(|call| call.method == FetchRequest::METHOD.path)
        }
        _ => true,
    }
}

pub(crate) struct Aimed<'a> {
    pub(crate) run: &'a Run,
    pub(crate) copies: &'a Copies,
    pub(crate) step: Step,
}

impl Aimed<'_> {
    /// Holds a write of a lock's holder, and pauses the holder until its successor has written.
    pub(crate) async fn hold_write(&self) -> Option<()> {
        let matches = |call: &Call, history: &History| {
            call.write().is_some() && history.held_by(call.actor).is_some()
        };
        let caught = self.run.traps.set(Point::Request, matches).catch(self.step.skip).await?;
        let copy = caught.copy;
        let write = caught.call;
        let ending = self.pause_holder(&caught, "just before its write").await?;
        self.run.end_fault(ending);
        drop(caught);
        self.await_outcome(write).await;
        self.copies.resume(copy);
        Some(())
    }

    /// Holds an answer to a lock's holder, also that to a renewal, and pauses the holder in the same way.
    pub(crate) async fn hold_answer(&self) -> Option<()> {
        let matches = |call: &Call, history: &History| history.held_by(call.actor).is_some();
        let caught = self.run.traps.set(Point::Answer, matches).catch(self.step.skip).await?;
        let copy = caught.copy;
        let ending = self.pause_holder(&caught, "just before an answer reaches it").await?;
        self.run.end_fault(ending);
        let first = self.run.history().calls.len();
        drop(caught);
        self.copies.resume(copy);
        let stale_write = || {
            let history = self.run.history();
            let has_lock = history.held_by(Actor::Copy(copy)).is_some();
            if has_lock { None } else { write_of(Actor::Copy(copy), &history.calls[first..]) }
        };
        let write = self.run.wait(DELAY, stale_write).await;
        self.run.involve(write);
        Some(())
    }

    /// Pauses a holder until another copy has got its lock and written. Returns the sentence about the end.
    async fn pause_holder(&self, caught: &Caught, moment: &str) -> Option<String> {
        let copy = caught.copy;
        let grant = self.run.history().held_by(Actor::Copy(copy))?.clone();
        self.copies.pause(copy);
        self.begin(
            caught,
            format!("copy {copy} is paused {moment}, while it holds the lock {:?}", grant.lock),
        );
        self.run.involve([grant.call]);
        let successor = || {
            self.run
                .history()
                .last_grant(&grant.lock)
                .filter(|last| last.token > grant.token)
                .cloned()
        };
        let limit = PAUSE_MAX.min(grant.lasts + HANDOVER_LIMIT);
        let Some(Grant { call, holder, .. }) = self.run.wait(limit, successor).await else {
            // Such a pause proves nothing about the lock.
            self.run.edit_fault(|fault| fault.has_hit = false);
            self.run.progress(&format!("no other copy has got the lock within {limit:?}"));
            return Some(format!("copy {copy} continues; no other copy has got the lock"));
        };
        let write = self
            .run
            .wait(EFFECT_LIMIT, || write_of(holder, &self.run.history().calls[call..]))
            .await;
        self.run.involve([call].into_iter().chain(write));
        Some(format!("copy {copy} continues; its lock has passed to {holder}"))
    }

    /// Delays a write and its retries: for a moment, or for `late-write` until the client has given up.
    pub(crate) async fn delay_write(&self) -> Option<()> {
        let mut trap = self.run.traps.set(Point::Request, |call, _| call.write().is_some());
        let caught = trap.catch(self.step.skip).await?;
        let copy = caught.copy;
        let write = caught.call;
        self.begin(&caught, format!("a write of copy {copy} is delayed in the network"));
        let limit = if self.step.fault == Kind::LateWrite { GIVE_UP_LIMIT } else { DELAY };
        let (attempts, has_given_up) = self.hold_attempts(trap, caught, limit).await;
        let after =
            if has_given_up { format!(", after copy {copy} has given up") } else { String::new() };
        self.run.end_fault(format!("the delayed write arrives{after}"));
        // The first attempt arrives first, so that the history knows which one has taken effect.
        let mut attempts = attempts.into_iter();
        drop(attempts.next());
        self.await_outcome(write).await;
        Some(())
    }

    /// Withholds the answers to a committed write and to its retries, until the client gives up.
    pub(crate) async fn drop_answers(&self) -> Option<()> {
        let mut trap = self.run.traps.set(Point::Answer, |call, _| call.committed().is_some());
        let caught = trap.catch(self.step.skip).await?;
        let copy = caught.copy;
        self.begin(&caught, format!("the answers to a write of copy {copy} are lost"));
        let (attempts, has_given_up) = self.hold_attempts(trap, caught, GIVE_UP_LIMIT).await;
        let last_wait =
            attempts.iter().filter_map(|attempt| self.run.history().calls[attempt.call].left).max();
        let end = match last_wait {
            Some(time) if has_given_up => {
                Line { time, text: format!("copy {copy} gives up waiting for an answer") }
            }
            _ => self.run.line(format!("copy {copy} gets its answer at last")),
        };
        self.run.edit_fault(|fault| fault.end = Some(end));
        Some(())
    }

    /// Holds a write and each attempt with its request id, until the client gives up or `limit` has passed.
    /// Returns the attempts, and whether the client has given up.
    async fn hold_attempts(
        &self,
        mut trap: Trap,
        first: Caught,
        limit: Duration,
    ) -> (Vec<Caught>, bool) {
        let write = self.run.history().calls[first.call].write().unwrap_or_default();
        let copy = first.copy;
        let mut attempts = vec![first];
        let has_given_up = self.run.until(limit, || {
            let history = self.run.history();
            while let Some(caught) = trap.waiting() {
                let is_retry = history.calls[caught.call]
                    .write()
                    .is_some_and(|other| other.is_retry_of(&write));
                if is_retry && caught.copy == copy {
                    attempts.push(caught);
                }
            }
            let mut departures = attempts.iter().map(|attempt| history.calls[attempt.call].left);
            departures.all(|left| left.is_some_and(|left| self.run.now() > left + QUIET))
        });
        let has_given_up = has_given_up.await;
        (attempts, has_given_up)
    }

    /// Kills a copy between the commit of its write and the answer.
    pub(crate) async fn kill_writer(&self) -> Option<()> {
        let caught = self
            .run
            .traps
            .set(Point::Answer, |call, _| call.committed().is_some())
            .catch(self.step.skip)
            .await?;
        self.begin(
            &caught,
            format!("copy {} is killed before it learns that its write succeeded", caught.copy),
        );
        self.copies.kill(caught.copy);
        caught.discard();
        self.run.end_fault("");
        Some(())
    }

    /// Kills a consumer when its acknowledgement arrives, and drops that.
    pub(crate) async fn kill_consumer(&self) -> Option<()> {
        let caught = self
            .run
            .traps
            .set(Point::Request, |call, _| !call.acknowledged().is_empty())
            .catch(self.step.skip)
            .await?;
        let settle = self.run.history().calls[caught.call].clone();
        self.begin(
            &caught,
            format!("copy {} is killed, and its acknowledgement is lost", caught.copy),
        );
        self.copies.kill(caught.copy);
        caught.discard();
        self.run.end_fault("");

        let positions = settle.acknowledged();
        let has_event = |call: &&Call| {
            let mut events = call.deliveries().into_iter().filter_map(|delivery| delivery.event);
            events.any(|event| positions.contains(&event.position))
        };
        let first = self.run.history().calls.iter().rfind(has_event)?.id;
        let write = write_of(settle.actor, &self.run.history().calls[first..settle.id]);
        self.run.involve([first].into_iter().chain(write));
        let redelivery = || {
            let history = self.run.history();
            history.calls.iter().filter(|call| call.time() > settle.start).find(has_event).cloned()
        };
        if let Some(again) = self.run.wait(EFFECT_LIMIT, redelivery).await {
            let write = self
                .run
                .wait(DELAY, || write_of(again.actor, &self.run.history().calls[again.id..]))
                .await;
            self.run.involve([again.id].into_iter().chain(write));
        }
        Some(())
    }

    /// Cuts a copy off from all nodes. The relay records whether that hits a call.
    pub(crate) async fn cut(&self) -> Option<()> {
        let copy = self.step.skip % self.copies.count() + 1;
        self.run.begin_fault(
            Kind::Cut,
            &[copy],
            format!("copy {copy} is cut off from the cluster"),
        );
        self.run.edit_fault(|fault| fault.has_hit = false);
        self.copies.get(copy).gate.set_cut(true);
        sleep(CUT).await;
        self.copies.get(copy).gate.set_cut(false);
        self.run.end_fault(format!("copy {copy} reaches the cluster again"));
        self.run.history().faults.last()?.has_hit.then_some(())
    }

    fn begin(&self, caught: &Caught, text: String) {
        self.run.begin_fault(self.step.fault, &[caught.copy], text);
        self.run.involve([caught.call]);
    }

    async fn await_outcome(&self, call: CallId) {
        self.run.until(EFFECT_LIMIT, || self.run.history().calls[call].end.is_some()).await;
    }
}

/// The first of these calls that is a write of `actor` and has ended.
fn write_of(actor: Actor, calls: &[Call]) -> Option<CallId> {
    let mut ended = calls.iter().filter(|call| call.actor == actor && call.end.is_some());
    ended.find(|call| call.write().is_some()).map(|call| call.id)
}
