//! The client side of a peer's long-lived streams. Each lane has a task and a connection: it
//! connects, sends queued messages, delivers responses, and reconnects after errors.
//!
//! The control lane finds the peer, and the other lanes follow it. It reports to the node when the
//! connection opens and closes, and to the operator why the peer cannot be dialled. The connections of
//! a killed process close at once, so this is noticed within milliseconds.

mod trouble;

use std::{
    convert::Infallible,
    future::{Future, pending},
    sync::{Arc, Mutex},
};

use tokio::{
    select,
    sync::mpsc,
    time::{Instant, sleep, timeout},
};
use tokio_stream::{Stream, StreamExt as _, wrappers::ReceiverStream};
use tonic::{Request, Response, Status, Streaming, transport::Channel};
use tracing::{debug, info, warn};

use quorate_proto::{
    cluster::v1::FailingLink,
    raft::v1::{AppendEntriesRequest, AppendEntriesResponse, ForwardRequest},
};
use quorate_raft::Message;
use quorate_replica::wire::raft as wire;
use quorate_types::{Duration, Rng, lock};

use crate::{
    batch::Batches,
    channel::{backoff, client, text},
    dial::{
        self,
        handshake::{OPEN_TIMEOUT, introduce},
        tunnel::serve_callbacks,
    },
    faults::Flow,
    inbox::Inbox,
    lanes::trouble::{REPORT_DELAY, Report, Trouble},
    link::{APPENDS_MAX, FORWARDS_MAX, HEARTBEATS_MAX, Link},
    responses::short_identity,
    shared::TransportShared,
};

/// The interval at which a connected peer is resolved and dialled again, while that fails.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A connection that stayed open this long resets the backoff.
const STABLE_CONNECTION_TIME: Duration = Duration::from_secs(1);

/// The metadata key in which a node names itself when it opens a stream.
pub(crate) const NODE_METADATA: &str = "quorate-node";

/// The error of a lane that the lab cut.
const LINK_CUT: &str = "the lab cut the link";

/// A kind of traffic with a connection of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Handshake, votes, heartbeats.
    Control,
    /// Log entries.
    Append,
    /// Requests to the leader.
    Forward,
}

/// One lane to one peer.
pub(crate) struct LaneTask {
    shared: Arc<TransportShared>,
    inbox: Arc<dyn Inbox>,
    link: Arc<Link>,
    lane: Lane,
    /// Only the control lane reports its failures.
    trouble: Mutex<Trouble>,
}

impl LaneTask {
    pub(crate) fn new(
        shared: Arc<TransportShared>,
        inbox: Arc<dyn Inbox>,
        link: Arc<Link>,
        lane: Lane,
    ) -> Self {
        Self { shared, inbox, link, lane, trouble: Mutex::default() }
    }

    /// Keeps the lane connected until the link ends.
    pub(crate) async fn run(self, rng: Rng) {
        if self.lane == Lane::Forward {
            self.inbox.reachable(self.link.peer, false);
        }
        self.reconnect(rng).await;
        if self.lane == Lane::Control {
            self.set_failing(None);
        }
    }

    async fn reconnect(&self, mut rng: Rng) {
        let mut backoff = backoff();
        loop {
            let mut up = false;
            let began = Instant::now();
            let ended = select! {
                biased;
                () = self.link.stop.cancelled() => None,
                () = self.shared.cut(self.link.peer, Flow::To) => Some(Err(LINK_CUT.to_owned())),
                ended = self.attempt(&mut up) => Some(ended),
            };
            self.close(up);
            let Some(ended) = ended else { return };
            self.log(up, ended.err().as_deref().unwrap_or("the peer closed the stream"));
            if up && began.elapsed() >= STABLE_CONNECTION_TIME {
                backoff.reset();
            }
            select! {
                biased;
                () = self.link.stop.cancelled() => return,
                _ = timeout(backoff.next_pause(&mut rng), self.link.reconnect.notified()) => {}
            }
        }
    }

    /// Connects and transfers messages until an error; sets `up` once the lane is connected.
    async fn attempt(&self, up: &mut bool) -> Result<(), String> {
        if self.lane == Lane::Control {
            return self.control(up).await;
        }
        // The link keeps the sender.
        let _ = self.link.control.subscribe().wait_for(Option::is_some).await;
        let channel = dial::open(&self.shared, self.link.peer).await?;
        if self.lane == Lane::Append {
            self.append(channel, up).await
        } else {
            self.forward(channel, up).await
        }
    }

    async fn control(&self, up: &mut bool) -> Result<(), String> {
        let Self { shared, inbox, link, .. } = self;
        let mut levels = shared.levels_changed.subscribe();
        let channel = dial::find(shared, inbox, link).await?;
        let (sender, queue) = mpsc::channel(HEARTBEATS_MAX);
        link.heartbeats.open(sender);
        let responses = opened(client(channel.clone()).append_entries(self.named(queue))).await?;
        link.control.send_replace(Some(channel.clone()));
        link.reconnect.notify_waiters();
        *up = true;
        info!(node = %shared.directory.node_id, peer = %link.peer, "peer connected");
        inbox.connected(link.peer);
        let announce = async {
            while levels.changed().await.is_ok() {
                let introduced = introduce(shared, &**inbox, link, channel.clone()).await;
                introduced.map_err(|failure| failure.reason)?;
            }
            Ok(())
        };
        select! {
            biased;
            ended = announce => ended,
            ended = self.deliver(responses) => ended,
            never = serve_callbacks(shared, link, channel.clone()) => match never {},
            never = self.check_name() => match never {},
        }
    }

