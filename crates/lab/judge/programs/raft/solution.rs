//! Raft with one register, as in Figure 2 of "In Search of an Understandable Consensus Algorithm".
//!
//! `State` has the rules, and `Node` the network. Reads pass through the log, like writes. It has no snapshots and no
//! changes of members, and it waits for the disk while it holds its lock.

use std::{
    collections::BTreeMap,
    env,
    error::Error,
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    path::Path,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use pb::{
    entry::Command,
    raft_client::RaftClient,
    raft_server::{Raft, RaftServer},
    register_server::{Register, RegisterServer},
    *,
};
use prost::Message;
use tokio::{
    sync::{oneshot, watch},
    time::{Instant, sleep, sleep_until, timeout},
};
use tonic::{
    Request, Response, Status,
    transport::{Channel, Endpoint, Server},
};

mod pb {
    tonic::include_proto!("raft.v1");
}

type Reply<T> = Result<Response<T>, Status>;

const HEARTBEAT: Duration = Duration::from_millis(100);
const RPC_TIMEOUT: Duration = Duration::from_millis(500);

fn election_deadline() -> Instant {
    Instant::now() + Duration::from_millis(fastrand::u64(400..800))
}

/// One change of the persistent state. The file is a sequence of these.
#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, optional, tag = "2")]
    voted_for: Option<u64>,
    /// The log is cut to this many entries, and then gets `entries`.
    #[prost(uint64, tag = "3")]
    kept: u64,
    #[prost(message, repeated, tag = "4")]
    entries: Vec<Entry>,
}

/// What a leader knows of a follower's log.
#[derive(Clone, Copy)]
struct Progress {
    next_index: u64,
    match_index: u64,
}

enum Role {
    Follower,
    Candidate { votes: usize },
    Leader { followers: BTreeMap<u64, Progress> },
}

struct State {
    id: u64,
    peers: Vec<u64>,
    file: File,
    // These three are persistent. Index 1 is `log[0]`.
    term: u64,
    voted_for: Option<u64>,
    log: Vec<Entry>,

    role: Role,
    election_deadline: Instant,
    /// Entries are applied as soon as they are committed.
    commit_index: u64,
    value: u64,
    /// The clients that wait for the entry at an index. Each gets the value from before its entry.
    clients: BTreeMap<u64, oneshot::Sender<u64>>,
}

impl State {
    fn load(id: u64, peers: Vec<u64>, path: &Path) -> io::Result<Self> {
        let mut state = Self {
            id,
            peers,
            file: OpenOptions::new().create(true).append(true).open(path)?,
            term: 0,
            voted_for: None,
            log: Vec::new(),
            role: Role::Follower,
            election_deadline: election_deadline(),
            commit_index: 0,
            value: 0,
            clients: BTreeMap::new(),
        };
        let bytes = fs::read(path)?;
        let mut rest = &bytes[..];
        let mut valid = 0;
        while let Ok(record) = Record::decode_length_delimited(&mut rest) {
            state.term = record.term;
            state.voted_for = record.voted_for;
            state.log.truncate(record.kept as usize);
            state.log.extend(record.entries);
            valid = bytes.len() - rest.len();
        }
        // A crash may have left half a record, which was never confirmed.
        state.file.set_len(valid as u64)?;
        Ok(state)
    }

    /// Stores the term, the vote, and the entries after index `kept`. Call it before any message reveals them.
    fn persist(&mut self, kept: u64) {
        let entries = self.log[kept as usize..].to_vec();
        let record = Record { term: self.term, voted_for: self.voted_for, kept, entries };
        let written = self.file.write_all(&record.encode_length_delimited_to_vec());
        written.and_then(|()| self.file.sync_data()).expect("a node without its disk must stop");
    }

    fn last_index(&self) -> u64 {
        self.log.len() as u64
    }

    /// The term of an entry; `None` beyond the log.
    fn term_at(&self, index: u64) -> Option<u64> {
        match index {
            0 => Some(0),
            _ => self.log.get(index as usize - 1).map(|entry| entry.term),
        }
    }

    fn last_term(&self) -> u64 {
        self.log.last().map_or(0, |entry| entry.term)
    }

    fn is_majority(&self, count: usize) -> bool {
        2 * count > self.peers.len() + 1
    }

    /// Each message with a newer term makes this node a follower (§5.1).
    fn observe(&mut self, term: u64) {
        if term > self.term {
            self.term = term;
            self.voted_for = None;
            self.role = Role::Follower;
            // Another leader may commit or replace their entries, so their outcome is unknown.
            self.clients.clear();
            self.persist(self.last_index());
        }
    }

