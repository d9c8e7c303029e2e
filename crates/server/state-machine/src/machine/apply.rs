//! Applies log entries to the state, in one atomic batch for each run of entries.
//!
//! The same entries give the same state, byte for byte, however they are divided into runs. An
//! entry that no version can decode changes nothing; one with an unknown command stops the machine,
//! and so does one that panics (`failure.rs`).

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;

use crate::{
    auth::counting,
    core::{
        Command, Error, QuotaCheck, Rate, Record, WriteBuffer, catch_refusal,
        command::{self, COMMAND_VERSION, validated_id},
        invalid,
        level::{self, FIRST_LEVEL, UnknownPart},
        request_id::Requests,
        rows::{
            applied::Applied,
            head::{self, Counters, Head},
            holds::RestoreHolds,
            write_buffer::{Finished, RunStart, timers::first_timer},
        },
        settings::{MachineConfig, PlantedPanic},
        tenant::{self, audit::Use, usage},
    },
    dedup, event, group,
    kv::{self, compaction, outline},
    machine::{
        caller::{self, Callers},
        failure::{self, ApplyFailure, Panic, Work},
        reports::Areas,
        restore, timers,
        watched::Watched,
    },
    session::ending,
    shard, sql, transaction,
};
use quorate_proto::command::v1::{self, Origin, Outcome, command::Op};
use quorate_raft::{Entry, Payload};
use quorate_store::{Store, StoreError};
use quorate_types::{LogIndex, LogTime, plant, planted_helper};

/// A run of entries ends early after about this many bytes of rows and outcomes.
const RUN_BYTES_MAX: usize = 16 << 20;

/// A run also ends before a command above this size in bytes, once it has removed more than
/// [`PASSED_KEYS_MAX`] keys. The many scans of such a command would each pass these keys, and no budget
/// may depend on the run.
const SHORT_BYTES: usize = 8 << 10;
const PASSED_KEYS_MAX: usize = 256;

/// Why entries were not applied. The stored state is that before the run.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The store failed. After [`StoreError::Damaged`] the same entries can be applied once the rows
    /// are repaired.
    #[error("the state cannot be stored, this node stops: {0}")]
    Store(#[from] StoreError),
    /// Other nodes may apply what this program would skip.
    #[error(
        "entry {index} has {part}, which this program does not know: start this node with a newer \
         version of Quorate, and it continues there"
    )]
    Unknown {
        /// The committed entry.
        index: LogIndex,
        /// What is unknown.
        part: String,
    },
    /// The next entry panics. The state stays readable, so the node need not stop.
    #[error("{0}")]
    Failed(ApplyFailure),
}

/// A run of entries that was applied to a buffer, and is not stored yet.
struct Run {
    /// The position of the last entry that the run began.
    last: usize,
    result: Result<Result<Finished, ApplyError>, Panic>,
}

/// The state machine.
#[derive(Debug)]
pub struct Machine {
    store: Arc<dyn Store>,
    config: MachineConfig,
    head: Head,
    counters: Counters,
    requests: Requests,
    callers: Callers,
    next_timer: Option<LogTime>,
    /// Whether `requests` and `next_timer` are those of the store.
    is_loaded: bool,
    /// The entry that panicked; only those before it are still applied.
    panicked: Option<(Entry, Panic)>,
}

impl Machine {
    /// Opens the state in a store; an empty store is the state before the first entry.
    ///
    /// # Errors
    /// If the store cannot be read or has an unknown format. Damaged rows other than the head fail
    /// only [`Machine::load`].
    pub fn open(store: Arc<dyn Store>, config: MachineConfig) -> Result<Self, StoreError> {
        let (head, counters) = head::load(store.as_ref())?;
        if counters.format > config.supported_level {
            return Err(StoreError::TooNew(level::too_old(
                counters.format,
                config.supported_level,
            )));
        }
        let mut machine = Self {
            store,
            config,
            head,
            counters,
            requests: Requests::default(),
            callers: Callers::default(),
            next_timer: None,
            is_loaded: false,
            panicked: None,
        };
        match machine.load() {
            Ok(()) | Err(StoreError::Damaged(_)) => Ok(machine),
            Err(error) => Err(error),
        }
    }

