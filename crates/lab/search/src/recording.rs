//! The logs of a feature level, with the hashes of the state and the outcomes after each entry.
//!
//! Later versions must apply them in the same way, or the members of a cluster would differ during an
//! upgrade. Each draft of a level gets a new recording, and a released level keeps its last one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::{
    explore::{Options, explore},
    log::{Log, Step},
    member::{Error, Member},
    requests::{OPERATIONS, operation_of},
};
use quorate_proto::command::v1::{command::Op, outcome};
use quorate_state_machine::{FIRST_LEVEL, draft_of};

/// The first bytes of the keys of some tables, which no level changes.
const HEAD_TABLE: u8 = 0x01;
const TIMER_TABLE: u8 = 0x50;
const REQUEST_TABLES: core::ops::RangeInclusive<u8> = 0x60..=0x63;

/// The logs of a feature level.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Recording {
    #[prost(message, repeated, tag = "1")]
    logs: Vec<Log>,
    /// The draft of the level that applied them.
    #[prost(uint32, tag = "2")]
    pub draft: u32,
}

/// An entry whose replay differs from the recording.
#[derive(Debug, thiserror::Error)]
#[error("entry {index} of log {log} leads to {difference}: {step}")]
pub struct ReplayError {
    log: usize,
    index: u64,
    difference: String,
    step: String,
}

