//! One state machine that follows a log, and the hash of what it answers.

use std::{fmt::Display, sync::Arc};

use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{
    log::Step,
    store::{HashedStore, State},
};
use quorate_proto::command::v1::{Refusal, outcome};
use quorate_raft::Entry;
use quorate_state_machine::{
    Applied, Machine, MachineConfig, SnapshotLoader, SnapshotWriter, View, restore, restore_with,
};
use quorate_store::Store as _;

/// Why a member cannot continue.
pub(crate) type Error = Box<dyn core::error::Error>;

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The name of the invariant.
    pub rule: &'static str,
    /// What was found.
    pub detail: String,
    /// The index of the entry after which it was found.
    pub index: usize,
}

impl Failure {
    pub(crate) fn new(rule: &'static str, detail: impl Display, index: usize) -> Self {
        Self { rule, detail: detail.to_string(), index }
    }
}

#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) machine: Machine,
    store: Arc<HashedStore>,
    config: MachineConfig,
    /// The hash of all its outcomes, in their order. Recorded logs contain it, so it must never change.
    pub(crate) outcome_hash: u64,
}

impl Member {
    pub(crate) fn new(config: MachineConfig) -> Self {
        Self::open(Arc::default(), config, 0).expect("an empty store opens")
    }

    fn open(store: Arc<HashedStore>, config: MachineConfig, hash: u64) -> Result<Self, Error> {
        let machine = Machine::open(Arc::clone(&store) as _, config.clone())?;
        Ok(Self { machine, store, config, outcome_hash: hash })
    }

    pub(crate) fn state(&self) -> State {
        self.store.state()
    }

    pub(crate) fn view(&self) -> View {
        View::new(self.store.snapshot())
    }

    /// Another member with the same rows.
    pub(crate) fn fork(&self) -> Result<Self, Error> {
        Self::open(Arc::new(HashedStore::new(self.state())), self.config.clone(), self.outcome_hash)
    }

    /// The state after a restore of this member's rows.
    pub(crate) fn restored(&self) -> Result<State, Error> {
        let store = HashedStore::new(self.state());
        restore(&store, "another backup")?;
        Ok(store.state())
    }

    /// Another member, which has loaded a snapshot of this one.
    pub(crate) fn copy(&self) -> Result<Self, Error> {
        let store = Arc::<HashedStore>::default();
        let mut loader = SnapshotLoader::new(store.as_ref());
        for chunk in SnapshotWriter::new(self.store.snapshot()) {
            loader.feed(&chunk?)?;
        }
        loader.finish()?;
        Self::open(store, self.config.clone(), self.outcome_hash)
    }

    /// Carries out a step.
    pub(crate) fn follow(&mut self, step: &Step) -> Result<(Entry, Applied), Error> {
        if step.restores {
            restore_with(self.store.as_ref(), "a backup", step.restore_options())?;
            *self = Self::open(Arc::clone(&self.store), self.config.clone(), self.outcome_hash)?;
        }
        let entry = step.entry(self.machine.head());
        let applied = self.apply(core::slice::from_ref(&entry))?;
        Ok((entry, applied))
    }

    /// Applies entries in one run, which may end early.
    pub(crate) fn apply(&mut self, entries: &[Entry]) -> Result<Applied, Error> {
        let applied = self.machine.apply(entries)?;
        for (origin, outcome) in &applied.outcomes {
            // The text of a refusal is no part of a feature level.
            let mut encoded = match &outcome.result {
                Some(outcome::Result::Refusal(refusal)) => {
                    Refusal { message: String::new(), ..refusal.clone() }.encode_to_vec()
                }
                _ => outcome.encode_to_vec(),
            };
            encoded.extend(origin.encode_to_vec());
            self.outcome_hash = xxh3_64_with_seed(&encoded, self.outcome_hash);
        }
        Ok(applied)
    }
}
