//! Counts denials, and logs them at a limited rate. They never enter the replicated log.

use std::net::IpAddr;

use quorate_metrics::{Metrics, Subject};
use quorate_net::{Denial, DenialKind, DenialLog};
use quorate_proto::command::v1::{Reason, Refusal};
use quorate_runtime::Clock;
use quorate_types::LogLimit;

/// How many calls that have ended with their credential are logged each second, and at once.
const ENDED_PER_SECOND: u32 = 10;
const ENDED_BURST: u32 = 100;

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
    /// For a stream or a waiting call, the user whose credential has allowed it until now.
    pub(crate) open_for: Option<Subject>,
}

impl Label {
    pub(crate) const fn new(call: &'static str, from: Option<IpAddr>) -> Self {
        Self { call, from, login: None, has_jwt: false, open_for: None }
    }
}

/// The denials of a node.
#[derive(Debug)]
pub(crate) struct Denials {
    log: DenialLog,
    ended_lines: LogLimit,
    clock: Clock,
}

impl Default for Denials {
    fn default() -> Self {
        let ended_lines = LogLimit::new(ENDED_PER_SECOND, ENDED_BURST);
        Self { log: DenialLog::default(), ended_lines, clock: Clock::start() }
    }
}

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
        let Label { call, from, login, has_jwt, open_for } = label;
        // Tokens expire and are rotated. A client that lacks the next one is denied at its next call.
        if let Some(user) = open_for
            && is_enforced
            && denial.reason() == Reason::Unauthenticated
        {
            if let Some(left_out) = self.ended_lines.pass(self.clock.now()) {
                let user = user.to_text();
                let from = from.map(tracing::field::display);
                tracing::info!(user, from, call, left_out, "call ended with its credential");
            }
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
        self.log.log(Denial { kind, user, from, call, reason });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_call_that_ends_with_its_credential_is_no_denial() {
        let is_counted = |open_for, reason, is_enforced| {
            let metrics = Metrics::new();
            let before = denial_lines(&metrics);
            let label = Label { open_for, ..Label::new("/Watch", None) };
            let denial = quorate_proto::refusal(reason, "it was revoked");
            Denials::default().report(&metrics, "", label, &denial, is_enforced);
            denial_lines(&metrics) != before
        };
        let shop = Some(Subject::new(b"shop"));
        assert!(!is_counted(shop, Reason::Unauthenticated, true));
        assert!(is_counted(None, Reason::Unauthenticated, true), "it is new, or had no user");
        assert!(is_counted(shop, Reason::Unauthenticated, false), "it continues");
        assert!(is_counted(shop, Reason::PermissionDenied, true));
    }

    fn denial_lines(metrics: &Metrics) -> String {
        metrics.encode().lines().filter(|line| line.starts_with("quorate_auth_denials")).collect()
    }
}
