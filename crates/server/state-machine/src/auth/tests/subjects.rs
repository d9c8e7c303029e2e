//! Issuers, bindings, and the commands of callers with a JWT.

use std::sync::Arc;

use prost::Message as _;

use super::{create_user, secret};
use crate::{
    COMMAND_VERSION, Rights,
    testing::{Harness, put},
};
use quorate_proto::{
    auth::v1::*,
    command::v1::{
        Actor, Command, CreateIssuer, JwtIdentity, Reason, ReportIssuerKeys, UpdateIssuer,
        command::Op, outcome,
    },
};
use quorate_raft::Payload;

fn keys(fingerprints: &[u64]) -> Vec<PublicKey> {
    let key = |&fingerprint: &u64| PublicKey { fingerprint, ..PublicKey::default() };
    fingerprints.iter().map(key).collect()
}

fn create_issuer() -> Op {
    let (name, url, audiences) = ("idp".into(), "https://idp".into(), vec!["a".into()]);
    CreateIssuer::from(CreateIssuerRequest { name, url, audiences, ..Default::default() }).into()
}

fn update(request: UpdateIssuerRequest) -> Op {
    UpdateIssuer::from(UpdateIssuerRequest { name: "idp".into(), ..request }).into()
}

/// A target that ends with `app` is a user, and any other a role.
fn bind(kind: Match, name: &str, target: &str) -> Op {
    let (user, roles) = match target.ends_with("app") {
        true => (target.to_owned(), Vec::new()),
        false => (String::new(), vec![target.to_owned()]),
    };
    let binding =
        Binding { issuer: "idp".into(), r#match: kind.into(), name: name.into(), user, roles };
    SetBindingRequest { binding: Some(binding), ..Default::default() }.into()
}

/// The namespaces `shop` and `bank`, and an issuer with the key 1. The caller is the administrator.
fn with_issuer() -> Harness {
    let mut h = Harness::new();
    let mode = Mode::Enforce.into();
    h.ok(Op::InitAuth(InitRequest { secret: secret("admin"), ttl: None, mode }));
    h.tenant("shop", "admin", Quotas::default());
    h.tenant("bank", "reader", Quotas::default());
    h.ok(create_issuer());
    report(&mut h, None, &[1], "");
    h
}

/// Reports a fetch that began at this revision, or now.
fn report(h: &mut Harness, revision: Option<u64>, fingerprints: &[u64], error: &str) {
    let revision = revision.unwrap_or(h.view().issuer_rows().unwrap()[0].revision);
    let (name, keys, error) = ("idp".into(), keys(fingerprints), error.into());
    h.actor = None;
    h.ok(Op::ReportIssuerKeys(ReportIssuerKeys { name, revision, keys, error }));
    h.log_in("admin");
}

/// What a node would verify now.
fn jwt(h: &Harness, subject: &str, groups: &[&str]) -> JwtIdentity {
    JwtIdentity {
        user_id: 1 << 63 | subject.len() as u64,
        issuer: "idp".into(),
        issuer_epoch: h.view().issuer_rows().unwrap()[0].epoch,
        key_fingerprint: 1,
        expires_ms: 60_000,
        subject: subject.into(),
        groups: groups.iter().map(|group| (*group).to_owned()).collect(),
        ..JwtIdentity::default()
    }
}

fn rights(h: &Harness, jwt: &JwtIdentity) -> Rights {
    h.view().rights_of_jwt(Arc::new(jwt.clone())).unwrap()
}

/// Applies a put that a node has allowed earlier. Returns `OK`, the fact `token`, or the reason.
fn try_put(h: &mut Harness, jwt: &JwtIdentity) -> String {
    let command = Command {
        version: COMMAND_VERSION,
        origin: Some(h.next_origin()),
        actor: Some(Actor { user_id: jwt.user_id, credential_id: 0 }),
        jwt: Some(jwt.clone()),
        op: Some(put("shop/a", "")),
        ..Command::default()
    };
    let mut applied = h.apply_payload(Payload::Command(command.encode_to_vec().into()));
    match applied.outcomes.remove(0).1.result {
        Some(outcome::Result::Refusal(refusal)) => {
            refusal.metadata.get("token").cloned().unwrap_or(format!("{:?}", refusal.reason()))
        }
        _ => "OK".to_owned(),
    }
}

#[test]
fn a_command_with_a_jwt_is_authorized_again_when_it_is_applied() {
    type Change = fn(&mut Harness);
    let changes: [(Change, &str); 10] = [
        (|h| h.now_ms = 59_999, "OK"),
        (|h| h.now_ms = 60_000, "expired"),
        (|h| report(h, None, &[1, 2], ""), "OK"),
        (|h| report(h, None, &[], "down"), "OK"),
        (|h| report(h, None, &[2], ""), "outdated"),
        (|h| h.ok(update(audiences(&["a", "b"]))), "OK"),
        (|h| h.ok(update(audiences(&["b"]))), "outdated"),
        (|h| h.ok(bind(Match::Subject, "web", "shop/reader")), "PermissionDenied"),
        (
            |h| {
                let (issuer, name, kind) = ("idp".into(), "web".into(), Match::Subject.into());
                h.ok(DeleteBindingRequest { issuer, r#match: kind, name, ..Default::default() }
                    .into());
            },
            "unbound",
        ),
        (
            |h| {
                h.ok(DeleteIssuerRequest { name: "idp".into(), ..Default::default() }.into());
                h.ok(create_issuer());
                report(h, None, &[1], "");
                h.ok(bind(Match::Subject, "web", "shop/writer"));
            },
            "outdated",
        ),
    ];
    fn audiences(names: &[&str]) -> UpdateIssuerRequest {
        let audiences = names.iter().map(|name| (*name).to_owned()).collect();
        UpdateIssuerRequest { audiences, ..Default::default() }
    }
    let after = |change: Change| {
        let mut h = with_issuer();
        h.ok(bind(Match::Subject, "web", "shop/writer"));
        let jwt = jwt(&h, "web", &[]);
        assert_eq!(try_put(&mut h, &jwt), "OK");
        change(&mut h);
        try_put(&mut h, &jwt)
    };
    assert_eq!(changes.map(|(change, _)| after(change)), changes.map(|(_, expected)| expected));
}

#[test]
fn a_subject_has_the_roles_of_all_its_bindings_with_a_name_and_a_namespace() {
    let mut h = with_issuer();
    assert_eq!(
        h.reason(bind(Match::SubjectPrefix, "sa:shop", "admin")),
        Some(Reason::InvalidArgument)
    );
    h.ok(bind(Match::SubjectPrefix, "sa:shop:", "shop/reader"));
    h.ok(bind(Match::Group, "writers", "shop/writer"));
    h.ok(bind(Match::Group, "readers", "shop/reader"));
    h.ok(bind(Match::Subject, "sa:shop:audit", "bank/app"));
    let describe = |h: &Harness, subject, groups: &[&str]| {
        let rights = rights(h, &jwt(h, subject, groups));
        let groups = rights.carried_jwt()?.groups.clone();
        let status = h.view().for_viewer(Arc::new(rights)).auth_status().unwrap();
        let User { name, roles, tokens, .. } = status.user?;
        assert!(tokens.is_empty() && status.subject?.subject == subject);
        Some(
            format!("{name} in {} has {roles:?} with {groups:?}", status.namespace)
                .replace('"', ""),
        )
    };
    assert_eq!(
        describe(&h, "sa:shop:web", &["other", "readers", "writers"]).unwrap(),
        "idp:sa:shop:web in shop has [shop/reader, shop/writer] with [writers]"
    );
    assert_eq!(
        describe(&h, "sa:shop:audit", &[]).unwrap(),
        "bank/app in bank has [bank/reader, shop/reader] with []"
    );
    assert_eq!(describe(&h, "sa:shopping:web", &["sa:shop:audit"]), None);
    assert_eq!(describe(&h, "writers", &[]), None, "a subject is no group");
    // The cache of the applier has one key for both.
    let [writer, reader] = [jwt(&h, "sa:shop:web", &["writers"]), jwt(&h, "sa:shop:web", &[])];
    assert_eq!([try_put(&mut h, &writer), try_put(&mut h, &reader)], ["OK", "PermissionDenied"]);
}

#[test]
fn no_later_user_role_or_issuer_of_the_same_name_inherits_a_binding() {
    let mut h = with_issuer();
    h.ok(bind(Match::Subject, "web", "shop/app"));
    h.ok(bind(Match::Group, "readers", "bank/reader"));
    assert_eq!(
        h.log_in("shop").reason(bind(Match::Group, "x", "shop/reader")),
        Some(Reason::PermissionDenied)
    );
    for name in ["shop/app", "bank/app"] {
        h.log_in("admin").ok(DeleteUserRequest { name: name.into(), ..Default::default() }.into());
    }
    h.ok(create_user("shop/app", "shop/admin"));
    assert!(!rights(&h, &jwt(&h, "web", &[])).is_known());
    let role = Op::from(DeleteRoleRequest { name: "bank/reader".into(), ..Default::default() });
    let namespace = Op::from(DeleteNamespaceRequest { name: "bank".into(), ..Default::default() });
    assert_eq!([h.reason(role), h.reason(namespace.clone())], [Some(Reason::AuthObjectInUse); 2]);
    h.ok(DeleteIssuerRequest { name: "idp".into(), ..Default::default() }.into());
    h.ok(namespace);
    h.ok(create_issuer());
    let request = ListBindingsRequest { issuer: "idp".into(), ..Default::default() };
    assert_eq!(h.view().bindings(&request).unwrap().bindings, []);
}

#[test]
fn a_slow_fetch_brings_back_no_removed_key_and_only_new_keys_change_the_permissions() {
    let mut h = with_issuer();
    let (old, version) =
        (h.view().issuer_rows().unwrap()[0].revision, h.view().auth_version().unwrap());
    report(&mut h, None, &[], "down");
    report(&mut h, None, &[1], "");
    assert_eq!(h.view().auth_version().unwrap(), version);
    report(&mut h, None, &[2], "");
    report(&mut h, Some(old), &[1], "");
    assert_eq!(h.view().issuer_rows().unwrap()[0].issuer.keys, keys(&[2]));
    let forged = ReportIssuerKeys { name: "idp".into(), keys: keys(&[3]), ..Default::default() };
    assert_eq!(h.reason(forged.into()), Some(Reason::PermissionDenied));
}

#[test]
fn pages_list_each_binding_of_one_issuer_once() {
    let mut h = with_issuer();
    for (kind, name) in [(Match::Group, "a"), (Match::Subject, "b"), (Match::SubjectPrefix, "")] {
        h.ok(bind(kind, name, "shop/reader"));
    }
    let mut request =
        ListBindingsRequest { issuer: "idp".into(), page_size: 2, ..Default::default() };
    let first = h.view().bindings(&request).unwrap();
    request.page_token = first.next_page_token;
    let second = h.view().bindings(&request).unwrap();
    let names = first.bindings.iter().chain(&second.bindings).map(|binding| &*binding.name);
    assert_eq!((Vec::from_iter(names), &*second.next_page_token), (vec!["b", "", "a"], ""));
}