/// Something that happens in a log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    /// This command does more than an empty entry would have done.
    Effect(&'static str),
    /// A timer of this kind fires.
    Timer(u8),
    /// A row of this table is written.
    Row(u8),
    /// This command is refused for this reason.
    Refusal(&'static str, i32),
    /// This command writes (true) or deletes a row of this table.
    Change(&'static str, u8, bool),
    /// A timer of this kind fires in an empty entry that writes (true) or deletes a row of this table.
    TimerChange(u8, u8, bool),
}

/// What happens at each feature level.
pub type Features = BTreeMap<u32, BTreeSet<Feature>>;

impl Feature {
    /// A recording must have each command, timer and table that any log has.
    const fn weight(&self) -> usize {
        if matches!(self, Self::Effect(_) | Self::Timer(_) | Self::Row(_)) { 100_000 } else { 1 }
    }
}

/// The commands up to a feature level.
pub fn commands(level: u32) -> impl Iterator<Item = &'static str> {
    OPERATIONS.iter().filter(move |op| op.level <= level).map(|operation| &*operation.name)
}

impl Recording {
    /// Explores so many seeds, and keeps the logs that add most features at this level for their
    /// size, up to `bytes_max`. A log ends before an entry that this program cannot apply.
    #[must_use]
    pub fn record(seeds: u64, level: u32, bytes_max: usize) -> Self {
        let candidate = |seed| {
            let found =
                explore(seed, Options { level, tries_freeing: false, ..Options::default() });
            let mut log = found.log;
            log.steps.truncate(found.result.err().map_or(usize::MAX, |failure| failure.index - 1));
            let mut features = stamp(&mut log).expect("these entries were applied before");
            let features = features.remove(&level).unwrap_or_default();
            (prost::Message::encoded_len(&log), log, features)
        };
        let mut candidates: Vec<_> = (0..seeds).map(candidate).collect();
        let mut recording = Self { logs: Vec::new(), draft: draft_of(level) };
        let mut bytes = 0;
        loop {
            candidates.retain(|(size, _, new)| !new.is_empty() && bytes + size <= bytes_max);
            let gain = |at: &usize| {
                let (size, _, new) = &candidates[*at];
                (new.iter().map(Feature::weight).sum::<usize>() << 30) / size
            };
            let Some(best) = (0..candidates.len()).max_by_key(gain) else { return recording };
            let (size, log, features) = candidates.swap_remove(best);
            candidates
                .iter_mut()
                .for_each(|(_, _, new)| new.retain(|feature| !features.contains(feature)));
            bytes += size;
            recording.logs.push(log);
        }
    }

    /// Applies the logs.
    ///
    /// # Errors
    /// The first entry after which the state or an outcome is not the recorded one.
    pub fn replay(&self) -> Result<(), ReplayError> {
        for (number, log) in self.logs.iter().enumerate() {
            let mut member = Member::new(log.config());
            for (index, step) in (1..).zip(&log.steps) {
                let difference = match member.follow(step) {
                    Err(error) => error.to_string(),
                    Ok(_) if member.state().hash != step.state_hash => "another state".to_owned(),
                    Ok(_) if member.outcome_hash != step.outcome_hash => "another outcome".into(),
                    Ok(_) => continue,
                };
                return Err(ReplayError { log: number, index, difference, step: step.to_string() });
            }
        }
        Ok(())
    }

    /// What happens in the logs.
    ///
    /// # Errors
    /// If an entry cannot be applied.
    pub fn features(&self) -> Result<Features, Error> {
        let mut all = Features::new();
        for log in &self.logs {
            for (level, features) in stamp(&mut log.clone())? {
                all.entry(level).or_default().extend(features);
            }
        }
        Ok(all)
    }
}

/// Applies a log and writes the hashes into it. Returns what happens in it.
fn stamp(log: &mut Log) -> Result<Features, Error> {
    let mut member = Member::new(log.config());
    let mut all = Features::new();
    let level = |member: &Member| member.machine.feature_level().max(FIRST_LEVEL);
    for step in &mut log.steps {
        let op = step.decode_command().op;
        let name = op.as_ref().map_or("none", |op| &*operation_of(op).name);
        let mut without = None;
        if !all.entry(level(&member)).or_default().contains(&Feature::Effect(name)) {
            let other = without.insert(member.fork()?);
            other.follow(&Step { command: Bytes::new(), ..step.clone() })?;
        }
        let (entry, applied) = member.follow(step)?;
        step.state_hash = member.state().hash;
        step.outcome_hash = member.outcome_hash;
        let features = all.entry(level(&member)).or_default();
        let changes = member.state().changes;
        let fired = changes.iter().filter_map(|(key, row)| {
            let (deadline, rest) = key.strip_prefix(&[TIMER_TABLE])?.split_first_chunk()?;
            (row.is_none() && u64::from_be_bytes(*deadline) <= entry.time.as_millis())
                .then(|| rest[0])
        });
        let fired: BTreeSet<u8> = fired.collect();
        features.extend(fired.iter().copied().map(Feature::Timer));
        let tables = || changes.iter().map(|(key, row)| (key[0], row.is_some()));
        let written = tables().filter(|(_, is_written)| *is_written);
        features.extend(written.map(|(table, _)| Feature::Row(table)));
        if let Some(outcome::Result::Refusal(refusal)) = step.result(&applied) {
            features.insert(Feature::Refusal(name, refusal.reason));
            continue;
        }
        let has_effect = match op {
            None | Some(Op::AdvanceTime(_)) => {
                for &kind in &fired {
                    features.extend(
                        tables().map(|(table, change)| Feature::TimerChange(kind, table, change)),
                    );
                }
                !fired.is_empty()
            }
            // This command only returns the number of its entry.
            Some(Op::InitProducer(_)) => true,
            Some(_) => without.is_some_and(|without| differs(&member, &without)),
        };
        features.extend(has_effect.then_some(Feature::Effect(name)));
        if fired.is_empty() {
            features.extend(tables().map(|(table, written)| Feature::Change(name, table, written)));
        }
    }
    Ok(all)
}

/// Whether two states differ in more than the requests that they remember.
fn differs(one: &Member, other: &Member) -> bool {
    let changes = |member: &Member| {
        let counts = |key: &Bytes| key[0] != HEAD_TABLE && !REQUEST_TABLES.contains(&key[0]);
        BTreeSet::from_iter(member.state().changes.iter().filter(|(key, _)| counts(key)).cloned())
    };
    one.machine.head() != other.machine.head()
        || one.machine.feature_level() != other.machine.feature_level()
        || changes(one) != changes(other)
}
