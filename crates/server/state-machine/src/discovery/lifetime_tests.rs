//! What outlasts an instance and what ends it: an operator's maintenance, and staying critical.

use super::{lost::KEPT_FOR, maintenance::IDS_MAX};
use crate::{Table, testing::Harness};
use quorate_proto::{
    command::v1::{
        AdvanceTime, ExpireSessions, ExpiredSession, Reason, ReportProbe, command::Op,
        outcome::Result as Answer,
    },
    discovery::v1::{
        DeregisterRequest, Health, Instance,
        InstanceState::{self, Draining, Maintenance, Serving},
        ListMaintenanceRequest, Probe, RegisterRequest, RegisterResponse, SetInstanceStateRequest,
    },
};

/// The `registration_id` of an operator's call.
const OPERATOR: u64 = 0;

fn web(id: &str) -> RegisterRequest {
    let (service, address) = ("web".into(), "10.0.0.1:80".into());
    RegisterRequest { service, instance_id: id.into(), address, ..Default::default() }
}

fn register(h: &mut Harness, request: RegisterRequest) -> RegisterResponse {
    match h.outcome(Op::Register(request)).result {
        Some(Answer::Register(response)) => response,
        other => panic!("not registered: {other:?}"),
    }
}

fn deregister(h: &mut Harness, id: &str) {
    let (service, instance_id) = ("web".into(), id.into());
    h.outcome(Op::Deregister(DeregisterRequest { service, instance_id, ..Default::default() }));
}

fn set(id: &str, registration_id: u64, state: InstanceState) -> Op {
    Op::SetInstanceState(SetInstanceStateRequest {
        service: "web".into(),
        instance_id: id.into(),
        state: state.into(),
        registration_id,
        ..Default::default()
    })
}

fn one(h: &Harness) -> Option<Instance> {
    h.view().instance("web", "one").unwrap()
}

/// The ids in maintenance from all pages, and whether each is registered.
fn held(h: &Harness) -> Vec<(String, bool)> {
    let mut request = ListMaintenanceRequest { page_size: 7, ..Default::default() };
    let mut all = Vec::new();
    loop {
        let page = h.view().maintenance(&request).unwrap();
        all.extend(page.entries.into_iter().map(|entry| (entry.instance_id, entry.registered)));
        if page.next_page_token.is_empty() {
            return all;
        }
        request.page_token = page.next_page_token;
    }
}

#[test]
fn only_an_operators_resume_ends_an_operators_maintenance() {
    let mut h = Harness::new();
    register(&mut h, web("one"));
    h.apply(set("one", OPERATOR, Maintenance));
    deregister(&mut h, "one");
    assert_eq!(held(&h), [("one".to_owned(), false)]);
    let again = register(&mut h, web("one"));
    assert!(again.in_maintenance);
    let own = again.registration_id;
    for (caller, state) in [(own, Draining), (own, Serving), (OPERATOR, Draining)] {
        h.apply(set("one", caller, state));
        assert_eq!(one(&h).unwrap().state(), Maintenance);
    }
    assert_eq!(held(&h), [("one".to_owned(), true)]);
    h.apply(set("one", OPERATOR, Serving));
    assert_eq!((one(&h).unwrap().state(), held(&h).len()), (Serving, 0));

    h.apply(set("one", own, Maintenance));
    register(&mut h, web("one"));
    assert_eq!(one(&h).unwrap().state(), Serving, "its own maintenance ends with it");
}

#[test]
fn an_address_gets_its_chosen_id_again_while_that_is_in_maintenance() {
    let mut h = Harness::new();
    let id = register(&mut h, web("")).instance_id;
    h.apply(set(&id, OPERATOR, Maintenance));
    deregister(&mut h, &id);
    let other = register(&mut h, RegisterRequest { address: "10.0.0.2:80".into(), ..web("") });
    assert!(other.instance_id != id && !other.in_maintenance);
    let again = register(&mut h, web(""));
    assert!(again.instance_id == id && again.in_maintenance);
}