    /// Begins an election if its timeout has passed (§5.2).
    fn campaign(&mut self) -> Option<RequestVoteRequest> {
        if Instant::now() < self.election_deadline {
            return None;
        }
        self.election_deadline = election_deadline();
        if matches!(self.role, Role::Leader { .. }) {
            return None;
        }
        self.term += 1;
        self.voted_for = Some(self.id);
        self.role = Role::Candidate { votes: 1 };
        self.persist(self.last_index());
        Some(RequestVoteRequest {
            term: self.term,
            candidate_id: self.id,
            last_log_index: self.last_index(),
            last_log_term: self.last_term(),
        })
    }

    fn request_vote(&mut self, request: RequestVoteRequest) -> RequestVoteResponse {
        self.observe(request.term);
        let is_free = self.voted_for.is_none_or(|candidate| candidate == request.candidate_id);
        // A leader must have all committed entries (§5.4.1).
        let own_log = (self.last_term(), self.last_index());
        let is_up_to_date = (request.last_log_term, request.last_log_index) >= own_log;
        let vote_granted = request.term == self.term && is_free && is_up_to_date;
        if vote_granted {
            self.voted_for = Some(request.candidate_id);
            self.election_deadline = election_deadline();
            self.persist(self.last_index());
        }
        RequestVoteResponse { term: self.term, vote_granted }
    }

    /// Handles the response to a request of `term`.
    fn count_vote(&mut self, term: u64, response: RequestVoteResponse) {
        self.observe(response.term);
        let Role::Candidate { votes } = self.role else { return };
        if term != self.term || !response.vote_granted {
            return;
        }
        self.role = Role::Candidate { votes: votes + 1 };
        if self.is_majority(votes + 1) {
            let progress = Progress { next_index: self.last_index() + 1, match_index: 0 };
            let followers = self.peers.iter().map(|peer| (*peer, progress)).collect();
            self.role = Role::Leader { followers };
        }
    }

    /// Appends a client's command, if this node leads.
    fn propose(&mut self, command: Option<Command>) -> Option<oneshot::Receiver<u64>> {
        let Role::Leader { .. } = self.role else { return None };
        self.log.push(Entry { term: self.term, command });
        self.persist(self.last_index() - 1);
        let (sender, receiver) = oneshot::channel();
        self.clients.insert(self.last_index(), sender);
        Some(receiver)
    }

    /// The next message for a follower, if this node leads. Without entries, it is a heartbeat.
    fn entries_for(&self, peer: u64) -> Option<AppendEntriesRequest> {
        let Role::Leader { followers } = &self.role else { return None };
        let prev_log_index = followers[&peer].next_index - 1;
        Some(AppendEntriesRequest {
            term: self.term,
            leader_id: self.id,
            prev_log_index,
            prev_log_term: self.term_at(prev_log_index)?,
            entries: self.log[prev_log_index as usize..].to_vec(),
            leader_commit: self.commit_index,
        })
    }

    fn append_entries(&mut self, request: AppendEntriesRequest) -> AppendEntriesResponse {
        self.observe(request.term);
        let refusal = AppendEntriesResponse {
            term: self.term,
            success: false,
            next_index: self.commit_index + 1,
        };
        if request.term < self.term {
            return refusal;
        }
        self.role = Role::Follower;
        self.election_deadline = election_deadline();
        if self.term_at(request.prev_log_index) != Some(request.prev_log_term) {
            // All logs agree on the committed entries, so the leader can continue after those.
            return refusal;
        }
        // A late message must not cut off entries that a newer one has brought (§5.3).
        let mut index = request.prev_log_index;
        let mut new = &request.entries[..];
        while new.first().is_some_and(|entry| self.term_at(index + 1) == Some(entry.term)) {
            index += 1;
            new = &new[1..];
        }
        if !new.is_empty() {
            self.log.truncate(index as usize);
            self.log.extend_from_slice(new);
            self.persist(index);
        }
        let last_new = index + new.len() as u64;
        self.commit(request.leader_commit.min(last_new));
        AppendEntriesResponse { term: self.term, success: true, next_index: last_new + 1 }
    }

    /// Handles the response to a request of `term`.
    fn track(&mut self, peer: u64, term: u64, response: AppendEntriesResponse) {
        self.observe(response.term);
        let Role::Leader { followers } = &mut self.role else { return };
        if term != self.term {
            return;
        }
        let progress = followers.get_mut(&peer).expect("each peer has a progress");
        progress.next_index = response.next_index;
        if !response.success {
            return;
        }
        let index = response.next_index - 1;
        progress.match_index = index;
        let copies = 1 + followers.values().filter(|other| other.match_index >= index).count();
        // Counting copies commits only entries of the leader's own term (§5.4.2, Figure 8).
        if self.is_majority(copies) && self.term_at(index) == Some(self.term) {
            self.commit(index);
        }
    }

