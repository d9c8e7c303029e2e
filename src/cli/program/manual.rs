//! `quorate manual`: the manual pages, for packages.

use std::{fs, path::PathBuf};

use clap::{Args, CommandFactory as _};

use crate::cli::{Cli, Error};

/// Flags of `manual`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  quorate manual ~/.local/share/man/man1")]
pub struct ManualArgs {
    /// Where to write the pages; it is created if needed
    directory: PathBuf,
}

impl ManualArgs {
    pub(crate) fn run(&self) -> Result<(), Error> {
        let directory = &self.directory;
        fs::create_dir_all(directory)
            .and_then(|()| clap_mangen::generate_to(Cli::command(), directory))
            .map_err(|error| {
                Error::failed(format!("cannot write to {}: {error}", directory.display()))
            })
    }
}
