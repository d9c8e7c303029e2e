//! The programs that carry out some commands: `quorate-db` and `quorate-archive`.
//!
//! Such a program replaces this process, so it gets the signals and sets the exit code. Its arguments
//! are not parsed here. Global flags before them become its `QUORATE_*` variables.

use std::{
    env, ffi::OsString, os::unix::process::CommandExt as _, path::PathBuf, process::Command,
};

use clap::ValueEnum as _;

use crate::cli::common::{error::Error, globals::Globals};
use quorate_types::Duration;

/// A program that is built and installed separately.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Companion {
    name: &'static str,
    /// Why it is separate, and how to get it.
    hint: &'static str,
}

impl Companion {
    pub(crate) const DATABASE: Self = Self {
        name: "quorate-db",
        hint: "it has the database drivers; in Quorate's repository, run `cargo install --path programs/db`",
    };

    pub(crate) const ARCHIVE: Self = Self {
        name: "quorate-archive",
        hint: "the packages have it; or in Quorate's repository, run `cargo install --locked --path programs/archive`",
    };

    /// Where the program is installed: beside this one, or else on the search path.
    pub(crate) fn find(self) -> Option<PathBuf> {
        let beside = env::current_exe().ok().map(|own| own.with_file_name(self.name));
        let path = env::var_os("PATH").unwrap_or_default();
        // An empty entry would let a file in the current directory get the credentials.
        let on_path = env::split_paths(&path).filter(|dir| dir.is_absolute());
        beside.into_iter().chain(on_path.map(|dir| dir.join(self.name))).find(|file| file.is_file())
    }

    /// The program, or the error that `needed_by` lacks it.
    pub(crate) fn require(self, needed_by: &str) -> Result<PathBuf, Error> {
        let Self { name, hint } = self;
        self.find().ok_or_else(|| {
            let what =
                format!("`{needed_by}` needs {name}, which is neither beside quorate nor on PATH");
            Error::with_hint(what, hint)
        })
    }

    /// Runs the program for the command with these words. Returns only if it cannot.
    pub(crate) fn exec(self, words: &str, args: Vec<OsString>, globals: &Globals) -> Error {
        let program = match self.require(&format!("quorate {words}")) {
            Ok(program) => program,
            Err(error) => return error,
        };
        let mut command = Command::new(&program);
        // `quorate archive run` is `quorate-archive run`.
        let is_its_name = |word: &&str| self.name.strip_prefix("quorate-") == Some(*word);
        command.args(words.split(' ').skip_while(is_its_name)).args(args);
        for (name, file) in [
            ("QUORATE_CONFIG", &globals.config),
            ("QUORATE_TLS_CA", &globals.tls_ca),
            ("QUORATE_TLS_CLIENT_CERT", &globals.tls_client_cert),
            ("QUORATE_TLS_CLIENT_KEY", &globals.tls_client_key),
            ("QUORATE_TOKEN_FILE", &globals.token_file),
        ] {
            command.envs(file.as_ref().map(|file| (name, file)));
        }
        let output = globals.output.and_then(|format| format.to_possible_value());
        let limit = |limit: Duration| {
            if limit == Duration::MAX {
                "forever".to_owned()
            } else {
                format!("{}ms", limit.as_millis())
            }
        };
        for (name, text) in [
            ("QUORATE_ENDPOINTS", globals.endpoints.as_ref().map(|all| all.join(","))),
            ("QUORATE_TIMEOUT", globals.timeout.map(limit)),
            ("QUORATE_RECONNECT_TIMEOUT", globals.reconnect_timeout.map(limit)),
            ("QUORATE_OUTPUT", output.map(|format| format.get_name().to_owned())),
        ] {
            command.envs(text.map(|text| (name, text)));
        }
        Error::failed(format!("cannot run {}: {}", program.display(), command.exec()))
    }
}
