//! The commands on roles.

use prost::Message as _;

use crate::{
    auth::admin::{
        admit_to_namespace, already_exists, changes_detail, check_count, check_name,
        check_namespace, finish_change, not_found, require_grants, require_in_any_mode,
    },
    core::{
        Command, Disk, Error, Mention, NO_STREAMS, Policy, Precheck, QuotaCheck, Rate, Record,
        Require, Requirement, Retry, WriteBuffer,
        access::requirement::cluster,
        invalid,
        limits::check_size,
        miscounted,
        rows::tables::last_number,
        tenant::rows::{ADMIN, UserRow, load_role, members_key, role_key},
    },
};
use quorate_proto::{
    ELECTION_PREFIX, SHARD_PREFIX,
    auth::v1::{
        Access, CreateRoleRequest, CreateRoleResponse, DeleteRoleRequest, DeleteRoleResponse,
        Grant, Kind, Role, UpdateRoleRequest, UpdateRoleResponse,
    },
    command::v1::{Origin, Outcome, Reason, Refusal, outcome::Result as Answer},
    refusal,
};

/// The maximum number of roles of a cluster, and of a namespace.
const ROLES_MAX: usize = 100_000;
const NAMESPACE_ROLES_MAX: usize = 100;
/// The maximum number of grants of a role.
const GRANTS_MAX: usize = 256;
/// The largest encoded size of a role, in bytes.
const ROLE_BYTES_MAX: usize = 16 << 10;
/// The longest name in a grant, in bytes.
const GRANT_NAME_BYTES_MAX: usize = 1_024;

/// Checks that a grant or a `Can` request names an access, a kind and names.
pub(super) fn check_wanted(grant: &Grant) -> Result<(), Refusal> {
    if grant.kind() == Kind::Unspecified || grant.access() == Access::Unspecified {
        return Err(invalid("a grant needs a `kind` and an `access`"));
    }
    if grant.name.is_empty() && !grant.prefix {
        return Err(invalid("a grant needs a `name`; the empty prefix covers all names"));
    }
    check_size("the name of a grant", grant.name.len(), GRANT_NAME_BYTES_MAX)
}

/// Also refuses a grant that would never allow anything.
fn check_grant(grant: &Grant) -> Result<(), Refusal> {
    check_wanted(grant)?;
    let name = core::str::from_utf8(&grant.name).ok().filter(|name| !name.contains('\0'));
    let fault = match (grant.kind(), grant.access(), name) {
        (Kind::Key, ..) => return Ok(()),
        (.., None) => "needs a name in UTF-8 without a zero byte",
        (Kind::Lock, _, Some(name)) if name.starts_with(ELECTION_PREFIX) => {
            "names the lock of an election: grant the name of the election instead"
        }
        (Kind::Lock, _, Some(name)) if name.starts_with(SHARD_PREFIX) => {
            "names the lock of a shard: grant `shards` with the name of its set instead"
        }
        (Kind::Cluster, _, Some("")) => return Ok(()),
        (Kind::Cluster, Access::Admin, Some(name)) => match name.strip_suffix('/') {
            Some(namespace) if grant.prefix => return check_namespace(namespace),
            _ => "needs the empty prefix, or that of a namespace",
        },
        (Kind::Cluster, Access::Read, Some(name)) if name != cluster::STATUS => {
            "must name `status`"
        }
        (Kind::Cluster, Access::Write, Some(name))
            if ![cluster::COMPACTION, cluster::LEADERSHIP, cluster::PROBES].contains(&name) =>
        {
            "must name `compaction`, `leadership` or `probes`"
        }
        _ => return Ok(()),
    };
    Err(invalid(format!("the grant {grant} {fault}")))
}

fn check_grants(field: &str, grants: &[Grant]) -> Result<(), Refusal> {
    check_count(field, grants.len(), GRANTS_MAX)?;
    grants.iter().try_for_each(check_grant)
}

fn check_changeable(role: &str) -> Result<(), Refusal> {
    check_name("role", role)?;
    if role == ADMIN {
        return Err(invalid("the role \"admin\" is built in and cannot change: create another"));
    }
    Ok(())
}

/// Adds grants to a role, and stores it.
fn save(buffer: &mut WriteBuffer<'_>, role: &mut Role, grants: &[Grant]) -> Result<(), Refusal> {
    role.grants.extend_from_slice(grants);
    role.grants.sort_by_key(|grant| (grant.kind, grant.name.clone(), grant.prefix, grant.access));
    role.grants.dedup();
    check_count("the role's list of grants", role.grants.len(), GRANTS_MAX)?;
    check_size("the role", role.encoded_len(), ROLE_BYTES_MAX)?;
    buffer.save(role_key(&role.name), role);
    Ok(())
}

