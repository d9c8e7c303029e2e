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
    ($($request:ty => |$it:pat_param, $require:pat_param| $body:expr;)*) => {
        $(impl Requires for $request {
            fn requires<'a>(&'a self, $require: Require<'_, 'a>) {
                let $it = self;
                $body;
            }
        })*
    };
}

// Reads, watches and renewals.
requirements! {
    auth::CanRequest => |it, require| require_in_any_mode(Requirement::SelfOrManager(&it.user), require);
    cluster::SaveSnapshotRequest => |_, require| require(Requirement::ADMINISTRATOR);
    config::GetRequest => |it, require| require(Requirement::read(Kind::Document, &it.name));
    config::HistoryRequest => |it, require| require(Requirement::read(Kind::Document, &it.name));
    config::WatchRequest => |it, require| require(watched(Kind::Document, &it.name, it.prefix));
    discovery::RenewRequest => |it, require| require(Requirement::write(Kind::Service, &it.service));
    discovery::ResolveRequest => |it, require| resolved(&it.service, require);
    discovery::WatchRequest => |it, require| resolved(&it.service, require);
    election::LeaderRequest => |it, require| require(observed(&it.name));
    election::ObserveRequest => |it, require| require(observed(&it.name));
    event::DescribeStreamRequest => |it, require| require(Requirement::read(Kind::Stream, &it.stream));
    event::ReadRequest => |it, require| require_events(&it.stream, &it.filters, require);
    event::SubscribeRequest => |it, require| require_events(&it.stream, &it.filters, require);
    group::DescribeRequest => |it, require| require(Requirement::read(Kind::Group, &it.group));
    group::ListParkedRequest => |it, require| {
        require(Requirement::read(Kind::Group, &it.group));
        require(Requirement::GroupInput(&it.group));
    };
    kv::RangeRequest => |it, require| require(Requirement::over(Access::Read, Kind::Key, Names::keys(&it.key, &it.range_end)));
    kv::WatchRequest => |it, require| require(Requirement::over(Access::Read, Kind::Key, Names::keys(&it.key, &it.range_end)));
    lock::DescribeRequest => |it, require| require(Requirement::read(Kind::Lock, &it.name));
    lock::RenewRequest => |it, require| require_holder(&it.name, it.fencing_token, require);
    lock::WatchRequest => |it, require| require(watched(Kind::Lock, &it.name, it.prefix));
    session::DescribeRequest => |it, require| require_session(it.session_id, require);
    session::KeepAliveRequest => |it, require| require_session(it.session_id, require);
    shard::DescribeRequest => |it, require| require(Requirement::read(Kind::Shards, &it.name));
    shard::WatchRequest => |it, require| require(Requirement::read(Kind::Shards, &it.name));
    transaction::ListRequest => |it, require| if !it.resource.is_empty() {
        require(Requirement::read(Kind::Resource, &it.resource));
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
