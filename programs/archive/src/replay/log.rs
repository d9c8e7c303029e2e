//! `archive log`: who changed what and when. It replays the entries, to learn users and outcomes.

use std::{
    io::{self, Write as _},
    path::PathBuf,
};

use clap::Args;
use serde_json::{Value, json};

use super::{
    describe::{Described, Object, parse_command},
    fault::{Fault, say},
    point::Point,
    state::{END, Replay, directory, scratch},
};
use crate::{
    archive::{Archive, Base},
    args::Source,
    failure::Failure,
    settings::Settings,
    units::show_time,
};
use quorate_connect::companion::Format;
use quorate_state_machine::Names;
use quorate_types::KeyRange;

/// The most names in a row of the table.
const NAMES_MAX: usize = 3;

#[derive(Debug, Args)]
#[command(
    about = "Show who changed what and when, without values",
    after_help = "Examples:\n  quorate archive log --from s3://backups/prod --since '1h ago' --prefix shop/\n  quorate archive log --from s3://backups/prod --command DeleteStream --user alice\n\nA MOMENT is a log index, a time such as 2026-11-22T16:40:00Z, or one such as '10m ago'."
)]
pub(crate) struct LogArgs {
    #[command(flatten)]
    source: Source,
    /// The first entry to show [default: the one after the oldest base]
    #[arg(long, value_name = "MOMENT", value_parser = Point::parse)]
    since: Option<Point>,
    /// The last entry to show [default: the newest]
    #[arg(long, value_name = "MOMENT", value_parser = Point::parse)]
    until: Option<Point>,
    /// Only the commands of this user
    #[arg(long)]
    user: Option<String>,
    /// Only commands on this key, stream, topic, lock or other name, also as a part of a range
    #[arg(long, conflicts_with = "prefix")]
    name: Option<String>,
    /// Only commands on names with this prefix
    #[arg(long)]
    prefix: Option<String>,
    /// Only this command, such as DeleteRange; may be repeated
    #[arg(long = "command", value_name = "COMMAND", value_parser = parse_command)]
    commands: Vec<String>,
    /// Also show the cluster's own upkeep
    #[arg(long)]
    all: bool,
    /// Stop after this many entries
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Where the replayed state is kept meanwhile [default: TMPDIR]
    #[arg(long, value_name = "DIR", value_parser = directory)]
    work_dir: Option<PathBuf>,
}

impl LogArgs {
    pub(crate) async fn run(self, settings: &Settings) -> Result<(), Failure> {
        let archive = self.source.open().await?;
        let contents = archive.contents().await?;
        say(format_args!("the archive has {}", contents.describe()));
        contents.faults.iter().for_each(|fault| say(format_args!("warning: {fault}")));
        let mut is_complete = contents.faults.is_empty();
        let is_earlier = |base: &Base| self.since.is_some_and(|since| since.is_after(base.at));
        let first = contents.bases.iter().rposition(is_earlier).unwrap_or(0);
        let mut reached = None;
        let mut shown = 0;
        if matches!(settings.format, Format::Table) {
            print(&row(["INDEX", "TIME", "USER", "COMMAND", "RESULT", "NAMES"]))?;
        }
        for base in &contents.bases[first..] {
            if self.until.is_some_and(|until| until.is_before(base.at)) || self.limit == Some(shown)
            {
                break;
            }
            match reached {
                Some(index) if index >= base.at.index => continue,
                Some(index) => {
                    say(format_args!("entries {} to {} are missing", index + 1, base.at.index))
                }
                None => {}
            }
            let fault = match self.load(&archive, base).await {
                Ok(mut replay) => {
                    let fault = self.show(&mut replay, settings, &mut shown).await?;
                    reached = Some(replay.at().index);
                    fault
                }
                Err(fault) => Some(fault),
            };
            match fault {
                Some(fault) if !fault.ends_log() => return Err(fault.into()),
                Some(fault) if !fault.is_gap() => {
                    say(format_args!("warning: {fault}"));
                    is_complete = false;
                }
                _ => {}
            }
        }
        if is_complete { Ok(()) } else { Err(Failure::failed("the list is incomplete")) }
    }

