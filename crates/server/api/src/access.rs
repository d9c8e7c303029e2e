//! The steps of a call that concern permissions: its authentication, the authorization of a command
//! before it is proposed, and that of a read on its view.
//!
//! This node's state may lag. A request that it allows is authorized again, when the command is
//! applied or on the view of the read. A request that it denies is authorized again here, after
//! catching up, so that a new token or grant works at once on every node.

mod connections;
mod passwords;

use std::{
    net::IpAddr,
    sync::{Arc, Mutex},
};

use tokio::time::Instant;

use crate::{
    auth::{denials::Label, guard::CallGuard, principal::Principal},
    call::{AdmittedCall, Call},
    node::Api,
    operation::Permission,
};
use quorate_net::{Caller, scram::Proof};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_replica::{streaming::StreamScope, to_refusal};
use quorate_runtime::boxed;
use quorate_state_machine::{Authorization, RequiredAccess, Requirement, Requires, Rights, View};
use quorate_types::Duration;

/// How long a node tries to catch up before it denies a call.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);

/// A successful login.
#[derive(Clone, Debug)]
pub struct Login {
    /// The principal of the client's later calls.
    pub principal: Principal,
    /// The name of its user.
    pub user: String,
    /// Equal for the tokens of one user, and for the JWTs of one issuer and subject.
    pub user_id: u64,
    /// How long the token is still valid.
    pub valid_for: Option<Duration>,
}

