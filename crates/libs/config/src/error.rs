//! Why a configuration is invalid, and where the invalid value comes from.

use std::{
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    path::PathBuf,
};

/// Where a value comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Source {
    /// The program's defaults.
    Default,
    /// A file.
    File(PathBuf),
    /// An environment variable.
    Variable(String),
    /// The command line.
    Flag,
    /// A document of a Quorate cluster.
    Document {
        /// Its name.
        name: String,
        /// Its version; 0 if none could be read.
        version: u64,
    },
    /// The local copy of a document, because the cluster did not answer at the start.
    LocalCopy {
        /// The document's name.
        name: String,
        /// The version that was saved; 0 if an optional document did not exist.
        version: u64,
    },
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File(path) => write!(f, "file {}", path.display()),
            Self::Variable(name) => write!(f, "variable {name}"),
            Self::Flag => f.write_str("flag"),
            Self::Document { name, version: 0 } => write!(f, "document {name:?}"),
            Self::Document { name, version } => write!(f, "document {name:?} version {version}"),
            Self::LocalCopy { name, version } => {
                write!(f, "local copy of document {name:?} version {version}")
            }
        }
    }
}

/// What is wrong with a text or value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path}{}{reason}", if path.is_empty() { "" } else { ": " })]
pub struct Fault {
    /// The faulty field, such as `db.port`, or the JSON Pointer `/db/port` if a schema found it.
    /// Empty if the fault concerns the syntax or the whole value.
    pub path: String,
    /// One line; for a syntax error, with line and column.
    pub reason: String,
}

impl Fault {
    /// A fault of the syntax or of the whole value. The reason becomes one line.
    pub fn new(reason: impl fmt::Display) -> Self {
        Self::at("", reason)
    }

    /// A fault of the field at `path`. The reason becomes one line.
    pub fn at(path: impl Into<String>, reason: impl fmt::Display) -> Self {
        Self { path: path.into(), reason: reason.to_string().trim().replace('\n', "; ") }
    }
}

/// Runs code whose panic must not end a task. `what` names it in the fault.
pub(crate) fn catch_panic<R>(what: &str, run: impl FnOnce() -> R) -> Result<R, Fault> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        Fault::new(format!("{what} panicked: {}", text.unwrap_or("no message")))
    })
}

/// Why a configuration was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}{fault}", layer.as_ref().map(|layer| format!("{layer}: ")).unwrap_or_default())]
pub struct Error {
    /// The layer with the fault; `None` if no single layer is responsible, as for a missing field.
    pub layer: Option<Source>,
    /// What is wrong.
    pub fault: Fault,
}
