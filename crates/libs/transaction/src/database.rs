//! Sets up, checks and opens databases.
//!
//! A database stores its resource's id, and the cluster binds the name to that id. Both are compared
//! before a connection is trusted: a scan of the wrong server would finish branches that are prepared.

use std::{sync::Arc, time::Duration};

use uuid::Uuid;

use crate::{
    driver::{
        Connection, DatabaseError, Driver, Finding, Inspection, Operation, STATEMENT_TIMEOUT, Xid,
        within,
    },
    error::Error,
};
use quorate_client::{Client, Reason};
use quorate_proto::transaction::v1::{
    self as pb, BranchId, ListRequest, RegisterResourceRequest, ResolveRequest, Verdict,
};
use quorate_types::TransactionId;

/// The maximum length of a resource's name, in bytes.
const NAME_BYTES_MAX: usize = 128;

/// A database under its resource's name, not checked yet. `Database::postgres` and `Database::mysql`
/// make one from a pool. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Database {
    name: Arc<str>,
    driver: Arc<dyn Driver>,
}

impl Database {
    /// The database behind a driver. `name` has 1 to 128 letters, digits and `_.-/`.
    pub fn new(name: &str, driver: impl Driver + 'static) -> Self {
        Self { name: name.into(), driver: Arc::new(driver) }
    }

