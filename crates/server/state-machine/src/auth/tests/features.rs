//! Each way in which the tenant `shop` can add rows, made as large as it can be, and how it frees them.

use std::collections::BTreeMap;

use uuid::Uuid;

use super::{create_token, create_user};
use crate::{
    MachineConfig,
    sql::roster,
    testing::{Harness, delete},
};
use quorate_proto::{
    AUDIT_STREAM,
    auth::v1::{self as auth, Access, Grant, Kind, Quotas, Usage},
    command::v1::{self as command, Reason, command::Op, outcome::Result as Answer},
    config::v1 as config,
    discovery::v1 as discovery,
    event::v1::{self as event, Event, StreamLimits},
    group::v1::{self as group, Action},
    kafka::v1 as kafka,
    kv::v1::PutRequest,
    lock::v1::AcquireRequest,
    session::v1::{CloseSessionRequest, OpenSessionRequest},
    shard::v1 as shard,
    sql::v1::{Definition, ObjectKind, Progress},
    transaction::v1 as transaction,
};

/// A request with these fields, and defaults in the others.
macro_rules! with {
    ($($path:ident)::+ { $($fields:tt)* }) => { $($path)::+ { $($fields)*, ..Default::default() } };
}
pub(super) use with;

/// A cluster with the namespace `shop`, whose administrator is logged in.
pub(super) struct Shop {
    pub(super) h: Harness,
    /// The sessions, by the name of what they were opened for.
    pub(super) sessions: BTreeMap<String, u64>,
}

/// Adds or frees the objects with a name. Refusals are ignored.
type Step = fn(&mut Shop, &str);

pub(super) const FEATURES: &[(&str, Step, Step)] = &[
    ("keys", Shop::put_empty_keys, |shop, name| shop.free(delete(name, &format!("{name}~")))),
    ("events", Shop::append_tagged, Shop::delete_stream),
    ("parked", Shop::park, Shop::delete_group),
    ("sought", Shop::fetch_and_seek, Shop::delete_group),
    ("waiters", Shop::wait_for_locks, Shop::close),
    ("sequences", Shop::leave_outcomes, Shop::close),
    ("documents", Shop::publish, Shop::delete_document),
    ("instances", Shop::register, Shop::deregister),
    ("lost", Shop::lose_services, Shop::forget_services),
    ("users", Shop::create_user_and_role, Shop::delete_user_and_role),
    ("state of queries", Shop::stage_state, Shop::drop_query),
    ("views", Shop::stage_view, Shop::drop_view),
    ("resources", Shop::report, Shop::delete_resource),
    ("shards", Shop::join_shards, Shop::delete_shards),
    ("kafka", Shop::commit_offsets, Shop::delete_kafka_group),
    ("rules", |shop, name| shop.limit_prefix(name, 1), |shop, name| shop.limit_prefix(name, 0)),
];

/// The name of a feature's object, which is long because many rows repeat it.
pub(super) fn name_of(feature: &str, number: u64) -> String {
    format!("shop/{feature:-<100}{number:04}")
}

impl Shop {
    /// A cluster with a short history and audit log, in which the administrator writes.
    pub(super) fn without_namespace() -> Self {
        let mut h = Harness::with(Self::config());
        h.enforce();
        let limits = Some(with!(StreamLimits { max_count: Some(1) }));
        h.ok(Op::SetStreamLimits(with!(event::SetStreamLimitsRequest {
            stream: AUDIT_STREAM.into(),
            limits
        })));
        h.log_in("admin");
        Self { h, sessions: BTreeMap::new() }
    }

    pub(super) fn config() -> MachineConfig {
        with!(MachineConfig { retained_revisions: 4, retained_key_bytes: 0 })
    }

    /// A quota of 0 is unlimited.
    pub(super) fn new(quota: u64) -> Self {
        let mut shop = Self::without_namespace();
        shop.h.tenant("shop", "admin", with!(Quotas { bytes: Some(quota) }));
        shop.h.log_in("shop");
        shop
    }

    pub(super) fn as_node(&mut self, op: Op) {
        let actor = self.h.actor.take();
        self.h.ok(op);
        self.h.actor = actor;
    }

