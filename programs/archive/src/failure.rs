//! Why a command ends: one line, and the exit code.

use std::{
    fmt::{self, Display},
    io::{self, Write as _},
    process::ExitCode,
};

#[derive(Debug)]
pub(crate) struct Failure {
    code: u8,
    message: String,
}

impl Failure {
    /// A wrong flag or file.
    pub(crate) fn usage(message: impl Display) -> Self {
        Self { code: 2, message: message.to_string() }
    }

    pub(crate) fn failed(message: impl Display) -> Self {
        Self { code: 1, message: message.to_string() }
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
        let hidden = |word: &str| word.contains("AGE-SECRET-KEY-") && word.len() > 40;
        let words = self.message.split(' ').map(|word| if hidden(word) { "<KEY>" } else { word });
        f.write_str(&Vec::from_iter(words).join(" "))
    }
}

impl From<quorate_client::Error> for Failure {
    fn from(error: quorate_client::Error) -> Self {
        Self { code: 64 + error.code() as u8, message: error.to_string() }
    }
}
