//! Errors of commands: one line for the user, a hint, and the exit code.

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use tonic::Code;

use quorate_client::{self as client, Reason};
use quorate_connect::{ENDPOINTS_FILE, TOKEN_FILE};
use quorate_net::Fault;

/// The exit code of a lock that was lost while its command ran: 64 + ABORTED.
pub(crate) const LOCK_LOST: u8 = refused(Code::Aborted);

/// An error that ends a command.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A call was refused or got no answer.
    #[error(transparent)]
    Call(#[from] client::Error),
    /// The node uses plaintext, but the client used TLS because it found a CA file.
    #[error("{error}")]
    FoundCa {
        /// The client's error.
        error: client::Error,
        /// The path of the CA file.
        ca: PathBuf,
    },
    /// The command line is invalid.
    #[error("{0}")]
    Usage(String),
    /// An operation on this machine failed.
    #[error("{what}")]
    Failed {
        /// What failed.
        what: String,
        /// What the user can do, if known.
        hint: Option<String>,
    },
    /// The key to print does not exist.
    #[error("key {0:?} not found")]
    KeyNotFound(String),
    /// A lock was lost while its command ran, or a session while it was kept.
    #[error("{0}")]
    LockLost(String),
    /// Another error with an exit code from `--error-exit-code`.
    #[error("{error}")]
    WithCode {
        /// The original error.
        error: Box<Self>,
        /// The exit code.
        code: u8,
    },
    /// The reader of standard output closed it.
    #[error("standard output was closed")]
    OutputClosed,
}

impl Error {
    pub(crate) fn failed(what: impl Into<String>) -> Self {
        Self::Failed { what: what.into(), hint: None }
    }

    pub(crate) fn with_hint(what: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::Failed { what: what.into(), hint: Some(hint.into()) }
    }

    /// The same error, with the exit code from `--error-exit-code` if it is set.
    pub(crate) fn exiting_with(self, code: Option<u8>) -> Self {
        match code {
            Some(code) if !matches!(self, Self::OutputClosed) => {
                Self::WithCode { error: Box::new(self), code }
            }
            _ => self,
        }
    }

    /// The same error, with the exit code of a call that fails with `code`.
    pub(crate) fn with_status(self, code: Code) -> Self {
        self.exiting_with(Some(refused(code)))
    }

    /// The same message and exit code, with this hint before its own.
    pub(crate) fn hinting(self, hint: impl Into<String>) -> Self {
        let hints = Vec::from_iter([hint.into()].into_iter().chain(self.hint()));
        Self::with_hint(self.to_string(), hints.join("; ")).exiting_with(Some(self.exit_code()))
    }

    /// A failed write to standard output.
    pub(crate) fn output(error: &io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Self::OutputClosed;
        }
        Self::failed(format!("cannot write to standard output: {error}"))
    }

    /// Ignores a closed pipe, for a command whose exit code is a verdict.
    pub(crate) fn unless_closed(self) -> Result<(), Self> {
        if matches!(self, Self::OutputClosed) { Ok(()) } else { Err(self) }
    }

    /// The same error, for a command that trusted a CA file that it found.
    pub(crate) fn of_found_ca(self, ca: PathBuf) -> Self {
        match self {
            Self::Call(error) if error.tls_fault() == Some(Fault::NotTls) => {
                Self::FoundCa { error, ca }
            }
            Self::WithCode { error, code } => error.of_found_ca(ca).exiting_with(Some(code)),
            other => other,
        }
    }

    /// The exit code: 1 for a local failure, 2 for an invalid command line, 64 plus the gRPC code
    /// for a refused call, 0 if the reader of the output closed it.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Call(error) | Self::FoundCa { error, .. } => refused(error.code()),
            Self::Usage(_) => 2,
            Self::Failed { .. } => 1,
            Self::KeyNotFound(_) => refused(Code::NotFound),
            Self::LockLost(_) => LOCK_LOST,
            Self::WithCode { code, .. } => *code,
            Self::OutputClosed => 0,
        }
    }

    /// What the user can do, if known.
    #[must_use]
    pub fn hint(&self) -> Option<String> {
        match self {
            Self::Call(error) => hint_of(error),
            Self::FoundCa { ca, .. } => Some(format!(
                "delete {}, which was found next to the endpoints file, or enable TLS on the nodes",
                ca.display()
            )),
            Self::Failed { hint, .. } => hint.clone(),
            Self::WithCode { error, .. } => error.hint(),
            _ => None,
        }
    }

    /// Prints the error and the hint to standard error.
    pub fn report(&self) {
        if matches!(self, Self::OutputClosed) {
            return;
        }
        let hint = self.hint().map(|hint| format!("hint: {hint}\n")).unwrap_or_default();
        // A closed standard error must not change the exit code.
        let _ = write!(io::stderr(), "error: {self}\n{hint}");
    }
}