    /// Reads the remembered requests and the next timer, unless they are in memory.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn load(&mut self) -> Result<(), StoreError> {
        if !self.is_loaded {
            let timer = first_timer(self.store.as_ref(), LogTime::ZERO)?;
            self.next_timer = timer.map(|timer| timer.deadline);
            self.requests = dedup::blocks::load(self.store.as_ref())?;
            self.callers = Callers::new(self.config.rights_cache_bytes);
            self.is_loaded = true;
        }
        Ok(())
    }

    /// The position of the state in the log.
    #[must_use]
    pub fn head(&self) -> &Head {
        &self.head
    }

    /// The store that holds the state.
    #[must_use]
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }

    /// When the next timer is due, as in [`Applied::next_timer`].
    #[must_use]
    pub fn next_timer(&self) -> Option<LogTime> {
        self.next_timer
    }

    /// The feature level of the state; 0 before the founding.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        self.counters.format
    }

    /// What a restore holds back.
    #[must_use]
    pub fn restore_holds(&self) -> RestoreHolds {
        self.counters.holds
    }

    /// Applies consecutive entries in one atomic batch. Entries at or below the head are skipped. A
    /// run ends early if it becomes large, after an outline, and before an entry that panics or meets damage:
    /// [`Applied::head`] is its end, and the caller applies the rest.
    ///
    /// # Errors
    /// If the store fails or an entry is unknown: the node must stop. [`ApplyError::Failed`] if the
    /// entry after the head panics, and then at every later call.
    ///
    /// # Panics
    /// If an entry is missing between the head and the run.
    pub fn apply(&mut self, entries: &[Entry]) -> Result<Applied, ApplyError> {
        self.load()?;
        let first = entries.partition_point(|entry| entry.index <= self.head.index);
        let mut entries = &entries[first..];
        if let Some((failed, panic)) = &self.panicked {
            if failed.index == self.head.index.next() {
                return Err(ApplyError::Failed(panic.describe(failed, self.store.as_ref())));
            }
            entries = &entries[..entries.partition_point(|entry| entry.index < failed.index)];
        }
        if entries.is_empty() {
            let head = self.head.clone();
            let next_timer = self.next_timer();
            return Ok(Applied {
                head,
                next_timer,
                feature_level: self.feature_level(),
                ..Applied::default()
            });
        }
        let is_gapless =
            entries.iter().zip(1..).all(|(entry, n)| entry.index == self.head.index.forward(n));
        assert!(is_gapless, "entries are applied without a gap");
        let Run { last, result } = self.run(entries);
        let finished = match result {
            // The entries before the damage can still be applied.
            Ok(Err(ApplyError::Store(StoreError::Damaged(_)))) if last > 0 => {
                return self.apply(&entries[..last]);
            }
            Ok(finished) => finished?,
            Err(panic) => {
                plant!(UnknownCommandSkipped => return apply_without(self, entries, &entries[last]));
                self.panicked = Some((entries[last].clone(), panic));
                // The second run ends before the entry that panicked, or reports it if it is the
                // first.
                return self.apply(entries);
            }
        };
        Ok(self.commit(finished)?)
    }

    /// Stores the batch of a run, and moves the machine to its end.
    fn commit(&mut self, finished: Finished) -> Result<Applied, StoreError> {
        let Finished { batch, mut applied, counters, requests, timers_moved, timers_from } =
            finished;
        assert!(applied.head.time >= self.head.time, "log time never goes back");
        self.store.commit_changes(batch)?;
        self.is_loaded = true;
        if timers_moved {
            match timers_from.map_or(Ok(None), |from| first_timer(self.store.as_ref(), from)) {
                Ok(timer) => self.next_timer = timer.map(|timer| timer.deadline),
                // The batch is stored, so its outcomes must be returned. The next run fails instead.
                Err(_) => {
                    self.next_timer = timers_from;
                    self.is_loaded = false;
                }
            }
        }
        self.head = applied.head.clone();
        self.counters = counters;
        applied.feature_level = counters.format;
        applied.next_timer = self.next_timer();
        self.requests = requests;
        Ok(applied)
    }

    /// Applies entries to a buffer. That changes only the caches, which are loaded again unless the
    /// caller commits the result.
    fn run(&mut self, entries: &[Entry]) -> Run {
        self.is_loaded = false;
        let rows = Watched::new(self.store.as_ref());
        let requests = core::mem::take(&mut self.requests);
        let start = RunStart { head: self.head.clone(), counters: self.counters, requests };
        let mut buffer = WriteBuffer::new(&rows, &self.config, &Areas, start);
        buffer.expect_timers_from(self.next_timer);
        buffer.reserve(entries.len());
        let mut last = 0;
        let result = failure::catch(|| -> Result<Finished, ApplyError> {
            for (position, entry) in entries.iter().enumerate() {
                let is_long =
                    matches!(&entry.payload, Payload::Command(data) if data.len() > SHORT_BYTES);
                if is_long && buffer.removed_keys > PASSED_KEYS_MAX {
                    break;
                }
                last = position;
                let known = buffer.applied.outcomes.len();
                apply_entry(&mut buffer, &mut self.callers, entry).inspect_err(fail_if_corrupt)?;
                rows.check()?;
                let mut outcomes = buffer.applied.outcomes[known..].iter();
                if buffer.weight > RUN_BYTES_MAX
                    || outcomes.any(|(_, done)| outline::is_outline(done))
                {
                    break;
                }
            }
            Ok(buffer.finish())
        });
        // A failed read explains whatever followed it, also a panic.
        if let Err(error) = rows.check() {
            return Run { last, result: Ok(Err(error.into())) };
        }
        Run { last, result }
    }
}