impl Api {
    /// Checks the credential of an admitted call, and the permission of its operation. Call it before
    /// the request is read.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` or `PERMISSION_DENIED`; `NO_QUORUM` if this node cannot confirm that;
    /// `OVERLOADED` if the caller's namespace has used its share of connections or open calls.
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
            call.principal = Principal::of_token(token.trim().as_bytes(), call.connection.as_ref());
        }
        self.check_credential(&mut call, &Permission::OfRequest).await?;
        Ok(call)
    }

    async fn check_credential(
        &self,
        call: &mut Call,
        permission: &Permission,
    ) -> Result<(), Refusal> {
        while let Err(refusal) = self.try_credential(call, permission).await {
            self.node.await_repair(refusal, call.deadline).await?;
        }
        Ok(())
    }

    async fn try_credential(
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
        let is_unknown = !rights.is_known() && call.principal.has_token();
        // The permissions have version 0 until the first administrator is created.
        let awaits_administrator =
            |rights: &Rights| self.requires_auth && rights.head().version == 0;
        if is_unknown
            || awaits_administrator(&rights)
            || matches!(authorization, Authorization::Denied(_))
        {
            (rights, authorization) = boxed(self.authorize_current(call, permission)).await?;
        }
        if awaits_administrator(&rights) {
            let message =
                "this node serves no client until the cluster has its first administrator";
            return Err(refusal(Reason::NoQuorum, message));
        }
        if let Some(connection) = &call.connection {
            self.note_rights(connection, &call.principal, &rights, call.operation)?;
        }
        // The authorization of the request will report the same result.
        if *permission != Permission::OfRequest
            || !matches!(authorization, Authorization::Observed(_))
        {
            self.auth.enforce(&rights, authorization, what)?;
        }
        call.assign_tenant(self.tenants.of(&rights)?)?;
        call.principal.keep_verified(&rights);
        call.rights = Some(rights);
        Ok(())
    }

    /// Checks that `token` is valid, whatever the mode is, for protocols in which a client logs in. If the
    /// client has named a `user`, the token must be that user's; a JWT names its subject itself.
    ///
    /// # Errors
    /// `AUTH_NOT_INITIALIZED` while the cluster has no users; `UNAUTHENTICATED`; `NO_QUORUM` if
    /// this node cannot confirm either.
    pub async fn log_in(
        &self,
        user: Option<&str>,
        token: &str,
        mut call: Call,
    ) -> Result<Login, Refusal> {
        call.login = Some(user.unwrap_or_default().into());
        // A cluster without users has no token to expose, so it reports that it has no users.
        call.principal = if call.is_confidential() {
            Principal::of_token(token.as_bytes(), call.connection.as_ref())
        } else if self.rights_of(&Principal::Anonymous, call.deadline).await?.head().version == 0 {
            Principal::Anonymous
        } else {
            Principal::ExposedToken
        };
        let rights = self.rights_of(&call.principal, call.deadline).await;
        call.rights = Some(rights.map_err(|refusal| self.auth.refused("", call.label(), refusal))?);
        let rights = self.authorize(&call, &Requirement::AnyMode).await?;
        if rights.verified_jwt().is_some() || user.is_none_or(|user| user == rights.user()) {
            call.principal.keep_verified(&rights);
            return Ok(Login {
                principal: call.principal,
                user: rights.user().to_owned(),
                user_id: rights.actor().user_id,
                valid_for: rights.expires().map(|expires| expires.since(self.auth.now(&rights))),
            });
        }
        let message = "the password is a token of another user";
        let denial = refusal(Reason::Unauthenticated, message);
        Err(self.auth.refused(rights.user(), call.label(), denial))
    }

    /// Whether a login with this token would get `TOKEN_NOT_CHECKED` now. It reports no denial.
    #[must_use]
    pub fn is_unchecked(&self, token: &str, connection: &Caller) -> bool {
        let principal @ Principal::Jwt(_) = Principal::of_token(token.as_bytes(), Some(connection))
        else {
            return false;
        };
        let rights = self.auth.rights(&self.node.view(), &principal, None);
        let checked = rights.and_then(|rights| rights.authenticate(self.auth.now(&rights)));
        checked.is_err_and(|refusal| refusal.reason() == Reason::TokenNotChecked)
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
        call.login = Some(user.into());
        if !call.is_confidential() {
            let message = "without TLS, others could take over this connection: use TLS";
            let denial = refusal(Reason::Unauthenticated, message);
            return Err(self.auth.refused("", call.label(), denial));
        }
        let find = |view: &View| -> Result<Option<(Principal, Vec<u8>)>, Refusal> {
            let secrets = view.secrets_of(user).map_err(to_refusal)?;
            Ok(secrets.iter().find_map(|secret| {
                let signature = proof.verify(secret.scram.as_ref()?)?;
                Some((Principal::Token(secret.sha256[..].try_into().ok()?), signature))
            }))
        };
        if self.node.read(call.deadline, find).await?.is_none() {
            self.barrier(Some(Instant::now() + CATCH_UP_MAX)).await?;
        }
        // A wrong proof is refused like an unknown token.
        let found = self.node.read(call.deadline, find).await?;
        let is_wrong = found.is_none();
        let (principal, signature) = found.unwrap_or((Principal::Token([0; 32]), Vec::new()));
        call.principal = principal;
        call.rights = None;
        self.authorize(&call, &Requirement::AnyMode).await.map_err(|mut denial| {
            if is_wrong && denial.reason() == Reason::Unauthenticated {
                denial.message =
                    "the user's name is wrong, or the token is unknown or was revoked: \
                    name the user with its namespace, as in shop/web, or ask for a new token"
                        .into();
            }
            denial
        })?;
        Ok((call.principal, signature))
    }

    /// Whether calls need a credential, and the version of the permissions. Any caller may know.
    ///
    /// # Errors
    /// `NO_QUORUM`.
    pub async fn enforcement(&self, call: &Call) -> Result<(bool, u64), Refusal> {
        self.barrier(call.deadline).await?;
        let rights = self.rights_of(&Principal::Anonymous, call.deadline).await?;
        Ok((rights.is_restricted(), rights.head().version))
    }

    async fn rights_of(
        &self,
        principal: &Principal,
        deadline: Option<Instant>,
    ) -> Result<Arc<Rights>, Refusal> {
        self.node.read(deadline, |view| self.auth.rights(view, principal, None)).await
    }

    /// Authorizes a request of a call that nothing else serves, such as for metrics, on this node's
    /// state. `what` names the call in the log, and `from` is its caller's address.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` or `PERMISSION_DENIED`.
    pub fn check(
        &self,
        principal: &Principal,
        request: &dyn Requires,
        what: &'static str,
        from: Option<IpAddr>,
    ) -> Result<Arc<Rights>, Refusal> {
        self.auth.check(&self.node.view(), principal, None, request, Label::new(what, from))
    }

    /// Like [`Api::check`], for a call that asks only whether it would be allowed.
    ///
    /// # Errors
    /// As [`Api::check`].
    pub async fn check_call(
        &self,
        call: &Call,
        request: &(dyn Requires + Sync),
    ) -> Result<(), Refusal> {
        let label = Label::new(call.operation.name, call.address());
        let check = |view: &View| self.auth.check(view, &call.principal, None, request, label);
        self.node.read(call.deadline, check).await.map(drop)
    }

    /// Checks the credential of a connection without a call, and [recognizes](Api::recognize) it.
    ///
    /// # Errors
    /// As [`Api::check`].
    pub async fn check_connection(
        &self,
        principal: &Principal,
        what: &'static str,
        caller: &Caller,
    ) -> Result<(), Refusal> {
        let label = Label::new(what, caller.address());
        let check =
            |view: &View| self.auth.check(view, principal, None, &Permission::Credential, label);
        self.node.read(None, check).await?;
        self.recognize(principal, caller);
        Ok(())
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
        from: Option<IpAddr>,
    ) -> Result<Arc<Rights>, Refusal> {
        self.check(&Principal::User(user.into()), request, what, from)
    }

    /// Counts and logs a denial that a front end has decided itself, and returns it.
    pub fn deny(&self, what: &'static str, caller: &Caller, denial: Refusal) -> Refusal {
        self.auth.refused("", Label::new(what, caller.address()), denial)
    }

    /// Authorizes a read on its view, and returns the view as the caller may see it.
    pub(crate) fn authorized_view(
        &self,
        view: View,
        call: &Call,
        request: &dyn Requires,
    ) -> Result<View, Refusal> {
        let rights =
            self.auth.check(&view, &call.principal, call.rights.as_ref(), request, call.label())?;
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
        request: &(dyn Requires + Sync),
    ) -> Result<Arc<Rights>, Refusal> {
        self.node.retry_after_repair(call.deadline, || self.try_authorize(call, request)).await
    }

    async fn try_authorize(
        &self,
        call: &Call,
        request: &(dyn Requires + Sync),
    ) -> Result<Arc<Rights>, Refusal> {
        let mut rights = self.rights(call)?;
        let mut authorization = self.auth.authorize(&self.node.view(), &rights, request)?;
        if matches!(authorization, Authorization::Denied(_)) {
            (rights, authorization) = boxed(self.authorize_current(call, request)).await?;
        }
        self.auth.enforce(&rights, authorization, call.label())?;
        // A login is a public call until here.
        if let Some(connection) = &call.connection {
            self.note_rights(connection, &call.principal, &rights, call.operation)?;
        }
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
            is_open: false.into(),
        }
    }

    /// As [`Api::scope`], for a stream that ends when its caller loses its credential.
    pub(crate) fn guarded_scope(&self, call: Call) -> StreamScope {
        let guard = Arc::new(self.guard(&call, None, Vec::<RequiredAccess<'_>>::new()));
        StreamScope { guard: Some(guard), ..self.scope(call) }
    }
}
