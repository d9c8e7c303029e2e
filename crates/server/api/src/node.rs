//! [`Api`], and the steps that the operations of all areas are made of: proposing a command,
//! getting a current view of the state, and renewing a session.

use core::{fmt, future::ready};
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::{join, sync::Semaphore, time::Instant};
use tokio_util::sync::CancellationToken;

use crate::{
    activity::Activity,
    admission::{Admission, Drain},
    auth::{
        authorizer::Authorizer,
        passwords::{PasswordOptions, Passwords},
        rates::{RateLimited, Rates},
    },
    blocking_reads::Reads,
    call::Call,
    forward::PeerReads,
    joining,
    limits::{
        budgets::Limits, fetch_locks::FetchLocks, large_writes::LargeWrites, tenants::Tenants,
        topic_names::TopicNames,
    },
    peers::Peers,
    problems::{Scan, Surveys},
    sql_pool::Pool,
};
use quorate_metrics::{Metrics, Subject};
use quorate_proto::{
    command::v1::{Outcome, Reason, Refusal, command, outcome},
    config::v1::EffectiveResponse,
    discovery::v1::Probe,
    refusal,
};
use quorate_replica::{Directory, Handle, Needs, streaming::StreamScope, to_refusal};
use quorate_runtime::boxed;
use quorate_state_machine::{
    self as machine, Authorization, Disk, Keyspace, Policy, Rate, Requires, Rights, View,
};
use quorate_store::StoreError;
use quorate_types::{Duration, NodeId, Revision, SessionId};

/// How many backups a node streams at once.
pub(crate) const BACKUPS_MAX: usize = 2;

/// The longest delay of a commit or an erasure that its rate may not refuse.
const RATE_DELAY_MAX: Duration = Duration::from_millis(250);

/// Decides which probes an instance may ask for.
pub trait ProbePolicy: fmt::Debug + Send + Sync + 'static {
    /// Checks the probe of an instance at `address`.
    ///
    /// # Errors
    /// Why no node may send it.
    fn check(&self, address: &str, probe: &Probe) -> Result<(), String>;
}

/// The parts and settings of the request layer.
#[derive(Debug)]
pub struct ApiOptions {
    /// The limits of calls.
    pub limits: Limits,
    /// Ends calls when the node stops.
    pub drain: Drain,
    /// The other nodes.
    pub peers: Arc<dyn Peers>,
    /// Forwards the reads that this node cannot serve.
    pub peer_reads: Arc<dyn PeerReads>,
    /// Checks the probes of new instances.
    pub probes: Arc<dyn ProbePolicy>,
    /// The threads for SQL.
    pub pool: Pool,
    /// Where requests and messages are counted for an observer.
    pub activity: Arc<Activity>,
    /// Whether all calls are refused until the cluster has users.
    pub requires_auth: bool,
    /// The settings of passwords.
    pub passwords: PasswordOptions,
}

/// The request layer of a node. All its front ends share one.
///
/// Each method takes a request and the [`Call`] that [`Api::authenticate`] has returned for it, and
/// judges the request by the permissions of its caller.
#[derive(Debug)]
pub struct Api {
    pub(crate) node: Handle,
    admission: Admission,
    pub(crate) auth: Arc<Authorizer>,
    pub(crate) passwords: Arc<Passwords>,
    pub(crate) rates: Rates,
    pub(crate) large_writes: LargeWrites,
    pub(crate) tenants: Tenants,
    pub(crate) requires_auth: bool,
    pub(crate) cache_bytes_max: usize,
    pub(crate) peers: Arc<dyn Peers>,
    pub(crate) peer_reads: Arc<dyn PeerReads>,
    pub(crate) probes: Arc<dyn ProbePolicy>,
    pub(crate) pool: Pool,
    pub(crate) activity: Arc<Activity>,
    /// Runs reads that may take long.
    pub(crate) reads: Reads,
    pub(crate) fetches: FetchLocks,
    pub(crate) problems: Arc<Scan>,
    pub(crate) surveys: Surveys,
    pub(crate) topic_names: TopicNames,
    pub(crate) backups: Arc<Semaphore>,
    pub(crate) settings: ArcSwap<EffectiveResponse>,
}

