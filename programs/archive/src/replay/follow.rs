//! `archive follow`: keeps a durable state current, and proves the archive meanwhile.
//!
//! The archive is the standby's log, so the state is synced only once a second, and a start continues
//! from what was. A hash often arrives after its index has passed. Views of the last minutes are kept
//! for that, and the entries after one are replayed again in memory.

use std::{collections::VecDeque, path::PathBuf, sync::Arc, time::Duration};

use clap::Args;
use serde_json::json;
use tokio::time::Instant;

use super::{
    fault::Fault,
    point::Point,
    standby::{self, bases_after},
    state::{END, Replay, hash},
};
use crate::{
    archive::{self, Archive, Recorded},
    args::Source,
    failure::Failure,
    output,
    settings::Settings,
    units,
};
use quorate_connect::companion::Format;
use quorate_storage::backup::{StandbyDir, StandbyNotes};
use quorate_store::{Overlay, Reader};

/// How long it waits at the archive's end, and for an archive that fails or lacks a base.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How often it syncs the state, lists hashes, and looks for a base behind a gap.
const PERSIST_INTERVAL: Duration = Duration::from_secs(1);
const HASHES_INTERVAL: Duration = Duration::from_secs(2);
const CONTENTS_INTERVAL: Duration = Duration::from_secs(10);
/// How often it keeps a view, and how many.
const VIEW_INTERVAL: Duration = Duration::from_secs(5);
const VIEWS_MAX: usize = 60;
/// The standby counts as being at the archive's end for so long after it has seen that.
const AT_END_WINDOW: Duration = Duration::from_secs(1);
/// How long it purges between two runs of entries.
const PURGE_SLICE: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
#[command(
    about = "Keep a standby's state current, ready for `promote`",
    after_help = "Example:\n  quorate archive follow --from s3://backups/prod --data-dir /var/lib/quorate"
)]
pub(crate) struct FollowArgs {
    #[command(flatten)]
    source: Source,
    /// The standby's directory: empty, or that of an earlier `follow`
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// How often it prints its moment and that moment's age
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = units::duration)]
    report_every: Duration,
    /// Get past a damaged object by another base, instead of exiting
    #[arg(long)]
    allow_damage: bool,
}

/// Something that is done from time to time.
#[derive(Default)]
struct Every(Option<Instant>);

impl Every {
    /// Whether it is due, which it then is not for an interval.
    fn is_due(&mut self, interval: Duration) -> bool {
        let is_due = self.0.is_none_or(|last| last.elapsed() >= interval);
        if is_due {
            self.0 = Some(Instant::now());
        }
        is_due
    }
}

#[derive(Default)]
struct Timers {
    persist: Every,
    hashes: Every,
    contents: Every,
    view: Every,
    report: Every,
    warning: Every,
}

struct Follower<'a> {
    args: &'a FollowArgs,
    archive: Archive,
    directory: StandbyDir,
    replay: Replay,
    /// Earlier states with their indexes, oldest first.
    views: VecDeque<(u64, Arc<dyn Reader>)>,
    /// The next hash to compare, and the index from which later ones are listed.
    hash: Option<Recorded>,
    hashes_from: u64,
    hashes_checked: u64,
    /// The index through which the state is durable.
    persisted: u64,
    /// The purge in progress. It ends before a later one begins, so that erasures cannot starve it.
    purge: Option<u64>,
    /// When it last had all that the archive has.
    at_end: Option<Instant>,
    timers: Timers,
}

impl FollowArgs {
    pub(crate) async fn run(self, settings: &Settings) -> Result<(), Failure> {
        let mut stopped = std::pin::pin!(crate::stopped());
        let mut follower = tokio::select! {
            biased;
            () = &mut stopped => return Ok(()),
            follower = self.start() => follower?,
        };
        let ended = tokio::select! {
            biased;
            () = &mut stopped => Ok(()),
            ended = follower.run(settings) => ended,
        };
        let persisted = follower.replay.store().persist();
        ended.and(persisted.map_err(|error| Fault::from(error).into()))
    }

