//! What `follow` and `promote` both do in a standby's directory.

use std::sync::Arc;

use super::{fault::Fault, state::Replay};
use crate::{
    archive::{Archive, Base},
    failure::Failure,
};
use quorate_state_machine::View;
use quorate_storage::backup::{StandbyDir, StandbyError, StandbyNotes};
use quorate_store::Store;

/// The failure for a directory: a mistake of the command line, unless a later attempt may succeed.
pub(super) fn unusable(error: StandbyError) -> Failure {
    match error {
        StandbyError::InUse { .. } | StandbyError::Directory(_) => Failure::failed(error),
        _ => Failure::usage(error),
    }
}

/// The cluster of a state; `None` once a promotion has restored it.
pub(super) fn cluster_of(store: &dyn Store) -> Result<Option<String>, Fault> {
    Ok(View::new(store.snapshot()).cluster_id()?.map(|id| id.to_string()))
}

/// Continues with a standby's state, unless it is of another cluster than the archive.
pub(super) fn resume(archive: &Archive, store: Arc<dyn Store>) -> Result<Replay, Failure> {
    match cluster_of(store.as_ref())? {
        Some(own) if own == archive.cluster_id() => Ok(Replay::resume(archive, store)?),
        Some(own) => Err(Failure::usage(format!(
            "the standby follows cluster {own}, but the archive is of {}: correct --from, or use an \
             empty directory",
            archive.cluster_id()
        ))),
        None => Err(Failure::usage(
            "the standby's promotion was interrupted: run `quorate archive promote` again",
        )),
    }
}

/// Replaces the state by the last of these bases.
pub(super) async fn load_base(
    directory: &mut StandbyDir,
    archive: &Archive,
    bases: &[Base],
    allow_damage: bool,
) -> Result<Replay, Fault> {
    let empty = || Ok(directory.begin_state()?);
    let replay = Replay::load_last(archive, bases, allow_damage, empty).await?;
    directory.switch_state(replay.store().as_ref())?;
    // The new file never had other rows than those of the base.
    directory.record(StandbyNotes { purged: replay.view().last_purge()?, diverged: 0 })?;
    Ok(replay)
}

/// The bases that are ahead of a state.
pub(super) fn bases_after(bases: &[Base], index: u64) -> &[Base] {
    &bases[bases.partition_point(|base| base.at.index <= index)..]
}

/// The purge that the state asks of the files, if they lack it.
pub(super) fn purge_due(directory: &StandbyDir, store: &dyn Store) -> Result<Option<u64>, Fault> {
    let asked = View::new(store.snapshot()).last_purge()?;
    Ok(Some(asked).filter(|asked| *asked > directory.notes().purged))
}

/// Does a step of a purge, and returns whether it is complete. No view of the store may be older.
pub(super) fn purge(
    directory: &mut StandbyDir,
    store: &dyn Store,
    number: u64,
) -> Result<bool, Fault> {
    let is_complete = store.purge(number)?;
    if is_complete {
        directory.record(StandbyNotes { purged: number, ..directory.notes() })?;
    }
    Ok(is_complete)
}