/// Turns a contradiction between rows into a panic, which [`failure::catch`] reports as a failed entry.
/// Such rows have the right checksums and may be on every member, so they must not end the process.
fn fail_if_corrupt(error: &ApplyError) {
    if let ApplyError::Store(error @ StoreError::Corrupt(_)) = error {
        tracing::error!(%error, "the state contradicts itself");
        panic!("{error}");
    }
}

/// Applies one entry: the timers that are due, its payload, and a step of all background work.
fn apply_entry(
    buffer: &mut WriteBuffer<'_>,
    callers: &mut Callers,
    entry: &Entry,
) -> Result<(), ApplyError> {
    buffer.enter(entry);
    let first_block = buffer.applied.events.len();
    if buffer.counters.restored {
        Work::Step("restore").begin();
        match &entry.payload {
            // These two payloads carry the time of the backup, but the leap of revisions needs the
            // current time.
            Payload::Membership(founders) => {
                buffer.head.membership = founders.clone();
                return Ok(());
            }
            Payload::Noop => return Ok(()),
            Payload::Command(_) => restore::leap(buffer)?,
        }
    }
    fire_timers(buffer)?;
    apply_payload(buffer, callers, entry)?;
    continue_background_work(buffer, first_block)?;
    Work::Step("final-checks").begin();
    timers::schedule_pending_work(buffer);
    check_head(buffer);
    Ok(())
}

/// Handles the due timers in a unit of their own, so that a refused command does not undo them.
fn fire_timers(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    buffer.begin();
    Work::Step("timers").begin();
    timers::fire(buffer)?;
    Work::Step("usage").begin();
    usage::settle(buffer)?;
    Ok(())
}

fn apply_payload(
    buffer: &mut WriteBuffer<'_>,
    callers: &mut Callers,
    entry: &Entry,
) -> Result<(), ApplyError> {
    buffer.begin();
    Work::Payload.begin();
    match &entry.payload {
        Payload::Noop => {}
        Payload::Membership(membership) => buffer.head.membership = membership.clone(),
        Payload::Command(data) => apply_command(buffer, callers, data)?,
    }
    let is_planted = buffer.config.planted_panic == Some(PlantedPanic::Entry(entry.index));
    assert!(!is_planted, "{}", PlantedPanic::MESSAGE);
    Ok(())
}

/// Does a step of each area's background work. The entry's own events start at `first_block` in
/// [`Applied::events`].
fn continue_background_work(
    buffer: &mut WriteBuffer<'_>,
    first_block: usize,
) -> Result<(), StoreError> {
    if buffer.counters.ended_sessions > 0 {
        Work::Step("ended-sessions").begin();
        // This release gets a revision of its own, because it is not part of the command.
        buffer.begin();
        ending::step(buffer)?;
    }
    Work::Step("deletions").begin();
    kv::large::step(buffer)?;
    Work::Step("shard-members").begin();
    shard::follow_instances(buffer)?;
    Work::Step("compaction").begin();
    compaction::step(buffer)?;
    kv::retention::schedule_compaction(buffer);
    Work::Step("consumer-groups").begin();
    group::sweep(buffer)?;
    group::continue_counting(buffer);
    Work::Step("decisions").begin();
    transaction::drop_excess(buffer)?;
    Work::Step("views").begin();
    sql::inputs::appended(buffer, first_block)?;
    Work::Step("usage").begin();
    usage::settle(buffer)?;
    counting::continue_counting(buffer)?;
    Ok(())
}

