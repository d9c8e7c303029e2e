//! The table of RPCs: what the server must know of a call before its handler runs.
//!
//! Each RPC of the client listener has one row, and no other place repeats these facts. There is no
//! default: a call without a row is answered with UNIMPLEMENTED, and the tests compare the table
//! with the protos.

use quorate_api::{Class, Kind, Needs, Operation};

/// The names of an RPC's service and method, such as `quorate.kv.v1.KvService` and `Put`.
pub(crate) fn names(method: &Operation) -> (&'static str, &'static str) {
    method.name[1..].split_once('/').expect("a path has two parts")
}

const fn read(path: &'static str, class: Class) -> Operation {
    Operation::new(path, Kind::Read, class)
}

const fn change(path: &'static str, class: Class) -> Operation {
    Operation::new(path, Kind::Change, class)
}

const fn wait(path: &'static str, class: Class) -> Operation {
    Operation::new(path, Kind::Wait, class)
}

const fn stream(path: &'static str, class: Class) -> Operation {
    Operation { completes: false, ..Operation::new(path, Kind::Stream, class) }
}

/// A stream of what the state has when it begins. It ends by itself, and needs no leader for that.
const fn finite_stream(path: &'static str, class: Class) -> Operation {
    Operation { needs: Needs::Nothing, ..stream(path, class) }
}

/// A stream of renewals, which the leader answers however far behind this node's state is.
const fn renewal_stream(path: &'static str, class: Class) -> Operation {
    Operation { needs: Needs::Leader, ..stream(path, class) }
}

/// A stream of changes, which acknowledges those that it received before it ends.
const fn change_stream(path: &'static str, class: Class) -> Operation {
    Operation::new(path, Kind::Stream, class)
}

const fn exempt(path: &'static str) -> Operation {
    Operation::new(path, Kind::Exempt, Class::Keys)
}

const fn exempt_stream(path: &'static str, kind: Kind) -> Operation {
    Operation { completes: false, ..Operation::new(path, kind, Class::Keys) }
}

