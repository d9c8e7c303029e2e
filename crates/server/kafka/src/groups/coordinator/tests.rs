//! Rebalances, sessions, static members, failovers and bounds.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Coordinator, GroupResponse, Identity, Input, Join, Joined, Rejection};
use quorate_proto::kafka::v1::Group;
use quorate_types::{Duration, Instant, Rng};

/// A coordinator with its store. It checks that nothing is answered before it is saved.
struct Rig {
    coordinator: Coordinator,
    now: Instant,
    stored: Group,
    revision: u64,
    tickets: u64,
    answers: BTreeMap<u64, GroupResponse>,
}

impl Rig {
    fn new() -> Self {
        let (now, stored) = (Instant::ZERO, Group::default());
        let coordinator = Coordinator::new(stored.clone(), 0, now, 0);
        Self { coordinator, now, stored, revision: 0, tickets: 0, answers: BTreeMap::new() }
    }

    fn send(&mut self, input: Input) -> u64 {
        self.tickets += 1;
        let ready = self.coordinator.step(self.now, self.tickets, input);
        if let Some(save) = ready.save {
            assert_eq!(save.expected_revision, self.revision);
            (self.stored, self.revision) = (save.group.unwrap(), self.revision + 7);
            self.coordinator.saved(self.revision);
        }
        for (ticket, response) in ready.answers {
            if let GroupResponse::Joined(joined) = &response {
                assert_eq!(joined.generation, self.stored.generation);
                assert!(
                    self.stored.members.iter().any(|member| member.member_id == joined.member_id)
                );
            }
            assert!(self.stored.assigned || !matches!(response, GroupResponse::Synced(_)));
            assert_eq!(self.answers.insert(ticket, response), None);
        }
        self.tickets
    }

    fn ask(&mut self, input: Input) -> GroupResponse {
        let ticket = self.send(input);
        self.answers[&ticket].clone()
    }

    fn pass(&mut self, seconds: u64) {
        let end = self.now.after(Duration::from_secs(seconds));
        while let Some(due) = self.coordinator.deadline().filter(|due| *due <= end) {
            self.now = self.now.max(due);
            self.send(Input::Tick);
            assert!(self.coordinator.deadline().is_none_or(|next| next > self.now));
        }
        self.now = end;
    }

    fn fail_over(&mut self) {
        self.coordinator =
            Coordinator::new(self.stored.clone(), self.revision, self.now, self.tickets);
    }

    fn joined(&self, ticket: u64) -> Joined {
        let GroupResponse::Joined(joined) = self.answers[&ticket].clone() else {
            panic!("not joined")
        };
        joined
    }

    fn beat(&mut self, id: &str, generation: u32) -> GroupResponse {
        self.ask(Input::Heartbeat { identity: who(id), generation })
    }

    /// Syncs, and as the leader gives each member its own id.
    fn sync(&mut self, id: &str) -> u64 {
        let ids = self.stored.members.iter().map(|member| member.member_id.clone());
        let assignments = ids.map(|id| (id.clone(), Bytes::from(id))).collect();
        let generation = self.stored.generation;
        self.send(Input::Sync { identity: who(id), generation, protocol: None, assignments })
    }

    /// A stable group in generation 1, and the ids of its members; the first one leads.
    fn stable<const N: usize>(joins: [Join; N]) -> (Self, [String; N]) {
        let mut rig = Self::new();
        let tickets = joins.map(|join| rig.send(Input::Join(join)));
        rig.pass(1);
        let ids = tickets.map(|ticket| rig.joined(ticket).member_id);
        for id in ids.iter().rev() {
            rig.sync(id);
        }
        assert!(rig.stored.assigned && rig.stored.generation == 1 && rig.stored.leader == ids[0]);
        (rig, ids)
    }
}

fn who(id: &str) -> Identity {
    Identity { member_id: id.to_owned(), instance_id: None }
}

/// A member with a session of 10 seconds, for which a rebalance waits 5.
fn join(client: &str, id: &str) -> Join {
    Join {
        identity: who(id),
        client_id: client.to_owned(),
        session_timeout: Duration::from_secs(10),
        rebalance_timeout: Duration::from_secs(5),
        protocol_type: "consumer".to_owned(),
        protocols: vec![("range".to_owned(), Bytes::from(client.to_owned()))],
        ..Join::default()
    }
}

fn instance(name: &str, id: &str) -> Join {
    let identity = Identity { instance_id: Some(name.to_owned()), ..who(id) };
    Join { identity, ..join(name, id) }
}

fn offering(client: &str, names: &[&str]) -> Join {
    let protocols = names.iter().map(|name| ((*name).to_owned(), Bytes::new())).collect();
    Join { protocols, ..join(client, "") }
}

const REBALANCING: GroupResponse = GroupResponse::Rejected(Rejection::Rebalancing);
const UNKNOWN: GroupResponse = GroupResponse::Rejected(Rejection::UnknownMember);
const FULL: GroupResponse = GroupResponse::Rejected(Rejection::GroupFull);

