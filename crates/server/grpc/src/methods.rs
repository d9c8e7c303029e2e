//! The table of RPCs: what the server must know of a call before its handler runs.
//!
//! The rows of Quorate's own RPCs are generated from their options in the protos. There is no
//! default: a call without a row is answered with UNIMPLEMENTED.

use quorate_api::{Class, Kind, Operation, Permission, cluster_names};
use quorate_listener::rows::{self, names};
use quorate_proto::auth::v1::Access;

// The values of `Permission` in `options.proto`.
const OF_REQUEST: Permission = Permission::OfRequest;
const CREDENTIAL: Permission = Permission::Credential;
const STATUS: Permission = Permission::Cluster(Access::Read, cluster_names::STATUS);
const LEADERSHIP: Permission = Permission::Cluster(Access::Write, cluster_names::LEADERSHIP);
const ADMINISTRATOR: Permission = Permission::Administrator;

macro_rules! methods {
    ($($row:expr,)*) => {
        /// All RPCs, ordered by service.
        pub(crate) static METHODS: &[Operation] = &[
            $($row,)*
            rows::exempt("/grpc.health.v1.Health/Check", Permission::Public),
            rows::exempt("/grpc.health.v1.Health/List", Permission::Public),
            rows::exempt_stream("/grpc.health.v1.Health/Watch", Kind::HealthWatch, Permission::Public),
            rows::exempt_stream("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Kind::Exempt, Permission::Public),
            rows::exempt_stream("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", Kind::Exempt, Permission::Public),
        ];
    };
}

include!("../generated/methods.rs");

/// The names of the services for applications and operators: all but the exempt ones.
pub fn services() -> impl Iterator<Item = &'static str> {
    // The rows are ordered by service, so a comparison with the last name removes repetitions.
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
        assert_eq!(services.len(), 14, "{services:?}");
        assert!(services.is_sorted());
    }
}