    async fn start(&self) -> Result<Follower<'_>, Failure> {
        let archive = loop {
            match self.source.try_open().await? {
                Err(error @ archive::Error::Store(_)) => {
                    tracing::warn!(%error, "cannot read the archive");
                }
                // A standby may start before its archiver.
                Err(error @ archive::Error::Absent { .. }) => {
                    tracing::warn!(%error, "waiting for an archiver to create the archive");
                }
                opened => break opened?,
            }
            wait(RETRY_INTERVAL).await;
        };
        let mut directory = StandbyDir::create(&self.data_dir).map_err(standby::unusable)?;
        if let index @ 1.. = directory.notes().diverged {
            return Err(Failure::usage(format!(
                "the state in {} did not have the cluster's hash at index {index}: {DIVERGED_HINT}",
                self.data_dir.display()
            )));
        }
        let replay = match directory.open_state().map_err(standby::unusable)? {
            Some(store) => standby::resume(&archive, store)?,
            None => self.first_base(&mut directory, &archive).await?,
        };
        let index = replay.at().index;
        tracing::info!(index, cluster = archive.cluster_id(), "following the archive");
        Ok(Follower {
            args: self,
            archive,
            directory,
            replay,
            views: VecDeque::new(),
            hash: None,
            hashes_from: index,
            hashes_checked: 0,
            persisted: index,
            purge: None,
            at_end: None,
            timers: Timers::default(),
        })
    }

    async fn first_base(
        &self,
        directory: &mut StandbyDir,
        archive: &Archive,
    ) -> Result<Replay, Fault> {
        loop {
            let loaded = match archive.contents().await {
                // A bad object may be the only base's description, so waiting would hide it.
                Ok(contents) if contents.bases.is_empty() => {
                    let fault =
                        if self.allow_damage { None } else { contents.faults.into_iter().next() };
                    fault.map(|fault| Err(fault.into()))
                }
                Ok(contents) => Some(
                    standby::load_base(directory, archive, &contents.bases, self.allow_damage)
                        .await,
                ),
                Err(error) => Some(Err(error.into())),
            };
            match loaded {
                None => tracing::info!("waiting for the archive's first base"),
                Some(Err(Fault::Archive(error @ archive::Error::Store(_)))) => {
                    tracing::warn!(%error, "cannot read the archive");
                }
                Some(loaded) => return loaded,
            }
            wait(RETRY_INTERVAL).await;
        }
    }
}

async fn wait(pause: Duration) {
    if pause.is_zero() {
        tokio::task::yield_now().await
    } else {
        crate::signals::pause(pause).await
    }
}

const DIVERGED_HINT: &str = "run `quorate archive verify`, and follow again in an empty directory";

