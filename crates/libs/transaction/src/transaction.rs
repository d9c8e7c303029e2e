//! A transaction as the application sees it: its branches, keys and events, and how it ends.

use std::{fmt, sync::Arc};

use crate::{
    context::{Context, Session},
    database::Resource,
    driver::{Connection, DatabaseError, Xid, within},
    error::Error,
    finisher::BRANCHES_MAX,
    protocol::commit::{Commit, Input, Outcome},
    run::{OpenBranch, Run},
    step::Step,
};
use quorate_client::{Delete, Put};
use quorate_proto::{
    event::v1::{AppendRequest, StreamCheck, append_request, stream_check},
    kv::v1::{Compare, TxnRequest},
    transaction::v1::{self as pb, Branch, CommitRequest},
};
use quorate_types::TransactionId;

/// A transaction with branches in databases, keys and events. All of them commit, or none.
///
/// Dropping it closes its connections, which rolls it back; [`Transaction::rollback`] returns them to
/// their pools instead.
#[must_use = "it is rolled back unless it is committed"]
pub struct Transaction {
    id: TransactionId,
    run: Run,
    keys: Option<Box<TxnRequest>>,
    events: Option<Box<AppendRequest>>,
    /// The first failure, even if the application has ignored it.
    failure: Option<String>,
}

impl Transaction {
    pub(crate) fn begin(context: Arc<Context>, session: Arc<Session>) -> Self {
        let id = session.next_id();
        let run = Run::new(context, session, id.to_string());
        run.notify(Step::Begun);
        Self { id, run, keys: None, events: None, failure: None }
    }

