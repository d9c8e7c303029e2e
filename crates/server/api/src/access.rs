//! The steps of a call that concern permissions: its authentication, the authorization of a command
//! before it is proposed, and that of a read on its view.
//!
//! This node's state may lag. A request that it allows is authorized again, when the command is
//! applied or on the view of the read. A request that it denies is authorized again here, after
//! catching up, so that a new token or grant works at once on every node.

use std::sync::{Arc, Mutex};

use tokio::time::Instant;

use crate::{
    auth::{denials::Label, guard::CallGuard, principal::Principal},
    call::{AdmittedCall, Call},
    node::Api,
    operation::Permission,
};
use quorate_net::{scram::Proof, token_sha256};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_replica::{streaming::StreamScope, to_refusal};
use quorate_state_machine::{Authorization, RequiredAccess, Requirement, Requires, Rights, View};
use quorate_types::Duration;

/// How long a node tries to catch up before it denies a call.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);

impl Api {
    /// Checks the credential of an admitted call, and the permission of its operation. Call it before
    /// the request is read.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` or `PERMISSION_DENIED`; `NO_QUORUM` if this node cannot confirm that;
    /// `OVERLOADED` if the caller's namespace has used its share of open calls.
    pub async fn authenticate(&self, admitted: AdmittedCall) -> Result<Call, Refusal> {
        let AdmittedCall(mut call) = admitted;
        let permission = &call.operation.permission;
        if *permission != Permission::Public {
            self.check_credential(&mut call, permission).await?;
        }
        Ok(call)
    }

    /// Authenticates the caller of a public stream whose first request may carry a token. Like a
    /// header, a token that is not empty takes the place of a certificate.
    ///
    /// # Errors
    /// As [`Api::authenticate`].
    pub async fn authenticate_stream(&self, mut call: Call, token: &str) -> Result<Call, Refusal> {
        if !token.is_empty()
            && matches!(call.principal, Principal::Anonymous | Principal::Certificate(_))
        {
            call.principal = match call.is_confidential() {
                true => Principal::Token(token_sha256(token.trim().as_bytes())),
                false => Principal::ExposedToken,
            };
        }
        self.check_credential(&mut call, &Permission::OfRequest).await?;
        Ok(call)
    }

    async fn check_credential(
        &self,
        call: &mut Call,
        permission: &Permission,
    ) -> Result<(), Refusal> {
        let what = call.label();
        let view = self.node.view();
        let rights = self.auth.rights(&view, &call.principal, None);
        let mut rights = rights.map_err(|refusal| self.auth.refused("", what, refusal))?;
        let mut authorization = self.auth.authorize(&view, &rights, permission)?;
        drop(view);
        let is_unknown =
            !rights.is_known() && matches!(call.principal.client(), Principal::Token(_));
        let is_early = |rights: &Rights| self.requires_auth && rights.head().version == 0;
        if is_unknown || is_early(&rights) || matches!(authorization, Authorization::Denied(_)) {
            (rights, authorization) = Box::pin(self.authorize_current(call, permission)).await?;
        }
        if is_early(&rights) {
            let message =
                "this node serves no client until the cluster has its first administrator";
            return Err(refusal(Reason::NoQuorum, message));
        }
        // The authorization of the request will report the same result.
        if *permission != Permission::OfRequest
            || !matches!(authorization, Authorization::Observed(_))
        {
            self.auth.enforce(&rights, authorization, what)?;
        }
        if let Some(home) = rights.home().filter(|_| call.operation.kind.is_open_ended()) {
            call.share = Some(call.quotas.admit_namespace(call.operation, home)?);
        }
        call.rights = Some(rights);
        Ok(())
    }

    /// Checks that `token` is a valid token of `user`, whatever the mode is. This method serves
    /// protocols in which a client sends a name and a password.
    ///
    /// # Errors
    /// `AUTH_NOT_INITIALIZED` while the cluster has no users; `UNAUTHENTICATED`; `NO_QUORUM` if
    /// this node cannot confirm either.
    pub async fn log_in(&self, user: &str, token: &str, mut call: Call) -> Result<(), Refusal> {
        call.principal = if call.is_confidential() {
            Principal::Token(token_sha256(token.as_bytes()))
        } else if self.anonymous_rights()?.head().version == 0 {
            Principal::Anonymous
        } else {
            Principal::ExposedToken
        };
        let rights = self.auth.rights(&self.node.view(), &call.principal, None);
        call.rights = Some(rights.map_err(|refusal| self.auth.refused("", call.label(), refusal))?);
        let rights = self.authorize(&call, &Requirement::AnyMode).await?;
        if rights.user() == user {
            return Ok(());
        }
        let message = "the password is a token of another user";
        let denial = refusal(Reason::Unauthenticated, message);
        Err(self.auth.refused(rights.user(), call.label(), denial))
    }

    /// Checks a proof of SCRAM against the tokens of `user`, whatever the mode is. Returns the principal
    /// of the client's later calls, and the ServerSignature.
    ///
    /// # Errors
    /// As [`Api::log_in`]; `UNAUTHENTICATED` also without TLS from another machine.
    pub async fn log_in_scram(
        &self,
        user: &str,
        proof: Proof<'_>,
        mut call: Call,
    ) -> Result<(Principal, Vec<u8>), Refusal> {
        if !call.is_confidential() {
            let message = "without TLS, others could take over this connection: use TLS";
            let denial = refusal(Reason::Unauthenticated, message);
            return Err(self.auth.refused("", call.label(), denial));
        }
        let find = || -> Result<Option<(Principal, Vec<u8>)>, Refusal> {
            let secrets = self.node.view().secrets_of(user).map_err(to_refusal)?;
            Ok(secrets.iter().find_map(|secret| {
                let signature = proof.verify(secret.scram.as_ref()?)?;
                Some((Principal::Token(secret.sha256[..].try_into().ok()?), signature))
            }))
        };
        if find()?.is_none() {
            self.barrier(Some(Instant::now() + CATCH_UP_MAX)).await?;
        }
        // A wrong proof is refused like an unknown token.
        let (principal, signature) = find()?.unwrap_or((Principal::Token([0; 32]), Vec::new()));
        (call.principal, call.rights) = (principal, None);
        self.authorize(&call, &Requirement::AnyMode).await?;
        Ok((call.principal, signature))
    }

