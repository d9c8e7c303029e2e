//! What each command, read and watch requires. This is the whole policy, in one table.
//!
//! A request with more than one name is taken apart field by field, so that a new field does not
//! compile until it is considered here. `write` does not include `read`: a request that returns
//! stored data, or whose result depends on data of other names, needs `read` on it.

use std::borrow::Cow;

use crate::{
    core::access::{
        names::Names,
        requirement::{Require, Requirement, Requires, Wanted, cluster as names},
    },
    kafka::PARTITIONS_MAX,
    kv::txn::only_reads,
};
use quorate_proto::{
    AUDIT_STREAM, NODE_SERVICE,
    auth::v1::{
        self as auth,
        Access::{self, Admin, Read, Write},
        Kind::{self, Cluster, Document, Group, Key, Lock, Resource, Service, Shards, Sql, Stream},
    },
    cluster::v1 as cluster,
    command::v1::{self as command, command::Op, limited_deletion, record_call},
    config::v1 as config,
    discovery::v1 as discovery,
    election::v1 as election,
    election_lock,
    event::v1 as event,
    group::v1 as group,
    kafka::v1 as kafka,
    kv::v1 as kv,
    lock::v1 as lock,
    partition_stream,
    session::v1 as session,
    shard::v1 as shard,
    sql::v1 as sql,
    transaction::v1 as transaction,
};
use quorate_types::{TransactionId, plant};

const ADMINISTRATOR: Requirement<'static> = Requirement::Grant(Wanted::ADMINISTRATOR);

fn on<'a>(access: Access, kind: Kind, name: &'a (impl AsRef<[u8]> + ?Sized)) -> Requirement<'a> {
    over(access, kind, Names::exact(name))
}

const fn over(access: Access, kind: Kind, names: Names<'_>) -> Requirement<'_> {
    Requirement::Grant(Wanted::new(access, kind, names))
}

/// The name or prefix of a watch.
fn watched(kind: Kind, name: &str, prefix: bool) -> Requirement<'_> {
    over(Read, kind, if prefix { Names::prefix(name) } else { Names::exact(name) })
}

fn bound<'a>(session_id: u64, require: Require<'_, 'a>) {
    if session_id != 0 {
        require(Requirement::Session(session_id));
    }
}

/// A fencing token is no secret, so it works only for the user that got it.
fn held<'a>(name: &'a str, fencing_token: u64, require: Require<'_, 'a>) {
    require(on(Write, Lock, name));
    require(Requirement::LockHolder { name: name.into(), fencing_token });
}

/// One stream, or else what the filters select of all streams.
fn events<'a>(stream: &'a str, filters: &'a [event::EventFilter], require: Require<'_, 'a>) {
    if !stream.is_empty() {
        require(on(Read, Stream, stream));
    } else if filters.is_empty() {
        require(over(Read, Stream, Names::prefix("")));
    } else {
        for event::EventFilter { stream_prefix, types: _, tags: _ } in filters {
            require(over(Read, Stream, Names::prefix(stream_prefix)));
        }
    }
}

/// The right to remove events of a stream.
fn removal(stream: &str) -> Requirement<'_> {
    if stream == AUDIT_STREAM { ADMINISTRATOR } else { on(Admin, Stream, stream) }
}

/// Every client may find the nodes.
fn resolved<'a>(service: &'a str, require: Require<'_, 'a>) {
    if service != NODE_SERVICE {
        require(watched(Service, service, service.is_empty()));
    }
}

/// A missing resource is refused later, as malformed.
fn database(access: Access, resource: Option<&transaction::Resource>) -> Requirement<'_> {
    on(access, Resource, resource.map_or("", |it| it.name.as_str()))
}

fn own_transaction<'a>(transaction_id: &str, require: Require<'_, 'a>) {
    bound(transaction_id.parse::<TransactionId>().map_or(0, |id| id.session.value()), require);
}

fn delegated<'a>(grants: &'a [auth::Grant], require: Require<'_, 'a>) {
    grants.iter().for_each(|grant| require(Requirement::Grant(Wanted::of(grant))));
}

/// A name in certificates is not in any namespace, so only an administrator binds it.
fn given<'a>(roles: &'a [String], identities: &[String], require: Require<'_, 'a>) {
    roles.iter().for_each(|role| require(Requirement::Role(role)));
    if !identities.is_empty() {
        require(ADMINISTRATOR);
    }
}

/// An access to one partition of a topic or to all, which counts as so many `writes`.
const fn partitions(
    access: Access,
    (topic, partition): (&str, Option<u32>),
    writes: usize,
) -> Requirement<'_> {
    Requirement::Partitions { access, topic, partition, writes }
}

