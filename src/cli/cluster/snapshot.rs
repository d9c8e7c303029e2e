//! `quorate backup`: save a backup, verify a backup file.

use std::{
    fs::{self, File, TryLockError},
    io,
    num::{NonZeroU64, NonZeroUsize, ParseIntError},
    path::{Component, Path, PathBuf},
    str::FromStr,
};

use clap::{Args, Subcommand};
use nix::sys::signal::Signal::{SIGINT, SIGTERM};
use time::OffsetDateTime;

use crate::cli::{
    Error,
    child::Signals,
    common::{
        Input, Output, Stored, blocking,
        encryption::{self, Recipients},
        file,
    },
    context::Context,
    output::{self, Progress, Shown, Table, is_exact},
};
use quorate_proto::cluster::v1::{
    SaveSnapshotRequest, SnapshotHeader, SnapshotSummary, StatusRequest,
    save_snapshot_response::Part,
};
use quorate_proto::command::v1::Reason;
use quorate_storage::backup::{self, BackupError, BackupFile, StoppedError, StoppedMember};
use quorate_types::LogIndex;

/// How often a backup begins if it keeps meeting damage that its node had not found before.
const ATTEMPTS_MAX: usize = 3;

/// About how many bytes are copied between two progress updates.
const PROGRESS_BYTES: u64 = 4 << 20;

/// What `--keep` has in its directory besides the backups: a lock, and the unfinished files.
const LOCK_FILE: &str = ".quorate-lock";
const WORK_DIRECTORY: &str = ".quorate-partial";

/// What `--keep` adds to the name of an encrypted backup.
const ENCRYPTED_SUFFIX: &str = ".age";

/// `quorate backup`.
#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save the cluster's state to a file without interrupting it, or that of a stopped member
    #[command(
        after_help = "Examples:\n  quorate backup save backup.qrb\n  quorate backup save /backups --keep 14 --endpoints 10.0.0.2:7401\n  quorate backup save - | ssh vault 'cat > backup.qrb'\n  quorate backup save backup.qrb.age --encrypt-to age1...\n  quorate backup save backup.qrb --data-dir /var/lib/quorate --until last\n\nThe file appears under its name only after it was written completely and read back. For a pipe, that\nhappens in TMPDIR."
    )]
    Save(SaveArgs),
    /// Verify every byte of a backup and show its contents; exits with 1 if it is damaged
    #[command(
        after_help = "Examples:\n  quorate backup verify backup.qrb\n  quorate backup verify backup.qrb.age --identity backup.key"
    )]
    Verify(VerifyArgs),
}

/// Flags of `backup save`.
#[derive(Debug, Args)]
pub struct SaveArgs {
    /// File to save to; an existing file is not overwritten. - is standard output
    #[arg(value_name = "FILE")]
    file: Output,
    /// Treat FILE as a directory: save to quorate-TIME.qrb in it, then delete all but the newest COUNT such files
    #[arg(long, value_name = "COUNT", conflicts_with = "force")]
    keep: Option<NonZeroUsize>,
    /// Replace an existing file after the new one is complete
    #[arg(long)]
    force: bool,
    /// Encrypt it for this public key of age; repeat it for several. `quorate archive keygen` makes one
    #[arg(long, value_name = "KEY")]
    encrypt_to: Vec<String>,
    /// The keys of `encrypt_to`, once they are checked.
    #[arg(skip)]
    recipients: Option<Recipients>,
    /// Save the node's local state without asking a majority; for a node that cannot apply an entry
    #[arg(long)]
    stale: bool,
    /// Read the data directory of a stopped member instead of asking a node; it is not changed
    // No variable: QUORATE_DATA_DIR is a node's setting, and often set where backups run.
    #[arg(long, value_name = "DIR", conflicts_with = "stale")]
    data_dir: Option<PathBuf>,
    /// The last entry of that member's log to apply, or `last` for all; needed if some are not known to be committed
    #[arg(long, value_name = "INDEX", requires = "data_dir")]
    until: Option<Until>,
}

