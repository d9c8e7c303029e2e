//! `quorate manual`: the manual pages, for packages.

use std::{fs, path::PathBuf};

use clap::{Args, Command};

use crate::cli::Error;

/// Flags of `manual`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  quorate manual ~/.local/share/man/man1")]
pub struct ManualArgs {
    /// Where to write the pages; it is created if needed
    directory: PathBuf,
}

impl ManualArgs {
    pub(crate) fn run(&self, program: Command) -> Result<(), Error> {
        let directory = &self.directory;
        fs::create_dir_all(directory)
            .and_then(|()| clap_mangen::generate_to(program, directory))
            .map_err(|error| {
                Error::failed(format!("cannot write to {}: {error}", directory.display()))
            })
    }
}