/// A producer may create the topic that it writes. Limits delete records, so they need more.
fn new_topic<'a>(request: &'a kafka::CreateTopicRequest, require: Require<'_, 'a>) {
    let access =
        if request.limits.unwrap_or_default() == Default::default() { Write } else { Admin };
    for partition in 0..request.partitions.min(PARTITIONS_MAX) {
        let stream = partition_stream(&request.name, partition, request.partitions as usize);
        require(over(access, Stream, Names::Exact(stream.into_bytes().into())));
    }
}

impl Requires for Op {
    fn requires<'a>(&'a self, require: Require<'_, 'a>) {
        match self {
            Self::Put(it) => it.requires(require),
            Self::DeleteRange(it) => it.requires(require),
            Self::Txn(it) => it.requires(require),
            Self::LimitedDeletion(it) => match &it.request {
                Some(limited_deletion::Request::DeleteRange(it)) => it.requires(require),
                Some(limited_deletion::Request::Txn(it)) => it.requires(require),
                Some(limited_deletion::Request::Write(it)) => it.requires(require),
                Some(limited_deletion::Request::CommitTransaction(it)) => it.requires(require),
                None => require(Requirement::Node),
            },
            Self::PutBatch(it) => it.puts.requires(require),
            Self::Compact(_) | Self::SetRetention(_) => {
                require(on(Write, Cluster, names::COMPACTION))
            }
            Self::SkipRevisions(_) => require(ADMINISTRATOR),

            Self::OpenSession(_) => require(Requirement::AnyWrite),
            Self::CloseSession(it) => bound(it.session_id, require),
            Self::Acquire(it) => {
                require(on(Write, Lock, &it.name));
                bound(it.session_id, require);
            }
            Self::Release(it) => held(&it.name, it.fencing_token, require),
            Self::BreakLock(it) => require(on(Admin, Lock, &it.name)),
            Self::Proclaim(it) => {
                let (name, fencing_token) = (election_lock(&it.name), it.fencing_token);
                require(over(Write, Lock, Names::Exact(name.clone().into_bytes().into())));
                require(Requirement::LockHolder { name: Cow::Owned(name), fencing_token });
            }

            Self::Register(it) => {
                require(on(Write, Service, &it.service));
                if it.probe.is_some() {
                    require(on(Write, Cluster, names::PROBES));
                }
                bound(it.session_id, require);
            }
            Self::Deregister(it) => require(on(Write, Service, &it.service)),
            Self::SetInstanceState(it) => require(on(Write, Service, &it.service)),
            Self::SetInstanceHealth(it) => require(on(Write, Service, &it.service)),

            Self::Append(it) => it.requires(require),
            Self::SetStreamLimits(it) => require(removal(&it.stream)),
            Self::SetPrefixLimits(it) => require(over(Admin, Stream, Names::prefix(&it.prefix))),
            Self::TrimStream(it) => require(removal(&it.stream)),
            Self::DeleteStream(it) => require(removal(&it.stream)),
            Self::RedactEvent(it) => require(removal(&it.stream)),
            Self::EraseStream(it) => require(removal(&it.stream)),

            Self::CreateGroup(it) => it.group.iter().for_each(|group| {
                require(on(Write, Group, &group.name));
                group.requires(require);
            }),
            Self::UpdateGroup(it) => require(on(Admin, Group, &it.group)),
            Self::SeekGroup(it) => {
                require(on(Admin, Group, &it.group));
                require(Requirement::GroupInput(&it.group));
            }
            Self::DeleteGroup(it) => require(on(Admin, Group, &it.group)),
            Self::Fetch(it) => {
                require(on(Write, Group, &it.group));
                require(Requirement::GroupInput(&it.group));
            }
            Self::Settle(it) => require(on(Write, Group, &it.group)),
            Self::Extend(it) => require(on(Write, Group, &it.group)),
            Self::SettleParked(it) => require(on(Write, Group, &it.group)),

            Self::CreateTopic(it) => new_topic(it, require),
            Self::AlterTopic(it) => require(partitions(Admin, (&it.name, None), 1)),
            Self::DeleteTopic(it) => require(partitions(Admin, (&it.name, None), 0)),
            Self::InitProducer(_) => require(Requirement::AnyWrite),
            Self::Produce(it) => {
                require(partitions(Write, (&it.topic, Some(it.partition)), it.events.len()));
            }
            Self::DeleteRecords(it) => {
                require(partitions(Admin, (&it.topic, Some(it.partition)), 0));
            }
            Self::SaveKafkaGroup(it) => {
                it.group.iter().for_each(|group| require(on(Write, Group, &group.name)));
            }
            Self::DeleteKafkaGroup(it) => require(on(Admin, Group, &it.name)),
            Self::CommitOffsets(it) => {
                require(on(Write, Group, &it.group));
                for offset in &it.offsets {
                    require(partitions(Read, (&offset.topic, Some(offset.partition)), 0));
                }
            }

            Self::PublishConfig(it) => {
                it.request.iter().for_each(|it| require(on(Write, Document, &it.name)));
            }
            Self::RollbackConfig(it) => it.request.iter().for_each(|it| {
                require(on(Write, Document, &it.name));
                require(on(Read, Document, &it.name));
            }),
            Self::DeleteConfig(it) => require(on(Admin, Document, &it.name)),

            Self::CreateDefinition(it) => it.requires(require),
            Self::CreateDefinitions(it) => it.members.iter().for_each(|it| it.requires(require)),
            Self::DropDefinition(it) => require(on(Write, Sql, &it.name)),
            Self::PauseQuery(it) => require(on(Write, Sql, &it.name)),
            Self::ResumeQuery(it) => {
                require(on(Write, Sql, &it.name));
                require(Requirement::QueryStreams(&it.name));
            }

            Self::Write(it) => it.requires(require),
            Self::CommitTransaction(it) => it.requires(require),
            Self::AbortTransaction(it) if it.resource.is_empty() => {
                own_transaction(&it.transaction_id, require);
            }
            Self::AbortTransaction(it) => require(on(Admin, Resource, &it.resource)),
            // Without `admin`, the command ignores the branches of other users.
            Self::FinishBranches(it) => {
                it.resources.iter().for_each(|it| require(database(Write, it.resource.as_ref())));
            }
            Self::ReportScan(it) => require(database(Admin, it.resource.as_ref())),
            Self::RegisterResource(it) => require(database(Admin, it.resource.as_ref())),
            Self::DeleteResource(it) => require(on(Admin, Resource, &it.name)),

            // Its readers see the addresses of the instances.
            Self::DefineShards(it) => it.set.iter().for_each(|set| {
                require(on(Admin, Shards, &set.name));
                require(on(Read, Service, &set.service));
            }),
            Self::DeleteShards(it) => require(on(Admin, Shards, &it.name)),
            Self::PinShard(it) => require(on(Admin, Shards, &it.name)),
            Self::JoinShards(it) => {
                require(on(Write, Shards, &it.name));
                require(Requirement::ShardService(&it.name));
                bound(it.session_id, require);
            }
            Self::ReportShards(it) => {
                require(on(Write, Shards, &it.name));
                bound(it.session_id, require);
            }

            Self::AddMember(_)
            | Self::RemoveMember(_)
            | Self::ReplaceMember(_)
            | Self::PromoteMember(_)
            | Self::SetPriority(_)
            | Self::AdvanceTime(_)
            | Self::SetTimeOffset(_) => require(ADMINISTRATOR),
            Self::RecordCall(it) => require(match it.call {
                Some(record_call::Call::TransferLeadership(_)) => {
                    on(Write, Cluster, names::LEADERSHIP)
                }
                Some(record_call::Call::SaveSnapshot(_)) | None => ADMINISTRATOR,
            }),

            // The command refuses to run twice.
            Self::InitAuth(_) => {}
            Self::SetAuthMode(_)
            | Self::CreateNamespace(_)
            | Self::UpdateNamespace(_)
            | Self::DeleteNamespace(_) => managed(ADMINISTRATOR, require),
            Self::CreateUser(it) => {
                managed(Requirement::User(&it.name), require);
                given(&it.roles, &it.identities, require);
            }
            Self::UpdateUser(it) => {
                managed(Requirement::User(&it.name), require);
                given(&it.add_roles, &it.add_identities, require);
            }
            Self::DeleteUser(it) => managed(Requirement::User(&it.name), require),
            Self::CreateToken(it) => managed(Requirement::User(&it.user), require),
            Self::RevokeToken(it) => managed(Requirement::User(&it.user), require),
            Self::CreateRole(it) => {
                managed(Requirement::Role(&it.name), require);
                delegated(&it.grants, require);
            }
            Self::UpdateRole(it) => {
                managed(Requirement::Role(&it.name), require);
                delegated(&it.add_grants, require);
            }
            Self::DeleteRole(it) => managed(Requirement::Role(&it.name), require),

            Self::CancelAcquire(_)
            | Self::ReportProbe(_)
            | Self::AssignQueries(_)
            | Self::CommitQuery(_)
            | Self::Join(_)
            | Self::RetireMembers(_)
            | Self::ReportPurge(_)
            | Self::ExpireSessions(_)
            | Self::CheckpointSessions(_)
            | Self::FoundCluster(_)
            | Self::RaiseStateFormat(_)
            | Self::TestCommand(_)
            | Self::RegisterMember(_)
            | Self::RecoverAdmin(_) => require(Requirement::Node),
        }
    }
}