/// The value of `--until`.
#[derive(Clone, Copy, Debug)]
enum Until {
    Index(LogIndex),
    Last,
}

impl FromStr for Until {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "last" {
            return Ok(Self::Last);
        }
        Ok(Self::Index(LogIndex::new(text.parse::<NonZeroU64>()?.get())))
    }
}

/// Flags of `backup verify`.
#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// The backup file; - reads standard input
    #[arg(value_name = "FILE")]
    file: Input,
    /// File with the private key, if the backup is encrypted
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
}

impl SaveArgs {
    fn create(&self, path: &Path, header: &SnapshotHeader) -> Result<BackupFile, Error> {
        let encrypt = self.recipients.as_ref().map(Recipients::encrypt);
        BackupFile::create_with(path, header, self.force, encrypt).map_err(backup_error)
    }
}

impl SnapshotCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Error> {
        let mut signals = Signals::of(&[SIGINT, SIGTERM])?;
        let is_verify = matches!(self, Self::Verify(_));
        // If the work is dropped early, no file is left behind.
        let summary = tokio::select! {
            summary = async {
                match self {
                    Self::Save(args) => save(context, args).await,
                    Self::Verify(args) => verify(args).await,
                }
            } => summary?,
            _ = signals.next() => return Err(Error::failed("interrupted")),
        };
        context.show.answer(&summary, described)?;
        if let Some(report) = summary.restore
            && is_verify
            && !context.show.is_json()
        {
            let lines = quorate_state_machine::restore_lines(&report).join("\n");
            output::say(&format!("\nIf you restore it now, with the default settings:\n{lines}"));
        }
        Ok(())
    }
}

async fn verify(args: VerifyArgs) -> Result<SnapshotSummary, Error> {
    let input = args.file;
    let stored = encryption::readable(&input, args.identity.as_deref()).await?;
    let path = stored.path.clone();
    let summary = blocking(move || backup::verify(&path)).await?.map_err(|error| {
        let copy = stored.path.display().to_string();
        Error::failed(error.to_string().replace(&copy, &input.to_string()))
    })?;
    output::say(&format!("{input} is complete and undamaged"));
    Ok(summary)
}

async fn save(context: &Context, mut args: SaveArgs) -> Result<SnapshotSummary, Error> {
    args.recipients = Recipients::check(&args.encrypt_to).await?;
    if let Some(directory) = &args.data_dir
        && !args.file.is_sequential()
        && is_within(&args.file.target(), directory)
    {
        let file = &args.file;
        let directory = directory.display();
        return Err(Error::Usage(format!("{file} is in {directory}; save it somewhere else")));
    }
    match args.keep {
        Some(keep) => save_rotating(context, &args, keep.get()).await,
        None => save_to(context, &args).await,
    }
}

/// Saves a backup under a dated name in a directory, which keeps the newest `keep` backups.
async fn save_rotating(
    context: &Context,
    args: &SaveArgs,
    keep: usize,
) -> Result<SnapshotSummary, Error> {
    let directory = args.file.path();
    if args.file.is_sequential() || directory.is_file() {
        return Err(Error::Usage(format!("--keep needs a directory, found {}", args.file)));
    }
    let failed = |error| Error::failed(format!("cannot use {}: {error}", directory.display()));
    fs::create_dir_all(directory).map_err(failed)?;
    // Two backups at once could delete each other's file. NFS cannot lock a directory.
    let lock = File::create(directory.join(LOCK_FILE)).map_err(failed)?;
    lock.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => failed(io::Error::other("another backup is being saved there")),
        TryLockError::Error(error) => failed(error),
    })?;
    // What a killed backup has left could fill the disk.
    let work = directory.join(WORK_DIRECTORY);
    if work.exists() {
        fs::remove_dir_all(&work).map_err(failed)?;
    }
    let suffix = if args.recipients.is_some() { ENCRYPTED_SUFFIX } else { "" };
    let name = dated_name(OffsetDateTime::now_utc()) + suffix;
    let saved = work.join(&name);
    let path = directory.join(&name);
    BackupFile::check(&path, false).map_err(|error| Error::failed(error.to_string()))?;
    fs::create_dir(&work).map_err(failed)?;
    let summary = receive(context, &saved, args).await?;
    fs::rename(&saved, &path)
        .and_then(|()| fs::remove_dir_all(&work))
        .and_then(|()| File::open(directory)?.sync_all())
        .map_err(failed)?;
    output::say(&format!("saved to {}", path.display()));

    delete_older(directory, &name, keep - 1).map_err(failed)?;
    Ok(summary)
}

