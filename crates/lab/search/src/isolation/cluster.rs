//! A cluster at the newest level with permissions, which records the log that it applies.

use prost::Message as _;

use super::{HOSTILE, VICTIM};
use crate::{
    log::{Attack, Log, START_MS, Step},
    member::{Error, Member},
    requests::{CLUSTER_ID, token_hash},
};
use quorate_proto::{
    auth::v1::{
        CreateNamespaceRequest, CreateTokenRequest, CreateUserRequest, InitRequest, Mode, Quotas,
        Secret,
    },
    command::v1::{
        Actor, Command, FoundCluster, Origin, RegisterMember, ReportPurge, command::Op, outcome,
    },
};
use quorate_state_machine::{COMMAND_VERSION, FEATURE_LEVEL};
use quorate_types::Duration;

/// The number of the administrator's token. Those of the tenants follow it.
const ADMIN_TOKEN: u8 = 100;

/// Timers that are due within this time are steps of background work.
const WORK_PAUSE_MAX: Duration = Duration::from_millis(100);
const WORK_STEPS_MAX: usize = 300;

pub(super) struct Cluster {
    pub(super) log: Log,
    pub(super) member: Member,
}

impl Cluster {
    pub(super) fn new() -> Self {
        let log = Log { attack: Some(Attack::default()), ..Log::default() };
        Self { member: Member::new(log.config()), log }
    }

    /// Returns the administrator, the victim and the hostile tenants.
    pub(super) fn found(&mut self) -> Result<[Actor; 4], Error> {
        self.follow(Step { elapsed_ms: START_MS, voters: vec![1], ..Step::default() })?;
        let address = "127.0.0.1:1".to_owned();
        let node = RegisterMember {
            node_id: 1,
            incarnation: CLUSTER_ID.to_string(),
            peer_address: address.clone(),
            client_address: address,
            etcd_url: String::new(),
        };
        let cluster_id = CLUSTER_ID.to_string();
        let members = vec![node];
        self.require(None, FoundCluster { cluster_id, members, state_format: FEATURE_LEVEL })?;
        let secret = |number| Some(Secret { sha256: token_hash(number).into(), scram: None });
        let mode = Mode::Enforce.into();
        self.require(
            None,
            InitRequest { secret: secret(ADMIN_TOKEN), mode, ..Default::default() },
        )?;
        let mut actors = [self.member.view().rights_of_token(&token_hash(ADMIN_TOKEN))?.actor(); 4];
        let admin = Some(actors[0]);
        for (number, tenant) in (1..).zip([VICTIM].into_iter().chain(HOSTILE)) {
            let name = tenant.to_owned();
            // One hostile tenant soon exceeds its quota, and its share of the audit log.
            let bytes = (tenant == HOSTILE[1]).then_some(30_000);
            let quotas = Some(Quotas { bytes, ..Quotas::default() });
            self.require(admin, CreateNamespaceRequest { name, quotas, ..Default::default() })?;
            let user = format!("{tenant}/app");
            let roles = vec![format!("{tenant}/admin")];
            let name = user.clone();
            self.require(admin, CreateUserRequest { name, roles, ..Default::default() })?;
            let secret = secret(ADMIN_TOKEN + number);
            self.require(admin, CreateTokenRequest { user, secret, ..Default::default() })?;
            let rights = self.member.view().rights_of_token(&token_hash(ADMIN_TOKEN + number))?;
            actors[usize::from(number)] = rights.actor();
        }
        Ok(actors)
    }

    /// The number of entries, which is also the id of a session that the last one has opened.
    pub(super) const fn len(&self) -> u64 {
        self.log.steps.len() as u64
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.member.machine.head().time.as_millis()
    }

    fn follow(&mut self, step: Step) -> Result<Option<outcome::Result>, Error> {
        self.log.steps.push(step.clone());
        let (_, applied) = self.member.follow(&step)?;
        Ok(step.result(&applied).cloned())
    }

    /// The step for a command.
    pub(super) fn step(&self, actor: Option<Actor>, op: Op) -> Step {
        let origin = Some(Origin { node_id: 1, boot: 1, sequence: self.len() + 1 });
        let op = Some(op);
        let command = Command { version: COMMAND_VERSION, origin, actor, op, ..Command::default() };
        Step { command: command.encode_to_vec().into(), ..Step::default() }
    }

    /// Applies a command. Returns its result unless it is refused or waits.
    pub(super) fn propose(
        &mut self,
        actor: Option<Actor>,
        op: Op,
    ) -> Result<Option<outcome::Result>, Error> {
        let result = self.follow(self.step(actor, op))?;
        Ok(result.filter(|result| !matches!(result, outcome::Result::Refusal(_))))
    }

    /// Applies a command that must succeed.
    pub(super) fn require(&mut self, actor: Option<Actor>, op: impl Into<Op>) -> Result<(), Error> {
        match self.follow(self.step(actor, op.into()))? {
            Some(outcome::Result::Refusal(refusal)) => Err(refusal.message.into()),
            _ => Ok(()),
        }
    }

    /// Lets time pass, and then the background work and the node's purge end.
    pub(super) fn rest(&mut self, elapsed_ms: u64) -> Result<(), Error> {
        self.follow(Step { elapsed_ms, ..Step::default() })?;
        for _ in 0..WORK_STEPS_MAX {
            let machine = &self.member.machine;
            let pause = machine.next_timer().map(|due| due.since(machine.head().time));
            let Some(pause) = pause.filter(|pause| *pause <= WORK_PAUSE_MAX) else { break };
            self.follow(Step { elapsed_ms: pause.as_millis() as u64, ..Step::default() })?;
        }
        match self.member.view().purge_due(1)? {
            Some(purge) => self.require(None, ReportPurge { node_id: 1, purge }),
            None => Ok(()),
        }
    }
}
