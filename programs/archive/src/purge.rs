//! `purge`: deletes all that an archive has from before a time, ahead of its retention.
//!
//! The archive then begins with the first base from that time on. Archivers may run meanwhile.

use std::{
    io::{self, IsTerminal as _},
    time::Duration,
};

use clap::Args;
use quorate_client::Client;
use quorate_proto::cluster::v1::{ReportArchiveRequest, StatusRequest};
use serde_json::json;

use crate::{
    archive::{Archive, Base, Contents, Cut, Error, Moment},
    args::Source,
    failure::Failure,
    keys::WriterKeyArgs,
    output, record,
    settings::Settings,
    signals::pause,
    snapshot::{Snapshot, state_hash},
    units,
};

/// Within this time, a running archiver has ended the object that has the entries up to now.
const ARCHIVER_DELAY: Duration = Duration::from_millis(1_500);

/// How far `--before` may be ahead of this machine's clock, in milliseconds.
const CLOCK_ERROR_MS: u64 = 60_000;

/// How many bases are taken, or delays waited for a hash, before it gives up.
const ATTEMPTS_MAX: usize = 3;

/// Delete what an archive has from before a time, such as erased data; needs an administrator
#[derive(Args)]
#[command(
    after_help = "Example:\n  quorate archive purge --from s3://backups/quorate --before now"
)]
pub(crate) struct PurgeArgs {
    #[command(flatten)]
    source: Source,
    /// The time: RFC 3339, "10m ago" or now. The moments up to the next base go too
    #[arg(long, value_name = "TIME", value_parser = units::time)]
    before: u64,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    keys: WriterKeyArgs,
}

impl PurgeArgs {
    pub(crate) async fn run(self, settings: &Settings) -> Result<(), Failure> {
        let before = units::show_time(self.before);
        if self.before > units::now_ms() + CLOCK_ERROR_MS {
            return Err(Failure::usage(format!("--before {before} is in the future; use `now`")));
        }
        let client = settings.client()?;
        let recipients = self.keys.load()?;
        // This call checks the permission: only an administrator may list archives.
        client.cluster().archives().await?;
        let cluster_id = client.cluster().status(StatusRequest { local: true }).await?.cluster_id;
        let mut archive = self.source.open().await?;
        if cluster_id != archive.cluster_id() {
            return Err(archive.other_cluster().into());
        }
        let contents = archive.contents().await?;
        let Some(oldest) = contents.ranges.first().map(|range| range.from) else {
            return Err(Failure::failed(format!("the archive has {}", contents.describe())));
        };
        let planned = self.plan(&archive, &contents).await?;
        let doomed_moments = match &planned {
            Some((at, _)) if *at == oldest => None,
            Some((at, _)) => Some(format!("from {oldest} until before the base of {at}")),
            None => {
                archive = archive.for_writing(&cluster_id, recipients).await?;
                Some(format!("from {oldest} until now, because no base is from {before} or later"))
            }
        };
        if let Some(doomed_moments) = &doomed_moments {
            self.confirm(&format!("this deletes the moments {doomed_moments}"))?;
        }
        let mut objects = 0;
        let (at, cut) = match planned {
            Some(planned) => planned,
            None => {
                objects += self.free_space(&archive, &contents).await?;
                self.plan_new_base(&client, &archive).await?
            }
        };
        archive.cut(&cut, self.keys.change_keys).await.map_err(|error| match error {
            error if error.is_fault() => Failure::failed(format!(
                "the purge is incomplete, because {error}; put back a good copy, or name a later time with --before"
            )),
            error => error.into(),
        })?;
        let (swept, swept_objects) = archive.sweep().await?;
        objects += swept_objects;
        if let Err(why) = ensure_hash(&client, &archive, at).await {
            eprintln!("warning: `verify` fails until an archiver has recorded a hash: {why}");
        }
        let contents = archive.surveyed_contents().await?;
        let deleted = doomed_moments.map(|_| json!({ "from": oldest.json(), "before": at.json() }));
        let text = match deleted {
            Some(_) => {
                format!("deleted the moments from {oldest} until before {at}, in {objects} objects")
            }
            None => format!("the archive has no moment before {before}"),
        };
        let result = json!({ "deleted": deleted, "objects": objects, "oldest": at.json() });
        let text = format!("{text}\nthe archive restores {}", contents.describe());
        output::show(settings.format, &result, &text)?;
        report(&client, &archive, &contents, swept).await
    }

