//! Counts denials, and logs them at a limited rate. They never enter the replicated log.

use std::net::IpAddr;

use quorate_metrics::{Metrics, Subject};
use quorate_net::{Denial, DenialKind, DenialLog};
use quorate_proto::command::v1::{Reason, Refusal};

/// A call as the log names it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Label {
    pub(crate) call: &'static str,
    /// The peer's address, which identifies a client that has no user yet.
    pub(crate) from: Option<IpAddr>,
    /// For a login, the name that the client has sent.
    pub(crate) login: Option<Subject>,
    /// Whether the client has sent a JWT, which names the user in place of the login.
    pub(crate) has_jwt: bool,
    /// Whether it is a stream or a waiting call that was allowed until now.
    pub(crate) is_open: bool,
}

impl Label {
    pub(crate) const fn new(call: &'static str, from: Option<IpAddr>) -> Self {
        Self { call, from, login: None, has_jwt: false, is_open: false }
    }
}

/// The denials of a node.
#[derive(Debug, Default)]
pub(crate) struct Denials(DenialLog);

impl Denials {
    /// Reports a refusal if permissions or quotas have caused it.
    pub(crate) fn report(
        &self,
        metrics: &Metrics,
        user: &str,
        label: Label,
        denial: &Refusal,
        is_enforced: bool,
    ) {
        let kind = match denial.reason() {
            Reason::Unauthenticated => "unauthenticated",
            Reason::TokenNotChecked => "unchecked",
            Reason::PermissionDenied => "permission",
            Reason::QuotaExceeded => "quota",
            Reason::RateLimited => "rate",
            _ => return,
        };
        let Label { call, from, login, has_jwt, is_open } = label;
        // Tokens expire and are rotated. A client that lacks the next one is denied at its next call.
        if is_open && denial.reason() == Reason::Unauthenticated {
            tracing::debug!(user, call, "an open call has ended with its credential");
            return;
        }
        metrics.record_denial(kind, is_enforced);
        // Kafka's listener logs this itself, with the topic and the code.
        if denial.reason() == Reason::QuotaExceeded && call.starts_with("/kafka/") {
            return;
        }
        let login = login.map(|name| name.to_text());
        let (kind, user) = match &login {
            Some(_) if has_jwt => (DenialKind::Login, user),
            Some(name) => (DenialKind::Login, name.as_str()),
            None if is_enforced => (DenialKind::Enforced, user),
            None => (DenialKind::Observed, user),
        };
        // With the time to wait, the log would not recognize a repetition.
        let reason = match denial.message.rsplit_once(": wait ") {
            Some((cause, _)) if denial.reason() == Reason::RateLimited => cause,
            _ => denial.message.as_str(),
        };
        self.0.log(Denial { kind, user, from, call, reason });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_call_that_ends_with_its_credential_is_no_denial() {
        let is_reported = |is_open, reason| {
            let metrics = Metrics::new();
            let before = denial_lines(&metrics);
            let label = Label { is_open, ..Label::new("/Watch", None) };
            let denial = quorate_proto::refusal(reason, "it was revoked");
            Denials::default().report(&metrics, "shop", label, &denial, true);
            denial_lines(&metrics) != before
        };
        assert!(!is_reported(true, Reason::Unauthenticated));
        assert!(is_reported(false, Reason::Unauthenticated));
        assert!(is_reported(true, Reason::PermissionDenied));
    }

    fn denial_lines(metrics: &Metrics) -> String {
        metrics.encode().lines().filter(|line| line.starts_with("quorate_auth_denials")).collect()
    }
}
