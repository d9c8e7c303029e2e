//! Finds the rights of a principal on a view, and authorizes requests with them. Nothing here
//! waits.

use std::sync::{Arc, PoisonError, RwLock};

use crate::auth::{
    denials::{Denials, Label},
    jwt::verifier::Verifier,
    principal::Principal,
};
use quorate_proto::{
    command::v1::{Actor, Reason, Refusal},
    refusal,
};
use quorate_replica::{Handle, to_refusal};
use quorate_state_machine::{Authorization, Requires, Rights, RightsCache, View};
use quorate_types::LogTime;

/// The permissions as one node sees them.
#[derive(Debug)]
pub(crate) struct Authorizer {
    pub(crate) node: Handle,
    cache: RwLock<RightsCache<Principal>>,
    denials: Denials,
    pub(crate) jwts: Verifier,
}

impl Authorizer {
    pub(crate) fn new(node: Handle, cache_bytes_max: usize) -> Self {
        Self {
            node,
            cache: RwLock::new(RightsCache::new(cache_bytes_max)),
            denials: Denials::default(),
            jwts: Verifier::new(cache_bytes_max),
        }
    }

    /// The rights of a principal on a view. `known` are the principal's previous rights.
    pub(crate) fn rights(
        &self,
        view: &View,
        principal: &Principal,
        known: Option<&Arc<Rights>>,
    ) -> Result<Arc<Rights>, Refusal> {
        let version = view.auth_version().map_err(to_refusal)?;
        if let Some(known) = known.filter(|known| known.head().version == version) {
            return Ok(Arc::clone(known));
        }
        let principal = principal.client();
        if let Principal::Jwt(bearer) = principal {
            let resolve = |verified| self.rights(view, &Principal::Subject(verified), None);
            return self.jwts.rights(&self.node, view, bearer, resolve);
        }
        let cached =
            self.cache.read().unwrap_or_else(PoisonError::into_inner).get(principal, version);
        if let Some(rights) = cached {
            return Ok(rights);
        }
        let rights = match principal {
            Principal::Anonymous | Principal::Forwarded(..) | Principal::Jwt(_) => {
                view.rights_of(Actor::default())
            }
            Principal::Subject(verified) => view.rights_of_jwt(Arc::clone(&verified.0)),
            Principal::Token(sha256) => view.rights_of_token(sha256),
            Principal::Login(token) => {
                match view.password_by_id(token.user_id()).map_err(to_refusal)? {
                    Some((actor, stored)) if token.is_of(&stored) => view.rights_of(actor),
                    // It is refused like an unknown token.
                    _ => view.rights_of_token(&[0; 32]),
                }
            }
            Principal::Password { user_id, password_id } => {
                view.rights_of(Actor { user_id: *user_id, credential_id: *password_id })
            }
            Principal::Certificate(names) => view.rights_of_identities(names),
            Principal::User(name) => view.rights_of_user(name),
            Principal::ExposedToken => {
                let message = "the token was sent without TLS from another machine, where others \
                               can read it: revoke it, and use TLS";
                return Err(refusal(Reason::Unauthenticated, message));
            }
        };
        let rights = Arc::new(rights.map_err(to_refusal)?);
        // Unknown tokens are not cached: anyone can invent them, and they would evict the tokens of
        // users.
        if rights.is_known() || !principal.has_token() {
            let mut cache = self.cache.write().unwrap_or_else(PoisonError::into_inner);
            cache.insert(principal.clone(), &rights);
        }
        Ok(rights)
    }

    /// The log time by this node's clock, unless that is known to be wrong. Log time does not advance while the cluster is idle.
    pub(crate) fn now(&self, rights: &Rights) -> LogTime {
        // Rights that never expire need no time, so the clock is not read.
        rights.expires().map_or(LogTime::ZERO, |_| rights.log_time(self.node.time_of_day()))
    }

    pub(crate) fn authorize(
        &self,
        view: &View,
        rights: &Rights,
        request: &dyn Requires,
    ) -> Result<Authorization, Refusal> {
        view.authorize(rights, request, self.now(rights)).map_err(to_refusal)
    }

    /// Reports the authorization of the call `what`, and fails if it is a denial.
    pub(crate) fn enforce(
        &self,
        rights: &Rights,
        authorization: Authorization,
        what: Label,
    ) -> Result<(), Refusal> {
        match authorization {
            Authorization::Allowed => Ok(()),
            Authorization::Observed(denial) => {
                self.report_denial(rights, what, &denial, false);
                Ok(())
            }
            Authorization::Denied(mut denial) => {
                self.report_denial(rights, what, &denial, true);
                // The time is added after the report, so that the log recognizes repetitions.
                if matches!(
                    denial.metadata.get("token").map(String::as_str),
                    Some("expired" | "early")
                ) {
                    let now = self.node.time_of_day().to_timestamp();
                    denial.message = format!("{}; the node's time is {now}", denial.message);
                }
                Err(denial)
            }
        }
    }

    /// Counts and logs a denial, under the caller that a JWT names if there is one.
    fn report_denial(&self, rights: &Rights, mut what: Label, denial: &Refusal, is_enforced: bool) {
        let jwt_caller = rights.jwt_caller();
        what.has_jwt |= jwt_caller.is_some();
        let user = jwt_caller.unwrap_or(rights.user());
        self.denials.report(self.node.metrics(), user, what, denial, is_enforced);
    }

    /// Reports a refusal if it is a denial, and returns it.
    pub(crate) fn refused(&self, user: &str, what: Label, refusal: Refusal) -> Refusal {
        self.denials.report(self.node.metrics(), user, what, &refusal, true);
        refusal
    }

    /// Authorizes a request on a view, and reports the result.
    pub(crate) fn check(
        &self,
        view: &View,
        principal: &Principal,
        known: Option<&Arc<Rights>>,
        request: &dyn Requires,
        what: Label,
    ) -> Result<Arc<Rights>, Refusal> {
        let rights = self
            .rights(view, principal, known)
            .map_err(|refusal| self.refused("", what, refusal))?;
        self.enforce(&rights, self.authorize(view, &rights, request)?, what)?;
        Ok(rights)
    }
}