/// Deletes the backups before `name`, except the newest `keep`. Files that a wrong clock has dated
/// later neither count nor are deleted.
fn delete_older(directory: &Path, name: &str, keep: usize) -> io::Result<()> {
    let mut older = Vec::new();
    for entry in fs::read_dir(directory)? {
        let other = entry?.file_name().into_string().ok();
        older.extend(other.filter(|other| is_dated_name(other) && other.as_str() < name));
    }
    older.sort_unstable();
    for old in older.iter().rev().skip(keep) {
        let path = directory.join(old);
        fs::remove_file(&path)?;
        output::say(&format!("deleted {}", path.display()));
    }
    Ok(())
}

/// Whether a path, which need not exist, is in a directory.
pub(super) fn is_within(path: &Path, directory: &Path) -> bool {
    let mut resolved = std::env::current_dir().unwrap_or_default();
    for part in path.components() {
        if part == Component::ParentDir {
            resolved.pop();
        } else {
            resolved.push(part);
            resolved = resolved.canonicalize().unwrap_or(resolved);
        }
    }
    directory.canonicalize().is_ok_and(|root| resolved.starts_with(root))
}

/// Such names sort by their time.
fn dated_name(time: OffsetDateTime) -> String {
    let (year, month, day) = time.to_calendar_date();
    let (hour, minute, second) = time.to_hms();
    format!("quorate-{year:04}{:02}{day:02}T{hour:02}{minute:02}{second:02}Z.qrb", month as u8)
}

fn is_dated_name(name: &str) -> bool {
    let name = name.strip_suffix(ENCRYPTED_SUFFIX).unwrap_or(name);
    name.replace(|c: char| c.is_ascii_digit(), "0") == "quorate-00000000T000000Z.qrb"
}

async fn save_to(context: &Context, args: &SaveArgs) -> Result<SnapshotSummary, Error> {
    let output = &args.file;
    file::reserve([output])?;
    if output.is_stdout() && context.show.terminal {
        return Err(Error::Usage("a backup is binary; redirect it to a file or a pipe".to_owned()));
    }
    let summary = if output.is_sequential() {
        // A pipe cannot be read back, so it gets the backup after it was verified in a file.
        let stored = Stored::temporary();
        let summary = receive(context, &stored.path, args).await?;
        let verified = File::open(&stored.path);
        let pipe = output.clone();
        drop(stored);
        let copied = blocking(move || io::copy(&mut verified?, &mut pipe.create()?)).await?;
        // A closed pipe is an error too: the exit code is 0 only for a complete backup.
        copied.map_err(|error| Error::failed(format!("cannot write {output}: {error}")))?;
        summary
    } else {
        receive(context, &output.target(), args).await?
    };
    output::say(&format!("saved to {output}"));
    Ok(summary)
}

async fn receive(
    context: &Context,
    path: &Path,
    args: &SaveArgs,
) -> Result<SnapshotSummary, Error> {
    BackupFile::check(path, args.force).map_err(backup_error)?;
    if let Some(directory) = &args.data_dir {
        return replay(directory, path, args).await;
    }
    for _ in 1..ATTEMPTS_MAX {
        match download(context, path, args).await {
            Err(Error::Call(error)) if error.reason() == Some(Reason::StateDamaged) => {
                output::say("the node has met damage and repairs it; starting again");
            }
            ended => return ended,
        }
    }
    download(context, path, args).await
}