    /// Its id, `CLUSTER-SESSION-NUMBER`.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.run.id
    }

    /// The connection of its branch in a resource, which begins at the first call. This is for drivers;
    /// applications call `postgres` or `mysql`.
    ///
    /// # Errors
    /// If the branch cannot begin, or would be the 17th. The transaction can no longer commit then.
    pub async fn branch(&mut self, resource: &Resource) -> Result<&mut dyn Connection, Error> {
        let known =
            self.run.branches.iter().position(|branch| branch.resource.id() == resource.id());
        let at = known.unwrap_or(self.run.branches.len());
        if known.is_none() {
            match self.begin_branch(resource).await {
                Ok(branch) => self.run.branches.push(branch),
                Err(error) => {
                    self.failure.get_or_insert_with(|| error.to_string());
                    return Err(error);
                }
            }
        }
        Ok(self.run.branches[at].connection.as_deref_mut().expect("it is open until the commit"))
    }

    async fn begin_branch(&self, resource: &Resource) -> Result<OpenBranch, Error> {
        let name = resource.name();
        let count = self.run.branches.len();
        if count >= BRANCHES_MAX {
            let message =
                format!("no branch in {name:?}: a transaction has at most {BRANCHES_MAX}");
            return Err(Error::Invalid(message));
        }
        let number = u32::try_from(count + 1).expect("there are few branches");
        let xid = Xid { transaction: self.id, resource: resource.id(), number };
        self.run.context.resolver_check.start_if_due(resource);
        let failed = |error: DatabaseError| Error::database(name, error);
        let mut connection = resource.database().driver().connect().await.map_err(failed)?;
        let limit = self.run.context.settings.statement_timeout;
        within(limit, connection.begin(&xid)).await.map_err(failed)?;
        Ok(OpenBranch { resource: resource.clone(), xid, connection: Some(connection) })
    }

    /// Commits only if this [`Condition`](quorate_client::Condition) is true at the decision.
    pub fn compare(&mut self, condition: impl Into<Compare>) -> &mut Self {
        self.keys.get_or_insert_default().compare.push(condition.into());
        self
    }

    /// Writes a key with the decision; at most 128 puts and deletions.
    pub fn put(&mut self, put: Put) -> &mut Self {
        self.keys.get_or_insert_default().success.push(put.into());
        self
    }

    /// Deletes keys with the decision.
    pub fn delete(&mut self, delete: Delete) -> &mut Self {
        self.keys.get_or_insert_default().success.push(delete.into());
        self
    }

    /// Appends the events of an [`Append`](quorate_client::Append) with the decision.
    ///
    /// Several calls become one append with its limits, and all expected versions are those before it.
    /// Only one of them may have a condition, and only one a lock; otherwise the transaction aborts.
    pub fn append(&mut self, events: impl Into<AppendRequest>) -> &mut Self {
        let more = events.into();
        match &mut self.events {
            None => self.events = Some(Box::new(more)),
            Some(all) => {
                if let Err(why) = merge(all, more) {
                    self.failure.get_or_insert_with(|| why.to_owned());
                }
            }
        }
        self
    }

    /// Commits, and returns the decision with the revision of its keys and the positions of its events.
    /// It succeeds once the decision is stored, even if a database fails afterwards: a resolver then
    /// commits that branch.
    ///
    /// Not cancel-safe: if dropped, the connections are closed and the transaction is aborted unless it
    /// is decided. A resolver completes its branches.
    ///
    /// # Errors
    /// [`Error::Aborted`], also if a statement had failed; [`Error::Unknown`] if the cluster gave no
    /// decision in time.
    pub async fn commit(mut self) -> Result<pb::Transaction, Error> {
        let first = match self.first_failure() {
            Some(failure) => Input::Rollback(Some(failure)),
            None => {
                self.run.notify(Step::Preparing);
                Input::Commit
            }
        };
        let protocol = self.protocol();
        match self.run.drive(protocol, first).await {
            Outcome::Committed(decision) => Ok(decision),
            Outcome::Aborted { cause, reason } => {
                Err(Error::Aborted { id: self.id.to_string(), cause, reason })
            }
            Outcome::Unknown(reason) => Err(Error::Unknown { id: self.id.to_string(), reason }),
        }
    }

    /// Rolls back. It cannot fail: a connection that does not confirm it is closed. Cancel-safe.
    pub async fn rollback(mut self) {
        let protocol = self.protocol();
        self.run.drive(protocol, Input::Rollback(None)).await;
    }

    fn first_failure(&mut self) -> Option<String> {
        self.failure.take().or_else(|| {
            self.run.branches.iter().find_map(|branch| {
                let failure = branch.connection.as_ref()?.failure()?;
                Some(format!("resource {:?}: {failure}", branch.resource.name()))
            })
        })
    }

    fn protocol(&mut self) -> Commit {
        let branches = self.run.branches.iter().map(|branch| Branch {
            resource: Some(branch.resource.to_proto()),
            number: branch.xid.number,
            finished: false,
        });
        Commit::new(CommitRequest {
            transaction_id: self.run.id.clone(),
            branches: branches.collect(),
            keys: self.keys.take(),
            events: self.events.take(),
        })
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Adds the events and the conditions of one append to another.
fn merge(all: &mut AppendRequest, more: AppendRequest) -> Result<(), &'static str> {
    let AppendRequest { stream, events, expected, checks, condition, require_lock, .. } = more;
    if condition.is_some() && all.condition.is_some() {
        return Err("two appends have a condition; give one of them all filters");
    }
    if require_lock.is_some() && all.require_lock.is_some() {
        return Err("two appends require a lock; use `compare` for the second");
    }
    all.condition = all.condition.take().or(condition);
    all.require_lock = all.require_lock.take().or(require_lock);
    all.record_limits |= more.record_limits;
    for mut event in events {
        if event.stream.is_empty() && stream != all.stream {
            if stream.is_empty() {
                return Err("an event has no stream; name one with `Append::to`");
            }
            event.stream.clone_from(&stream);
        }
        all.events.push(event);
    }
    all.checks.extend(checks);
    let expected = match expected {
        None => return Ok(()),
        Some(expected) if stream == all.stream => {
            let is_same = *all.expected.get_or_insert(expected) == expected;
            return is_same
                .then_some(())
                .ok_or("two appends expect different states of one stream");
        }
        Some(append_request::Expected::ExpectedVersion(version)) => {
            stream_check::Expected::ExpectedVersion(version)
        }
        Some(append_request::Expected::ExpectedState(state)) => {
            stream_check::Expected::ExpectedState(state)
        }
    };
    all.checks.push(StreamCheck { stream, expected: Some(expected) });
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_client::{Append, Filter};

    use super::*;

    #[test]
    fn merged_appends_keep_their_streams_and_every_condition() {
        let placed = || Append::to("orders").event("Placed", "{}");
        let mut all = AppendRequest::from(placed().unless(Filter::default().tag("a"), 0));
        merge(&mut all, Append::to("stock").event("Taken", "{}").expected_version(3).into())
            .unwrap();
        merge(&mut all, placed().expected_version(7).into()).unwrap();
        let streams: Vec<&str> = all.events.iter().map(|event| event.stream.as_str()).collect();
        assert_eq!(streams, ["", "stock", ""]);
        let expected = AppendRequest::from(placed().expected_version(7).check("stock", 3));
        assert_eq!((all.expected, &all.checks), (expected.expected, &expected.checks));

        assert!(merge(&mut all, placed().expected_version(8).into()).is_err());
        assert!(merge(&mut all, placed().unless(Filter::default().tag("b"), 0).into()).is_err());
    }
}
