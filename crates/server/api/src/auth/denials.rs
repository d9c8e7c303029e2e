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
}

impl Label {
    pub(crate) const fn new(call: &'static str, from: Option<IpAddr>) -> Self {
        Self { call, from, login: None }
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
        (user, label): (&str, Label),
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
        metrics.record_denial(kind, is_enforced);
        let Label { call, from, login } = label;
        let login = login.map(|name| name.to_text());
        let (kind, user) = match &login {
            Some(name) => (DenialKind::Login, name.as_str()),
            None if is_enforced => (DenialKind::Enforced, user),
            None => (DenialKind::Observed, user),
        };
        self.0.log(Denial { kind, user, from, call, reason: &denial.message });
    }
}
