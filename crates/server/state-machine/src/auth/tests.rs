//! Permissions, quotas and the audit log in the state machine. The simulator searches further.

mod accounts;
mod features;
mod freeing;
mod quotas;
mod recount;

mod records;
mod repeated;
mod shares;
mod subjects;
mod tenants;
mod transactions;
mod views;

use bytes::Bytes;
use uuid::Uuid;

use crate::{
    MachineConfig,
    testing::{Harness, delete, put},
};
use quorate_proto::{
    AUDIT_STREAM,
    auth::v1::*,
    command::v1::{Actor, AdvanceTime, PutBatch, Reason, RecoverAdmin, command::Op, outcome},
    event::v1::DeleteStreamRequest,
    kv::v1::{PutRequest, StreamedPut},
    session::v1::{CloseSessionRequest, OpenSessionRequest},
};

fn secret(token: &str) -> Option<Secret> {
    Some(Secret { sha256: format!("{token:32}").into(), scram: None })
}

impl Harness {
    fn reason(&mut self, op: Op) -> Option<Reason> {
        match self.outcome(op).result {
            Some(outcome::Result::Refusal(refusal)) => Some(refusal.reason()),
            _ => None,
        }
    }

    #[track_caller]
    fn ok(&mut self, op: Op) {
        assert_eq!(self.reason(op), None);
    }

    fn log_in(&mut self, token: &str) -> &mut Self {
        let rights = self.view().rights_of_token(&secret(token).unwrap().sha256).unwrap();
        self.actor = Some(rights.actor());
        self
    }

    fn enforce(&mut self) {
        let mode = Mode::Enforce.into();
        self.ok(Op::InitAuth(InitRequest { secret: secret("admin"), ttl: None, mode }));
    }

    /// Creates a namespace, and the user `NAME/app` with one of its roles and the token `NAME`.
    fn tenant(&mut self, name: &str, role: &str, quotas: Quotas) {
        let (quotas, user) = (Some(quotas), format!("{name}/app"));
        let namespace = CreateNamespaceRequest { name: name.into(), quotas, ..Default::default() };
        self.log_in("admin").ok(Op::CreateNamespace(namespace));
        self.ok(create_user(&user, &format!("{name}/{role}")));
        self.ok(create_token(&user, name));
    }

    fn namespace(&self) -> Namespace {
        self.view().namespaces(&Default::default()).unwrap().namespaces.remove(0)
    }
}

fn create_user(name: &str, role: &str) -> Op {
    let roles = vec![role.to_owned()];
    Op::CreateUser(CreateUserRequest { name: name.into(), roles, ..Default::default() })
}

fn create_token(user: &str, token: &str) -> Op {
    let secret = secret(token);
    Op::CreateToken(CreateTokenRequest { user: user.into(), secret, ..Default::default() })
}

fn identified_put(key: &str, id: u128) -> Op {
    let (key, request_id) = (key.to_owned().into(), Uuid::from_u128(id).to_string());
    Op::Put(PutRequest { key, request_id, ..PutRequest::default() })
}

#[test]
fn a_namespace_counts_older_data_while_that_changes() {
    let mut h = Harness::new();
    let old =
        |n| StreamedPut { key: format!("shop/{n:04}").into(), value: "v".into(), session_id: 0 };
    let puts = (0..3_000).map(old).collect();
    h.ok(Op::PutBatch(PutBatch {
        stream_id: Bytes::from_static(&[1; 16]),
        first_sequence: 1,
        puts,
    }));
    h.enforce();
    h.tenant("shop", "writer", Quotas::default());
    // One key behind the count, and two ahead of it.
    for op in [delete("shop/0000", ""), delete("shop/2999", ""), put("shop/2998", "longer")] {
        h.ok(op);
    }
    assert!(h.namespace().counting);
    h.now_ms += 1_000;
    h.ok(Op::AdvanceTime(AdvanceTime {}));
    let Namespace { usage, counting, .. } = h.namespace();
    let overhead_bytes = 2_998 * 97;
    let expected =
        Usage { bytes: 29_985 + overhead_bytes, overhead_bytes, keys: 2_998, ..Usage::default() };
    assert_eq!((usage, counting), (Some(expected), false));
}

