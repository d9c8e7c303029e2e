//! Turns permissions on, sets their mode, and recovers the administrator.

use bytes::Bytes;

use crate::{
    auth::{
        admin::{finish_change, require_in_any_mode},
        roles,
        users::{TOKENS_MAX, add_token, check_secret, new_user, next_id, read_ttl, store},
    },
    core::{
        CHECKED, Command, Error, Key, NO_STREAMS, Policy, Record, Require, Requirement, Retry,
        Table, WriteBuffer, decode, done, invalid,
        rows::{tables::last_number, write_buffer::load},
        tenant::rows::{
            ADMIN, UserRow, common_names_id, common_names_key, load_role, members_key,
            recovered_key, token_key,
        },
    },
};
use quorate_proto::{
    auth::v1::{
        Access, Grant, InitRequest, InitResponse, Kind, Mode, Secret, SetModeRequest,
        SetModeResponse, Token,
    },
    command::v1::{
        Actor, Done, Origin, Outcome, Reason, RecoverAdmin, Refusal, outcome::Result as Answer,
    },
    refusal,
};
use quorate_store::StoreError;
use quorate_types::Duration;

const RECOVERY_TTL: Duration = Duration::from_secs(86_400);

/// Creates the role `admin` if it is missing.
pub(super) fn provide_admin_role(buffer: &mut WriteBuffer<'_>) -> Result<(), Error> {
    if load_role(buffer, ADMIN)?.is_none() {
        roles::create(buffer, ADMIN, &[Grant::on_prefix(Access::Admin, Kind::Cluster, "")])?;
    }
    Ok(())
}

/// The users that etcd's calls have created before the first administrator.
pub(super) fn early_users(buffer: &WriteBuffer<'_>) -> Result<Vec<UserRow>, StoreError> {
    if buffer.head.auth.version != 0 || buffer.counters.users == 0 {
        return Ok(Vec::new());
    }
    buffer.scan_prefix(Key::of(Table::User)).map(|row| decode(row?.1)).collect()
}

/// Creates what an administrator needs, and voids what was prepared before the first one.
fn prepare_administration(buffer: &mut WriteBuffer<'_>) -> Result<(), Error> {
    // Any caller may have chosen these passwords and roles, and turned common names on.
    for user in early_users(buffer)? {
        let stripped = UserRow { password: None, roles: Vec::new(), ..user.clone() };
        store(buffer, Some(&user), Some(&stripped))?;
    }
    if buffer.head.auth.version == 0 && common_names_id(buffer)?.is_some() {
        buffer.delete(common_names_key());
    }
    // etcd's calls may have created the role before the first administrator.
    if buffer.head.auth.version == 0 || load_role(buffer, ADMIN)?.is_none() {
        provide_admin_role(buffer)?;
        buffer.head.auth.mode = Mode::Off;
    }
    Ok(())
}

/// The user that gets the token of a recovery. No existing user and no usual common
/// name gains a right by it: in etcd, `admin` is an ordinary name (decision 64).
fn recovered_user(buffer: &WriteBuffer<'_>) -> Result<String, StoreError> {
    let admin = UserRow::named(buffer, ADMIN)?;
    if admin.as_ref().is_some_and(has_admin_role) {
        return Ok(ADMIN.to_owned());
    }
    if let Some(row) = buffer.scan_prefix(members_key(ADMIN)).next()
        && let Some(oldest) = UserRow::load(buffer, last_number(&row?.0)?)?
    {
        return Ok(oldest.name);
    }
    if admin.is_none() && common_names_id(buffer)?.is_none() {
        return Ok(ADMIN.to_owned());
    }
    let mut number = buffer.entry_number();
    loop {
        let name = format!("recovery-{number}");
        if UserRow::named(buffer, &name)?.is_none() {
            return Ok(name);
        }
        number += 1;
    }
}

fn has_admin_role(user: &UserRow) -> bool {
    user.roles.iter().any(|role| role == ADMIN)
}

/// The user of a token that is stored.
fn user_of(buffer: &WriteBuffer<'_>, secret: &Secret) -> Result<Option<UserRow>, StoreError> {
    let actor: Option<Actor> = load(buffer, &token_key(&secret.sha256))?;
    actor.map_or(Ok(None), |actor| UserRow::load(buffer, actor.user_id))
}

/// Gives a user the role `admin` and a token, and creates it if it is missing.
fn admit_administrator(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    secret: Option<&Secret>,
    ttl: Duration,
    label: &str,
) -> Result<Option<Token>, Error> {
    let old = UserRow::named(buffer, name)?;
    let mut user = old.clone().unwrap_or_else(|| new_user(buffer, name));
    // The limits of the user must not block a recovery of access.
    if name == ADMIN || !has_admin_role(&user) {
        user.roles = vec![ADMIN.to_owned()];
    }
    let tokens = user.credentials.iter().filter(|credential| credential.secret.is_some()).count();
    let oldest = user.credentials.iter().position(|credential| credential.secret.is_some());
    if let Some(oldest) = oldest
        && tokens == TOKENS_MAX
    {
        user.credentials.remove(oldest);
    }
    let token = add_token(buffer, &mut user, secret, ttl, label);
    store(buffer, old.as_ref(), Some(&user))?;
    Ok(token)
}

