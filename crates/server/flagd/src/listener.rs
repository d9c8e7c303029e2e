//! The table of RPCs, and the pipeline of their calls.

use std::sync::Arc;

use http::{Request, header::AUTHORIZATION};
use tonic::{Status, body::Body};

use crate::{pb::flag_sync_service_server::FlagSyncServiceServer, sync::Translator};
use quorate_api::{
    Api, Class, Kind, Operation,
    Permission::{OfRequest, Public},
    Principal,
};
use quorate_health::Health;
use quorate_listener::{
    Handler, Protocol, Protos, Reporters, Requests, ResponseFuture, Services,
    rows::{exempt, exempt_stream, read, stream},
};
use quorate_net::Caller;
use quorate_proto::status::from_refusal;

/// Callers without a credential act as this user: some providers can send none. It has no grants
/// until an administrator creates it.
const GUEST: &str = "flagd-anonymous";

static METHODS: &[Operation] = &[
    stream("/flagd.sync.v1.FlagSyncService/SyncFlags", Class::Keys, OfRequest),
    read("/flagd.sync.v1.FlagSyncService/FetchAllFlags", Class::Keys, OfRequest),
    read("/flagd.sync.v1.FlagSyncService/GetMetadata", Class::Keys, Public),
    exempt("/grpc.health.v1.Health/Check", Public),
    exempt("/grpc.health.v1.Health/List", Public),
    exempt_stream("/grpc.health.v1.Health/Watch", Kind::HealthWatch, Public),
];

static PROTOS: Protos = Protos::new(include_bytes!("../generated/descriptors.bin"));

static FLAGD: Protocol = Protocol {
    listen_flag: "--flagd-listen",
    operations: METHODS,
    protos: &PROTOS,
    credential: |headers| headers.get(AUTHORIZATION),
    has_passwords: false,
    status: from_refusal,
    unknown: |_| {
        Status::unimplemented("this port has only flagd.sync.v1; use the in-process resolver")
    },
};

/// flagd's sync service on a node.
#[derive(Debug)]
pub struct Frontend {
    requests: Arc<Requests>,
}

impl Frontend {
    /// The service over a request layer.
    #[must_use]
    pub fn new(api: Arc<Api>, reporters: Arc<Reporters>, health: Health) -> Self {
        let server = FlagSyncServiceServer::new(Translator::new(Arc::clone(&api)))
            .max_decoding_message_size(api.admission().message_bytes_max());
        let services = Services::default().with(server).with(health.grpc());
        Self { requests: Requests::new(&FLAGD, &api, services, reporters) }
    }
}

impl Handler for Frontend {
    fn has_http1(&self) -> bool {
        false
    }

    fn call(&self, connection: Caller, mut request: Request<Body>) -> ResponseFuture {
        request.extensions_mut().insert(Principal::User(GUEST.into()));
        self.requests.call(connection, request)
    }
}
