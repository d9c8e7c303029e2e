//! A tenant neither ends nor learns of the transactions of others, and resolvers still do their work.

use super::tenants::*;
use crate::testing::{Decided as _, Harness};
use quorate_proto::{
    auth::v1::{Access, Grant, Kind, UpdateRoleRequest},
    command::v1::{Reason, command::Op},
    session::v1::CloseSessionRequest,
    transaction::v1::*,
};
use quorate_types::{SessionId, TransactionId};

fn all_resources(access: Access) -> Grant {
    Grant::on_prefix(access, Kind::Resource, "")
}

/// The tenants with their databases, and the shared service `orders`.
fn databases() -> (Harness, Resource, Resource) {
    let (mut h, shop, bank) = (cluster(), resource("shop/db", 1), resource("bank/db", 2));
    h.ok(register(&shop));
    h.ok(register(&bank));
    // A grant in a namespace makes that the service's home.
    let reads = Grant::on_prefix(Access::Read, Kind::Key, "shop/");
    add_user(&mut h, "orders", &[all_resources(Access::Write), reads]);
    (h, shop, bank)
}

/// The verdict that a user gets for a branch, and the state that it sees after it has reported that.
fn probe(h: &mut Harness, user: &str, resource: &Resource, id: TransactionId) -> (Verdict, State) {
    h.log_in(user).ok(op!(ReportRequest { resource: resource.clone(), branches: [branch(id)] }));
    let request = ResolveRequest { resource: Some(resource.clone()), branches: vec![branch(id)] };
    let verdict = view_of(h, user).transaction_verdicts(&request).unwrap().verdicts[0];
    let request = ListRequest { resource: resource.name.clone(), ..Default::default() };
    let listed = view_of(h, user).transaction_list(&request).unwrap().branches;
    let listed = listed.iter().find(|doubt| doubt.branch == Some(branch(id))).unwrap();
    (verdict.try_into().unwrap(), listed.state())
}

#[test]
fn a_tenant_aborts_no_transaction_of_an_administrator_a_shared_service_or_another_tenant() {
    let (mut h, shop, _) = databases();
    for victim in ["admin", "orders", "bank"] {
        let open = begin(h.log_in(victim));
        let aborted = TransactionId { number: 1, ..open };
        h.ok(abort(aborted, ""));
        let before = h.log_in("shop").state();
        for resource in ["", "shop/none", "shop/db"] {
            for id in [open, aborted] {
                let reason = h.reason(abort(id, resource));
                assert_eq!(reason, Some(Reason::TransactionNotFound), "{victim} {resource}");
            }
        }
        assert_eq!(h.reason(commit(open, &[&shop])), Some(Reason::TransactionNotFound));
        assert_eq!(h.state(), before);
        assert_eq!(cause(h.log_in(victim), commit(open, &[])), "");
    }
}

#[test]
fn resolvers_abort_for_their_own_namespace_and_one_of_all_resources_for_everyone() {
    let (mut h, ..) = databases();
    h.ok(super::create_user("shop/web", "shop/writer"));
    h.ok(super::create_token("shop/web", "web"));
    add_user(&mut h, "billing", &[Grant::exact(Access::Write, Kind::Resource, "shop/db")]);
    add_user(&mut h, "resolver", &[all_resources(Access::Admin)]);
    for (owner, resolver) in
        [("web", "shop"), ("billing", "shop"), ("orders", "resolver"), ("admin", "resolver")]
    {
        let id = begin(h.log_in(owner));
        let unregistered = h.log_in(resolver).reason(abort(id, "shop/none"));
        assert_eq!(unregistered, Some(Reason::TransactionNotFound));
        h.ok(abort(id, "shop/db"));
        assert_eq!(state_of(&h, id), State::Aborted, "{owner}");
    }
}

#[test]
fn a_tenant_gets_the_same_answers_for_the_transactions_of_another_as_for_none() {
    let (mut h, shop, bank) = databases();
    let open = begin(h.log_in("bank"));
    let [committed, aborted] = [1, 2].map(|number| TransactionId { number, ..open });
    h.ok(commit(committed, &[&bank]));
    h.ok(abort(aborted, ""));
    let none = TransactionId { session: SessionId::new(1 << 40), ..open };
    h.now_ms += 1;
    let copy = Resource { name: "shop/copy".into(), ..bank.clone() };
    h.log_in("shop").ok(register(&copy));
    for id in [none, open, committed, aborted] {
        assert_eq!(probe(&mut h, "shop", &shop, id), (Verdict::Rollback, State::Aborted), "{id}");
        let hidden = if id == none { Verdict::Rollback } else { Verdict::Unknown };
        assert_eq!(probe(&mut h, "shop", &copy, id).0, hidden, "{id}");
        let request = DescribeRequest { transaction_id: id.to_string(), stale: false };
        let refusal = view_of(&h, "shop").transaction_description(&request).decided().unwrap_err();
        assert_eq!(refusal.reason(), Reason::TransactionNotFound);
        assert_eq!(h.reason(abort(id, "shop/copy")), Some(Reason::TransactionNotFound));
        let branches =
            FinishedBranches { resource: Some(copy.clone()), branches: vec![branch(id)] };
        let finished = h.outcome(op!(FinishRequest { resources: [branches] }));
        assert_eq!(finished, FinishResponse { finished_count: 0 }.into());
    }
    let verdicts = [none, open, committed].map(|id| probe(&mut h, "bank", &bank, id).0);
    assert_eq!(verdicts, [Verdict::Rollback, Verdict::Wait, Verdict::Commit]);
}

