//! `archive verify`: replays everything, and compares the state with each recorded hash and each
//! later base. It continues after a fault, so that one run names all of them.
//!
//! No object shows the loss of those after it. So the end is compared with the cluster's record.

use std::{collections::VecDeque, path::PathBuf, time::Duration};

use clap::Args;
use serde_json::json;

use super::{
    fault::{Fault, say},
    state::{Replay, directory, hash, scratch},
};
use crate::{
    archive::{Archive, Base, Moment, Recorded},
    args::Source,
    failure::Failure,
    output, record,
    settings::Settings,
    signals::pause,
    units::now_ms,
};

/// Up to this age of the oldest base, in milliseconds, its hash may still be in flight.
const HASH_DELAY_MS: u64 = 20_000;

/// How often it looks for that hash.
const POLL: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
#[command(
    about = "Replay the whole archive and compare the cluster's hashes; exits with 1 at any fault",
    after_help = "Example:\n  quorate archive verify --from s3://backups/prod --identity archive.key"
)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    source: Source,
    /// Where two replayed states are kept meanwhile [default: TMPDIR]
    #[arg(long, value_name = "DIR", value_parser = directory)]
    work_dir: Option<PathBuf>,
}

struct Verifier {
    archive: Archive,
    directory: PathBuf,
    /// The hashes that are still ahead.
    recorded: VecDeque<Recorded>,
    /// `None` before the first usable base.
    replay: Option<Replay>,
    /// Whether the log after the replayed state is unusable.
    is_stuck: bool,
    entries: u64,
    hashes: u64,
    bases: u64,
    /// The last moment at which the state was compared with a hash.
    compared: Option<Moment>,
    problems: Vec<String>,
}

impl VerifyArgs {
    pub(crate) async fn run(self, settings: &Settings) -> Result<(), Failure> {
        let archive = self.source.open().await?;
        await_first_hash(&archive).await?;
        // The cluster's record is read before the archive. Otherwise a running archiver could move
        // it beyond the contents, which would look like lost objects.
        let reported = reported_index(settings, &archive).await;
        let contents = archive.contents().await?;
        let hashes = archive.hashes(0).await?;
        let mut verifier = Verifier::new(archive, self.work_dir.unwrap_or_else(std::env::temp_dir));
        contents.faults.iter().for_each(|fault| verifier.problem(fault.to_string()));
        for recorded in hashes {
            match recorded {
                Ok(recorded) => verifier.recorded.push_back(recorded),
                Err(error) => verifier.note(error.into())?,
            }
        }
        if contents.bases.is_empty() {
            verifier.problem("the archive has no base, so nothing can be restored".to_owned());
        }
        for base in &contents.bases {
            // The log need not reach a base that begins a range.
            let is_after_gap =
                contents.ranges.iter().any(|range| range.from.index == base.at.index);
            verifier.replay_to(base.at.index, is_after_gap).await?;
            verifier.compare(base).await?;
        }
        let end = contents.ranges.last().map_or(0, |range| range.until.index);
        verifier.replay_to(end, false).await?;
        match &reported {
            Ok(index) if *index > end => verifier.problem(format!(
                "the archive ends at index {end}, but its archiver has reported index {index} to the cluster: its newest objects are missing"
            )),
            Ok(_) => {}
            Err(why) => say(format_args!(
                "warning: a loss of objects after index {end} would not be noticed, because the cluster's record is unknown: {why}"
            )),
        }
        if verifier.hashes == 0 {
            let text = "no hash of the cluster was compared; a running archiver records one after each base";
            verifier.problem(text.to_owned());
        }
        let Verifier { replay, entries, hashes, bases, compared, problems, .. } = verifier;
        let mut until = None;
        let mut last_hash = None;
        if let Some(replay) = replay {
            until = Some(replay.at());
            last_hash = Some(hash(replay.view()).await?);
        }
        // A gap follows each range but the one that has the chain's end.
        let gaps = contents.ranges.len() - usize::from(contents.restores_tip());
        let shown = json!({
            "entries": entries, "hashes": hashes, "bases": bases, "gaps": gaps,
            "problems": problems, "until": until.map(|at| at.json()), "hash": last_hash,
            "compared": compared.map(|at| at.json()), "reported_index": reported.ok(),
        });
        say(format_args!("the archive has {}", contents.describe()));
        let columns = ["entries", "bases", "hashes", "gaps", "hash"];
        let mut lines = vec![output::table(&columns, std::slice::from_ref(&shown))];
        lines.extend(until.map(|at| format!("replayed until {at}")));
        lines.extend(compared.map(|at| format!("compared hashes until {at}")));
        output::show(settings.format, &shown, &lines.join("\n"))?;
        match problems.len() {
            0 => Ok(()),
            1 => Err(Failure::failed("the archive has 1 problem")),
            count => Err(Failure::failed(format!("the archive has {count} problems"))),
        }
    }
}

