//! Why a command ends: one line without a URL, and the exit code.

use std::{
    fmt::Display,
    io::{self, Write as _},
    process::ExitCode,
};

use quorate_transaction::Error;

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
        let _written = writeln!(io::stderr(), "error: {}", printable(&self.message));
        ExitCode::from(self.code)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Cluster(error) => {
                Self { code: 64 + error.code() as u8, message: error.to_string() }
            }
            other => Self::failed(other),
        }
    }
}

/// An error as one line. It hides URLs, which get there if one is given in place of another value.
pub(crate) fn printable(error: &dyn Display) -> String {
    // A pool reports only its own time limit if a login gets no response.
    let refused = "no server answers; check the host and the port in its URL";
    let text = error.to_string().replace(&sqlx::Error::PoolTimedOut.to_string(), refused);
    // A tunnel can report its failures only as errors of the server.
    let text = text.replace("error returned from database: ", "").replace("2002 (08001): ", "");
    let words =
        text.split_whitespace().map(|word| if word.contains("://") { "<URL>" } else { word });
    Vec::from_iter(words).join(" ")
}