impl Api {
    /// The request layer over a replica.
    #[must_use]
    pub fn new(node: Handle, options: ApiOptions) -> Arc<Self> {
        let ApiOptions {
            limits,
            drain,
            peers,
            peer_reads,
            probes,
            pool,
            activity,
            requires_auth,
            passwords,
        } = options;
        Arc::new(Self {
            admission: Admission::new(&limits, drain, node.outages(), node.metrics()),
            auth: Arc::new(Authorizer::new(node.clone(), limits.cache_bytes_max)),
            cache_bytes_max: limits.cache_bytes_max,
            passwords: Passwords::new(passwords),
            rates: Rates::default(),
            large_writes: LargeWrites::default(),
            tenants: Tenants::new(node.clone()),
            problems: Scan::new(node.clone()),
            requires_auth,
            node,
            peers,
            peer_reads,
            probes,
            pool,
            activity,
            reads: Reads::default(),
            fetches: FetchLocks::default(),
            surveys: Surveys::default(),
            topic_names: TopicNames::default(),
            backups: Arc::new(Semaphore::new(BACKUPS_MAX)),
            settings: ArcSwap::default(),
        })
    }

    /// Admits the calls.
    #[must_use]
    pub const fn admission(&self) -> &Admission {
        &self.admission
    }

    /// Determines whose share of the node's limits the work for a name uses.
    #[must_use]
    pub const fn tenants(&self) -> &Tenants {
        &self.tenants
    }

