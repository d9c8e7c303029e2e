//! Chosen passwords: setting one, a login, and the token of a login (decision 64).
//!
//! Only etcd's front end calls these. The clear text of a password ends here: commands, logs and refusals
//! never have it. A token's expiry is checked when a call begins, so open streams outlast it.

use std::sync::Arc;

use crate::{
    auth::principal::Principal,
    call::Call,
    node::{Api, invalid},
};
use quorate_net::{Caller, Token, password::LoginToken, token_sha256};
use quorate_proto::{
    command::v1::{ChangeAccount, Reason, Refusal, change_account::Change, command::Op},
    refusal,
};
use quorate_state_machine::{Requirement, validate};

/// The longest password that etcd accepts, in bytes. Every signed JWT is longer.
const ETCD_PASSWORD_BYTES_MAX: usize = 72;

const EXPOSED: &str = "the password was sent without TLS from another machine, where others can \
                       read it: use TLS, and choose another password";

/// Whether a password has the form of a token or a JWT.
fn is_token(text: &str) -> bool {
    text.parse::<Token>().is_ok_and(|token| !token.is_jwt() || text.len() > ETCD_PASSWORD_BYTES_MAX)
}

impl Api {
    /// Changes a user, a role or the mode at most once, and gives that user a `password`.
    ///
    /// # Errors
    /// As [`Api::execute_retried`]; `INVALID_ARGUMENT` for a password that others could read.
    pub async fn change_account(
        &self,
        change: Change,
        password: Option<&str>,
        call: Call,
    ) -> Result<(), Refusal> {
        let mut command = ChangeAccount { change: Some(change), ..ChangeAccount::default() };
        if let Some(password) = password {
            if !call.is_confidential() {
                return Err(invalid(EXPOSED));
            }
            if is_token(password) {
                return Err(invalid("the password has the form of a token: choose another"));
            }
            // A caller without the permission costs no hash.
            let op = Op::from(command.clone());
            validate(&op)?;
            self.authorize(&call, &op).await?;
            command.password = Some(self.passwords.hash(call.address(), password).await?);
        }
        self.execute_retried(command.into(), call).await.map(drop)
    }

    /// Checks the password of a user, whatever the mode is, and returns the token for its later calls. A
    /// token or a JWT also serves as the password, and is returned itself.
    ///
    /// # Errors
    /// As [`Api::log_in`]; `RATE_LIMITED` after too many wrong passwords.
    pub async fn log_in_with_password(
        &self,
        user: &str,
        password: &str,
        call: Call,
    ) -> Result<String, Refusal> {
        let token = password.trim_ascii();
        if !is_token(token) {
            self.barrier(call.deadline).await?;
            // A client can register a token of any form, also one that equals another user's password.
            let as_token = Principal::Token(token_sha256(token.as_bytes()));
            let rights = self.rights_of(&as_token, call.deadline).await?;
            if rights.head().version == 0 {
                let message = "this cluster has no administrator: run `etcdctl auth enable` first";
                return Err(refusal(Reason::AuthNotInitialized, message));
            }
            if !rights.is_known() || rights.user() != user {
                return self.check_password(user, password, call).await;
            }
        }
        self.log_in(Some(user), token, call).await.map(|_| token.to_owned())
    }

    async fn check_password(
        &self,
        user: &str,
        password: &str,
        mut call: Call,
    ) -> Result<String, Refusal> {
        call.login = Some(user.into());
        let label = call.label();
        let denied = |refusal| self.auth.refused("", label, refusal);
        if !call.is_confidential() {
            return Err(denied(refusal(Reason::Unauthenticated, EXPOSED)));
        }
        let found = self.node.read(call.deadline, |view| view.password_by_name(user)).await?;
        let stored = found.as_ref().map(|(_, stored)| stored);
        let key = self.passwords.check(call.address(), user, password, stored).await;
        let Some((key, (actor, stored))) = key.map_err(denied)?.zip(found) else {
            let message = "the user is unknown, or the password is wrong";
            return Err(denied(refusal(Reason::Unauthenticated, message)));
        };
        call.principal = Principal::of_password(actor);
        call.rights = None;
        self.authorize(&call, &Requirement::AnyMode).await?;
        // The logins of one second share a token, and so an entry in the cache of rights.
        let expires = self.node.time_of_day().after(self.passwords.options.token_ttl);
        let expires_ms = expires.as_millis().next_multiple_of(1_000);
        Ok(LoginToken::issue(actor.user_id, expires_ms, &key, &stored).expose())
    }

    /// The principal of a call whose credential is the token of a login, unless that has expired or is
    /// exposed. As in etcd, a token does not expire while a connection keeps using it.
    #[must_use]
    pub fn login_principal(&self, credential: &[u8], connection: &Caller) -> Option<Principal> {
        let text = credential.strip_prefix(b"Bearer ").unwrap_or(credential);
        let token = LoginToken::parse(text)?;
        if !connection.is_confidential() {
            return None;
        }
        let now = self.node.time_of_day();
        let idle_ms = u64::try_from(self.passwords.options.token_ttl.as_millis()).ok()?;
        let hash = token_sha256(text);
        let is_valid = connection.uses_login(hash, token.expires_ms(), now.as_millis(), idle_ms);
        is_valid.then(|| Principal::Login(Arc::new(token)))
    }
}
