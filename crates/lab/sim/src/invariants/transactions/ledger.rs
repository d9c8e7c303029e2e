//! Applies each committed entry to a shadow machine, and compares it and the databases with the model.
//! The nodes must then have the shadow's outcomes.

use std::{collections::BTreeSet, ops::Bound, sync::Arc};

use prost::Message as _;
use uuid::Uuid;

use super::{
    model::{Model, Stage, Xid, resource_of},
    sagas::Sagas,
};
use crate::{
    counts::Counts,
    invariants::{
        Broken,
        broken::require,
        recorded::command_of,
        shadow::{Shadow, result_of},
    },
};
use quorate_proto::{
    command::v1::{Command, FoundCluster, command::Op},
    transaction::v1::{ListRequest, ResolveRequest, ResolveResponse, Verdict},
};
use quorate_raft::{Entry, Payload};
use quorate_state_machine::{
    COMMAND_VERSION, Machine, MachineConfig, SessionEffect, SnapshotLoader, SnapshotWriter, View,
    catch_refusal, restore,
};
use quorate_store::{MemoryStore, Store};
use quorate_transaction::protocol::commit::Outcome;
use quorate_types::TransactionId;

const READABLE: &str = "memory is readable";
/// A backup is taken once this many branches were prepared.
const BRANCHES_IN_BACKUP: usize = 40;

/// The shadow machine and the models.
#[derive(Debug)]
pub(crate) struct Ledger {
    pub(in crate::invariants) shadow: Shadow,
    pub(crate) model: Model,
    pub(crate) sagas: Sagas,
    pub(crate) counts: Counts,
    /// The branch whose verdict was checked after the last entry.
    audited: Option<Xid>,
    backup: Option<View>,
}

impl Ledger {
    pub(crate) fn new(config: MachineConfig) -> Self {
        Self {
            shadow: Shadow::new(Arc::new(MemoryStore::default()), config),
            model: Model::default(),
            sagas: Sagas::default(),
            counts: Counts::default(),
            audited: None,
            backup: None,
        }
    }

    /// Checks the entries that no node has applied before.
    pub(crate) fn follow(&mut self, entries: &[Entry]) -> Result<(), Broken> {
        let through = self.shadow.machine.head().index;
        entries
            .iter()
            .filter(|entry| entry.index > through)
            .try_for_each(|entry| self.follow_entry(entry))
    }

    fn follow_entry(&mut self, entry: &Entry) -> Result<(), Broken> {
        let applied = self.shadow.apply(entry);
        let view = self.shadow.view();
        self.model.index = entry.index;
        self.model.cluster = self.model.cluster.or_else(|| view.cluster_id().expect(READABLE));
        let command = command_of(entry);
        if let (Some(op), Some(done)) = (&command.op, result_of(&command, &applied)) {
            self.model.follow(op, done)?.into_iter().for_each(|what| self.counts.count(what));
        }
        self.model.check_effects(&applied)?;
        for effect in &applied.sessions {
            if let SessionEffect::Closed { session } = *effect {
                self.model.ended.insert(session, entry.index);
            }
        }
        for event in &crate::invariants::recorded::recorded(&applied) {
            self.sagas.follow(event)?.into_iter().for_each(|what| self.counts.count(what));
        }
        if matches!(command.op, Some(Op::ReportScan(_) | Op::DeleteResource(_))) {
            self.check_list(&view)?;
        }
        self.audit(&view)?;
        if self.backup.is_none() && self.model.stages.len() >= BRANCHES_IN_BACKUP {
            self.backup = Some(view);
        }
        Ok(())
    }

    /// Checks that exactly the unfinished and the reported branches are listed as in doubt.
    fn check_list(&self, view: &View) -> Result<(), Broken> {
        let page = catch_refusal(view.transaction_list(&ListRequest::default())).expect(READABLE);
        let listed = page.expect("the request is valid").branches.into_iter();
        let listed: BTreeSet<(Xid, bool)> = listed
            .map(|doubt| {
                (Xid::of(&doubt.resource, &doubt.branch.unwrap_or_default()), doubt.unfinished)
            })
            .collect();
        let Model { unfinished, reported, .. } = &self.model;
        let expected: BTreeSet<(Xid, bool)> =
            unfinished.union(reported).map(|xid| (xid.clone(), unfinished.contains(xid))).collect();
        require(listed == expected, "decision-of-the-model", || {
            format!("{listed:?} are listed as in doubt, not {expected:?}")
        })
    }

    /// Checks the verdict of each branch in turn, also long after its end.
    fn audit(&mut self, view: &View) -> Result<(), Broken> {
        let after = self.audited.take().map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.model.stages.range((after, Bound::Unbounded)).next();
        self.audited = next.map(|(xid, _)| xid.clone());
        let Some(xid) = &self.audited else { return Ok(()) };
        let Some((request, response)) = resolve(view, xid) else { return Ok(()) };
        if self.model.lists(xid) && response.verdicts().next() == Some(Verdict::Unknown) {
            self.counts.count("verdicts of dropped commits");
        }
        self.model.check_verdicts(&request, &response, self.model.index)
    }