/// Permissions protect themselves in every mode, or the mode `observe` would give them away.
fn managed<'a>(requirement: Requirement<'a>, require: Require<'_, 'a>) {
    require(Requirement::AnyMode);
    require(requirement);
}

macro_rules! requirements {
    ($($request:ty => |$it:pat_param, $require:pat_param| $body:expr;)*) => {
        $(impl Requires for $request {
            fn requires<'a>(&'a self, $require: Require<'_, 'a>) {
                let $it = self;
                $body;
            }
        })*
    };
}

// Parts of commands.
requirements! {
    kv::HeldLock => |Self { name, fencing_token }, require| held(name, *fencing_token, require);
    kv::PutRequest => |it, require| {
        // A lease id leads only to a lease of the caller.
        let Self {
            key, value: _, session_id, prev_kv, require_lock, request_id: _, lease_id: _, keep_value,
            keep_session,
        } = it;
        require(on(Write, Key, key));
        if *prev_kv || *keep_value || *keep_session {
            require(on(Read, Key, key));
        }
        require_lock.iter().for_each(|lock| lock.requires(require));
        bound(*session_id, require);
    };
    kv::StreamedPut => |Self { key, value: _, session_id }, require| {
        require(on(Write, Key, key));
        bound(*session_id, require);
    };
    // The response counts the keys.
    kv::DeleteRangeRequest => |it, require| {
        let Self { key, range_end, prev_kv: _, require_lock, request_id: _ } = it;
        require(over(Write, Key, Names::keys(key, range_end)));
        require(over(Read, Key, Names::keys(key, range_end)));
        require_lock.iter().for_each(|lock| lock.requires(require));
    };
    kv::Compare => |Self { key, range_end, operator: _, target }, require| {
        plant!(CompareNeedsNoGrant => return);
        match target {
            Some(kv::compare::Target::HeldLock(lock)) => lock.requires(require),
            _ => require(over(Read, Key, Names::keys(key, range_end))),
        }
    };
    kv::RequestOp => |Self { request }, require| match request {
        Some(kv::request_op::Request::Range(it)) => it.requires(require),
        Some(kv::request_op::Request::Put(it)) => it.requires(require),
        Some(kv::request_op::Request::DeleteRange(it)) => it.requires(require),
        Some(kv::request_op::Request::Txn(it)) => it.requires(require),
        None => {}
    };
    kv::TxnRequest => |Self { compare, success, failure, request_id: _ }, require| {
        compare.requires(require);
        success.requires(require);
        failure.requires(require);
    };
    event::AppendRequest => |it, require| {
        let Self { stream, events: all, expected, request_id: _, checks, condition, require_lock } = it;
        let mut is_appended = false;
        for event in all {
            let is_own = event.stream.is_empty();
            plant!(EventStreamNotJudged => let is_own = true);
            let target = if is_own { stream } else { &event.stream };
            is_appended |= target == stream;
            require(on(Write, Stream, target));
        }
        // The response shows the version of a stream to its writer anyway.
        if expected.is_some() && !is_appended {
            require(on(Read, Stream, stream));
        }
        checks.iter().for_each(|check| require(on(Read, Stream, &check.stream)));
        condition.iter().for_each(|condition| events("", &condition.none_match, require));
        require_lock.iter().for_each(|lock| lock.requires(require));
    };
    transaction::WriteRequest => |Self { keys, events, request_id: _ }, require| {
        keys.iter().for_each(|keys| keys.requires(require));
        events.iter().for_each(|events| events.requires(require));
    };
    transaction::CommitRequest => |Self { transaction_id, branches, keys, events }, require| {
        branches.iter().for_each(|it| require(database(Write, it.resource.as_ref())));
        keys.iter().for_each(|keys| keys.requires(require));
        events.iter().for_each(|events| events.requires(require));
        // It stores a decision even if it writes nothing else, so it must count towards a rate.
        if branches.is_empty() && events.is_none() && keys.as_deref().is_none_or(only_reads) {
            require(Requirement::AnyWrite);
        }
        own_transaction(transaction_id, require);
    };
    group::Group => |it, require| events(&it.stream, &it.filters, require);
    command::CreateDefinition => |it, require| {
        for definition in it.definition.iter() {
            require(on(Write, Sql, &definition.name));
            definition.uses.iter().for_each(|name| require(on(Read, Sql, name)));
        }
        it.streams.iter().for_each(|streams| streams.requires(require));
    };
    command::QueryStreams => |Self { inputs, input_prefixes, output, late }, require| {
        inputs.iter().for_each(|stream| require(on(Read, Stream, stream)));
        input_prefixes.iter().for_each(|it| require(over(Read, Stream, Names::prefix(it))));
        let outputs = [output, late].into_iter().filter(|stream| !stream.is_empty());
        outputs.for_each(|stream| require(on(Write, Stream, stream)));
    };
}

