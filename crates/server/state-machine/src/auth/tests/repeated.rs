//! Walks all commands: one that is repeated without an effect leaves no audit event, no decision and no
//! notice, and none that has an effect loses its event.

use std::collections::BTreeSet;

use super::{accounts::add_user, create_token, create_user, secret, tenants::*};
use crate::{
    limit_deletion,
    testing::{Harness, delete, put},
};
use quorate_proto::{
    auth::v1::{self as auth, Access, Grant, Kind},
    cluster::v1 as member,
    command::v1::{self as command, command::Op, outcome::Result as Answer},
    config::v1 as config,
    discovery::v1 as discovery,
    event::v1 as event,
    group::v1 as group,
    kafka::v1 as kafka,
    kv::v1 as kv,
    lock::v1 as lock,
    session::v1::CloseSessionRequest,
    shard::v1 as shard,
    sql::v1::{Definition, ObjectKind},
    transaction::v1 as transaction,
};
use quorate_types::TransactionId;

/// The commands that have no audit event and store no decision or notice.
const UNRECORDED: &str = "Put OpenSession Acquire CancelAcquire Register Deregister Append \
    ExpireSessions CheckpointSessions AdvanceTime FoundCluster RegisterMember PutBatch \
    SetInstanceHealth ReportProbe CreateGroup Fetch Settle Extend RaiseStateFormat TestCommand \
    Proclaim CreateDefinition PauseQuery ResumeQuery AssignQueries CommitQuery CommitQueries \
    Join RetireMembers \
    FinishBranches ReportScan JoinShards ReportShards InitProducer Produce SaveKafkaGroup \
    CommitOffsets ReportArchive";

/// Each of these has an effect again: a backup, a purge, a fetch of keys. An erasure and the commands of
/// nodes have tests of their own.
const ALWAYS_EFFECTIVE: &str =
    "RecordCall EraseStream UpdateIssuer InitAuth RecoverAdmin ReportPurge ReportIssuerKeys";

struct Walk {
    h: Harness,
    walked: BTreeSet<String>,
}

fn name_of(op: &Op) -> String {
    format!("{op:?}").chars().take_while(char::is_ascii_alphanumeric).collect()
}

impl Walk {
    /// Applies a command, which must have one audit event, and then again, which must change nothing.
    #[track_caller]
    fn twice(&mut self, op: Op) {
        let h = &mut self.h;
        let events = audit_log(h).len();
        answer(h, op.clone());
        assert_eq!(audit_log(h).len(), events + 1, "{op:?}");
        wait(h, 100);
        let state = |h: &Harness| (h.machine.head().auth, h.machine.head().position, h.state());
        let before = state(h);
        h.outcome(op.clone());
        assert!(state(h) == before, "{op:?} has changed the state again");
        self.walked.insert(name_of(&op));
    }

    fn restore(&mut self) {
        crate::restore(self.h.store.as_ref(), "a backup").unwrap();
        let store = self.h.store.clone();
        self.h.machine = crate::Machine::open(store, crate::MachineConfig::default()).unwrap();
        self.h.actor = None;
        self.h.put("k", "");
        let lock_wait = prost_types::Duration::default();
        self.twice(op!(member::ReleaseRestoreRequest { lock_wait: lock_wait, retention: true }));
    }

    fn keys(&mut self) {
        let Op::DeleteRange(range) = delete("a", "z") else { panic!("it is a deletion") };
        let request = Some(kv::request_op::Request::DeleteRange(range.clone()));
        let txn = kv::TxnRequest { success: vec![kv::RequestOp { request }], ..Default::default() };
        let (id, keys) = (begin(&mut self.h).to_string(), Box::new(txn.clone()));
        for op in [
            limit_deletion(range.clone().into(), u64::MAX).unwrap(),
            range.into(),
            txn.into(),
            op!(transaction::WriteRequest { keys: keys.clone() }),
            op!(transaction::CommitRequest { transaction_id: id, keys: keys }),
        ] {
            self.h.put("k", "");
            self.twice(op);
        }
        let retention = kv::Retention { limit: Some(kv::retention::Limit::Revisions(50)) };
        self.twice(op!(kv::SetRetentionRequest { retention: retention }));
        self.twice(op!(kv::SetWriteLimitsRequest { keys: 5_000_u64 }));
        let settings = [("num.partitions".to_owned(), "1".to_owned())];
        self.twice(op!(event::SetTopicDefaultsRequest { settings: settings }));
        self.twice(op!(kv::CompactRequest { revision: 2_u64 }));
        self.twice(op!(kv::SkipRevisionsRequest { revision: 1_000_u64 }));
    }

