//! The stages of the exercise, and the faults that aim at the rules of the paper.
//!
//! After each fault the cluster must make progress again: it needs a leader, and from the second stage on a new write.

use std::{collections::BTreeMap, fs, net::TcpStream, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message as _;
use tokio::time::{sleep, timeout};
use tonic::Request;

use super::{
    links::Links,
    messages::{REQUEST_VOTE, Reply, RequestVote},
    register::{self, Register},
    rules::Vote,
};
use crate::{
    call::Actor,
    copies::Copies,
    plan::{Kind, Step},
    process::Environment,
    run::{LOOK_INTERVAL, Run, Stop, Violation},
    scenario::Scenario,
};
use quorate_types::lock;

/// How long a connected majority may stay without progress.
const PROGRESS_LIMIT: Duration = Duration::from_secs(15);

/// How long only a copy with an old log may campaign. Election timeouts are at most a second.
const CAMPAIGN: Duration = Duration::from_secs(3);

/// After a kill, the old process has ended by then.
const EXIT: Duration = Duration::from_millis(200);

const CLIENTS_PER_COPY: u64 = 2;

/// How much of Raft a test expects. Each stage includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Votes and heartbeats, while links are cut.
    Election,
    /// The log and the register, while links are cut.
    Replication,
    /// The same, while copies are also killed.
    Persistence,
}

impl Stage {
    pub(crate) const fn faults(self) -> &'static [Kind] {
        use Kind::{
            Cut, IsolateLeader, KillAll, KillLeader, KillVoter, SecondVote, StaleCandidate,
        };
        match self {
            Self::Election => &[IsolateLeader, Cut, SecondVote, IsolateLeader],
            Self::Replication => {
                &[IsolateLeader, StaleCandidate, SecondVote, Cut, IsolateLeader, StaleCandidate]
            }
            Self::Persistence => &[
                IsolateLeader,
                StaleCandidate,
                KillVoter,
                KillAll,
                KillLeader,
                IsolateLeader,
                StaleCandidate,
            ],
        }
    }
}

pub(crate) struct Raft {
    run: Arc<Run>,
    copies: Arc<Copies>,
    stage: Stage,
    /// Where each copy listens.
    addresses: BTreeMap<u64, String>,
    links: Arc<Links>,
    register: Register,
}

impl Raft {
    pub(crate) fn new(run: Arc<Run>, copies: Arc<Copies>, stage: Stage) -> Self {
        let reserved = quorate_harness::addresses::reserve(copies.count() as u8);
        let addresses = copies
            .numbers()
            .zip(reserved)
            .map(|(copy, all)| (copy, all.client.to_string()))
            .collect();
        let links = Arc::new(Links::new(Arc::clone(&run), &addresses));
        Self { run, copies, stage, addresses, links, register: Register::new() }
    }

    /// Waits until a majority follows a leader, and returns that.
    async fn await_leader(&self) -> Result<u64, Stop> {
        let since = self.run.now();
        let leader =
            self.run.wait(PROGRESS_LIMIT, || lock(&self.links.rules).leader_since(since)).await;
        leader.ok_or_else(|| self.stalled("no leader whose AppendEntries a majority answers"))
    }

    /// Waits for a leader and a new write, and returns the leader.
    async fn await_progress(&self) -> Result<u64, Stop> {
        let leader = self.await_leader().await?;
        if self.stage == Stage::Election {
            return Ok(leader);
        }
        let since = self.run.now();
        if self.run.until(PROGRESS_LIMIT, || self.register.has_write_since(&self.run, since)).await
        {
            return self.await_leader().await;
        }
        Err(self.stalled("no successful write"))
    }

    fn stalled(&self, lack: &str) -> Stop {
        Violation {
            text: format!("a majority is connected, but for {PROGRESS_LIMIT:?} there was {lack}"),
            lines: lock(&self.links.rules).elections_before(self.run.now()),
            output_of: Some(Actor::Copy(1)),
            ..Violation::default()
        }
        .into()
    }

    fn isolate(&self, copy: u64) {
        self.links.cut(|from, to| from == copy || to == copy);
    }

    fn heal(&self) {
        self.links.cut(|_, _| false);
        self.run.end_fault_with("all links work again");
    }

    /// Cuts a copy off until the others have made progress. Its clients keep calling it (§8).
    async fn cut_off(&self, kind: Kind, copy: u64, role: &str) -> Result<(), Stop> {
        self.run.begin_fault(
            kind,
            &[copy],
            format!("copy {copy}, {role}, is cut off from the other copies"),
        );
        self.isolate(copy);
        self.await_progress().await?;
        // Its clients' writes time out, and then they read.
        sleep(register::TIMEOUT * 3 / 2).await;
        self.heal();
        Ok(())
    }

    /// Lets a follower miss some writes, and then be the only one that can ask for votes (§5.4.1).
    async fn stale_candidate(&self, copy: u64) -> Result<(), Stop> {
        let since = self.run.now();
        self.run.begin_fault(
            Kind::StaleCandidate,
            &[copy],
            format!("copy {copy}, a follower, is cut off and misses writes"),
        );
        self.isolate(copy);
        self.await_progress().await?;
        // Its term must be ahead of the others', or they would refuse it for that reason.
        self.run
            .until(CAMPAIGN, || lock(&self.links.rules).campaigns_since(copy, since) >= 3)
            .await;
        self.links.cut(|from, _| from != copy);
        self.run.end_fault();
        self.run.begin_fault(
            Kind::StaleCandidate,
            &[copy],
            format!("only the requests of copy {copy} arrive, whose log lacks committed entries"),
        );
        sleep(CAMPAIGN).await;
        self.heal();
        Ok(())
    }