/// The token of the user `admin` with this secret, which shows that a command is a retry.
fn known_token(
    buffer: &WriteBuffer<'_>,
    secret: Option<&Secret>,
) -> Result<Option<Token>, StoreError> {
    let hash = |secret: Option<&Secret>| secret.map(|secret| secret.sha256.clone());
    let credentials = UserRow::named(buffer, ADMIN)?.unwrap_or_default().credentials;
    let known = credentials.iter().find(|known| hash(known.secret.as_ref()) == hash(secret));
    Ok(known.and_then(|known| known.token(buffer.head.time_offset)))
}

impl Command for InitRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::adding(&[], Retry::WithoutId, NO_STREAMS)
    }

    fn grants<'a>(&'a self, _: Require<'_, 'a>) {
        // The command refuses to run twice.
    }

    fn audit(&self, buffer: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        // The command has no request id, so a retry runs again. It changes nothing then.
        if buffer.head.auth.version != buffer.entry_number() {
            return Vec::new();
        }
        vec![Record::new("InitAuth", "admin", format_args!("mode {}", self.mode().word()))]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_secret(self.secret.as_ref())?;
        read_ttl(self.ttl.as_ref()).map(drop)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        if let Some(token) = known_token(buffer, self.secret.as_ref())? {
            return done(InitResponse { token: Some(token) });
        }
        if buffer.head.auth.version != 0 {
            let message = "this cluster has an administrator; if its token is lost, run `quorate \
                           auth recover` on a node";
            return Err(refusal(Reason::AuthObjectExists, message).into());
        }
        if buffer.rights.is_some() && buffer.counters.users > 0 {
            let message = "etcd's calls have created users in this cluster: finish with `etcdctl auth \
                           enable`, or delete them with `etcdctl user delete`";
            return Err(refusal(Reason::AuthObjectExists, message).into());
        }
        let ttl = read_ttl(self.ttl.as_ref()).expect(CHECKED);
        prepare_administration(buffer)?;
        let token = admit_administrator(buffer, ADMIN, self.secret.as_ref(), ttl, "init")?;
        // An unspecified mode is `Off`.
        buffer.head.auth.mode = self.mode().max(Mode::Off);
        finish_change(buffer, InitResponse { token })
    }
}

impl Command for RecoverAdmin {
    fn policy(&self) -> Policy<'_> {
        Policy::housekeeping()
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::Node);
    }

    fn audit(&self, buffer: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        // The command has no request id, so a retry runs again. It changes nothing then.
        if buffer.head.auth.version != buffer.entry_number() {
            return Vec::new();
        }
        // A failed read is not lost: it fails the whole entry (`machine/watched.rs`).
        let user = user_of(buffer, self.secret.as_ref().expect(CHECKED)).ok().flatten();
        vec![Record::new("RecoverAdmin", user.as_ref().map_or(ADMIN, |user| &user.name), "")]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_secret(self.secret.as_ref())
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        // A node that crashes before it deletes its file proposes it again, maybe after a revocation.
        let used = recovered_key(&self.secret.as_ref().expect(CHECKED).sha256);
        if buffer.get(&used)?.is_some() {
            return done(Done {});
        }
        buffer.put(used, Bytes::new());
        prepare_administration(buffer)?;
        let name = recovered_user(buffer)?;
        admit_administrator(buffer, &name, self.secret.as_ref(), RECOVERY_TTL, "recovery")?;
        finish_change(buffer, Done {})
    }
}

impl Command for SetModeRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::control(&[], Retry::ByClient(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        // Clients with certificates need the switch from the moment of etcd's `auth enable`.
        if self.mode() == Mode::Unspecified {
            require(Requirement::UnlessOpen);
        }
        require_in_any_mode(Requirement::ADMINISTRATOR, require);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        let mode = Some(self.mode()).filter(|mode| *mode != Mode::Unspecified);
        let mode = mode.map(|mode| Record::new("SetAuthMode", mode.word(), ""));
        let switch = self.common_names.map(|is_on| if is_on { "on" } else { "off" });
        mode.into_iter().chain(switch.map(|word| Record::new("SetCommonNames", word, ""))).collect()
    }

    fn check(&self) -> Result<(), Refusal> {
        if self.mode() == Mode::Unspecified && self.common_names.is_none() {
            return Err(invalid("`mode` must be off, observe or enforce"));
        }
        Ok(())
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let previous = buffer.head.auth.mode;
        if self.mode() != Mode::Unspecified {
            buffer.head.auth.mode = self.mode();
        }
        match self.common_names {
            Some(true) if common_names_id(buffer)?.is_none() => {
                let credential_id = next_id(buffer);
                buffer.save(common_names_key(), &Actor { user_id: 0, credential_id });
            }
            Some(false) => buffer.delete(common_names_key()),
            Some(true) | None => {}
        }
        let response = SetModeResponse { previous: previous.into() };
        if buffer.head.auth.version == 0 && self.mode() == Mode::Unspecified {
            return done(response);
        }
        finish_change(buffer, response)
    }
}