#[test]
fn a_quota_refuses_only_growth_and_the_refusal_changes_nothing() {
    let mut h = Harness::new();
    h.put("shop/old", "far above the quota");
    h.enforce();
    h.tenant("shop", "writer", Quotas { bytes: Some(104), sessions: Some(1), ..Quotas::default() });
    let before = h.log_in("shop").state();
    assert_eq!(h.reason(put("shop/a", "")), Some(Reason::QuotaExceeded));
    assert_eq!(h.state(), before);
    for op in [put("shop/old", "smaller"), delete("shop/old", ""), put("shop/a", "four")] {
        h.ok(op);
    }
    let open = || Op::OpenSession(OpenSessionRequest::default());
    assert_eq!([h.reason(open()), h.reason(open())], [None, Some(Reason::QuotaExceeded)]);
}

#[test]
fn overwriting_keeps_a_bounded_history_and_continues_after_a_minute() {
    let mut h = Harness::new();
    h.enforce();
    h.tenant("shop", "writer", Quotas { bytes: Some(2 << 20), ..Quotas::default() });
    let value = "x".repeat(1_000_000);
    let overwrite =
        |h: &mut Harness| (0..99).take_while(|_| h.reason(put("shop/a", &value)).is_none()).count();
    assert_eq!(overwrite(h.log_in("shop")), 69);
    assert_eq!(h.machine.head().kv.compact_revision.value(), 0, "watches get a minute");
    h.now_ms += 60_000;
    assert_eq!(overwrite(&mut h), 34);
    assert_eq!(h.machine.head().kv.compact_revision.value(), 35);
    h.ok(delete("shop/a", ""));
}

#[test]
fn a_flood_of_request_ids_pushes_out_only_those_of_its_namespace() {
    let mut h = Harness::with(MachineConfig { remembered_requests: 40, ..Default::default() });
    h.enforce();
    h.tenant("a", "writer", Quotas::default());
    h.tenant("b", "writer", Quotas::default());
    let first =
        [h.outcome(identified_put("x", 0)), h.log_in("a").outcome(identified_put("a/x", 0))];
    let flooded = h.log_in("b").outcome(identified_put("b/x", 0));
    (1..500).for_each(|id| h.ok(identified_put("b/x", id)));
    assert_ne!(h.outcome(identified_put("b/x", 0)), flooded);
    assert_eq!(h.log_in("admin").outcome(identified_put("x", 0)), first[0]);
    assert_eq!(h.log_in("a").outcome(identified_put("a/x", 0)), first[1]);

    // The requests of an idle namespace are forgotten too, so that others get their part.
    h.now_ms += 601_000;
    (1..200).for_each(|id| h.ok(identified_put("a/x", id)));
    let revision = h.machine.head().kv_revision();
    (165..200).for_each(|id| h.ok(identified_put("a/x", id)));
    assert_eq!(h.machine.head().kv_revision(), revision);
}

#[test]
fn the_manager_of_a_namespace_delegates_only_what_it_has() {
    let mut h = Harness::new();
    h.enforce();
    h.tenant("shop", "admin", Quotas::default());
    h.ok(create_user("shop/root", "admin"));
    let role = |grant| {
        Op::CreateRole(CreateRoleRequest {
            name: "shop/r".into(),
            grants: vec![grant],
            ..Default::default()
        })
    };
    h.log_in("shop");
    for op in [
        role(Grant::on_prefix(Access::Read, Kind::Key, "shop")),
        role(Grant::exact(Access::Write, Kind::Cluster, "probes")),
        create_user("shop/x", "admin"),
        create_user("x", "shop/reader"),
        create_token("shop/root", "t"),
        create_token("admin", "t"),
        create_token("missing", "t"),
    ] {
        assert_eq!(h.reason(op.clone()), Some(Reason::PermissionDenied), "{op:?}");
    }
    h.ok(role(Grant::on_prefix(Access::Read, Kind::Key, "shop/a")));
    h.ok(create_user("shop/x", "shop/r"));
}

