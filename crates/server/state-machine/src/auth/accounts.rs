//! The changes of users, roles and the mode that etcd's API makes (decision 64).
//!
//! Each is a native change, with that one's requirements and audit event. Scripts for etcd create users
//! first and enable permissions last, so a cluster without an administrator accepts these changes from
//! any caller. They identify no one until the version of the permissions leaves 0.

use crate::{
    auth::{
        admin::{check_count, finish_change, not_found},
        setup::{early_users, provide_admin_role},
        users::{PASSWORD, find, next_id, store},
    },
    core::{
        CHECKED, Command, Error, Policy, Rate, Record, Require, Requirement, Retry, WriteBuffer,
        audit::list,
        done, invalid,
        rows::tables::last_number,
        tenant::rows::{ADMIN, PasswordRow, UserRow, common_names_id, load_role, members_key},
    },
    event,
};
use quorate_proto::{
    auth::v1::{Kind, Mode, UpdateRoleRequest, UpdateUserRequest},
    command::v1::{
        ChangeAccount, Done, Origin, Outcome, Reason, Refusal, change_account::Change,
        outcome::Result as Answer,
    },
    refusal,
};

/// The maximum number of users before the first administrator.
const EARLY_USERS_MAX: usize = 1_000;
/// From how many users the deletion of a role takes it.
const MEMBERS_REMOVED_MAX: usize = 1_000;
/// The longest salt and signing key of a password, in bytes.
const RANDOM_BYTES_MAX: usize = 64;

/// The user that becomes the first administrator.
const ROOT: &str = "root";

fn native(change: &Change) -> &dyn Command {
    match change {
        Change::CreateUser(request) => request,
        Change::UpdateUser(request) => request,
        Change::DeleteUser(request) => request,
        Change::CreateRole(request) => request,
        Change::UpdateRole(request) => request,
        Change::DeleteRole(request) => request,
        Change::SetMode(request) => request,
    }
}

/// The user that may get a password.
fn user_of(change: &Change) -> Option<&str> {
    match change {
        Change::CreateUser(request) => Some(&request.name),
        Change::UpdateUser(request) => Some(&request.name),
        _ => None,
    }
}

impl Command for ChangeAccount {
    fn policy(&self) -> Policy<'_> {
        let native = self.change.as_ref().map(native);
        let native = native.map_or_else(Policy::housekeeping, Command::policy);
        Policy {
            subject: native.subject,
            retry: Retry::ByNode(&self.request_id),
            disk: native.disk,
            rate: if self.password.is_some() { Rate::Counted } else { native.rate },
            quota: native.quota,
            precheck: native.precheck,
            // Its grants are on keys, and its outcome is empty.
            streams: &[],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::UnlessOpen);
        if let Some(change) = &self.change {
            native(change).grants(require);
        }
    }

    fn audit(&self, buffer: &WriteBuffer<'_>, response: &Answer) -> Vec<Record> {
        let mut records = native(self.change.as_ref().expect(CHECKED)).audit(buffer, response);
        if let Some(Record { detail, .. }) = records.first_mut()
            && self.password.is_some()
        {
            let separator = if detail.is_empty() { "" } else { ", " };
            *detail = format!("{detail}{separator}+{PASSWORD}");
        }
        records
    }

    fn check(&self) -> Result<(), Refusal> {
        let change = self.change.as_ref().ok_or_else(|| invalid("`change` is missing"))?;
        native(change).check()?;
        let is_of_etcd = match change {
            Change::CreateUser(request) => request.identities.is_empty(),
            Change::UpdateUser(request) => {
                request.add_identities.is_empty() && request.remove_identities.is_empty()
            }
            Change::CreateRole(request) => request.grants.is_empty(),
            Change::UpdateRole(request) => {
                let mut grants = request.add_grants.iter().chain(&request.remove_grants);
                grants.all(|grant| grant.kind() == Kind::Key)
            }
            Change::SetMode(request) => request.common_names.is_none(),
            Change::DeleteUser(_) | Change::DeleteRole(_) => true,
        };
        if !is_of_etcd {
            return Err(invalid("etcd's calls change no identities, and only grants on keys"));
        }
        let is_valid = self.password.as_ref().is_none_or(|hash| {
            user_of(change).is_some()
                && hash.sha256.len() == 32
                && hash.salt.len().max(hash.signing_key.len()) <= RANDOM_BYTES_MAX
        });
        if is_valid {
            Ok(())
        } else {
            Err(invalid("`password` must be the hash of a user's password"))
        }
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, call: &Origin) -> Result<Option<Outcome>, Error> {
        let change = self.change.as_ref().expect(CHECKED);
        let is_early = buffer.head.auth.version == 0;
        if is_early && let Change::SetMode(request) = change {
            return if request.mode() == Mode::Enforce { enable(buffer) } else { done(Done {}) };
        }
        apply_native(buffer, change, call)?;
        if let Some((name, hash)) = user_of(change).zip(self.password.clone()) {
            let old = find(buffer, name)?;
            let password = Some(PasswordRow { id: next_id(buffer), hash });
            store(buffer, Some(&old), Some(&UserRow { password, ..old.clone() }))?;
        }
        if !is_early {
            return finish_change(buffer, Done {});
        }
        // The native change has raised the version, but it must stay 0 until there is an
        // administrator.
        buffer.head.auth.version = 0;
        let users = buffer.counters.users as usize;
        check_count("the list of users before `auth enable`", users, EARLY_USERS_MAX)?;
        done(Done {})
    }
}

