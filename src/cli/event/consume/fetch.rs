//! Fetches the events of one consumer. After the first response, it outlasts failovers and outages.

use tokio::time::{Instant, sleep};
use tonic::Code;

use crate::cli::{Error, context::Context, output::say};
use quorate_client::{self as client, Groups};
use quorate_proto::group::v1::{Delivery, FetchRequest};
use quorate_types::Duration;

/// How long one fetch waits.
const FETCH_WAIT: prost_types::Duration = prost_types::Duration { seconds: 30, nanos: 0 };

/// The pause after a call that may succeed later.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Fetcher {
    groups: Groups,
    pub(super) group: String,
    pub(super) consumer: String,
    /// How many deliveries `--limit` still allows.
    left: u64,
    /// The longest outage.
    reconnect_timeout: Duration,
    is_established: bool,
}

impl Fetcher {
    /// A `limit` of 0 is none.
    pub(super) fn new(
        context: &Context,
        group: &str,
        consumer: &str,
        limit: u64,
    ) -> Result<Self, Error> {
        Ok(Self {
            groups: context.client.groups(),
            group: group.to_owned(),
            consumer: consumer.to_owned(),
            left: if limit == 0 { u64::MAX } else { limit },
            reconnect_timeout: context.waiting_client()?.reconnect_timeout(),
            is_established: false,
        })
    }

    /// Waits for 1 to `max` events; `None` at the limit. Not cancel-safe: a delivery that is just
    /// being sent is repeated after the group's timeout.
    pub(super) async fn next(&mut self, max: u32) -> Result<Option<Vec<Delivery>>, Error> {
        let mut outage: Option<Instant> = None;
        while self.left > 0 {
            let request = FetchRequest {
                group: self.group.clone(),
                consumer: self.consumer.clone(),
                max: u32::try_from(self.left).map_or(max, |left| left.min(max)),
                // A call that does not wait shows at once whether the cluster answers.
                wait: (self.is_established && outage.is_none()).then_some(FETCH_WAIT),
            };
            match self.groups.fetch(request).await {
                Ok(answer) => {
                    self.is_established = true;
                    if outage.take().is_some() {
                        say("connection lost, resumed");
                    }
                    if !answer.deliveries.is_empty() {
                        self.left = self.left.saturating_sub(answer.deliveries.len() as u64);
                        return Ok(Some(answer.deliveries));
                    }
                }
                Err(error) if self.is_established && is_transient(&error) => {
                    let since = *outage.get_or_insert_with(|| {
                        say(&format!("cannot fetch events, retrying: {error}"));
                        Instant::now()
                    });
                    if since.elapsed() > self.reconnect_timeout {
                        return Err(error.into());
                    }
                    sleep(RETRY_INTERVAL).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(None)
    }
}

/// Whether the same call may succeed later.
pub(super) fn is_transient(error: &client::Error) -> bool {
    error.is_outage() || error.outcome_unknown() || error.code() == Code::ResourceExhausted
}
