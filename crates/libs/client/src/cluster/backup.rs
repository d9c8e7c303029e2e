//! Receives a snapshot of a cluster's state.

use core::fmt;

use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Request, Streaming, metadata::MetadataValue};

use crate::{
    Client, Error,
    call::{Attempts, Limit},
};
use quorate_balance::Picked;
use quorate_proto::cluster::v1::{
    SaveSnapshotRequest, SaveSnapshotResponse, cluster_service_client::ClusterServiceClient,
};
use quorate_types::Duration;

/// The time limit for the next part, after which the node counts as lost.
const PART_TIMEOUT: Duration = Duration::from_secs(60);

/// The parts of a snapshot. A broken stream cannot be resumed, because another node's snapshot may
/// differ.
#[must_use = "nothing is read before `next` is called"]
pub struct SnapshotParts(Streaming<SaveSnapshotResponse>);

impl fmt::Debug for SnapshotParts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotParts").finish_non_exhaustive()
    }
}

impl SnapshotParts {
    pub(crate) async fn open(
        client: &Client,
        request: SaveSnapshotRequest,
        is_base: bool,
    ) -> Result<Self, Error> {
        let limit = Limit::Within(client.timeout());
        let mut attempts = Attempts::new(client, SaveSnapshotRequest::METHOD.effect, limit);
        let deadline = Instant::now() + client.timeout();
        loop {
            let started = Instant::now();
            let node = match client.pick(&attempts).await {
                Ok(node) => node,
                Err(error) => {
                    attempts.failed(None, started, error).await?;
                    continue;
                }
            };
            let mut request = Request::new(request);
            if is_base {
                let value = MetadataValue::from_static("true");
                request.metadata_mut().insert(quorate_proto::BASE_KEY, value);
            }
            // The stream itself has no deadline, because it may take long.
            let opened = timeout_at(deadline, stub(node.clone()).save_snapshot(request)).await;
            match opened {
                Ok(Ok(stream)) => return Ok(Self(stream.into_inner())),
                Ok(Err(status)) => {
                    attempts.failed(Some(node.address()), started, status.into()).await?;
                }
                Err(_) => return Err(attempts.expired()),
            }
        }
    }

    /// The next part; `None` at the end of the stream. The snapshot is complete only if it had an
    /// end part.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// If the node refuses, fails, or sends nothing for a minute.
    pub async fn next(&mut self) -> Result<Option<SaveSnapshotResponse>, Error> {
        match timeout(PART_TIMEOUT, self.0.message()).await {
            Ok(Ok(part)) => Ok(part),
            Ok(Err(status)) => Err(status.into()),
            Err(_) => Err(Error::broken("no data received for a minute")),
        }
    }
}

fn stub(node: Picked) -> ClusterServiceClient<Picked> {
    ClusterServiceClient::new(node)
}