async fn download(
    context: &Context,
    path: &Path,
    args: &SaveArgs,
) -> Result<SnapshotSummary, Error> {
    let request = SaveSnapshotRequest { stale: args.stale };
    let mut parts = context.client.cluster().save_snapshot(request).await?;
    let broken = |what: &str| Error::failed(format!("the snapshot is incomplete: {what}"));
    let Some(Part::Header(header)) = parts.next().await?.and_then(|part| part.part) else {
        return Err(broken("it has no header"));
    };
    let mut file = args.create(path, &header)?;
    let mut chunks = 0;
    let mut bytes = 0;
    let mut progress = Progress::every(PROGRESS_BYTES);
    loop {
        match parts.next().await?.and_then(|part| part.part) {
            Some(Part::Chunk(chunk)) => {
                if crc32c::crc32c(&chunk.data) != chunk.crc32c {
                    return Err(broken("a chunk was damaged in transit"));
                }
                chunks += 1;
                bytes += chunk.data.len() as u64;
                progress.show(bytes, || format!("{} received", size(bytes)));
                file.chunk(&chunk.data).map_err(backup_error)?;
            }
            Some(Part::End(end)) if (end.chunks, end.bytes) == (chunks, bytes) => break,
            Some(Part::End(_)) => return Err(broken("chunks are missing")),
            Some(Part::Header(_)) => return Err(broken("it has two headers")),
            None => return Err(broken("it ended early")),
        }
    }
    drop(progress);
    let _remover = file.remover();
    let summary = blocking(move || file.finish()).await?.map_err(backup_error)?;
    if args.stale {
        warn_of_missing_writes(context, header.applied_index).await;
    }
    Ok(summary)
}

/// Warns of what a stale backup of the state at this index may lack. The file is complete anyway, so a
/// status that fails is no error.
async fn warn_of_missing_writes(context: &Context, index: u64) {
    let status = context.client.cluster().status(StatusRequest::default()).await;
    let nodes = status.unwrap_or_default().nodes;
    if nodes.iter().any(|node| node.cannot_apply && node.applied_index == index) {
        output::say(&omission(index + 1));
    } else {
        output::say(
            "warning: the backup can lack acknowledged writes that the node's log has; to keep them, stop \
             the node, and save with --data-dir DIR --until last",
        );
    }
}

/// The warning for a backup that ends before this entry.
fn omission(first: u64) -> String {
    format!(
        "warning: the backup lacks the entries from {first} on; if any member or an earlier program \
         has applied them, it lacks acknowledged writes"
    )
}

/// Makes the backup from the data directory of a stopped member.
async fn replay(directory: &Path, path: &Path, args: &SaveArgs) -> Result<SnapshotSummary, Error> {
    let directory = directory.to_owned();
    // The copy of the state is plaintext, so it must not lie beside an encrypted backup.
    let beside =
        if args.recipients.is_some() { Stored::temporary().path.clone() } else { path.into() };
    let until = args.until;
    let replayed = blocking(move || {
        let member = StoppedMember::open(&directory, &beside, crate::server::machine_config())?;
        let (term, index) = member.last();
        output::say(&format!("{}: last term {term}, last index {index}", directory.display()));
        if member.has_torn_tail() {
            output::say(
                "warning: a damaged write at the end of the log is left out; unless a crash has \
                 interrupted it, this member does not count towards a majority",
            );
        }
        let until = until.map(|until| match until {
            Until::Index(given) => given,
            Until::Last => index,
        });
        member.replay(until).inspect(|_| {
            if let Some(until) = until.filter(|until| *until < index) {
                output::say(&omission(until.next().value()));
            }
        })
    });
    let (header, chunks) = replayed.await?.map_err(stopped_error)?;
    let mut file = args.create(path, &header)?;
    let _remover = file.remover();
    let write = move || {
        for chunk in chunks {
            file.chunk(&chunk?)?;
        }
        file.finish()
    };
    blocking(write).await?.map_err(backup_error)
}

