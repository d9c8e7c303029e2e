//! The commands on users and their credentials, and on the mode.
//!
//! A command loads a user, changes its copy, and passes both to `store`, which maintains the rows
//! that lead to the user, and keeps the last administrator.

use bytes::Bytes;

use crate::{
    auth::admin::{
        admit_to_namespace, already_exists, changes_detail, check_count, check_name, finish_change,
        not_found, require_in_any_mode, require_roles, token_detail,
    },
    core::{
        CHECKED, Command, Disk, Error, NO_STREAMS, Policy, Precheck, QuotaCheck, Rate, Record,
        Require, Requirement, Retry, WriteBuffer,
        access::rights::ANONYMOUS,
        duration, invalid,
        limits::{check_size, check_text},
        rows::tables::last_number,
        tenant::rows::{
            ADMIN, CredentialRow, UserRow, load_role, members_key, user_key, user_name_key,
        },
        tenant::usage,
    },
    event::audit::NODE,
};
use quorate_proto::{
    COMMON_NAME_PREFIX,
    auth::v1::{
        CreateTokenRequest, CreateTokenResponse, CreateUserRequest, CreateUserResponse,
        DeleteUserRequest, DeleteUserResponse, RevokeTokenRequest, RevokeTokenResponse, Secret,
        Token, UpdateUserRequest, UpdateUserResponse,
    },
    command::v1::{Actor, Origin, Outcome, Reason, Refusal, outcome::Result as Answer},
    refusal,
};
use quorate_store::StoreError;
use quorate_types::{Duration, plant};

/// The maximum number of users with the role `admin`.
const ADMINISTRATORS_MAX: usize = 256;
/// The maximum number of roles, identities and tokens of a user.
const USER_ROLES_MAX: usize = 32;
const IDENTITIES_MAX: usize = 8;
pub(super) const TOKENS_MAX: usize = 32;
/// The longest identity and the longest label, in bytes.
const IDENTITY_BYTES_MAX: usize = 512;
const LABEL_BYTES_MAX: usize = 128;
/// How long a token is valid: by default, and at most.
const TOKEN_TTL: Duration = Duration::from_secs(90 * 86_400);
const TOKEN_TTL_MAX: Duration = Duration::from_secs(3_653 * 86_400);

/// Stands for a password among the changes in an audit event. No role or identity has this form.
pub(super) const PASSWORD: &str = "(password)";

pub(super) fn check_secret(secret: Option<&Secret>) -> Result<(), Refusal> {
    let Some(Secret { sha256, scram }) = secret.filter(|secret| secret.sha256.len() == 32) else {
        return Err(invalid("`secret.sha256` must have the 32 bytes of the token's hash"));
    };
    let is_valid = scram.as_ref().is_none_or(|scram| {
        (16..=64).contains(&scram.salt.len())
            && (4_096..=16_384).contains(&scram.iterations)
            && [&scram.stored_key, &scram.server_key].iter().all(|key| key.len() == sha256.len())
            && matches!((scram.stored_key_512.len(), scram.server_key_512.len()), (0, 0) | (64, 64))
    });
    if is_valid {
        return Ok(());
    }
    Err(invalid(
        "`secret.scram` needs a salt of 16 to 64 bytes, 4,096 to 16,384 iterations, and keys of 32 \
         bytes, or 64 for SHA-512",
    ))
}

pub(super) fn read_ttl(ttl: Option<&prost_types::Duration>) -> Result<Duration, Refusal> {
    let ttl = ttl.map_or(Ok(TOKEN_TTL), |ttl| duration::read(ttl, "ttl"))?;
    if (duration::TTL_MIN..=TOKEN_TTL_MAX).contains(&ttl) {
        return Ok(ttl);
    }
    Err(invalid(format!("`ttl` is {ttl:?}; it must be from 1 s to 10 years")))
}