async fn await_first_hash(archive: &Archive) -> Result<(), Failure> {
    let contents = archive.contents().await?;
    let Some(base) = contents.bases.first() else { return Ok(()) };
    while now_ms().abs_diff(base.description.begun_ms) < HASH_DELAY_MS
        && archive.hashes(base.at.index).await?.is_empty()
    {
        pause(POLL).await;
    }
    Ok(())
}

/// The last index of the archive according to its cluster.
async fn reported_index(settings: &Settings, archive: &Archive) -> Result<u64, Failure> {
    let records = record::all_of(&settings.named_client()?, archive).await?;
    let last = records.iter().map(|known| known.last_index).max();
    last.ok_or_else(|| Failure::failed("`quorate archive list` does not show this archive"))
}

impl Verifier {
    fn new(archive: Archive, directory: PathBuf) -> Self {
        Self {
            archive,
            directory,
            recorded: VecDeque::new(),
            replay: None,
            is_stuck: false,
            entries: 0,
            hashes: 0,
            bases: 0,
            compared: None,
            problems: Vec::new(),
        }
    }

    fn problem(&mut self, text: String) {
        if !self.problems.contains(&text) {
            say(format_args!("problem: {text}"));
            self.problems.push(text);
        }
    }

    /// Records a fault of the archive, and fails with any other.
    fn note(&mut self, fault: Fault) -> Result<(), Fault> {
        if !fault.ends_log() {
            return Err(fault);
        }
        if !fault.is_gap() {
            self.problem(fault.to_string());
        }
        Ok(())
    }

    /// Replays through an index, or as far as the log is usable, and compares the hashes on the way.
    async fn replay_to(&mut self, index: u64, may_end: bool) -> Result<(), Fault> {
        if self.is_stuck {
            return Ok(());
        }
        let Some(mut replay) = self.replay.take() else { return Ok(()) };
        let from = replay.at().index;
        if let Err(fault) = self.compare_hashes(&mut replay, index).await {
            if !(may_end && matches!(fault, Fault::Ended(_))) {
                self.note(fault)?;
            }
            self.is_stuck = true;
            self.read_rest(replay.at().index + 1, index).await?;
        }
        self.entries += replay.at().index - from;
        self.replay = Some(replay);
        Ok(())
    }

    async fn compare_hashes(&mut self, replay: &mut Replay, index: u64) -> Result<(), Fault> {
        while let Some(next) = self.recorded.front().map(|recorded| recorded.index)
            && next <= index
        {
            replay.reach(next).await?;
            // A hash that is behind the state lies in a gap, or before the oldest base.
            if let Some(Recorded { name, hash: expected, .. }) = self.recorded.pop_front()
                && next == replay.at().index
            {
                let found = hash(replay.view()).await?;
                self.hashes += 1;
                self.compared = Some(replay.at());
                if found != expected {
                    self.problem(format!(
                        "the replayed state at index {next} has the hash {found}, but {name} has {expected}"
                    ));
                }
            }
        }
        replay.reach(index).await
    }

    /// Checks the objects that the replay cannot reach.
    async fn read_rest(&mut self, from: u64, until: u64) -> Result<(), Fault> {
        let mut log = self.archive.log(from);
        loop {
            match log.next().await.map_err(Fault::from) {
                Ok(Some(batch)) if batch.first <= until => {}
                Ok(_) => return Ok(()),
                Err(fault) if fault.is_gap() => return Ok(()),
                Err(fault) => self.note(fault)?,
            }
        }
    }

    /// Loads a base, compares it with the replayed state, and continues from it.
    async fn compare(&mut self, base: &Base) -> Result<(), Fault> {
        let loaded = match Replay::load(&self.archive, base, scratch(&self.directory)?).await {
            Ok(loaded) => loaded,
            Err(fault) => return self.note(fault),
        };
        self.bases += 1;
        if let Some(replay) = self.replay.take().filter(|replay| replay.at().index == base.at.index)
        {
            let found = hash(replay.view()).await?;
            let expected = hash(loaded.view()).await?;
            if found != expected {
                self.problem(format!(
                    "the replayed state at index {} has the hash {found}, but {} has {expected}",
                    base.at.index, base.name
                ));
            }
        }
        self.replay = Some(loaded);
        self.is_stuck = false;
        Ok(())
    }
}
