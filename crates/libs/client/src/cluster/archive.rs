//! What an archiver needs: the committed log, and the cluster's records of archives.

use crate::{
    Client, Error,
    call::{
        RESPONSE_BYTES_MAX,
        resume::{Disposition, Opened, Resume, Resuming},
    },
};
use quorate_balance::Picked;
use quorate_proto::{
    cluster::v1::{
        FollowLogRequest, FollowLogResponse, cluster_service_client::ClusterServiceClient,
    },
    command::v1::Reason,
};

/// After so many searches in which a node could not serve, the entries count as removed there too.
const SEARCHES_MAX: u32 = 3;

/// The committed log of one cluster, in order and without gaps. It resumes on any node.
#[derive(Debug)]
#[must_use = "nothing is read before `next` is called"]
pub struct LogFollower {
    client: Client,
    position: Position,
    stream: Resuming<Position>,
    search: Option<Search>,
    /// The searches since the last response.
    searches: u32,
}

/// Asks the nodes in turn for an entry that one of them has removed.
#[derive(Debug)]
struct Search {
    /// The error to return if no node has the entry.
    error: Error,
    /// The addresses of the nodes that were not asked yet.
    remaining: Vec<String>,
}

#[derive(Clone, Debug)]
struct Position(FollowLogRequest);

impl Resume for Position {
    type Response = FollowLogResponse;

    async fn open(self, node: Picked) -> Opened<FollowLogResponse> {
        let mut stub =
            ClusterServiceClient::new(node).max_decoding_message_size(RESPONSE_BYTES_MAX);
        stub.follow_log(self.0).await
    }

    fn advance(&mut self, response: &mut FollowLogResponse) -> Disposition {
        self.0.cluster_id.clone_from(&response.cluster_id);
        self.0.after_index = response.entries.last().map_or(self.0.after_index, |last| last.index);
        Disposition::Deliver
    }
}

impl LogFollower {
    pub(super) fn new(client: Client, request: FollowLogRequest) -> Self {
        let position = Position(request);
        let stream = Resuming::new(client.clone(), position.clone());
        Self { client, position, stream, search: None, searches: 0 }
    }

    /// The next entries; a response without any comes once a second. It can be called again after an
    /// error.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// The reason `LOG_TRUNCATED` if no reachable node has the next entry, and `WRONG_IDENTITY` for
    /// another cluster; PERMISSION_DENIED unless the caller is an administrator; UNAVAILABLE if no
    /// node can serve.
    pub async fn next(&mut self) -> Result<FollowLogResponse, Error> {
        loop {
            let error = match self.stream.next().await {
                Ok(Some(mut response)) => {
                    self.position.advance(&mut response);
                    self.search = None;
                    self.searches = 0;
                    return Ok(response);
                }
                Ok(None) => Error::broken("the stream ended"),
                Err(error) => error,
            };
            let next = self.node_to_ask(error);
            let client = next.as_ref().unwrap_or(&self.client).clone();
            self.stream = Resuming::new(client, self.position.clone());
            next?;
        }
    }

    /// The next node that may have the entries. The members cut their logs independently, and one that
    /// has received a snapshot has no older entries.
    fn node_to_ask(&mut self, error: Error) -> Result<Client, Error> {
        let reason = error.reason();
        let mut search = match self.search.take() {
            Some(search) => search,
            None if reason == Some(Reason::LogTruncated) => {
                self.searches = self.searches.saturating_add(1);
                Search { error: error.clone(), remaining: self.client.endpoints() }
            }
            None => return Err(error),
        };
        if reason.is_some_and(|reason| reason != Reason::LogTruncated)
            && self.searches < SEARCHES_MAX
        {
            search.error = error;
        }
        let Some(address) = search.remaining.pop() else { return Err(search.error) };
        self.search = Some(search);
        self.client.at(&address)
    }
}