    async fn load(&self, archive: &Archive, base: &Base) -> Result<Replay, Fault> {
        let directory = self.work_dir.clone().unwrap_or_else(std::env::temp_dir);
        Replay::load(archive, base, scratch(&directory)?).await
    }

    /// Prints the wanted entries after a state. Returns the fault that ends them, if there is one.
    async fn show(
        &self,
        replay: &mut Replay,
        settings: &Settings,
        shown: &mut u64,
    ) -> Result<Option<Fault>, Failure> {
        let before = match self.since {
            Some(Point::Time(time_ms)) => Point::Time(time_ms.saturating_sub(1)),
            Some(Point::Index(index)) => Point::Index(index.saturating_sub(1)),
            None => Point::Index(0),
        };
        if let Err(fault) = replay.run(before).await {
            return Ok(Some(fault));
        }
        let wanted = self.name.as_ref().map(|name| KeyRange::single(name.as_bytes()));
        let wanted = wanted.or_else(|| Some(KeyRange::prefix(self.prefix.as_ref()?.as_bytes())));
        while self.limit != Some(*shown) {
            let mut entry = match replay.describe_next(self.until.unwrap_or(END)).await {
                Ok(Some(entry)) => entry,
                ended => return Ok(ended.err()),
            };
            if let Some(wanted) = &wanted {
                // The names that were asked for come first, so that the table shows them.
                entry.objects.sort_by_cached_key(|object| !overlaps(object, wanted));
                if !entry.objects.first().is_some_and(|object| overlaps(object, wanted)) {
                    continue;
                }
            }
            if self.selects(&entry) {
                *shown += 1;
                print(&match settings.format {
                    Format::Table => table_row(&entry),
                    Format::Json | Format::Jsonl => json_row(&entry).to_string(),
                })?;
            }
        }
        Ok(None)
    }

    fn selects(&self, entry: &Described) -> bool {
        let is_kind = if self.commands.is_empty() {
            self.all || !entry.is_upkeep
        } else {
            self.commands.iter().any(|command| command == entry.command)
        };
        is_kind && (self.user.is_none() || self.user == entry.user)
    }
}

/// Prints a line. If its reader has left, as `head` does, the rest of the replay would be in vain.
fn print(line: &str) -> Result<(), Failure> {
    match writeln!(io::stdout(), "{line}") {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => std::process::exit(0),
        written => written.map_err(|error| Failure::failed(format!("cannot print: {error}"))),
    }
}

fn overlaps(object: &Object, wanted: &KeyRange) -> bool {
    let range = match &object.names {
        Names::Exact(name) => return wanted.contains(name),
        Names::Prefix(prefix) => &KeyRange::prefix(prefix),
        Names::Range(range) => range,
    };
    let first = (&range.start).max(&wanted.start);
    range.contains(first) && wanted.contains(first)
}

fn row([index, time, user, command, result, names]: [&str; 6]) -> String {
    let row = format!("{index:<9}  {time:<24}  {user:<12}  {command:<16}  {result:<9}  {names}");
    row.trim_end().to_owned()
}

fn table_row(entry: &Described) -> String {
    let mut names: Vec<_> = entry.objects.iter().take(NAMES_MAX).map(Object::to_string).collect();
    if entry.objects.len() > NAMES_MAX {
        names.push(format!("and {} more", entry.objects.len() - NAMES_MAX));
    }
    row([
        &entry.at.index.to_string(),
        &show_time(entry.at.time_ms),
        &entry.user.as_deref().unwrap_or("-").escape_debug().to_string(),
        entry.command,
        &entry.ending.to_string(),
        &names.join(", "),
    ])
}

fn json_row(entry: &Described) -> Value {
    json!({
        "index": entry.at.index,
        "time": show_time(entry.at.time_ms),
        "user": entry.user,
        "command": entry.command,
        "result": entry.ending.to_string(),
        "names": entry.objects.iter().map(Object::json).collect::<Vec<_>>(),
    })
}
