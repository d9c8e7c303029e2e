//! Reads the rights of a credential from the state: at most one user, 32 roles, and a namespace for
//! each of their grants.

use std::collections::BTreeSet;

use crate::core::{
    access::{
        names::namespace_of,
        rights::{AuthStatus, HomeNamespace, Rights},
    },
    rows::{
        head::Head,
        tables::miscounted,
        view::View,
        write_buffer::{load, text},
    },
    tenant::rows::{NamespaceRow, UserRow, common_names_id, identity_key, load_role, token_key},
};
use quorate_proto::{
    COMMON_NAME_PREFIX,
    auth::v1::{Grant, Kind, Secret},
    command::v1::{Actor, PasswordHash},
};
use quorate_store::{Reader, StoreError};

/// The rights of the caller that a command names.
pub(crate) fn rights_of(
    reader: &dyn Reader,
    head: &Head,
    actor: Actor,
) -> Result<Rights, StoreError> {
    let mut rights = Rights::default();
    rights.head = head.auth;
    rights.actor = actor;
    rights.time_offset = head.time_offset;
    // A caller without a credential has no user, and so no grants.
    if actor.user_id == 0 {
        return Ok(rights);
    }
    rights.status = AuthStatus::Unknown;
    let Some(user) = UserRow::load(reader, actor.user_id)? else { return Ok(rights) };
    let id = actor.credential_id;
    if let Some(credential) = user.credentials.iter().find(|known| known.id == id) {
        rights.expires = credential.expires();
    } else if id != 0
        && user.password.as_ref().is_none_or(|password| password.id != id)
        && common_names_id(reader)? != Some(id)
    {
        // The id is no token, identity, password or common name any more. The id 0 needs none of
        // these: a node acts as the user.
        return Ok(rights);
    }
    grant_roles(reader, &mut rights, &user.name, &user.roles)?;
    rights.user = user.name;
    Ok(rights)
}

/// Makes a caller known, with the grants of these roles. The name of its user, if it has one, may
/// decide its namespace.
pub(super) fn grant_roles(
    reader: &dyn Reader,
    rights: &mut Rights,
    user: &str,
    roles: &[String],
) -> Result<(), StoreError> {
    let mut grants = Vec::new();
    for role in roles {
        grants.extend(load_role(reader, role)?.ok_or_else(|| miscounted("roles"))?.grants);
    }
    rights.grant(&grants);
    if !rights.is_administrator() {
        rights.home = home(reader, user, &grants)?;
    }
    rights.status = AuthStatus::Known;
    Ok(())
}

/// A caller's namespace: the one in its user's name if that exists, or else the first existing one
/// in which it has a grant.
fn home(
    reader: &dyn Reader,
    user: &str,
    grants: &[Grant],
) -> Result<Option<HomeNamespace>, StoreError> {
    let granted: BTreeSet<_> =
        grants.iter().filter_map(|grant| namespace_of(grant.kind(), &grant.name)).collect();
    for name in namespace_of(Kind::Cluster, user.as_bytes()).into_iter().chain(granted) {
        if let Some(row) = NamespaceRow::load(reader, name)? {
            return Ok(Some(HomeNamespace { name: text(name)?, number: row.number }));
        }
    }
    Ok(None)
}

fn password(user: UserRow) -> Option<(Actor, PasswordHash)> {
    let password = user.password?;
    Some((Actor { user_id: user.id, credential_id: password.id }, password.hash))
}

impl View {
    /// The number of the namespace that a name is in, if that exists.
    pub fn namespace_number(&self, name: &str) -> Result<Option<u32>, StoreError> {
        Ok(NamespaceRow::containing(self.reader().as_ref(), name)?.map(|(_, row)| row.number))
    }

    /// How many namespaces there are.
    pub fn namespace_count(&self) -> Result<usize, StoreError> {
        Ok(self.counters()?.namespaces as usize)
    }

    /// The rights of the caller that a command names; the default is a caller without a credential.
    pub fn rights_of(&self, actor: Actor) -> Result<Rights, StoreError> {
        rights_of(self.reader().as_ref(), &self.head()?, actor)
    }

    /// The rights of the token with this SHA-256 hash.
    pub fn rights_of_token(&self, sha256: &[u8]) -> Result<Rights, StoreError> {
        self.rights_or(load(self.reader().as_ref(), &token_key(sha256))?, AuthStatus::Unknown)
    }

    /// The rights of the first of a certificate's names that is bound to a user, or else of the user that
    /// is named like its common name, if an administrator has turned that on.
    pub fn rights_of_identities(&self, identities: &[String]) -> Result<Rights, StoreError> {
        let find = |name: &String| load(self.reader().as_ref(), &identity_key(name)).transpose();
        let mut actor = identities.iter().find_map(find).transpose()?;
        let mut is_by_common_name = false;
        if actor.is_none()
            && let Some(name) =
                identities.last().and_then(|last| last.strip_prefix(COMMON_NAME_PREFIX))
            && let Some(credential_id) = common_names_id(self.reader().as_ref())?
        {
            let user = UserRow::named(self.reader().as_ref(), name)?;
            actor = user.map(|user| Actor { user_id: user.id, credential_id });
            is_by_common_name = true;
        }
        let name = identities.first().cloned().unwrap_or_default();
        self.rights_or(actor, AuthStatus::Unbound { name, is_by_common_name })
    }

    /// The rights of a user as which a node acts, without a credential.
    pub fn rights_of_user(&self, name: &str) -> Result<Rights, StoreError> {
        let user = UserRow::named(self.reader().as_ref(), name)?;
        self.rights_or(
            user.map(|user| Actor { user_id: user.id, credential_id: 0 }),
            AuthStatus::Unknown,
        )
    }

    /// What is stored of the tokens of a user, even of expired ones. Only for a login; never show it.
    pub fn secrets_of(&self, user: &str) -> Result<Vec<Secret>, StoreError> {
        let user = UserRow::named(self.reader().as_ref(), user)?.unwrap_or_default();
        Ok(user.credentials.into_iter().filter_map(|credential| credential.secret).collect())
    }

    /// What is stored of the password of the user with this name, and the caller that it identifies. Only
    /// for a login; never show it.
    pub fn password_by_name(
        &self,
        user: &str,
    ) -> Result<Option<(Actor, PasswordHash)>, StoreError> {
        Ok(UserRow::named(self.reader().as_ref(), user)?.and_then(password))
    }

    /// Like [`View::password_by_name`], for the user with this id.
    pub fn password_by_id(&self, user: u64) -> Result<Option<(Actor, PasswordHash)>, StoreError> {
        Ok(UserRow::load(self.reader().as_ref(), user)?.and_then(password))
    }

    fn rights_or(&self, actor: Option<Actor>, otherwise: AuthStatus) -> Result<Rights, StoreError> {
        let mut rights = self.rights_of(actor.unwrap_or_default())?;
        if actor.is_none() {
            rights.status = otherwise;
        }
        Ok(rights)
    }
}
