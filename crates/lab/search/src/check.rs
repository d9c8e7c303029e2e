//! Applies a log, and checks the invariants of the state machine on the way.
//!
//! A leader applies each entry alone. A follower starts again from snapshots and applies long runs.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::{
    archives::Archives,
    freeing::{self, Freed},
    isolation::oracle,
    log::{Log, Step},
    member::{Error, Failure, Member},
    requests::PERSONAL_STREAM,
    restores::{self, Holds},
    subjects,
    tables::{Coverage, check_entry},
    views,
};
use quorate_proto::{
    command::v1::{command::Op, outcome},
    event::v1::{EraseStreamResponse, ErasureState},
};
use quorate_raft::Entry;
use quorate_state_machine::{Applied, ApplyError};

const FREEING_RULE: &str = "freeing-is-not-refused";

/// Applies a whole log.
///
/// # Errors
/// The first violated invariant.
pub fn check(log: &Log) -> Result<(), Failure> {
    check_for(log, FREEING_RULE)
}

/// Like `check`, but it omits slow checks that cannot violate this rule.
pub(crate) fn check_for(log: &Log, rule: &str) -> Result<(), Failure> {
    if let Some(attack) = log.attack {
        return oracle::check(log, attack);
    }
    let mut checker = Checker::new(log, rule == FREEING_RULE);
    for step in &log.steps {
        checker.follow(step)?;
    }
    checker.finish()
}

#[derive(Debug)]
pub(crate) struct Checker {
    pub(crate) leader: Member,
    follower: Member,
    /// The entries that the follower has not applied yet.
    backlog: Vec<Entry>,
    index: usize,
    /// The running erasure of the personal stream's name, unless a later command has stored it again.
    erasure: Option<u64>,
    /// The id of that stream's last erasure. A retry gets an id that is not higher.
    last_erasure: u64,
    /// After how many erasures the state was searched for the name.
    pub(crate) erasures_checked: u64,
    pub(crate) tables: Coverage,
    holds: Holds,
    archives: Archives,
    /// `None` if commands are not tried above the quotas.
    pub(crate) freed: Option<Freed>,
}

impl Checker {
    pub(crate) fn new(log: &Log, tries_freeing: bool) -> Self {
        let leader = Member::new(log.config());
        let follower = Member::new(log.config());
        Self {
            leader,
            follower,
            backlog: Vec::new(),
            index: 0,
            erasure: None,
            last_erasure: 0,
            erasures_checked: 0,
            tables: Coverage::default(),
            holds: Holds::default(),
            archives: Archives::default(),
            freed: tries_freeing.then(Freed::new),
        }
    }

    pub(crate) fn follow(&mut self, step: &Step) -> Result<Applied, Failure> {
        if step.sends_snapshot || step.restores {
            self.finish()?;
        }
        self.index += 1;
        if step.sends_snapshot {
            self.follower = self.require("snapshot-continues", |checker| checker.leader.copy())?;
        }
        self.require(FREEING_RULE, |Self { leader, freed, .. }| {
            freed.as_mut().map_or(Ok(()), |freed| freeing::check(leader, step, freed))
        })?;
        let (entry, applied) =
            self.require("entry-applies", |checker| checker.leader.follow(step))?;
        if step.restores {
            self.require("snapshot-continues", |checker| checker.follower.follow(step))?;
        } else {
            self.backlog.push(entry);
        }
        self.require("tables-as-declared", |checker| check_entry(&checker.leader.state()))?;
        self.require("restore-holds-locks", |checker| checker.holds.check_locks(step, &applied))?;
        self.require("restore-holds-retention", |checker| {
            checker.holds.check_retention(step, &checker.leader)
        })?;
        self.require("archive-holds-log", |checker| checker.archives.check(step, &checker.leader))?;
        self.require("erased-name-is-gone", |checker| checker.follow_erasure(step, &applied))?;
        Ok(applied)
    }

