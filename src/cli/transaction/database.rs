//! The commands that connect to databases. `quorate-db` has the drivers, and replaces this process.

use std::ffi::OsString;

use clap::Args;

use crate::cli::{Error, Globals, common::Companion};

/// The end of `outbox --help`.
pub(crate) const OUTBOX_HELP: &str = "Examples:
  quorate outbox init --database postgres://db/shop
  quorate outbox relay --database postgres://db/shop --stream orders
  quorate outbox status --database postgres://db/shop
  quorate outbox park 1042 --database postgres://db/shop";

/// The arguments of a command of `quorate-db`, which also answers `--help` if it is installed.
#[derive(Debug, Args)]
#[command(disable_help_flag = Companion::DATABASE.find().is_some())]
pub struct DatabaseArgs {
    /// Arguments for the program quorate-db; the packages have it, or run `cargo install --path programs/db`
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<OsString>,
}

impl DatabaseArgs {
    /// Runs `quorate-db` with the words of the command and these arguments. Returns only if it cannot.
    pub(crate) fn exec(self, words: &str, globals: &Globals) -> Error {
        Companion::DATABASE.exec(words, self.args, globals)
    }
}
