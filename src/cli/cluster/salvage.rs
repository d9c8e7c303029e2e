//! `quorate salvage`: exports the keys and events that a damaged data directory still yields.
//!
//! It never changes the directory, and asks no node. `kv load` and `events import` read its files.

use std::{
    fs::File,
    io::{self, BufWriter, Write as _},
    path::{Path, PathBuf},
};

use clap::Args;
use serde::Serialize;
use serde_json::json;
use tonic::Code;

use super::snapshot::is_within;
use crate::cli::{
    Error, Globals,
    output::{Progress, Show, counted, fields, lines, plain, printable, say},
};
use quorate_proto::AUDIT_STREAM;
use quorate_runtime::private;
use quorate_state_machine::{Salvaged, Skipped};
use quorate_storage::backup::{DamagedMember, StoppedError};
use quorate_types::LogIndex;

/// How many skipped parts are also printed.
const PRINTED_MAX: u64 = 20;

/// After how many keys and events the progress is updated.
const PROGRESS_LINES: u64 = 10_000;

/// Flags of `salvage`.
#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  quorate salvage /var/lib/quorate rescued\n  quorate kv load rescued/keys.jsonl\n  quorate events import rescued/events.jsonl\n\nExits with 79 if it has skipped something; rescued/skipped.jsonl then lists it.\n\nIt exports no documents, users or locks, and a new cluster's fencing tokens start again. So load the\nfiles into a cluster that was restored from a backup: see docs/operations/recovery.md."
)]
pub struct SalvageArgs {
    /// The data directory of a stopped node; it is not changed
    #[arg(value_name = "DATA_DIR")]
    data_dir: PathBuf,
    /// A new or empty directory for the files
    #[arg(value_name = "OUTPUT_DIR")]
    output_dir: PathBuf,
    /// The last entry of the log to apply; by default the last that is known to be committed
    #[arg(long, value_name = "INDEX", value_parser = clap::value_parser!(u64).range(1..))]
    until: Option<u64>,
}

/// What was exported.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Summary {
    /// `None` if the state does not say that.
    applied_index: Option<u64>,
    keys: u64,
    session_keys: u64,
    events: u64,
    audit_events: u64,
    skipped: u64,
}

/// A file of JSON lines that only its owner can read.
struct Lines {
    path: PathBuf,
    file: BufWriter<File>,
    count: u64,
}

impl Lines {
    fn create(directory: &Path, name: &str) -> Result<Self, Error> {
        let path = directory.join(name);
        let file = private::create(&path).map_err(|error| write_error(&path, &error))?;
        Ok(Self { path, file: BufWriter::new(file), count: 0 })
    }

    fn write(&mut self, line: &str) -> Result<(), Error> {
        self.count += 1;
        writeln!(self.file, "{line}").map_err(|error| write_error(&self.path, &error))
    }

    /// Makes the file durable, and returns its number of lines.
    fn finish(mut self) -> Result<u64, Error> {
        let synced = self.file.flush().and_then(|()| self.file.get_ref().sync_all());
        synced.map(|()| self.count).map_err(|error| write_error(&self.path, &error))
    }
}

fn write_error(path: &Path, error: &io::Error) -> Error {
    Error::failed(format!("cannot write {}: {error}", path.display()))
}

/// Why an export has ended early.
struct Failure(Error);

impl<E: Into<StoppedError>> From<E> for Failure {
    fn from(error: E) -> Self {
        let error: StoppedError = error.into();
        let hint = match &error {
            StoppedError::NoData(_) => "name the data directory of a node, with `state` and `wal`",
            StoppedError::InUse(_) => "stop its node first",
            StoppedError::OutOfRange { .. } => "omit --until",
            _ => "try the directory of another member, or restore a backup",
        };
        Self(Error::with_hint(error.without_advice(), hint))
    }
}

impl SalvageArgs {
    pub(crate) fn run(self, globals: &Globals) -> Result<(), Error> {
        let data_dir = self.data_dir.display();
        let output_dir = self.output_dir.display();
        if is_within(&self.output_dir, &self.data_dir) {
            return Err(Error::Usage(format!(
                "{output_dir} is in {data_dir}; use another directory"
            )));
        }
        if self.output_dir.read_dir().is_ok_and(|mut files| files.next().is_some()) {
            return Err(Error::Usage(format!("{output_dir} is not empty; use a new directory")));
        }
        let until = self.until.map(LogIndex::new);
        let config = crate::server::machine_config();
        let member = DamagedMember::open(&self.data_dir, until, config);
        let summary = export(&member.map_err(|error| Failure::from(error).0)?, &self.output_dir)?;
        let show = Show::new(globals.output.unwrap_or_default());
        let index = summary.applied_index.map(|index| index.to_string());
        let counts = [
            ("keys", summary.keys),
            ("keys of sessions", summary.session_keys),
            ("events", summary.events),
            ("audit events", summary.audit_events),
            ("skipped", summary.skipped),
        ];
        let counts = counts.map(|(name, count)| (name, count.to_string()));
        let table = || fields([("log index", index.unwrap_or_default())].into_iter().chain(counts));
        let shown = if show.is_json() { show.json(&summary) } else { show.built(table) };
        shown.or_else(Error::unless_closed)?;
        say(
            "note: documents, users and fencing tokens need a backup; see docs/operations/recovery.md",
        );
        if summary.skipped == 0 {
            return Ok(());
        }
        let what =
            format!("the export is incomplete: {} skipped", counted(summary.skipped, "part"));
        let hint = format!("{output_dir}/skipped.jsonl lists all; another member may have them");
        Err(Error::with_hint(what, hint).with_status(Code::DataLoss))
    }
}

fn export(member: &DamagedMember, directory: &Path) -> Result<Summary, Error> {
    private::create_dir_all(directory).map_err(|error| write_error(directory, &error))?;
    let create = |name| Lines::create(directory, name);
    let mut keys = create("keys.jsonl")?;
    let mut session_keys = create("session-keys.jsonl")?;
    let mut events = create("events.jsonl")?;
    let mut audit_events = create("audit.jsonl")?;
    let mut skipped = create("skipped.jsonl")?;
    let mut progress = Progress::every(PROGRESS_LINES);
    let mut take = |salvaged| {
        let done = keys.count + events.count;
        progress.show(done, || format!("{done} keys and events"));
        match salvaged {
            Salvaged::Key(kv) if kv.session_id == 0 => keys.write(&plain::text(&kv, false)?),
            Salvaged::Key(kv) => session_keys.write(&plain::text(&kv, false)?),
            Salvaged::Event(event) if event.stream == AUDIT_STREAM => {
                audit_events.write(&lines::render(&event))
            }
            Salvaged::Event(event) => events.write(&lines::render(&event)),
            Salvaged::Skipped(Skipped { what, why }) => {
                if skipped.count < PRINTED_MAX {
                    say(&printable(&format!("skipped {what}: {why}")));
                }
                skipped.write(&json!({ "what": what, "why": why }).to_string())
            }
        }
    };
    member.skipped.iter().cloned().map(Salvaged::Skipped).try_for_each(&mut take)?;
    let exported = member.view.salvage(&mut |salvaged| take(salvaged).map_err(Failure));
    exported.map_err(|failure| failure.0)?;
    Ok(Summary {
        applied_index: member.view.head().ok().map(|head| head.index.value()),
        keys: keys.finish()?,
        session_keys: session_keys.finish()?,
        events: events.finish()?,
        audit_events: audit_events.finish()?,
        skipped: skipped.finish()?,
    })
}
