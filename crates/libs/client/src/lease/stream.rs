//! Renews all that a client holds on one stream, which no limit of ordinary calls delays.
//!
//! A renewal is at one node at a time, and is never repeated while that node answers others. So a slow
//! cluster gets no additional work. If the stream breaks or is silent, it continues at another node.

use std::{collections::VecDeque, pin::pin, sync::Arc};

use tokio::{
    sync::{
        mpsc::{UnboundedReceiver, unbounded_channel},
        oneshot,
    },
    time::{Instant, sleep_until},
};
use tokio_stream::wrappers::UnboundedReceiverStream;

use crate::{
    Client, Error,
    call::{Attempts, Limit},
    client::renewals::Renewal,
};
use quorate_balance::Picked;
use quorate_proto::{
    Effect,
    session::v1::{KeepAliveRequest, session_service_client::SessionServiceClient},
};
use quorate_runtime::catch_panic_async;
use quorate_types::Duration;

/// The bounds of the silence after which the stream leaves its node.
const SILENCE_MIN: Duration = Duration::from_millis(125);
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// Each node that is left doubles the silence that the next one is allowed, up to this factor.
const PATIENCE_MAX: u32 = 4;

/// After so long without a node, all guards learn of the outage.
const OUTAGE: Duration = Duration::from_secs(5);

impl Client {
    /// Renews a session, a lock or an instance, and returns its TTL; `None` is unlimited. It waits for a
    /// slow node without a limit, and reports failed nodes only once it has taken longer than `within`.
    pub(crate) async fn renew(
        &self,
        request: KeepAliveRequest,
        within: Duration,
    ) -> Result<Option<Duration>, Error> {
        let (reply, result) = oneshot::channel();
        let renewal = Renewal { request, queued_at: Instant::now(), within, reply };
        if let Some(queue) = self.renewals.push(renewal) {
            // With its own queue, the task would never end.
            let client = Self { renewals: Arc::default(), ..self.for_guards() };
            let stream = RenewalStream { queue, unanswered: VecDeque::new(), patience: 1 };
            tokio::spawn(stream.run_until_dropped(client));
        }
        result.await.unwrap_or_else(|_| Err(Error::stopped("the renewal", None)))
    }
}

impl Renewal {
    /// How long it waits at a node that answers nothing.
    fn silence_max(&self) -> Duration {
        (self.within / 2).clamp(SILENCE_MIN, SILENCE_MAX)
    }
}

struct RenewalStream {
    queue: UnboundedReceiver<Renewal>,
    /// The renewals that have left the queue, in the order of their responses.
    unanswered: VecDeque<Renewal>,
    /// The factor for the allowed silence.
    patience: u32,
}

impl RenewalStream {
    /// A panic, such as an interceptor's, fails the renewals that it has met.
    async fn run_until_dropped(mut self, client: Client) {
        while let Err(panic) = catch_panic_async(self.run(&client)).await {
            self.fail(&Error::stopped("the renewal", Some(&panic)), |_| true);
        }
    }

    /// Uses one node after another, until the client is dropped.
    async fn run(&mut self, client: &Client) -> Option<()> {
        let limit = Limit::Outage { first: OUTAGE, established: OUTAGE };
        let mut attempts = Attempts::new(client, Effect::Read, limit);
        loop {
            self.unanswered.retain(|renewal| !renewal.reply.is_closed());
            if self.unanswered.is_empty() {
                self.unanswered.push_back(self.queue.recv().await?);
            }
            let began = Instant::now();
            let mut has_responded = false;
            let (address, error) = match client.pick(&attempts).await {
                Ok(node) => {
                    let address = Arc::clone(node.shared_address());
                    (Some(address), self.renew_at(node, &mut has_responded).await?)
                }
                Err(error) => (None, error),
            };
            while let Ok(renewal) = self.queue.try_recv() {
                self.unanswered.push_back(renewal);
            }
            if has_responded {
                attempts = Attempts::new(client, Effect::Read, limit);
            } else if !error.is_denied() {
                self.fail(&error, |renewal| renewal.queued_at.elapsed() >= renewal.within);
            }
            // A proxy may end a good stream with any error. A lasting one comes again.
            if let Err(error) = attempts.failed(address.as_deref(), began, error).await
                && !has_responded
            {
                self.fail(&error, |_| true);
                attempts = Attempts::new(client, Effect::Read, limit);
            }
        }
    }

    fn fail(&mut self, error: &Error, is_affected: impl Fn(&Renewal) -> bool) {
        for renewal in std::mem::take(&mut self.unanswered) {
            if is_affected(&renewal) {
                let _has_left = renewal.reply.send(Err(error.clone()));
            } else {
                self.unanswered.push_back(renewal);
            }
        }
    }

    /// Runs the stream at a node. Returns why it has ended; `None` if the client was dropped.
    async fn renew_at(&mut self, node: Picked, has_responded: &mut bool) -> Option<Error> {
        let (requests, outgoing) = unbounded_channel();
        // If the stream has ended, its responses have the reason.
        let send = |renewal: &Renewal| drop(requests.send(renewal.request.clone()));
        self.unanswered.iter().for_each(send);
        let mut stub = SessionServiceClient::new(node);
        let mut opening = pin!(stub.keep_alive(UnboundedReceiverStream::new(outgoing)));
        let mut responses = None;
        let shortest = self.unanswered.iter().map(Renewal::silence_max).min();
        let mut silence_max = shortest.unwrap_or(SILENCE_MAX);
        let mut silent_since = Instant::now();
        loop {
            let response = async {
                match &mut responses {
                    Some(responses) => responses,
                    None => responses.insert(opening.as_mut().await?.into_inner()),
                }
                .message()
                .await
            };
            let gives_up_at = silent_since + silence_max * self.patience;
            tokio::select! {
                biased;
                response = response => {
                    let response = match response {
                        Ok(Some(response)) => response,
                        Ok(None) => return Some(Error::broken("the stream of renewals ended")),
                        Err(status) => return Some(status.into()),
                    };
                    let Some(renewal) = self.unanswered.pop_front() else {
                        return Some(Error::broken("the node has answered too many renewals"));
                    };
                    let ttl = response.ttl.and_then(|ttl| ttl.try_into().ok());
                    let result = match response.error {
                        Some(error) => Err(Error::of_renewal(error)),
                        None if response.expired => Err(Error::broken("a refusal has no reason")),
                        None => Ok(ttl),
                    };
                    if renewal.queued_at.elapsed() < renewal.silence_max() {
                        self.patience = 1;
                    }
                    let _has_left = renewal.reply.send(result);
                    *has_responded = true;
                    silent_since = Instant::now();
                }
                renewal = self.queue.recv() => {
                    let renewal = renewal?;
                    if self.unanswered.is_empty() {
                        silent_since = Instant::now();
                        silence_max = SILENCE_MAX;
                    }
                    silence_max = silence_max.min(renewal.silence_max());
                    send(&renewal);
                    self.unanswered.push_back(renewal);
                }
                () = sleep_until(gives_up_at), if !self.unanswered.is_empty() => {
                    self.patience = (self.patience * 2).min(PATIENCE_MAX);
                    let silence = silent_since.elapsed();
                    return Some(Error::broken(format!("no response within {silence:.1?}")));
                }
            }
        }
    }
}
