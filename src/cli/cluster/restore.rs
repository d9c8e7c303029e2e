//! `quorate restore`: what a restored cluster holds back, and its release.

use clap::{ArgGroup, Args, Subcommand};

use crate::{
    cli::{
        Error,
        context::Context,
        output::{self, Shown},
    },
    server::parse_duration,
};
use quorate_proto::cluster::v1::{
    GetRestoreResponse, ReleaseRestoreRequest, ReleaseRestoreResponse,
};
use quorate_state_machine::{RESTORE_WAIT_MAX, restore_lines};

/// `quorate restore`.
#[derive(Debug, Subcommand)]
pub enum RestoreCommand {
    /// Show what the restore holds back, how much is beyond its age, and which users and tokens are back
    #[command(after_help = "Example:\n  quorate restore status")]
    Status,
    /// Grant locks at once, or let deletion by age resume
    #[command(
        after_help = "Examples:\n  quorate restore release --retention\n  quorate restore release --locks\n\n`quorate restore status` shows what --retention deletes. Raise the limits of the streams to keep first."
    )]
    Release(ReleaseArgs),
    /// Set for how long from now no lock, leadership or shard is granted; only while the wait lasts
    #[command(after_help = "Example:\n  quorate restore wait 15m")]
    Wait {
        /// The rest of the wait, at most 7d; 0s ends it
        #[arg(value_name = "DURATION", value_parser = parse_wait)]
        wait: prost_types::Duration,
    },
}

/// Flags of `restore release`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("holds").required(true).multiple(true))]
pub struct ReleaseArgs {
    /// End the wait for locks, leaderships and shards; stop the holders of the old cluster first
    #[arg(long, group = "holds")]
    locks: bool,
    /// Delete what is beyond its age limit; that cannot be undone
    #[arg(long, group = "holds")]
    retention: bool,
}

fn parse_wait(text: &str) -> Result<prost_types::Duration, String> {
    let wait = parse_duration(text).map_err(|error| error.to_string())?;
    let wait = Some(wait).filter(|wait| *wait <= RESTORE_WAIT_MAX);
    wait.and_then(|wait| wait.try_into().ok()).ok_or_else(|| "it must be at most 7d".to_owned())
}

impl RestoreCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Error> {
        let cluster = context.client.cluster();
        let (lock_wait, retention) = match self {
            Self::Status => {
                let response = GetRestoreResponse { restore: cluster.restore_report().await? };
                return context.show.answer(&response, described);
            }
            Self::Release(args) => {
                // A wait of zero releases the locks at once.
                (args.locks.then(prost_types::Duration::default), args.retention)
            }
            Self::Wait { wait } => (Some(wait), false),
        };
        let request = ReleaseRestoreRequest { lock_wait, retention, ..Default::default() };
        context.show.answer(&cluster.release_restore(request).await?, still_held)
    }
}

fn described(response: &GetRestoreResponse) -> Shown {
    match &response.restore {
        Some(report) => Shown::Lines(restore_lines(report)),
        None => "This cluster was not restored. Nothing is held back.".to_owned().into(),
    }
}

fn still_held(response: &ReleaseRestoreResponse) -> Shown {
    let locks = response.lock_wait_left.map_or_else(
        || "granted".to_owned(),
        |left| format!("held back for another {}", output::duration(Some(&left))),
    );
    let retention = if response.holds_retention { "held back" } else { "released" };
    output::fields([("locks", locks), ("retention", retention.to_owned())])
}
