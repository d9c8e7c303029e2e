//! A stream that resumes at its position when its connection breaks.
//!
//! The request contains the position: each response advances it, and after an interruption a new
//! stream is opened with it, at another node if necessary. Nothing is delivered twice and nothing
//! is omitted.

use std::{
    fmt,
    future::{Future, poll_fn},
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use tokio::time::{Instant, timeout_at};
use tokio_stream::Stream;
use tonic::{Response, Status, Streaming};

use crate::{
    Client, Error,
    call::{Attempts, Limit},
};
use quorate_balance::Picked;
use quorate_proto::{Effect, kept::kept};
use quorate_resilience::BoxFuture;

/// What to do with a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disposition {
    /// Deliver the response.
    Deliver,
    /// Skip the response, because it has nothing new.
    Skip,
    /// Deliver the response, which is the last one.
    Last,
}

/// A stream with the metadata of its response, or the reason why it was not opened.
pub(crate) type Opened<R> = Result<Response<Streaming<R>>, Status>;

/// A request for a stream that can be resumed.
pub trait Resume: Clone + Send + Unpin + 'static {
    /// The type of its responses.
    type Response: Send + 'static;

    /// Whether the stream ends by itself after everything was delivered.
    const ENDS: bool = false;

    /// Opens the stream at the request's position.
    fn open(self, node: Picked) -> impl Future<Output = Opened<Self::Response>> + Send;

    /// Called when the stream was opened again.
    fn reopened(&mut self) {}

    /// Whether the stream starts again after this error instead of failing: the new stream makes
    /// up for what was missed.
    fn begins_anew(&self, _error: &Error) -> bool {
        false
    }

    /// Whether the stream can be resumed after this transient error.
    fn survives(&self, _error: &Error) -> bool {
        true
    }

    /// Whether this refusal to resume the stream means that everything was delivered.
    fn is_complete(&self, _refusal: &Error) -> bool {
        false
    }

    /// Advances the position after a response.
    fn advance(&mut self, response: &mut Self::Response) -> Disposition;
}

/// A stream that resumes.
///
/// It implements [`Stream`], and [`Resuming::next`] waits for one response without an extension
/// trait. It connects when it is polled for the first time, and ends after an error.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), quorate_client::Error> {
/// # let cluster = quorate::testing::Cluster::start(1).await;
/// # let client = cluster.client();
/// use quorate_client::Watch;
/// use tokio_stream::StreamExt as _;
///
/// let watches = [
///     client.kv().watch(Watch::prefix("jobs/")).await?,
///     client.kv().watch(Watch::key("greeting")).await?,
/// ];
/// client.kv().set("greeting", "hello").await?;
/// let [jobs, greeting] = watches;
/// let changes = jobs.merge(greeting).filter_map(Result::ok);
/// let mut changes = std::pin::pin!(changes.filter(|response| !response.events.is_empty()));
/// assert_eq!(changes.next().await.expect("it was changed").events.len(), 1);
/// # Ok(())
/// # }
/// ```
#[must_use = "nothing is streamed before it is polled"]
pub struct Resuming<Q: Resume> {
    client: Client,
    request: Q,
    state: StreamState<Q::Response>,
    /// Whether the stream was connected before.
    opened: bool,
    /// The cluster whose numbers the request has, once one has accepted it.
    cluster: Option<Arc<str>>,
    breaks: u64,
    /// How often it was resumed because its JWT had expired.
    renewals: u64,
}

enum StreamState<R> {
    Disconnected,
    Connecting(BoxFuture<Result<Connected<R>, Error>>),
    Connected(Box<Connected<R>>),
    Ended,
}

struct Connected<R> {
    address: Arc<str>,
    since: Instant,
    responses: Streaming<R>,
    cluster: Option<Arc<str>>,
}

/// The end of a connection.
struct Broken {
    address: Arc<str>,
    /// When the connection was opened.
    since: Instant,
    error: Error,
}

impl<Q: Resume> Resuming<Q> {
    pub(crate) const fn new(client: Client, request: Q) -> Self {
        Self {
            client,
            request,
            state: StreamState::Disconnected,
            opened: false,
            cluster: None,
            breaks: 0,
            renewals: 0,
        }
    }

    /// Names the cluster that the stream's start position comes from.
    pub(crate) fn starting_in(self, cluster: Option<Arc<str>>) -> Self {
        Self { cluster, ..self }
    }

    /// Takes over a stream that was opened at this address, in this cluster.
    pub(crate) fn opened(
        client: Client,
        request: Q,
        address: Arc<str>,
        cluster: Option<Arc<str>>,
        responses: Streaming<Q::Response>,
    ) -> Self {
        let connected = Connected { address, since: Instant::now(), responses, cluster };
        Self {
            client,
            request,
            state: StreamState::Connected(Box::new(connected)),
            opened: true,
            cluster: None,
            breaks: 0,
            renewals: 0,
        }
    }