#[test]
fn a_branch_with_the_verdict_rollback_never_commits() {
    let (mut h, shop, _) = databases();
    let early = begin(h.log_in("bank"));
    assert_eq!(probe(&mut h, "shop", &shop, early).0, Verdict::Rollback);
    let grant = Grant::exact(Access::Write, Kind::Resource, "shop/db");
    h.log_in("admin").ok(op!(UpdateRoleRequest { name: "bank/admin", add_grants: [grant] }));
    assert_eq!(cause(h.log_in("bank"), commit(early, &[&shop])), "FORGOTTEN");
    for user in ["bank", "orders", "admin"] {
        let id = begin(h.log_in(user));
        let [aborted, abandoned] = [1, 2].map(|number| TransactionId { number, ..id });
        assert_eq!(probe(&mut h, "shop", &shop, id).0, Verdict::Wait, "{user}");
        assert_eq!(cause(h.log_in(user), commit(id, &[&shop])), "");
        h.ok(abort(aborted, ""));
        assert_eq!(probe(&mut h, "shop", &shop, aborted).0, Verdict::Rollback);
        h.log_in(user).ok(op!(CloseSessionRequest { session_id: id.session.value() }));
        let verdicts = [id, abandoned].map(|id| probe(&mut h, "shop", &shop, id).0);
        assert_eq!(verdicts, [Verdict::Commit, Verdict::Rollback], "{user}");
    }
}

#[test]
fn a_database_with_names_in_two_namespaces_has_no_branch_rolled_back_that_may_commit() {
    let (mut h, shop, _) = databases();
    h.now_ms += 1;
    let second = Resource { name: "bank/shared".into(), ..shop.clone() };
    h.log_in("bank").ok(register(&second));
    let id = begin(&mut h);
    assert_eq!(probe(&mut h, "shop", &shop, id).0, Verdict::Unknown);
    h.log_in("bank").ok(commit(id, &[&second]));
    assert_eq!(probe(&mut h, "shop", &shop, id).0, Verdict::Unknown);
    assert_eq!(probe(&mut h, "bank", &second, id).0, Verdict::Commit);
}

#[test]
fn a_tenant_that_registers_a_database_first_changes_no_verdict_of_its_owner() {
    let (mut h, ..) = databases();
    let (copy, own) = (resource("shop/copy", 3), resource("bank/new", 3));
    h.log_in("shop").ok(register(&copy));
    h.now_ms += 1;
    h.log_in("bank").ok(register(&own));
    h.ok(super::create_user("bank/web", "bank/writer"));
    h.ok(super::create_token("bank/web", "web"));
    for user in ["web", "orders", "admin"] {
        let open = begin(h.log_in(user));
        let ids = [0, 1, 2].map(|number| TransactionId { number, ..open });
        h.ok(commit(ids[1], &[&own]));
        h.ok(abort(ids[2], ""));
        let verdicts = ids.map(|id| probe(&mut h, "bank", &own, id).0);
        assert_eq!(verdicts, [Verdict::Wait, Verdict::Commit, Verdict::Rollback], "{user}");
        if user == "web" {
            assert_eq!(ids.map(|id| probe(&mut h, "shop", &copy, id).0), [Verdict::Unknown; 3]);
        }
        h.log_in(user).ok(op!(CloseSessionRequest { session_id: open.session.value() }));
        assert_eq!(probe(&mut h, "bank", &own, open).0, Verdict::Rollback, "{user}");
    }
}

#[test]
fn a_tenant_learns_nothing_of_a_service_that_only_other_namespaces_share() {
    let (mut h, shop, bank) = databases();
    h.tenant("mall", "admin", Default::default());
    let mall = resource("mall/db", 3);
    h.ok(register(&mall));
    let grants = [
        Grant::exact(Access::Write, Kind::Resource, "bank/db"),
        Grant::on_prefix(Access::Write, Kind::Resource, "mall/"),
    ];
    add_user(&mut h, "billing", &grants);
    let id = begin(h.log_in("billing"));
    assert_eq!(probe(&mut h, "shop", &shop, id), (Verdict::Rollback, State::Aborted));
    for (user, own) in [("bank", &bank), ("mall", &mall)] {
        assert_eq!(probe(&mut h, user, own, id).0, Verdict::Wait, "{user}");
        assert_eq!(h.reason(abort(id, &own.name)), Some(Reason::TransactionNotFound));
    }
    let grant = Grant::exact(Access::Write, Kind::Resource, "shop/db");
    h.log_in("admin").ok(op!(UpdateRoleRequest { name: "billing", add_grants: [grant] }));
    assert_eq!(cause(h.log_in("billing"), commit(id, &[&shop])), "FORGOTTEN");
    assert_eq!(cause(&mut h, commit(TransactionId { number: 1, ..id }, &[&bank, &mall])), "");
}