/// Stops the node if the state contradicts itself, before it is stored.
fn check_head(buffer: &WriteBuffer<'_>) {
    compaction::check(buffer);
    let counters = &buffer.counters;
    assert!(counters.request_first <= counters.request_next, "remembered requests are numbered");
}

fn apply_command(
    buffer: &mut WriteBuffer<'_>,
    callers: &mut Callers,
    data: &Bytes,
) -> Result<(), ApplyError> {
    // A command is large, so it is decoded in place and never moved.
    let mut command = v1::Command::default();
    if let Err(error) = command.merge(data.clone()) {
        tracing::error!(index = %buffer.index, %error, "malformed command skipped");
        return Ok(());
    }
    let origin = command.origin.unwrap_or_default();
    let known = check_known(buffer, &command, data);
    let op = if known.is_ok() { command.op.as_ref() } else { None };
    plant!(UnknownCommandSkipped => let known = known.or(Ok::<_, UnknownPart>(())));
    known.map_err(|part| ApplyError::Unknown { index: buffer.index, part: part.to_string() })?;
    let decision = match op {
        _ if command.version != COMMAND_VERSION => {
            Err(invalid(format!("unknown command version {}", command.version)))
        }
        None => Err(invalid("unknown command")),
        Some(op) => {
            let jwt = command.jwt.as_ref();
            let rights = command.actor.map(|actor| callers.rights(buffer, actor, jwt));
            buffer.rights = rights.transpose()?;
            buffer.caller_address = command::decode_caller_address(&command.caller_address);
            let decision = catch_refusal(decide(buffer, callers, &origin, op))?;
            buffer.rights = None;
            buffer.caller_address = None;
            decision
        }
    };
    buffer.detach_from_command(data.len());
    match decision {
        Ok(Some(outcome)) => buffer.complete(&origin, outcome),
        Ok(None) => {}
        Err(refusal) => {
            buffer.rollback();
            buffer.complete(&origin, refusal);
        }
    }
    Ok(())
}

/// Fails with what this program does not know of a command.
///
/// # Panics
/// If the command is above the cluster's level: other members may not know it.
fn check_known(
    buffer: &WriteBuffer<'_>,
    command: &v1::Command,
    data: &[u8],
) -> Result<(), UnknownPart> {
    let raised = command.op.as_ref().and_then(level::level_set_by);
    let level = command.level.max(raised.unwrap_or(0));
    if level > buffer.config.supported_level {
        return Err(UnknownPart::Level(level));
    }
    if command.op.is_none() || command.version != COMMAND_VERSION {
        // Only the encoded form shows what the decoder has dropped.
        level::required_level(data)?;
    }
    let needed = command.level;
    let current = buffer.counters.format.max(FIRST_LEVEL);
    assert!(needed <= current, "it needs feature level {needed}, but the cluster has {current}");
    Ok(())
}

/// Executes a command, or repeats the response if it was executed before. There is no outcome yet
/// if the caller has to wait.
fn decide(
    buffer: &mut WriteBuffer<'_>,
    callers: &mut Callers,
    call: &Origin,
    op: &Op,
) -> Result<Option<Outcome>, Error> {
    let request_id = validated_id(op)?;
    if let Op::CommitQuery(commit) = op {
        // No client waits for a commit, so a query that may not continue is paused instead.
        let decision = caller::authorize_query(buffer, callers, commit)
            .and_then(|()| execute(buffer, call, op));
        return sql::pause_if_refused(buffer, commit, catch_refusal(decision)?);
    }
    // Authorization precedes deduplication, so that a stored outcome goes only to a caller that is
    // still allowed.
    caller::authorize(buffer, op)?;
    if let Op::CommitQueries(shared) = op {
        for commit in &shared.commits {
            let decision = decide(buffer, callers, call, &Op::CommitQuery(commit.clone()));
            if let Err(refusal) = catch_refusal(decision)? {
                sql::pause_for(buffer, commit, &refusal)?;
            }
            // Each commit is a unit of its own, so that a refusal undoes no other.
            usage::settle(buffer)?;
            buffer.begin();
        }
    }
    let Some(request_id) = request_id else { return execute(buffer, call, op) };
    let command = command::of(op);
    let fingerprint = command.fingerprint();
    let recalled = dedup::lookup(buffer, request_id, fingerprint)?;
    if recalled.is_none()
        && !command.is_self_deduplicating()
        && let Some(refusal) = dedup::refuse_forgotten(buffer, request_id)?
    {
        return Err(refusal.into());
    }
    plant!(RetryAppliedTwice => let recalled = None);
    if let Some(response) = recalled {
        return replay_outcome(buffer, call, command, response);
    }
    let outcome = execute(buffer, call, op)?;
    if let Some(outcome) = &outcome
        && dedup::quota::admit_sequence(buffer, op, request_id)?
    {
        dedup::remember(buffer, buffer.requester(), request_id, fingerprint, outcome)?;
    }
    Ok(outcome)
}