impl Follower<'_> {
    async fn run(&mut self, settings: &Settings) -> Result<(), Failure> {
        loop {
            self.maintain()?;
            let pause = match self.step().await {
                Ok(pause) => pause,
                Err(Fault::Archive(error @ archive::Error::Store(_))) => {
                    self.warn(&error);
                    RETRY_INTERVAL
                }
                Err(fault) if fault.is_damage() => {
                    let hint =
                        "put the object back, or pass --allow-damage to continue from a later base";
                    return Err(fault.with_hint(hint));
                }
                Err(fault) => return Err(fault.into()),
            };
            if self.timers.report.is_due(self.args.report_every) {
                self.report(settings)?;
            }
            // A purge advances only between the pauses, so they are shorter while one runs.
            wait(if self.purge.is_some() { pause / 10 } else { pause }).await;
        }
    }

    /// Syncs, purges and keeps views. None of that needs the archive.
    fn maintain(&mut self) -> Result<(), Fault> {
        let index = self.replay.at().index;
        let store = self.replay.store().as_ref();
        if self.purge.is_none() {
            self.purge = standby::purge_due(&self.directory, store)?;
        }
        let began = Instant::now();
        while let Some(number) = self.purge
            && began.elapsed() < PURGE_SLICE
        {
            self.views.clear();
            if standby::purge(&mut self.directory, store, number)? {
                tracing::info!(purge = number, "purged the files after an erasure");
                self.purge = None;
            }
        }
        if self.persisted < index && self.timers.persist.is_due(PERSIST_INTERVAL) {
            store.persist()?;
            self.persisted = index;
        }
        // A view of a synced state keeps no write buffer in memory.
        let is_new = self.persisted == index && self.views.back().is_none_or(|last| last.0 < index);
        if is_new
            && self.purge.is_none()
            && (self.views.is_empty() || self.timers.view.is_due(VIEW_INTERVAL))
        {
            self.views.push_back((index, store.snapshot()));
            self.views.drain(..self.views.len().saturating_sub(VIEWS_MAX));
        }
        Ok(())
    }

    /// Does the next piece of work, and returns how long to wait after it.
    async fn step(&mut self) -> Result<Duration, Fault> {
        self.check_hash().await?;
        let until = self.hash.as_ref().map_or(END, |recorded| Point::Index(recorded.index));
        let fault = match self.replay.advance(until).await {
            Ok(Some(_)) => return Ok(Duration::ZERO),
            Ok(None) => None,
            Err(fault) if fault.is_gap() || fault.is_damage() && self.args.allow_damage => {
                Some(fault)
            }
            Err(fault) => return Err(fault),
        };
        if fault.is_none() {
            self.at_end = Some(Instant::now());
        }
        if let Some(fault) = &fault {
            self.warn(fault);
            self.replay.rewind(&self.archive);
        } else if !self.timers.contents.is_due(CONTENTS_INTERVAL) {
            return Ok(POLL_INTERVAL);
        }
        let contents = self.archive.contents().await?;
        let index = self.replay.at().index;
        if let Some(fault) = contents.faults.last() {
            self.warn(fault);
        }
        let bases = bases_after(&contents.bases, index);
        let is_behind_gap = contents.ranges.last().is_some_and(|range| range.from.index > index);
        if bases.is_empty() || fault.is_none() && !is_behind_gap {
            return Ok(if fault.is_some() { RETRY_INTERVAL } else { POLL_INTERVAL });
        }
        self.continue_from_base(bases).await?;
        Ok(Duration::ZERO)
    }

    /// Replaces the state by the last of these bases, and resets all that refers to the old state.
    async fn continue_from_base(&mut self, bases: &[archive::Base]) -> Result<(), Fault> {
        let index = self.replay.at().index;
        let allow_damage = self.args.allow_damage;
        self.replay =
            standby::load_base(&mut self.directory, &self.archive, bases, allow_damage).await?;
        self.persisted = self.replay.at().index;
        tracing::warn!(after = index, base = self.persisted, "continued from a base");
        self.hash = None;
        self.hashes_from = self.persisted;
        self.purge = None;
        self.views = VecDeque::new();
        self.at_end = None;
        Ok(())
    }

    /// Compares the newest recorded hash, once the state has reached it. It covers the earlier entries.
    async fn check_hash(&mut self) -> Result<(), Fault> {
        if self.hash.is_none() && self.timers.hashes.is_due(HASHES_INTERVAL) {
            for recorded in self.archive.hashes(self.hashes_from).await? {
                match recorded {
                    Ok(recorded) => self.hash = Some(recorded),
                    Err(error) => self.warn(&error),
                }
            }
        }
        let reached = self.replay.at().index;
        let Some(recorded) = self.hash.as_ref().filter(|recorded| recorded.index <= reached) else {
            return Ok(());
        };
        let index = recorded.index;
        match self.hash_at(index).await? {
            Some(found) if found == recorded.hash => self.hashes_checked += 1,
            Some(found) => {
                self.directory
                    .record(StandbyNotes { diverged: index, ..self.directory.notes() })?;
                return Err(Fault::Local(format!(
                    "the state at index {index} has the hash {found}, but {} has {}\n{DIVERGED_HINT}",
                    recorded.name, recorded.hash
                )));
            }
            None => tracing::info!(index, "a hash came too late to be compared"),
        }
        self.hash = None;
        self.hashes_from = index + 1;
        Ok(())
    }

    /// The hash of the state at this index or an earlier one; `None` if that state is gone.
    async fn hash_at(&self, index: u64) -> Result<Option<String>, Fault> {
        if index == self.replay.at().index {
            return hash(self.replay.view()).await.map(Some);
        }
        let Some((_, view)) = self.views.iter().rfind(|view| view.0 <= index) else {
            return Ok(None);
        };
        let mut again = Replay::resume(&self.archive, Arc::new(Overlay::new(Arc::clone(view))))?;
        match again.reach(index).await {
            Err(fault) if fault.ends_log() => Ok(None),
            Err(fault) => Err(fault),
            Ok(()) => hash(again.view()).await.map(Some),
        }
    }

    fn warn(&mut self, error: &dyn std::fmt::Display) {
        if self.timers.warning.is_due(CONTENTS_INTERVAL) {
            tracing::warn!(%error, "cannot read a part of the archive");
        }
    }

    /// Reports only what the standby knows. An idle cluster and a dead archiver look alike from here,
    /// so it never claims to have caught up with the cluster.
    fn report(&self, settings: &Settings) -> Result<(), Failure> {
        let at = self.replay.at();
        let checked = self.hashes_checked;
        let age_ms = units::now_ms().saturating_sub(at.time_ms);
        let age = format!("{}.{}s", age_ms / 1_000, age_ms % 1_000 / 100);
        let is_at_end = self.at_end.is_some_and(|at_end| at_end.elapsed() < AT_END_WINDOW);
        let position = if is_at_end { "at the archive's end" } else { "behind the archive" };
        output::print(&match settings.format {
            Format::Table => format!("{at}: age {age}, {position}, hashes checked {checked}"),
            Format::Json | Format::Jsonl => json!({
                "index": at.index,
                "time": units::show_time(at.time_ms),
                "at_archive_end": is_at_end,
                "age_ms": age_ms,
                "hashes_checked": checked,
                "purge": self.directory.notes().purged,
            })
            .to_string(),
        })
    }
}