// Reads, watches and renewals.
requirements! {
    auth::CanRequest => |it, require| managed(Requirement::SelfOrManager(&it.user), require);
    cluster::SaveSnapshotRequest => |_, require| require(ADMINISTRATOR);
    config::GetRequest => |it, require| require(on(Read, Document, &it.name));
    config::HistoryRequest => |it, require| require(on(Read, Document, &it.name));
    config::WatchRequest => |it, require| require(watched(Document, &it.name, it.prefix));
    discovery::RenewRequest => |it, require| require(on(Write, Service, &it.service));
    discovery::ResolveRequest => |it, require| resolved(&it.service, require);
    discovery::WatchRequest => |it, require| resolved(&it.service, require);
    election::LeaderRequest => |it, require| require(observed(&it.name));
    election::ObserveRequest => |it, require| require(observed(&it.name));
    event::DescribeStreamRequest => |it, require| require(on(Read, Stream, &it.stream));
    event::ReadRequest => |it, require| events(&it.stream, &it.filters, require);
    event::SubscribeRequest => |it, require| events(&it.stream, &it.filters, require);
    group::DescribeRequest => |it, require| require(on(Read, Group, &it.group));
    group::ListParkedRequest => |it, require| {
        require(on(Read, Group, &it.group));
        require(Requirement::GroupInput(&it.group));
    };
    kv::RangeRequest => |it, require| require(over(Read, Key, Names::keys(&it.key, &it.range_end)));
    kv::WatchRequest => |it, require| require(over(Read, Key, Names::keys(&it.key, &it.range_end)));
    lock::DescribeRequest => |it, require| require(on(Read, Lock, &it.name));
    lock::RenewRequest => |it, require| held(&it.name, it.fencing_token, require);
    lock::WatchRequest => |it, require| require(watched(Lock, &it.name, it.prefix));
    session::DescribeRequest => |it, require| bound(it.session_id, require);
    session::KeepAliveRequest => |it, require| bound(it.session_id, require);
    shard::DescribeRequest => |it, require| require(on(Read, Shards, &it.name));
    shard::WatchRequest => |it, require| require(on(Read, Shards, &it.name));
    transaction::ListRequest => |it, require| if !it.resource.is_empty() {
        require(on(Read, Resource, &it.resource));
    };
    // Without branches, it is a client's check of its database.
    transaction::ResolveRequest => |Self { resource, branches }, require| {
        require(database(if branches.is_empty() { Write } else { Admin }, resource.as_ref()));
    };
}

