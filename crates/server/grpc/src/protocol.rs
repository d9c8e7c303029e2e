//! What differs between the protocols that are served over gRPC, and the native one.

use std::{error::Error as _, sync::Arc};

use http::{HeaderMap, HeaderValue, header::AUTHORIZATION};
use tonic::Status;

use crate::{
    methods::METHODS,
    shape::{NATIVE_PROTOS, Protos},
};
use quorate_api::{Operation, Refusal};
use quorate_proto::{
    command::v1::Reason,
    refusal,
    status::{from_refusal, to_refusal},
};

/// A protocol over gRPC.
#[derive(Debug)]
pub struct Protocol {
    /// One row for each RPC.
    pub operations: &'static [Operation],
    /// Bounds the shape of its requests.
    pub protos: &'static Protos,
    /// Finds the credential in the headers of a call.
    pub credential: fn(&HeaderMap) -> Option<&HeaderValue>,
    /// Translates a refusal.
    pub status: fn(Refusal) -> Status,
    /// The answer to a call whose path has no row.
    pub unknown: fn(&str) -> Status,
}

/// Quorate's own protocol.
pub(crate) static NATIVE: Protocol = Protocol {
    operations: METHODS,
    protos: &NATIVE_PROTOS,
    credential: authorization,
    status: from_refusal,
    unknown: |path| match path.starts_with("/etcdserverpb.") {
        true => Status::unimplemented(
            "this is Quorate's own API; etcd's is at the node's --etcd-listen",
        ),
        false => Status::unimplemented(""),
    },
};

fn authorization(headers: &HeaderMap) -> Option<&HeaderValue> {
    headers.get(AUTHORIZATION)
}

impl Protocol {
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
