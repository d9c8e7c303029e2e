//! Why a command ends: one line, and the exit code.

use std::{
    fmt::{self, Display},
    io::{self, Write as _},
    process::ExitCode,
};

/// The exit codes, as in `quorate`. A refused call adds its gRPC code to the base.
const EXIT_FAILED: u8 = 1;
const EXIT_USAGE: u8 = 2;
const EXIT_CALL_BASE: u8 = 64;

/// Up to this length, a word with the prefix of a secret key is too short to be one.
const KEY_MENTION_BYTES_MAX: usize = 40;

#[derive(Debug)]
pub(crate) struct Failure {
    code: u8,
    message: String,
}

impl Failure {
    /// A wrong flag or file.
    pub(crate) fn usage(message: impl Display) -> Self {
        Self { code: EXIT_USAGE, message: message.to_string() }
    }

    pub(crate) fn failed(message: impl Display) -> Self {
        Self { code: EXIT_FAILED, message: message.to_string() }
    }

    pub(crate) fn report(&self) -> ExitCode {
        // A closed standard error must not change the exit code.
        let _written = writeln!(io::stderr(), "error: {self}");
        ExitCode::from(self.code)
    }
}

impl Display for Failure {
    /// Hides secret keys, which get here if one is given in place of another value.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_secret =
            |word: &str| word.contains("AGE-SECRET-KEY-") && word.len() > KEY_MENTION_BYTES_MAX;
        let words =
            self.message.split(' ').map(|word| if is_secret(word) { "<KEY>" } else { word });
        f.write_str(&Vec::from_iter(words).join(" "))
    }
}

impl From<quorate_client::Error> for Failure {
    fn from(error: quorate_client::Error) -> Self {
        Self { code: EXIT_CALL_BASE + error.code() as u8, message: error.to_string() }
    }
}
