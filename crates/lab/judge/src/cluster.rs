//! The temporary cluster of a run, the relays to it, and the faults that a program with a cluster can meet.

use std::{sync::Arc, time::Duration};

use tokio::{sync::Mutex, time::sleep};

use crate::{
    call::Actor,
    copies::{Copies, Program},
    faults::Aimed,
    plan::{Kind, Step},
    process::Environment,
    relay,
    run::{Run, Stop},
};
use quorate_client::Client;
use quorate_proto::{
    group::v1::ListRequest,
    lab::v1::{Direction, LinkFault},
};

const NODES: u8 = 3;

/// How long the leader is killed, paused or isolated.
const OUTAGE: Duration = Duration::from_secs(2);

/// The time limit of the laboratory's own calls, which must outlast the faults of the nodes.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How long consumers may take to finish their events. It exceeds the default ack timeout.
pub(crate) const DRAIN_LIMIT: Duration = Duration::from_secs(45);
const DRAIN_INTERVAL: Duration = Duration::from_millis(200);

/// Dropping it kills the nodes.
pub(crate) struct Cluster {
    pub(crate) run: Arc<Run>,
    pub(crate) copies: Arc<Copies>,
    /// Bypasses the relays.
    pub(crate) client: Client,
    pub(crate) endpoints: Vec<String>,
    nodes: Mutex<quorate_harness::Cluster>,
}

impl Cluster {
    pub(crate) async fn start(run: Arc<Run>, copies: Arc<Copies>) -> Self {
        let builder = quorate_harness::Cluster::builder(NODES).program(&run.quorate);
        let nodes = builder.dir(run.dir.join("nodes")).lab().start().await;
        let client = nodes.client().with_timeout(TIMEOUT);
        Self { run, copies, client, endpoints: nodes.endpoints(), nodes: Mutex::new(nodes) }
    }

    /// Starts a relay for a program, and returns the variable that leads to it.
    pub(crate) fn relay(&self, actor: Actor, program: &Arc<Program>) -> Result<Environment, Stop> {
        Ok(vec![("QUORATE_ENDPOINTS", relay::start(&self.run, actor, program, &self.endpoints)?)])
    }

    pub(crate) fn environment(&self, copy: u64) -> Result<Environment, Stop> {
        self.relay(Actor::Copy(copy), self.copies.get(copy))
    }

    /// Carries out a fault, and returns when it is over.
    pub(crate) async fn inject(&self, step: Step) -> Result<(), Stop> {
        let aimed = Aimed { run: &self.run, copies: &self.copies, step };
        let found = match step.fault {
            Kind::HoldWrite => aimed.hold_write().await,
            Kind::HoldAnswer => aimed.hold_answer().await,
            Kind::PauseHolder => aimed.pause_holder().await,
            Kind::DelayWrite | Kind::LateWrite | Kind::OrphanWrite => aimed.delay_write().await,
            Kind::DropAnswers => aimed.drop_answers().await,
            Kind::KillWriter => aimed.kill_writer().await,
            Kind::KillConsumer => aimed.kill_consumer().await,
            Kind::Cut => aimed.cut().await,
            Kind::KillLeader | Kind::PauseLeader | Kind::IsolateLeader => {
                return self.hit_leader(step.fault).await;
            }
            other => unreachable!("a test with a cluster has no fault {other}"),
        };
        if found.is_none() {
            self.run.progress(&format!("{} finds no call to hit", step.fault));
        }
        Ok(())
    }

    async fn hit_leader(&self, kind: Kind) -> Result<(), Stop> {
        let mut nodes = self.nodes.lock().await;
        let leader = nodes.wait_for_leader().await;
        let begin = |state| {
            self.run.begin_fault(
                kind,
                &[],
                format!("node {leader}, the cluster's leader, is {state}"),
            )
        };
        match kind {
            Kind::KillLeader => {
                begin("killed");
                nodes.kill(leader).await;
                sleep(OUTAGE).await;
                nodes.restart(leader).await;
            }
            Kind::PauseLeader => {
                begin("paused");
                nodes.pause(leader);
                sleep(OUTAGE).await;
                nodes.resume(leader);
            }
            Kind::IsolateLeader => {
                begin("isolated");
                for peer_id in nodes.ids().into_iter().filter(|peer| *peer != leader) {
                    for direction in [Direction::ToPeer, Direction::FromPeer] {
                        let fault = LinkFault {
                            peer_id,
                            direction: direction.into(),
                            drop: 1.0,
                            ..LinkFault::default()
                        };
                        nodes.break_link(leader, fault, OUTAGE).await?;
                    }
                }
                sleep(OUTAGE).await;
            }
            other => unreachable!("{other} is no fault of the leader"),
        }
        nodes.wait_until_ready().await;
        self.run.end_fault();
        Ok(())
    }

    /// Waits until the consumer groups have no events left, for at most [`DRAIN_LIMIT`]. Returns whether they have none.
    pub(crate) async fn drain_groups(&self) -> Result<bool, Stop> {
        let give_up = self.run.now() + DRAIN_LIMIT;
        while self.run.now() < give_up {
            let groups = self.client.groups().list(ListRequest::default()).await?.groups;
            if groups.iter().all(|group| group.lag == 0 && group.open_count == 0) {
                return Ok(true);
            }
            sleep(DRAIN_INTERVAL).await;
        }
        Ok(false)
    }
}
