//! The table of RPCs: what the server must know of a call before its handler runs.
//!
//! Each RPC of the client listener has one row, and no other place repeats these facts. There is no
//! default: a call without a row is answered with UNIMPLEMENTED, and the tests compare the table
//! with the protos.

use quorate_replica::Needs;

/// The kind of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A read that returns.
    Read,
    /// A change that returns.
    Change,
    /// Waits as long as the caller does, such as for a lock.
    Wait,
    /// A stream that is open as long as the caller reads it.
    Stream,
    /// Health checks, reflection, observation and the lab, which must work even if all other calls
    /// are rejected.
    Foreign,
    /// A watch of the node's health: like `Foreign`, but open as long as the caller reads it.
    HealthWatch,
}

impl Kind {
    /// Whether calls of this kind have no default deadline.
    pub(crate) const fn is_open_ended(self) -> bool {
        matches!(self, Self::Wait | Self::Stream | Self::HealthWatch)
    }

    /// Whether the limits and the overload control for Quorate's own services do not apply.
    pub(crate) const fn is_foreign(self) -> bool {
        matches!(self, Self::Foreign | Self::HealthWatch)
    }
}

/// The importance of a call. The first class is shed last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    /// Renewals of sessions, held locks and instances, and leadership transfers.
    Sessions,
    /// Acquiring, registering, opening and their counterparts, and the cluster's status.
    Locks,
    /// Keys and events, and the start of streams.
    Keys,
    /// Reads of much data.
    Lists,
}

impl Class {
    pub(crate) const ALL: [Self; 4] = [Self::Sessions, Self::Locks, Self::Keys, Self::Lists];

    /// Its name in metrics and refusals.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Sessions => "sessions",
            Self::Locks => "locks",
            Self::Keys => "keys",
            Self::Lists => "lists",
        }
    }
}

/// An RPC: a row of the table.
#[derive(Debug)]
pub(crate) struct Rpc {
    /// Its gRPC path.
    pub(crate) path: &'static str,
    /// Decides which limit applies, and whether there is a default deadline.
    pub(crate) kind: Kind,
    /// Decides when it is shed under overload.
    pub(crate) class: Class,
    /// Whether another node may answer a linearizable read that this node cannot serve.
    pub(crate) any_node: bool,
    /// Whether it gets time to complete when the node drains, because its outcome would otherwise
    /// be unknown. Other calls end immediately, and clients continue at another node.
    pub(crate) completes: bool,
    /// Decides during which outages of the node it is refused at once, and ended if it is open.
    pub(crate) needs: Needs,
}

impl Rpc {
    const fn new(path: &'static str, kind: Kind, class: Class) -> Self {
        let needs = match kind {
            Kind::Wait | Kind::Stream => Needs::CurrentState,
            Kind::Read | Kind::Change | Kind::Foreign | Kind::HealthWatch => Needs::Nothing,
        };
        Self { path, kind, class, any_node: false, completes: true, needs }
    }

    /// The names of its service and of the method, such as `quorate.kv.v1.KvService` and `Put`.
    pub(crate) fn names(&self) -> (&'static str, &'static str) {
        self.path[1..].split_once('/').expect("a path has two parts")
    }
}

/// A read of the replicated state.
const fn read(path: &'static str, class: Class) -> Rpc {
    Rpc { any_node: true, ..Rpc::new(path, Kind::Read, class) }
}

/// A read about the node that answers.
const fn read_here(path: &'static str, class: Class) -> Rpc {
    Rpc::new(path, Kind::Read, class)
}

const fn change(path: &'static str, class: Class) -> Rpc {
    Rpc::new(path, Kind::Change, class)
}

const fn wait(path: &'static str, class: Class) -> Rpc {
    Rpc::new(path, Kind::Wait, class)
}

const fn stream(path: &'static str, class: Class) -> Rpc {
    Rpc { completes: false, ..Rpc::new(path, Kind::Stream, class) }
}

