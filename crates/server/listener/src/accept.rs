//! Hands the connections of a listener to its front end, and sends their clients away while the node
//! cannot serve.
//!
//! A front end gets connections only from [`Listener::serve_each`], so none can omit that. The node
//! cannot know whether the others have a quorum, so all of it must be harmless if they have none.

use std::mem::{replace, take};

use tokio::{
    task::{JoinHandle, JoinSet},
    time::{Instant, sleep, sleep_until},
};
use tokio_stream::StreamExt as _;
use tokio_util::sync::CancellationToken;

use quorate_api::Admission;
use quorate_health::{Health, Snapshot};
use quorate_net::{Connection, ConnectionLimits, Incoming};
use quorate_types::Duration;

/// The time for the last responses of a connection that is closed, and for the first request of one
/// that is asked to end.
const GRACE: Duration = Duration::from_secs(1);

/// When the clients of a listener that stays open are first asked to connect again, counted from the
/// closing of the gate. That repeats each time the outage has doubled in length.
const FIRST_RECONNECT: Duration = Duration::from_secs(2);

/// Whether the node can serve: open while one of its checks is up. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Gate {
    /// The node's checks.
    pub health: Health,
    /// The name of the check.
    pub check: &'static str,
}

impl Gate {
    /// Whether the node can serve now.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.is_open_in(&self.health.watch().borrow())
    }

    fn is_open_in(&self, snapshot: &Snapshot) -> bool {
        snapshot.checks.get(self.check).is_some_and(|check| check.state.is_up())
    }

    /// Waits until the gate is open, or until it is closed.
    async fn wait_until(&self, is_open: bool) {
        // The wait cannot fail, because `self.health` keeps the sender alive.
        let _ = self.health.watch().wait_for(|now| self.is_open_in(now) == is_open).await;
    }
}

/// How long the connections of a listener are served.
#[derive(Clone, Debug)]
pub struct ListenerOptions {
    /// The limits of each connection.
    pub limits: ConnectionLimits,
    /// Closes the socket, and each connection after its last response.
    pub stop: CancellationToken,
    /// Whether the node can serve.
    pub gate: Gate,
    /// Whether its clients use another node only if they get no connection. While the gate is
    /// closed, such a listener closes all connections and each new one. So it does with one beyond the limit.
    ///
    /// Any other listener continues to answer, with refusals and stale reads. It only asks its
    /// clients to connect again, so that a load balancer can choose another node for them.
    pub has_sticky_clients: bool,
    /// Counts the memory of the connections.
    pub admission: Admission,
}

/// The connections of clients.
#[derive(Debug)]
pub struct Listener {
    incoming: Incoming,
    options: ListenerOptions,
}

impl Listener {
    /// A listener that serves nothing yet.
    #[must_use]
    pub const fn new(incoming: Incoming, options: ListenerOptions) -> Self {
        Self { incoming, options }
    }

    /// The listener's options.
    #[must_use]
    pub const fn options(&self) -> &ListenerOptions {
        &self.options
    }

    /// Runs `serve` for each connection until the listener stops, then waits until the last one has
    /// closed. Once its token is cancelled, `serve` must end after the responses that are in flight.
    /// Connections share the token.
    pub fn serve_each<F: Future<Output = ()> + Send + 'static>(
        self,
        serve: impl Fn(Connection, CancellationToken) -> F + Send + 'static,
    ) -> JoinHandle<()> {
        let Self { mut incoming, options } = self;
        let ListenerOptions { stop, gate, has_sticky_clients, admission, .. } = options;
        tokio::spawn(async move {
            let mut open = Connections { tasks: JoinSet::new(), end: stop.child_token() };
            // While the gate is closed: since when, and for how long until the next reconnect.
            let mut closed: Option<(Instant, Duration)> = None;
            loop {
                let reconnect_at = closed.map(|(since, length)| since + length);
                let reconnect_at = if has_sticky_clients { None } else { reconnect_at };
                tokio::select! {
                    biased;
                    () = stop.cancelled() => break,
                    // The gate has changed: a closed one has opened, or an open one has closed.
                    () = gate.wait_until(closed.is_some()) => {
                        closed = closed.is_none().then(|| (Instant::now(), FIRST_RECONNECT));
                        if has_sticky_clients && closed.is_some() {
                            open.close(stop.child_token());
                        }
                    }
                    () = sleep_until(reconnect_at.unwrap_or_else(Instant::now)),
                        if reconnect_at.is_some() =>
                    {
                        closed = closed.map(|(since, _)| (since, since.elapsed() * 2));
                        open.ask_to_reconnect(stop.child_token());
                    }
                    Some(_) = open.tasks.join_next() => {}
                    next = incoming.next() => {
                        let Some(Ok(connection)) = next else { break };
                        let is_surplus = || admission.admit_connection(connection.caller()).is_err();
                        if has_sticky_clients && (closed.is_some() || is_surplus()) {
                            connection.reset();
                        } else {
                            open.tasks.spawn(serve(connection, open.end.clone()));
                        }
                    }
                }
            }
            // This closes the socket, so that new clients try another node.
            drop(incoming);
            while open.tasks.join_next().await.is_some() {}
        })
    }
}

/// The open connections of a listener.
struct Connections {
    tasks: JoinSet<()>,
    /// Ends those that were accepted since the clients were last sent away.
    end: CancellationToken,
}

impl Connections {
    /// Closes all connections, also those with a request that would wait. Later ones get `next_end`.
    fn close(&mut self, next_end: CancellationToken) {
        replace(&mut self.end, next_end).cancel();
        let closing = take(&mut self.tasks);
        self.tasks.spawn(async move {
            sleep(GRACE).await;
            drop(closing);
        });
    }

    /// Ends each connection after its calls, so that none of them fails. Later ones get `next_end`.
    fn ask_to_reconnect(&mut self, next_end: CancellationToken) {
        let end = replace(&mut self.end, next_end);
        self.tasks.spawn(async move {
            end.run_until_cancelled(sleep(GRACE)).await;
            end.cancel();
        });
    }
}
