//! `quorate migrate`: converts the data directory of a stopped node to another format of the state.

use std::{os::unix::fs::MetadataExt as _, path::PathBuf};

use clap::Args;

use crate::cli::Error;
use quorate_storage::{Bootstrap, DataDir, Identity};
use quorate_types::NodeId;

/// Flags of `migrate`.
#[derive(Debug, Args)]
#[command(
    after_help = "A node migrates its directory at its first start too. The old file is kept \
until its copy is verified.\n\nExamples:\n  quorate migrate --data-dir /var/lib/quorate\n  \
quorate migrate --data-dir /var/lib/quorate --back"
)]
pub struct MigrateArgs {
    /// The data directory of a stopped node
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Convert to the format of the previous release; possible up to feature level 6
    #[arg(long)]
    back: bool,
}

impl MigrateArgs {
    pub(crate) fn run(&self) -> Result<(), Error> {
        let failed = |error: quorate_storage::Error| Error::failed(error.to_string());
        let path = self.data_dir.display();
        if !self.data_dir.is_dir() || Identity::read(&self.data_dir).map_err(failed)?.is_none() {
            return Err(Error::Usage(format!(
                "--data-dir {path} is not the directory of a node, such as quorate-data/node-1"
            )));
        }
        // The new files would belong to the caller, and the node could not open them.
        let owner = self.data_dir.join("identity").metadata().map(|file| file.uid()).ok();
        if let Some(owner) = owner.filter(|owner| *owner != rustix::process::geteuid().as_raw()) {
            return Err(Error::Usage(format!(
                "--data-dir {path} belongs to user {owner}; run this with `sudo -u '#{owner}'`"
            )));
        }
        let data = DataDir::open(&self.data_dir, NodeId::ZERO, Bootstrap::Join).map_err(failed)?;
        let (changed, format) = match self.back {
            true => (data.migrate_back(), "the format of the previous release"),
            false => (data.migrate(), "the current format"),
        };
        let when = if changed.map_err(failed)? { "now" } else { "already" };
        eprintln!("{path} {when} has {format}");
        Ok(())
    }
}
