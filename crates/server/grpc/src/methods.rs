//! The table of RPCs: what the server must know of a call before its handler runs.
//!
//! Each RPC of the client listener has one row, and no other place repeats these facts. There is no
//! default: a call without a row is answered with UNIMPLEMENTED, and the tests compare the table
//! with the protos.

use quorate_api::{
    Class, Kind, Operation,
    Permission::{self, Administrator, Credential, OfRequest, Public},
    cluster_names,
};
use quorate_listener::rows::{
    change, change_stream, exempt, exempt_stream, finite_stream, names, read, renewal_stream,
    stream, wait,
};
use quorate_proto::auth::v1::Access;

const STATUS: Permission = Permission::Cluster(Access::Read, cluster_names::STATUS);
const LEADERSHIP: Permission = Permission::Cluster(Access::Write, cluster_names::LEADERSHIP);

/// All RPCs, ordered by service.
#[rustfmt::skip]
pub(crate) static METHODS: &[Operation] = &[
    change("/quorate.auth.v1.AuthService/Init", Class::Locks, OfRequest),
    change("/quorate.auth.v1.AuthService/SetMode", Class::Locks, OfRequest),
    read("/quorate.auth.v1.AuthService/Status", Class::Locks, OfRequest),
    read("/quorate.auth.v1.AuthService/Can", Class::Keys, OfRequest),
    change("/quorate.auth.v1.AuthService/CreateUser", Class::Keys, OfRequest),
    change("/quorate.auth.v1.AuthService/UpdateUser", Class::Locks, OfRequest),
    change("/quorate.auth.v1.AuthService/DeleteUser", Class::Locks, OfRequest),
    read("/quorate.auth.v1.AuthService/ListUsers", Class::Lists, OfRequest),
    change("/quorate.auth.v1.AuthService/CreateToken", Class::Keys, OfRequest),
    change("/quorate.auth.v1.AuthService/RevokeToken", Class::Locks, OfRequest),
    change("/quorate.auth.v1.AuthService/CreateRole", Class::Keys, OfRequest),
    change("/quorate.auth.v1.AuthService/UpdateRole", Class::Locks, OfRequest),
    change("/quorate.auth.v1.AuthService/DeleteRole", Class::Keys, OfRequest),
    read("/quorate.auth.v1.AuthService/ListRoles", Class::Lists, OfRequest),
    change("/quorate.auth.v1.AuthService/CreateNamespace", Class::Keys, OfRequest),
    change("/quorate.auth.v1.AuthService/UpdateNamespace", Class::Locks, OfRequest),
    change("/quorate.auth.v1.AuthService/DeleteNamespace", Class::Keys, OfRequest),
    read("/quorate.auth.v1.AuthService/ListNamespaces", Class::Lists, OfRequest),
    read("/quorate.cluster.v1.ClusterService/Status", Class::Locks, Credential),
    exempt("/quorate.cluster.v1.ClusterService/Observe", STATUS),
    read("/quorate.cluster.v1.ClusterService/ListMembers", Class::Locks, OfRequest),
    change("/quorate.cluster.v1.ClusterService/AddMember", Class::Sessions, OfRequest),
    change("/quorate.cluster.v1.ClusterService/RemoveMember", Class::Sessions, OfRequest),
    change("/quorate.cluster.v1.ClusterService/ReplaceMember", Class::Sessions, OfRequest),
    change("/quorate.cluster.v1.ClusterService/PromoteMember", Class::Sessions, OfRequest),
    change("/quorate.cluster.v1.ClusterService/SetPriority", Class::Sessions, OfRequest),
    read("/quorate.cluster.v1.ClusterService/StateHash", Class::Lists, STATUS),
    Operation {
        completes: false,
        ..wait("/quorate.cluster.v1.ClusterService/Scrub", Class::Lists, Administrator)
    },
    change("/quorate.cluster.v1.ClusterService/TransferLeadership", Class::Sessions, LEADERSHIP),
    change("/quorate.cluster.v1.ClusterService/RepairTime", Class::Sessions, Administrator),
    finite_stream("/quorate.cluster.v1.ClusterService/SaveSnapshot", Class::Lists, OfRequest),
    change("/quorate.config.v1.ConfigService/Publish", Class::Keys, OfRequest),
    change("/quorate.config.v1.ConfigService/Rollback", Class::Keys, OfRequest),
    change("/quorate.config.v1.ConfigService/Delete", Class::Keys, OfRequest),
    read("/quorate.config.v1.ConfigService/Get", Class::Keys, OfRequest),
    read("/quorate.config.v1.ConfigService/History", Class::Lists, OfRequest),
    read("/quorate.config.v1.ConfigService/List", Class::Lists, OfRequest),
    stream("/quorate.config.v1.ConfigService/Watch", Class::Keys, OfRequest),
    read("/quorate.config.v1.ConfigService/Effective", Class::Locks, STATUS),
    change("/quorate.discovery.v1.DiscoveryService/Register", Class::Locks, OfRequest),
    change("/quorate.discovery.v1.DiscoveryService/Renew", Class::Sessions, OfRequest),
    change("/quorate.discovery.v1.DiscoveryService/SetInstanceState", Class::Locks, OfRequest),
    change("/quorate.discovery.v1.DiscoveryService/SetInstanceHealth", Class::Locks, OfRequest),
    change("/quorate.discovery.v1.DiscoveryService/Deregister", Class::Locks, OfRequest),
    read("/quorate.discovery.v1.DiscoveryService/Resolve", Class::Keys, OfRequest),
    read("/quorate.discovery.v1.DiscoveryService/ListServices", Class::Lists, OfRequest),
    read("/quorate.discovery.v1.DiscoveryService/ListMaintenance", Class::Lists, OfRequest),
    stream("/quorate.discovery.v1.DiscoveryService/Watch", Class::Keys, OfRequest),
    wait("/quorate.election.v1.ElectionService/Campaign", Class::Locks, OfRequest),
    change("/quorate.election.v1.ElectionService/Renew", Class::Sessions, OfRequest),
    change("/quorate.election.v1.ElectionService/Proclaim", Class::Locks, OfRequest),
    change("/quorate.election.v1.ElectionService/Resign", Class::Locks, OfRequest),
    read("/quorate.election.v1.ElectionService/Leader", Class::Keys, OfRequest),
    stream("/quorate.election.v1.ElectionService/Observe", Class::Keys, OfRequest),
    change("/quorate.event.v1.EventService/Append", Class::Keys, OfRequest),
    finite_stream("/quorate.event.v1.EventService/Read", Class::Keys, OfRequest),
    stream("/quorate.event.v1.EventService/Subscribe", Class::Keys, OfRequest),
    read("/quorate.event.v1.EventService/ListStreams", Class::Lists, OfRequest),
    read("/quorate.event.v1.EventService/DescribeStream", Class::Keys, OfRequest),
    change("/quorate.event.v1.EventService/SetStreamLimits", Class::Keys, OfRequest),
    change("/quorate.event.v1.EventService/SetPrefixLimits", Class::Keys, OfRequest),
    read("/quorate.event.v1.EventService/ListPrefixLimits", Class::Lists, OfRequest),
    change("/quorate.event.v1.EventService/TrimStream", Class::Keys, OfRequest),
    change("/quorate.event.v1.EventService/DeleteStream", Class::Keys, OfRequest),
    change("/quorate.event.v1.EventService/RedactEvent", Class::Keys, OfRequest),
    change("/quorate.event.v1.EventService/EraseStream", Class::Keys, OfRequest),
    read("/quorate.event.v1.EventService/DescribeErasure", Class::Keys, OfRequest),
    change("/quorate.group.v1.GroupService/Create", Class::Keys, OfRequest),
    read("/quorate.group.v1.GroupService/Describe", Class::Lists, OfRequest),
    change("/quorate.group.v1.GroupService/Update", Class::Keys, OfRequest),
    change("/quorate.group.v1.GroupService/Seek", Class::Keys, OfRequest),
    change("/quorate.group.v1.GroupService/Delete", Class::Keys, OfRequest),
    read("/quorate.group.v1.GroupService/List", Class::Lists, OfRequest),
    wait("/quorate.group.v1.GroupService/Fetch", Class::Keys, OfRequest),
    change("/quorate.group.v1.GroupService/Settle", Class::Keys, OfRequest),
    change("/quorate.group.v1.GroupService/Extend", Class::Keys, OfRequest),
    read("/quorate.group.v1.GroupService/ListParked", Class::Lists, OfRequest),
    change("/quorate.group.v1.GroupService/SettleParked", Class::Keys, OfRequest),
    read("/quorate.kv.v1.KvService/Range", Class::Keys, OfRequest),
    change("/quorate.kv.v1.KvService/Put", Class::Keys, OfRequest),
    change_stream("/quorate.kv.v1.KvService/PutStream", Class::Keys, OfRequest),
    change("/quorate.kv.v1.KvService/DeleteRange", Class::Keys, OfRequest),
    change("/quorate.kv.v1.KvService/Txn", Class::Keys, OfRequest),
    stream("/quorate.kv.v1.KvService/Watch", Class::Keys, OfRequest),
    change("/quorate.kv.v1.KvService/Compact", Class::Keys, OfRequest),
    change("/quorate.kv.v1.KvService/SetRetention", Class::Keys, OfRequest),
    read("/quorate.kv.v1.KvService/GetRetention", Class::Keys, OfRequest),
    change("/quorate.kv.v1.KvService/SkipRevisions", Class::Keys, OfRequest),
    wait("/quorate.lock.v1.LockService/Acquire", Class::Locks, OfRequest),
    change("/quorate.lock.v1.LockService/Renew", Class::Sessions, OfRequest),
    change("/quorate.lock.v1.LockService/Release", Class::Locks, OfRequest),
    change("/quorate.lock.v1.LockService/Break", Class::Locks, OfRequest),
    read("/quorate.lock.v1.LockService/Describe", Class::Keys, OfRequest),
    read("/quorate.lock.v1.LockService/List", Class::Lists, OfRequest),
    stream("/quorate.lock.v1.LockService/Watch", Class::Keys, OfRequest),
    change("/quorate.session.v1.SessionService/OpenSession", Class::Locks, OfRequest),
    renewal_stream("/quorate.session.v1.SessionService/KeepAlive", Class::Sessions, OfRequest),
    change("/quorate.session.v1.SessionService/CloseSession", Class::Locks, OfRequest),
    read("/quorate.session.v1.SessionService/List", Class::Lists, OfRequest),
    read("/quorate.session.v1.SessionService/Describe", Class::Keys, OfRequest),
    change("/quorate.shard.v1.ShardService/Define", Class::Locks, OfRequest),
    change("/quorate.shard.v1.ShardService/Delete", Class::Keys, OfRequest),
    change("/quorate.shard.v1.ShardService/Join", Class::Locks, OfRequest),
    change("/quorate.shard.v1.ShardService/Report", Class::Locks, OfRequest),
    change("/quorate.shard.v1.ShardService/Pin", Class::Keys, OfRequest),
    read("/quorate.shard.v1.ShardService/Describe", Class::Lists, OfRequest),
    read("/quorate.shard.v1.ShardService/List", Class::Lists, OfRequest),
    stream("/quorate.shard.v1.ShardService/Watch", Class::Locks, OfRequest),
    change_stream("/quorate.sql.v1.SqlService/Execute", Class::Lists, OfRequest),
    read("/quorate.sql.v1.SqlService/ListDefinitions", Class::Lists, OfRequest),
    read("/quorate.sql.v1.SqlService/ListQueries", Class::Lists, OfRequest),
    change("/quorate.transaction.v1.TransactionService/Write", Class::Keys, OfRequest),
    change("/quorate.transaction.v1.TransactionService/Commit", Class::Keys, OfRequest),
    // These four release locks in databases, so they are shed after new work.
    change("/quorate.transaction.v1.TransactionService/Abort", Class::Locks, OfRequest),
    read("/quorate.transaction.v1.TransactionService/Resolve", Class::Locks, OfRequest),
    change("/quorate.transaction.v1.TransactionService/Finish", Class::Locks, OfRequest),
    change("/quorate.transaction.v1.TransactionService/Report", Class::Locks, OfRequest),
    // Each round of a resolver begins with it.
    read("/quorate.transaction.v1.TransactionService/List", Class::Keys, OfRequest),
    read("/quorate.transaction.v1.TransactionService/Describe", Class::Keys, OfRequest),
    change("/quorate.transaction.v1.TransactionService/RegisterResource", Class::Keys, OfRequest),
    change("/quorate.transaction.v1.TransactionService/DeleteResource", Class::Keys, OfRequest),
    read("/quorate.transaction.v1.TransactionService/ListResources", Class::Lists, OfRequest),
    exempt("/quorate.lab.v1.LabService/AddLinkFault", Administrator),
    exempt("/quorate.lab.v1.LabService/ListLinkFaults", Administrator),
    exempt("/quorate.lab.v1.LabService/ClearLinkFaults", Administrator),
    exempt("/quorate.lab.v1.LabService/AddNodeFault", Administrator),
    exempt("/quorate.lab.v1.LabService/ClearNodeFaults", Administrator),
    exempt("/grpc.health.v1.Health/Check", Public),
    exempt("/grpc.health.v1.Health/List", Public),
    exempt_stream("/grpc.health.v1.Health/Watch", Kind::HealthWatch, Public),
    exempt_stream("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Kind::Exempt, Public),
    exempt_stream("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", Kind::Exempt, Public),
];

/// The names of the services for applications and operators: all but the exempt ones.
pub fn services() -> impl Iterator<Item = &'static str> {
    let mut last = "";
    METHODS
        .iter()
        .filter(|method| !method.kind.is_exempt())
        .map(|method| names(method).0)
        .filter(move |service| core::mem::replace(&mut last, service) != *service)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use prost::Message as _;
    use prost_types::FileDescriptorSet;
    use tonic_reflection::pb::{v1, v1alpha};

    use super::*;

    /// The RPCs of the client listener according to their protos, and whether they stream
    /// responses.
    fn protos() -> BTreeMap<String, bool> {
        let mut methods = BTreeMap::new();
        for descriptors in [
            quorate_proto::DESCRIPTORS,
            quorate_health::pb::DESCRIPTORS,
            v1::FILE_DESCRIPTOR_SET,
            v1alpha::FILE_DESCRIPTOR_SET,
        ] {
            let protos = FileDescriptorSet::decode(descriptors).expect("a build encoded them");
            // The peer listener has no gate.
            for file in protos.file.iter().filter(|file| file.package() != "quorate.raft.v1") {
                for service in &file.service {
                    for method in &service.method {
                        let service = format!("{}.{}", file.package(), service.name());
                        let path = format!("/{service}/{}", method.name());
                        methods.insert(path, method.server_streaming());
                    }
                }
            }
        }
        methods
    }

    #[test]
    fn each_rpc_of_the_protos_has_one_row() {
        let protos = protos();
        let rows: Vec<&str> = METHODS.iter().map(|method| method.name).collect();
        for path in protos.keys() {
            let count = rows.iter().filter(|row| *row == path).count();
            assert_eq!(count, 1, "{path} needs one row in methods.rs");
        }
        for path in rows {
            assert!(protos.contains_key(path), "the protos have no RPC {path}");
        }
    }

    #[test]
    fn each_row_streams_as_in_the_protos() {
        let protos = protos();
        for method in METHODS {
            let streams = match method.kind {
                Kind::Read | Kind::Change | Kind::Wait => false,
                Kind::Stream | Kind::HealthWatch => true,
                Kind::Exempt => !method.completes,
            };
            assert_eq!(protos.get(method.name), Some(&streams), "{method:?}");
        }
    }

    #[test]
    fn the_services_are_listed_once() {
        let services: Vec<&str> = services().collect();
        assert_eq!(services.len(), 13, "{services:?}");
        assert!(services.is_sorted());
    }
}