    /// The node's metrics.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        self.node.metrics()
    }

    /// Where a front end counts its requests for an observer.
    #[must_use]
    pub const fn activity(&self) -> &Arc<Activity> {
        &self.activity
    }

    /// Cancelled when streams must end because the node stops.
    pub(crate) fn drain(&self) -> &CancellationToken {
        &self.admission.drain().streams
    }

    /// Validates, authorizes and proposes a command, and waits for its outcome.
    pub(crate) async fn propose(
        &self,
        op: command::Op,
        call: &Call,
    ) -> Result<outcome::Result, Refusal> {
        machine::validate(&op)?;
        let rights = self.authorize(call, &op).await?;
        self.propose_allowed(Box::new(op), &rights, call).await
    }

    /// Like [`Api::propose`], for a command that was validated, and allowed with these rights.
    pub(crate) async fn propose_allowed(
        &self,
        mut op: Box<command::Op>,
        rights: &Arc<Rights>,
        call: &Call,
    ) -> Result<outcome::Result, Refusal> {
        let denied = |refusal| self.auth.refused(rights.user(), call.label(), refusal);
        joining::admit(&self.node).map_err(|refusal| self.refused(refusal))?;
        let Policy { subject, disk, rate, .. } = machine::policy(&op);
        // The rest of the reserve is for the administrator, not for the audit events of others.
        if rights.head().version != 0 && !rights.is_administrator() && disk == Disk::AuditedRemoval
        {
            self.node.admit_reserve()?;
        }
        let recalled = match self.charge_command(&op, rate, rights, call).await? {
            Some(limited) => {
                boxed(self.beyond_rate(&op, limited, rights, call)).await.map_err(denied)?
            }
            None => None,
        };
        set_trace_subject(subject);
        if let command::Op::AbortTransaction(abort) = &mut *op {
            // Only the rate needs `prepared`, and a retry may have another value.
            abort.prepared = false;
        }
        let caller = Some((&**rights, call.address()));
        let outcome = match recalled {
            Some(outcome) => Ok(outcome),
            None => {
                self.node.propose_as(caller, op, call.deadline, call.outline_view.as_deref()).await
            }
        };
        match outcome.map_err(|refusal| self.refused(refusal))?.result {
            Some(outcome::Result::Refusal(refusal)) => Err(denied(refusal)),
            Some(result) => Ok(result),
            None => Err(refusal(Reason::Internal, "the state machine returned no result")),
        }
    }

    /// Counts a command against the rate of its namespace. Returns `None` if the rate allows it.
    async fn charge_command(
        &self,
        op: &command::Op,
        rate: Rate,
        rights: &Arc<Rights>,
        call: &Call,
    ) -> Result<Option<RateLimited>, Refusal> {
        // Batches must enter the log in their order, so one that meets damage is refused at once.
        let deadline = match op {
            command::Op::Produce(_) => Some(Instant::now()),
            _ => call.deadline,
        };
        let admit = || ready(self.rates.admit(&self.node, rights, op, rate));
        self.node.retry_after_repair(deadline, admit).await
    }

    /// As [`Api::charge_command`], for a batch of writes that is not a command yet.
    pub(crate) async fn charge_batch(
        &self,
        batch: &(dyn Requires + Sync),
        rights: &Arc<Rights>,
        call: &Call,
    ) -> Result<Option<RateLimited>, Refusal> {
        let admit = || ready(self.rates.admit_batch(&self.node, rights, batch));
        self.node.retry_after_repair(call.deadline, admit).await
    }

    /// Refuses a command beyond its rate, unless it ends or frees something. Returns when it may be
    /// proposed, or with its outcome if it is a retry: that needs no entry in the log.
    async fn beyond_rate(
        &self,
        op: &command::Op,
        RateLimited { refusal, until }: RateLimited,
        rights: &Arc<Rights>,
        call: &Call,
    ) -> Result<Option<Outcome>, Refusal> {
        let rate = machine::policy(op).rate;
        if rate.spares_freeing() || rate == Rate::Erasure {
            if !self.frees(op, rights, call).await? {
                // The state is current now.
                let op = op.clone();
                let rights = Arc::clone(rights);
                let recall =
                    move |view: &View| view.recall(&op, Arc::clone(&rights)).map_err(to_refusal);
                let recalled = self.scan(call.tenant, call.deadline, recall).await?;
                return recalled.map(Some).ok_or(refusal);
            }
        } else if rate != (Rate::Commit { has_writes: false })
            || (rights.is_restricted() && !rights.may_write_anything())
        {
            return Err(refusal);
        }
        if rate == (Rate::Abort { by_resolver: true }) {
            self.rates.overdraw(&self.node, rights, op, rate)?;
        } else if !rate.spares_freeing() {
            let now = Instant::now();
            let left =
                call.deadline.map_or(Duration::MAX, |end| end.saturating_duration_since(now));
            let latest = now + RATE_DELAY_MAX.min(left / 4);
            // A longer debt would only refuse other calls.
            if until <= latest {
                self.rates.overdraw(&self.node, rights, op, rate)?;
            }
            tokio::time::sleep_until(until.min(latest)).await;
        }
        Ok(None)
    }

    /// Whether a command would free something. Only a current state can show that it would not.
    async fn frees(
        &self,
        op: &command::Op,
        rights: &Arc<Rights>,
        call: &Call,
    ) -> Result<bool, Refusal> {
        for stale in [true, false] {
            if !stale {
                self.barrier(call.deadline).await?;
            }
            let op = op.clone();
            let rights = Arc::clone(rights);
            let now = rights.log_time(self.node.time_of_day());
            let trial =
                move |view: &View| view.frees(&op, Arc::clone(&rights), now).map_err(to_refusal);
            if self.scan(call.tenant, call.deadline, trial).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Waits until the rate of a namespace allows a command that this node proposes for it. The first of
    /// these names that is in a namespace decides.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub async fn pace(&self, names: &[&str]) -> Result<(), Refusal> {
        let reserve = || ready(self.rates.reserve(&self.node, names));
        if let Some(until) = self.node.retry_after_repair(None, reserve).await? {
            tokio::time::sleep_until(until).await;
        }
        Ok(())
    }

    /// A view of the state: the local one, or one that includes everything acknowledged before the
    /// call.
    pub(crate) async fn view(&self, stale: bool, call: &Call) -> Result<View, Refusal> {
        if !stale {
            self.barrier(call.deadline).await?;
        }
        Ok(self.node.view())
    }

    /// Renews the session of the object that `find` looks up in the state as of some moment after
    /// the call began. If the local state already has the session, it is renewed immediately,
    /// because catching up may take longer than the TTL.
    pub(crate) async fn renew(
        &self,
        call: &Call,
        request: &(impl Requires + Sync),
        find: impl Fn(&View) -> Result<Option<SessionId>, StoreError> + Sync,
    ) -> Result<Renewed, Refusal> {
        self.node.retry_after_repair(call.deadline, || self.try_renew(call, request, &find)).await
    }

    async fn try_renew(
        &self,
        call: &Call,
        request: &(impl Requires + Sync),
        find: &(dyn Fn(&View) -> Result<Option<SessionId>, StoreError> + Sync),
    ) -> Result<Renewed, Refusal> {
        let find = |view: &View| find(view).map_err(to_refusal);
        let is_own = |view: &View, session| {
            view.may_renew(session).map(|may| may != Some(false)).map_err(to_refusal)
        };
        let known = {
            let rights = self.rights(call)?;
            let view = self.node.view().for_viewer(Arc::clone(&rights));
            let is_denied =
                matches!(self.auth.authorize(&view, &rights, request)?, Authorization::Denied(_));
            match find(&view)? {
                Some(session) if !session.is_zero() && !is_denied && is_own(&view, session)? => {
                    Some(session)
                }
                _ => None,
            }
        };
        let early = async {
            match known {
                Some(session) => Some(self.node.renew(session, call.deadline).await),
                None => None,
            }
        };
        // The renewal keeps waiting if this node's state has stalled, because another node responds.
        let current =
            async { self.catch_up(call.deadline, Needs::Leader).await.map(|()| self.node.view()) };
        let (view, early) = join!(current, early);
        let view = self.authorized_view(view?, call, request)?;
        let Some(session) = find(&view)? else { return Ok(Renewed::Gone) };
        if session.is_zero() {
            return Ok(Renewed::WithoutSession);
        }
        if !is_own(&view, session)? {
            let user = view.viewer().map_or("", Rights::user);
            let message = format!(
                "user {user:?} may not renew this session: it is another user's, or holds \
                 something that this user may no longer write"
            );
            let denial = refusal(Reason::PermissionDenied, message).with("user", user);
            return Err(self.auth.refused(user, call.label(), denial));
        }
        drop(view);
        let renewed = match early {
            Some(renewed) if known == Some(session) => renewed,
            _ => self.node.renew(session, call.deadline).await,
        };
        match renewed {
            Ok(ttl) => Ok(Renewed::For(ttl)),
            Err(refusal) if refusal.reason() == Reason::SessionNotFound => Ok(Renewed::Gone),
            Err(refusal) => Err(self.refused(refusal)),
        }
    }

    /// Waits until this node's state includes everything acknowledged before the call.
    pub(crate) async fn barrier(&self, deadline: Option<Instant>) -> Result<(), Refusal> {
        self.catch_up(deadline, Needs::CurrentState).await
    }

    /// Like [`Api::barrier`], but the wait for the state ends only with the outages that `needs`
    /// names.
    pub(crate) async fn catch_up(
        &self,
        deadline: Option<Instant>,
        needs: Needs,
    ) -> Result<(), Refusal> {
        let index =
            self.node.read_index(deadline).await.map_err(|refusal| self.refused(refusal))?;
        // The usual case needs no subscription to outages.
        if self.node.feed().head().index >= index {
            return Ok(());
        }
        let applied = self.node.wait_applied(index, deadline);
        let applied = Box::pin(self.node.outages().guard(needs, applied));
        applied.await.flatten().map_err(|refusal| self.refused(refusal))
    }

    /// Adds the leader's address to a refusal that names the leader.
    pub(crate) fn refused(&self, refusal: Refusal) -> Refusal {
        refused(self.node.directory(), refusal)
    }

    /// The conditions on which the server ends a stream of this call.
    pub(crate) fn scope(&self, call: Call) -> StreamScope {
        StreamScope {
            drain: self.drain().clone(),
            outages: self.node.outages(),
            needs: call.operation.needs,
            deadline: call.deadline,
            memory: Some(call.queued_bytes()),
            tenant: call.tenant,
            permit: call.permit,
            guard: call.guard.map(|guard| guard as _),
            metrics: self.node.metrics().clone(),
        }
    }
}