#[test]
fn a_new_member_gets_its_id_first_and_an_unused_id_expires() {
    let mut rig = Rig::new();
    let [used, unused] = ["a", "b"].map(|client| {
        match rig.ask(Input::Join(Join { asks_for_id: true, ..join(client, "") })) {
            GroupResponse::Rejected(Rejection::MemberIdRequired(id)) => id,
            other => panic!("{other:?}"),
        }
    });
    let ticket = rig.send(Input::Join(join("a", &used)));
    rig.pass(1);
    assert_eq!(rig.joined(ticket).members, [(who(&used), Bytes::from("a"))]);
    rig.pass(10);
    assert_eq!(rig.ask(Input::Join(join("b", &unused))), UNKNOWN);
    assert_eq!(rig.coordinator.deadline(), None);
}

#[test]
fn a_rebalance_waits_for_all_members_and_keeps_the_old_generation_stored() {
    let (mut rig, [a, b]) = Rig::stable([join("a", ""), join("b", "")]);
    let third = rig.send(Input::Join(join("c", "")));
    assert_eq!(rig.beat(&a, 1), REBALANCING);
    let first = rig.send(Input::Join(join("a", &a)));
    assert!(rig.stored.generation == 1 && rig.stored.assigned, "b can still commit");
    rig.send(Input::Join(join("b", &b)));
    assert_eq!((rig.joined(first).members.len(), rig.joined(third).members.len()), (3, 0));
    assert_eq!(rig.beat(&b, 1), GroupResponse::Rejected(Rejection::IllegalGeneration));
    let waiting = rig.sync(&b);
    assert!(!rig.answers.contains_key(&waiting));
    rig.sync(&a);
    assert_eq!(rig.answers[&waiting], GroupResponse::Synced(b.into()));
}

#[test]
fn a_follower_starts_a_rebalance_only_with_new_metadata() {
    let (mut rig, [a, b]) = Rig::stable([join("a", ""), join("b", "")]);
    let same = rig.send(Input::Join(join("b", &b)));
    assert_eq!((rig.joined(same).generation, rig.beat(&a, 1)), (1, GroupResponse::Alive));
    // A member with a cooperative assignor does this after it has revoked partitions.
    rig.send(Input::Join(join("revoked", &b)));
    assert_eq!(rig.beat(&a, 1), REBALANCING);
}

#[test]
fn members_that_are_silent_late_or_leave_are_removed() {
    let (mut rig, [a, b, c]) = Rig::stable([join("a", ""), join("b", ""), join("c", "")]);
    rig.pass(8);
    assert_eq!([rig.beat(&b, 1), rig.beat(&c, 1)], [GroupResponse::Alive, GroupResponse::Alive]);
    rig.pass(2);
    assert_eq!([rig.beat(&a, 1), rig.beat(&b, 1)], [UNKNOWN, REBALANCING]);
    let ticket = rig.send(Input::Join(join("c", &c)));
    rig.pass(5);
    assert_eq!((rig.joined(ticket).leader, rig.beat(&b, 2)), (c.clone(), UNKNOWN));
    let left = rig.ask(Input::Leave(vec![who(&c), who(&a)]));
    assert_eq!(left, GroupResponse::Left(vec![None, Some(Rejection::UnknownMember)]));
    assert_eq!((rig.stored.generation, rig.stored.members.len()), (3, 0));
}

#[test]
fn a_leader_that_never_assigns_is_removed() {
    let mut rig = Rig::new();
    let tickets = ["a", "b"].map(|client| rig.send(Input::Join(join(client, ""))));
    rig.pass(1);
    let [a, b] = tickets.map(|ticket| rig.joined(ticket).member_id);
    let waiting = rig.sync(&b);
    assert_eq!(rig.beat(&a, 1), GroupResponse::Alive);
    rig.pass(5);
    assert_eq!([rig.answers[&waiting].clone(), rig.beat(&a, 1)], [REBALANCING, UNKNOWN]);
}

#[test]
fn a_new_coordinator_continues_the_generation_with_new_sessions() {
    let (mut rig, [a, b]) = Rig::stable([join("a", ""), join("b", "")]);
    rig.pass(8);
    rig.fail_over();
    rig.pass(8);
    assert_eq!(rig.beat(&a, 1), GroupResponse::Alive);
    let ticket = rig.sync(&b);
    assert_eq!(rig.answers[&ticket], GroupResponse::Synced(b.clone().into()));
    rig.send(Input::Join(join("a", &a)));
    rig.send(Input::Join(join("b", &b)));
    rig.fail_over();
    let waiting = rig.sync(&b);
    rig.sync(&a);
    assert_eq!(
        (&rig.answers[&waiting], rig.stored.generation),
        (&GroupResponse::Synced(b.into()), 2)
    );
}