/// All RPCs, ordered by service.
pub(crate) static METHODS: &[Operation] = &[
    read("/quorate.cluster.v1.ClusterService/Status", Class::Locks),
    exempt("/quorate.cluster.v1.ClusterService/Observe"),
    read("/quorate.cluster.v1.ClusterService/ListMembers", Class::Locks),
    change("/quorate.cluster.v1.ClusterService/AddMember", Class::Sessions),
    change("/quorate.cluster.v1.ClusterService/RemoveMember", Class::Sessions),
    change("/quorate.cluster.v1.ClusterService/ReplaceMember", Class::Sessions),
    change("/quorate.cluster.v1.ClusterService/PromoteMember", Class::Sessions),
    change("/quorate.cluster.v1.ClusterService/SetPriority", Class::Sessions),
    read("/quorate.cluster.v1.ClusterService/StateHash", Class::Lists),
    Operation {
        completes: false,
        ..wait("/quorate.cluster.v1.ClusterService/Scrub", Class::Lists)
    },
    change("/quorate.cluster.v1.ClusterService/TransferLeadership", Class::Sessions),
    change("/quorate.cluster.v1.ClusterService/RepairTime", Class::Sessions),
    finite_stream("/quorate.cluster.v1.ClusterService/SaveSnapshot", Class::Lists),
    change("/quorate.config.v1.ConfigService/Publish", Class::Keys),
    change("/quorate.config.v1.ConfigService/Rollback", Class::Keys),
    change("/quorate.config.v1.ConfigService/Delete", Class::Keys),
    read("/quorate.config.v1.ConfigService/Get", Class::Keys),
    read("/quorate.config.v1.ConfigService/History", Class::Lists),
    read("/quorate.config.v1.ConfigService/List", Class::Lists),
    stream("/quorate.config.v1.ConfigService/Watch", Class::Keys),
    read("/quorate.config.v1.ConfigService/Effective", Class::Locks),
    change("/quorate.discovery.v1.DiscoveryService/Register", Class::Locks),
    change("/quorate.discovery.v1.DiscoveryService/Renew", Class::Sessions),
    change("/quorate.discovery.v1.DiscoveryService/SetInstanceState", Class::Locks),
    change("/quorate.discovery.v1.DiscoveryService/SetInstanceHealth", Class::Locks),
    change("/quorate.discovery.v1.DiscoveryService/Deregister", Class::Locks),
    read("/quorate.discovery.v1.DiscoveryService/Resolve", Class::Keys),
    read("/quorate.discovery.v1.DiscoveryService/ListServices", Class::Lists),
    stream("/quorate.discovery.v1.DiscoveryService/Watch", Class::Keys),
    wait("/quorate.election.v1.ElectionService/Campaign", Class::Locks),
    change("/quorate.election.v1.ElectionService/Renew", Class::Sessions),
    change("/quorate.election.v1.ElectionService/Proclaim", Class::Locks),
    change("/quorate.election.v1.ElectionService/Resign", Class::Locks),
    read("/quorate.election.v1.ElectionService/Leader", Class::Keys),
    stream("/quorate.election.v1.ElectionService/Observe", Class::Keys),
    change("/quorate.event.v1.EventService/Append", Class::Keys),
    finite_stream("/quorate.event.v1.EventService/Read", Class::Keys),
    stream("/quorate.event.v1.EventService/Subscribe", Class::Keys),
    read("/quorate.event.v1.EventService/ListStreams", Class::Lists),
    read("/quorate.event.v1.EventService/DescribeStream", Class::Keys),
    change("/quorate.event.v1.EventService/SetStreamLimits", Class::Keys),
    change("/quorate.event.v1.EventService/TrimStream", Class::Keys),
    change("/quorate.event.v1.EventService/DeleteStream", Class::Keys),
    change("/quorate.group.v1.GroupService/Create", Class::Keys),
    change("/quorate.group.v1.GroupService/Delete", Class::Keys),
    read("/quorate.group.v1.GroupService/List", Class::Lists),
    wait("/quorate.group.v1.GroupService/Fetch", Class::Keys),
    change("/quorate.group.v1.GroupService/Settle", Class::Keys),
    change("/quorate.group.v1.GroupService/Extend", Class::Keys),
    read("/quorate.group.v1.GroupService/ListParked", Class::Lists),
    change("/quorate.group.v1.GroupService/SettleParked", Class::Keys),
    read("/quorate.kv.v1.KvService/Range", Class::Keys),
    change("/quorate.kv.v1.KvService/Put", Class::Keys),
    change_stream("/quorate.kv.v1.KvService/PutStream", Class::Keys),
    change("/quorate.kv.v1.KvService/DeleteRange", Class::Keys),
    change("/quorate.kv.v1.KvService/Txn", Class::Keys),
    stream("/quorate.kv.v1.KvService/Watch", Class::Keys),
    change("/quorate.kv.v1.KvService/Compact", Class::Keys),
    wait("/quorate.lock.v1.LockService/Acquire", Class::Locks),
    change("/quorate.lock.v1.LockService/Renew", Class::Sessions),
    change("/quorate.lock.v1.LockService/Release", Class::Locks),
    change("/quorate.lock.v1.LockService/Break", Class::Locks),
    read("/quorate.lock.v1.LockService/Describe", Class::Keys),
    read("/quorate.lock.v1.LockService/List", Class::Lists),
    stream("/quorate.lock.v1.LockService/Watch", Class::Keys),
    change("/quorate.session.v1.SessionService/OpenSession", Class::Locks),
    renewal_stream("/quorate.session.v1.SessionService/KeepAlive", Class::Sessions),
    change("/quorate.session.v1.SessionService/CloseSession", Class::Locks),
    read("/quorate.session.v1.SessionService/List", Class::Lists),
    read("/quorate.session.v1.SessionService/Describe", Class::Keys),
    change_stream("/quorate.sql.v1.SqlService/Execute", Class::Lists),
    read("/quorate.sql.v1.SqlService/ListDefinitions", Class::Lists),
    read("/quorate.sql.v1.SqlService/ListQueries", Class::Lists),
    exempt("/quorate.lab.v1.LabService/AddLinkFault"),
    exempt("/quorate.lab.v1.LabService/ListLinkFaults"),
    exempt("/quorate.lab.v1.LabService/ClearLinkFaults"),
    exempt("/quorate.lab.v1.LabService/AddNodeFault"),
    exempt("/quorate.lab.v1.LabService/ClearNodeFaults"),
    exempt("/grpc.health.v1.Health/Check"),
    exempt("/grpc.health.v1.Health/List"),
    exempt_stream("/grpc.health.v1.Health/Watch", Kind::HealthWatch),
    exempt_stream("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Kind::Exempt),
    exempt_stream("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", Kind::Exempt),
];

/// The row of the call with this path.
#[cfg(test)]
pub(crate) fn find(path: &str) -> Option<&'static Operation> {
    METHODS.iter().find(|method| method.name == path)
}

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
        assert_eq!(services.len(), 10, "{services:?}");
        assert!(services.is_sorted());
    }
}