/// Applies the native form, with what etcd does differently.
fn apply_native(buffer: &mut WriteBuffer<'_>, change: &Change, call: &Origin) -> Result<(), Error> {
    match change {
        Change::CreateRole(request) if request.name == ADMIN => return provide_admin_role(buffer),
        Change::UpdateRole(request) => {
            return exact(buffer, request)?.apply(buffer, call).map(drop);
        }
        Change::UpdateUser(request) => prepare_roles(buffer, request)?,
        Change::DeleteRole(request) => remove_members(buffer, &request.name)?,
        _ => {}
    }
    native(change).apply(buffer, call).map(drop)
}

/// The request without the removals of grants that the role lacks.
fn exact(
    buffer: &WriteBuffer<'_>,
    request: &UpdateRoleRequest,
) -> Result<UpdateRoleRequest, Error> {
    let name = &request.name;
    let role = load_role(buffer, name)?.ok_or_else(|| not_found("role", name))?;
    let mut exact = request.clone();
    exact.remove_grants.retain(|grant| role.grants.contains(grant));
    if exact.remove_grants.is_empty() && exact.add_grants.is_empty() {
        return Err(missing("no_grant", format!("role {name:?} has no such grant")));
    }
    Ok(exact)
}

fn prepare_roles(buffer: &mut WriteBuffer<'_>, request: &UpdateUserRequest) -> Result<(), Error> {
    let user = find(buffer, &request.name)?;
    if let Some(role) = request.remove_roles.iter().find(|role| !user.roles.contains(role)) {
        return Err(missing("no_membership", format!("user {:?} has no role {role:?}", user.name)));
    }
    if request.add_roles.iter().any(|role| role == ADMIN) {
        provide_admin_role(buffer)?;
    }
    Ok(())
}

/// Takes a role from its users, if the caller manages all users. The deletion fails while any is left.
fn remove_members(buffer: &mut WriteBuffer<'_>, role: &str) -> Result<(), Error> {
    let is_initialized = buffer.head.auth.version != 0;
    if is_initialized && buffer.rights.as_ref().is_some_and(|rights| !rights.is_administrator()) {
        return Ok(());
    }
    let members = buffer.scan_prefix(members_key(role)).take(MEMBERS_REMOVED_MAX);
    for id in members.map(|row| last_number(&row?.0)).collect::<Result<Vec<_>, _>>()? {
        let Some(old) = UserRow::load(buffer, id)? else { continue };
        let mut user = old.clone();
        user.roles.retain(|own| own != role);
        store(buffer, Some(&old), Some(&user))?;
    }
    Ok(())
}

/// Makes the user `root` the first administrator, and enforces permissions.
fn enable(buffer: &mut WriteBuffer<'_>) -> Result<Option<Outcome>, Error> {
    let users = early_users(buffer)?;
    let Some(root) = users.iter().find(|user| user.name == ROOT) else {
        return Err(missing("no_root", "there is no user \"root\": add it first"));
    };
    if !root.roles.iter().any(|role| role == ADMIN) {
        return Err(missing("no_root_role", "user \"root\" is no administrator: grant the role"));
    }
    let has_common_names = common_names_id(buffer)?.is_some();
    if root.password.is_none() && !has_common_names {
        let message = "user \"root\" has no password, so no one could log in: run `etcdctl user \
                       passwd root` or `quorate auth common-names on` first";
        return Err(invalid(message).into());
    }
    buffer.head.auth.mode = Mode::Enforce;
    let outcome = finish_change(buffer, Done {});
    // The audit log begins here, so it has no events of these users.
    let switch = if has_common_names { ", common names on" } else { "" };
    let detail = format!("users {}{switch}", list(users.iter().map(|user| &user.name)));
    event::audit::append(buffer, Record::new("InitAuth", ROOT, detail))?;
    outcome
}

/// A refusal that etcd distinguishes from that of a missing user or role.
fn missing(rule: &str, message: impl Into<String>) -> Error {
    refusal(Reason::AuthObjectNotFound, message).with("rule", rule).into()
}