    /// The resource's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Creates the table `quorate_resource`, and registers the resource; repeating it changes nothing.
    ///
    /// `adopt` accepts a database that was restored from a dump or renamed. Under its old name it
    /// replaces the original, which must be out of use. Under another name it becomes a new resource.
    ///
    /// # Errors
    /// [`Error::Setup`] if the server cannot prepare transactions, if the database has another name, or
    /// if the name belongs to another database.
    pub async fn init(&self, client: &Client, adopt: bool) -> Result<Resource, Error> {
        let name = self.name();
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-/".contains(&byte);
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(Error::setup(name, "a name has 1 to 128 letters, digits and `_.-/`"));
        }
        let mut connection = self.connect(STATEMENT_TIMEOUT).await?;
        let found = self.inspect(&mut *connection, STATEMENT_TIMEOUT).await?;
        // The id to store, if any. `identify` below reports all that is wrong with the database.
        let new_id = match found.rows.as_slice() {
            _ if !found.problems.is_empty() => None,
            [] => Some(quorate_runtime::random()),
            [[id, stored, origin]] if adopt && *origin != found.origin => {
                let kept = if stored == name { Uuid::try_parse(id).ok() } else { None };
                Some(kept.unwrap_or_else(quorate_runtime::random))
            }
            _ => None,
        };
        if let Some(id) = new_id {
            self.check_name_available(client, id).await?;
            let stored = connection.store(id, name, !found.rows.is_empty());
            within(STATEMENT_TIMEOUT, stored)
                .await
                .map_err(|error| Error::database(name, error))?;
        }
        let resource = self.identify(&mut *connection, STATEMENT_TIMEOUT).await?;
        connection.release();
        let request = RegisterResourceRequest { resource: Some(resource.to_proto()) };
        let registered = client.transactions().register_resource(request).await;
        registered.map_err(|error| self.explain(error))?;
        Ok(resource)
    }

    /// Refuses before the database is changed if the name is taken, or if the original is still needed.
    async fn check_name_available(&self, client: &Client, id: Uuid) -> Result<(), Error> {
        let resource = Resource { database: self.clone(), id };
        match resource.verdicts(client, Vec::new()).await {
            Err(error) if error.reason() == Some(Reason::ResourceNotFound) => return Ok(()),
            Err(error) => return Err(self.explain(error)),
            Ok(_) => {}
        }
        let request = ListRequest { resource: self.name().to_owned(), ..ListRequest::default() };
        let listed = client.transactions().list(request).await?;
        if listed.branches.iter().any(|branch| branch.unfinished) {
            let message = "the original has unfinished branches, which a dump does not contain; \
                           resolve them there, or delete the resource by force if it is lost";
            return Err(Error::setup(self.name(), message));
        }
        Ok(())
    }

    /// Lists what is wrong with the server, the database and its registration; empty if nothing is.
    ///
    /// # Errors
    /// If the database or the cluster cannot be asked.
    pub async fn check(&self, client: &Client) -> Result<Vec<Finding>, Error> {
        let mut connection = self.connect(STATEMENT_TIMEOUT).await?;
        let found = self.inspect(&mut *connection, STATEMENT_TIMEOUT).await?;
        let audited = within(STATEMENT_TIMEOUT, connection.audit()).await;
        let audited = audited.map_err(|error| Error::database(self.name(), error))?;
        connection.release();
        let registered = match self.resource(&found) {
            Ok(resource) => resource.check_registration(client).await,
            Err(error) => Err(error),
        };
        let mut findings: Vec<Finding> = found.problems.into_iter().map(Finding::error).collect();
        match registered {
            Ok(()) => {}
            Err(Error::Setup { message, .. }) => findings.push(Finding::error(message)),
            Err(error) => return Err(error),
        }
        findings.extend(audited);
        Ok(findings)
    }

    /// Checks that the server can prepare transactions, and that this is the registered database.
    ///
    /// # Errors
    /// [`Error::Setup`] with what to change; other errors if the database or the cluster cannot be asked.
    pub async fn open(&self, client: &Client) -> Result<Resource, Error> {
        let mut connection = self.connect(STATEMENT_TIMEOUT).await?;
        let resource = self.identify(&mut *connection, STATEMENT_TIMEOUT).await?;
        connection.release();
        resource.check_registration(client).await?;
        Ok(resource)
    }

    pub(crate) fn driver(&self) -> &dyn Driver {
        &*self.driver
    }

    pub(crate) async fn connect(&self, limit: Duration) -> Result<Box<dyn Connection>, Error> {
        within(limit, self.driver.connect())
            .await
            .map_err(|error| Error::database(self.name(), error))
    }

    async fn inspect(
        &self,
        connection: &mut dyn Connection,
        limit: Duration,
    ) -> Result<Inspection, Error> {
        within(limit, connection.inspect())
            .await
            .map_err(|error| Error::database(self.name(), error))
    }

    /// The resource that a connection leads to, if its server is fit for transactions.
    pub(crate) async fn identify(
        &self,
        connection: &mut dyn Connection,
        limit: Duration,
    ) -> Result<Resource, Error> {
        let found = self.inspect(connection, limit).await?;
        if !found.problems.is_empty() {
            return Err(Error::setup(self.name(), found.problems.join("; ")));
        }
        self.resource(&found)
    }

    fn resource(&self, found: &Inspection) -> Result<Resource, Error> {
        let message = match found.rows.as_slice() {
            [] => "the database has no row in quorate_resource; check its URL, or run `quorate \
                   transactions init`"
                .to_owned(),
            [[_, _, origin]] if *origin != found.origin => format!(
                "the database is a copy of {origin:?} in {:?}; check its URL, or run `quorate \
                 transactions init --adopt` if it was moved",
                found.origin
            ),
            [[_, name, _]] if name != self.name() => {
                format!("the database is the resource {name:?}; check its URL and its name")
            }
            [[id, _, _]] => match Uuid::try_parse(id) {
                Ok(id) => return Ok(Resource { database: self.clone(), id }),
                Err(_) => format!("the id {id:?} in quorate_resource is no UUID; restore the row"),
            },
            _ => "quorate_resource has several rows; delete all but the registered one".to_owned(),
        };
        Err(Error::setup(self.name(), message))
    }

    /// Distinguishes a wrong registration from other failures of a call.
    pub(crate) fn explain(&self, error: quorate_client::Error) -> Error {
        match error.reason() {
            Some(Reason::ResourceNotFound) => Error::setup(
                self.name(),
                "it is not registered in this cluster; run `quorate transactions init`",
            ),
            Some(Reason::WrongResource) => Error::setup(
                self.name(),
                "the name is registered for another database; check the URL, or use another name",
            ),
            _ => Error::Cluster(error),
        }
    }
}

/// An operator's decision about a prepared branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settlement {
    /// Commit it.
    Commit,
    /// Roll it back.
    Rollback,
}

/// A database that was checked and can take part in transactions. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Resource {
    database: Database,
    id: Uuid,
}

impl Resource {
    /// Its database, for a [`Resolver`](crate::Resolver).
    #[must_use]
    pub const fn database(&self) -> &Database {
        &self.database
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.database.name()
    }