/// A stream of what the state has when it begins. It ends by itself, and needs no leader for that.
const fn finite_stream(path: &'static str, class: Class) -> Rpc {
    Rpc { needs: Needs::Nothing, ..stream(path, class) }
}

/// A stream of renewals, which the leader answers however far behind this node's state is.
const fn renewal_stream(path: &'static str, class: Class) -> Rpc {
    Rpc { needs: Needs::Leader, ..stream(path, class) }
}

/// A stream of changes, which acknowledges those that it received before it ends.
const fn change_stream(path: &'static str, class: Class) -> Rpc {
    Rpc::new(path, Kind::Stream, class)
}

const fn foreign(path: &'static str) -> Rpc {
    Rpc::new(path, Kind::Foreign, Class::Keys)
}

const fn foreign_stream(path: &'static str, kind: Kind) -> Rpc {
    Rpc { completes: false, ..Rpc::new(path, kind, Class::Keys) }
}

/// All RPCs, ordered by service.
pub(crate) static METHODS: &[Rpc] = &[
    read_here("/quorate.cluster.v1.ClusterService/Status", Class::Locks),
    foreign("/quorate.cluster.v1.ClusterService/Observe"),
    read("/quorate.cluster.v1.ClusterService/ListMembers", Class::Locks),
    change("/quorate.cluster.v1.ClusterService/AddMember", Class::Sessions),
    change("/quorate.cluster.v1.ClusterService/RemoveMember", Class::Sessions),
    change("/quorate.cluster.v1.ClusterService/ReplaceMember", Class::Sessions),
    change("/quorate.cluster.v1.ClusterService/PromoteMember", Class::Sessions),
    change("/quorate.cluster.v1.ClusterService/SetPriority", Class::Sessions),
    read_here("/quorate.cluster.v1.ClusterService/StateHash", Class::Lists),
    Rpc { completes: false, ..wait("/quorate.cluster.v1.ClusterService/Scrub", Class::Lists) },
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
    read_here("/quorate.config.v1.ConfigService/Effective", Class::Locks),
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
    foreign("/quorate.lab.v1.LabService/AddLinkFault"),
    foreign("/quorate.lab.v1.LabService/ListLinkFaults"),
    foreign("/quorate.lab.v1.LabService/ClearLinkFaults"),
    foreign("/quorate.lab.v1.LabService/AddNodeFault"),
    foreign("/quorate.lab.v1.LabService/ClearNodeFaults"),
    foreign("/grpc.health.v1.Health/Check"),
    foreign("/grpc.health.v1.Health/List"),
    foreign_stream("/grpc.health.v1.Health/Watch", Kind::HealthWatch),
    foreign_stream("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Kind::Foreign),
    foreign_stream("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", Kind::Foreign),
];

/// The row of the call with this path.
pub(crate) fn find(path: &str) -> Option<&'static Rpc> {
    METHODS.iter().find(|method| method.path == path)
}

/// The names of the services for applications and operators: all but the foreign ones.
pub(crate) fn services() -> impl Iterator<Item = &'static str> {
    let mut last = "";
    METHODS
        .iter()
        .filter(|method| !method.kind.is_foreign())
        .map(|method| method.names().0)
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
        let rows: Vec<&str> = METHODS.iter().map(|method| method.path).collect();
        for path in protos.keys() {
            let count = rows.iter().filter(|row| *row == path).count();
            assert_eq!(count, 1, "{path} needs one row in services/methods.rs");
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
                Kind::Foreign => !method.completes,
            };
            assert_eq!(protos.get(method.path), Some(&streams), "{method:?}");
        }
    }

    #[test]
    fn only_reads_may_be_answered_by_another_node() {
        let others = METHODS.iter().filter(|method| method.any_node);
        assert!(others.clone().count() > 0);
        others.for_each(|method| assert_eq!(method.kind, Kind::Read, "{method:?}"));
    }

    #[test]
    fn the_services_are_listed_once() {
        let services: Vec<&str> = services().collect();
        assert_eq!(services.len(), 10, "{services:?}");
        assert!(services.is_sorted());
    }
}
