//! The commands that connect to databases. `quorate-db` has the drivers, and replaces this process.
//!
//! Its arguments are not parsed here. Global flags before them become its `QUORATE_*` variables.

use std::{
    env, ffi::OsString, os::unix::process::CommandExt as _, path::PathBuf, process::Command,
    sync::LazyLock,
};

use clap::{Args, ValueEnum as _};

use crate::cli::{Error, Globals};

/// The end of `outbox --help`.
pub(crate) const OUTBOX_HELP: &str = "Examples:
  quorate outbox init --database postgres://db/shop
  quorate outbox relay --database postgres://db/shop --stream orders
  quorate outbox status --database postgres://db/shop
  quorate outbox park 1042 --database postgres://db/shop";

const NAME: &str = "quorate-db";

/// Where the program is installed: beside this one, or else on the search path.
static PROGRAM: LazyLock<Option<PathBuf>> = LazyLock::new(|| {
    let beside = env::current_exe().ok().map(|own| own.with_file_name(NAME));
    let path = env::var_os("PATH").unwrap_or_default();
    // An empty entry would let a file in the current directory get the credentials.
    let on_path = env::split_paths(&path).filter(|dir| dir.is_absolute()).map(|dir| dir.join(NAME));
    beside.into_iter().chain(on_path).find(|file| file.is_file())
});

/// The arguments of a command of `quorate-db`, which also answers `--help` if it is installed.
#[derive(Debug, Args)]
#[command(disable_help_flag = PROGRAM.is_some())]
pub struct DatabaseArgs {
    /// Arguments for the program quorate-db; the packages have it, or run `cargo install --path programs/db`
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<OsString>,
}

impl DatabaseArgs {
    /// Runs `quorate-db` with the words of the command and these arguments. Returns only if it cannot.
    pub(crate) fn exec(self, words: &str, globals: &Globals) -> Error {
        let Some(program) = PROGRAM.as_ref() else {
            return Error::with_hint(
                format!(
                    "`quorate {words}` needs {NAME}, which is neither beside quorate nor on PATH"
                ),
                "it has the database drivers; in Quorate's repository, run `cargo install --path programs/db`",
            );
        };
        let mut command = Command::new(program);
        command.args(words.split(' ')).args(self.args);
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
        for (name, text) in [
            ("QUORATE_ENDPOINTS", globals.endpoints.as_ref().map(|all| all.join(","))),
            ("QUORATE_TIMEOUT", globals.timeout.map(|limit| format!("{}ms", limit.as_millis()))),
            ("QUORATE_OUTPUT", output.map(|format| format.get_name().to_owned())),
        ] {
            command.envs(text.map(|text| (name, text)));
        }
        Error::failed(format!("cannot run {}: {}", program.display(), command.exec()))
    }
}