    /// The id that its database stores.
    #[must_use]
    pub const fn id(&self) -> Uuid {
        self.id
    }

    /// Its name and id, for calls to the cluster.
    #[must_use]
    pub fn to_proto(&self) -> pb::Resource {
        pb::Resource { name: self.name().to_owned(), resource_id: self.id.to_string() }
    }

    /// Lists its prepared branches. Those of other resources and programs are left out.
    ///
    /// # Errors
    /// If the database cannot be asked, or is no longer this resource.
    pub async fn scan(&self) -> Result<Vec<BranchId>, Error> {
        let mut connection = self.database.connect(STATEMENT_TIMEOUT).await?;
        let branches = self.scan_on(&mut *connection, STATEMENT_TIMEOUT).await?;
        connection.release();
        Ok(branches)
    }

    /// Commits or rolls back a prepared branch whose state the cluster does not know, as after a restore.
    /// Settle all branches of a transaction in the same way.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the transaction is undecided, or decided otherwise; [`Error::Database`] if
    /// the branch is not prepared, or is still prepared afterwards.
    pub async fn settle(
        &self,
        client: &Client,
        branch: &BranchId,
        settlement: Settlement,
    ) -> Result<(), Error> {
        let xid = self.xid(branch)?;
        let verdicts = self.verdicts(client, vec![branch.clone()]).await;
        let verdict = verdicts.map_err(|error| self.database.explain(error))?.verdicts().next();
        let refuse = |why: &str| Error::Invalid(format!("transaction {} {why}", xid.transaction));
        let operation = match (verdict, settlement) {
            (Some(Verdict::Unknown | Verdict::Commit), Settlement::Commit) => Operation::Commit,
            (Some(Verdict::Unknown | Verdict::Rollback), Settlement::Rollback) => {
                Operation::Rollback
            }
            (Some(Verdict::Commit), _) => return Err(refuse("is committed; run a resolver")),
            (Some(Verdict::Rollback), _) => return Err(refuse("must roll back; run a resolver")),
            _ => return Err(refuse("is undecided; wait, or run `quorate transactions abort`")),
        };
        let mut connection = self.database.connect(STATEMENT_TIMEOUT).await?;
        let settled = within(STATEMENT_TIMEOUT, connection.execute(operation, &xid)).await;
        settled.map_err(|error| Error::database(self.name(), error))?;
        let prepared = self.scan_on(&mut *connection, STATEMENT_TIMEOUT).await?;
        connection.release();
        if prepared.contains(branch) {
            let error =
                DatabaseError::Refused("the branch is still prepared; try again".to_owned());
            return Err(Error::database(self.name(), error));
        }
        Ok(())
    }

    pub(crate) fn xid(&self, branch: &BranchId) -> Result<Xid, Error> {
        let transaction = branch.transaction_id.parse::<TransactionId>();
        let transaction = transaction.map_err(|error| Error::Invalid(error.to_string()))?;
        Ok(Xid { transaction, resource: self.id, number: branch.number })
    }

    /// Checks the server before each scan: it can become a replica without closing its connections.
    pub(crate) async fn scan_on(
        &self,
        connection: &mut dyn Connection,
        limit: Duration,
    ) -> Result<Vec<BranchId>, Error> {
        if self.database.identify(connection, limit).await?.id != self.id {
            return Err(Error::setup(
                self.name(),
                "the database has another id now; check its URL",
            ));
        }
        let prepared = within(limit, connection.scan()).await;
        let prepared = prepared.map_err(|error| Error::database(self.name(), error))?;
        Ok(prepared.iter().filter(|xid| xid.resource == self.id).map(Xid::branch_id).collect())
    }

    /// Asks for the verdicts of no branches, which the cluster refuses unless name and id are registered.
    pub(crate) async fn check_registration(&self, client: &Client) -> Result<(), Error> {
        let checked = self.verdicts(client, Vec::new()).await;
        checked.map(drop).map_err(|error| self.database.explain(error))
    }

    async fn verdicts(
        &self,
        client: &Client,
        branches: Vec<BranchId>,
    ) -> Result<pb::ResolveResponse, quorate_client::Error> {
        let request = ResolveRequest { resource: Some(self.to_proto()), branches };
        client.transactions().resolve(request).await
    }
}
