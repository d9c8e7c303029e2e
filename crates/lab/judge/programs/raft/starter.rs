//! A skeleton of Raft with one register. It serves the RPCs, but never begins an election.
//!
//! Follow Figure 2 of the paper, and test each stage with `quorate lab test raft --stage STAGE`.

#![allow(dead_code)] // Remove this once you use all fields.

use std::{
    collections::BTreeMap,
    env,
    error::Error,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use pb::{
    raft_client::RaftClient,
    raft_server::{Raft, RaftServer},
    register_server::{Register, RegisterServer},
    *,
};
use tonic::{
    Request, Response, Status,
    transport::{Channel, Endpoint, Server},
};

mod pb {
    tonic::include_proto!("raft.v1");
}

type Reply<T> = Result<Response<T>, Status>;

/// The time limit of a call to a peer. A link that is cut gives no answer.
const RPC_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Default)]
struct State {
    term: u64,
    voted_for: Option<u64>,
    log: Vec<Entry>,
    /// The register.
    value: u64,
}

#[derive(Clone)]
struct Node {
    id: u64,
    peers: BTreeMap<u64, RaftClient<Channel>>,
    /// Its files survive a restart.
    data_dir: PathBuf,
    /// Do not hold this lock across an `await`.
    state: Arc<Mutex<State>>,
}

impl Node {
    /// Runs every 10 ms.
    fn tick(&self) {
        // Stage 1: after a random election timeout, ask the peers for their votes. As the leader, send heartbeats.
        // Call a peer in a task of its own: `tokio::spawn(async move { peer.request_vote(request).await ... })`.
    }
}

#[tonic::async_trait]
impl Raft for Node {
    async fn request_vote(&self, _: Request<RequestVoteRequest>) -> Reply<RequestVoteResponse> {
        // Stage 1: one vote for each term (§5.2). Stage 2: only for a log that is up to date (§5.4.1).
        // Stage 3: store the term and the vote before you answer.
        let state = self.state.lock().unwrap();
        Ok(Response::new(RequestVoteResponse { term: state.term, vote_granted: false }))
    }

    async fn append_entries(
        &self,
        _: Request<AppendEntriesRequest>,
    ) -> Reply<AppendEntriesResponse> {
        // Stage 1: follow the leader. Stage 2: check the previous entry, append, and apply what is committed (§5.3).
        // Stage 3: store the entries before you answer.
        let state = self.state.lock().unwrap();
        Ok(Response::new(AppendEntriesResponse { term: state.term, success: false, next_index: 0 }))
    }
}

// Stage 2: the leader appends an entry for a call, and answers when it applies that entry.
#[tonic::async_trait]
impl Register for Node {
    async fn get(&self, _: Request<GetRequest>) -> Reply<GetResponse> {
        Err(Status::failed_precondition("not the leader"))
    }

    async fn put(&self, _: Request<PutRequest>) -> Reply<PutResponse> {
        Err(Status::failed_precondition("not the leader"))
    }

    async fn compare_and_set(
        &self,
        _: Request<CompareAndSetRequest>,
    ) -> Reply<CompareAndSetResponse> {
        Err(Status::failed_precondition("not the leader"))
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut peers = BTreeMap::new();
    for peer in env::var("RAFT_PEERS")?.split(',') {
        let (id, address) = peer.split_once('=').ok_or("expected ID=ADDRESS")?;
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?.timeout(RPC_TIMEOUT);
        peers.insert(id.parse()?, RaftClient::new(endpoint.connect_lazy()));
    }
    let node = Node {
        id: env::var("RAFT_ID")?.parse()?,
        peers,
        data_dir: env::var("RAFT_DATA_DIR")?.into(),
        state: Arc::default(),
    };

    let ticking = node.clone();
    tokio::spawn(async move {
        loop {
            ticking.tick();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    Server::builder()
        .add_service(RaftServer::new(node.clone()))
        .add_service(RegisterServer::new(node))
        .serve(env::var("RAFT_LISTEN")?.parse()?)
        .await?;
    Ok(())
}