fn check_parts(roles: &[String], identities: &[String]) -> Result<(), Refusal> {
    check_count("the list of roles", roles.len(), USER_ROLES_MAX)?;
    check_count("the list of identities", identities.len(), IDENTITIES_MAX)?;
    roles.iter().try_for_each(|role| check_name("role", role))?;
    identities.iter().try_for_each(|identity| {
        check_text("identities", identity, 1, IDENTITY_BYTES_MAX)?;
        match identity.strip_prefix(COMMON_NAME_PREFIX) {
            Some(name) if !name.is_empty() => Ok(()),
            _ => check_alternative_name(identity),
        }
    })
}

fn check_alternative_name(identity: &str) -> Result<(), Refusal> {
    let is_dns = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_');
    let is_uri = identity.contains(':') && identity.bytes().all(|byte| byte.is_ascii_graphic());
    if is_uri || identity.bytes().all(is_dns) {
        return Ok(());
    }
    Err(invalid(format!(
        "identity {identity:?} must be a URI, or a DNS name in lower case without a wildcard"
    )))
}

pub(super) fn next_id(buffer: &mut WriteBuffer<'_>) -> u64 {
    buffer.counters.auth_id += 1;
    buffer.counters.auth_id
}

pub(super) fn find(buffer: &WriteBuffer<'_>, name: &str) -> Result<UserRow, Error> {
    Ok(UserRow::named(buffer, name)?.ok_or_else(|| not_found("user", name))?)
}

pub(super) fn new_user(buffer: &mut WriteBuffer<'_>, name: &str) -> UserRow {
    UserRow { id: next_id(buffer), name: name.to_owned(), ..UserRow::default() }
}

fn add_parts(buffer: &mut WriteBuffer<'_>, user: &mut UserRow, roles: &[String], names: &[String]) {
    user.roles.extend_from_slice(roles);
    user.roles.sort();
    user.roles.dedup();
    for name in names {
        if !user.credentials.iter().any(|known| known.secret.is_none() && known.text == *name) {
            let id = next_id(buffer);
            user.credentials.push(CredentialRow { id, text: name.clone(), ..Default::default() });
        }
    }
}

/// Adds a token, and removes those that have expired.
pub(super) fn add_token(
    buffer: &mut WriteBuffer<'_>,
    user: &mut UserRow,
    secret: Option<&Secret>,
    ttl: Duration,
    label: &str,
) -> Option<Token> {
    user.credentials.retain(|credential| credential.is_valid(buffer.now));
    let token = CredentialRow {
        id: next_id(buffer),
        secret: Some(secret.expect(CHECKED).clone()),
        text: label.to_owned(),
        expires_ms: buffer.now.after(ttl).as_millis(),
    };
    let shown = token.token(buffer.head.time_offset);
    user.credentials.push(token);
    shown
}

/// Replaces a user; `None` is a missing one.
pub(super) fn store(
    buffer: &mut WriteBuffer<'_>,
    old: Option<&UserRow>,
    new: Option<&UserRow>,
) -> Result<(), Error> {
    let can_administer = |user: &UserRow| is_administrator(buffer, user);
    let loses_administrator = old.is_some_and(can_administer) && !new.is_some_and(can_administer);
    if let Some(old) = old {
        old.roles.iter().for_each(|role| buffer.delete(members_key(role).u64(old.id)));
        old.credentials.iter().for_each(|credential| buffer.delete(credential.key()));
        buffer.delete(user_name_key(&old.name));
        buffer.delete(user_key(old.id));
        buffer.counters.users -= 1;
    }
    if let Some(new) = new {
        insert(buffer, new)?;
    }
    if loses_administrator && buffer.head.auth.version != 0 && !has_administrator(buffer)? {
        plant!(LastAdministratorRemoved => return Ok(()));
        let message = "no user with the role \"admin\" and a valid credential would remain: give \
                       one a token first";
        return Err(refusal(Reason::LastAdministrator, message).into());
    }
    Ok(())
}

