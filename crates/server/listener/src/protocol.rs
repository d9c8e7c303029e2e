//! What differs between the protocols that are served over gRPC.

use std::{error::Error as _, sync::Arc};

use http::{HeaderMap, HeaderValue};
use tonic::Status;

use crate::shape::Protos;
use quorate_api::{COMMAND_BYTES_MAX, Operation, Refusal};
use quorate_proto::{
    command::v1::Reason,
    refusal,
    status::{from_refusal, to_refusal},
};

/// The beginning of a path, the flag of the listener that serves it, and its port at the first node
/// of `quorate up`. The first row that matches counts.
const PORTS: [(&str, &str, u16); 7] = [
    ("/quorate.raft.", "--peer-listen", 7411),
    ("/quorate.", "--listen", 7401),
    ("/etcdserverpb.", "--etcd-listen", 7431),
    ("/v3electionpb.", "--etcd-listen", 7431),
    ("/v3lockpb.", "--etcd-listen", 7431),
    ("/envoy.", "--xds-listen", 7461),
    ("/flagd.", "--flagd-listen", 7471),
];

/// The response of the listener of `listen_flag` to a call that belongs to another; `None` for
/// other paths.
#[must_use]
pub fn wrong_port(listen_flag: &str, path: &str) -> Option<Status> {
    let (_, flag, port) = PORTS.into_iter().find(|(prefix, ..)| path.starts_with(prefix))?;
    if flag == listen_flag {
        return None;
    }
    Some(Status::unimplemented(format!(
        "wrong port: this is the node's {listen_flag}; call this service at its {flag}, usually port {port}"
    )))
}

/// A protocol over gRPC.
#[derive(Debug)]
pub struct Protocol {
    /// The node's flag that sets its address.
    pub listen_flag: &'static str,
    /// One row for each RPC.
    pub operations: &'static [Operation],
    /// Bounds the shape of its requests.
    pub protos: &'static Protos,
    /// Finds the credential in the headers of a call.
    pub credential: fn(&HeaderMap) -> Option<&HeaderValue>,
    /// Whether that may be the token of a login with a password.
    pub has_passwords: bool,
    /// Translates a refusal.
    pub status: fn(Refusal) -> Status,
    /// The response to a call whose path has no row, and belongs to no other listener.
    pub unknown: fn(&str) -> Status,
}

impl Protocol {
    /// The response to a call whose path has no row.
    #[must_use]
    pub fn unimplemented(&self, path: &str) -> Status {
        wrong_port(self.listen_flag, path).unwrap_or_else(|| (self.unknown)(path))
    }

    /// The error of a request's body. tonic either sends it to the client, or passes it to the
    /// service, where [`broken`] recovers the refusal.
    #[must_use]
    pub fn body_error(&self, refusal: Refusal) -> Status {
        let mut status = (self.status)(refusal.clone());
        status.set_source(Arc::new(from_refusal(refusal)));
        status
    }
}

/// Why a stream of requests has ended early.
#[must_use]
pub fn broken(status: Status) -> Refusal {
    let native = status.source().and_then(|source| source.downcast_ref::<Status>());
    native.and_then(to_refusal).unwrap_or_else(|| refusal(Reason::Internal, status.message()))
}

/// The refusal of a message that is not decoded because of its size.
#[must_use]
pub fn too_large(message_bytes_max: usize) -> Refusal {
    let limit = COMMAND_BYTES_MAX.min(message_bytes_max);
    let message = format!("the request is larger than the limit of {limit} bytes");
    refusal(Reason::TooLarge, message).with("limit", limit)
}