    pub(super) fn set_quota(&mut self, bytes: u64) {
        let quotas = Some(with!(Quotas { bytes: Some(bytes) }));
        self.as_node(Op::UpdateNamespace(with!(auth::UpdateNamespaceRequest {
            name: "shop".into(),
            quotas
        })));
    }

    pub(super) fn usage(&self) -> Usage {
        self.h.namespace().usage.unwrap()
    }

    /// Lets time pass, with an entry for each timer.
    pub(super) fn wait(&mut self, millis: u64) {
        let end = self.h.now_ms + millis;
        while let Some(due) = self.h.machine.next_timer().filter(|due| due.as_millis() <= end) {
            self.h.now_ms = self.h.now_ms.max(due.as_millis());
            self.as_node(Op::AdvanceTime(command::AdvanceTime {}));
        }
        self.h.now_ms = end;
    }

    /// The response; `None` if the command waits. It must be valid and allowed.
    #[track_caller]
    pub(super) fn run(&mut self, op: Op) -> Option<Answer> {
        let origin = self.h.next_origin();
        let own = self.h.apply(op).outcomes.into_iter().find(|(to, _)| *to == origin);
        let answer = own?.1.result;
        if let Some(Answer::Refusal(refusal)) = &answer {
            let faults = [Reason::InvalidArgument, Reason::PermissionDenied, Reason::TooLarge];
            assert!(!faults.contains(&refusal.reason()), "{refusal:?}");
        }
        answer
    }

    #[track_caller]
    pub(super) fn free(&mut self, op: Op) {
        if let Some(Answer::Refusal(refusal)) = self.run(op) {
            assert_ne!(refusal.reason(), Reason::QuotaExceeded, "{refusal:?}");
        }
    }

    pub(super) fn session(&mut self, name: &str) -> u64 {
        if !self.sessions.contains_key(name) {
            let opened = self.run(Op::OpenSession(OpenSessionRequest::default()));
            let Some(Answer::OpenSession(opened)) = opened else { panic!("{opened:?}") };
            self.sessions.insert(name.to_owned(), opened.session_id);
        }
        self.sessions[name]
    }

    pub(super) fn close(&mut self, name: &str) {
        for name in [name.to_owned(), format!("{name}+")] {
            if let Some(session_id) = self.sessions.remove(&name) {
                self.free(Op::CloseSession(with!(CloseSessionRequest { session_id })));
            }
        }
    }

    fn put_empty_keys(&mut self, name: &str) {
        for (number, session_id) in (0..).zip([0, 0, self.session("keys"), self.session("keys")]) {
            self.run(Op::Put(with!(PutRequest {
                key: format!("{name}{number}").into(),
                session_id
            })));
        }
    }

    pub(super) fn append(&mut self, stream: &str, events: Vec<Event>) -> Option<Answer> {
        self.run(Op::Append(with!(event::AppendRequest { stream: stream.into(), events })))
    }

