//! Moves the state from the redb file of earlier releases into the engine's file, and back.
//!
//! The copy is written under another name, synced, read again and compared with the original. Then
//! the `identity` file switches to it, and only then is the original deleted. After a crash or an
//! error at any point, the file that the identity names is whole. Earlier releases refuse the
//! identity of a migrated directory, so none of them starts without its state.

use std::{fs, path::Path};

use super::{DataDir, INCOMING_FILE, STATE_FILE, remove, with_advice};
use crate::{
    Error, Loaded, Step, WalOptions, reached,
    store::{Engine, redb::RedbFile},
};
use quorate_machine::{
    Machine, MachineConfig, raised_level,
    store::{Batch, Reader as _, Rows, Store as _, StoreError},
};
use quorate_raft::Payload;
use quorate_types::LogIndex;

pub(super) const REDB_FILE: &str = "rows.redb";
pub(super) const INCOMING_REDB_FILE: &str = "incoming.redb";

/// The last feature level that a release with a redb file supports.
const REDB_LEVEL_MAX: u32 = 6;

/// Rows are copied in batches of about so many bytes.
const BATCH_BYTES: usize = 1 << 20;

impl DataDir {
    /// Moves the state of an earlier release into the current format; returns whether there was one.
    /// [`DataDir::open_state`] does this too. It needs as much free disk space as the rows take.
    ///
    /// # Errors
    /// If the old state is damaged or the disk fails. The old state is then still in force.
    pub fn migrate(&self) -> Result<bool, Error> {
        let (old, new) = (self.inner.state(REDB_FILE), self.inner.state(STATE_FILE));
        let copies = old.exists() && !(self.identity().migrated && new.exists());
        if copies {
            tracing::info!(file = %old.display(), "migrating the state");
            self.copy_state(INCOMING_FILE, STATE_FILE, |copy| import(&old, copy))?;
            tracing::info!(file = %new.display(), "the state is migrated");
        }
        self.switch_format(true, &old)?;
        Ok(copies)
    }

    /// Moves the state back into the format of earlier releases; returns whether it had another.
    ///
    /// # Errors
    /// If no such release can use the state, because its feature level is above 6. If it is
    /// damaged, or the disk fails. The current state is then still in force.
    pub fn migrate_back(&self) -> Result<bool, Error> {
        if !self.identity().migrated {
            return Ok(false);
        }
        let store = self.open_state()?;
        let machine = Machine::open(store.clone(), MachineConfig::default())?;
        let level = machine.feature_level().max(self.level_in_log(machine.head().index)?);
        if level > REDB_LEVEL_MAX {
            return Err(Error::NoWayBack { path: self.path().into(), level });
        }
        self.copy_state(INCOMING_REDB_FILE, REDB_FILE, |copy| {
            RedbFile::open(copy)?.fill(&*store)?;
            compare(store.scan(&[], None), RedbFile::open(copy)?.rows()?)
        })?;
        self.switch_format(false, &self.inner.state(STATE_FILE))?;
        Ok(true)
    }

    /// The highest level that the log sets from an entry on. After a crash, the state may lack it.
    fn level_in_log(&self, from: LogIndex) -> Result<u32, Error> {
        if !self.identity().raised {
            return Ok(0);
        }
        let (_, groups) =
            self.open_wal_loading(WalOptions::default(), Loaded { from, bytes: 0 })?;
        let entries = groups.values().flat_map(|group| &group.entries);
        let levels = entries.filter_map(|entry| match &entry.payload {
            Payload::Command(command) => raised_level(command),
            _ => None,
        });
        Ok(levels.max().unwrap_or(0))
    }

    /// Lets `write` create the file `copy`, and renames it. If that fails, nothing is left of it.
    fn copy_state(
        &self,
        copy: &str,
        name: &str,
        write: impl FnOnce(&Path) -> Result<(), StoreError>,
    ) -> Result<(), Error> {
        let copy = self.inner.state(copy);
        if let Err(error) = write(&copy) {
            // Otherwise the next start deletes it.
            let _left = remove(&copy);
            return Err(match error.is_corruption() {
                true => with_advice(error).into(),
                false => Error::Migration { why: error.0 },
            });
        }
        reached(Step::Durable);
        fs::rename(&copy, self.inner.state(name))
            .map_err(|error| Error::io("rename", copy.display().to_string(), error))?;
        reached(Step::Renamed);
        self.sync_state_directory()
    }

    /// Records which file is in force, and then deletes the other.
    fn switch_format(&self, migrated: bool, other: &Path) -> Result<(), Error> {
        self.inner.change_identity(|identity| {
            identity.migrated = migrated;
            Ok(())
        })?;
        if other.exists() {
            reached(Step::Switched);
            remove(other)
                .map_err(|error| Error::io("remove", other.display().to_string(), error))?;
        }
        Ok(())
    }
}

fn import(old: &Path, copy: &Path) -> Result<(), StoreError> {
    let (old, engine) = (RedbFile::open(old)?, Engine::open_path(copy)?);
    let (mut batch, mut bytes) = (Batch::default(), 0);
    for row in old.rows()? {
        let (key, value) = row?;
        bytes += key.len() + value.len();
        batch.rows.push((key, Some(value)));
        if bytes >= BATCH_BYTES {
            engine.commit(core::mem::take(&mut batch))?;
            reached(Step::Loading);
            bytes = 0;
        }
    }
    engine.commit(batch)?;
    engine.persist()?;
    drop(engine);
    compare(old.rows()?, Engine::open_path(copy)?.scan(&[], None))
}

fn compare(mut original: Rows<'_>, mut copy: Rows<'_>) -> Result<(), StoreError> {
    loop {
        let row = original.next().transpose()?;
        if row != copy.next().transpose()? {
            return Err(StoreError("the copy differs from the state".to_owned()));
        }
        if row.is_none() {
            return Ok(());
        }
    }
}