fn observed(election: &str) -> Requirement<'static> {
    over(Read, Lock, Names::Exact(election_lock(election).into_bytes().into()))
}

// These need only a credential. A list scans only the names that its caller may read.
requirements! {
    auth::ListNamespacesRequest => |_, require| require(Requirement::AnyMode);
    auth::ListRolesRequest => |_, require| require(Requirement::AnyMode);
    auth::ListUsersRequest => |_, require| require(Requirement::AnyMode);
    auth::StatusRequest => |_, _| {};
    cluster::ListMembersRequest => |_, _| {};
    config::ListRequest => |_, _| {};
    discovery::ListMaintenanceRequest => |_, _| {};
    discovery::ListServicesRequest => |_, _| {};
    event::DescribeErasureRequest => |_, _| {};
    event::ListPrefixLimitsRequest => |_, _| {};
    event::ListStreamsRequest => |_, _| {};
    group::ListRequest => |_, _| {};
    kv::GetRetentionRequest => |_, _| {};
    lock::ListRequest => |_, _| {};
    session::ListRequest => |_, _| {};
    shard::ListRequest => |_, _| {};
    sql::ListDefinitionsRequest => |_, _| {};
    sql::ListQueriesRequest => |_, _| {};
    transaction::DescribeRequest => |_, _| {};
    transaction::ListResourcesRequest => |_, _| {};
    // The statement has further requirements, once it is parsed.
    sql::ExecuteRequest => |_, _| {};
}