/// Executes a command within its budget and the quotas, and audits it.
fn execute(buffer: &mut WriteBuffer<'_>, call: &Origin, op: &Op) -> Result<Option<Outcome>, Error> {
    let command = command::of(op);
    let before = buffer.head.kv_revision();
    let mut decision = catch_refusal(command.apply(buffer, call))?;
    let bytes = match &mut decision {
        Ok(Some(outcome)) => {
            outline::omit_keys(&mut buffer.budget, outcome);
            outcome.encoded_len()
        }
        Ok(None) => {
            assert!(command.cancellation(*call).is_some(), "a call that waits can be cancelled");
            0
        }
        Err(_) => 0,
    };
    let outcome = buffer.budget.check(bytes).and(decision)?;
    let is_outline = buffer.budget.is_outline();
    let policy = command.policy();
    // A deletion may pass a lock to a waiter, but is never refused for that.
    if let Some(exceeded) = usage::settle_command(buffer, policy.adds_events())?
        && policy.quota == QuotaCheck::Enforced
    {
        return Err(exceeded.into());
    }
    if buffer.head.auth.version != 0
        && let Some(Outcome { result: Some(response) }) = &outcome
    {
        audit(buffer, op, command.audit(buffer, response))?;
    }
    Ok(outcome.map(|outcome| if is_outline { outline::wrap(outcome, before) } else { outcome }))
}

/// Appends the events of a command, unless it has changed nothing, or refuses it for their share.
fn audit(buffer: &mut WriteBuffer<'_>, op: &Op, records: Vec<Record>) -> Result<(), Error> {
    let Some(first) = records.first() else { return Ok(()) };
    let command = command::of(op);
    #[cfg(any(test, feature = "simulated"))]
    assert!(command.may_audit(), "{} has an event without an address", first.action);
    // A recorded call has its effect outside the state, so it is audited without a change.
    if !matches!(op, Op::RecordCall(_)) && !buffer.has_changed()? {
        return Ok(());
    }
    match command.policy().rate {
        Rate::Freeing | Rate::Abort { .. } | Rate::Erasure => {}
        Rate::Commit { .. } => tenant::audit::check(buffer, &first.object, Use::Overdrawn)?,
        _ => tenant::audit::check(buffer, &first.object, Use::Full)?,
    }
    Ok(records.into_iter().try_for_each(|record| event::audit::append(buffer, record))?)
}

/// Responds to a retry with the first attempt's outcome, unless its grant has ended since. A
/// session that was opened for the grant has its whole TTL from here on, as the response states.
fn replay_outcome(
    buffer: &mut WriteBuffer<'_>,
    call: &Origin,
    command: &dyn Command,
    response: Outcome,
) -> Result<Option<Outcome>, Error> {
    plant!(EndedGrantRepeated => return Ok(Some(response)));
    command.confirm(buffer, call, &response)?;
    Ok(Some(response))
}

planted_helper! {
    fn apply_without(machine: &mut Machine, all: &[Entry], failed: &Entry) -> Result<Applied, ApplyError> {
        let mut entries = all.to_vec();
        entries[failed.index.since(machine.head.index) as usize - 1].payload = Payload::Noop;
        machine.config.planted_panic = None;
        machine.apply(&entries)
    }
}

#[cfg(test)]
mod tests;