    /// Commits and applies the entries up to `index`.
    fn commit(&mut self, index: u64) {
        while self.commit_index < index {
            let before = self.value;
            match self.log[self.commit_index as usize].command {
                Some(Command::Put(put)) => self.value = put.value,
                Some(Command::CompareAndSet(swap)) if swap.expected == before => {
                    self.value = swap.value
                }
                _ => {}
            }
            self.commit_index += 1;
            if let Some(client) = self.clients.remove(&self.commit_index) {
                let _gone = client.send(before);
            }
        }
    }
}

#[derive(Clone)]
struct Node {
    peers: BTreeMap<u64, RaftClient<Channel>>,
    state: Arc<Mutex<State>>,
    /// Wakes the tasks that replicate.
    news: watch::Sender<()>,
}

impl Node {
    fn state(&self) -> MutexGuard<'_, State> {
        // After a panic, the state may be half changed.
        self.state.lock().unwrap_or_else(|_| std::process::abort())
    }

    async fn hold_elections(self) {
        loop {
            let deadline = self.state().election_deadline;
            sleep_until(deadline).await;
            let Some(request) = self.state().campaign() else { continue };
            for mut peer in self.peers.values().cloned() {
                let node = self.clone();
                tokio::spawn(async move {
                    if let Ok(response) = peer.request_vote(request).await {
                        node.state().count_vote(request.term, response.into_inner());
                        node.news.send_replace(());
                    }
                });
            }
        }
    }

    /// Keeps one request in flight to a peer, so its responses arrive in order.
    async fn replicate(self, id: u64) {
        let mut peer = self.peers[&id].clone();
        let mut news = self.news.subscribe();
        loop {
            let _heartbeat_is_due = timeout(HEARTBEAT, news.changed()).await;
            let Some(request) = self.state().entries_for(id) else { continue };
            let term = request.term;
            match peer.append_entries(request).await {
                Ok(response) => self.state().track(id, term, response.into_inner()),
                Err(_) => sleep(HEARTBEAT).await,
            }
        }
    }

    /// Passes a command through the log, and returns the value from before it.
    async fn execute(&self, command: Option<Command>) -> Result<u64, Status> {
        let applied = self.state().propose(command);
        let applied = applied.ok_or_else(|| Status::failed_precondition("not the leader"))?;
        self.news.send_replace(());
        applied
            .await
            .map_err(|_| Status::unavailable("the leader has changed; the outcome is unknown"))
    }
}

#[tonic::async_trait]
impl Raft for Node {
    async fn request_vote(
        &self,
        request: Request<RequestVoteRequest>,
    ) -> Reply<RequestVoteResponse> {
        Ok(Response::new(self.state().request_vote(request.into_inner())))
    }

    async fn append_entries(
        &self,
        request: Request<AppendEntriesRequest>,
    ) -> Reply<AppendEntriesResponse> {
        Ok(Response::new(self.state().append_entries(request.into_inner())))
    }
}

#[tonic::async_trait]
impl Register for Node {
    async fn get(&self, _: Request<GetRequest>) -> Reply<GetResponse> {
        // The commit of its entry proves that this node still leads (§8).
        let value = self.execute(None).await?;
        Ok(Response::new(GetResponse { value }))
    }

    async fn put(&self, request: Request<PutRequest>) -> Reply<PutResponse> {
        self.execute(Some(Command::Put(request.into_inner()))).await?;
        Ok(Response::new(PutResponse {}))
    }

    async fn compare_and_set(
        &self,
        request: Request<CompareAndSetRequest>,
    ) -> Reply<CompareAndSetResponse> {
        let swap = request.into_inner();
        let before = self.execute(Some(Command::CompareAndSet(swap))).await?;
        Ok(Response::new(CompareAndSetResponse { swapped: before == swap.expected }))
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
    let file = Path::new(&env::var("RAFT_DATA_DIR")?).join("log");
    let state = State::load(env::var("RAFT_ID")?.parse()?, peers.keys().copied().collect(), &file)?;
    let node = Node { peers, state: Arc::new(Mutex::new(state)), news: watch::Sender::new(()) };

    tokio::spawn(node.clone().hold_elections());
    for peer in node.peers.keys() {
        tokio::spawn(node.clone().replicate(*peer));
    }
    Server::builder()
        .add_service(RaftServer::new(node.clone()))
        .add_service(RegisterServer::new(node))
        .serve(env::var("RAFT_LISTEN")?.parse()?)
        .await?;
    Ok(())
}