    /// Reports that the peer cannot be resolved or dialled, although it is connected, until it can.
    async fn check_name(&self) -> Infallible {
        self.set_failing(None);
        let mut pause = REPORT_DELAY;
        while let Err(reason) = dial::check(&self.shared, &self.inbox, &self.link).await {
            self.report(true, &reason);
            sleep(pause).await;
            pause = CHECK_INTERVAL;
        }
        self.set_failing(None);
        pending().await
    }

    /// Reports a failure to resolve or dial the peer.
    fn report(&self, connected: bool, reason: &str) {
        let node = self.shared.directory.node_id;
        let peer = self.link.peer;
        let report = lock(&self.trouble).failed(self.shared.clock.now(), reason);
        if report == Report::StatusAndLog {
            let address = self.shared.address_of(peer).unwrap_or_default();
            warn!(%node, %peer, address, connected, reason, "cannot resolve or dial a peer");
        }
        if report != Report::Nowhere {
            let reason = reason.to_owned();
            self.set_failing(Some(FailingLink { node_id: peer.value(), connected, reason }));
        }
    }

    fn set_failing(&self, failing: Option<FailingLink>) {
        if failing.is_none() {
            lock(&self.trouble).end();
        }
        let count = self.shared.directory.set_failing_link(self.link.peer, failing);
        self.shared.options.metrics.set_failing_links(count);
    }

    async fn append(&self, channel: Channel, up: &mut bool) -> Result<(), String> {
        // The queue opens first, so that messages sent while the stream opens are not lost.
        let (sender, queue) = mpsc::channel(APPENDS_MAX);
        self.link.appends.open(sender);
        let responses = opened(client(channel).append_entries(self.named(queue))).await?;
        *up = true;
        self.deliver(responses).await
    }

    async fn forward(&self, channel: Channel, up: &mut bool) -> Result<(), String> {
        let identity = Some(self.shared.directory.identity(self.link.peer));
        let introduction = ForwardRequest { identity, ..Default::default() };
        let (sender, queue) = mpsc::channel(FORWARDS_MAX);
        let requests = tokio_stream::once(introduction).chain(Batches::new(queue));
        let mut responses = opened(client(channel).forward(requests)).await?;
        // The queue opens last, so that a request that is refused here was certainly not sent.
        self.link.forwards.open(sender);
        self.inbox.reachable(self.link.peer, true);
        *up = true;
        while let Some(response) = responses.message().await.map_err(|status| text(&status))? {
            match &self.shared.options.lab {
                None => self.inbox.answered(self.link.peer, response),
                Some(lab) => lab.answered(&self.inbox, self.link.peer, response),
            }
        }
        Ok(())
    }

    /// The request that opens a stream of appends. It names this node, because the other side must
    /// know the sender to end an idle stream.
    fn named(
        &self,
        queue: mpsc::Receiver<Message>,
    ) -> Request<impl Stream<Item = AppendEntriesRequest> + use<>> {
        let mut request = Request::new(self.requests(queue));
        let own_id = self.shared.directory.node_id.value().into();
        request.metadata_mut().insert(NODE_METADATA, own_id);
        request
    }

    /// Converts a queue to the stream of requests; only the first has the whole identity.
    fn requests(
        &self,
        queue: mpsc::Receiver<Message>,
    ) -> impl Stream<Item = AppendEntriesRequest> + use<> {
        let directory = Arc::clone(&self.shared.directory);
        let peer = self.link.peer;
        let own_id = directory.node_id;
        let mut introduced = false;
        ReceiverStream::new(queue).filter_map(move |message| {
            let identity =
                if introduced { short_identity(own_id, peer) } else { directory.identity(peer) };
            introduced = true;
            match &message {
                Message::Heartbeat(heartbeat) => {
                    Some(wire::heartbeat_to_pb(identity, own_id, heartbeat))
                }
                Message::AppendRequest(append) => {
                    Some(wire::append_request_to_pb(identity, own_id, append))
                }
                _ => None,
            }
        })
    }

    /// Delivers responses until the stream ends.
    async fn deliver(&self, mut responses: Streaming<AppendEntriesResponse>) -> Result<(), String> {
        let peer = self.link.peer;
        let mut introduced = false;
        while let Some(response) = responses.message().await.map_err(|status| text(&status))? {
            if !response.reason.is_empty() {
                return Err(format!("it rejects this node's messages: {}", response.reason));
            }
            if !introduced {
                self.shared.expect(peer, response.identity.as_ref())?;
                introduced = true;
            }
            let message =
                wire::append_response_from_pb(&response).map_err(|error| error.to_string())?;
            self.shared.deliver(&self.inbox, peer, message);
        }
        Ok(())
    }

    /// Closes the lane and notifies the node if necessary.
    fn close(&self, was_up: bool) {
        match self.lane {
            Lane::Control => {
                self.link.heartbeats.close();
                self.link.control.send_replace(None);
                self.link.set_address(None);
                if was_up {
                    self.inbox.disconnected(self.link.peer);
                }
            }
            Lane::Append => self.link.appends.close(),
            Lane::Forward => {
                self.link.forwards.close();
                if was_up {
                    self.inbox.reachable(self.link.peer, false);
                    self.inbox.forward_broken(self.link.peer);
                }
            }
        }
    }

    fn log(&self, was_up: bool, reason: &str) {
        let node = self.shared.directory.node_id;
        let peer = self.link.peer;
        let lane = self.lane;
        if was_up && lane == Lane::Control {
            info!(%node, %peer, reason, "peer disconnected");
            self.set_failing(None);
        } else if lane == Lane::Control {
            self.report(false, reason);
        } else {
            debug!(%node, %peer, ?lane, reason, "lane disconnected");
        }
    }
}

async fn opened<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, String> {
    match timeout(OPEN_TIMEOUT, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(text(&status)),
        Err(_) => Err("opening the stream timed out".to_owned()),
    }
}
