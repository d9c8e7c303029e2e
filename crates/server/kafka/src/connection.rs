//! One connection: reads its requests, and writes their responses in the same order.
//!
//! A request begins when all earlier ones are answered, as at a broker. The exception is Produce,
//! which only waits until the earlier ones are proposed, so that one sync of the log serves many.
//! It runs in a task of its own, so that a client that reads slowly keeps no call open.

use std::{future::ready, sync::Arc, time::Duration};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, ReadHalf, WriteHalf},
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    time::{Instant, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;

use crate::{
    apis::{APIS, Handler, Route, announce},
    codec::{Decoded, Malformed},
    errors::{Code, Failure, Refused},
    frames::{self, Frame, SMALL_BYTES_MAX},
    produce::{self, Pending, ProposalPermit},
    request::{Header, ListenerShared, Request, Response, ResponseFuture, UNAUTHENTICATED, run},
    sasl::{self, Login},
    split::Split,
};
use quorate_api::{Kind, Memory, Permission};
use quorate_net::{Caller, Connection};

/// The most Produce requests of a connection that are not answered yet.
const PIPELINED_MAX: u32 = 64;

/// The buffer for reading, in bytes. Larger requests bypass it.
const READ_BYTES: usize = 4 << 10;

/// A connection without requests is closed after this time. Clients expect that of a broker.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// How long a request may take to arrive after its first byte.
const REQUEST_READ_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the end of a connection waits for a client that does not read.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

const TOO_SLOW: Malformed = Malformed::new("a request has arrived too slowly");

/// A response, with its request's part of the pipeline.
type Queued = (ResponseFuture, OwnedSemaphorePermit);

/// Serves a connection until it ends or `stop` is cancelled, which must be a token of its own. The
/// client may be idle for `login_timeout` before it has shown a credential that it needs.
pub(crate) async fn serve(
    mut socket: Connection,
    shared: Arc<ListenerShared>,
    login_timeout: Duration,
    stop: CancellationToken,
) {
    let caller = socket.caller().clone();
    let from = caller.address();
    let connection = caller.clone();
    let refusals = Arc::clone(&shared.refusals);
    let log_end = |Malformed { reason, is_beyond_limit }| {
        // The protocol has no response to a request that is beyond a limit as a whole.
        if is_beyond_limit {
            let refused =
                Refused { topic: String::new(), failure: Failure::new(Code::NONE, reason) };
            refusals.log("", "", "", &connection, &refused);
        }
        tracing::debug!(?from, reason, "closing a Kafka connection");
    };
    let (input, mut output) = tokio::io::split(&mut socket);
    let (responses, queued) = mpsc::channel(PIPELINED_MAX as usize);
    let mut requests = Requests {
        input: BufReader::with_capacity(READ_BYTES, input),
        memory: shared.api.admission().memory(&APIS[0].operation, &caller),
        login: Login::new(&caller),
        is_authenticated: false,
        reports_quota: false,
        pipeline: Arc::new(Semaphore::new(PIPELINED_MAX as usize)),
        window: produce::window(),
        pending: Arc::default(),
        stop: stop.clone(),
        shared,
        caller,
        login_timeout,
        responses,
    };
    let mut is_ended_by_client = false;
    let mut answered = 0;
    let reading = async {
        let ended = stop.run_until_cancelled(requests.run()).await;
        is_ended_by_client = ended.is_some();
        // Requests that were read are still answered, except for those that wait.
        stop.cancel();
        drop(requests);
        if let Some(Err(reason)) = ended {
            log_end(reason);
        }
        // The writer ends the connection, once it has sent the queued responses.
        std::future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        () = reading => {}
        written = write(&mut output, queued, &mut answered) => if let Err(reason) = written {
            log_end(reason);
        },
        () = connection.closed() => {}
    }
    drop(output);
    // The first response is that to ApiVersions. After an orderly end before the next one, franz-go
    // assumes that TLS or SASL is missing, and fails its records.
    if !is_ended_by_client && answered <= 1 {
        return socket.reset();
    }
    // Without TLS's close_notify, clients report a truncated stream.
    let _closed = timeout(CLOSE_TIMEOUT, socket.shutdown()).await;
}

async fn write(
    output: &mut WriteHalf<&mut Connection>,
    mut queued: mpsc::Receiver<Queued>,
    answered: &mut u64,
) -> Decoded<()> {
    let broken = |_| Malformed::new("a response could not be sent");
    while let Some((answer, _permit)) = queued.recv().await {
        let response = answer.await?;
        output.write_all(&response.bytes).await.map_err(broken)?;
        output.flush().await.map_err(broken)?;
        *answered += 1;
    }
    Ok(())
}

/// The reading side of a connection.
struct Requests<'a> {
    shared: Arc<ListenerShared>,
    input: BufReader<ReadHalf<&'a mut Connection>>,
    caller: Caller,
    memory: Memory,
    login: Login,
    /// Whether the node has once accepted the caller. Each request is still authorized.
    is_authenticated: bool,
    /// As [`Writer::reports_quota`](crate::codec::Writer::reports_quota).
    reports_quota: bool,
    login_timeout: Duration,
    /// A Produce request has one permit until it is answered; any other request has all.
    pipeline: Arc<Semaphore>,
    window: Arc<Semaphore>,
    pending: Arc<Pending>,
    responses: mpsc::Sender<Queued>,
    stop: CancellationToken,
}

