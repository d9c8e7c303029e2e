//! The changes of etcd's API: before the first administrator, passwords, and common names.

use super::{create_user, secret, tenants::audit_log};
use crate::testing::{Harness, put};
use quorate_proto::{
    auth::v1::*,
    command::v1::{
        Actor, ChangeAccount, FoundCluster, PasswordHash, Reason, RecoverAdmin,
        change_account::Change, command::Op,
    },
};

fn account(change: Change) -> Op {
    ChangeAccount { change: Some(change), ..Default::default() }.into()
}

fn with_password(change: Change) -> Op {
    let password = Some(PasswordHash { sha256: vec![1; 32].into(), ..Default::default() });
    ChangeAccount { change: Some(change), password, ..Default::default() }.into()
}

pub(super) fn add_user(name: &str) -> Op {
    with_password(Change::CreateUser(CreateUserRequest { name: name.into(), ..Default::default() }))
}

fn update(name: &str, roles: &[&str]) -> Change {
    let add_roles = roles.iter().map(|role| (*role).to_owned()).collect();
    Change::UpdateUser(UpdateUserRequest { name: name.into(), add_roles, ..Default::default() })
}

fn enable() -> Op {
    account(Change::SetMode(SetModeRequest { mode: Mode::Enforce.into(), ..Default::default() }))
}

fn common_names(is_on: bool) -> Op {
    SetModeRequest { common_names: Some(is_on), ..Default::default() }.into()
}

fn login(h: &Harness, name: &str) -> Option<Actor> {
    h.view().password_by_name(name).unwrap().map(|(actor, _)| actor)
}

fn founded(state_format: u32) -> Harness {
    let (mut h, cluster_id) = (Harness::new(), uuid::Uuid::from_u128(1).to_string());
    h.ok(FoundCluster { cluster_id, state_format, ..Default::default() }.into());
    h
}

/// A cluster without an administrator, in which a stranger has prepared one.
fn prepared() -> Harness {
    let mut h = founded(2);
    h.actor = Some(Actor::default());
    for op in [add_user("root"), add_user("admin"), account(update("root", &["admin"]))] {
        h.ok(op);
    }
    h
}

#[test]
fn changes_need_no_credential_only_until_the_first_administrator_and_a_new_password_ends_logins() {
    let mut h = prepared();
    h.ok(enable());
    assert_eq!(audit_log(&h).len(), 2);
    assert_eq!(h.reason(add_user("late")), Some(Reason::Unauthenticated));
    h.actor = login(&h, "admin");
    assert_eq!(h.reason(account(update("admin", &["admin"]))), Some(Reason::PermissionDenied));
    h.actor = login(&h, "root");
    let name = "root".to_owned();
    let removal = UpdateUserRequest { name, remove_password: true, ..Default::default() };
    assert_eq!(h.reason(removal.into()), Some(Reason::LastAdministrator));
    h.ok(with_password(update("root", &[])));
    assert_eq!(h.reason(put("a", "")), Some(Reason::Unauthenticated));
}

#[test]
fn nothing_that_a_stranger_has_prepared_makes_it_a_native_administrator() {
    let init = || Op::InitAuth(InitRequest { secret: secret("first"), ..Default::default() });
    let recover = || Op::RecoverAdmin(RecoverAdmin { secret: secret("first") });
    assert_eq!(prepared().reason(init()), Some(Reason::AuthObjectExists));
    for op in [init(), recover()] {
        let mut h = prepared();
        h.ok(common_names(true));
        h.actor = None;
        h.ok(op);
        assert!(!h.view().rights_of_identities(&["CN=admin".to_owned()]).unwrap().is_known());
        h.log_in("first").ok(common_names(true));
        let root = h.view().rights_of_identities(&["CN=root".to_owned()]).unwrap();
        assert!(root.is_known() && !root.is_administrator());
        assert_eq!([login(&h, "root"), login(&h, "admin")], [None, None]);
    }
    let mut h = prepared();
    h.ok(enable());
    h.actor = None;
    h.ok(recover());
    assert!(login(&h, "root").is_some() && login(&h, "admin").is_none());
}

#[test]
fn a_common_name_identifies_a_user_only_if_it_is_bound_or_that_is_turned_on() {
    let mut h = founded(2);
    h.enforce();
    h.log_in("admin").ok(create_user("web", "admin"));
    let rights = |h: &Harness| h.view().rights_of_identities(&["CN=web".to_owned()]).unwrap();
    assert!(!rights(&h).is_known());
    h.ok(common_names(true));
    h.actor = Some(rights(&h).actor());
    h.ok(common_names(false));
    assert_eq!(h.reason(put("a", "")), Some(Reason::Unauthenticated), "a command in flight");
    let (name, identities) = ("other".to_owned(), vec!["CN=web".to_owned()]);
    let bind = Op::from(CreateUserRequest { name, identities, ..Default::default() });
    h.log_in("admin").ok(bind.clone());
    assert_eq!(rights(&h).user(), "other");
    h.ok(common_names(true));
    assert_eq!(rights(&h).user(), "other", "a binding comes first");
    let mut old = founded(1);
    old.enforce();
    assert_eq!(old.reason(bind), Some(Reason::InvalidArgument), "as in release 0.1");
}

#[test]
fn common_names_can_be_turned_on_before_permissions_are_enabled() {
    let mut h = prepared();
    h.ok(common_names(true));
    h.ok(enable());
    assert_eq!(h.reason(common_names(false)), Some(Reason::Unauthenticated));
    assert!(h.view().rights_of_identities(&["CN=root".to_owned()]).unwrap().is_administrator());
}
