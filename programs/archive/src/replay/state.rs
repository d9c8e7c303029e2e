//! A state that is loaded from a base and moved forward by the archive's entries.
//!
//! No setting of a node changes how an entry is applied, so the machine's defaults give the members'
//! state. The feature level is in the state, and rises by entries. Entries are applied on the calling
//! thread, which yields between runs so that a signal can end the command.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    fault::{Fault, say},
    point::Point,
};
use crate::archive::{self, Archive, Base, LogReader, Moment};
use quorate_proto::cluster::v1::{LogEntry, log_entry};
use quorate_raft::{Entry, Membership, Payload};
use quorate_state_machine::{
    Applied, Head, Machine, MachineConfig, SnapshotError, SnapshotLoader, View,
};
use quorate_storage::backup::{replay_run, scratch_store};
use quorate_store::Store;
use quorate_types::{LogIndex, LogTime, NodeId, Term};

/// The most entries of one run.
const RUN_ENTRIES_MAX: usize = 1_024;

/// Later than every entry.
pub(super) const END: Point = Point::Index(u64::MAX);

pub(super) struct Replay {
    machine: Machine,
    log: LogReader,
    /// The entries of the current object, up to one of an unknown kind.
    entries: Vec<Entry>,
    /// Whether such an entry follows.
    ends_at_unknown: bool,
}

impl Replay {
    /// Continues with the state in a store.
    pub(super) fn resume(archive: &Archive, store: Arc<dyn Store>) -> Result<Self, Fault> {
        let machine = Machine::open(store, MachineConfig::default())?;
        let log = archive.log(machine.head().index.next().value());
        Ok(Self { machine, log, entries: Vec::new(), ends_at_unknown: false })
    }

    /// Loads a base into an empty store.
    pub(super) async fn load(
        archive: &Archive,
        base: &Base,
        store: Arc<dyn Store>,
    ) -> Result<Self, Fault> {
        let damaged = |why| Fault::from(archive::Error::Damaged { name: base.name.clone(), why });
        let unusable = |error| match error {
            SnapshotError::Store(error) => error.into(),
            error @ SnapshotError::Version(_) => Fault::Local(format!("{}: {error}", base.name)),
            error => damaged(error.to_string()),
        };
        let mut chunks = archive.base(base);
        let mut loader = SnapshotLoader::new(store.as_ref());
        while let Some(chunk) = chunks.next().await? {
            loader.feed(&chunk).map_err(unusable)?;
            tokio::task::yield_now().await;
        }
        let index = loader.finish().map_err(unusable)?.index;
        if index.value() != base.at.index {
            return Err(damaged(format!("its state has index {index}")));
        }
        Self::resume(archive, store)
    }

    /// Loads the last of these bases. With `allow_damage`, the one before replaces a damaged one.
    pub(super) async fn load_last(
        archive: &Archive,
        mut bases: &[Base],
        allow_damage: bool,
        empty_store: impl Fn() -> Result<Arc<dyn Store>, Fault>,
    ) -> Result<Self, Fault> {
        while let [earlier @ .., base] = bases {
            match Self::load(archive, base, empty_store()?).await {
                Err(fault) if allow_damage && fault.is_damage() && !earlier.is_empty() => {
                    say(format_args!("warning: {fault}; taking the base before it"));
                }
                loaded => return loaded,
            }
            bases = earlier;
        }
        Err(Fault::Local("the archive has no base yet: wait for `quorate archive run`".to_owned()))
    }

    /// The moment of the state.
    pub(super) fn at(&self) -> Moment {
        moment_of(self.machine.head())
    }

    pub(super) fn head(&self) -> &Head {
        self.machine.head()
    }

    pub(super) fn store(&self) -> &Arc<dyn Store> {
        self.machine.store()
    }

    pub(super) fn view(&self) -> View {
        View::new(self.store().snapshot())
    }

    /// Makes the next read begin again after the state, as it must after a fault.
    pub(super) fn rewind(&mut self, archive: &Archive) {
        self.log = archive.log(self.at().index + 1);
        self.entries = Vec::new();
        self.ends_at_unknown = false;
    }

