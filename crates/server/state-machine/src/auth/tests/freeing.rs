//! What is never refused still leaves a bounded history, audit log and number of outcomes.

use super::{features::Shop, tenants::*};
use crate::{
    Shares,
    testing::{Harness, delete, put},
};
use quorate_proto::{
    auth::v1::*,
    command::v1::{PublishConfig, Reason, command::Op, outcome::Result as Answer},
    config::v1 as config,
    discovery::v1::{
        DeregisterRequest, Health, InstanceState, RegisterRequest, SetInstanceHealthRequest,
        SetInstanceStateRequest,
    },
    group::v1::{Action, SettleRequest, Settlement},
    kv::v1::DeleteRangeRequest,
    lock::v1::{AcquireRequest, ReleaseRequest},
};

/// The tenant `shop` has 10 kB, and as much for each history.
fn small_history() -> Harness {
    let mut h = cluster_with(Shares { history_bytes: 1, ..Shares::default() });
    let quotas = Quotas { bytes: Some(10_000), ..Quotas::default() };
    h.ok(op!(UpdateNamespaceRequest { name: "shop", quotas: quotas }));
    h.log_in("shop");
    h
}

/// Whether a command passes. Only the history may refuse it.
fn passes(h: &mut Harness, op: Op) -> bool {
    let Some(Answer::Refusal(refusal)) = h.outcome(op).result else { return true };
    assert_eq!(refusal.metadata.get("quota").map(String::as_str), Some("history"), "{refusal:?}");
    false
}

/// Repeats a cycle that replaces at least 1 kB until it is refused, and again after the compaction.
fn assert_bounded(h: &mut Harness, mut cycle: impl FnMut(&mut Harness, usize) -> bool) {
    let count = (0..30).take_while(|number| cycle(h, *number)).count();
    assert!((3..=11).contains(&count), "{count}");
    wait(h, 61_000);
    assert!(cycle(h, count));
}

fn long_session(h: &mut Harness) -> u64 {
    let ttl = prost_types::Duration { seconds: 600, nanos: 0 };
    h.ok(op!(quorate_proto::session::v1::OpenSessionRequest { ttl: ttl }));
    h.index().value()
}

fn register_instance(session_id: u64) -> Op {
    let metadata = [("k".to_owned(), "v".repeat(1_000))];
    op!(RegisterRequest {
        service: "shop/s",
        instance_id: "a",
        address: "10.0.0.1:80",
        metadata: metadata,
        session_id: session_id
    })
}

#[test]
fn creating_and_deleting_is_refused_at_the_limit_of_the_history() {
    let value = "v".repeat(1_000);
    let request = config::PublishRequest {
        name: "shop/d".into(),
        content: value.clone(),
        ..Default::default()
    };
    let request = config::PublishRequest { format: config::Format::Text.into(), ..request };
    for kind in 0..3 {
        let mut h = small_history();
        let (creation, deletion) = [
            (put("shop/k", &value), delete("shop/k", "")),
            (
                op!(PublishConfig { request: request.clone() }),
                op!(config::DeleteRequest { name: "shop/d" }),
            ),
            (
                register_instance(long_session(&mut h)),
                op!(DeregisterRequest { service: "shop/s", instance_id: "a" }),
            ),
        ][kind]
            .clone();
        assert_bounded(&mut h, |h, _| {
            let is_created = passes(h, creation.clone());
            is_created.then(|| h.ok(deletion.clone())).is_some()
        });
    }
}

#[test]
fn handing_a_lock_from_waiter_to_waiter_is_refused_at_the_limit_of_the_history() {
    let mut h = small_history();
    let sessions = [long_session(&mut h), long_session(&mut h)];
    let acquire = |turn: usize| {
        op!(AcquireRequest {
            name: "shop/l",
            session_id: sessions[turn % 2],
            value: "v".repeat(1_000)
        })
    };
    let Answer::Acquire(first) = answer(&mut h, acquire(1)) else { panic!("not granted") };
    let mut token = first.fencing_token;
    assert_bounded(&mut h, |h, turn| {
        if let Some((_, refused)) = h.apply(acquire(turn)).outcomes.pop() {
            assert!(format!("{refused:?}").contains("history"), "{refused:?}");
            return false;
        }
        let released = h.apply(op!(ReleaseRequest { name: "shop/l", fencing_token: token }));
        let granted = released.outcomes.into_iter().find_map(|(_, outcome)| match outcome.result {
            Some(Answer::Acquire(granted)) => Some(granted.fencing_token),
            _ => None,
        });
        token = granted.expect("the waiter gets it");
        true
    });
}