/// What the user can do about rows that are damaged on all members.
pub(crate) const DATA_LOST_HINT: &str =
    "keep the data directories, and follow QuorateDataLost in docs/operations/runbook.md";

/// The exit code of a refused call.
pub(crate) const fn refused(code: Code) -> u8 {
    64 + code as u8
}

/// What the user can do about a connection that failed because of TLS.
fn tls_hint(fault: Fault) -> &'static str {
    match fault {
        Fault::TlsDemanded => {
            "pass the CA to trust with --tls-ca FILE; `quorate up --tls` saves it as \
             ./quorate-data/ca.pem"
        }
        Fault::NotTls => "omit --tls-ca (QUORATE_TLS_CA), or enable TLS on the nodes",
        Fault::UnknownCa => "pass the CA that signed the node's certificate with --tls-ca FILE",
        Fault::Expired => "renew the node's certificate; the node reloads the file automatically",
        Fault::NotYetValid => "check the clocks of this machine and of the node",
        Fault::WrongName => {
            "connect to a name or address in the node's certificate, or issue a certificate for this one"
        }
        Fault::CertificateDemanded => {
            "pass one with --tls-client-cert FILE --tls-client-key FILE; the node's \
             --tls-client-ca must have signed it"
        }
        Fault::Distrusted => "use a client certificate signed by the node's --tls-client-ca",
        Fault::OwnExpired => "renew the certificate of --tls-client-cert",
        _ => "see the node's log for details",
    }
}

/// What the user can do about a missing grant.
fn grant_hint(grant: &str) -> String {
    if grant.starts_with("read ") && grant.ends_with(r#" "" --prefix"#) {
        return "this reads all names; give a name or a prefix that you may read, such as that of \
                your namespace in `quorate auth status`"
            .to_owned();
    }
    if grant == r#"admin cluster "" --prefix"# {
        return "only an administrator may do this; a namespace's admin manages the users and roles \
                named NAMESPACE/NAME, without certificates"
            .to_owned();
    }
    // A shell would expand `$audit` within double quotes.
    let grant = if grant.contains('$') { grant.replace('"', "'") } else { grant.to_owned() };
    format!("an administrator can run `quorate role grant ROLE {grant}`")
}

