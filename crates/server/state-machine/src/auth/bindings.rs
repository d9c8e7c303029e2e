//! The commands on bindings. A name in tokens is in no namespace, so only an administrator binds it.
//!
//! A binding names its user or its roles. They exist: a user's deletion deletes its bindings, and a
//! role that is bound cannot be deleted. So a later user or role of that name inherits nothing.

use crate::{
    auth::admin::{
        check_count, check_issuer, check_name, finish_change, not_found, require_in_any_mode,
    },
    core::{
        CHECKED, Command, Disk, Error, Key, NO_STREAMS, Policy, Precheck, QuotaCheck, Rate, Record,
        Require, Requirement, Retry, Table, WriteBuffer, decode, invalid,
        limits::check_text,
        miscounted,
        tenant::{
            rows::{UserRow, load_role},
            subject::{IssuerRow, binding_key, bindings_key, is_whole_prefix},
        },
    },
};
use quorate_proto::{
    auth::v1::{
        Binding, DeleteBindingRequest, DeleteBindingResponse, Match, SetBindingRequest,
        SetBindingResponse,
    },
    command::v1::{Origin, Outcome, Reason, Refusal, outcome::Result as Answer},
    refusal,
};
use quorate_store::StoreError;
use quorate_types::plant;

/// How many users and roles the bindings of an issuer name in all, and how many bindings a user has.
/// They bound the work of a deletion.
const ISSUER_USES_MAX: usize = 5_000;
const USER_BINDINGS_MAX: usize = 256;
/// The maximum number of roles of a binding.
const ROLES_MAX: usize = 32;
/// The longest subject, prefix or group, in bytes.
const NAME_BYTES_MAX: usize = 512;

/// The prefix of the rows that lead from a role to its bindings.
fn role_uses(role: &str) -> Key {
    Key::of(Table::BindingUse).u8(0).name(role.as_bytes())
}

fn user_uses(user: &str) -> Key {
    Key::of(Table::BindingUse).u8(1).name(user.as_bytes())
}

