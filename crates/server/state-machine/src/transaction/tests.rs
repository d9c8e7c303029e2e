//! Decisions, their retention and their permissions. The simulator searches further.

use std::sync::Arc;

use crate::{
    MachineConfig,
    core::Table,
    limit_deletion,
    testing::{Decided as _, Harness, range},
};
use quorate_proto::{
    AUDIT_STREAM,
    auth::v1::{self as auth, Access, Grant, Kind},
    command::v1::{FoundCluster, Reason, command::Op, outcome::Result as Answer},
    event::v1::{AppendRequest, Event, append_request::Expected},
    kv::v1::{self as kv, compare, request_op::Request},
    session::v1::{CloseSessionRequest, OpenSessionRequest},
    transaction::v1::*,
};
use quorate_raft::Payload;
use quorate_types::TransactionId;

const UUID: &str = "6f1d7b1e-0000-4000-8000-000000000001";
const OTHER_UUID: &str = "6f1d7b1e-0000-4000-8000-000000000002";

/// A founded cluster with the resources `a` and `b`, and a session.
struct World {
    h: Harness,
    /// The id of that session's transaction 0.
    id: TransactionId,
}

fn found(h: &mut Harness, cluster_id: &str) {
    let (cluster_id, state_format) = (cluster_id.into(), crate::FEATURE_LEVEL);
    h.apply(Op::FoundCluster(FoundCluster { cluster_id, members: Vec::new(), state_format }));
}

fn open(h: &mut Harness) -> TransactionId {
    let opened = h.outcome(Op::OpenSession(OpenSessionRequest::default())).result;
    let Some(Answer::OpenSession(opened)) = opened else { panic!("not opened: {opened:?}") };
    let cluster = h.view().cluster_id().unwrap().unwrap();
    TransactionId { cluster, session: quorate_types::SessionId::new(opened.session_id), number: 0 }
}

fn resource(name: &str) -> Option<Resource> {
    let resource_id = if name == "a" { UUID } else { OTHER_UUID };
    Some(Resource { name: name.into(), resource_id: resource_id.into() })
}

fn register(resource: Option<Resource>) -> Op {
    Op::RegisterResource(RegisterResourceRequest { resource })
}

fn txn(request: Request) -> kv::TxnRequest {
    kv::TxnRequest { success: vec![kv::RequestOp { request: Some(request) }], ..Default::default() }
}

/// Puts the key `k` if it has this version.
fn put_at(version: u64) -> Option<Box<kv::TxnRequest>> {
    let compare = vec![kv::Compare {
        key: "k".into(),
        operator: compare::Operator::Equal.into(),
        target: Some(compare::Target::Version(version)),
        ..Default::default()
    }];
    let put = Request::Put(kv::PutRequest { key: "k".into(), ..Default::default() });
    Some(Box::new(kv::TxnRequest { compare, ..txn(put) }))
}

fn delete_all() -> Option<Box<kv::TxnRequest>> {
    let all =
        kv::DeleteRangeRequest { key: "a".into(), range_end: "z".into(), ..Default::default() };
    Some(Box::new(txn(Request::DeleteRange(all))))
}

