//! `archive restore`: writes the state of one moment as a backup. The file appears only when it is
//! complete and verified.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use clap::Args;
use serde_json::json;
use tokio::time::timeout;

use super::{
    erasures::Later,
    fault::{Fault, say},
    point::Point,
    state::{Replay, hash, scratch},
};
use crate::{
    archive::{Archive, Contents, Moment},
    args::Source,
    failure::Failure,
    output,
    record::is_change,
    settings::Settings,
    signals::pause,
    units::{now_ms, show_time},
};
use quorate_client::LogFollower;
use quorate_proto::cluster::v1::SnapshotSummary;
use quorate_state_machine::{SnapshotWriter, View, restore_lines};
use quorate_storage::backup::{BackupError, BackupFile};

/// How long it waits for the cluster and the archiver, for a time after the archive's end.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// How often it looks for the archiver's next object meanwhile.
const POLL: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
#[command(
    about = "Write a backup of one moment, from which a cluster can start",
    after_help = "Examples:\n  quorate archive restore latest.qrb --from s3://backups/prod\n  quorate archive restore before.qrb --from s3://backups/prod --until 5119\n  quorate archive restore noon.qrb --from s3://backups/prod --until 2026-11-22T12:00:00Z\n\nThe file is not encrypted. Its directory needs space for three times the state."
)]
pub(crate) struct RestoreArgs {
    /// The backup to write; an existing file is not overwritten
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    source: Source,
    /// The last entry to apply: a log index, a time, '10m ago' or now [default: the archive's last]
    #[arg(long, value_name = "MOMENT", value_parser = Point::parse)]
    until: Option<Point>,
    /// Replace an existing file after the new one is complete
    #[arg(long)]
    force: bool,
    /// Get past a damaged base by an earlier one, and stop before a damaged part of the log
    #[arg(long)]
    allow_damage: bool,
}

impl RestoreArgs {
    pub(crate) async fn run(self, settings: &Settings) -> Result<(), Failure> {
        // If the work is dropped early, no unfinished file remains.
        tokio::select! {
            biased;
            () = crate::stopped() => Err(Failure::failed("interrupted")),
            ended = self.restore(settings) => ended,
        }
    }

    async fn restore(&self, settings: &Settings) -> Result<(), Failure> {
        self.check_file()?;
        let archive = self.source.open().await?;
        let mut contents = archive.contents().await?;
        let until = self.restorable_point(settings, &archive, &mut contents).await?;
        let replay = self.replay(&archive, &contents, until).await?;
        let at = replay.at();
        let full_hash = hash(replay.view()).await?;
        let summary = self.write(replay.view()).await?;
        say(format_args!("saved to {}", self.file.display()));
        // Damage may have ended the replay early. Later erasures then count from where it ended.
        let until =
            if until.is_after(at) && self.allow_damage { Point::Index(at.index) } else { until };
        let later = Later::find(&archive, &contents.bases, replay, until, self.directory()).await;
        let later = later.map_err(|fault| {
            fault.with_hint("the backup is complete, but the erasures after it are unknown")
        })?;
        let shown = json!({
            "file": self.file.display().to_string(),
            "cluster_id": archive.cluster_id(),
            "index": at.index,
            "time": show_time(at.time_ms),
            "hash": full_hash,
            "digest": summary.digest,
            "keys": summary.keys,
            "events": summary.events,
            "later_erasures": later.erasures,
            "later_erasures_complete": !later.is_incomplete,
        });
        let columns = ["index", "time", "keys", "events", "hash", "digest"];
        let mut text = output::table(&columns, std::slice::from_ref(&shown));
        if !later.erasures.is_empty() {
            text += "\n\nThe backup has what these later commands have erased. Delete and erase it again:\n";
            text +=
                &output::table(&["index", "time", "command", "stream", "version"], &later.erasures);
        }
        output::show(settings.format, &shown, &text)?;
        summary.restore.iter().flat_map(restore_lines).for_each(say);
        if later.is_incomplete {
            say(
                "warning: entries after this moment are missing, so later erasures may be unlisted",
            );
        }
        if let Some(index) = later.out_of_order {
            say(format_args!(
                "warning: the cluster's clocks were wrong, and entry {index} is not after {until} \
                 either; to include it, use --until {index}"
            ));
        }
        Ok(())
    }

    /// The point to restore. For a past time after the archive's end, this waits for the archiver.
    async fn restorable_point(
        &self,
        settings: &Settings,
        archive: &Archive,
        contents: &mut Contents,
    ) -> Result<Point, Failure> {
        let until = match self.moment(contents)? {
            until @ Point::Time(time_ms)
                if is_after_end(until, contents) && time_ms <= now_ms() =>
            {
                let caught_up = catch_up(settings, archive, contents, until);
                let late = |_| Err(Failure::failed("the archive lags, or the cluster is silent"));
                timeout(CATCH_UP_TIMEOUT, caught_up).await.unwrap_or_else(late).map_err(|why| {
                    Failure::failed(format!(
                        "{}\nan idle cluster writes no entries, but only the cluster can confirm that: {why}",
                        outside(until, contents)
                    ))
                })?
            }
            until => until,
        };
        if !contents
            .ranges
            .iter()
            .any(|has| !until.is_before(has.from) && !until.is_after(has.until))
        {
            return Err(outside(until, contents));
        }
        Ok(until)
    }

