//! The table of etcd's RPCs: what the server must know of a call before its handler runs.
//!
//! Each RPC of `proto/etcd` has one row, and a test compares the two. etcd's other RPCs have none, and
//! are refused.

use quorate_api::{
    Class, Kind, Operation,
    Permission::{self, Administrator, Credential, OfRequest, Public},
    cluster_names,
};
use quorate_listener::rows::{
    change, exempt, exempt_stream, finite_stream, read, renewal_stream, stream, wait,
};
use quorate_proto::auth::v1::Access;

const STATUS: Permission = Permission::Cluster(Access::Read, cluster_names::STATUS);
const LEADERSHIP: Permission = Permission::Cluster(Access::Write, cluster_names::LEADERSHIP);

/// All RPCs, ordered by service.
#[rustfmt::skip]
pub(crate) static METHODS: &[Operation] = &[
    read("/etcdserverpb.Auth/AuthStatus", Class::Locks, Public),
    // Clients log in before they renew leases, and the time of a hash says nothing about load.
    read("/etcdserverpb.Auth/Authenticate", Class::Sessions, Public),
    change("/etcdserverpb.Auth/AuthEnable", Class::Locks, OfRequest),
    change("/etcdserverpb.Auth/AuthDisable", Class::Locks, OfRequest),
    change("/etcdserverpb.Auth/UserAdd", Class::Keys, OfRequest),
    read("/etcdserverpb.Auth/UserGet", Class::Keys, OfRequest),
    read("/etcdserverpb.Auth/UserList", Class::Lists, OfRequest),
    change("/etcdserverpb.Auth/UserDelete", Class::Locks, OfRequest),
    change("/etcdserverpb.Auth/UserChangePassword", Class::Locks, OfRequest),
    change("/etcdserverpb.Auth/UserGrantRole", Class::Locks, OfRequest),
    change("/etcdserverpb.Auth/UserRevokeRole", Class::Locks, OfRequest),
    change("/etcdserverpb.Auth/RoleAdd", Class::Keys, OfRequest),
    read("/etcdserverpb.Auth/RoleGet", Class::Keys, OfRequest),
    read("/etcdserverpb.Auth/RoleList", Class::Lists, OfRequest),
    change("/etcdserverpb.Auth/RoleDelete", Class::Keys, OfRequest),
    change("/etcdserverpb.Auth/RoleGrantPermission", Class::Locks, OfRequest),
    change("/etcdserverpb.Auth/RoleRevokePermission", Class::Locks, OfRequest),
    read("/etcdserverpb.Cluster/MemberList", Class::Locks, OfRequest),
    read("/etcdserverpb.KV/Range", Class::Keys, OfRequest),
    finite_stream("/etcdserverpb.KV/RangeStream", Class::Keys, OfRequest),
    change("/etcdserverpb.KV/Put", Class::Keys, OfRequest),
    change("/etcdserverpb.KV/DeleteRange", Class::Keys, OfRequest),
    change("/etcdserverpb.KV/Txn", Class::Keys, OfRequest),
    change("/etcdserverpb.KV/Compact", Class::Keys, OfRequest),
    change("/etcdserverpb.Lease/LeaseGrant", Class::Locks, OfRequest),
    change("/etcdserverpb.Lease/LeaseRevoke", Class::Locks, OfRequest),
    renewal_stream("/etcdserverpb.Lease/LeaseKeepAlive", Class::Sessions, OfRequest),
    read("/etcdserverpb.Lease/LeaseTimeToLive", Class::Keys, OfRequest),
    read("/etcdserverpb.Lease/LeaseLeases", Class::Lists, OfRequest),
    read("/etcdserverpb.Maintenance/Alarm", Class::Locks, Credential),
    read("/etcdserverpb.Maintenance/Status", Class::Locks, Credential),
    read("/etcdserverpb.Maintenance/Defragment", Class::Keys, Administrator),
    read("/etcdserverpb.Maintenance/Hash", Class::Lists, STATUS),
    read("/etcdserverpb.Maintenance/HashKV", Class::Lists, STATUS),
    finite_stream("/etcdserverpb.Maintenance/Snapshot", Class::Lists, OfRequest),
    change("/etcdserverpb.Maintenance/MoveLeader", Class::Sessions, LEADERSHIP),
    stream("/etcdserverpb.Watch/Watch", Class::Keys, OfRequest),
    wait("/v3electionpb.Election/Campaign", Class::Locks, OfRequest),
    change("/v3electionpb.Election/Proclaim", Class::Locks, OfRequest),
    read("/v3electionpb.Election/Leader", Class::Keys, OfRequest),
    stream("/v3electionpb.Election/Observe", Class::Keys, OfRequest),
    change("/v3electionpb.Election/Resign", Class::Locks, OfRequest),
    wait("/v3lockpb.Lock/Lock", Class::Locks, OfRequest),
    change("/v3lockpb.Lock/Unlock", Class::Locks, OfRequest),
    exempt("/grpc.health.v1.Health/Check", Public),
    exempt("/grpc.health.v1.Health/List", Public),
    exempt_stream("/grpc.health.v1.Health/Watch", Kind::HealthWatch, Public),
];

#[cfg(test)]
mod tests {
    use prost_reflect::DescriptorPool;

    use super::*;

    #[test]
    fn each_rpc_has_one_row_and_streams_as_in_the_protos() {
        let mut pool = DescriptorPool::decode(quorate_etcd_proto::DESCRIPTORS).unwrap();
        pool.decode_file_descriptor_set(quorate_health::pb::DESCRIPTORS).unwrap();
        let mut rpcs = Vec::new();
        for service in pool.services() {
            for rpc in service.methods() {
                let path = format!("/{}/{}", service.full_name(), rpc.name());
                rpcs.push((path, rpc.is_server_streaming()));
            }
        }
        let streams = |row: &Operation| matches!(row.kind, Kind::Stream | Kind::HealthWatch);
        let mut rows =
            Vec::from_iter(METHODS.iter().map(|method| (method.name.to_owned(), streams(method))));
        rpcs.sort();
        rows.sort();
        assert_eq!(rows, rpcs);
    }
}
