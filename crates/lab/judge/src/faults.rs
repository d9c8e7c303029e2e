//! The faults that are aimed at the calls of a copy.
//!
//! Each is a fixed rule: it waits for a call that matches, does its harm, and records the calls that show its effect.
//! It returns `None` if no call has matched. No fault judges the program.

use std::time::Duration;

use tokio::time::sleep;

use crate::{
    call::{Actor, Call, CallId, Grant},
    copies::Copies,
    history::History,
    plan::{Kind, Step},
    run::Run,
    trap::{AIM_LIMIT, Caught, Point, Trap},
};
use quorate_proto::group::v1::{FetchRequest, SettleRequest};

/// The longest pause of a holder, and how much longer than its TTL it may be.
const PAUSE_MAX: Duration = Duration::from_secs(120);
const HANDOVER_LIMIT: Duration = Duration::from_secs(8);

/// How long a fault waits for a call that shows its effect.
const EFFECT_LIMIT: Duration = Duration::from_secs(4);

/// How long a late write waits for others that overtake it.
const RIVALS_LIMIT: Duration = Duration::from_secs(6);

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
    let has_writes = || history.of_copies().any(|call| call.write().is_some());
    match kind {
        Kind::HoldWrite => history.has_grants() && has_writes(),
        Kind::HoldAnswer | Kind::PauseHolder => history.has_grants(),
        Kind::DelayWrite
        | Kind::LateWrite
        | Kind::OrphanWrite
        | Kind::DropAnswers
        | Kind::KillWriter => has_writes(),
        Kind::KillConsumer => history.of_copies().any(|call| !call.deliveries().is_empty()),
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
        self.pause_until_handover(copy, Some(write), "just before its write").await?;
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
        self.pause_until_handover(copy, Some(caught.call), "just before an answer reaches it")
            .await?;
        drop(caught);
        self.resume_former_holder(copy).await;
        Some(())
    }

    /// Pauses a holder while it waits for no answer, so during its own work, such as a call to another system.
    pub(crate) async fn pause_holder(&self) -> Option<()> {
        let working = || {
            let history = self.run.history();
            self.copies.numbers().find(|copy| {
                let Some(grant) = history.held_by(Actor::Copy(*copy)) else { return false };
                let mut own =
                    history.calls[grant.call..].iter().filter(|call| call.actor == grant.holder);
                own.all(|call| call.is_answered || call.left.is_some() || !call.is_work())
            })
        };
        let copy = self.run.wait(AIM_LIMIT, working).await?;
        self.pause_until_handover(copy, None, "during its own work").await?;
        self.resume_former_holder(copy).await;
        Some(())
    }

    /// Pauses a holder until another copy has got its lock, and has written or released it.
    async fn pause_until_handover(
        &self,
        copy: u64,
        caught: Option<CallId>,
        moment: &str,
    ) -> Option<()> {
        let grant = self.run.history().held_by(Actor::Copy(copy))?.clone();
        self.copies.pause(copy);
        let text =
            format!("copy {copy} is paused {moment}, while it holds the lock {:?}", grant.lock);
        self.run.begin_fault(self.step.fault, &[copy], text);
        self.run.involve([grant.call].into_iter().chain(caught));
        let successor = || {
            let last = self.run.history().last_grant(&grant.lock).cloned();
            last.filter(|last| last.token > grant.token)
        };
        let limit = PAUSE_MAX.min(grant.lasts + HANDOVER_LIMIT);
        let Some(Grant { call, holder, .. }) = self.run.wait(limit, successor).await else {
            // Such a pause proves nothing about the lock.
            self.run.edit_fault(|fault| fault.has_hit = false);
            self.run.progress(&format!("no other copy has got the lock within {limit:?}"));
            self.run
                .end_fault_with(format!("copy {copy} continues; no other copy has got the lock"));
            return Some(());
        };
        let write = || write_of(holder, &self.run.history().calls[call..]);
        let has_released = || self.run.history().held_by(holder).is_none();
        self.run.until(EFFECT_LIMIT, || write().is_some() || has_released()).await;
        self.run.involve([call].into_iter().chain(write()));
        self.run.end_fault_with(format!("copy {copy} continues; its lock has passed to {holder}"));
        Some(())
    }

    /// Resumes a copy, and adds its next write to the story, unless it has a new lock by then.
    async fn resume_former_holder(&self, copy: u64) {
        let first = self.run.history().calls.len();
        self.copies.resume(copy);
        let stale_write = || {
            let history = self.run.history();
            let has_lock = history.held_by(Actor::Copy(copy)).is_some();
            if has_lock { None } else { write_of(Actor::Copy(copy), &history.calls[first..]) }
        };
        let write = self.run.wait(DELAY, stale_write).await;
        self.run.involve(write);
    }

    /// Delays a write and its retries. `delay-write` does so for a moment. `late-write` waits until the client has
    /// given up, and `orphan-write` kills it; both then wait for other writes that the late one can spoil.
    pub(crate) async fn delay_write(&self) -> Option<()> {
        let kind = self.step.fault;
        let mut trap = self.run.traps.set(Point::Request, |call, _| call.write().is_some());
        let caught = trap.catch(self.step.skip).await?;
        let copy = caught.copy;
        let call = caught.call;
        let mut text = format!("a write of copy {copy} is delayed in the network");
        if kind == Kind::OrphanWrite {
            text += ", and the copy is killed";
            self.copies.kill(copy);
        }
        self.begin(&caught, text);
        let limit = if kind == Kind::DelayWrite { DELAY } else { GIVE_UP_LIMIT };
        let (attempts, has_given_up) = self.hold_attempts(trap, caught, limit).await;
        if has_given_up && kind != Kind::DelayWrite {
            self.await_rivals(call).await;
        }
        let after = if has_given_up { ", after its sender has stopped waiting" } else { "" };
        self.run.end_fault_with(format!("the delayed write arrives{after}"));
        // The first attempt arrives first, so that the history knows which one has taken effect.
        let mut attempts = attempts.into_iter();
        drop(attempts.next());
        self.await_outcome(call).await;
        Some(())
    }

    /// Waits for two later writes to the keys or streams of a held one. The first may only repeat it.
    async fn await_rivals(&self, held: CallId) {
        let write = self.run.history().calls[held].write().unwrap_or_default();
        let has_two = || {
            let history = self.run.history();
            let later = history.calls[held..].iter().filter_map(Call::committed);
            later.filter(|other| other.overlaps(&write)).nth(1).is_some()
        };
        self.run.until(RIVALS_LIMIT, has_two).await;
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
        if has_given_up {
            self.run.end_fault_with(format!("copy {copy} gives up waiting for an answer"));
            self.run.edit_fault(|fault| fault.end = last_wait);
        } else {
            self.run.end_fault_with(format!("copy {copy} gets its answer at last"));
        }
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
        self.run.end_fault();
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
        self.run.end_fault();

        self.follow_redelivery(&settle).await;
        Some(())
    }

    /// Adds both deliveries of an unacknowledged event to the story, each with its consumer's next write.
    async fn follow_redelivery(&self, settle: &Call) {
        let positions = settle.acknowledged();
        let group = settle.of::<SettleRequest>().unwrap_or_default().0.group;
        let has_event = |call: &&Call| {
            let mut events = call.deliveries().into_iter().filter_map(|delivery| delivery.event);
            events.any(|event| positions.contains(&event.position))
                && call.of::<FetchRequest>().is_some_and(|(fetch, _)| fetch.group == group)
        };
        let first = self.run.history().calls[..settle.id]
            .iter()
            .filter(|call| call.actor == settle.actor)
            .rfind(has_event)
            .map(|call| call.id);
        let write = first
            .and_then(|first| write_of(settle.actor, &self.run.history().calls[first..settle.id]));
        self.run.involve(first.into_iter().chain(write));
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
        self.run.end_fault_with(format!("copy {copy} reaches the cluster again"));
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