    /// Checks what a database does with a branch.
    pub(crate) fn branch_changed(&mut self, xid: &Xid, stage: Stage) -> Result<(), Broken> {
        self.model.stages.insert(xid.clone(), stage);
        let is_listed = self.model.lists(xid);
        let (holds, rule) = match stage {
            Stage::Prepared | Stage::Incomplete => return Ok(()),
            _ if self.model.is_foreign(xid.transaction) => (false, "no-presumption"),
            Stage::Committed | Stage::Hidden => (is_listed, "branch-follows-decision"),
            Stage::RolledBack => (!is_listed, "branch-follows-decision"),
        };
        require(holds, rule, || format!("{xid:?} is {stage:?}; a commit lists it: {is_listed}"))
    }

    /// Checks the outcome that a client reports to its application.
    pub(crate) fn client_ended(&mut self, id: TransactionId, end: &Outcome) -> Result<(), Broken> {
        let holds = match end {
            Outcome::Committed(_) => self.model.is_committed(id),
            Outcome::Aborted { .. } => {
                self.model.renounced.insert(id);
                !self.model.is_committed(id)
            }
            Outcome::Unknown(_) => true,
        };
        require(holds, "outcome-is-true", || format!("the client of {id} reports {end:?}"))
    }

    /// Checks that all sagas have ended, and that only branches for an operator are left (rule T5).
    pub(crate) fn check_resolved(&self) -> Result<(), Broken> {
        let view = self.shadow.view();
        let open = self.sagas.open();
        require(open.is_empty(), "saga-ends", || format!("the sagas {open:?} are open"))?;
        let is_left = |(xid, stage): &(&Xid, &Stage)| {
            !matches!(stage, Stage::Committed | Stage::RolledBack)
                && verdict_of(&view, xid) != Some(Verdict::Unknown)
        };
        let prepared = self.model.stages.iter().find(is_left);
        let unfinished = &self.model.unfinished;
        require(prepared.is_none() && unfinished.is_empty(), "nothing-stays-prepared", || {
            format!("{prepared:?} is left, and {unfinished:?} are not finished")
        })
    }

    /// Restores the backup as a new cluster. None of its verdicts may contradict what the old cluster
    /// has decided since, or let a resolver abort (rule T6).
    pub(crate) fn check_restore(&mut self) -> Result<(), Broken> {
        let Some(backup) = self.backup.take() else { return Ok(()) };
        let store: Arc<dyn Store> = Arc::new(MemoryStore::default());
        let mut loader = SnapshotLoader::new(store.as_ref());
        for chunk in SnapshotWriter::new(Arc::clone(backup.reader())) {
            loader.feed(&chunk.expect(READABLE)).expect("it was just written");
        }
        loader.finish().expect("it was just written");
        let head = restore(store.as_ref(), "a backup").expect(READABLE);
        let cluster_id = Uuid::from_u128(8).to_string();
        let op = Some(Op::FoundCluster(FoundCluster { cluster_id, ..FoundCluster::default() }));
        let command = Command { version: COMMAND_VERSION, op, ..Command::default() };
        let payload = Payload::Command(command.encode_to_vec().into());
        let entry = Entry { index: head.index.next(), term: head.term, time: head.time, payload };
        let mut machine = Machine::open(store, MachineConfig::default()).expect(READABLE);
        machine.apply(&[entry]).expect(READABLE);
        let view = View::new(machine.store().snapshot());
        for xid in self.model.stages.keys() {
            let Some(verdict) = verdict_of(&view, xid) else { continue };
            let decided = if self.model.lists(xid) { Verdict::Commit } else { Verdict::Rollback };
            require([decided, Verdict::Unknown].contains(&verdict), "no-presumption", || {
                format!("after a restore, {xid:?} gets the verdict {verdict:?}, not {decided:?}")
            })?;
            self.counts.count("verdicts after a restore");
        }
        Ok(())
    }
}

/// Asks a state about a branch; `None` if its database is not registered there.
fn resolve(view: &View, xid: &Xid) -> Option<(ResolveRequest, ResolveResponse)> {
    let resource = Some(resource_of(&xid.resource));
    let request = ResolveRequest { resource, branches: vec![xid.branch_id()] };
    let response = catch_refusal(view.transaction_verdicts(&request)).expect(READABLE).ok()?;
    Some((request, response))
}

fn verdict_of(view: &View, xid: &Xid) -> Option<Verdict> {
    let (_, response) = resolve(view, xid)?;
    response.verdicts().next()
}
