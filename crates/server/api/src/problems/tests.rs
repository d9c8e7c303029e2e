//! Tests of the scan on a state machine, with a clock that they move.

use std::sync::Arc;

use super::{
    board::{Found, KEPT_PER_SHARE, LISTED_PER_CODE},
    scanner::Scanner,
    source::OBJECTS_PER_PAGE,
};
use quorate_proto::{
    auth::v1::{self as auth, Mode, Secret},
    cluster::v1::ProblemCode,
    command::v1::{self as command, command::Op, outcome::Result as Answer},
    discovery::v1::{Health, RegisterRequest},
    event::v1::{AppendRequest, DeleteStreamRequest, Event},
    group::v1::{self as group, Action},
    kafka::v1 as kafka,
    kv::v1::PutRequest,
    shard::v1::{DefineRequest, ShardSet},
};
use quorate_saga::{Definition, Queue, Step};
use quorate_state_machine::{Rights, View, testing::Harness};
use quorate_types::LogTime;

/// A request with these fields, and defaults in the others.
macro_rules! with {
    ($($path:ident)::+ { $($fields:tt)* }) => { $($path)::+ { $($fields)*, ..Default::default() } };
}

struct Node {
    h: Harness,
    scanner: Scanner,
}

fn secret(token: &str) -> Secret {
    Secret { sha256: format!("{token:32}").into(), scram: None }
}

impl Node {
    fn new() -> Self {
        Self { h: Harness::new(), scanner: Scanner::default() }
    }

    #[track_caller]
    fn run(&mut self, op: Op) -> Answer {
        let answer = self.h.outcome(op).result.unwrap();
        assert!(!matches!(answer, Answer::Refusal(_)), "{answer:?}");
        answer
    }

    fn now(&self) -> LogTime {
        LogTime::from_millis(self.h.now_ms)
    }

    /// Returns the number of rows that the step has read.
    fn step(&self) -> usize {
        let before = self.h.store.read().rows;
        self.scanner.step(
            &View::new(Arc::clone(&self.h.store) as _),
            self.h.index(),
            self.now(),
            &|_| {},
        );
        self.h.store.read().rows - before
    }

    /// Lets time pass, and finishes the scan.
    fn after(&mut self, millis: u64) -> Found {
        self.h.now_ms += millis;
        while self.scanner.is_due(self.h.index(), self.now()) {
            self.step();
        }
        self.scanner.list(None, self.now())
    }

    fn codes_after(&mut self, millis: u64) -> Vec<ProblemCode> {
        self.after(millis).problems.iter().map(|problem| problem.code()).collect()
    }

    fn register(&mut self, service: &str, id: &str, health: Health) {
        let (service, instance_id, address) = (service.into(), id.into(), "10.0.0.1:80".into());
        let health = health.into();
        self.run(Op::Register(with!(RegisterRequest { service, instance_id, address, health })));
    }