#[test]
fn changes_of_health_and_state_are_refused_at_the_limit_of_the_history() {
    let health = |turn: usize| {
        let health = [Health::Critical, Health::Passing][turn % 2];
        op!(SetInstanceHealthRequest { service: "shop/s", instance_id: "a", health: health })
    };
    let state = |turn: usize| {
        let state = [InstanceState::Draining, InstanceState::Serving][turn % 2];
        op!(SetInstanceStateRequest { service: "shop/s", instance_id: "a", state: state })
    };
    for change in [health as fn(usize) -> Op, state] {
        let mut h = small_history();
        let session = long_session(&mut h);
        h.ok(register_instance(session));
        assert_bounded(&mut h, |h, turn| {
            h.ok(delete("shop/k", ""));
            h.ok(put("shop/k", ""));
            passes(h, change(turn))
        });
    }
}

#[test]
fn the_event_of_a_removal_names_each_grant_and_role_once() {
    let mut h = cluster();
    h.log_in("shop").ok(super::create_user("shop/web", "shop/writer"));
    let grants = vec![Grant::on_prefix(Access::Write, Kind::Key, "shop/"); 256];
    let roles = vec!["shop/writer".to_owned(); 32];
    h.ok(op!(UpdateRoleRequest { name: "shop/writer", remove_grants: grants }));
    h.ok(op!(UpdateUserRequest { name: "shop/web", remove_roles: roles }));
    for event in audit_log(&h).iter().rev().take(2) {
        assert!(event.contains("\"-") && !event.contains(", -"), "{event}");
    }
}

#[test]
fn a_full_namespace_settles_with_any_numbered_id() {
    let mut shop = Shop::new(0);
    let session = shop.session("numbered");
    shop.create_group("shop/g");
    let deliveries = shop.fetch("shop/g", 2);
    shop.set_quota(1);
    for (delivery, action) in deliveries.iter().zip([Action::Retry, Action::Park]) {
        let (position, delivery_id) = (delivery.position, delivery.delivery_id);
        let settlement =
            Settlement { position, delivery_id, action: action.into(), ..Default::default() };
        let settle = |sequence: u64| {
            let id = format!("{session}:{}:1", sequence + position);
            op!(SettleRequest {
                group: "shop/g",
                settlements: [settlement.clone()],
                request_id: id
            })
        };
        let first = answer(&mut shop.h, settle(100));
        assert_eq!(answer(&mut shop.h, settle(100)), first);
        assert_eq!(shop.h.reason(settle(200)), Some(Reason::QuotaExceeded), "it ends nothing");
    }
    assert_eq!(deliveries.len(), 2);
}

#[test]
fn a_view_recalls_the_outcome_of_a_request_only_for_its_user() {
    let mut h = cluster();
    let session = begin(h.log_in("shop")).session;
    for id in [uuid(7), format!("{session}:1:1")] {
        let deletion = |key: &'static str| op!(DeleteRangeRequest { key: key, request_id: &id });
        let recall = |h: &Harness, user: &str, key| {
            let rights = h.view().rights_of_token(&super::secret(user).unwrap().sha256).unwrap();
            h.view().recall(&deletion(key), rights.into()).unwrap()
        };
        h.ok(put("shop/k", ""));
        assert_eq!(recall(&h, "shop", "shop/k"), None);
        let outcome = h.outcome(deletion("shop/k"));
        assert_eq!(recall(&h, "shop", "shop/k"), Some(outcome));
        assert_eq!(recall(&h, "shop", "shop/other"), None);
        assert_eq!(recall(&h, "bank", "shop/k"), None);
    }
}