    /// Asks a copy that has just voted for a second vote in that term (Figure 2, `votedFor`). `kill-voter` restarts it first.
    ///
    /// The request is the laboratory's own, in the name of the third copy. A correct copy refuses it and changes nothing.
    async fn second_vote(&self, kind: Kind, leader: u64) -> Result<(), Stop> {
        let since = self.run.now();
        self.run.begin_fault(
            kind,
            &[leader],
            format!("copy {leader}, the leader, is cut off from the other copies"),
        );
        self.isolate(leader);
        let vote = || lock(&self.links.rules).last_vote.filter(|vote| vote.time > since);
        let Some(Vote { voter, request, .. }) = self.run.wait(PROGRESS_LIMIT, vote).await else {
            return Err(self.stalled("no vote"));
        };
        self.run.end_fault();
        let rival = self
            .copies
            .numbers()
            .find(|copy| ![voter, request.candidate_id].contains(copy))
            .expect("there are three copies");
        let restart = if kind == Kind::KillVoter { "killed, restarted, and " } else { "" };
        let text = format!(
            "copy {voter} is {restart}asked to vote for copy {rival} in term {}",
            request.term
        );
        self.run.begin_fault(kind, &[voter], text);
        self.isolate(voter);
        if kind == Kind::KillVoter {
            self.copies.kill(voter);
            sleep(EXIT).await;
        }

        let request = RequestVote { candidate_id: rival, ..request };
        let ask = async {
            loop {
                let message = Request::new(Bytes::from(request.encode_to_vec()));
                match self.links.connections[&voter].unary(REQUEST_VOTE, message).await {
                    Ok(response) => {
                        return Reply::decode(response.into_inner()).unwrap_or_default();
                    }
                    Err(_) => sleep(LOOK_INTERVAL).await,
                }
            }
        };
        let Ok(reply) = timeout(self.copies.start_limit, ask).await else {
            let text = format!("copy {voter} no longer answers RequestVote");
            return Err(Violation {
                text,
                output_of: Some(Actor::Copy(voter)),
                ..Violation::default()
            }
            .into());
        };
        if reply.agrees {
            self.links.vote(voter, request);
        }
        self.heal();
        Ok(())
    }

    async fn kill(&self, kind: Kind, copies: &[u64], text: String) {
        self.run.begin_fault(kind, copies, text);
        for copy in copies {
            self.copies.kill(*copy);
        }
        sleep(EXIT).await;
        self.run.end_fault();
    }
}

#[tonic::async_trait]
impl Scenario for Raft {
    fn environment(&self, copy: u64) -> Result<Environment, Stop> {
        let mut peers = Vec::new();
        for peer in self.copies.numbers().filter(|peer| *peer != copy) {
            peers.push(format!("{peer}={}", self.links.relay(copy, peer)?));
        }
        let dir = self.run.dir.join(format!("copy-{copy}"));
        fs::create_dir(&dir)?;
        Ok(vec![
            ("RAFT_ID", copy.to_string()),
            ("RAFT_LISTEN", self.addresses[&copy].clone()),
            ("RAFT_PEERS", peers.join(",")),
            ("RAFT_DATA_DIR", dir.display().to_string()),
        ])
    }

    async fn await_start(&self) -> Result<(), Stop> {
        let listens = |copy| TcpStream::connect(&self.addresses[&copy]).is_ok();
        self.copies.await_each("listen at RAFT_LISTEN", listens).await?;
        self.await_leader().await.map(drop)
    }

    async fn work(&self) -> Result<(), Stop> {
        if self.stage != Stage::Election {
            let clients = 0..self.copies.count() * CLIENTS_PER_COPY;
            join_all(clients.map(|index| {
                self.register.run_client(&self.links, index + 1, index / CLIENTS_PER_COPY + 1)
            }))
            .await;
        }
        Ok(())
    }

    async fn inject(&self, step: Step) -> Result<(), Stop> {
        let leader = self.await_progress().await?;
        let follower = (leader + step.skip % (self.copies.count() - 1)) % self.copies.count() + 1;
        match step.fault {
            Kind::IsolateLeader => self.cut_off(step.fault, leader, "the leader").await?,
            Kind::Cut => self.cut_off(step.fault, follower, "a follower").await?,
            Kind::StaleCandidate => self.stale_candidate(follower).await?,
            Kind::SecondVote | Kind::KillVoter => self.second_vote(step.fault, leader).await?,
            Kind::KillLeader => {
                self.kill(step.fault, &[leader], format!("copy {leader}, the leader, is killed"))
                    .await;
            }
            Kind::KillAll => {
                let all = Vec::from_iter(self.copies.numbers());
                self.kill(step.fault, &all, "all copies are killed".to_owned()).await;
            }
            other => unreachable!("this exercise has no fault {other}"),
        }
        // A wrong answer explains more than the standstill that may follow it.
        self.check().await?;
        self.await_progress().await.map(drop)
    }

    async fn check(&self) -> Result<(), Stop> {
        self.register.check(&self.links).await
    }
}
