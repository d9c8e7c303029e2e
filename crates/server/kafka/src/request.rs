//! The pipeline of every request: its header is read, the request layer admits it and authenticates
//! its caller, its handler runs within the deadline, and it is measured.
//!
//! A caller without a valid credential loses its connection, as at a broker. Its client then logs in
//! again, and reports why that fails.

use std::{pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use crate::{
    apis::{APIS, Route, Row},
    codec::{Decoded, Malformed, Reader, Writer},
    context::{Context, HandlerFuture},
    frames::{Frame, RETRY_DELAY},
    groups::Groups,
    produce,
    refusals::RefusalLog,
};
use quorate_api::{Api, Arrival, Call, Kind, Memory, Principal, Refusal, Ticket};
use quorate_metrics::MethodMetrics;
use quorate_net::{Caller, Permit};
use quorate_proto::{command::v1::Reason, status};
use quorate_runtime::Clock;
use quorate_types::LogLimit;

/// The deadline of a request that does not wait. Clients give up after 30 s by default.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(25);

/// How long a Produce request waits for admission, under overload or above its namespace's rate. If it
/// were refused at once, the requests behind it could overtake it.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);

/// How much of a client's id is logged, in bytes.
const LOGGED_ID_BYTES_MAX: usize = 128;
/// How many unsupported requests are logged each second, and at once.
const UNSERVED_LINES_PER_SECOND: u32 = 1;
const UNSERVED_LINES_BURST: u32 = 20;

/// The gRPC code of a request that got no response.
const CANCELLED: usize = 1;

pub(crate) const UNAUTHENTICATED: Malformed = Malformed::new("the client has no valid credential");

pub(crate) const NO_MEMORY: Malformed = Malformed::new("the node has no memory for a response");

/// What the connections of a listener share.
pub(crate) struct ListenerShared {
    pub(crate) api: Arc<Api>,
    pub(crate) groups: Groups,
    address: Arc<str>,
    /// The metrics of each row of [`APIS`].
    metrics: Vec<MethodMetrics>,
    /// Limits the log of requests that are not served.
    unserved: LogLimit,
    clock: Clock,
    pub(crate) refusals: Arc<RefusalLog>,
}

impl ListenerShared {
    pub(crate) fn new(api: Arc<Api>, address: &str) -> Self {
        let name = |row: &'static Row| row.operation.name.trim_start_matches("/kafka/");
        let metrics = APIS.iter().map(|row| api.metrics().method("kafka", name(row))).collect();
        let groups = Groups::new(Arc::clone(&api));
        let unserved = LogLimit::new(UNSERVED_LINES_PER_SECOND, UNSERVED_LINES_BURST);
        let clock = Clock::start();
        let refusals = Arc::new(RefusalLog::new());
        Self { api, groups, address: address.into(), metrics, unserved, clock, refusals }
    }

    /// Logs a request whose API or version is not served. Its client only sees the connection end.
    pub(crate) fn log_if_unserved(&self, frame: &Bytes, caller: &Caller) {
        let mut reader = Reader::new(frame, false);
        let (Ok(key), Ok(version), Ok(_)) = (reader.i16(), reader.i16(), reader.i32()) else {
            return;
        };
        let row = APIS.iter().find(|row| row.key == key);
        if !row.is_some_and(|row| row.versions.contains(&version))
            && let Some(omitted) = self.unserved.pass(self.clock.now())
        {
            let client_id = reader.nullable_string().ok().flatten().unwrap_or_default();
            tracing::warn!(
                api_key = key,
                api = row.map(|row| row.operation.name.trim_start_matches("/kafka/")),
                version,
                served = row.map(|row| tracing::field::debug(&row.versions)),
                client_id = ?&client_id[..client_id.floor_char_boundary(LOGGED_ID_BYTES_MAX)],
                from = caller.address().map(tracing::field::display),
                omitted,
                "unsupported Kafka request"
            );
        }
    }
}

/// The header of a request.
#[derive(Debug)]
pub(crate) struct Header {
    /// The index of the request's API in [`APIS`].
    index: usize,
    pub(crate) version: i16,
    correlation_id: i32,
    client_id: String,
    /// The bytes after the header.
    body: Bytes,
    /// Whether a Produce request waits while it exceeds its namespace's rate.
    pub(crate) is_paced: bool,
}

impl Header {
    pub(crate) fn decode(frame: &Bytes) -> Decoded<Self> {
        let mut reader = Reader::new(frame, false);
        let key = reader.i16()?;
        let version = reader.i16()?;
        let correlation_id = reader.i32()?;
        let index = APIS.iter().position(|row| row.key == key);
        let index = index.ok_or(Malformed::new("the request's API is not supported"))?;
        let row = &APIS[index];
        if !row.versions.contains(&version) && !matches!(row.route, Route::ApiVersions) {
            return Err(Malformed::new("the request's version is not supported"));
        }
        let client_id = reader.nullable_string()?.unwrap_or_default().to_owned();
        reader.is_flexible = version >= row.flexible;
        reader.tags()?;
        let body = reader.share(reader.rest());
        Ok(Self { index, version, correlation_id, client_id, body, is_paced: true })
    }

    pub(crate) fn row(&self) -> &'static Row {
        &APIS[self.index]
    }

    /// A reader of what follows the header.
    pub(crate) fn body(&self) -> Reader<'_> {
        Reader::new(&self.body, self.version >= self.row().flexible)
    }
}

/// A response as a frame; empty if the request gets none.
#[derive(Debug, Default)]
pub(crate) struct Response {
    pub(crate) bytes: Vec<u8>,
    /// Its part of the memory quotas.
    pub(crate) _held: Option<Permit>,
}

