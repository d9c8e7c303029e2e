//! A tenant changes and evicts no audit event and no erasure of another, and has a share of both.

use super::tenants::*;
use crate::{
    Shares,
    testing::{Decided as _, Harness, delete, put},
};
use quorate_proto::{
    AUDIT_STREAM,
    auth::v1::*,
    command::v1::{CreateDefinition, QueryStreams, Reason, command::Op, outcome::Result as Answer},
    event::v1::{
        ErasureState, RedactEventRequest, SetPrefixLimitsRequest, SetStreamLimitsRequest,
        StreamLimits, TrimStreamRequest, trim_stream_request::Before,
    },
    lock::v1::{AcquireRequest, BreakRequest},
    sql::v1::{Definition, ObjectKind},
};
use quorate_types::TransactionId;

const DAY_MS: u64 = 86_400_000;

fn state(h: &Harness, id: u64) -> Result<ErasureState, Reason> {
    h.view().erasure(id).decided().map(|found| found.state()).map_err(|refusal| refusal.reason())
}

fn remainders(h: &Harness, id: u64) -> Vec<String> {
    h.view().erasure(id).unwrap().remainders.into_iter().map(|remainder| remainder.kind).collect()
}

fn create_role(name: &str, grant: Grant) -> Op {
    op!(CreateRoleRequest { name: name, grants: [grant] })
}

