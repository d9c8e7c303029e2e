//! Errors of certificates and tokens: each message names the file and the problem.

use std::path::PathBuf;

/// Why certificates or a token cannot be used.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A file cannot be read or has the wrong content.
    #[error("{}: {why}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// PEM that was not read from a file has the wrong content.
    #[error("the {what}: {why}")]
    Pem {
        /// Which part: CA, certificate or key.
        what: &'static str,
        /// What is wrong with it.
        why: String,
    },
    /// The parts are valid but do not match.
    #[error("{0}")]
    Unfit(String),
    /// A text is not a token. It may be most of one, so the error does not quote it.
    #[error(
        "not a token, which is `qt_` and 43 to 128 letters, digits, `-` or `_`, or a JWT of at most 16 KiB"
    )]
    NotAToken,
    /// A text has this around its token.
    #[error("not a token: remove {0}")]
    WrappedToken(&'static str),
}
