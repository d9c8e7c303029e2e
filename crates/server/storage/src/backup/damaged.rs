//! The newest state that a stopped member's damaged files still yield, for a salvage.
//!
//! The directory is only read. The log is applied in memory, up to the first entry that meets damage:
//! later ones may depend on it. So all readable rows are of one index.

use std::{fs::File, path::Path, sync::Arc};

use crate::{
    DataDir, Error,
    backup::stopped::{RUN_BYTES, StoppedError, lock_shared},
    data_dir::{STATE_DIRECTORY, STATE_FILE, WAL_DIRECTORY},
    wal::{ReadOnlyLog, entries_after},
};
use quorate_raft::{Entry, LogStart};
use quorate_state_machine::{ApplyError, Machine, MachineConfig, Skipped, View};
use quorate_store::{
    Found, MemoryStore, Overlay, Reader, Store, StoreError, files::DiskFiles, read_only,
    scan_readable,
};
use quorate_types::{KeyRange, LogIndex};

/// The state of a stopped member, with damaged ranges. No node can start in the directory meanwhile.
#[derive(Debug)]
pub struct DamagedMember {
    /// The rows.
    pub view: View,
    /// The entries that are not in it.
    pub skipped: Vec<Skipped>,
    _lock: Option<File>,
}

/// The log after a state.
struct Tail {
    committed: LogIndex,
    last: LogIndex,
    is_torn: bool,
    entries: Box<dyn Iterator<Item = Result<Entry, Error>>>,
}

impl DamagedMember {
    /// Reads the state, and applies the entries through `until`, or all that are known to be committed.
    ///
    /// # Errors
    /// If the directory is in use, empty or too new, if `until` is out of range, or if no row of the
    /// state can be found.
    pub fn open(
        path: &Path,
        until: Option<LogIndex>,
        config: MachineConfig,
    ) -> Result<Self, StoppedError> {
        let _lock = lock_shared(path)?;
        if !path.join(STATE_DIRECTORY).is_dir() && !path.join(WAL_DIRECTORY).is_dir() {
            return Err(StoppedError::NoData(path.into()));
        }
        if let Err(
            error @ (Error::UnknownVersion { .. } | Error::Obsolete { .. } | Error::Foreign { .. }),
        ) = DataDir::inspect(path)
        {
            return Err(error.into());
        }
        // Without a state, the log may still have all entries.
        let (rows, lost) = match state(&path.join(STATE_DIRECTORY)) {
            Err(error) if error.is_corruption() => (MemoryStore::new().snapshot(), Some(error)),
            rows => (rows?, None),
        };
        let log = path.join(WAL_DIRECTORY);
        let rows = rebuilt(&rows, &log, config.clone()).unwrap_or(rows);
        let store: Arc<dyn Store> = Arc::new(Overlay::new(rows));
        let replayed = match Machine::open(Arc::clone(&store), config) {
            Ok(machine) => tail(&log, &machine).map(|tail| (machine, tail)),
            Err(error) if error.is_corruption() => Err(error.message().to_owned()),
            Err(error) => return Err(error.into()),
        };
        let skipped = match (replayed, lost) {
            (Ok((machine, tail)), _) => replay(machine, tail, until)?,
            (Err(_), Some(error)) => return Err(error.into()),
            (Err(why), None) => {
                vec![Skipped { what: "all entries of the log after the state".into(), why }]
            }
        };
        Ok(Self { view: View::new(store.snapshot()), skipped, _lock })
    }
}

/// The rows in a directory.
fn state(directory: &Path) -> Result<Arc<dyn Reader>, StoreError> {
    let file = directory.join(STATE_FILE);
    if !file.exists() {
        return Err(StoreError::Corrupt(format!("{} is missing", file.display())));
    }
    read_only(&DiskFiles::read_only(directory), STATE_FILE)
}