#[test]
fn the_erasure_of_a_name_that_equals_a_prefix_changes_no_event_about_the_prefix() {
    for (eraser, prefix) in [("shop", "shop/"), ("admin", "shop/"), ("shop", "shop/order")] {
        let mut h = cluster();
        for (user, count) in [("admin", 5), ("shop", 6)] {
            let grant = Grant::on_prefix(Access::Read, Kind::Stream, prefix);
            h.log_in(user).ok(create_role(&format!("shop/{user}-made"), grant));
            h.ok(op!(SetPrefixLimitsRequest { prefix: prefix, limits: max_count(count) }));
        }
        let before = audit_log(&h);
        let id = erase_new(h.log_in(eraser), prefix);
        purge(&mut h);
        assert_eq!(state(&h, id), Ok(ErasureState::Done));
        let after = audit_log(&h);
        assert_eq!(after[..before.len()], before, "{eraser} {prefix}");
        assert!(after[before.len()].contains(r#""action":"DeleteStream","object":"sha256:"#));
    }
}

#[test]
fn a_tenants_erasure_lists_the_records_of_others_and_an_administrators_removes_the_name() {
    const NAME: &str = "shop/ada";
    let mut h = cluster_with(Shares::default());
    h.log_in("shop").ok(limit(NAME, 4));
    let (name, kind) = (format!("bank/{NAME}"), ObjectKind::Query.into());
    let inputs = vec!["bank/in".into()];
    let streams = QueryStreams { inputs, output: "bank/out".into(), ..Default::default() };
    let definition = Definition { name, kind, ..Default::default() };
    h.log_in("bank").ok(op!(CreateDefinition { definition: definition, streams: streams }));
    let of_bank = erase_new(&mut h, "bank/in");
    purge(&mut h);
    h.log_in("admin").ok(limit(NAME, 5));
    h.ok(create_role("reader", Grant::exact(Access::Read, Kind::Stream, NAME)));
    h.ok(op!(DeleteRoleRequest { name: "reader" }));
    let with_name =
        |h: &Harness| Vec::from_iter(audit_log(h).into_iter().filter(|event| event.contains(NAME)));
    let (events, erasure) = (with_name(&h), h.view().erasure(of_bank).unwrap());

    let own = erase_new(h.log_in("shop"), NAME);
    purge(&mut h);
    assert_eq!(with_name(&h), events[1..], "only the tenant's own events change");
    assert_eq!(h.view().erasure(of_bank).unwrap(), erasure);
    assert_eq!(remainders(&h, own), ["record"]);

    h.log_in("admin").ok(erase(NAME));
    purge(&mut h);
    assert_eq!((with_name(&h).len(), remainders(&h, own + 1).len()), (0, 0));
}

#[test]
fn a_flood_of_erasures_neither_blocks_nor_evicts_nor_delays_those_of_others() {
    let mut h =
        cluster_with(Shares { erasures_running: 8, erasures_kept: 10, ..Shares::default() });
    let old = erase_new(h.log_in("bank"), "bank/old");
    let done = [old, erase_new(h.log_in("bank"), "bank/a"), erase_new(h.log_in("admin"), "shop/a")];
    purge(&mut h);
    for round in 0..3 {
        let flood =
            Vec::from_iter((0..8).map(|n| erase_new(h.log_in("shop"), &format!("shop/{n}"))));
        let refusal = h.refused(erase("shop/a"));
        assert_eq!(
            (refusal.reason(), &*refusal.metadata["namespace"]),
            (Reason::ErasureRunning, "shop")
        );
        let other = erase_new(h.log_in(if round == 0 { "admin" } else { "bank" }), "bank/b");
        while state(&h, other) == Ok(ErasureState::Removing) {
            wait(&mut h, 5);
        }
        assert_eq!(state(&h, flood[7]), Ok(ErasureState::Removing), "it was not served first");
        purge(&mut h);
        assert_eq!(flood.iter().filter(|id| state(&h, **id) == Ok(ErasureState::Done)).count(), 8);
    }
    assert_eq!(done.map(|id| state(&h, id)), [Ok(ErasureState::Done); 3]);
    assert_eq!(state(&h, 4), Err(Reason::ErasureNotFound), "the flood has dropped its own first");
    h.view().recount().unwrap();
}

#[test]
fn a_tenant_causes_one_purge_a_minute_and_others_do_not_wait_for_that() {
    let mut h = cluster();
    h.log_in("shop").ok(append("shop/s"));
    let is_purged = |h: &mut Harness| {
        h.ok(erase("shop/s"));
        purge(h)
    };
    // Each attempt takes 2 s.
    assert_eq!((0..50).filter(|_| is_purged(&mut h)).count(), 8 + 1);
    assert_eq!(state(&h, 1), Ok(ErasureState::Purging));
    let other = erase_new(h.log_in("bank"), "bank/s");
    assert!(purge(&mut h));
    assert_eq!([1, other].map(|id| state(&h, id)), [Ok(ErasureState::Done); 2]);
    assert!(!is_purged(h.log_in("shop")));
    wait(&mut h, 60_000);
    assert!(purge(&mut h));
    assert_eq!(state(&h, 1), Ok(ErasureState::Done));
}

#[test]
fn a_repeated_erasure_purges_again_and_leaves_no_record_and_no_event() {
    let mut h = cluster();
    // The erasure's id, and how many events it has left when it is done.
    let run = |h: &mut Harness, user: &str, stream: &str| {
        let before = audit_log(h).len();
        let Answer::EraseStream(started) = answer(h.log_in(user), erase(stream)) else {
            panic!("not started")
        };
        wait(h, 180_000);
        h.ok(erase(stream));
        let id = started.erasure.unwrap().erasure_id;
        assert!(purge(h) && state(h, id) == Ok(ErasureState::Done));
        (id, audit_log(h).len() - before)
    };
    let trim = op!(TrimStreamRequest { stream: "shop/s", before: Before::BeforeVersion(2) });
    let redact = op!(RedactEventRequest { stream: "shop/s", version: 2_u64 });
    h.log_in("shop").ok(append("shop/s"));
    for (change, id) in
        [append("shop/s"), trim, redact, delete_stream("shop/s")].into_iter().zip(1..)
    {
        h.ok(change);
        assert_eq!([(); 2].map(|()| run(&mut h, "shop", "shop/s")), [(id, 2), (id, 0)]);
    }
    h.ok(create_role("shop/r", Grant::exact(Access::Read, Kind::Stream, "shop/s")));
    h.ok(op!(DeleteRoleRequest { name: "shop/r" }));
    assert_eq!(run(&mut h, "shop", "shop/s"), (4, 1), "it has edited an event");
    assert!(audit_log(&h).iter().all(|event| !event.contains("shop/s")));
    assert_eq!(run(&mut h, "admin", "shop/s"), (5, 2), "no user takes another's record");
    assert_eq!(h.view().running_erasures().unwrap(), 0);
    h.view().recount().unwrap();
}

#[test]
fn no_event_of_a_tenant_pushes_an_event_out_of_a_limited_audit_log() {
    let by_bytes = StreamLimits { max_bytes: Some(1_000), ..Default::default() };
    for limits in [max_count(5), by_bytes] {
        let mut h = cluster();
        h.ok(op!(SetStreamLimitsRequest { stream: AUDIT_STREAM, limits: limits }));
        h.log_in("bank").ok(limit("bank/s", 1));
        let before = audit_log(&h);
        for count in 1..=10 {
            h.log_in("shop").ok(limit("shop/s", count));
            erase_new(&mut h, "shop/e");
            purge(&mut h);
        }
        let flooded = audit_log(&h);
        assert_eq!(flooded[..before.len()], before);
        assert!(flooded.len() >= before.len() + 38, "nor its own");

        h.log_in("admin").ok(limit("s", 1));
        assert!(audit_log(&h).contains(&before[before.len() - 1]), "nor later");
        (2..=9).for_each(|count| h.ok(limit("s", count)));
        let kept = audit_log(&h);
        assert!((3..=5).contains(&kept.len()) && kept.iter().all(|event| event.contains(r#""s""#)));
    }
}

/// The tenant `shop` has a share of 10 kB a day.
fn small_share() -> Harness {
    let mut h = cluster_with(Shares { audit_bytes: 1, ..Shares::default() });
    let quotas = Quotas { bytes: Some(10_000), ..Quotas::default() };
    h.ok(op!(UpdateNamespaceRequest { name: "shop", quotas: quotas }));
    h
}

/// Changes a limit until that is refused for the share. Returns how often it has changed.
fn fill_share(h: &mut Harness) -> usize {
    let (before, first) = (audit_log(h).len(), h.index().value() + 1_000);
    let count =
        (first..first + 100).take_while(|n| h.reason(limit("shop/s", *n)).is_none()).count();
    assert_eq!(h.refused(limit("shop/s", 1)).metadata["quota"], "audit");
    assert_eq!(audit_log(h).len(), before + count, "it has done nothing without an event");
    count
}

#[test]
fn a_tenant_at_its_share_of_the_audit_log_can_still_delete_and_revoke_and_continues_later() {
    let mut h = small_share();
    h.ok(super::create_user("shop/web", "shop/writer"));
    h.ok(super::create_token("shop/web", "leaked"));
    let id = begin(h.log_in("leaked"));
    let token_id = h.actor.unwrap().credential_id;
    for op in [register(&resource("shop/db", 1)), append("shop/a"), put("shop/k", "")] {
        h.log_in("shop").ok(op);
    }
    h.ok(op!(AcquireRequest { name: "shop/l" }));
    assert!((30..70).contains(&fill_share(&mut h)));
    let grant = Grant::on_prefix(Access::Write, Kind::Key, "shop/");
    for op in [
        abort(id, "shop/db"),
        op!(RevokeTokenRequest { user: "shop/web", token_id: token_id }),
        op!(UpdateRoleRequest { name: "shop/writer", remove_grants: [grant] }),
        op!(UpdateUserRequest { name: "shop/web", remove_roles: ["shop/writer".to_owned()] }),
        op!(BreakRequest { name: "shop/l", reason: "stuck" }),
        delete("shop/", "shop0"),
        delete_stream("shop/a"),
        erase("shop/a"),
    ] {
        let before = audit_log(&h).len();
        h.ok(op.clone());
        assert_eq!(audit_log(&h).len(), before + 1, "{op:?}");
    }
    h.ok(put("shop/k", ""));
    h.log_in("bank").ok(limit("bank/s", 1));
    h.log_in("admin").ok(limit("shop/s", 1));
    wait(&mut h, 2 * DAY_MS);
    h.log_in("shop").ok(limit("shop/s", 2));
    assert!((30..70).contains(&fill_share(&mut h)), "an idle namespace saves up only one share");
}

#[test]
fn deletions_and_aborts_that_are_never_refused_do_not_fill_the_audit_log() {
    let mut h = small_share();
    h.ok(super::create_user("shop/web", "shop/writer"));
    h.ok(super::create_token("shop/web", "web"));
    h.ok(register(&resource("shop/db", 1)));
    let id = begin(h.log_in("web"));
    h.log_in("shop").ok(put("shop/last", ""));
    let cycle = |h: &mut Harness| {
        h.reason(put("shop/k", "")).is_none() && h.reason(delete("shop/k", "shop/l")).is_none()
    };
    assert!((60..140).contains(&(0..200).take_while(|_| cycle(&mut h)).count()));
    assert_eq!(h.refused(put("shop/k", "")).metadata["quota"], "audit");
    h.ok(delete("shop/", "shop0"));
    let stuck = |number| abort(TransactionId { number, ..id }, "shop/db");
    for second in 1..=2 {
        assert_eq!(h.reason(stuck(second)), Some(Reason::QuotaExceeded));
        h.now_ms += 1_000;
        h.ok(stuck(second));
    }
    h.log_in("web").ok(abort(id, ""));
    h.log_in("bank").ok(put("bank/k", ""));
    h.now_ms += DAY_MS;
    assert!(cycle(h.log_in("shop")));
}