    /// The stream is compacted, and has a key twice.
    fn append_tagged(&mut self, name: &str) {
        if let Some(Answer::Refusal(_)) =
            self.append(name, vec![with!(Event { r#type: "T".into() })])
        {
            return;
        }
        let limits = Some(with!(StreamLimits { compact: Some(true) }));
        self.run(Op::SetStreamLimits(with!(event::SetStreamLimitsRequest {
            stream: name.into(),
            limits
        })));
        for number in 0..4 {
            let id = Uuid::from_u64_pair(self.h.index().value(), 1).to_string();
            let tags = (0..32).map(|tag| tag.to_string()).collect();
            let key = Some(vec![number % 3].into());
            self.append(name, vec![with!(Event { r#type: "T".into(), id, tags, key })]);
        }
    }

    pub(super) fn delete_stream(&mut self, name: &str) {
        self.free(Op::DeleteStream(with!(event::DeleteStreamRequest { stream: name.into() })));
    }

    /// The stream `shop/in` has 40 small events.
    pub(super) fn create_group(&mut self, name: &str) {
        if !self.h.view().stream_bounds("shop/in").unwrap().exists {
            self.append("shop/in", vec![with!(Event { r#type: "T".into() }); 40]);
        }
        let group = Some(with!(group::Group { name: name.into(), stream: "shop/in".into() }));
        self.run(Op::CreateGroup(with!(group::CreateRequest { group })));
    }

    pub(super) fn fetch(&mut self, name: &str, max: u32) -> Vec<command::Delivery> {
        let consumer = format!("{:0256}", self.h.index().value());
        match self.run(Op::Fetch(with!(group::FetchRequest { group: name.into(), consumer, max })))
        {
            Some(Answer::Fetch(given)) => given.deliveries,
            _ => Vec::new(),
        }
    }

    /// With a reason of 1 KiB.
    pub(super) fn settle(&mut self, name: &str, deliveries: &[command::Delivery], action: Action) {
        let settlement = |&command::Delivery { position, delivery_id, .. }: &command::Delivery| {
            with!(group::Settlement {
                position,
                delivery_id,
                action: action.into(),
                reason: "é".repeat(512)
            })
        };
        let settlements: Vec<_> = deliveries.iter().map(settlement).collect();
        if !settlements.is_empty() {
            self.h.ok(Op::Settle(with!(group::SettleRequest { group: name.into(), settlements })));
        }
    }

    fn park(&mut self, name: &str) {
        self.create_group(name);
        let deliveries = self.fetch(name, 20);
        self.settle(name, &deliveries, Action::Park);
    }

    fn fetch_and_seek(&mut self, name: &str) {
        self.create_group(name);
        self.fetch(name, 40);
        self.run(Op::SeekGroup(with!(group::SeekRequest { group: name.into() })));
        self.fetch(name, 40);
    }

    pub(super) fn delete_group(&mut self, name: &str) {
        self.free(Op::DeleteGroup(with!(group::DeleteRequest { group: name.into() })));
    }

    /// A shared holder, and an exclusive waiter whose request id is padded with zeros.
    fn wait_for_locks(&mut self, name: &str) {
        let (holder, waiter) = (self.session(name), self.session(&format!("{name}+")));
        let request_id = Uuid::from_u64_pair(self.h.index().value(), 2).to_string();
        self.run(Op::Acquire(with!(AcquireRequest {
            name: name.into(),
            session_id: holder,
            shared: true,
            request_id
        })));
        let (request_id, value) = (format!("{waiter:04000}:1:1"), "v".repeat(1_024));
        self.run(Op::Acquire(with!(AcquireRequest {
            name: name.into(),
            session_id: waiter,
            value,
            request_id
        })));
    }

    /// Puts that return the large value that they keep.
    fn leave_outcomes(&mut self, name: &str) {
        let (session, key) = (self.session(name), bytes::Bytes::from("shop/large"));
        self.run(Op::Put(with!(PutRequest { key: key.clone(), value: vec![0; 2_000].into() })));
        for sequence in 1..=3 {
            let (key, value, request_id) =
                (key.clone(), vec![0; 2_000].into(), format!("{session}:{sequence}:1"));
            self.run(Op::Put(with!(PutRequest { key, value, prev_kv: true, request_id })));
        }
    }

    pub(super) fn publish_text(&mut self, name: &str, content: &str) -> Option<Answer> {
        let format = config::Format::Text.into();
        let request = Some(with!(config::PublishRequest {
            name: name.into(),
            format,
            content: content.into()
        }));
        self.run(Op::PublishConfig(command::PublishConfig { request, check: None }))
    }

    fn publish(&mut self, name: &str) {
        for content in ["a", "b", "c"] {
            self.publish_text(name, content);
        }
    }

    pub(super) fn delete_document(&mut self, name: &str) {
        self.free(Op::DeleteConfig(with!(config::DeleteRequest { name: name.into() })));
    }

    fn register_bare(&mut self, name: &str) -> u64 {
        let (session_id, address) = (self.session(name), "10.0.0.1:80".into());
        self.run(Op::Register(with!(discovery::RegisterRequest {
            service: name.into(),
            instance_id: "a".into(),
            address,
            session_id
        })));
        session_id
    }

    fn set_state(&mut self, name: &str, state: discovery::InstanceState) {
        let (service, instance_id, state) = (name.into(), "a".into(), state.into());
        self.free(Op::SetInstanceState(with!(discovery::SetInstanceStateRequest {
            service,
            instance_id,
            state
        })));
    }

    fn register(&mut self, name: &str) {
        self.register_bare(name);
        self.set_state(name, discovery::InstanceState::Maintenance);
    }

    fn deregister(&mut self, name: &str) {
        self.set_state(name, discovery::InstanceState::Serving);
        self.close(name);
    }

    fn lose_services(&mut self, name: &str) {
        for service in [name.to_owned(), format!("{name}+")] {
            let (instance_id, address) = ("i".repeat(256), "10.0.0.1:80".into());
            let ttl = Some(prost_types::Duration { seconds: 60, nanos: 0 });
            let request = with!(discovery::RegisterRequest { service, instance_id, address, ttl });
            if let Some(Answer::Register(registered)) = self.run(Op::Register(request)) {
                self.as_node(self.h.expiry(registered.session_id));
            }
        }
    }

    fn forget_services(&mut self, name: &str) {
        for service in [name.to_owned(), format!("{name}+")] {
            let request = with!(discovery::DeregisterRequest { service, forget_service: true });
            self.free(Op::Deregister(request));
        }
    }

    fn create_user_and_role(&mut self, name: &str) {
        let grants = vec![Grant::exact(Access::Read, Kind::Key, format!("shop/{:01000}", 0))];
        self.run(Op::CreateRole(with!(auth::CreateRoleRequest { name: name.into(), grants })));
        self.run(create_user(name, name));
        for _ in 0..4 {
            self.run(create_token(name, &self.h.index().value().to_string()));
        }
    }

    fn delete_user_and_role(&mut self, name: &str) {
        self.free(Op::DeleteUser(with!(auth::DeleteUserRequest { name: name.into() })));
        self.free(Op::DeleteRole(with!(auth::DeleteRoleRequest { name: name.into() })));
    }

    /// A query from `shop/in` to `shop/out`, with an owner.
    pub(super) fn create_query(&mut self, name: &str) {
        let streams = with!(command::QueryStreams {
            inputs: vec!["shop/in".into()],
            output: "shop/out".into()
        });
        let definition =
            Some(with!(Definition { name: name.into(), kind: ObjectKind::Query.into() }));
        self.run(Op::CreateDefinition(with!(command::CreateDefinition {
            definition,
            streams: Some(streams)
        })));
        self.as_node(Op::AssignQueries(with!(command::AssignQueries { node_id: 1 })));
    }

    /// The next command of the query's owner, if it has one: a state of so many bytes, and an event.
    pub(super) fn commit(&mut self, name: &str, (bytes, output): (usize, &str), is_last: bool) {
        let query = roster::find(self.h.store.as_ref(), |query| query.name == name).unwrap();
        let Some(query) = query.filter(|query| query.epoch != 0) else { return };
        let row = self.h.view().owned_query(query.id, query.epoch).unwrap().unwrap();
        let mut commit = with!(command::CommitQuery {
            query_id: query.id,
            epoch: query.epoch,
            sequence: row.sequence
        });
        if !row.has_pending_output() {
            let key = output.to_owned().into();
            commit.state_changes =
                vec![command::StateChange { key, value: Some(vec![0; bytes].into()) }];
            commit.progress = is_last.then(Progress::default);
            commit.events = vec![with!(Event { r#type: output.into() })];
        }
        self.as_node(Op::CommitQuery(commit));
    }

    fn stage_state(&mut self, name: &str) {
        self.create_query(name);
        self.commit(name, (5_000, "a"), true);
        self.commit(name, (5_000, "b"), false);
    }

    fn drop_query(&mut self, name: &str) {
        self.free(Op::DropDefinition(with!(command::DropDefinition {
            name: name.into(),
            kind: ObjectKind::Query.into()
        })));
    }

    /// A view of `shop/in`, or else of another view, with an owner. Replaces one with the name.
    pub(super) fn create_view(&mut self, name: &str, input: Option<&str>) {
        let used = input.and_then(|name| self.h.view().definition(name).unwrap());
        let (uses, used_ids): (_, Vec<_>) =
            used.map(|used| (used.name, used.id)).into_iter().unzip();
        let inputs = Vec::from_iter(input.is_none().then(|| "shop/in".into()));
        let streams = Some(with!(command::QueryStreams { inputs, input_views: used_ids.clone() }));
        let (kind, sql) = (ObjectKind::MaterializedView.into(), self.h.index().to_string());
        let definition = Some(with!(Definition { name: name.into(), kind, sql, uses }));
        self.run(
            with!(command::CreateDefinition { definition, streams, used_ids, or_replace: true })
                .into(),
        );
        self.as_node(Op::AssignQueries(with!(command::AssignQueries { node_id: 1 })));
    }

    /// The next command of the view's owner, if it has one: a row of so many bytes for a key.
    pub(super) fn set_row(&mut self, name: &str, (key, bytes): (&str, usize), is_last: bool) {
        let query = roster::find(self.h.store.as_ref(), |query| query.name == name).unwrap();
        let Some(query) = query.filter(|query| query.epoch != 0) else { return };
        let (view, query_id, epoch) = (self.h.view(), query.id, query.epoch);
        let row = view.owned_query(query_id, epoch).unwrap().unwrap();
        let mut commit = with!(command::CommitQuery { query_id, epoch, sequence: row.sequence });
        if !row.has_pending_output() {
            let before = view.view_row(query_id, key.as_bytes()).unwrap().unwrap_or_default();
            let (key, after) = (key.to_owned().into(), "x".repeat(bytes).into());
            commit.changes = vec![with!(command::ViewChange { key, before, after })];
            commit.log = crate::testing::changelog(&commit.changes);
            let progress = with!(Progress { position: row.created_after });
            commit.progress = is_last.then_some(progress);
        }
        self.as_node(Op::CommitQuery(commit));
    }

    fn stage_view(&mut self, name: &str) {
        self.create_view(name, None);
        self.create_view(name, None);
        self.set_row(name, ("a", 2_000), true);
        self.set_row(name, ("b", 2_000), false);
    }

    fn drop_view(&mut self, name: &str) {
        let kind = ObjectKind::MaterializedView.into();
        self.free(Op::DropDefinition(with!(command::DropDefinition { name: name.into(), kind })));
    }

    fn report(&mut self, name: &str) {
        let resource = Some(transaction::Resource {
            name: name.into(),
            resource_id: Uuid::from_u128(7).to_string(),
        });
        self.run(Op::RegisterResource(transaction::RegisterResourceRequest {
            resource: resource.clone(),
        }));
        let branch =
            |number| transaction::BranchId { transaction_id: format!("{:032x}-1-0", 1), number };
        let branches = (0..100).map(branch).collect();
        self.free(Op::ReportScan(with!(transaction::ReportRequest { resource, branches })));
    }

    fn delete_resource(&mut self, name: &str) {
        self.free(Op::DeleteResource(with!(transaction::DeleteResourceRequest {
            name: name.into()
        })));
    }

    /// A timer grants the shards later.
    fn join_shards(&mut self, name: &str) {
        let set = Some(with!(shard::ShardSet {
            name: name.into(),
            service: name.into(),
            shard_count: 8
        }));
        self.run(Op::DefineShards(with!(shard::DefineRequest { set })));
        let session_id = self.register_bare(name);
        self.run(Op::JoinShards(with!(shard::JoinRequest {
            name: name.into(),
            instance_id: "a".into(),
            session_id
        })));
    }

    fn delete_shards(&mut self, name: &str) {
        self.close(name);
        self.free(Op::DeleteShards(with!(shard::DeleteRequest { name: name.into() })));
    }

    fn commit_offsets(&mut self, name: &str) {
        self.run(Op::CreateTopic(with!(kafka::CreateTopicRequest {
            name: name.into(),
            partitions: 1
        })));
        let offsets = vec![with!(kafka::Offset { topic: name.into(), metadata: "m".repeat(900) })];
        self.run(Op::CommitOffsets(with!(kafka::CommitOffsetsRequest {
            group: name.into(),
            offsets
        })));
    }

    fn delete_kafka_group(&mut self, name: &str) {
        self.free(Op::DeleteKafkaGroup(with!(kafka::DeleteGroupRequest { name: name.into() })));
        self.free(Op::DeleteTopic(with!(kafka::DeleteTopicRequest { name: name.into() })));
    }

    fn limit_prefix(&mut self, name: &str, max_count: u64) {
        let limits = Some(with!(StreamLimits { max_count: Some(max_count) }));
        for prefix in [format!("{name}/a"), format!("{name}/b")] {
            self.free(Op::SetPrefixLimits(with!(event::SetPrefixLimitsRequest { prefix, limits })));
        }
    }
}