pub(super) fn create(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    grants: &[Grant],
) -> Result<Role, Error> {
    if load_role(buffer, name)?.is_some() {
        return Err(already_exists("role", name).into());
    }
    admit_to_namespace(buffer, name, "roles", NAMESPACE_ROLES_MAX, role_key)?;
    buffer.counters.roles += 1;
    check_count("the list of roles", buffer.counters.roles as usize, ROLES_MAX)?;
    let mut role = Role { name: name.to_owned(), grants: Vec::new() };
    save(buffer, &mut role, grants)?;
    Ok(role)
}

/// Deletes a role that exists.
pub(super) fn delete(buffer: &mut WriteBuffer<'_>, name: &str) -> Result<(), Error> {
    let member = buffer.scan_prefix(members_key(name)).next().transpose()?;
    if let Some((key, _)) = member {
        let user = UserRow::load(buffer, last_number(&key)?)?.ok_or_else(|| miscounted("users"))?;
        let namespace = name.split_inclusive('/').next().unwrap_or_default();
        let is_visible = user.name.starts_with(namespace)
            || buffer.rights.as_ref().is_none_or(|rights| rights.is_administrator());
        let user = if is_visible { format!("user {:?}", user.name) } else { "a user".to_owned() };
        let message = format!("{user} has role {name:?}: remove it from all users first");
        return Err(refusal(Reason::AuthObjectInUse, message).with("role", name).into());
    }
    super::bindings::check_unbound(buffer, name)?;
    buffer.delete(role_key(name));
    buffer.counters.roles -= 1;
    Ok(())
}

impl Command for CreateRoleRequest {
    fn policy(&self) -> Policy<'_> {
        fn names_stream(answer: &Answer, name: &str) -> bool {
            let Answer::CreateRole(response) = answer else { return false };
            response.role.as_ref().is_some_and(|role| role_names(role, name))
        }
        Policy::adding(
            self.name.as_bytes(),
            Retry::ByClient(&self.request_id),
            &[Mention::AuditGrants("CreateRole"), Mention::Outcome(names_stream)],
        )
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require_in_any_mode(Requirement::Role(&self.name), require);
        require_grants(&self.grants, require);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("CreateRole", &self.name, changes_detail::<Grant>(&[&self.grants], &[]))]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_name("role", &self.name)?;
        check_grants("`grants`", &self.grants)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let role = create(buffer, &self.name, &self.grants)?;
        finish_change(buffer, CreateRoleResponse { role: Some(role) })
    }
}

impl Command for UpdateRoleRequest {
    fn policy(&self) -> Policy<'_> {
        fn names_stream(answer: &Answer, name: &str) -> bool {
            let Answer::UpdateRole(response) = answer else { return false };
            response.role.as_ref().is_some_and(|role| role_names(role, name))
        }
        let only_removes = self.add_grants.is_empty() && !self.remove_grants.is_empty();
        Policy {
            subject: self.name.as_bytes(),
            retry: Retry::ByClient(&self.request_id),
            disk: Disk::UsesReserve,
            rate: if only_removes { Rate::Freeing } else { Rate::Counted },
            quota: QuotaCheck::Enforced,
            precheck: Precheck::None,
            streams: &[Mention::AuditGrants("UpdateRole"), Mention::Outcome(names_stream)],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require_in_any_mode(Requirement::Role(&self.name), require);
        require_grants(&self.add_grants, require);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new(
            "UpdateRole",
            &self.name,
            changes_detail(&[&self.add_grants], &[&self.remove_grants]),
        )]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_changeable(&self.name)?;
        check_grants("`add_grants`", &self.add_grants)?;
        check_grants("`remove_grants`", &self.remove_grants)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let name = &self.name;
        let mut role = load_role(buffer, name)?.ok_or_else(|| not_found("role", name))?;
        if let Some(grant) = self.remove_grants.iter().find(|grant| !role.grants.contains(grant)) {
            let message =
                format!("role {name:?} has no grant {grant}: a removal must match exactly");
            return Err(refusal(Reason::AuthObjectNotFound, message).with("role", name).into());
        }
        role.grants.retain(|grant| !self.remove_grants.contains(grant));
        save(buffer, &mut role, &self.add_grants)?;
        finish_change(buffer, UpdateRoleResponse { role: Some(role) })
    }
}

impl Command for DeleteRoleRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::freeing(self.name.as_bytes(), Retry::ByClient(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require_in_any_mode(Requirement::Role(&self.name), require);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("DeleteRole", &self.name, "")]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_changeable(&self.name)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        if load_role(buffer, &self.name)?.is_none() {
            return Err(not_found("role", &self.name).into());
        }
        delete(buffer, &self.name)?;
        finish_change(buffer, DeleteRoleResponse {})
    }
}

/// Whether a grant of a role has the name.
pub(crate) fn role_names(role: &Role, name: &str) -> bool {
    role.grants.iter().any(|grant| grant.kind() == Kind::Stream && grant.name == name.as_bytes())
}
