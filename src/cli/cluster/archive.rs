//! `quorate archive`. `list` and `forget` need only the cluster; `quorate-archive` carries out the rest.

use std::ffi::OsString;

use clap::{Args, Subcommand};

use crate::cli::{
    Error, Globals,
    common::Companion,
    context::Context,
    output::{self, Table},
};
use quorate_proto::cluster::v1::{ArchiveStatus, ListArchivesResponse};

/// `quorate archive`.
#[derive(Debug, Subcommand)]
pub enum ArchiveCommand {
    /// Copy the committed log to S3 or a directory, until SIGTERM
    #[command(after_help = "Example:\n  quorate archive run --to s3://backups/shop --retention 7d")]
    Run(ArchiveArgs),
    /// Show the moments that an archive can restore
    #[command(after_help = "Example:\n  quorate archive status --from s3://backups/shop")]
    Status(ArchiveArgs),
    /// Show who changed what, and when
    #[command(after_help = "Example:\n  quorate archive log --from s3://backups/shop")]
    Log(ArchiveArgs),
    /// Make a backup of any moment
    #[command(
        after_help = "Example:\n  quorate archive restore before.qrb --from s3://backups/shop --until 5120"
    )]
    Restore(ArchiveArgs),
    /// Replay an archive, and compare the hashes that the cluster had
    #[command(after_help = "Example:\n  quorate archive verify --from s3://backups/shop")]
    Verify(ArchiveArgs),
    /// Keep the state of a standby current, until SIGTERM
    #[command(
        after_help = "Example:\n  quorate archive follow --from s3://backups/shop --data-dir standby"
    )]
    Follow(ArchiveArgs),
    /// Turn a standby into the first node of a new cluster
    #[command(
        after_help = "Example:\n  quorate archive promote --from s3://backups/shop --data-dir standby"
    )]
    Promote(ArchiveArgs),
    /// Delete the moments before a time, ahead of the retention
    #[command(
        after_help = "Example:\n  quorate archive purge --from s3://backups/shop --before now"
    )]
    Purge(ArchiveArgs),
    /// Write a private key to a file, and print its public key
    #[command(after_help = "Example:\n  quorate archive keygen archive.key")]
    Keygen(ArchiveArgs),
    /// Encrypt standard input in the format of age
    #[command(
        after_help = "Example:\n  quorate archive encrypt --encrypt-to age1... < backup.qrb > backup.qrb.age"
    )]
    Encrypt(ArchiveArgs),
    /// Decrypt standard input
    #[command(
        after_help = "Example:\n  quorate archive decrypt --identity archive.key < backup.qrb.age > backup.qrb"
    )]
    Decrypt(ArchiveArgs),
    /// List the archives that report to the cluster, with their lag
    #[command(after_help = "Example:\n  quorate archive list")]
    List,
    /// Stop keeping the log for an archive whose archiver is gone; its objects stay
    #[command(after_help = "Example:\n  quorate archive forget s3://backups/shop")]
    Forget {
        /// Its name, as `archive list` shows it
        name: String,
    },
}

/// The arguments of a command of `quorate-archive`, which also answers `--help` if it is installed.
#[derive(Debug, Args)]
#[command(disable_help_flag = Companion::ARCHIVE.find().is_some())]
pub struct ArchiveArgs {
    /// Arguments for the program quorate-archive; the packages have it, or run `cargo install --locked --path programs/archive`
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<OsString>,
}

impl ArchiveCommand {
    /// The commands of `quorate-archive` get no context: it reads the settings itself.
    pub(crate) async fn run(
        self,
        globals: &Globals,
        context: impl FnOnce() -> Result<Context, Error>,
    ) -> Result<(), Error> {
        let (verb, ArchiveArgs { args }) = match self {
            Self::Run(args) => ("run", args),
            Self::Status(args) => ("status", args),
            Self::Log(args) => ("log", args),
            Self::Restore(args) => ("restore", args),
            Self::Verify(args) => ("verify", args),
            Self::Follow(args) => ("follow", args),
            Self::Promote(args) => ("promote", args),
            Self::Purge(args) => ("purge", args),
            Self::Keygen(args) => ("keygen", args),
            Self::Encrypt(args) => ("encrypt", args),
            Self::Decrypt(args) => ("decrypt", args),
            Self::List => return list(&context()?).await,
            Self::Forget { name } => {
                context()?.client.cluster().forget_archive(&name).await?;
                output::say(&format!("forgot the archive {name:?}; its objects stay"));
                return Ok(());
            }
        };
        Err(Companion::ARCHIVE.exec(&format!("archive {verb}"), args, globals))
    }
}

async fn list(context: &Context) -> Result<(), Error> {
    let answer = ListArchivesResponse { archives: context.client.cluster().archives().await? };
    context.show.answer(&answer, |answer| {
        let mut table = Table::new(&["NAME", "FROM", "UNTIL", "LAG", "RETENTION", "GAPS", "URL"]);
        for ArchiveStatus { archive, lag, .. } in &answer.archives {
            let Some(archive) = archive else { continue };
            table.row([
                (&archive.name).into(),
                output::time(archive.first_time.as_ref()).into(),
                output::time(archive.last_time.as_ref()).into(),
                output::duration(lag.as_ref()).into(),
                output::duration(archive.retention.as_ref()).into(),
                archive.gaps.len().into(),
                (&archive.url).into(),
            ]);
        }
        table.into()
    })
}