impl Requests<'_> {
    async fn run(&mut self) -> Decoded<()> {
        while !self.login.has_failed() && self.has_input().await? {
            let limit = Instant::now() + REQUEST_READ_TIMEOUT;
            let slow = |_| TOO_SLOW;
            let size = timeout_at(limit, frames::size(&mut self.input)).await.map_err(slow)??;
            if size > SMALL_BYTES_MAX {
                self.authenticate().await?;
            }
            if size > self.memory.message_bytes_max() {
                // Boxed, so that the task of every connection stays small.
                timeout_at(limit, Box::pin(self.split(size))).await.map_err(slow)??;
                continue;
            }
            let frame = frames::body(&mut self.input, Vec::new(), size, &self.memory);
            let frame = timeout_at(limit, frame).await.map_err(slow)??;
            let is_bare = self.login.expects_bare_token();
            let frame = if is_bare { sasl::wrap(frame) } else { frame };
            let header = Header::decode(&frame.bytes)
                .inspect_err(|_| self.shared.log_if_unserved(&frame.bytes, &self.caller))?;
            let count =
                if matches!(header.row().route, Route::Produce) { 1 } else { PIPELINED_MAX };
            let permit = Arc::clone(&self.pipeline).acquire_many_owned(count).await;
            let permit = permit.expect("it is never closed");
            let mut response = self.start(header, frame).await?;
            if is_bare {
                let bytes = sasl::bare(response.await?.bytes)?;
                response = Box::pin(ready(Ok(Response { bytes, _held: None })));
            }
            // The queue is as long as the pipeline, and its receiver outlives this loop.
            let _queued = self.responses.try_send((response, permit));
        }
        Ok(())
    }

    /// Waits for the first byte of a request; `false` if the connection has ended or is idle.
    async fn has_input(&mut self) -> Decoded<bool> {
        let mut since = Instant::now();
        loop {
            if let Ok(read) = timeout(self.login_timeout, self.input.fill_buf()).await {
                return Ok(read.is_ok_and(|bytes| !bytes.is_empty()));
            }
            self.authenticate().await?;
            if self.pipeline.available_permits() < PIPELINED_MAX as usize {
                since = Instant::now();
            } else if since.elapsed() >= IDLE_TIMEOUT {
                return Ok(false);
            }
        }
    }

    /// Serves a Produce request of this size batch by batch.
    async fn split(&mut self, size: usize) -> Decoded<()> {
        let permit = Arc::clone(&self.pipeline).acquire_owned().await.expect("it is never closed");
        let mut split = Split::begin(&mut self.input, size).await?;
        while let Some(frame) = split.next(&mut self.input, &self.memory).await? {
            let mut header = Header::decode(&frame.bytes)?;
            // If each batch waited, the client would give up, and send all of them again.
            header.is_paced = false;
            split.push(self.start(header, frame).await?);
        }
        if let Some(refused) = &split.refused {
            self.shared.refusals.log("Produce", "", "", &self.caller, refused);
        }
        let memory = self.memory.clone();
        let response: ResponseFuture = Box::pin(async move { split.finish(&memory).await });
        let _queued = self.responses.try_send((response, permit));
        Ok(())
    }

    /// Checks the credential of a caller that has not made an authenticated request yet.
    async fn authenticate(&mut self) -> Decoded<()> {
        if !self.is_authenticated {
            let api = &self.shared.api;
            let principal = self.login.principal();
            let checked = Box::pin(api.check_connection(principal, "/kafka", &self.caller));
            checked.await.map_err(|_| UNAUTHENTICATED)?;
            self.is_authenticated = true;
        }
        Ok(())
    }

    /// Begins a request, and returns when the next one may be read.
    async fn start(&mut self, header: Header, frame: Frame) -> Decoded<ResponseFuture> {
        let row = header.row();
        let shared = Arc::clone(&self.shared);
        let is_public = row.operation.permission == Permission::Public;
        if !is_public && self.login.is_unfinished() {
            return Err(Malformed::new("a request has interrupted the SASL exchange"));
        }
        let principal = self.login.principal();
        if matches!(row.route, Route::ApiVersions) && header.version >= 3 {
            // These libraries show only the name of a code, and never its message.
            let software = header.body().string().unwrap_or_default();
            self.reports_quota =
                ["rdkafka", "confluent-kafka", "sarama"].iter().any(|name| software.contains(name));
        }
        let mut request = Request::admit(&shared, (header, frame), principal, &self.caller).await?;
        request.response.reports_quota = self.reports_quota;
        self.is_authenticated |= !is_public && request.context.admitted.is_ok();
        let response: ResponseFuture = match row.route {
            Route::Handler(handler) if row.operation.kind == Kind::Wait => {
                let stop = self.stop.clone();
                let response = handle(shared, request, handler);
                Box::pin(async move {
                    let answered = stop.run_until_cancelled(response).await;
                    answered.unwrap_or(Err(Malformed::new("the connection has ended")))
                })
            }
            Route::Handler(handler) => Box::pin(handle(shared, request, handler)),
            Route::Produce => {
                let (proposed, next) = oneshot::channel();
                let window = Arc::clone(&self.window);
                let pending = Arc::clone(&self.pending);
                let turn = ProposalPermit { window, pending, _proposed: proposed };
                let task = tokio::spawn(propose(request, turn));
                // The task drops the sender when it has proposed its batches.
                let _proposed = next.await;
                Box::pin(async {
                    task.await.unwrap_or(Err(Malformed::new("a request has failed")))
                })
            }
            Route::ApiVersions | Route::SaslHandshake | Route::SaslAuthenticate => {
                Box::pin(ready(Ok(handle_login(request, &mut self.login).await?)))
            }
        };
        Ok(response)
    }
}

async fn handle(
    shared: Arc<ListenerShared>,
    mut request: Request,
    handler: Handler,
) -> Decoded<Response> {
    let (ticket, context, reader, response) = request.parts();
    run(ticket, handler(&shared.groups, context, reader, response)).await?;
    request.finish()
}

async fn propose(mut request: Request, turn: ProposalPermit) -> Decoded<Response> {
    let (ticket, context, reader, response) = request.parts();
    run(ticket, Box::pin(produce::handle(turn, context, reader, response))).await?;
    request.finish()
}

async fn handle_login(mut request: Request, login: &mut Login) -> Decoded<Response> {
    let row = request.header.row();
    let (ticket, context, reader, response) = request.parts();
    match row.route {
        Route::SaslHandshake => login.handshake(context, reader, response)?,
        Route::SaslAuthenticate => {
            run(ticket, Box::pin(login.step(context, reader, response))).await?;
        }
        _ => announce(row, context, response),
    }
    request.finish()
}
