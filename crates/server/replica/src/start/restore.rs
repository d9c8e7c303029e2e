//! Opens the state that a node starts with: its own, or that of a backup if the directory is empty
//! (decision 6).
//!
//! A restore takes effect with one rename. Before it, the directory counts as empty; after it, the
//! node starts as after any crash. So the option that names the backup may stay on the command
//! line.

use std::{path::Path, sync::Arc};

use crate::{Error, RestoreError, Tuning};
use quorate_runtime::Clock;
use quorate_state_machine as machine;
use quorate_state_machine::{RestoreOptions, View};
use quorate_storage::{DataDir, backup};
use quorate_store::Store;
use quorate_types::LogIndex;

/// Opens the node's state. In an empty directory, the backup is restored first.
pub(crate) fn open_state(
    data: &DataDir,
    backup: Option<&Path>,
    tuning: &Tuning,
) -> Result<Arc<dyn Store>, Error> {
    let Some(file) = backup else { return Ok(data.open_state()?) };
    if data.has_state() || data.identity().log_begun {
        check_restored(data, file)
    } else {
        let lock_wait = tuning.restore_lock_wait;
        let revision_min = tuning.restore_revision_min;
        restore(data, file, RestoreOptions { lock_wait, revision_min })
    }
}

/// The directory is in use. That is fine if it was restored from this backup.
fn check_restored(data: &DataDir, file: &Path) -> Result<Arc<dyn Store>, Error> {
    let used = || RestoreError::Used { path: data.path().into() };
    // A restored log never begins at 0. The start reports the lost state, and the one after its repair
    // compares the backups.
    let needs_state = || !data.log_start().is_ok_and(LogIndex::is_zero);
    if !data.has_state() && !needs_state() {
        return Err(used().into());
    }
    let store = data.open_state()?;
    let view = View::new(store.snapshot());
    let known = match view.restored_from() {
        // The digest comes first. The options of the restore may follow after a space.
        Ok(Some(source)) => source.split(' ').next().unwrap_or_default().to_owned(),
        Ok(None) if view.head()?.index.is_zero() && needs_state() => return Ok(store),
        Ok(None) => return Err(used().into()),
        // Only a running node can repair the row.
        Err(quorate_store::StoreError::Damaged(_)) => return Ok(store),
        Err(error) => return Err(error.into()),
    };
    match backup::digest_of(file) {
        Ok(given) if given.to_string() == known => {
            tracing::info!(backup = known, "restored before; continuing with the existing state");
        }
        Ok(given) => {
            return Err(Error::Restore(RestoreError::OtherBackup {
                path: data.path().into(),
                known,
                file: file.into(),
                given: given.to_string(),
            }));
        }
        Err(error) if error.is_absent() => {
            tracing::info!(
                backup = known,
                "restored before; the backup file is gone and not needed"
            );
        }
        Err(error) => return Err(RestoreError::Backup(error).into()),
    }
    Ok(store)
}

fn restore(data: &DataDir, file: &Path, options: RestoreOptions) -> Result<Arc<dyn Store>, Error> {
    let (store, pending) = data.begin_state()?;
    let loaded = backup::load(file, store.as_ref()).map_err(RestoreError::Backup)?;
    let digest = loaded.digest.to_string();
    let head = machine::restore_with(store.as_ref(), &digest, options)?;
    data.switch_state(pending)?;
    tracing::info!(
        file = %file.display(), backup = digest, cluster = loaded.header.cluster_id,
        index = head.index.value(), revision = loaded.header.revision, "restored from a backup"
    );
    let report = View::new(store.snapshot()).restore_report(Clock::start().wall())?;
    for line in report.iter().flat_map(machine::restore_lines) {
        // `quorate up` prints this field.
        tracing::warn!(restore_report = %line, "restored");
    }
    if head.auth.version != 0 {
        tracing::warn!(
            "tokens and grants that were revoked after the backup are valid again; revoke them again"
        );
    }
    Ok(store)
}