fn hint_of(error: &client::Error) -> Option<String> {
    if let Some(fault) = error.tls_fault() {
        return Some(tls_hint(fault).to_owned());
    }
    let hint = match (error.reason(), error.code()) {
        (Some(Reason::PermissionDenied), _) => return error.fact("grant").map(grant_hint),
        (Some(Reason::Unauthenticated), _) if error.fact("token") == Some("expired") => {
            "get a new JWT from its issuer; a running command reads --token-file again, but not QUORATE_TOKEN"
        }
        (Some(Reason::Unauthenticated), _) if error.fact("token") == Some("unbound") => {
            "an administrator sees what is bound with `quorate issuer bindings ISSUER`"
        }
        (Some(Reason::Unauthenticated), _)
            if matches!(error.fact("token"), Some("invalid" | "early" | "outdated")) =>
        {
            "an administrator sees the accepted issuers and audiences with `quorate issuer list`"
        }
        (Some(Reason::Unauthenticated), _) if error.fact("token") == Some("absent") => {
            if Path::new(ENDPOINTS_FILE).with_file_name(TOKEN_FILE).exists() {
                "pass a token with --token-file FILE or in QUORATE_TOKEN; ./quorate-data/admin.token \
                 is the default only without --endpoints and QUORATE_ENDPOINTS"
            } else {
                "pass a token with --token-file FILE or in QUORATE_TOKEN; if no one has one, as after \
                 `etcdctl auth enable`, run `quorate auth recover --data-dir DIR` on a node"
            }
        }
        (Some(Reason::Unauthenticated), _) => {
            "pass a valid token with --token-file FILE or in QUORATE_TOKEN"
        }
        (Some(Reason::QuotaExceeded | Reason::RateLimited), _) => {
            "delete data or wait, or ask an administrator to run `quorate namespace update`"
        }
        (None, Code::Unavailable) if error.is_slow_connection() => {
            "the node or the network is slow or drops packets; increase --timeout, or choose \
             other nodes with --endpoints"
        }
        (None, Code::Unavailable) => {
            "start a cluster with `quorate up`, or pass the nodes' addresses with --endpoints"
        }
        (Some(Reason::NoQuorum), _) if error.fact("missing_founders").is_some() => {
            "a new cluster needs all nodes of --initial-cluster once; later, a majority is enough"
        }
        (Some(Reason::NoQuorum), _) if error.fact("outage") == Some("apply_failed") => {
            "follow QuorateApplyFailed in docs/operations/runbook.md; reads and `backup save` work \
             with --stale"
        }
        (Some(Reason::NoQuorum), _) if error.fact("outage") == Some("data_lost") => DATA_LOST_HINT,
        (Some(Reason::DataLost), _) => DATA_LOST_HINT,
        (Some(Reason::NoQuorum | Reason::NotLeader), _) => {
            "a majority of the nodes must be running; see `quorate status`"
        }
        (Some(Reason::LockHeld), _) if error.fact("restore_wait_ms").is_some() => {
            "wait longer with --wait; an administrator sees more with `quorate restore status`"
        }
        (Some(Reason::LockHeld), _) => {
            "wait longer with --wait, or see `quorate lock describe NAME`"
        }
        (Some(Reason::WrongFencingToken), _) => {
            "the lock expired, was released or has a new holder; see `quorate lock describe NAME`"
        }
        (Some(Reason::WrongExpectedVersion), _) => {
            "read the new events, then append with the current version in --expect"
        }
        (Some(Reason::Compacted), _) => {
            "older history was discarded; use a later revision, or read the current state"
        }
        (Some(Reason::StreamNotFound), _) => "`quorate events list` lists the existing streams",
        (Some(Reason::InstanceNotFound), _) => {
            "`quorate service resolve NAME` lists the existing instances"
        }
        (Some(Reason::TransactionNotFound), _) => {
            "`quorate transactions list` shows the state of another user's transaction; to abort \
             it, pass one of its databases with --resource"
        }
        (Some(Reason::ResourceNotFound), _) => {
            "`quorate transactions resources` lists the registered databases"
        }
        (Some(Reason::ResourceInUse), _) => {
            "run `quorate transactions resolve`; only if the database is lost, add --force"
        }
        (Some(Reason::ShardSetNotFound), _) => "see `quorate shards list`, or `shards define`",
        (Some(Reason::ShardSetExists), _) => "omit --service and --count, or define another set",
        (Some(Reason::ShardSetInUse), _) => "`quorate shards describe SET` shows its members",
        (Some(Reason::ResultNotKept), _) => "the change took effect; read the current state",
        (Some(Reason::Overloaded), _) => "retry with fewer concurrent calls",
        (Some(Reason::Draining), _) => {
            "the node is shutting down; pass the other nodes' addresses with --endpoints"
        }
        _ if error.outcome_unknown() => {
            "check whether the change took effect before you retry; a longer --timeout may help"
        }
        (_, Code::DeadlineExceeded) => "see `quorate status`, or increase --timeout",
        (_, Code::Unimplemented) => {
            "check that --endpoints names ports for clients, and that the node runs this program's version"
        }
        _ => return None,
    };
    Some(hint.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(code: Code) -> Error {
        Error::Call(tonic::Status::new(code, "why").into())
    }

    #[test]
    fn exit_codes_are_those_of_the_contract() {
        assert_eq!(refusal(Code::NotFound).exit_code(), 69);
        assert_eq!(refusal(Code::FailedPrecondition).exit_code(), 73);
        assert_eq!(refusal(Code::Unavailable).exit_code(), 78);
        assert_eq!(Error::KeyNotFound("x".to_owned()).exit_code(), 69);
        assert_eq!(Error::LockLost(String::new()).exit_code(), 74);
        assert_eq!(Error::Usage(String::new()).exit_code(), 2);
        assert_eq!(Error::failed("x").exit_code(), 1);
        let closed = io::Error::from(io::ErrorKind::BrokenPipe);
        assert_eq!(Error::output(&closed).exit_code(), 0);
    }

    #[test]
    fn an_absent_key_is_named_as_a_person_typed_it() {
        assert_eq!(Error::KeyNotFound("x".to_owned()).to_string(), "key \"x\" not found");
    }
}