    /// The oldest base from which on all is recent enough.
    async fn plan(
        &self,
        archive: &Archive,
        contents: &Contents,
    ) -> Result<Option<(Moment, Cut)>, Failure> {
        // After a repair of the cluster's time, a base may be older than the one before it.
        let recent = contents.bases.rsplit(|base| base.at.time_ms < self.before).next();
        for base in recent.unwrap_or_default() {
            if let Some(cut) = archive.plan_cut(base).await?
                && cut.leftover.is_none_or(|first| first.time_ms >= self.before)
            {
                return Ok(Some((base.at, cut)));
            }
        }
        Ok(None)
    }

    /// Deletes what is older than the newest sound base, because the volume may be too full for a
    /// new one. Returns the number of deleted objects.
    async fn free_space(&self, archive: &Archive, contents: &Contents) -> Result<usize, Error> {
        for base in contents.bases.iter().skip(1).rev() {
            match self.cut_if_reached(archive, base).await {
                Ok(true) => break,
                Ok(false) => {}
                // The new base replaces whatever is wrong with this one.
                Err(error) if error.is_fault() || matches!(error, Error::Key(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let (_, objects) = archive.sweep().await?;
        Ok(objects)
    }

    /// Returns false if the chain has not reached the base.
    async fn cut_if_reached(&self, archive: &Archive, base: &Base) -> Result<bool, Error> {
        let Some(cut) = archive.plan_cut(base).await? else { return Ok(false) };
        archive.cut(&cut, self.keys.change_keys).await?;
        Ok(true)
    }

    async fn plan_new_base(
        &self,
        client: &Client,
        archive: &Archive,
    ) -> Result<(Moment, Cut), Failure> {
        // Entries after this one are recent enough, whatever the cluster's clock says.
        let mut recent_after = u64::MAX;
        for _ in 0..ATTEMPTS_MAX {
            pause(ARCHIVER_DELAY).await;
            let base = take_base(client, archive).await?;
            if let Some(cut) = archive.plan_cut(&base).await?
                && cut
                    .leftover
                    .is_none_or(|first| first.time_ms >= self.before || first.index > recent_after)
            {
                return Ok((base.at, cut));
            }
            recent_after = recent_after.min(base.at.index);
        }
        Err(Failure::failed("the purge is incomplete, because the archiver lags; try again later"))
    }

    fn confirm(&self, effect: &str) -> Result<(), Failure> {
        if !self.yes && !io::stdin().is_terminal() {
            return Err(Failure::usage(format!("{effect}; pass --yes to confirm")));
        }
        eprintln!("{effect}");
        if self.yes {
            return Ok(());
        }
        eprint!("they can never be restored. Continue? [y/N] ");
        let answer = io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
        match answer.trim().to_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err(Failure::failed("nothing was deleted")),
        }
    }
}

/// Uploads a base, and brings the chain up to it.
async fn take_base(client: &Client, archive: &Archive) -> Result<Base, Failure> {
    let base = Snapshot::open(client, archive, &archive.tip().await?).await?.upload().await?;
    let mut tip = archive.tip().await?;
    // No archiver needs to run. The entries in the gap would be deleted anyway.
    while tip.last.index < base.at.index {
        tip = archive.append_gap(&tip, base.at).await?.tip;
    }
    Ok(base)
}

/// Records a hash for `verify`, if none remains from the oldest base on.
async fn ensure_hash(client: &Client, archive: &Archive, oldest: Moment) -> Result<(), Failure> {
    if !archive.hashes(oldest.index).await?.is_empty() {
        return Ok(());
    }
    let hash = state_hash(client, archive).await?;
    for _ in 0..=ATTEMPTS_MAX {
        // For a reader, a hash beyond the end of the chain means that log objects are lost.
        if (oldest.index..=archive.tip().await?.last.index).contains(&hash.applied_index) {
            return Ok(archive.record_hash(hash.applied_index, hash.full_hash).await?);
        }
        pause(ARCHIVER_DELAY).await;
    }
    Err(Failure::failed(format!("the archive lacks index {}", hash.applied_index)))
}

/// Updates the cluster's records of the archive.
async fn report(
    client: &Client,
    archive: &Archive,
    contents: &Contents,
    swept: u64,
) -> Result<(), Failure> {
    let records = record::all_of(client, archive).await?;
    if records.is_empty() {
        eprintln!("the cluster learns of this from the archiver's next report");
    }
    for known in &records {
        let request = ReportArchiveRequest {
            archive: Some(record::describe(known, contents, &contents.tip, swept)),
            cluster_id: archive.cluster_id().to_owned(),
            begins_base: false,
        };
        client.cluster().report_archive(request).await?;
    }
    Ok(())
}