fn stopped_error(error: StoppedError) -> Error {
    let hint = match &error {
        StoppedError::NoData(_) => {
            "name the data directory of a node, with the file `identity`".into()
        }
        StoppedError::InUse(_) => "stop its node, or save from the node without --data-dir".into(),
        StoppedError::Uncommitted { committed, last } => format!(
            "if this member has the highest last term, then index, among a majority, take all entries \
             with --until {last}; --until {committed} may lack acknowledged writes"
        ),
        StoppedError::OutOfRange { until, first, .. } if until < first => {
            format!("use --until {first} or later, another member, or an older backup")
        }
        StoppedError::OutOfRange { last, .. } => format!("use --until {last}, or another member"),
        StoppedError::Entry { index, .. } => {
            format!(
                "--until {} saves the state before this entry; if any program has applied it, later \
                 writes were acknowledged, and only a corrected program saves them",
                index.previous()
            )
        }
        // The advice for a node is to restore a backup, which the caller is trying to make.
        _ => match error.to_string().strip_suffix(quorate_storage::LOST_MEMBER) {
            Some(damage) => {
                let hint = "save from another member; this one does not count towards a majority";
                return Error::with_hint(damage.trim_end_matches([';', ':', ' ']).to_owned(), hint);
            }
            None => return Error::failed(error.to_string()),
        },
    };
    Error::with_hint(error.to_string(), hint)
}

fn backup_error(error: BackupError) -> Error {
    match &error {
        BackupError::Exists { path } if Path::is_file(path) => Error::with_hint(
            error.to_string(),
            "use another file name, or replace the file with --force",
        ),
        _ => Error::failed(error.to_string()),
    }
}

fn described(summary: &SnapshotSummary) -> Shown {
    let none = SnapshotHeader::default();
    let header = summary.header.as_ref().unwrap_or(&none);
    let mut table = Table::new(&["BACKUP", "HOLDS"]);
    let cluster = if header.cluster_id.is_empty() { "-" } else { &header.cluster_id };
    table.row(["cluster".into(), cluster.into()]);
    let time = header.time.map(|time| time.to_string());
    table.row(["state of".into(), time.unwrap_or_else(|| "-".to_owned()).into()]);
    table.row([
        "log".into(),
        format!("index {}, term {}", header.applied_index, header.term).into(),
    ]);
    for (name, count) in [
        ("revision", header.revision),
        ("position", header.position),
        ("keys", summary.keys),
        ("sessions", summary.sessions),
        ("locks held", summary.locks),
        ("instances", summary.instances),
        ("streams", summary.streams),
        ("events", summary.events),
    ] {
        table.row([name.into(), count.into()]);
    }
    table.row(["size".into(), size(summary.file_bytes).into()]);
    table.row(["digest".into(), (&summary.digest).into()]);
    table.into()
}

fn size(bytes: u64) -> String {
    if is_exact() {
        return bytes.to_string();
    }
    if bytes < 10_000 {
        return format!("{bytes} B");
    }
    let tenths = |unit: u64| format!("{}.{}", bytes / unit, bytes % unit / (unit / 10));
    if bytes < 10_000_000 { tenths(1_000) + " kB" } else { tenths(1_000_000) + " MB" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_at_a_glance() {
        let sizes = [0, 9_999, 10_000, 123_456, 9_999_999, 12_345_678_901].map(size);
        assert_eq!(sizes, ["0 B", "9999 B", "10.0 kB", "123.4 kB", "9999.9 kB", "12345.6 MB"]);
    }

    #[test]
    fn a_path_through_a_missing_folder_or_a_link_is_found_in_its_directory() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("data");
        fs::create_dir(&data).unwrap();
        std::os::unix::fs::symlink(&data, root.path().join("link")).unwrap();
        for (path, is_in) in [
            ("data/a/b", true),
            ("missing/../data/a", true),
            ("link/a", true),
            ("data/../a", false),
        ] {
            assert_eq!(is_within(&root.path().join(path), &data), is_in, "{path}");
        }
    }
}