#[test]
fn the_ids_in_maintenance_are_bounded_and_can_be_cleared_without_their_instances() {
    let mut h = Harness::new();
    for id in (0..IDS_MAX).map(|n| n.to_string()) {
        register(&mut h, web(&id));
        h.apply(set(&id, OPERATOR, Maintenance));
    }
    register(&mut h, web("one"));
    assert_eq!(h.refused(set("one", OPERATOR, Maintenance)).reason(), Reason::TooLarge);
    deregister(&mut h, "0");
    h.apply(set("0", OPERATOR, Serving));
    assert_eq!(h.refused(set("0", OPERATOR, Serving)).reason(), Reason::InstanceNotFound);
    h.apply(set("one", OPERATOR, Maintenance));
    assert_eq!((one(&h).unwrap().state(), held(&h).len()), (Maintenance, IDS_MAX));
}

/// Lets time pass, and applies a report about "one".
fn report(h: &mut Harness, after_ms: u64, health: Health, remove: bool) {
    h.now_ms += after_ms;
    let Instance { service, instance_id, revision, .. } = one(h).expect("it is not removed yet");
    let (health, detail) = (health.into(), "why".into());
    h.apply(Op::ReportProbe(ReportProbe {
        service,
        instance_id,
        revision,
        health,
        detail,
        remove,
    }));
}

#[test]
fn an_instance_is_removed_only_after_it_was_critical_and_in_service_for_its_whole_limit() {
    let mut h = Harness::new();
    let seconds = |seconds| Some(prost_types::Duration { seconds, nanos: 0 });
    let request = RegisterRequest {
        probe: Some(Probe::tcp()),
        health: Health::Passing.into(),
        ttl: seconds(3_600),
        deregister_critical_after: seconds(60),
        ..web("one")
    };
    let registration_id = register(&mut h, request.clone()).registration_id;
    report(&mut h, 0, Health::Critical, false);
    report(&mut h, 50_000, Health::Warning, false);
    report(&mut h, 0, Health::Critical, false);
    report(&mut h, 50_000, Health::Critical, true);
    h.apply(set("one", OPERATOR, Maintenance));
    report(&mut h, 100_000, Health::Critical, true);
    h.apply(set("one", OPERATOR, Serving));
    report(&mut h, 50_000, Health::Critical, true);
    h.apply(set("one", OPERATOR, Draining));
    report(&mut h, 10_000, Health::Critical, true);
    assert_eq!((one(&h), h.view().sessions().unwrap().len()), (None, 0));

    register(&mut h, RegisterRequest { registration_id, ..request.clone() });
    report(&mut h, 50_000, Health::Critical, true);
    assert_eq!(one(&h).unwrap().health(), Health::Critical, "it returns without getting calls");
    for limit in [-1, 31 * 86_400] {
        let bad = RegisterRequest { deregister_critical_after: seconds(limit), ..request.clone() };
        assert!(h.refused(Op::Register(bad)).message.starts_with("`deregister_critical_after`"));
    }
}

impl Harness {
    /// The command with which the leader expires a session.
    pub(crate) fn expiry(&self, session_id: u64) -> Op {
        let all = self.view().sessions().unwrap();
        let epoch = all.iter().find(|info| info.session.value() == session_id).unwrap().epoch;
        let sessions = vec![ExpiredSession { session_id, epoch }];
        Op::ExpireSessions(ExpireSessions { term: self.term, sessions })
    }
}

#[test]
fn a_service_is_lost_from_the_expiry_of_its_last_instance_until_it_returns_or_is_forgotten() {
    let mut h = Harness::new();
    let lose = |h: &mut Harness, id| {
        let ttl = Some(prost_types::Duration { seconds: 60, nanos: 0 });
        let session = register(h, RegisterRequest { ttl, ..web(id) }).session_id;
        h.apply(h.expiry(session));
        h.view().lost_services(b"", 9).unwrap().0.len()
    };
    let empty = h.state();
    let ends: [fn(&mut Harness); 3] = [
        |h| {
            register(h, web("two"));
            deregister(h, "two");
        },
        |h| {
            let (service, forget_service) = ("web".into(), true);
            let request = DeregisterRequest { service, forget_service, ..Default::default() };
            h.apply(Op::Deregister(request));
        },
        |h| {
            h.now_ms += KEPT_FOR.as_secs() * 1_000;
            h.apply(Op::AdvanceTime(AdvanceTime {}));
        },
    ];
    for end in ends {
        assert_eq!(lose(&mut h, "one"), 1);
        end(&mut h);
        let is_history = |key: &[u8]| key[0] == Table::Change as u8;
        assert!(h.state().keys().all(|key| is_history(key) || empty.contains_key(key)));
    }
    register(&mut h, web("two"));
    assert_eq!(lose(&mut h, "one"), 0, "another instance is left");
}
