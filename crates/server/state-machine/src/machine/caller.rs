//! Authorizes the caller of a command when it is applied, so that every node decides alike, with
//! the permissions of that log index.

use std::sync::Arc;

use crate::{
    core::{
        Error, Requires, Rights, WriteBuffer, access::cache::RightsCache,
        tenant::subject::rights_of_caller,
    },
    machine::authorize::{self, Authorization},
    sql::roster,
};
use quorate_proto::{
    auth::v1::Mode,
    command::v1::{Actor, CommitQuery, JwtIdentity, Reason, command::Op},
    refusal,
};
use quorate_store::StoreError;

/// The rights of recent callers. A key is the user's id with the credential's id, or with the
/// expiry of a JWT.
#[derive(Debug, Default)]
pub(super) struct Callers(RightsCache<(u64, u64)>);

impl Callers {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self(RightsCache::new(bytes_max))
    }

    pub(super) fn rights(
        &mut self,
        buffer: &WriteBuffer<'_>,
        actor: Actor,
        jwt: Option<&JwtIdentity>,
    ) -> Result<Arc<Rights>, StoreError> {
        // Tokens of one subject and expiry share a key, and may still differ in their groups or keys.
        let key =
            jwt.map_or((actor.user_id, actor.credential_id), |jwt| (jwt.user_id, jwt.expires_ms));
        let cached = self.0.get(&key, buffer.head.auth.version);
        if let Some(rights) = cached.filter(|rights| rights.verified_jwt().map(|jwt| &**jwt) == jwt)
        {
            return Ok(rights);
        }
        let rights = Arc::new(rights_of_caller(buffer, &buffer.head, actor, jwt)?);
        if jwt.is_none() || rights.is_known() {
            self.0.insert(key, &rights);
        }
        Ok(rights)
    }
}

/// Authorizes the current command. A node's own command needs nothing.
pub(super) fn authorize(buffer: &WriteBuffer<'_>, op: &Op) -> Result<(), Error> {
    buffer.rights.as_ref().map_or(Ok(()), |rights| enforce(buffer, rights, op))
}

/// Authorizes the commit of a persistent query as a call of the query's user.
pub(super) fn authorize_query(
    buffer: &WriteBuffer<'_>,
    callers: &mut Callers,
    commit: &CommitQuery,
) -> Result<(), Error> {
    // Only a node may commit. A client is denied whatever it has sent, so the commit is not copied.
    if buffer.rights.is_some() {
        return authorize(buffer, &Op::CommitQuery(CommitQuery::default()));
    }
    if buffer.head.auth.mode != Mode::Enforce {
        return Ok(());
    }
    let all = roster::all(buffer)?;
    let Some(query) = all.iter().find(|query| query.id == commit.query_id) else {
        return Ok(());
    };
    let (actor, jwt) = query.caller();
    let rights = callers.rights(buffer, actor, jwt)?;
    if !rights.is_known() {
        let message = "the query has no user: resume it as the user that is to run it";
        return Err(refusal(Reason::PermissionDenied, message).into());
    }
    enforce(buffer, &rights, &roster::Needs(query, &all))
}

fn enforce(buffer: &WriteBuffer<'_>, rights: &Rights, request: &dyn Requires) -> Result<(), Error> {
    match authorize::authorize(buffer, rights, request, buffer.now)? {
        Authorization::Allowed | Authorization::Observed(_) => Ok(()),
        Authorization::Denied(denial) => Err(denial.into()),
    }
}