#[test]
fn a_restarted_static_member_keeps_its_assignment_and_fences_its_predecessor() {
    let (mut rig, [a, b]) = Rig::stable([instance("a", ""), instance("b", "")]);
    let ticket = rig.send(Input::Join(instance("a", "")));
    let joined = rig.joined(ticket);
    assert_eq!((joined.generation, &joined.leader, joined.members.len()), (1, &a, 0));
    rig.fail_over();
    let ticket = rig.sync(&joined.member_id);
    assert_eq!(rig.answers[&ticket], GroupResponse::Synced(a.clone().into()));
    let stale = Input::Heartbeat { identity: instance("a", &a).identity, generation: 1 };
    assert_eq!(rig.ask(stale), GroupResponse::Rejected(Rejection::FencedInstance));
    assert_eq!(rig.beat(&b, 1), GroupResponse::Alive);

    let ticket = rig.send(Input::Join(instance("a", &joined.member_id)));
    rig.pass(5);
    assert_eq!(rig.joined(ticket).members.len(), 2, "b stays although it has not joined");
    assert_eq!(
        rig.ask(Input::Leave(vec![instance("b", "").identity])),
        GroupResponse::Left(vec![None])
    );
}

#[test]
fn a_restarted_leader_that_can_skip_the_assignment_still_watches_all_members() {
    let (mut rig, _) = Rig::stable([instance("a", ""), instance("b", "")]);
    for (name, leads, members) in [("a", true, 2), ("b", false, 0)] {
        let ticket =
            rig.send(Input::Join(Join { can_skip_assignment: true, ..instance(name, "") }));
        let joined = rig.joined(ticket);
        assert_eq!((joined.generation, joined.members.len()), (1, members));
        assert_eq!((joined.skips_assignment, joined.leader == joined.member_id), (leads, leads));
    }
}

#[test]
fn the_assignor_is_the_most_preferred_one_that_all_members_have() {
    let (mut rig, _) = Rig::stable([
        offering("a", &["range", "sticky"]),
        offering("b", &["own", "sticky", "range"]),
        offering("c", &["sticky", "range"]),
    ]);
    assert_eq!(rig.stored.protocol, "sticky");
    let connect = Join { protocol_type: "connect".to_owned(), ..join("d", "") };
    for misfit in [offering("d", &["own"]), offering("d", &[]), connect] {
        assert_eq!(
            rig.ask(Input::Join(misfit)),
            GroupResponse::Rejected(Rejection::InconsistentProtocol)
        );
    }
}

#[test]
fn members_bytes_and_sessions_are_bounded() {
    let mut rig = Rig::new();
    let brief = Join { session_timeout: Duration::from_millis(999), ..join("a", "") };
    assert_eq!(
        rig.ask(Input::Join(brief)),
        GroupResponse::Rejected(Rejection::InvalidSessionTimeout)
    );
    let protocols = vec![("range".to_owned(), vec![0; 1 << 20].into())];
    assert_eq!(rig.ask(Input::Join(Join { protocols, ..join("a", "") })), FULL);
    let asking = Input::Join(Join { asks_for_id: true, ..join("a", "") });
    assert_eq!((0..5_000).position(|_| rig.ask(asking.clone()) == FULL), Some(4_096));

    let (mut rig, [a]) = Rig::stable([join("a", "")]);
    rig.coordinator.limit_growth(0);
    assert_eq!(rig.ask(Input::Join(join("b", ""))), FULL);
    let again = rig.send(Input::Join(join("a", &a)));
    assert_eq!(rig.joined(again).generation, 2);
}

#[test]
fn groups_that_kafka_stores_by_default_are_not_full() {
    // 24 consumers of 600 topics, and 2,000 of one. Default clients offer two assignors.
    for (members, subscription) in [(24, 600 * 47), (2_000, 47)] {
        let mut rig = Rig::new();
        let assignors = ["range", "roundrobin"];
        let protocols = assignors.map(|name| (name.to_owned(), vec![0; subscription].into()));
        for _ in 0..members {
            rig.send(Input::Join(Join { protocols: protocols.to_vec(), ..join("a", "") }));
        }
        assert_eq!(rig.coordinator.group().members.len(), members);
    }
}

#[test]
fn any_requests_are_answered_once_and_a_silent_group_ends_empty() {
    for seed in 0..100 {
        let (mut rig, mut rng, mut tickets) = (Rig::new(), Rng::new(seed), Vec::new());
        for _ in 0..100 {
            let members = rig.coordinator.group().members;
            let chosen = members.get(usize::try_from(rng.below(4)).unwrap());
            let id = chosen.map_or("", |member| &member.member_id);
            match rng.below(12) {
                0..4 => tickets.push(rig.send(Input::Join(join("a", id)))),
                4 => tickets.push(rig.send(Input::Join(instance("s", id)))),
                5..8 => tickets.push(rig.sync(id)),
                8 => tickets.push(rig.send(Input::Leave(vec![who(id)]))),
                9 if seed % 2 == 0 => {
                    rig.fail_over();
                    tickets.clear();
                }
                _ => rig.pass(rng.below(5)),
            }
        }
        rig.pass(60);
        assert!(tickets.iter().all(|ticket| rig.answers.contains_key(ticket)), "seed {seed}");
        assert!(rig.stored.members.is_empty(), "seed {seed}");
        assert_eq!((rig.coordinator.deadline(), rig.coordinator.bytes()), (None, 0));
    }
}