/// Computes a state with unreadable rows again, if the log still has all its entries.
fn rebuilt(rows: &Arc<dyn Reader>, log: &Path, config: MachineConfig) -> Option<Arc<dyn Reader>> {
    let head = View::new(Arc::clone(rows)).head().ok()?;
    let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
    let machine = Machine::open(Arc::clone(&store), config).ok()?;
    let tail = tail(log, &machine).ok()?;
    // A state without an unreadable range needs no rebuild.
    scan_readable(rows.as_ref(), &KeyRange::prefix(&[]))
        .map_while(Result::ok)
        .find(|found| matches!(found, Found::Unreadable(_)))?;
    replay(machine, tail, Some(head.index)).ok()?;
    // The replay may have ended early, and a snapshot may have replaced this log.
    (View::new(store.snapshot()).head().ok()? == head).then(|| store.snapshot())
}

/// Finds the entries after a machine's state, or returns why that is not possible.
fn tail(directory: &Path, machine: &Machine) -> Result<Tail, String> {
    let head = machine.head();
    let files = DiskFiles::read_only(directory);
    let state = LogStart { index: head.index, term: head.term, time: head.time };
    let log = match ReadOnlyLog::open(files.clone()) {
        Ok(log) => log,
        Err(error) if !error.is_damage() => return Err(error.to_string()),
        Err(error) => {
            let intact = entries_after(&files, state).ok().flatten();
            let (committed, entries) = intact.ok_or_else(|| error.without_advice())?;
            let last = entries.last().map_or(state.index, |entry| entry.index);
            let entries = entries.into_iter().filter(move |entry| entry.index > state.index);
            return Ok(Tail {
                committed,
                last,
                is_torn: false,
                entries: Box::new(entries.map(Ok)),
            });
        }
    };
    if state.index < log.start.index {
        return Err(format!("the log begins only after entry {}", log.start.index));
    }
    // As at a start: a state that is not part of the log is a snapshot that has replaced it.
    let term = (state.index <= log.last).then(|| log.term(state.index)).transpose();
    let follows = term.map_err(|error| error.without_advice())? == Some(state.term);
    let last = if follows { log.last } else { state.index };
    let committed = log.commit.min(last);
    let is_torn = log.is_torn;
    let mut next = state.index.next();
    let runs = core::iter::from_fn(move || {
        let run = (next <= last).then(|| log.reader.read(next..=last, RUN_BYTES))?;
        next =
            run.as_ref().ok().and_then(|run| run.last()).map_or(last, |entry| entry.index).next();
        Some(run.map_or_else(|error| vec![Err(error)], |run| run.into_iter().map(Ok).collect()))
    });
    Ok(Tail { committed, last, is_torn, entries: Box::new(runs.flatten()) })
}

/// Applies entries, and returns those that it has left out.
fn replay(
    mut machine: Machine,
    tail: Tail,
    until: Option<LogIndex>,
) -> Result<Vec<Skipped>, StoppedError> {
    let Tail { committed, last, is_torn, mut entries } = tail;
    let first = machine.head().index;
    let mut why = match until {
        None => format!("they are not known to be committed; --until {last} takes them"),
        Some(until) if (first..=last).contains(&until) => "they are after --until".to_owned(),
        Some(until) => return Err(StoppedError::OutOfRange { until, first, last }),
    };
    let mut applied = first;
    while applied < until.unwrap_or(committed)
        && let Some(entry) = entries.next()
    {
        // One at a time, because a run that meets damage leaves nothing.
        why = match entry.map(|entry| machine.apply(&[entry])) {
            Ok(Ok(_)) => {
                applied = machine.head().index;
                continue;
            }
            Ok(Err(ApplyError::Store(error))) if !error.is_corruption() => return Err(error.into()),
            Ok(Err(ApplyError::Store(error))) => {
                format!("the first of them needs damaged rows: {}", error.message())
            }
            Ok(Err(error)) => format!("the first of them cannot be applied: {error}"),
            Err(error) => error.without_advice(),
        };
        break;
    }
    let mut skipped = Vec::new();
    if applied < last {
        let what = format!("the entries {} to {last} of the log", applied.next());
        skipped.push(Skipped { what, why });
    }
    if is_torn {
        let why = "it is damaged; if a crash has interrupted it, it was never acknowledged".into();
        skipped.push(Skipped { what: format!("the write after entry {last} of the log"), why });
    }
    Ok(skipped)
}
