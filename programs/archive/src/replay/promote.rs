//! `archive promote`: turns a standby's directory into that of a new cluster's only founder.
//!
//! The state is restored where it is, so the time does not grow with its size. After a crash at any
//! step, the command can be repeated.

use std::{path::PathBuf, sync::Arc, time::Duration};

use clap::Args;
use serde_json::json;

use super::{
    fault::{Fault, say},
    standby::{self, bases_after},
    state::{END, Replay, moment_of},
};
use crate::{
    archive::{Archive, Contents},
    args::Source,
    failure::Failure,
    output,
    settings::Settings,
    units,
};
use quorate_state_machine::{RestoreOptions, View, restore_lines, restore_with};
use quorate_storage::backup::StandbyDir;
use quorate_store::Store;
use quorate_types::{LogTime, NodeId};

/// How long it waits for the archive's first answers.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(15);

const OFFLINE: &str = "--offline promotes what the standby has, which may lack archived writes";

#[derive(Debug, Args)]
#[command(
    about = "Make a standby's directory the data directory of a new cluster's founder",
    after_help = "Example:\n  quorate archive promote --from s3://backups/prod --data-dir /var/lib/quorate\n\nStop `follow` first. This cannot stop the old cluster: do that yourself.",
    mut_arg("from", |from| from.required(false))
)]
pub(crate) struct PromoteArgs {
    #[command(flatten)]
    source: Option<Source>,
    /// The standby's directory
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// The founder's node id
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    id: u64,
    /// Promote what the standby has, without reading the rest of the archive
    #[arg(long)]
    offline: bool,
    /// Promote although an object is damaged, or the state did not have the cluster's hash
    #[arg(long)]
    allow_damage: bool,
    /// How long the new cluster grants no lock [default: the holders' longest TTL, 1 to 10 minutes]
    #[arg(long, value_name = "DURATION", value_parser = wait)]
    restore_lock_wait: Option<Duration>,
}

fn wait(text: &str) -> Result<Duration, String> {
    if ["0", "0s"].contains(&text) { Ok(Duration::ZERO) } else { units::duration(text) }
}

impl PromoteArgs {
    pub(crate) async fn run(self, settings: &Settings) -> Result<(), Failure> {
        if self.source.is_none() && !self.offline {
            return Err(Failure::usage(format!("name the archive with --from; {OFFLINE}")));
        }
        say("A promotion cannot stop the old cluster: make sure that it serves no client.");
        let mut directory = StandbyDir::open(&self.data_dir).map_err(standby::unusable)?;
        let index = directory.notes().diverged;
        if index > 0 && !self.allow_damage {
            return Err(Failure::failed(format!(
                "the standby did not have the cluster's hash at index {index}\nuse `quorate archive \
                 restore`, or promote it anyway with --allow-damage"
            )));
        }
        let mut store = directory.open_state().map_err(standby::unusable)?;
        // A state without a cluster id was restored already, by an interrupted promotion.
        let is_restored = match store.as_deref() {
            Some(store) => standby::cluster_of(store)?.is_none(),
            None => false,
        };
        if let Some(source) = self.source.as_ref()
            && !self.offline
            && !is_restored
        {
            store = Some(self.catch_up(source, &mut directory, store).await?);
        }
        let Some(store) = store else {
            return Err(Failure::failed("the standby has not loaded a base yet"));
        };
        let view = self.restore(&mut directory, store.as_ref(), is_restored)?;
        let at = moment_of(&view.head().map_err(Fault::from)?);
        let report =
            view.restore_report(LogTime::from_millis(units::now_ms())).map_err(Fault::from)?;
        // A node may start as soon as the directory is unlocked.
        drop((view, store));
        directory.promote(NodeId::new(self.id)).map_err(standby::unusable)?;

        let id = self.id;
        let path = self.data_dir.display();
        let shown =
            json!({ "index": at.index, "time": units::show_time(at.time_ms), "node_id": id });
        output::show(settings.format, &shown, &format!("promoted at {at}; later writes are lost"))?;
        report.iter().flat_map(restore_lines).for_each(say);
        say(format_args!(
            "Start the only founder, and then add members with `quorate cluster add`:\n  \
             quorate node --data-dir {path} --id {id} --bootstrap --initial-cluster {id}=HOST:PORT\n\
             The new cluster needs an archive of its own."
        ));
        Ok(())
    }