/// The response to a request that has begun.
pub(crate) type ResponseFuture = Pin<Box<dyn Future<Output = Decoded<Response>> + Send>>;

/// A request in flight; it is counted when it is dropped.
struct OpenRequest {
    metrics: MethodMetrics,
    started: Instant,
    code: usize,
}

impl OpenRequest {
    fn end(&mut self, error: Option<Reason>) {
        self.code = error.map_or(0, |reason| status::code(reason) as usize);
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.metrics.closed(self.code, self.started.elapsed());
    }
}

/// A request that is ready for its handler.
pub(crate) struct Request {
    pub(crate) header: Header,
    pub(crate) context: Context,
    pub(crate) response: Writer,
    /// The size of the response's header, in bytes.
    header_bytes: usize,
    ticket: Option<Ticket>,
    open: OpenRequest,
    _held: Option<Permit>,
}

impl Request {
    /// Admits a request. If the node refuses it, the context has the reason.
    pub(crate) async fn admit(
        shared: &ListenerShared,
        (mut header, frame): (Header, Frame),
        principal: &Principal,
        caller: &Caller,
    ) -> Decoded<Self> {
        let api = &shared.api;
        let row = header.row();
        let metrics = shared.metrics[header.index].clone();
        metrics.opened();
        let mut open = OpenRequest { metrics, started: Instant::now(), code: CANCELLED };
        let admission = admitted(api, &header, principal, caller).await;
        let (admitted, ticket, has_admitted_batch) = match admission {
            Ok((call, ticket, has_batch)) => (Ok(call), Some(ticket), has_batch),
            Err(refusal) if refusal.reason() == Reason::Unauthenticated => {
                open.end(Some(Reason::Unauthenticated));
                return Err(UNAUTHENTICATED);
            }
            Err(refusal) => (Err(refusal), None, false),
        };
        let context = Context {
            api: Arc::clone(api),
            version: header.version,
            client_id: std::mem::take(&mut header.client_id),
            address: Arc::clone(&shared.address),
            caller: caller.clone(),
            memory: api.admission().memory(&row.operation, caller),
            prefix: admitted.as_ref().map(|call| api.kafka().namespace(call)).unwrap_or_default(),
            admitted,
            has_admitted_batch,
            refusals: Arc::clone(&shared.refusals),
        };
        let mut response = Writer::default();
        response.begin_sized();
        response.i32(header.correlation_id);
        // A client reads the response to ApiVersions before it knows the node's versions.
        response.is_flexible =
            header.version >= row.flexible && !matches!(row.route, Route::ApiVersions);
        response.tags();
        let header_bytes = response.buffer.len();
        Ok(Self { header, context, response, header_bytes, ticket, open, _held: frame.held })
    }

    /// The ticket for [`run`], and the arguments of the handler.
    pub(crate) fn parts(&mut self) -> (Option<Ticket>, &Context, Reader<'_>, &mut Writer) {
        (self.ticket.take(), &self.context, self.header.body(), &mut self.response)
    }

    /// The response. If the handler has written nothing, the request gets none.
    pub(crate) fn finish(mut self) -> Decoded<Response> {
        let mut response = self.response;
        self.open.end(response.error.reason());
        if let Some(refused) = &response.refused {
            let api = self.header.row().operation.name.trim_start_matches("/kafka/");
            self.context.log_refusal(api, refused);
        }
        if response.buffer.len() == self.header_bytes {
            return Ok(Response::default());
        }
        response.end_sized(size_of::<i32>());
        let bytes = response.buffer.capacity();
        let memory = &self.context.memory;
        let held = (bytes > Memory::UNCOUNTED_MAX).then(|| memory.hold_response(bytes)).transpose();
        let held = held.map_err(|_| NO_MEMORY)?;
        Ok(Response { bytes: response.buffer, _held: held })
    }
}

/// Runs a handler; that of an admitted request within its deadline.
pub(crate) async fn run(ticket: Option<Ticket>, handling: HandlerFuture<'_>) -> Decoded<()> {
    let Some(ticket) = ticket else { return handling.await };
    let ended = Malformed::new("the request's deadline has passed, or the node is shutting down");
    ticket.run(handling, Result::is_err).await.unwrap_or(Err(ended))
}

/// Admits a request. Also returns whether the first batch of a Produce request is admitted.
async fn admitted(
    api: &Arc<Api>,
    header: &Header,
    principal: &Principal,
    caller: &Caller,
) -> Result<(Call, Ticket, bool), Refusal> {
    let row = header.row();
    let limit = Instant::now() + ADMISSION_TIMEOUT;
    let is_produce = matches!(row.route, Route::Produce);
    loop {
        let admitted = api.admission().admit(Arrival {
            operation: &row.operation,
            principal: principal.clone(),
            connection: Some(caller.clone()),
            timeout: (row.operation.kind != Kind::Wait).then_some(REQUEST_TIMEOUT),
        });
        let retry = match admitted.map_err(Refusal::from) {
            Ok((admitted, ticket)) => {
                let call = api.authenticate(admitted).await?;
                if !(is_produce && header.is_paced) {
                    return Ok((call, ticket, false));
                }
                match produce::admit_first(api.kafka(), header.version, header.body(), &call).await
                {
                    // The request waits without its ticket, so that it takes no slot from others.
                    Err(Some(retry)) if retry <= limit => retry,
                    first => return Ok((call, ticket, first.is_ok())),
                }
            }
            Err(refusal) => {
                let waits = refusal.reason() == Reason::Overloaded && is_produce;
                if !waits || Instant::now() >= limit {
                    return Err(refusal);
                }
                Instant::now() + RETRY_DELAY
            }
        };
        sleep_until(retry).await;
    }
}
