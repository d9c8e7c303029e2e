//! What each read, watch and renewal requires. A command declares that in its `impl Command`.

use crate::{
    auth::admin::require_in_any_mode,
    core::{
        Names, Require, Requirement, Requires,
        access::requirement::{require_holder, require_session},
    },
    event::filter::require_events,
    transaction::rows::resource_requirement,
};
use quorate_proto::{
    NODE_SERVICE,
    auth::v1::{self as auth, Access, Kind},
    cluster::v1 as cluster,
    config::v1 as config,
    discovery::v1 as discovery,
    election::v1 as election,
    election_lock,
    event::v1 as event,
    group::v1 as group,
    kv::v1 as kv,
    lock::v1 as lock,
    session::v1 as session,
    shard::v1 as shard,
    sql::v1 as sql,
    transaction::v1 as transaction,
};

/// The name or prefix of a watch.
fn watched(kind: Kind, name: &str, prefix: bool) -> Requirement<'_> {
    Requirement::over(
        Access::Read,
        kind,
        if prefix { Names::prefix(name) } else { Names::exact(name) },
    )
}

/// Every client may find the nodes.
fn resolved<'a>(service: &'a str, require: Require<'_, 'a>) {
    if service != NODE_SERVICE {
        require(watched(Kind::Service, service, service.is_empty()));
    }
}

macro_rules! requirements {
    ($($request:ty => |$message:pat_param, $require:pat_param| $body:expr;)*) => {
        $(impl Requires for $request {
            fn requires<'a>(&'a self, $require: Require<'_, 'a>) {
                let $message = self;
                $body;
            }
        })*
    };
}

// Reads, watches and renewals.
requirements! {
    auth::CanRequest => |request, require| require_in_any_mode(Requirement::SelfOrManager(&request.user), require);
    auth::ListBindingsRequest => |_, require| require_in_any_mode(Requirement::ADMINISTRATOR, require);
    auth::ListIssuersRequest => |_, require| require_in_any_mode(Requirement::ADMINISTRATOR, require);
    cluster::FollowLogRequest => |_, require| require(Requirement::ADMINISTRATOR);
    cluster::ListArchivesRequest => |_, require| require(Requirement::ADMINISTRATOR);
    cluster::GetRestoreRequest => |_, require| require(Requirement::ADMINISTRATOR);
    cluster::SaveSnapshotRequest => |_, require| require(Requirement::ADMINISTRATOR);
    config::GetRequest => |request, require| require(Requirement::read(Kind::Document, &request.name));
    config::HistoryRequest => |request, require| require(Requirement::read(Kind::Document, &request.name));
    config::WatchRequest => |request, require| require(watched(Kind::Document, &request.name, request.prefix));
    discovery::RenewRequest => |request, require| require(Requirement::write(Kind::Service, &request.service));
    discovery::ResolveRequest => |request, require| resolved(&request.service, require);
    discovery::WatchRequest => |request, require| resolved(&request.service, require);
    election::LeaderRequest => |request, require| require(observed(&request.name));
    election::ObserveRequest => |request, require| require(observed(&request.name));
    event::DescribeStreamRequest => |request, require| require(Requirement::read(Kind::Stream, &request.stream));
    event::ReadRequest => |request, require| require_events(&request.stream, &request.filters, require);
    event::SubscribeRequest => |request, require| require_events(&request.stream, &request.filters, require);
    group::DescribeKafkaRequest => |request, require| require(Requirement::read(Kind::Group, &request.group));
    group::DescribeRequest => |request, require| require(Requirement::read(Kind::Group, &request.group));
    group::ListParkedRequest => |request, require| {
        require(Requirement::read(Kind::Group, &request.group));
        require(Requirement::GroupInput(&request.group));
    };
    kv::RangeRequest => |request, require| require(Requirement::over(Access::Read, Kind::Key, Names::keys(&request.key, &request.range_end)));
    kv::WatchRequest => |request, require| require(Requirement::over(Access::Read, Kind::Key, Names::keys(&request.key, &request.range_end)));
    lock::DescribeRequest => |request, require| require(Requirement::read(Kind::Lock, &request.name));
    lock::RenewRequest => |request, require| require_holder(&request.name, request.fencing_token, require);
    lock::WatchRequest => |request, require| require(watched(Kind::Lock, &request.name, request.prefix));
    session::DescribeRequest => |request, require| require_session(request.session_id, require);
    session::KeepAliveRequest => |request, require| require_session(request.session_id, require);
    shard::DescribeRequest => |request, require| require(Requirement::read(Kind::Shards, &request.name));
    shard::WatchRequest => |request, require| require(Requirement::read(Kind::Shards, &request.name));
    transaction::ListRequest => |request, require| if !request.resource.is_empty() {
        require(Requirement::read(Kind::Resource, &request.resource));
    };
    // Without branches, the request is a client's check of its database.
    transaction::ResolveRequest => |Self { resource, branches }, require| {
        require(resource_requirement(if branches.is_empty() { Access::Write } else { Access::Admin }, resource.as_ref()));
    };
}

fn observed(election: &str) -> Requirement<'static> {
    Requirement::over(
        Access::Read,
        Kind::Lock,
        Names::Exact(election_lock(election).into_bytes().into()),
    )
}

// These requests need only a credential. A list scans only the names that its caller may read.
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
    event::GetTopicDefaultsRequest => |_, _| {};
    event::ListPrefixLimitsRequest => |_, _| {};
    event::ListStreamsRequest => |_, _| {};
    event::ListTopicsRequest => |_, _| {};
    group::ListKafkaRequest => |_, _| {};
    group::ListRequest => |_, _| {};
    kv::GetRetentionRequest => |_, _| {};
    kv::GetWriteLimitsRequest => |_, _| {};
    lock::ListRequest => |_, _| {};
    session::ListRequest => |_, _| {};
    shard::ListRequest => |_, _| {};
    sql::ListDefinitionsRequest => |_, _| {};
    sql::ListQueriesRequest => |_, _| {};
    transaction::DescribeRequest => |_, _| {};
    transaction::ListResourcesRequest => |_, _| {};
    sql::GetRowsRequest => |request, require| require(Requirement::read(Kind::Sql, &request.view));
    // The statement has further requirements, once it is parsed.
    sql::ExecuteRequest => |_, require| require(Requirement::AnySql);
}