    /// Applies what the archive has beyond the standby's state.
    async fn catch_up(
        &self,
        source: &Source,
        directory: &mut StandbyDir,
        store: Option<Arc<dyn Store>>,
    ) -> Result<Arc<dyn Store>, Failure> {
        let (archive, contents) = open(source).await?;
        for fault in &contents.faults {
            if !self.allow_damage && contents.may_hide_end(fault) {
                return Err(Failure::failed(format!(
                    "{fault}\n--allow-damage promotes without it"
                )));
            }
            say(format_args!("warning: {fault}"));
        }
        let mut replay = match store {
            Some(store) => standby::resume(&archive, store)?,
            None => {
                standby::load_base(directory, &archive, &contents.bases, self.allow_damage).await?
            }
        };
        let end = contents.ranges.last().map_or(0, |range| range.until.index);
        while let Err(fault) = finish(&mut replay, end).await {
            let at = replay.at();
            let bases = bases_after(&contents.bases, replay.at().index);
            let is_behind_gap =
                contents.ranges.last().is_some_and(|range| range.from.index > at.index);
            if !fault.ends_log() {
                return Err(fault.with_hint(OFFLINE));
            } else if !(is_behind_gap || self.allow_damage) {
                let hint = "--allow-damage continues from a later base, or else promotes";
                return Err(fault.with_hint(format_args!("{hint} the state of {at}")));
            }
            say(format_args!("warning: {fault}"));
            if bases.is_empty() {
                break;
            }
            match standby::load_base(directory, &archive, bases, self.allow_damage).await {
                Ok(loaded) => replay = loaded,
                Err(fault) if fault.is_damage() && self.allow_damage => {
                    say(format_args!("warning: {fault}"));
                    break;
                }
                Err(fault) => return Err(fault.with_hint(OFFLINE)),
            }
        }
        Ok(Arc::clone(replay.store()))
    }

    /// Makes the state the durable first one of a new cluster.
    fn restore(
        &self,
        directory: &mut StandbyDir,
        store: &dyn Store,
        is_restored: bool,
    ) -> Result<View, Fault> {
        // If the old members have completed the erasure, the new cluster asks for no purge.
        if let Some(number) = standby::purge_due(directory, store)? {
            say("purging the files after an erasure");
            while !standby::purge(directory, store, number)? {}
        }
        if !is_restored {
            let options = RestoreOptions { lock_wait: self.restore_lock_wait, revision_min: 0 };
            // A random id takes the place of a backup's digest. No other node has this state.
            restore_with(store, &uuid::Uuid::new_v4().simple().to_string(), options)?;
        }
        store.persist()?;
        Ok(View::new(store.snapshot()))
    }
}

async fn open(source: &Source) -> Result<(Archive, Contents), Failure> {
    let opened = tokio::time::timeout(ARCHIVE_TIMEOUT, async {
        let archive = source.open().await?;
        let contents = archive.contents().await?;
        Ok::<_, Failure>((archive, contents))
    });
    let silent = |_| Err(Failure::failed(format!("{} does not answer", source.from)));
    opened.await.unwrap_or_else(silent).map_err(|why| Failure::failed(format!("{why}\n{OFFLINE}")))
}

/// Applies the entries through the known end, and those that have come since.
async fn finish(replay: &mut Replay, end: u64) -> Result<(), Fault> {
    replay.reach(end).await?;
    replay.run(END).await
}