    pub(crate) const fn follows_erasure(&self) -> bool {
        self.erasure.is_some()
    }

    fn follow_erasure(&mut self, step: &Step, applied: &Applied) -> Result<(), Error> {
        let name = PERSONAL_STREAM.as_bytes();
        if step.command.windows(name.len()).any(|part| part == name) {
            match step.result(applied) {
                Some(outcome::Result::Refusal(_)) => {}
                Some(outcome::Result::EraseStream(EraseStreamResponse { erasure: Some(new) })) => {
                    // A repetition has an old id too, but a retry starts nothing.
                    let op = step.decode_command().op;
                    let is_no_retry =
                        matches!(op, Some(Op::EraseStream(erase)) if erase.request_id.is_empty());
                    if new.erasure_id > self.last_erasure || is_no_retry {
                        self.last_erasure = self.last_erasure.max(new.erasure_id);
                        self.erasure = new.erases_name.then_some(new.erasure_id);
                    }
                }
                _ => self.erasure = None,
            }
        }
        let Some(id) = self.erasure else { return Ok(()) };
        let view = self.leader.view();
        let erasure = view.erasure(id)?;
        if erasure.state() == ErasureState::Removing {
            return Ok(());
        }
        self.erasure = None;
        self.erasures_checked += 1;
        // A query that is still there may write the stream again at once.
        if view.stream_bounds(PERSONAL_STREAM)?.exists {
            return Ok(());
        }
        match view.row_with_erased_name(PERSONAL_STREAM, &erasure)? {
            Some((key, value)) => Err(format!("the row {key:?} has it: {value:?}").into()),
            None => Ok(()),
        }
    }

    /// Checks the invariants that read the whole state.
    pub(crate) fn finish(&mut self) -> Result<(), Failure> {
        self.require("snapshot-continues", Self::catch_up)?;
        self.require("bindings-name-what-exists", |checker| {
            subjects::check(&checker.leader.view())
        })?;
        self.require("state-is-readable", |checker| views::check(&checker.leader.view()))?;
        self.require("counters-equal-rows", |checker| Ok(checker.leader.view().recount()?))?;
        let restored = self.require("tables-as-declared", |checker| {
            let restored = checker.leader.restored()?;
            checker.tables.check_restore(&restored).map(|()| restored)
        })?;
        self.require("restore-dismisses-members", |_| restores::check_members(restored))
    }

    fn catch_up(&mut self) -> Result<(), Error> {
        let leader = &self.leader;
        let follower = &mut self.follower;
        while follower.machine.head().index < leader.machine.head().index {
            follower.apply(&self.backlog)?;
        }
        self.backlog.clear();
        let ours = leader.state();
        let theirs = follower.state();
        if ours.hash != theirs.hash {
            let differs = ours.rows.iter().rfind(|(key, row)| theirs.rows.get(*key) != Some(row));
            return Err(format!("the follower has another state, as in {differs:?}").into());
        }
        if leader.outcome_hash != follower.outcome_hash {
            return Err("the follower has other outcomes".into());
        }
        if leader.machine.next_timer() != follower.machine.next_timer() {
            return Err("the follower has another next timer".into());
        }
        Ok(())
    }

    /// Turns an error or a panic of `action` into a failure.
    pub(crate) fn require<T>(
        &mut self,
        rule: &'static str,
        action: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<T, Failure> {
        let detail = match catch_unwind(AssertUnwindSafe(|| action(self))) {
            Ok(Ok(result)) => return Ok(result),
            Ok(Err(error)) => match error.downcast_ref() {
                Some(ApplyError::Failed(failure)) => {
                    format!("{failure}: {}", failure.panic_message)
                }
                _ => error.to_string(),
            },
            Err(panic) => {
                let text = panic.downcast_ref::<String>().map(String::as_str);
                let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
                format!("panic: {}", text.unwrap_or_default())
            }
        };
        Err(Failure { rule, detail, index: self.index })
    }
}