#[test]
fn a_session_is_not_renewed_while_it_holds_what_its_user_may_no_longer_write() {
    let mut h = Harness::new();
    h.enforce();
    h.tenant("shop", "writer", Quotas::default());
    h.log_in("shop").ok(Op::OpenSession(OpenSessionRequest::default()));
    let session_id = h.index().value();
    h.ok(Op::Put(PutRequest { key: "shop/a".into(), session_id, ..PutRequest::default() }));
    let may_renew = |h: &Harness| {
        let rights = h.view().rights_of_user("shop/app").unwrap();
        h.view()
            .for_viewer(rights.into())
            .may_renew(quorate_types::SessionId::new(session_id))
            .unwrap()
    };
    assert_eq!(may_renew(&h), Some(true));
    h.log_in("admin").ok(Op::UpdateRole(UpdateRoleRequest {
        name: "shop/writer".into(),
        remove_grants: vec![Grant::on_prefix(Access::Write, Kind::Key, "shop/")],
        add_grants: vec![Grant::on_prefix(Access::Write, Kind::Key, "shop/b")],
        ..Default::default()
    }));
    assert_eq!(may_renew(&h), Some(false));
}

#[test]
fn an_expired_administrator_comes_back_only_through_a_node() {
    let mut h = Harness::new();
    h.enforce();
    let remove =
        || Op::DeleteUser(DeleteUserRequest { name: "admin".into(), ..Default::default() });
    assert_eq!(h.log_in("admin").reason(remove()), Some(Reason::LastAdministrator));
    h.now_ms += 91 * 86_400_000;
    assert_eq!(h.reason(put("a", "")), Some(Reason::Unauthenticated));
    let recover = Op::RecoverAdmin(RecoverAdmin { secret: secret("new") });
    h.actor = Some(Actor::default());
    assert_eq!(h.reason(recover.clone()), Some(Reason::PermissionDenied));
    h.actor = None;
    h.ok(recover.clone());
    h.ok(recover.clone());
    h.log_in("new").ok(put("a", ""));
    assert_eq!(h.view().stream_bounds(AUDIT_STREAM).unwrap().last, 2, "a retry has no event");
    let erase = DeleteStreamRequest { stream: AUDIT_STREAM.into(), ..Default::default() };
    assert_eq!(h.reason(Op::DeleteStream(erase)), Some(Reason::InvalidArgument));

    let token_id = h.actor.unwrap().credential_id;
    h.ok(create_token("admin", "lasting"));
    h.ok(Op::RevokeToken(RevokeTokenRequest {
        user: "admin".into(),
        token_id,
        ..Default::default()
    }));
    h.actor = None;
    h.ok(recover);
    assert_eq!(h.log_in("new").reason(put("a", "")), Some(Reason::Unauthenticated));
}

#[test]
fn a_tenant_neither_detects_nor_uses_the_lease_ids_of_another() {
    let mut h = Harness::new();
    h.enforce();
    h.tenant("shop", "writer", Quotas::default());
    h.tenant("bank", "writer", Quotas::default());
    let grant = || Op::OpenSession(OpenSessionRequest { lease_id: 7, ..Default::default() });
    let revoke = || Op::CloseSession(CloseSessionRequest { lease_id: 7, ..Default::default() });
    let leased = |key: &'static str| {
        Op::Put(PutRequest { key: key.into(), lease_id: 7, ..Default::default() })
    };
    h.log_in("shop").ok(grant());
    h.ok(leased("shop/a"));
    assert_eq!(h.log_in("bank").reason(leased("bank/a")), Some(Reason::SessionNotFound));
    assert_eq!(h.reason(revoke()), Some(Reason::SessionNotFound));
    h.ok(grant());
    assert_eq!(h.apply(revoke()).changes.len(), 0);
    assert_eq!(h.log_in("admin").apply(revoke()).changes.len(), 1);
}