    /// Whether calls need a credential, and the version of the permissions. Any caller may know.
    ///
    /// # Errors
    /// `NO_QUORUM`.
    pub async fn enforcement(&self, call: &Call) -> Result<(bool, u64), Refusal> {
        self.barrier(call.deadline).await?;
        let rights = self.anonymous_rights()?;
        Ok((rights.is_restricted(), rights.head().version))
    }

    fn anonymous_rights(&self) -> Result<Arc<Rights>, Refusal> {
        self.auth.rights(&self.node.view(), &Principal::Anonymous, None)
    }

    /// Authorizes a request of a call that nothing else serves, such as for metrics, on this node's
    /// state. `what` names the call in the log.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` or `PERMISSION_DENIED`.
    pub fn check(
        &self,
        principal: &Principal,
        request: &dyn Requires,
        what: &'static str,
    ) -> Result<Arc<Rights>, Refusal> {
        self.auth.check(
            &self.node.view(),
            (principal, None),
            request,
            Label { call: what, from: None },
        )
    }

    /// The same for a call that asks only whether it would be allowed.
    ///
    /// # Errors
    /// As [`Api::check`].
    pub fn check_call(&self, call: &Call, request: &dyn Requires) -> Result<(), Refusal> {
        self.check(&call.principal, request, call.operation.name).map(drop)
    }

    /// Like [`Api::check`], for a part of this node that acts as a user.
    ///
    /// # Errors
    /// As [`Api::check`].
    pub fn check_user(
        &self,
        user: &str,
        request: &dyn Requires,
        what: &'static str,
    ) -> Result<Arc<Rights>, Refusal> {
        self.check(&Principal::User(user.into()), request, what)
    }

    /// Authorizes a read on its view, and returns the view as the caller may see it.
    pub(crate) fn authorized_view(
        &self,
        view: View,
        call: &Call,
        request: &dyn Requires,
    ) -> Result<View, Refusal> {
        let caller = (&call.principal, call.rights.as_ref());
        let rights = self.auth.check(&view, caller, request, call.label())?;
        Ok(view.for_viewer(rights))
    }

    /// The rights of a call when it was authenticated.
    pub(crate) fn rights(&self, call: &Call) -> Result<Arc<Rights>, Refusal> {
        let find = || self.auth.rights(&self.node.view(), &call.principal, None);
        call.rights.clone().map_or_else(find, Ok)
    }

    /// Authorizes a request before anything is done for it.
    pub(crate) async fn authorize(
        &self,
        call: &Call,
        request: &(impl Requires + Sync),
    ) -> Result<Arc<Rights>, Refusal> {
        let mut rights = self.rights(call)?;
        let mut authorization = self.auth.authorize(&self.node.view(), &rights, request)?;
        if matches!(authorization, Authorization::Denied(_)) {
            (rights, authorization) = Box::pin(self.authorize_current(call, request)).await?;
        }
        self.auth.enforce(&rights, authorization, call.label())?;
        Ok(rights)
    }

    /// Authorizes a request on a state that has all changes that were acknowledged before.
    async fn authorize_current(
        &self,
        call: &Call,
        request: &(dyn Requires + Sync),
    ) -> Result<(Arc<Rights>, Authorization), Refusal> {
        let limit = Instant::now() + CATCH_UP_MAX;
        let is_current =
            self.barrier(Some(call.deadline.map_or(limit, |deadline| deadline.min(limit)))).await;
        let view = self.node.view();
        let rights = self.auth.rights(&view, &call.principal, None)?;
        match (self.auth.authorize(&view, &rights, request)?, is_current) {
            (Authorization::Denied(denial), Err(_)) if call.principal != Principal::Anonymous => {
                let message = format!(
                    "this node cannot reach the leader to confirm its permissions: use another \
                     node; by its own state, {}",
                    denial.message
                );
                Err(refusal(Reason::NoQuorum, message))
            }
            (authorization, _) => Ok((rights, authorization)),
        }
    }

    /// Watches the permissions of a call that was allowed with `rights`.
    pub(crate) fn guard(
        &self,
        call: &Call,
        rights: Option<Arc<Rights>>,
        request: impl Requires + Send + Sync + 'static,
    ) -> CallGuard {
        CallGuard {
            authorizer: Arc::clone(&self.auth),
            principal: call.principal.clone(),
            what: call.label(),
            request: Box::new(request),
            allowed: Mutex::new(rights),
            _share: call.share.clone(),
        }
    }

    /// As [`Api::scope`], for a stream that ends when its caller loses its credential or one of these
    /// accesses.
    pub(crate) fn guarded_scope(
        &self,
        call: Call,
        wanted: Vec<RequiredAccess<'static>>,
    ) -> StreamScope {
        let guard = Arc::new(self.guard(&call, None, wanted));
        StreamScope { guard: Some(guard), ..self.scope(call) }
    }
}
