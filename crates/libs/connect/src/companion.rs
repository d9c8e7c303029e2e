//! What `quorate-db` and `quorate-archive` have in common: flags, the settings file and output.
//!
//! `quorate` starts these programs and passes its flags on, so both must read them alike. Each
//! error is a message for the user, and each program chooses the exit code.

use std::{
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args, Parser, ValueEnum, error::ErrorKind};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::target::{ENDPOINTS_FILE, Error, Settings, Target, token_variable};
use quorate_client::ClientBuilder;

/// Why a program cannot read its input or print its output.
#[derive(Debug, thiserror::Error)]
pub enum CompanionError {
    /// The command line is invalid, for this reason.
    #[error("{0}")]
    Arguments(String),
    /// The settings name an output format that the program does not have.
    #[error("there is no output {0:?} here; use -o table or -o json")]
    UnknownFormat(String),
    /// A duration is malformed or out of range.
    #[error("`{text}` is no duration from 1ms to {days_max}d, such as 30s")]
    Duration {
        /// The given text.
        text: String,
        /// The longest valid duration, in days.
        days_max: u32,
    },
    /// A settings file cannot be read or parsed.
    #[error("{}: {reason}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The fault, without the text of its line.
        reason: String,
    },
    /// Standard output cannot be written.
    #[error("cannot write to standard output: {0}")]
    Output(io::Error),
}

/// The flags that name the cluster and the caller's credentials.
#[derive(Args, Debug)]
pub struct ClusterFlags {
    /// Addresses of the nodes [default: ./quorate-data/endpoints, else 127.0.0.1:7401 to 7403]
    #[arg(long, global = true, env = "QUORATE_ENDPOINTS", hide_env_values = true)]
    #[arg(value_name = "HOST:PORT,...", value_delimiter = ',')]
    pub endpoints: Option<Vec<String>>,
    /// Connect to the nodes with TLS and trust these CAs (PEM) [default: ./quorate-data/ca.pem, if it exists]
    #[arg(long, global = true, env = "QUORATE_TLS_CA", hide_env_values = true)]
    #[arg(value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// Client certificate for nodes that require one (PEM, with intermediates)
    #[arg(long, global = true, env = "QUORATE_TLS_CLIENT_CERT", hide_env_values = true)]
    #[arg(value_name = "FILE")]
    tls_client_cert: Option<PathBuf>,
    /// Private key of --tls-client-cert (PEM)
    #[arg(long, global = true, env = "QUORATE_TLS_CLIENT_KEY", hide_env_values = true)]
    #[arg(value_name = "FILE")]
    tls_client_key: Option<PathBuf>,
    /// File with your token; or set QUORATE_TOKEN [default: ./quorate-data/admin.token, if it exists]
    #[arg(long, global = true, env = "QUORATE_TOKEN_FILE", hide_env_values = true)]
    #[arg(value_name = "FILE")]
    token_file: Option<PathBuf>,
}

impl ClusterFlags {
    /// A client's builder from these flags, then the table `client`, then what `quorate up` saved.
    ///
    /// # Errors
    /// As [`Target::find`].
    pub fn builder(&self, table: &Settings) -> Result<ClientBuilder, Error> {
        let flags = Settings {
            endpoints: self.endpoints.clone(),
            tls_ca: self.tls_ca.clone(),
            tls_client_cert: self.tls_client_cert.clone(),
            tls_client_key: self.tls_client_key.clone(),
            token_file: self.token_file.clone(),
            ..Settings::default()
        };
        let variable = token_variable();
        let target = Target::find(&flags, table, Path::new(ENDPOINTS_FILE), variable.as_deref())?;
        let builder = target.credentials.builder();
        Ok(builder.endpoints(&target.endpoints).discover(target.up_dir.is_some()))
    }
}

/// The output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[expect(missing_docs, reason = "clap would list a comment on each value in --help")]
pub enum Format {
    Table,
    Json,
    Jsonl,
}

impl Format {
    /// The format of the flag, or else that of the table `client`, or else a table.
    ///
    /// # Errors
    /// If the table names a format that only `quorate` has, or none at all.
    pub fn choose(flag: Option<Self>, table: &Settings) -> Result<Self, CompanionError> {
        match (flag, &table.output) {
            (None, Some(name)) => {
                Self::from_str(name, false).map_err(|_| CompanionError::UnknownFormat(name.clone()))
            }
            (format, _) => Ok(format.unwrap_or(Self::Table)),
        }
    }
}

/// Parses the command line. It prints the help or the version and exits, if the user asks for them.
///
/// # Errors
/// What is wrong, in one line.
pub fn parse_arguments<T: Parser>() -> Result<T, CompanionError> {
    T::try_parse().map_err(|error| {
        if !error.use_stderr()
            || error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
        {
            error.exit();
        }
        let text = error.to_string();
        let lines = text.trim_start_matches("error: ").lines().take_while(|line| !line.is_empty());
        CompanionError::Arguments(Vec::from_iter(lines.map(str::trim)).join(" "))
    })
}

/// Parses a duration from a millisecond to `days_max` days, such as `250ms` or `1.5s`.
///
/// # Errors
/// If the text is no duration in that range.
pub fn parse_duration(text: &str, days_max: u32) -> Result<Duration, CompanionError> {
    let valid = Duration::from_millis(1)..=Duration::from_hours(24) * days_max;
    match quorate_types::parse_duration(text) {
        Ok(duration) if valid.contains(&duration) => Ok(duration),
        _ => Err(CompanionError::Duration { text: text.to_owned(), days_max }),
    }
}

/// Reads a settings file.
///
/// # Errors
/// The path and what is wrong. It never quotes a line, which may contain a password.
pub fn read_file<T: DeserializeOwned>(path: &Path) -> Result<T, CompanionError> {
    let text = fs::read_to_string(path).map_err(|error| CompanionError::File {
        path: path.to_owned(),
        reason: error.to_string(),
    })?;
    toml::from_str(&text).map_err(|error| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        let line = before.filter(|byte| *byte == b'\n').count() + 1;
        let reason = format!("line {line}: {}", error.message());
        CompanionError::File { path: path.to_owned(), reason }
    })
}

/// Prints a line.
///
/// # Errors
/// If it cannot be written. A reader that has left is no failure.
pub fn print(text: &str) -> Result<(), CompanionError> {
    match writeln!(io::stdout(), "{text}") {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(CompanionError::Output(error))
        }
        _ => Ok(()),
    }
}

/// These fields of the objects, in columns.
#[must_use]
pub fn table(columns: &[&str], rows: &[Value]) -> String {
    let mut lines = vec![String::new(); rows.len() + 1];
    for column in columns {
        let mut cells = vec![column.to_uppercase()];
        cells.extend(rows.iter().map(|row| cell(&row[*column])));
        let width = cells.iter().map(|cell| cell.chars().count()).max().unwrap_or(0);
        for (cell, line) in cells.into_iter().zip(&mut lines) {
            line.push_str(&format!("{cell:width$}  "));
        }
    }
    Vec::from_iter(lines.iter().map(|line| line.trim_end())).join("\n")
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::Bool(is_true) => if *is_true { "yes" } else { "no" }.to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(items) if items.is_empty() => "-".to_owned(),
        Value::Array(items) => Vec::from_iter(items.iter().map(cell)).join(" | "),
        other => other.to_string(),
    }
}