    fn directory(&self) -> &Path {
        self.file.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."))
    }

    fn check_file(&self) -> Result<(), Failure> {
        if self.file == Path::new("-") {
            return Err(Failure::usage("name a file: a backup is verified by reading it back"));
        }
        if !self.directory().is_dir() {
            return Err(Failure::usage(format!("{} is no directory", self.directory().display())));
        }
        BackupFile::check(&self.file, self.force).map_err(|error| match error {
            BackupError::Exists { .. } => Fault::from(error)
                .with_hint("use another file name, or replace a file with --force"),
            error => Fault::from(error).into(),
        })
    }

    /// The moment that is asked for.
    fn moment(&self, contents: &Contents) -> Result<Point, Failure> {
        let end = contents.ranges.last().map(|range| range.until);
        for fault in &contents.faults {
            if self.until.is_none() && !self.allow_damage && contents.may_hide_end(fault) {
                let hint =
                    "it may hide the end: name a moment with --until, or pass --allow-damage";
                return Err(Failure::failed(format!("{fault}\n{hint}")));
            }
            say(format_args!("warning: {fault}"));
        }
        let Some(end) = end else {
            return Err(Failure::failed("the archive has no base yet, and so no moment"));
        };
        Ok(self.until.unwrap_or(Point::Index(end.index)))
    }

    async fn replay(
        &self,
        archive: &Archive,
        contents: &Contents,
        until: Point,
    ) -> Result<Replay, Failure> {
        let last = contents.bases.iter().rposition(|base| !until.is_before(base.at));
        let bases = &contents.bases[..=last.ok_or_else(|| outside(until, contents))?];
        let empty = || scratch(self.directory());
        let loaded = Replay::load_last(archive, bases, self.allow_damage, empty).await;
        let mut replay = loaded.map_err(|fault| {
            if fault.is_damage() && bases.len() > 1 {
                fault.with_hint("--allow-damage replays the log from an earlier base")
            } else {
                fault.into()
            }
        })?;
        let ended = match until {
            Point::Index(index) => replay.reach(index).await,
            Point::Time(_) => replay.run(until).await,
        };
        let at = replay.at();
        match ended {
            // Only a later entry shows that nothing else happened before a time.
            Ok(()) if until.is_after(at) && replay.peek().await?.is_none() => {
                Err(outside(until, contents))
            }
            Ok(()) => Ok(replay),
            Err(fault) if fault.is_gap() && !until.is_after(at) => Ok(replay),
            Err(fault) if !fault.ends_log() => Err(fault.into()),
            Err(fault) if self.allow_damage => {
                say(format_args!("warning: {fault}; the backup lacks all after {at}"));
                Ok(replay)
            }
            Err(fault) => Err(fault.with_hint(format_args!(
                "nothing was restored; --until {} or --allow-damage restores the state before that",
                at.index
            ))),
        }
    }

    async fn write(&self, view: View) -> Result<SnapshotSummary, Fault> {
        let header = view.backup_header()?.ok_or(Fault::Ended(1))?;
        let mut file = BackupFile::create(&self.file, &header, self.force)?;
        for chunk in SnapshotWriter::new(Arc::clone(view.reader())) {
            file.chunk(&chunk?)?;
            tokio::task::yield_now().await;
        }
        Ok(file.finish()?)
    }
}

fn is_after_end(until: Point, contents: &Contents) -> bool {
    contents.ranges.last().is_some_and(|range| until.is_after(range.until))
}

/// Waits until the archive has each change up to a past time, and returns the moment for that time.
async fn catch_up(
    settings: &Settings,
    archive: &Archive,
    contents: &mut Contents,
    until: Point,
) -> Result<Point, Failure> {
    let client = settings.named_client()?;
    let mut asked = None;
    while is_after_end(until, contents) {
        let end = contents.ranges.last().map_or(0, |range| range.until.index);
        // The cluster audits each question, so none is repeated.
        if asked.replace(end) != Some(end) {
            let log = client.cluster().follow_log(archive.cluster_id(), end);
            if next_change(log).await?.is_none_or(|next| until.is_before(next)) {
                say(format_args!("the cluster confirms no change after index {end} until {until}"));
                return Ok(Point::Index(end));
            }
        }
        pause(POLL).await;
        *contents = archive.contents().await?;
    }
    Ok(until)
}

/// The first committed change. A node asks a quorum before it opens the log, so none is overlooked.
async fn next_change(mut log: LogFollower) -> Result<Option<Moment>, Failure> {
    loop {
        let response = log.next().await?;
        if let Some(entry) = response.entries.iter().find(|entry| is_change(entry)) {
            let time_ms = entry.time_ms.saturating_sub(response.time_offset_ms);
            return Ok(Some(Moment { index: entry.index, time_ms }));
        }
        if response.entries.last().is_none_or(|last| last.index >= response.commit_index) {
            return Ok(None);
        }
    }
}

fn outside(until: Point, contents: &Contents) -> Failure {
    Failure::failed(format!(
        "{until} is outside the archive, which has {}\nname one of these moments, or omit --until for \
         the last",
        contents.describe()
    ))
}