fn key(binding: &Binding) -> Key {
    binding_key(&binding.issuer, binding.r#match(), &binding.name)
}

fn uses(binding: &Binding) -> impl Iterator<Item = Key> {
    let user = (!binding.user.is_empty()).then(|| user_uses(&binding.user));
    let roles = binding.roles.iter().map(|role| role_uses(role));
    user.into_iter().chain(roles).map(|prefix| prefix.raw(&key(binding)))
}

fn delete(buffer: &mut WriteBuffer<'_>, binding: &Binding) {
    uses(binding).for_each(|row| buffer.delete(row));
    buffer.delete(key(binding));
}

fn of_issuer(buffer: &WriteBuffer<'_>, issuer: &str) -> Result<Vec<Binding>, StoreError> {
    buffer.scan_prefix(bindings_key(issuer)).map(|row| decode(row?.1)).collect()
}

pub(super) fn delete_of_issuer(
    buffer: &mut WriteBuffer<'_>,
    issuer: &str,
) -> Result<(), StoreError> {
    of_issuer(buffer, issuer)?.iter().for_each(|binding| delete(buffer, binding));
    Ok(())
}

pub(super) fn delete_of_user(buffer: &mut WriteBuffer<'_>, user: &str) -> Result<(), StoreError> {
    plant!(BindingOutlivesUser => return Ok(()));
    let start = user_uses(user).len();
    for (row, _) in buffer.scan_prefix(user_uses(user)).collect::<Result<Vec<_>, _>>()? {
        let binding = buffer.load(&row[start..])?.ok_or_else(|| miscounted("bindings"))?;
        delete(buffer, &binding);
    }
    Ok(())
}

/// Refuses the deletion of a role that a binding gives.
pub(super) fn check_unbound(buffer: &WriteBuffer<'_>, role: &str) -> Result<(), Error> {
    if buffer.scan_prefix(role_uses(role)).next().transpose()?.is_none() {
        return Ok(());
    }
    let message = format!(
        "a binding gives role {role:?}: an administrator removes it with `quorate issuer unbind`"
    );
    Err(refusal(Reason::AuthObjectInUse, message).with("role", role).into())
}

fn check_match(issuer: &str, kind: Match, name: &str) -> Result<(), Refusal> {
    check_issuer(issuer)?;
    // The empty prefix matches all subjects.
    let bytes_min = usize::from(kind != Match::SubjectPrefix);
    check_text("name", name, bytes_min, NAME_BYTES_MAX)?;
    match kind {
        Match::Unspecified => Err(invalid("`match` must be a subject, a prefix or a group")),
        Match::SubjectPrefix if !is_whole_prefix(name) => Err(invalid(format!(
            "the prefix {name:?} would also match longer names: end it with a separator such as `:`"
        ))),
        _ => Ok(()),
    }
}

fn describe_match(kind: Match, name: &str) -> String {
    match kind {
        Match::Group => format!("group {name:?}"),
        Match::SubjectPrefix => format!("subject prefix {name:?}"),
        Match::Subject | Match::Unspecified => format!("subject {name:?}"),
    }
}

impl Command for SetBindingRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            subject: self.binding.as_ref().map_or(&[], |binding| binding.issuer.as_bytes()),
            retry: Retry::ByClient(&self.request_id),
            // A new binding may replace one that gave more.
            disk: Disk::UsesReserve,
            rate: Rate::Counted,
            quota: QuotaCheck::Exempt,
            precheck: Precheck::None,
            streams: &[],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require_in_any_mode(Requirement::ADMINISTRATOR, require);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        let binding = self.binding.as_ref().expect(CHECKED);
        let target = match &*binding.user {
            "" => format!("roles {}", binding.roles.join(", ")),
            user => format!("user {user}"),
        };
        let matched = describe_match(binding.r#match(), &binding.name);
        vec![Record::new("SetBinding", &binding.issuer, format_args!("{matched} to {target}"))]
    }

    fn check(&self) -> Result<(), Refusal> {
        let binding = self.binding.as_ref().ok_or_else(|| invalid("`binding` is missing"))?;
        check_match(&binding.issuer, binding.r#match(), &binding.name)?;
        check_count("the list of roles", binding.roles.len(), ROLES_MAX)?;
        match (&*binding.user, &*binding.roles) {
            ("", roles @ [_, ..]) => roles.iter().try_for_each(|role| check_name("role", role)),
            (user, []) if !user.is_empty() => check_name("user", user),
            _ => Err(invalid("a binding needs either a `user` or `roles`")),
        }
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let mut binding = self.binding.clone().expect(CHECKED);
        binding.roles.sort();
        binding.roles.dedup();
        let Binding { issuer, user, roles, .. } = &binding;
        IssuerRow::load(buffer, issuer)?.ok_or_else(|| not_found("issuer", issuer))?;
        if !user.is_empty() {
            UserRow::named(buffer, user)?.ok_or_else(|| not_found("user", user))?;
        }
        for role in roles {
            load_role(buffer, role)?.ok_or_else(|| not_found("role", role))?;
        }
        let old = buffer.load::<Binding>(&key(&binding))?;
        if old.as_ref() != Some(&binding) {
            old.iter().for_each(|old| delete(buffer, old));
            uses(&binding).for_each(|row| buffer.put_copy(row, &[]));
            buffer.save(key(&binding), &binding);
        }
        let count = of_issuer(buffer, issuer)?.iter().map(|bound| bound.roles.len().max(1)).sum();
        check_count(
            "the list of users and roles in the issuer's bindings",
            count,
            ISSUER_USES_MAX,
        )?;
        let count = buffer.scan_prefix(user_uses(user)).count();
        check_count("the user's list of bindings", count, USER_BINDINGS_MAX)?;
        finish_change(buffer, SetBindingResponse { binding: Some(binding) })
    }
}

impl Command for DeleteBindingRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::control(self.issuer.as_bytes(), Retry::ByClient(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require_in_any_mode(Requirement::ADMINISTRATOR, require);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("DeleteBinding", &self.issuer, describe_match(self.r#match(), &self.name))]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_match(&self.issuer, self.r#match(), &self.name)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let issuer = &self.issuer;
        let kind = self.r#match();
        let Some(binding) = buffer.load::<Binding>(&binding_key(issuer, kind, &self.name))? else {
            let matched = describe_match(kind, &self.name);
            let message = format!(
                "issuer {issuer:?} has no binding of the {matched}: `quorate issuer bindings` shows them"
            );
            return Err(refusal(Reason::AuthObjectNotFound, message).with("issuer", issuer).into());
        };
        delete(buffer, &binding);
        finish_change(buffer, DeleteBindingResponse {})
    }
}
