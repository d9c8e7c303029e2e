//! Flags that several commands share, so that one idea has one spelling.

use std::env;

use clap::Args;

use crate::{cli::Error, server::parse_duration};
use quorate_proto::kv::v1::HeldLock;

/// The default label of a holder or a consumer: the user, the host and the process.
pub(crate) fn whoami() -> String {
    let user = env::var("USER").or_else(|_| env::var("LOGNAME"));
    let user = user.map(|user| user + "@").unwrap_or_default();
    let system = rustix::system::uname();
    format!("{user}{}, pid {}", system.nodename().to_string_lossy(), std::process::id())
}

/// Parses the address of an instance.
pub(crate) fn parse_address(text: &str) -> Result<String, String> {
    quorate_types::check_address(text).map_err(|error| error.to_string())?;
    Ok(text.to_owned())
}

/// Parses the address of a member, which the other members must be able to reach.
pub(crate) fn parse_peer_address(text: &str) -> Result<String, String> {
    quorate_types::check_advertised(text).map_err(|error| error.to_string())?;
    Ok(text.to_owned())
}

/// What a list shows. The prefix may also stand without its flag.
#[derive(Debug, Args)]
pub struct Prefix {
    #[arg(hide = true, value_name = "PREFIX", conflicts_with = "prefix")]
    under: Option<String>,
    /// Only names with this prefix
    #[arg(long)]
    prefix: Option<String>,
}

impl Prefix {
    /// The prefix; empty for all names.
    pub(crate) fn text(self) -> String {
        self.prefix.or(self.under).unwrap_or_default()
    }
}

/// One name, or all names with a prefix: `--prefix PREFIX`, or `PREFIX --prefix`.
#[derive(Debug, Args)]
pub struct NameOrPrefix {
    /// The name
    #[arg(id = "object", value_name = "NAME", required_unless_present = "prefix")]
    name: Option<String>,
    /// All names with this prefix, in place of one; "" matches every name
    #[arg(long)]
    prefix: Option<Option<String>>,
}

impl NameOrPrefix {
    /// The text, and whether it is a prefix.
    pub(crate) fn split(&self) -> Result<(String, bool), Error> {
        match (&self.name, &self.prefix) {
            (Some(name), None) => Ok((name.clone(), false)),
            (Some(prefix), Some(None)) | (None, Some(Some(prefix))) => Ok((prefix.clone(), true)),
            (Some(name), Some(Some(prefix))) => {
                Err(Error::Usage(format!("give either {name:?} or --prefix {prefix:?}, not both")))
            }
            // An empty shell variable without quotes must not match every name.
            (None, _) => Err(Error::Usage("--prefix needs a value".to_owned())),
        }
    }
}

/// The lock that a write requires.
#[derive(Debug, Args)]
pub(crate) struct Fence {
    /// Change nothing unless this lock is held with --fencing-token
    #[arg(long, value_name = "NAME")]
    require_lock: Option<String>,
    /// The fencing token of --require-lock [default: that of the `lock acquire` around this command]
    #[arg(long, value_name = "N", requires = "require_lock")]
    fencing_token: Option<u64>,
}

impl Fence {
    pub(crate) fn lock(&self) -> Result<Option<HeldLock>, Error> {
        let Some(text) = self.require_lock.as_deref() else { return Ok(None) };
        let inherited = || {
            env::var("QUORATE_LOCK_NAME").ok().filter(|name| name == text)?;
            env::var("QUORATE_FENCING_TOKEN").ok()?.parse().ok()
        };
        let missing = || Error::Usage(format!("--require-lock {text:?} needs --fencing-token N"));
        let fencing_token = self.fencing_token.or_else(inherited).ok_or_else(missing)?;
        Ok(Some(HeldLock { name: text.to_owned(), fencing_token }))
    }
}

/// Parses a duration for a field of a request.
pub(crate) fn parse_proto_duration(text: &str) -> Result<prost_types::Duration, String> {
    let span = parse_duration(text).map_err(|error| error.to_string())?;
    span.try_into().map_err(|_| format!("`{text}` is too long"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_required_lock_has_its_token_in_a_flag() {
        let lock = |text: &str, fencing_token| {
            let held = Fence { require_lock: Some(text.to_owned()), fencing_token }.lock();
            held.ok().flatten().map(|held| format!("{} {}", held.name, held.fencing_token))
        };
        assert_eq!(lock("db:5432", Some(7)).as_deref(), Some("db:5432 7"));
        assert_eq!((lock("demo", None), lock("demo:7", None)), (None, None));
    }
}