/// The result of a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Renewed {
    /// The session is valid for this long, counted from before the call.
    For(Duration),
    /// The object is not bound to a session and needs no renewal.
    WithoutSession,
    /// The object or its session no longer exists.
    Gone,
}

/// Records the subject of the request for the log of slow requests.
pub(crate) fn set_trace_subject(name: &[u8]) {
    quorate_metrics::note(|trace| trace.subject = Subject::new(name));
}

/// Adds the address of the leader that a refusal names, if it is known, or the founders for which
/// a new cluster waits.
fn refused(directory: &Directory, mut refusal: Refusal) -> Refusal {
    if refusal.reason() == Reason::NoQuorum && !directory.may_vote() {
        let missing = directory.unconfirmed_voters();
        let missing = Vec::from_iter(missing.iter().map(NodeId::to_string)).join(", ");
        refusal.message =
            format!("this node has a new disk, and may not vote before it meets node {missing}");
        return refusal.with("missing_founders", missing);
    }
    let leader = refusal.metadata.get("leader_id").and_then(|id| id.parse().ok());
    let leader = leader.map(NodeId::new);
    if let Some(address) = leader.and_then(|leader| directory.client_address_of(leader)) {
        refusal = refusal.with("leader_address", address);
    }
    refusal
}

/// The newest revision of a part of the keyspace.
pub(crate) fn revision(view: &View, keyspace: Keyspace) -> Result<Revision, Refusal> {
    Ok(view.head().map_err(to_refusal)?.revision_of(keyspace))
}

/// The refusal of an invalid request.
pub(crate) fn invalid(message: impl Into<String>) -> Refusal {
    refusal(Reason::InvalidArgument, message)
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use quorate_types::Incarnation;

    #[test]
    fn a_refusal_that_names_the_leader_gets_its_address() {
        let incarnation = Incarnation::new(Uuid::nil());
        let directory = Directory::new(
            NodeId::new(1),
            incarnation,
            String::new(),
            String::new(),
            None,
            Default::default(),
        );
        directory.learn(NodeId::new(2), |peer| peer.client_address = "h2:7001".to_owned());
        let address = |leader: u64| {
            let refusal = refusal(Reason::NotLeader, "elsewhere").with("leader_id", leader);
            refused(&directory, refusal).metadata.get("leader_address").cloned()
        };
        assert_eq!(address(2).as_deref(), Some("h2:7001"));
        assert_eq!(address(3), None);
    }
}
