//! The changes of etcd's API: before the first administrator, passwords, and common names.

use super::{create_user, secret, tenants::audit_log};
use crate::{
    SessionInfo,
    testing::{Harness, put},
};
use quorate_proto::{
    auth::v1::*,
    command::v1::{
        Actor, ChangeAccount, FoundCluster, PasswordHash, Reason, RecoverAdmin,
        change_account::Change, command::Op,
    },
    kv::v1::PutRequest,
    session::v1::{CloseSessionRequest, OpenSessionRequest},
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

fn founded() -> Harness {
    let (mut h, cluster_id) = (Harness::new(), uuid::Uuid::from_u128(1).to_string());
    h.ok(FoundCluster { cluster_id, state_format: crate::FEATURE_LEVEL, ..Default::default() }
        .into());
    h
}

/// A cluster without an administrator, in which a stranger has prepared one.
fn prepared() -> Harness {
    let mut h = founded();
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
    for (op, is_init) in [(init(), true), (recover(), false)] {
        let mut h = prepared();
        h.ok(common_names(true));
        h.actor = None;
        h.ok(op);
        assert!(!h.view().rights_of_identities(&["CN=admin".to_owned()]).unwrap().is_known());
        h.log_in("first").ok(common_names(true));
        let root = h.view().rights_of_identities(&["CN=root".to_owned()]).unwrap();
        assert!(root.is_known() && !root.is_administrator());
        assert_eq!([login(&h, "root"), login(&h, "admin")], [None, None]);
        assert_eq!(h.view().roles_of("admin").unwrap().is_empty(), !is_init);
    }
}

#[test]
fn a_recovery_raises_the_rights_of_no_user_and_no_common_name() {
    let recover = |h: &mut Harness| {
        h.actor = None;
        h.ok(RecoverAdmin { secret: secret("new") }.into());
        let rights = h.view().rights_of_token(&secret("new").unwrap().sha256).unwrap();
        assert!(rights.is_administrator());
        rights.user().to_owned()
    };
    let delete = || DeleteUserRequest { name: "admin".into(), ..Default::default() };
    for has_admin in [true, false] {
        let mut h = prepared();
        if !has_admin {
            h.ok(account(Change::DeleteUser(delete())));
        }
        h.ok(common_names(true));
        h.ok(enable());
        let logins = [login(&h, "root"), login(&h, "admin")];
        assert_eq!(recover(&mut h), "root");
        assert_eq!([login(&h, "root"), login(&h, "admin")], logins);
        let admin = h.view().rights_of_identities(&["CN=admin".to_owned()]).unwrap();
        assert_eq!((admin.is_known(), admin.is_administrator()), (has_admin, false));
        assert!(format!("{:?}", audit_log(&h).last()).contains("root"));
    }
}

#[test]
fn a_common_name_identifies_a_user_only_if_it_is_bound_or_that_is_turned_on() {
    let mut h = founded();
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
    h.log_in("admin").ok(bind);
    assert_eq!(rights(&h).user(), "other");
    h.ok(common_names(true));
    assert_eq!(rights(&h).user(), "other", "a binding comes first");
}

#[test]
fn clients_with_certificates_and_leases_continue_when_permissions_are_enabled() {
    let mut h = prepared();
    let leased = |key: &'static str| {
        Op::Put(PutRequest { key: key.into(), lease_id: 7, ..Default::default() })
    };
    h.ok(OpenSessionRequest { lease_id: 7, ..Default::default() }.into());
    h.ok(leased("app/first"));
    for name in ["app", "other", "shop"] {
        h.ok(add_user(name));
        let name = name.to_owned();
        let write = |prefix| Grant::on_prefix(Access::Write, Kind::Key, prefix);
        let mut add_grants = vec![write(format!("{name}/"))];
        add_grants.extend((name == "shop").then(|| write("app/".into())));
        let role = CreateRoleRequest { name: name.clone(), ..Default::default() };
        h.ok(account(Change::CreateRole(role)));
        let grant = UpdateRoleRequest { name: name.clone(), add_grants, ..Default::default() };
        h.ok(account(Change::UpdateRole(grant)));
        h.ok(account(update(&name, &[&name])));
    }
    h.ok(common_names(true));
    h.ok(enable());
    assert_eq!(h.reason(common_names(false)), Some(Reason::Unauthenticated));
    let rights =
        |h: &Harness, name| h.view().rights_of_identities(&[format!("CN={name}")]).unwrap();
    h.actor = Some(rights(&h, "root").actor());
    h.ok(CreateNamespaceRequest { name: "shop".into(), ..Default::default() }.into());
    // Only a user without a namespace that may write all its keys can use a lease without an owner.
    for (name, key, may) in
        [("other", "other/key", false), ("shop", "shop/key", false), ("app", "app/key", true)]
    {
        let (rights, refusal) = (rights(&h, name), (!may).then_some(Reason::SessionNotFound));
        h.actor = Some(rights.actor());
        assert_eq!(h.reason(leased(key)), refusal, "{name}");
        let view = h.view().for_viewer(rights.into());
        let renews = |lease: SessionInfo| view.may_renew(lease.session).unwrap().unwrap();
        assert_eq!(view.lease(7).unwrap().map(renews), may.then_some(true), "{name}");
        let revoke = CloseSessionRequest { lease_id: 7, ..Default::default() };
        assert_eq!(h.reason(revoke.into()), refusal, "{name}");
    }
}