    /// Appends an event, and lets the groups count it.
    fn append(&mut self, stream: &str) {
        let events = vec![with!(Event { r#type: "T".into() })];
        self.run(Op::Append(with!(AppendRequest { stream: stream.into(), events })));
        self.h.now_ms += 200;
        self.run(Op::AdvanceTime(command::AdvanceTime {}));
    }

    /// Appends what anyone who may write to the stream can.
    fn forge(&mut self, stream: &str, kind: &str, id: &str) {
        let (key, tags) = (Some(id.to_owned().into()), vec![format!("saga:{id}")]);
        let events = vec![with!(Event { r#type: kind.into(), key, tags })];
        self.run(Op::Append(with!(AppendRequest { stream: stream.into(), events })));
    }

    fn put(&mut self, key: &str, value: &str) {
        let (key, value) = (key.to_owned().into(), value.to_owned().into());
        self.run(Op::Put(with!(PutRequest { key, value })));
    }

    fn enforce(&mut self) {
        let (secret, mode) = (Some(secret("admin")), Mode::Enforce.into());
        self.run(Op::InitAuth(auth::InitRequest { secret, ttl: None, mode }));
    }

    fn create_group(&mut self, name: &str, stream: &str) {
        let group = Some(with!(group::Group { name: name.into(), stream: stream.into() }));
        self.run(Op::CreateGroup(with!(group::CreateRequest { group })));
    }

    fn settle_one(&mut self, name: &str, action: Action) {
        let fetch = with!(group::FetchRequest { group: name.into(), consumer: "c".into(), max: 1 });
        let Answer::Fetch(given) = self.run(Op::Fetch(fetch)) else { panic!("not fetched") };
        let command::Delivery { position, delivery_id, .. } = given.deliveries[0];
        let (action, reason) = (action.into(), "secret".into());
        let settlements = vec![with!(group::Settlement { position, delivery_id, action, reason })];
        self.run(Op::Settle(with!(group::SettleRequest { group: name.into(), settlements })));
    }

    /// Creates a namespace, and returns the rights of a reader of it.
    fn tenant(&mut self, name: &str) -> Rights {
        let (user, roles) = (format!("{name}/app"), vec![format!("{name}/reader")]);
        self.run(Op::CreateNamespace(with!(auth::CreateNamespaceRequest { name: name.into() })));
        self.run(Op::CreateUser(with!(auth::CreateUserRequest { name: user.clone(), roles })));
        let token = with!(auth::CreateTokenRequest { user, secret: Some(secret(name)) });
        self.run(Op::CreateToken(token));
        self.h.view().rights_of_token(&secret(name).sha256).unwrap()
    }
}

#[test]
fn a_step_reads_a_bounded_part_and_an_idle_scan_reads_nothing() {
    let mut node = Node::new();
    for number in 0..6 * OBJECTS_PER_PAGE {
        node.register(&format!("many-{number}"), "a", Health::Critical);
        node.register("wide", &format!("{number:04}"), Health::Critical);
    }
    node.register("wide", "last", Health::Passing);
    node.append("in");
    node.create_group("g", "in");
    node.settle_one("g", Action::Park);

    assert!(node.step() < 3 * OBJECTS_PER_PAGE);
    let early = node.scanner.list(None, node.now());
    assert_eq!(early.unchecked[0].reason, "this node has not finished its scan of services");
    assert!(early.problems.iter().any(|problem| problem.object == "g"), "it waits for no other");
    while node.scanner.is_due(node.h.index(), node.now()) {
        assert!(node.step() < 3 * OBJECTS_PER_PAGE);
    }
    let Found { problems, omitted, unchecked } = node.after(0);
    assert_eq!((problems.len(), unchecked.len()), (LISTED_PER_CODE + 1, 0));
    assert_eq!(omitted[0].count as usize, 6 * OBJECTS_PER_PAGE - LISTED_PER_CODE);
    node.h.now_ms += 3_600_000;
    assert_eq!(node.step(), 0);
}

#[test]
fn a_flood_hides_no_other_tenant_and_shows_in_none_of_its_counts() {
    let mut node = Node::new();
    node.enforce();
    let [bank, shop, idle] = ["bank", "shop", "idle"].map(|name| node.tenant(name));
    let flood = KEPT_PER_SHARE + 5;
    for number in 0..flood {
        node.register(&format!("bank/{number}"), "a", Health::Critical);
    }
    node.register("shop/web", "a", Health::Critical);
    node.append("bank/in");
    node.create_group("shop/g", "bank/in");
    node.settle_one("shop/g", Action::Park);

    let all = node.after(0).problems;
    assert!(all.iter().any(|problem| problem.object == "shop/web"));
    assert!(all.iter().any(|problem| problem.summary.contains("secret")));
    let seen = |rights| {
        let Found { problems, omitted, unchecked } = node.scanner.list(Some(rights), node.now());
        assert_eq!(unchecked, []);
        assert!(!format!("{problems:?}").contains("secret"), "it needs the group and the stream");
        (problems.len(), omitted.iter().map(|left| left.count as usize).sum::<usize>())
    };
    assert_eq!(seen(&bank), (LISTED_PER_CODE, flood - LISTED_PER_CODE));
    assert_eq!([seen(&shop), seen(&idle)], [(2, 0), (0, 0)]);
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_tenant_sees_only_its_own_problems_of_sagas_and_its_own_overflow() {
    let mut node = Node::new();
    node.enforce();
    let [bank, shop, idle] = ["bank", "shop", "idle"].map(|name| node.tenant(name));
    (0..2_480).for_each(|number| node.forge(&format!("bank/{number}"), "SagaRetried", "x"));
    let definition = Definition::new([Step::new("a", "http://shop/a")]);
    let definition = serde_json::to_string(&definition).unwrap();
    node.put("shop/q/stuck", &format!(r#"{{"state":"stuck","definition":{definition}}}"#));
    node.put("shop/q/waits", &format!(r#"{{"definition":{definition}}}"#));
    node.forge("shop/q", "SagaRetried", "deleted");
    node.forge("shop/q", "SagaStuck", "given-up");
    node.forge("shop/q", "SagaStuck", "stuck");
    let stuck_since = node.now().to_timestamp();
    node.after(5_000);

    let all = node.after(10_000);
    assert!(all.unchecked[0].reason.contains(r#"in namespace "bank""#), "{:?}", all.unchecked);
    let [bank, shop, idle] =
        [bank, shop, idle].map(|own| node.scanner.list(Some(&own), node.now()));
    assert_eq!(bank.unchecked, all.unchecked);
    assert!(bank.problems.iter().all(|problem| problem.object.starts_with("bank/")));
    let seen = Vec::from_iter(shop.problems.iter().map(|problem| problem.object.as_str()));
    assert_eq!(seen, ["shop/q/stuck", "shop/q/deleted", "shop/q"]);
    assert_eq!(shop.problems[0].since, Some(stuck_since));
    assert_eq!((shop.unchecked, shop.omitted), (vec![], vec![]));
    assert_eq!((idle.problems, idle.unchecked, idle.omitted), (vec![], vec![], vec![]));
}

#[test]
fn a_key_without_a_saga_is_a_problem_only_with_its_own_event_and_a_group() {
    let mut node = Node::new();
    (0..200).for_each(|number| node.put(&format!("config/{number}"), "ordinary"));
    node.forge("config", "SagaStuck", "7");
    assert_eq!(node.codes_after(0), []);
    let group = Some(Queue::new("config").unwrap().group());
    node.run(Op::CreateGroup(with!(group::CreateRequest { group })));
    let found = node.after(500).problems;
    assert_eq!(Vec::from_iter(found.iter().map(|problem| &problem.object)), ["config/7"]);
}

#[test]
fn a_new_shard_set_has_some_seconds_to_get_members() {
    let mut node = Node::new();
    let set = Some(with!(ShardSet { name: "s".into(), service: "s".into(), shard_count: 2 }));
    node.run(Op::DefineShards(with!(DefineRequest { set })));
    assert_eq!([node.codes_after(0), node.codes_after(4_000)], [[], []]);
    assert_eq!(node.codes_after(1_000), [ProblemCode::ShardUnserved]);
}

#[test]
fn a_group_lags_only_without_progress_or_when_it_is_minutes_behind() {
    let mut node = Node::new();
    node.create_group("g", "in");
    let first = node.now().to_timestamp();
    (0..9).for_each(|_| node.append("in"));
    assert_eq!(node.codes_after(5_000), []);
    assert_eq!(node.after(5_000).problems[0].since, Some(first));
    for _ in 0..7 {
        node.settle_one("g", Action::Acknowledge);
        assert_eq!(node.codes_after(4_000), []);
    }
    node.h.now_ms += 300_000;
    node.settle_one("g", Action::Acknowledge);
    assert_eq!(node.codes_after(0), [ProblemCode::GroupLagging]);
    node.settle_one("g", Action::Acknowledge);
    assert_eq!(node.codes_after(500), []);
}

#[test]
fn missed_events_are_listed_for_an_hour_and_not_again_after_a_restart() {
    let mut node = Node::new();
    node.create_group("g", "in");
    assert_eq!(node.codes_after(0), []);
    node.append("in");
    node.run(Op::DeleteStream(with!(DeleteStreamRequest { stream: "in".into() })));
    node.run(Op::Fetch(with!(group::FetchRequest {
        group: "g".into(),
        consumer: "c".into(),
        max: 1
    })));
    assert_eq!(node.codes_after(500), [ProblemCode::GroupMissedEvents]);
    assert_eq!(node.codes_after(3_599_000), [ProblemCode::GroupMissedEvents]);
    assert_eq!(node.codes_after(1_000), []);
    node.scanner = Scanner::default();
    assert_eq!(node.codes_after(0), []);
}

#[test]
fn a_kafka_group_lags_only_in_the_topics_that_its_members_consume() {
    for (topic, expected) in [("old", 1), ("new", 0)] {
        let mut node = Node::new();
        ["old", "new"].into_iter().for_each(|stream| node.append(stream));
        let offsets = vec![with!(kafka::Offset { topic: "old".into(), offset: 0 })];
        let commit = with!(kafka::CommitOffsetsRequest { group: "g".into(), offsets });
        node.run(Op::CommitOffsets(commit));
        // Version 0, one topic, and its partition 0.
        let assignment = format!("\0\0\0\0\0\x01\0\x03{topic}\0\0\0\x01\0\0\0\0").into();
        let members = vec![with!(kafka::Member { member_id: "m".into(), assignment })];
        let (name, protocol_type) = ("g".into(), "consumer".into());
        let group = Some(with!(kafka::Group { name, protocol_type, members, assigned: true }));
        let expected_revision = node.h.index().value();
        node.run(Op::SaveKafkaGroup(with!(kafka::SaveGroupRequest { group, expected_revision })));
        node.after(5_000);
        assert_eq!(node.codes_after(120_000).len(), expected);
    }
}

#[test]
fn a_kafka_group_lags_while_its_offset_does_not_advance() {
    let mut node = Node::new();
    (0..2).for_each(|_| node.append("in"));
    for offset in 0..=2 {
        let offsets = vec![with!(kafka::Offset { topic: "in".into(), offset })];
        node.run(Op::CommitOffsets(with!(kafka::CommitOffsetsRequest {
            group: "g".into(),
            offsets
        })));
        assert_eq!([node.codes_after(5_000), node.codes_after(110_000)], [[], []]);
        let expected = Vec::from_iter((offset < 2).then_some(ProblemCode::KafkaGroupLagging));
        assert_eq!(node.codes_after(10_000), expected);
    }
}