    /// The next response; `None` at the end of a stream that can end, and after an error.
    /// Cancel-safe: nothing is delivered twice, and nothing is omitted.
    ///
    /// # Errors
    /// The node's refusal, such as OUT_OF_RANGE if history was compacted; UNAVAILABLE if no node
    /// accepted the request within the client's timeout at first, or within its reconnect timeout once the
    /// stream was established.
    pub async fn next(&mut self) -> Result<Option<Q::Response>, Error> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await.transpose()
    }

    /// How often the stream was interrupted and resumed. A change to the next JWT does not count.
    #[must_use]
    pub const fn breaks(&self) -> u64 {
        self.breaks
    }

    /// How often the stream was opened again, for any reason.
    pub(crate) const fn reopenings(&self) -> u64 {
        self.breaks + self.renewals
    }

    fn connect(&mut self, broken: Option<Broken>) {
        let origins = match &self.cluster {
            Some(cluster) => (!kept(&self.request).is_empty()).then(|| Arc::clone(cluster)),
            None => self.client.origins(&self.request),
        };
        let client = origins.map_or_else(|| self.client.clone(), |ids| self.client.naming(&ids));
        let request = self.request.clone();
        self.state =
            StreamState::Connecting(Box::pin(connect(client, request, self.opened, broken)));
    }

    /// Handles the end of a connection: the stream is resumed, or ends with the error.
    fn broken(&mut self, broken: Broken) -> Result<(), Error> {
        let error = &broken.error;
        if self.request.begins_anew(error) {
            self.breaks += 1;
            self.state = StreamState::Disconnected;
            return Ok(());
        }
        // A stream that fails in the middle may fail at the same position repeatedly.
        if !error.is_transient() || error.is_fault() || !self.request.survives(error) {
            self.state = StreamState::Ended;
            return Err(broken.error);
        }
        if error.fact("token") == Some("expired") {
            self.renewals += 1;
        } else {
            self.breaks += 1;
        }
        self.connect(Some(broken));
        Ok(())
    }
}

impl<Q: Resume> Stream for Resuming<Q> {
    type Item = Result<Q::Response, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            match &mut this.state {
                StreamState::Ended => return Poll::Ready(None),
                StreamState::Disconnected => this.connect(None),
                StreamState::Connecting(connecting) => {
                    match ready!(connecting.as_mut().poll(context)) {
                        Ok(connected) => {
                            if mem::replace(&mut this.opened, true) {
                                this.request.reopened();
                            }
                            this.cluster = connected.cluster.clone().or(this.cluster.take());
                            this.state = StreamState::Connected(Box::new(connected));
                        }
                        Err(error) if this.opened && this.request.is_complete(&error) => {
                            this.state = StreamState::Ended;
                        }
                        Err(error) => {
                            this.state = StreamState::Ended;
                            return Poll::Ready(Some(Err(error)));
                        }
                    }
                }
                StreamState::Connected(connected) => {
                    let responses = Pin::new(&mut connected.responses);
                    let error = match ready!(responses.poll_next(context)) {
                        Some(Ok(mut response)) => {
                            if let Some(cluster) = &connected.cluster {
                                this.client.history.record(cluster, &this.request, &response);
                            }
                            match this.request.advance(&mut response) {
                                Disposition::Skip => continue,
                                Disposition::Deliver => {}
                                Disposition::Last => this.state = StreamState::Ended,
                            }
                            return Poll::Ready(Some(Ok(response)));
                        }
                        None if Q::ENDS => {
                            this.state = StreamState::Ended;
                            continue;
                        }
                        None => Error::broken("the stream ended"),
                        Some(Err(status)) => {
                            this.client.review_token(status.into(), connected.since)
                        }
                    };
                    let broken = Broken {
                        address: Arc::clone(&connected.address),
                        since: connected.since,
                        error,
                    };
                    if let Err(error) = this.broken(broken) {
                        return Poll::Ready(Some(Err(error)));
                    }
                }
            }
        }
    }
}

/// Opens a stream at the position of `request`, if necessary at one node after another.
async fn connect<Q: Resume>(
    client: Client,
    request: Q,
    opened: bool,
    broken: Option<Broken>,
) -> Result<Connected<Q::Response>, Error> {
    let within = if opened { client.reconnect_timeout } else { client.timeout };
    let limit = Limit::Outage { first: within, established: within };
    if let Some(Broken { address, since, error }) = broken {
        let mut attempts = Attempts::new(&client, Effect::Read, limit);
        attempts.failed(Some(&address), since, error).await?;
    }
    let mut attempts = Attempts::new(&client, Effect::Read, limit);
    loop {
        let began = Instant::now();
        let node = match client.pick(&attempts).await {
            Ok(node) => node,
            Err(error) => {
                attempts.failed(None, began, error).await?;
                continue;
            }
        };
        let since = Instant::now();
        let opening = request.clone().open(node.clone());
        let error = match timeout_at(since + client.timeout, opening).await {
            Ok(Ok(response)) => {
                let cluster = client.history.responded(response.metadata());
                // A stream may end without a response, and has still confirmed its start.
                if let Some(cluster) = &cluster {
                    client.history.record(cluster, &request, &());
                }
                let address = node.address().into();
                let responses = response.into_inner();
                return Ok(Connected { address, since, responses, cluster });
            }
            Ok(Err(status)) => client.review_token(status.into(), since),
            Err(_) if opened => Error::broken("no response"),
            Err(_) => return Err(attempts.expired()),
        };
        // The stream was never established, however long that took.
        attempts.failed(Some(node.address()), Instant::now(), error).await?;
    }
}

impl<Q: Resume + fmt::Debug> fmt::Debug for Resuming<Q> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resuming")
            .field("request", &self.request)
            .field("breaks", &self.breaks)
            .finish_non_exhaustive()
    }
}