    fn interventions(&mut self) {
        let id = begin(self.h.log_in("shop"));
        let acquire = op!(lock::AcquireRequest { name: "shop/l" });
        let Answer::Acquire(grant) = answer(&mut self.h, acquire.clone()) else {
            panic!("not held")
        };
        self.h.log_in("admin");
        self.twice(op!(lock::ReleaseRequest {
            name: "shop/l",
            fencing_token: grant.fencing_token
        }));
        self.h.ok(acquire);
        self.twice(op!(lock::BreakRequest { name: "shop/l", reason: "stuck" }));
        self.twice(register(&resource("shop/db", 1)));
        self.twice(abort(id, ""));
        self.twice(op!(CloseSessionRequest { session_id: id.session.value() }));
        let (before, never_begun) = (self.h.state(), TransactionId { number: 1, ..id });
        [abort(never_begun, ""), commit(never_begun, &[])].into_iter().for_each(|op| self.h.ok(op));
        assert_eq!(self.h.state(), before);
        self.twice(op!(transaction::DeleteResourceRequest { name: "shop/db" }));
        self.twice(op!(command::SetTimeOffset { offset_ms: 1_u64 }));
    }

    fn events(&mut self) {
        (0..3).for_each(|_| self.h.ok(append("s")));
        let settings = group::Group { name: "g".into(), stream: "s".into(), ..Default::default() };
        self.h.ok(op!(group::CreateRequest { group: settings }));
        let fetch = op!(group::FetchRequest { group: "g", consumer: "c", max: 1_u32 });
        let Answer::Fetch(given) = answer(&mut self.h, fetch) else { panic!("not fetched") };
        let command::Delivery { position, delivery_id, .. } = given.deliveries[0];
        let action = group::Action::Park.into();
        let park = group::Settlement { position, delivery_id, action, ..Default::default() };
        self.h.ok(op!(group::SettleRequest { group: "g", settlements: [park] }));
        let hour = Some(prost_types::Duration { seconds: 3_600, nanos: 0 });
        let limits = event::StreamLimits { max_age: hour, ..max_count(9) };
        let before = event::trim_stream_request::Before::BeforeVersion(2);
        for op in [
            op!(group::SettleParkedRequest { group: "g", action: group::ParkedAction::Drop }),
            op!(group::UpdateRequest { group: "g", max_attempts: 3_u32 }),
            op!(group::SeekRequest { group: "g", from_end: true }),
            op!(group::DeleteRequest { group: "g" }),
            op!(event::SetStreamLimitsRequest { stream: "s", limits: limits }),
            op!(event::SetPrefixLimitsRequest { prefix: "p", limits: limits }),
            op!(event::RedactEventRequest { stream: "s", version: 2_u64 }),
            op!(event::TrimStreamRequest { stream: "s", before: before }),
            delete_stream("s"),
            op!(kafka::CreateTopicRequest { name: "t", partitions: 1_u32, limits: limits }),
            op!(kafka::AlterTopicRequest { name: "t", limits: max_count(8) }),
        ] {
            self.twice(op);
        }
        self.h.ok(append("t"));
        let offset = kafka::Offset { topic: "t".into(), ..Default::default() };
        self.h.ok(op!(kafka::CommitOffsetsRequest { group: "k", offsets: [offset] }));
        self.twice(op!(kafka::DeleteRecordsRequest { topic: "t" }));
        let at = kafka::TopicPartition { topic: "t".into(), partition: 0 };
        self.twice(op!(kafka::DeleteOffsetsRequest { group: "k", partitions: [at] }));
        self.twice(op!(kafka::DeleteGroupRequest { name: "k" }));
        self.twice(op!(kafka::CreatePartitionsRequest { name: "t", partitions: 2_u32 }));
        self.twice(op!(kafka::DeleteTopicRequest { name: "t" }));
    }

    fn definitions(&mut self) {
        let check = command::ConfigCheck::default();
        for content in ["one", "two"] {
            let (name, content, format) = ("d".into(), content.into(), config::Format::Text.into());
            let request = config::PublishRequest { name, content, format, ..Default::default() };
            self.twice(op!(command::PublishConfig { request: request, check: check.clone() }));
        }
        let request =
            config::RollbackRequest { name: "d".into(), version: 1, ..Default::default() };
        self.twice(op!(command::RollbackConfig { request: request, check: check }));
        self.twice(op!(config::DeleteRequest { name: "d" }));
        let view = |sql: &str| {
            let (name, sql, kind) = ("v".into(), sql.into(), ObjectKind::View.into());
            let definition = Some(Definition { name, sql, kind, ..Default::default() });
            command::CreateDefinition { definition, ..Default::default() }
        };
        self.h.ok(view("one").into());
        self.twice(op!(command::CreateDefinitions { members: [view("two")], or_replace: true }));
        self.twice(op!(command::DropDefinition {
            name: "v",
            kind: ObjectKind::View,
            if_exists: true
        }));
    }