/// Appends an event with this id to the stream `s`.
fn append(id: &str, expected: Option<u64>) -> Option<Box<AppendRequest>> {
    let events = vec![Event { id: id.into(), r#type: "T".into(), ..Event::default() }];
    let expected = expected.map(Expected::ExpectedVersion);
    Some(Box::new(AppendRequest { stream: "s".into(), events, expected, ..Default::default() }))
}

impl World {
    fn new(config: MachineConfig) -> Self {
        let mut h = Harness::with(config);
        found(&mut h, UUID);
        h.apply(register(resource("a")));
        h.apply(register(resource("b")));
        let id = open(&mut h);
        Self { h, id }
    }

    fn id(&self, number: u64) -> String {
        TransactionId { number, ..self.id }.to_string()
    }

    /// A commit with one branch in each of these resources, numbered from 0.
    fn request(&self, number: u64, resources: &[&str]) -> CommitRequest {
        let branch = |(name, number): (&&str, u32)| Branch {
            resource: resource(name),
            number,
            finished: false,
        };
        let branches = resources.iter().zip(0..).map(branch).collect();
        CommitRequest { transaction_id: self.id(number), branches, keys: None, events: None }
    }

    fn decide(&mut self, op: Op) -> Transaction {
        match self.h.outcome(op).result {
            Some(Answer::CommitTransaction(commit)) => commit.transaction.unwrap(),
            Some(Answer::AbortTransaction(abort)) => abort.transaction.unwrap(),
            other => panic!("not decided: {other:?}"),
        }
    }

    fn commit(&mut self, number: u64, resources: &[&str]) -> Transaction {
        self.decide(Op::CommitTransaction(self.request(number, resources)))
    }

    fn abortion(&self, number: u64, resource: &str) -> Op {
        let (transaction_id, resource) = (self.id(number), resource.into());
        AbortRequest { transaction_id, resource, reason: "private".into(), prepared: false }.into()
    }

    fn abort(&mut self, number: u64) -> Transaction {
        self.decide(self.abortion(number, ""))
    }

    fn branch(&self, (transaction, number): (u64, u32)) -> BranchId {
        BranchId { transaction_id: self.id(transaction), number }
    }

    fn finish(&mut self, name: &str, branch: (u64, u32)) -> u32 {
        let resources = vec![FinishedBranches {
            resource: resource(name),
            branches: vec![self.branch(branch)],
        }];
        match self.h.outcome(Op::FinishBranches(FinishRequest { resources })).result {
            Some(Answer::FinishBranches(done)) => done.finished_count,
            other => panic!("not finished: {other:?}"),
        }
    }

    fn verdict(&self, name: &str, branch: (u64, u32)) -> Verdict {
        let request =
            ResolveRequest { resource: resource(name), branches: vec![self.branch(branch)] };
        let response = self.h.view().transaction_verdicts(&request).unwrap();
        Verdict::try_from(response.verdicts[0]).unwrap()
    }

    fn close(&mut self) {
        let session_id = self.id.session.value();
        self.h.apply(Op::CloseSession(CloseSessionRequest { session_id, ..Default::default() }));
    }

    fn wait(&mut self, hours: u64) {
        for _ in 0..hours {
            self.h.now_ms += 3_600_000;
            self.h.apply_payload(Payload::Noop);
        }
    }

    /// The version of the key `k`, and the last position of events.
    fn written(&self) -> (u64, u64) {
        let kvs = self.h.view().range(&range("k", "", 0)).unwrap().kvs;
        (kvs.first().map_or(0, |kv| kv.version), self.h.machine.head().position.value())
    }

    fn log_in(&mut self, user: &str) {
        self.h.actor = Some(self.h.view().rights_of_user(user).unwrap().actor());
    }

    /// Enforces permissions, with users that each have one grant on a resource.
    fn enforce(&mut self, users: &[(&str, Access, &str)]) {
        let secret = Some(auth::Secret { sha256: vec![1; 32].into(), scram: None });
        let mode = auth::Mode::Enforce.into();
        self.h.apply(Op::InitAuth(auth::InitRequest { secret, ttl: None, mode }));
        self.log_in("admin");
        for &(name, access, resource) in users {
            let (grants, roles) =
                (vec![Grant::exact(access, Kind::Resource, resource)], vec![name.to_owned()]);
            self.h.apply(Op::CreateRole(auth::CreateRoleRequest {
                name: name.into(),
                grants,
                ..Default::default()
            }));
            self.h.apply(Op::CreateUser(auth::CreateUserRequest {
                name: name.into(),
                roles,
                ..Default::default()
            }));
        }
    }

    /// The types of the audit events of a command.
    fn audited(&mut self, op: Op) -> Vec<String> {
        let blocks = self.h.apply(op).events;
        let audit = blocks.iter().filter(|block| block.stream() == AUDIT_STREAM);
        audit.flat_map(|block| block.events()).map(|event| event.kind().to_owned()).collect()
    }
}

#[test]
fn a_write_changes_keys_and_streams_or_neither() {
    let mut w = World::new(MachineConfig::default());
    let write = |keys, events| Op::Write(WriteRequest { keys, events, request_id: String::new() });
    w.h.apply(write(put_at(0), append(UUID, Some(0))));
    assert_eq!(w.written(), (1, 1));
    let before = w.h.state();
    let failed = w.h.outcome(write(put_at(0), append("", None))).result;
    assert!(matches!(failed, Some(Answer::Write(WriteResponse { succeeded: false, .. }))));
    let refused = w.h.refused(write(put_at(1), append("", Some(0))));
    assert_eq!(refused.reason(), Reason::WrongExpectedVersion);
    assert_eq!(w.h.refused(write(put_at(1), append(UUID, None))).reason(), Reason::EventIdExists);
    assert_eq!(w.h.state(), before);
    let retried = Op::Write(WriteRequest {
        keys: put_at(1),
        events: append("", None),
        request_id: UUID.into(),
    });
    assert_eq!(w.h.outcome(retried.clone()), w.h.outcome(retried));
    assert_eq!(w.written(), (2, 2));
}

#[test]
fn the_first_decision_wins_and_only_listed_branches_commit() {
    let mut w = World::new(MachineConfig::default());
    assert_eq!(w.verdict("a", (1, 0)), Verdict::Wait);
    let request =
        CommitRequest { keys: put_at(0), events: append("", None), ..w.request(1, &["a", "b"]) };
    let first = w.decide(Op::CommitTransaction(request.clone()));
    assert_eq!((first.state(), first.last_position), (State::Committed, 1));
    assert_eq!(w.decide(Op::CommitTransaction(request)), first);
    assert_eq!((w.abort(1), w.written()), (first, (1, 1)));
    assert_eq!(w.abort(2).cause, "REQUESTED");
    assert_eq!(w.commit(2, &["a"]).state(), State::Aborted);
    w.close();
    assert_eq!(w.commit(3, &["a"]).cause, "SESSION_ENDED");
    assert_eq!([w.verdict("a", (1, 0)), w.verdict("b", (1, 1))], [Verdict::Commit; 2]);
    for branch in [(1, 1), (1, 2), (2, 0), (3, 0)] {
        assert_eq!(w.verdict("a", branch), Verdict::Rollback, "{branch:?}");
    }
    w.id.session = quorate_types::SessionId::new(1_000);
    let early = w.abortion(1, "");
    assert_eq!(w.h.refused(early).reason(), Reason::TransactionNotFound, "it may still be opened");
}

#[test]
fn a_commit_that_fails_leaves_only_its_abort() {
    let mut w = World::new(MachineConfig { unfinished_max: 2, ..MachineConfig::default() });
    w.commit(9, &["b"]);
    let mut wrong = w.request(5, &["a", "b"]);
    wrong.branches[1].resource = Some(Resource { name: "b".into(), resource_id: UUID.into() });
    for (cause, request) in [
        ("COMPARISON_FAILED", CommitRequest { keys: put_at(7), ..w.request(1, &["a"]) }),
        (
            "WRONG_EXPECTED_VERSION",
            CommitRequest { keys: put_at(0), events: append("", Some(7)), ..w.request(2, &["a"]) },
        ),
        ("RESOURCE_NOT_FOUND", w.request(3, &["a", "c"])),
        ("TOO_MANY_UNFINISHED", w.request(4, &["b", "b"])),
        ("WRONG_RESOURCE", wrong),
    ] {
        let harmless =
            CommitRequest { transaction_id: request.transaction_id.clone(), ..Default::default() };
        let aborted = w.decide(Op::CommitTransaction(request));
        assert_eq!((aborted.state(), &*aborted.cause), (State::Aborted, cause));
        assert_eq!(w.decide(Op::CommitTransaction(harmless)), aborted);
    }
    let counts = w.h.view().transaction_counts().unwrap();
    assert_eq!((counts.commits, counts.aborts, counts.in_doubt, w.written()), (1, 5, 1, (0, 0)));
    assert_eq!(w.commit(6, &["a", "a", "b"]).state(), State::Committed);
}

#[test]
fn the_limits_of_deletions_refuse_a_commit_without_a_decision() {
    let mut w = World::new(MachineConfig::default());
    let limits = quorate_proto::kv::v1::SetWriteLimitsRequest { keys: 1_024, ..Default::default() };
    w.h.apply(Op::SetWriteLimits(limits));
    let commit =
        Op::CommitTransaction(CommitRequest { keys: delete_all(), ..w.request(1, &["a"]) });
    let write = Op::Write(WriteRequest { keys: delete_all(), ..Default::default() });
    w.h.put("k", "");
    for op in [&commit, &write] {
        assert_eq!(w.h.refused(limit_deletion(op.clone(), 1).unwrap()).reason(), Reason::TooLarge);
    }
    (0..1_024).for_each(|key| _ = w.h.put(&format!("l{key}"), ""));
    assert_eq!(w.h.refused(commit).reason(), Reason::TooLarge);
    assert_eq!((w.verdict("a", (1, 0)), w.written()), (Verdict::Wait, (1, 0)));
}

#[test]
fn a_dropped_commit_is_never_rolled_back_or_repeated_and_all_rows_go_in_the_end() {
    let mut w = World::new(MachineConfig::default());
    let rows = w.h.state().len();
    w.commit(1, &["a", "b"]);
    w.commit(2, &["a"]);
    w.abort(4);
    assert_eq!([w.finish("a", (1, 0)), w.finish("a", (1, 0)), w.finish("a", (1, 1))], [1, 0, 0]);
    w.finish("a", (2, 0));
    w.wait(1);
    assert_eq!(w.verdict("b", (1, 1)), Verdict::Commit, "an unfinished decision stays");
    assert_eq!(w.verdict("a", (2, 0)), Verdict::Unknown);
    assert_eq!([w.commit(2, &["a"]).state(), w.abort(2).state()], [State::Unknown; 2]);
    assert_eq!([w.commit(3, &[]).cause, w.commit(4, &[]).cause], ["FORGOTTEN"; 2]);
    assert_eq!(w.verdict("a", (5, 0)), Verdict::Wait);
    w.finish("b", (1, 1));
    w.wait(15 * 24);
    w.close();
    w.wait(7 * 24 - 1);
    assert_eq!([w.verdict("a", (1, 0)), w.verdict("a", (2, 0))], [Verdict::Unknown; 2]);
    w.wait(7 * 24 + 1);
    assert_eq!((w.h.state().len(), w.h.machine.next_timer()), (rows - 1, None));
}

#[test]
fn too_many_decisions_are_dropped_and_their_ranges_lose_the_lowest_gaps() {
    let mut w = World::new(MachineConfig { kept_decisions: 1, ..MachineConfig::default() });
    for number in (1..=67).map(|half| 2 * half) {
        w.commit(number, &[]);
    }
    // 66 were dropped, which is two ranges too many.
    let unknown = (1..=133).filter(|number| w.verdict("a", (*number, 0)) == Verdict::Unknown);
    assert!(unknown.eq((2..=6).chain((8..=132).step_by(2))));
    assert_eq!(w.abort(134).state(), State::Committed);
}

#[test]
fn after_a_restore_only_the_decisions_in_the_backup_are_known() {
    let mut w = World::new(MachineConfig::default());
    w.commit(1, &["a"]);
    w.h = w.h.restored();
    found(&mut w.h, OTHER_UUID);
    assert_eq!([w.commit(2, &["a"]).state(), w.abort(2).state()], [State::Unknown; 2]);
    w.close();
    assert_eq!(
        [w.verdict("a", (1, 0)), w.verdict("a", (2, 0))],
        [Verdict::Commit, Verdict::Unknown]
    );
    assert_eq!(w.finish("a", (1, 0)), 1);
}

#[test]
fn a_restore_keeps_finished_decisions_until_retention_is_released() {
    let mut w = World::new(MachineConfig::default());
    w.commit(1, &["a"]);
    w.finish("a", (1, 0));
    let table = Table::FinishedDecision as u8;
    w.h.restored().check_held(|h| h.state().keys().any(|key| key[0] == table));
}

#[test]
fn pages_list_each_branch_in_doubt_once_with_its_first_time() {
    let mut w = World::new(MachineConfig::default());
    w.commit(2, &["a", "b"]);
    w.commit(16, &["a"]);
    for numbers in [&[1, 2][..], &[3, 2, 1, 1][..]] {
        w.h.now_ms += 1_000;
        let branches = numbers.iter().map(|number| w.branch((*number, 0))).collect();
        w.h.apply(Op::ReportScan(ReportRequest {
            resource: resource("a"),
            branches,
            omitted_count: 0,
        }));
    }
    let expected = [("a", 1, 2), ("a", 2, 1), ("a", 3, 3), ("a", 16, 1), ("b", 2, 1)];
    let expected =
        expected.map(|(name, number, since)| (name.to_owned(), w.id(number), since, since == 1));
    for page_size in 1..=5 {
        let (mut request, mut all) = (ListRequest { page_size, ..Default::default() }, Vec::new());
        loop {
            let page = w.h.view().transaction_list(&request).unwrap();
            assert!((1..=page_size as usize).contains(&page.branches.len()));
            all.extend(page.branches.into_iter().map(|doubt| {
                (
                    doubt.resource,
                    doubt.branch.unwrap().transaction_id,
                    doubt.since_time.unwrap().seconds,
                    doubt.unfinished,
                )
            }));
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                break;
            }
        }
        assert_eq!(all, expected);
    }
    let a = w.h.view().resource_list(&Default::default()).unwrap().resources.remove(0);
    assert_eq!((a.unfinished_count, a.reported_count, a.oldest_time.unwrap().seconds), (2, 3, 1));
}

#[test]
fn a_name_is_bound_to_one_database_until_its_branches_are_given_up() {
    let mut w = World::new(MachineConfig::default());
    let as_a = |id: &str| register(Some(Resource { name: "a".into(), resource_id: id.into() }));
    let again = w.h.outcome(as_a(&UUID.to_uppercase()));
    assert_eq!(again, RegisterResourceResponse { created: false }.into());
    assert_eq!(w.h.refused(as_a(OTHER_UUID)).reason(), Reason::WrongResource);
    for number in 1..=63 {
        w.commit(number, &["a"; 16]);
    }
    let delete = |force| {
        Op::DeleteResource(DeleteResourceRequest { name: "a".into(), force, ..Default::default() })
    };
    assert_eq!(w.h.refused(delete(false)).reason(), Reason::ResourceInUse);
    for (abandoned_count, remaining_count) in [(1_000, 8), (8, 0)] {
        let expected = DeleteResourceResponse { abandoned_count, remaining_count };
        assert_eq!(w.h.outcome(delete(true)), expected.into());
    }
    assert_eq!(w.h.outcome(as_a(OTHER_UUID)), RegisterResourceResponse { created: true }.into());
}

#[test]
fn only_its_user_and_the_administrators_of_its_resources_act_on_a_transaction() {
    let mut w = World::new(MachineConfig::default());
    w.enforce(&[
        ("app", Access::Write, "a"),
        ("colleague", Access::Write, "a"),
        ("resolver", Access::Admin, "a"),
        ("stranger", Access::Admin, "b"),
    ]);
    w.log_in("app");
    w.id = open(&mut w.h);
    w.commit(1, &["a", "a"]);
    let (forbidden, next) = (w.request(2, &["b"]), w.request(2, &["a"]));
    assert_eq!(w.h.refused(Op::CommitTransaction(forbidden)).reason(), Reason::PermissionDenied);
    for (user, op, reason) in [
        ("colleague", Op::CommitTransaction(next), Reason::TransactionNotFound),
        ("colleague", w.abortion(1, ""), Reason::TransactionNotFound),
        ("colleague", w.abortion(2, "a"), Reason::PermissionDenied),
        ("stranger", w.abortion(2, "b"), Reason::TransactionNotFound),
    ] {
        w.log_in(user);
        assert_eq!(w.h.refused(op).reason(), reason, "{user}");
    }
    for (user, number, count) in [("colleague", 0, 0), ("app", 0, 1), ("resolver", 1, 1)] {
        w.log_in(user);
        assert_eq!(w.finish("a", (1, number)), count, "{user}");
    }
    assert_eq!(w.audited(w.abortion(2, "a")), ["AbortTransaction"]);
    assert!(w.audited(w.abortion(2, "a")).is_empty(), "a retry aborts nothing");
    assert_eq!(
        w.decide(w.abortion(2, "a")).reason,
        "",
        "it may quote what the caller may not read"
    );
    for (user, is_visible) in
        [("app", true), ("resolver", true), ("colleague", false), ("stranger", false)]
    {
        let view = w.h.view().for_viewer(Arc::new(w.h.view().rights_of_user(user).unwrap()));
        let request = DescribeRequest { transaction_id: w.id(1), stale: false };
        assert_eq!(view.transaction_description(&request).decided().is_ok(), is_visible, "{user}");
    }
}

#[test]
fn the_deletions_of_ranges_in_writes_and_commits_are_audited_once() {
    let mut w = World::new(MachineConfig::default());
    w.enforce(&[]);
    let commit = Op::CommitTransaction(CommitRequest { keys: delete_all(), ..w.request(1, &[]) });
    for op in [Op::Write(WriteRequest { keys: delete_all(), ..Default::default() }), commit.clone()]
    {
        w.h.put("k", "");
        assert_eq!(w.audited(op), ["DeleteRange"]);
    }
    assert!(w.audited(commit).is_empty());
}
