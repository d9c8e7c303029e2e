//! Serves the aggregated discovery service on a listener, and authenticates its streams.
//!
//! gRPC's clients cannot add a header to their xDS stream, so a token may come in the first request.
//! A stream is therefore admitted as a public call, and authenticated before anything is done for it.

use std::sync::Arc;

use futures_util::TryStreamExt as _;
use http::header::AUTHORIZATION;
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming, body::Body};

use crate::{
    hub::Hub,
    pb::{
        DiscoveryRequest, DiscoveryResponse,
        aggregated_discovery_service_server::{
            AggregatedDiscoveryService, AggregatedDiscoveryServiceServer,
        },
    },
    stream::Session,
};
use quorate_api::{Api, Class, Kind, Operation, Permission::Public};
use quorate_health::Health;
use quorate_listener::{
    Handler, Protocol, Protos, Reporters, Requests, ResponseFuture, Responses, Services, parts,
    rows, streamed,
};
use quorate_net::Caller;
use quorate_proto::status::from_refusal;
use quorate_types::Duration;

/// The field of a client's `node.metadata` that may hold its token.
pub const TOKEN_FIELD: &str = "quorate.token";

/// How long a stream may be open without a request, and so without a credential.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The largest request, in bytes.
const REQUEST_BYTES_MAX: usize = 1 << 20;

const PATH: &str =
    "/envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources";

static METHODS: &[Operation] = &[
    rows::stream(PATH, Class::Keys, Public),
    rows::exempt("/grpc.health.v1.Health/Check", Public),
    rows::exempt("/grpc.health.v1.Health/List", Public),
    rows::exempt_stream("/grpc.health.v1.Health/Watch", Kind::HealthWatch, Public),
];

static PROTOS: Protos = Protos::new(include_bytes!("../generated/descriptors.bin"));

static XDS: Protocol = Protocol {
    listen_flag: "--xds-listen",
    operations: METHODS,
    protos: &PROTOS,
    credential: |headers| headers.get(AUTHORIZATION),
    has_passwords: false,
    status: from_refusal,
    unknown: |_| Status::unimplemented("this port serves only StreamAggregatedResources of xDS v3"),
};

/// The xDS service of a node.
#[derive(Debug)]
pub struct Frontend {
    requests: Arc<Requests>,
}

impl Frontend {
    /// The service over a request layer.
    #[must_use]
    pub fn new(api: Arc<Api>, reporters: Arc<Reporters>, health: Health) -> Self {
        let service = Ads { api: Arc::clone(&api), hub: Hub::new(api.metrics().clone()) };
        let server = AggregatedDiscoveryServiceServer::new(service)
            .max_decoding_message_size(REQUEST_BYTES_MAX);
        let services = Services::default().with(server).with(health.grpc());
        Self { requests: Requests::new(&XDS, &api, services, reporters) }
    }
}

impl Handler for Frontend {
    fn has_http1(&self) -> bool {
        false
    }

    fn call(&self, connection: Caller, request: http::Request<Body>) -> ResponseFuture {
        self.requests.call(connection, request)
    }
}

struct Ads {
    api: Arc<Api>,
    hub: Arc<Hub>,
}

#[tonic::async_trait]
impl AggregatedDiscoveryService for Ads {
    type StreamAggregatedResourcesStream = Responses<DiscoveryResponse>;

    async fn stream_aggregated_resources(
        &self,
        request: Request<Streaming<DiscoveryRequest>>,
    ) -> Result<Response<Self::StreamAggregatedResourcesStream>, Status> {
        let (call, mut requests) = parts(request);
        let first = timeout(FIRST_REQUEST_TIMEOUT, requests.message()).await.unwrap_or(Ok(None));
        let Some(mut first) = first? else {
            let message = format!("the stream had no request within {FIRST_REQUEST_TIMEOUT:?}");
            return Err(Status::deadline_exceeded(message));
        };
        let mut node = first.node.take().unwrap_or_default();
        let token = node.metadata.take().and_then(|mut fields| fields.fields.remove(TOKEN_FIELD));
        let token = token.unwrap_or_default().string_value;
        let call = self.api.authenticate_stream(call, &token).await?;
        let hub = Arc::clone(&self.hub);
        let updates = self.api.subscriber(call, move |subscriber, queue| {
            Session::new(subscriber, hub, node).run(first, requests, queue)
        });
        Ok(streamed(updates.map_err(from_refusal)))
    }
}