fn insert(buffer: &mut WriteBuffer<'_>, user: &UserRow) -> Result<(), Error> {
    let tokens = user.credentials.iter().filter(|credential| credential.secret.is_some()).count();
    check_count("the user's list of roles", user.roles.len(), USER_ROLES_MAX)?;
    check_count("the user's list of tokens", tokens, TOKENS_MAX)?;
    let identities = user.credentials.len() - tokens;
    check_count("the user's list of identities", identities, IDENTITIES_MAX)?;
    for role in &user.roles {
        if load_role(buffer, role)?.is_none() {
            return Err(not_found("role", role).into());
        }
        buffer.put(members_key(role).u64(user.id), Bytes::new());
    }
    for credential in &user.credentials {
        if buffer.get(&credential.key())?.is_some() {
            let message = match credential.secret {
                Some(_) => "this token is in use: generate a new one".to_owned(),
                None => format!(
                    "identity {:?} belongs to another user: remove it there",
                    credential.text
                ),
            };
            return Err(refusal(Reason::AuthObjectExists, message).into());
        }
        buffer.save(credential.key(), &Actor { user_id: user.id, credential_id: credential.id });
    }
    buffer.put_copy(user_name_key(&user.name), &user.id.to_be_bytes());
    buffer.save(user_key(user.id), user);
    buffer.counters.users += 1;
    Ok(())
}

fn is_administrator(buffer: &WriteBuffer<'_>, user: &UserRow) -> bool {
    user.roles.iter().any(|role| role == ADMIN)
        && (user.password.is_some()
            || user.credentials.iter().any(|credential| credential.is_valid(buffer.now)))
}