    fn pending(&self) -> &[Entry] {
        &self.entries[self.entries.partition_point(|entry| entry.index <= self.head().index)..]
    }

    /// The next entry; `None` if the archive has no more for now.
    pub(super) async fn peek(&mut self) -> Result<Option<&Entry>, Fault> {
        while self.pending().is_empty() {
            let next = self.at().index + 1;
            if self.ends_at_unknown {
                let why = format!("entry {next} is of a kind that this program does not know");
                return Err(Fault::Entry(why));
            }
            tokio::task::yield_now().await;
            let Some(batch) = self.log.next().await? else { return Ok(None) };
            if batch.entries.iter().zip(next..).any(|(entry, index)| entry.index != index) {
                return Err(Fault::Ended(next));
            }
            let count = batch.entries.len();
            self.entries = batch.entries.into_iter().map_while(entry_of).collect();
            self.ends_at_unknown = self.entries.len() < count;
        }
        Ok(self.pending().first())
    }

    /// Applies the next entries, but none after `until`; `None` if the archive has no such entry.
    pub(super) async fn advance(&mut self, until: Point) -> Result<Option<Applied>, Fault> {
        // The object after this index is not needed, and may be damaged.
        if matches!(until, Point::Index(index) if index <= self.at().index) {
            return Ok(None);
        }
        self.peek().await?;
        let pending = self.pending();
        let offset = self.head().time_offset;
        let is_wanted = |entry: &&Entry| {
            let time_ms = entry.time.before(offset).as_millis();
            !until.is_before(Moment { index: entry.index.value(), time_ms })
        };
        let count = pending.iter().take(RUN_ENTRIES_MAX).take_while(is_wanted).count();
        let first = self.entries.len() - pending.len();
        if count == 0 {
            return Ok(None);
        }
        Ok(Some(replay_run(&mut self.machine, &self.entries[first..first + count])?))
    }

    /// Applies all entries through `until` that the archive has.
    pub(super) async fn run(&mut self, until: Point) -> Result<(), Fault> {
        while self.advance(until).await?.is_some() {}
        Ok(())
    }

    /// Applies the entries through an index, which the archive must have.
    pub(super) async fn reach(&mut self, index: u64) -> Result<(), Fault> {
        self.run(Point::Index(index)).await?;
        if self.at().index < index { Err(Fault::Ended(self.at().index + 1)) } else { Ok(()) }
    }
}

pub(super) fn moment_of(head: &Head) -> Moment {
    Moment { index: head.index.value(), time_ms: head.time_of_day().as_millis() }
}

/// Parses the flag that names a directory for [`scratch`].
pub(super) fn directory(text: &str) -> Result<PathBuf, String> {
    if Path::new(text).is_dir() { Ok(text.into()) } else { Err("no such directory".to_owned()) }
}

/// An empty store in a directory. It has no name, so that nothing remains of it.
pub(super) fn scratch(directory: &Path) -> Result<Arc<dyn Store>, Fault> {
    Ok(Arc::new(scratch_store(&directory.join("rows"))?))
}

/// The hash of all rows, as the cluster records it. The end of the process does not wait for it.
pub(super) async fn hash(view: View) -> Result<String, Fault> {
    let (reply, hashed) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        let hash = view.hash_rows();
        // A view would delay the purge that may come next.
        drop(view);
        reply.send(hash).ok()
    });
    Ok(hashed.await.map_err(|_| Fault::Local("cannot hash the state".to_owned()))??)
}

/// `None` for a payload that a later version has written.
fn entry_of(entry: LogEntry) -> Option<Entry> {
    let nodes = |ids: Vec<u64>| ids.into_iter().map(NodeId::new).collect();
    let payload = match entry.payload? {
        log_entry::Payload::Noop(_) => Payload::Noop,
        log_entry::Payload::Command(data) => Payload::Command(data),
        log_entry::Payload::Membership(members) => Payload::Membership(Membership {
            voters: nodes(members.voters),
            outgoing: nodes(members.outgoing),
            learners: nodes(members.learners),
        }),
    };
    let index = LogIndex::new(entry.index);
    let term = Term::new(entry.term);
    Some(Entry { index, term, time: LogTime::from_millis(entry.time_ms), payload })
}
