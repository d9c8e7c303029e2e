//! Makes the cluster accept the tokens of Kubernetes' service accounts, as the specification lists them.
//!
//! The operator owns one issuer with all its bindings, and touches no other. Withdrawing a right is
//! separate from granting one, because the cluster may refuse a grant indefinitely, as for a role
//! that does not exist.

use crate::{
    Action, Observed, Step,
    next::Next,
    observed::{Binding, Issuer, Match, Trust},
    spec::{Account, ServiceAccounts},
};

/// The name of the operator's issuer in a cluster.
pub const ISSUER: &str = "kubernetes-operator";

/// Removes what the specification no longer has.
pub(crate) fn withdraw(seen: &Observed, wanted: Option<&ServiceAccounts>) -> Option<Next> {
    let Trust { issuer, bindings, .. } = seen.view()?.trust.as_ref().ok()?.as_deref()?;
    // A cluster that was restored in another Kubernetes must stop trusting the earlier one.
    let has_moved = seen.api_server.as_ref().is_ok_and(|current| current.url != issuer.url);
    let wanted = if has_moved { None } else { wanted };
    let Some(wanted) = wanted else {
        return Some(Next::act(Step::Configuring, Action::DeleteIssuer, "deleting the issuer"));
    };
    let is_wanted = |old: &&Binding| {
        wanted
            .bindings
            .iter()
            .map(binding)
            .any(|new| new.subject == old.subject && new.kind == old.kind)
    };
    let old = bindings.iter().find(|old| !is_wanted(old))?;
    Some(Next::act(
        Step::Configuring,
        Action::Unbind(old.clone()),
        format!("unbinding {}", old.subject),
    ))
}

/// Adds what the cluster lacks, or reports why tokens are refused.
pub(crate) fn grant(seen: &Observed, wanted: &ServiceAccounts) -> Option<Next> {
    let fault =
        |what: &str, why: &str| Some(Next::report("IssuerFailed", format!("{what}: {why}")));
    let act = |action, message| Some(Next::act(Step::Configuring, action, message));
    let issuer = match &seen.api_server {
        Ok(found) => Issuer { audiences: vec![wanted.audience.clone()], ..found.clone() },
        Err(why) => return fault("cannot read the issuer of Kubernetes", why),
    };
    let trust = match &seen.view()?.trust {
        Ok(Some(trust)) => trust,
        Ok(None) => return act(Action::CreateIssuer(issuer), "creating the issuer"),
        Err(why) => return fault("cannot list the cluster's issuers", why),
    };
    if trust.issuer != issuer {
        return act(Action::UpdateIssuer(issuer), "updating the issuer");
    }
    let all = wanted.bindings.iter().map(binding);
    let missing = Vec::from_iter(all.filter(|binding| !trust.bindings.contains(binding)));
    if !missing.is_empty() {
        return act(Action::Bind(missing), "binding the service accounts");
    }
    fault("the nodes cannot fetch the keys of Kubernetes", trust.refresh_error.as_ref()?)
}

fn binding(account: &Account) -> Binding {
    let name = account.name.as_deref().unwrap_or_default();
    Binding {
        kind: if name.is_empty() { Match::Prefix } else { Match::Subject },
        subject: format!("system:serviceaccount:{}:{name}", account.namespace),
        roles: account.roles.clone(),
    }
}
