//! A database as its prepared transactions show it, with the behaviour of PostgreSQL 15 and MariaDB
//! 10.11 in the bad cases. Each branch has a connection of its own.

use std::collections::BTreeMap;

use super::messages::{Reply, Statement};
use crate::invariants::{Broken, Ledger, Stage, Xid, resource_of};
use quorate_proto::transaction::v1::Resource;
use quorate_transaction::protocol::commit::Operation;
use quorate_types::Instant;

#[derive(Debug)]
pub(in crate::world) struct Database {
    pub(super) resource: Resource,
    pub(in crate::world) is_mariadb: bool,
    pub(super) down_until: Instant,
    /// The branches that are open or prepared.
    pub(super) branches: BTreeMap<Xid, Branch>,
}

#[derive(Debug, Default)]
pub(in crate::world) struct Branch {
    pub(super) is_prepared: bool,
    /// Whether one of its statements has failed.
    pub(super) has_failed: bool,
    pub(super) is_read_only: bool,
    pub(super) connection: Connection,
    /// Whether a commit was confirmed without effect. Only a restart brings the branch back.
    pub(super) is_hidden: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::world) enum Connection {
    #[default]
    Open,
    /// The client has closed it, but the server may still execute a statement.
    Closing,
    Closed,
}

impl Database {
    pub(in crate::world) fn new(name: &str, is_mariadb: bool) -> Self {
        let resource = resource_of(name);
        Self { resource, is_mariadb, down_until: Instant::ZERO, branches: BTreeMap::new() }
    }

    /// Kills the server. Only prepared branches survive.
    pub(in crate::world) fn kill(&mut self, down_until: Instant) {
        self.down_until = down_until;
        self.branches.retain(|_, branch| {
            branch.connection = Connection::Closed;
            branch.is_hidden = false;
            branch.is_prepared
        });
    }

    /// Executes a statement. If `may_lie`, MariaDB confirms a commit that races with a disconnect.
    pub(super) fn execute(
        &mut self,
        statement: Statement,
        may_lie: bool,
        ledger: &mut Ledger,
    ) -> Result<Reply, Broken> {
        match statement {
            Statement::Own(xid, operation) => self.execute_own(&xid, operation, ledger),
            Statement::Close(xid) => {
                if let Some(branch) = self.branches.remove(&xid).filter(|branch| branch.is_prepared)
                {
                    self.branches.insert(xid, Branch { connection: Connection::Closed, ..branch });
                }
                Ok(Reply::Done)
            }
            Statement::Scan => {
                let listed = self
                    .branches
                    .iter()
                    .filter(|(_, branch)| branch.is_prepared && !branch.is_hidden);
                Ok(Reply::Scanned(listed.map(|(xid, _)| xid.branch_id()).collect()))
            }
            Statement::Commit(xid) => self.settle(&xid, Stage::Committed, may_lie, ledger),
            Statement::Rollback(xid) => self.settle(&xid, Stage::RolledBack, false, ledger),
        }
    }

    fn execute_own(
        &mut self,
        xid: &Xid,
        operation: Operation,
        ledger: &mut Ledger,
    ) -> Result<Reply, Broken> {
        let branch =
            self.branches.get_mut(xid).filter(|branch| branch.connection != Connection::Closed);
        let Some(branch) = branch else { return Ok(Reply::UnknownXid) };
        match (operation, branch.is_prepared) {
            // MariaDB prepares the other statements.
            (Operation::Prepare, false) if self.is_mariadb || !branch.has_failed => {
                branch.is_prepared = true;
                if branch.connection == Connection::Closing {
                    ledger.counts.count("late prepares");
                }
                let stage = if branch.has_failed { Stage::Incomplete } else { Stage::Prepared };
                ledger.branch_changed(xid, stage)?;
                return Ok(Reply::Done);
            }
            (Operation::Commit, true) => ledger.branch_changed(xid, Stage::Committed)?,
            (Operation::Rollback, true) => ledger.branch_changed(xid, Stage::RolledBack)?,
            (Operation::Discard, false) => {}
            _ => return Ok(Reply::Refused(format!("the branch cannot {operation:?}"))),
        }
        self.branches.remove(xid);
        Ok(Reply::Done)
    }

    /// Commits or rolls back a branch from another connection.
    fn settle(
        &mut self,
        xid: &Xid,
        stage: Stage,
        may_lie: bool,
        ledger: &mut Ledger,
    ) -> Result<Reply, Broken> {
        let branch =
            self.branches.get_mut(xid).filter(|branch| branch.is_prepared && !branch.is_hidden);
        let Some(branch) = branch else { return Ok(Reply::UnknownXid) };
        match branch.connection {
            Connection::Closing if self.is_mariadb && may_lie => {
                branch.is_hidden = true;
                ledger.branch_changed(xid, Stage::Hidden)?;
                return Ok(Reply::Done);
            }
            Connection::Open | Connection::Closing if self.is_mariadb => {
                ledger.counts.count("unknown XIDs of prepared branches");
                return Ok(Reply::UnknownXid);
            }
            _ => {}
        }
        let fails = self.is_mariadb && branch.is_read_only;
        self.branches.remove(xid);
        ledger.branch_changed(xid, stage)?;
        ledger.counts.count(match stage {
            Stage::Committed => "branches committed by resolvers",
            _ => "branches rolled back by resolvers",
        });
        Ok(if fails { Reply::Refused("XA_RBROLLBACK".to_owned()) } else { Reply::Done })
    }
}