fn has_administrator(buffer: &WriteBuffer<'_>) -> Result<bool, StoreError> {
    for row in buffer.scan_prefix(members_key(ADMIN)) {
        let user = UserRow::load(buffer, last_number(&row?.0)?)?;
        if user.is_some_and(|user| is_administrator(buffer, &user)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Bounds the work of [`has_administrator`].
fn admit_roles(buffer: &WriteBuffer<'_>, roles: &[String]) -> Result<(), Refusal> {
    if !roles.iter().any(|role| role == ADMIN) {
        return Ok(());
    }
    let count = buffer.scan_prefix(members_key(ADMIN)).count();
    check_count("the list of users with the role \"admin\"", count, ADMINISTRATORS_MAX)
}

impl Command for CreateUserRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::adding(self.name.as_bytes(), Retry::ByClient(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require_in_any_mode(Requirement::User(&self.name), require);
        require_roles(&self.roles, &self.identities, require);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new(
            "CreateUser",
            &self.name,
            changes_detail(&[&self.roles, &self.identities], &[]),
        )]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_name("user", &self.name)?;
        if [ANONYMOUS, NODE].contains(&&*self.name) {
            return Err(invalid(format!("user {:?} is reserved: choose another name", self.name)));
        }
        check_parts(&self.roles, &self.identities)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        if UserRow::named(buffer, &self.name)?.is_some() {
            return Err(already_exists("user", &self.name).into());
        }
        let shares = buffer.config.shares;
        let users_max = buffer.config.users_max;
        let is_scarce = buffer.counters.users as usize >= users_max / 2;
        plant!(UsersWithoutShare => let is_scarce = false);
        let limit = if is_scarce { shares.users_guaranteed } else { shares.users };
        admit_to_namespace(buffer, &self.name, "users", limit, user_name_key)?;
        let mut user = new_user(buffer, &self.name);
        add_parts(buffer, &mut user, &self.roles, &self.identities);
        store(buffer, None, Some(&user))?;
        check_count("the list of users", buffer.counters.users as usize, users_max)?;
        admit_roles(buffer, &self.roles)?;
        let user = Some(user.describe(buffer.head.time_offset));
        finish_change(buffer, CreateUserResponse { user })
    }
}

impl Command for UpdateUserRequest {
    fn policy(&self) -> Policy<'_> {
        let adds = !self.add_roles.is_empty() || !self.add_identities.is_empty();
        Policy {
            subject: self.name.as_bytes(),
            retry: Retry::ByClient(&self.request_id),
            disk: Disk::UsesReserve,
            rate: if adds { Rate::Counted } else { Rate::Freeing },
            quota: QuotaCheck::Enforced,
            precheck: Precheck::None,
            streams: &[],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require_in_any_mode(Requirement::User(&self.name), require);
        require_roles(&self.add_roles, &self.add_identities, require);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        let added = [&self.add_roles, &self.add_identities];
        let password = Vec::from_iter(self.remove_password.then(|| PASSWORD.to_owned()));
        let removed = [&self.remove_roles, &self.remove_identities, &password];
        vec![Record::new("UpdateUser", &self.name, changes_detail(&added, &removed))]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_name("user", &self.name)?;
        check_parts(&self.add_roles, &self.add_identities)?;
        check_parts(&self.remove_roles, &self.remove_identities)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let old = find(buffer, &self.name)?;
        let has = old.describe(Duration::ZERO);
        let role = self.remove_roles.iter().find(|role| !has.roles.contains(role));
        let identity = self.remove_identities.iter().find(|name| !has.identities.contains(name));
        if let Some((what, name)) =
            role.map(|name| ("role", name)).or(identity.map(|name| ("identity", name)))
        {
            let message = format!("user {:?} has no {what} {name:?}", self.name);
            return Err(refusal(Reason::AuthObjectNotFound, message)
                .with("user", &self.name)
                .into());
        }
        let mut user = old.clone();
        user.roles.retain(|role| !self.remove_roles.contains(role));
        user.credentials.retain(|credential| {
            credential.secret.is_some() || !self.remove_identities.contains(&credential.text)
        });
        if self.remove_password {
            user.password = None;
        }
        add_parts(buffer, &mut user, &self.add_roles, &self.add_identities);
        store(buffer, Some(&old), Some(&user))?;
        admit_roles(buffer, &self.add_roles)?;
        let user = Some(user.describe(buffer.head.time_offset));
        finish_change(buffer, UpdateUserResponse { user })
    }
}

impl Command for DeleteUserRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::freeing(self.name.as_bytes(), Retry::ByClient(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require_in_any_mode(Requirement::User(&self.name), require);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("DeleteUser", &self.name, "")]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_name("user", &self.name)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let user = find(buffer, &self.name)?;
        store(buffer, Some(&user), None)?;
        super::bindings::delete_of_user(buffer, &self.name)?;
        finish_change(buffer, DeleteUserResponse {})
    }
}

impl Command for CreateTokenRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            subject: self.user.as_bytes(),
            retry: Retry::ByClient(&self.request_id),
            // An administrator must be able to replace a token while it frees a disk.
            disk: Disk::UsesReserve,
            rate: Rate::Counted,
            quota: QuotaCheck::ChecksItself,
            precheck: Precheck::None,
            streams: &[],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require_in_any_mode(Requirement::User(&self.user), require);
    }

    fn audit(&self, _: &WriteBuffer<'_>, response: &Answer) -> Vec<Record> {
        vec![Record::new("CreateToken", &self.user, token_detail(response))]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_name("user", &self.user)?;
        check_secret(self.secret.as_ref())?;
        check_size("`label`", self.label.len(), LABEL_BYTES_MAX)?;
        read_ttl(self.ttl.as_ref()).map(drop)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let old = find(buffer, &self.user)?;
        let mut user = old.clone();
        let ttl = read_ttl(self.ttl.as_ref()).expect(CHECKED);
        let token = add_token(buffer, &mut user, self.secret.as_ref(), ttl, &self.label);
        store(buffer, Some(&old), Some(&user))?;
        // A user can always replace its only token, which is a renewal.
        if user.credentials.iter().filter(|credential| credential.secret.is_some()).count() > 2 {
            usage::enforce(buffer)?;
        }
        finish_change(buffer, CreateTokenResponse { token })
    }
}

impl Command for RevokeTokenRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::freeing(self.user.as_bytes(), Retry::ByClient(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require_in_any_mode(Requirement::User(&self.user), require);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("RevokeToken", &self.user, format_args!("token {}", self.token_id))]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_name("user", &self.user)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let name = &self.user;
        let id = self.token_id;
        let old = find(buffer, name)?;
        let mut user = old.clone();
        user.credentials.retain(|credential| credential.secret.is_none() || credential.id != id);
        if user == old {
            let message =
                format!("user {name:?} has no token {id}: `quorate token list` shows them");
            return Err(refusal(Reason::AuthObjectNotFound, message).with("user", name).into());
        }
        store(buffer, Some(&old), Some(&user))?;
        finish_change(buffer, RevokeTokenResponse {})
    }
}