    fn services(&mut self) {
        let session_id = begin(&mut self.h).session.value();
        let set = shard::ShardSet {
            name: "set".into(),
            service: "web".into(),
            shard_count: 1,
            ..Default::default()
        };
        self.h.ok(op!(discovery::RegisterRequest {
            service: "web",
            instance_id: "i",
            address: "host:1",
            session_id: session_id
        }));
        self.twice(op!(shard::DefineRequest { set: set }));
        self.h.ok(op!(shard::JoinRequest {
            name: "set",
            instance_id: "i",
            session_id: session_id
        }));
        self.twice(op!(shard::PinRequest { name: "set", instance_id: "i" }));
        for state in [discovery::InstanceState::Maintenance, discovery::InstanceState::Serving] {
            self.twice(op!(discovery::SetInstanceStateRequest {
                service: "web",
                instance_id: "i",
                state: state
            }));
        }
        self.h.ok(op!(CloseSessionRequest { session_id: session_id }));
        wait(&mut self.h, 120_000);
        self.twice(op!(shard::DeleteRequest { name: "set" }));
    }

    fn permissions(&mut self) {
        let grant = Grant::exact(Access::Read, Kind::Key, "k");
        let quotas = auth::Quotas { keys: Some(7), ..Default::default() };
        let (name, url, audiences) = ("idp".into(), "https://idp".into(), vec!["quorate".into()]);
        let issuer = auth::CreateIssuerRequest { name, url, audiences, ..Default::default() };
        let mut binding = auth::Binding {
            issuer: "idp".into(),
            name: "x".into(),
            user: "u".into(),
            ..Default::default()
        };
        binding.set_match(auth::Match::Subject);
        for op in [
            op!(auth::CreateNamespaceRequest { name: "n" }),
            op!(auth::UpdateNamespaceRequest { name: "n", quotas: quotas }),
            op!(auth::CreateRoleRequest { name: "r" }),
            op!(auth::UpdateRoleRequest { name: "r", add_grants: [grant] }),
            create_user("u", "n/reader"),
            op!(auth::UpdateUserRequest { name: "u", add_roles: ["r".to_owned()] }),
            create_token("u", "token"),
            add_user("etcd"),
            op!(command::CreateIssuer { request: issuer }),
            op!(auth::SetBindingRequest { binding: binding }),
            op!(auth::DeleteBindingRequest {
                issuer: "idp",
                r#match: auth::Match::Subject,
                name: "x"
            }),
            op!(auth::DeleteIssuerRequest { name: "idp" }),
        ] {
            self.twice(op);
        }
        let archive = Some(member::Archive { name: "a".to_owned(), ..Default::default() });
        self.h.ok(member::ReportArchiveRequest { archive, ..Default::default() }.into());
        self.twice(op!(member::ForgetArchiveRequest { name: "a" }));
        let rights = self.h.view().rights_of_token(&secret("token").unwrap().sha256).unwrap();
        for op in [
            op!(auth::RevokeTokenRequest { user: "u", token_id: rights.actor().credential_id }),
            op!(auth::DeleteUserRequest { name: "u" }),
            op!(auth::DeleteRoleRequest { name: "r" }),
            op!(auth::DeleteNamespaceRequest { name: "n" }),
            op!(auth::SetModeRequest { mode: auth::Mode::Observe }),
            op!(auth::SetModeRequest { common_names: true }),
            op!(member::SetPriorityRequest { node_id: 1_u64, priority: 5_u32 }),
            op!(member::AddMemberRequest { node_id: 4_u64, peer_address: "host:4", learner: true }),
            op!(member::PromoteMemberRequest { node_id: 4_u64 }),
            op!(member::ReplaceMemberRequest {
                node_id: 2_u64,
                new_node_id: 5_u64,
                peer_address: "host:5"
            }),
            op!(member::RemoveMemberRequest { node_id: 4_u64 }),
        ] {
            self.twice(op);
        }
    }
}

#[test]
fn a_command_that_changes_nothing_leaves_no_row() {
    let mut walk = Walk { h: cluster(), walked: BTreeSet::new() };
    walk.h.ok(put("a", ""));
    walk.keys();
    walk.interventions();
    walk.events();
    walk.definitions();
    walk.services();
    walk.permissions();
    walk.restore();
    let listed = UNRECORDED.split(' ').chain(ALWAYS_EFFECTIVE.split(' '));
    walk.walked.extend(listed.map(str::to_owned));
    let all = BTreeSet::from_iter(Op::all().map(|op| name_of(&op)));
    let missing = Vec::from_iter(all.symmetric_difference(&walk.walked));
    assert!(missing.is_empty(), "add {missing:?} to this walk, or to one of its lists");
}
