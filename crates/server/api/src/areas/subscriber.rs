//! Streams that follow a changing set of services with their traffic policies, as in xDS.
//!
//! A front end reads each service once for all its streams, with a [`ServiceReader`]. The front end
//! may send what it has read only on a stream whose [`Subscriber`] has that service. Each stream is
//! authorized, limited and ended like one watch of each of its services.

use std::sync::{Arc, Mutex};

use crate::{
    auth::guard::{CallGuard, required_accesses},
    call::Call,
    documents::traffic::{self, Policy},
    node::{Api, invalid, revision},
};
use quorate_config::Format;
use quorate_net::{Permit, Tenant};
use quorate_proto::{
    command::v1::Refusal,
    config::v1::{Document, GetRequest},
    discovery::v1::{Instance, ResolveRequest, WatchRequest},
};
use quorate_replica::{
    streaming::{Changes, Guard as _, Queue, Updates, updates},
    to_refusal,
};
use quorate_state_machine::{
    Keyspace, Require, RequiredAccess, Requirement, Requires, View, catch_refusal,
};
use quorate_store::StoreError;
use quorate_types::{KeyRange, Revision, lock};

/// The longest name of a service, in bytes.
const SERVICE_BYTES_MAX: usize = 256;
/// The maximum number of instances that are read of one service.
const INSTANCES_MAX: usize = 10_000;

/// The caller of a stream, and the services that it may receive.
#[derive(Debug)]
pub struct Subscriber {
    api: Arc<Api>,
    call: Call,
    wanted: Grants,
    guard: Arc<CallGuard>,
    /// For each service but the first, the permit of a stream.
    permits: Vec<Arc<Permit>>,
}

/// What a stream requires at the moment.
#[derive(Clone, Debug, Default)]
struct Grants(Arc<Mutex<Vec<RequiredAccess<'static>>>>);

impl Requires for Grants {
    fn requires<'a>(&'a self, require: Require<'_, 'a>) {
        for wanted in lock(&self.0).iter() {
            require(Requirement::Grant(wanted.clone()));
        }
    }
}

impl Api {
    /// Opens a stream of the responses that `produce` queues. It ends like a [watch](Api::watch).
    pub fn subscriber<R, F>(
        self: &Arc<Self>,
        mut call: Call,
        produce: impl FnOnce(Subscriber, Queue<R>) -> F + Send + 'static,
    ) -> Updates<R>
    where
        R: Send + 'static,
        F: Future<Output = Result<(), Refusal>> + Send + 'static,
    {
        let wanted = Grants::default();
        let guard = Arc::new(self.guard(&call, call.rights.clone(), wanted.clone()));
        call.guard = Some(Arc::clone(&guard));
        let scope = self.scope(call.clone());
        let subscriber =
            Subscriber { api: Arc::clone(self), call, wanted, guard, permits: Vec::new() };
        updates(scope, move |queue| produce(subscriber, queue))
    }
}

impl Subscriber {
    /// Sets the stream's services. The caller needs `read` on each, and on its policy even if there is
    /// none: otherwise publishing a policy would lock clients out. Returns a revision that includes
    /// every change that was acknowledged before.
    ///
    /// # Errors
    /// For an invalid name, too many streams, a denial, or without a quorum. The stream must end.
    pub async fn set_services(&mut self, services: &[String]) -> Result<u64, Refusal> {
        let Self { api, call, .. } = &*self;
        let mut wanted = Vec::new();
        for service in services {
            if !(1..=SERVICE_BYTES_MAX).contains(&service.len()) || service.contains('\0') {
                return Err(invalid(format!(
                    "{service:?} is no name of a service: it must have 1 to {SERVICE_BYTES_MAX} \
                     bytes, and no zero byte"
                )));
            }
            let name = traffic::document_of(service);
            wanted.extend(required_accesses(&WatchRequest { service: service.clone() }));
            wanted.extend(required_accesses(&GetRequest { name, ..GetRequest::default() }));
        }
        api.barrier(call.deadline).await?;
        let current =
            api.node.read(call.deadline, |view| revision(view, Keyspace::Instances)).await?;
        *lock(&self.wanted.0) = wanted;
        // The guard would skip its check for rights that it has allowed before.
        *lock(&self.guard.allowed) = None;
        self.guard.check_intact().await?;
        self.hold_permits(services.len().saturating_sub(1))?;
        Ok(current.value())
    }

    fn hold_permits(&mut self, count: usize) -> Result<(), Refusal> {
        self.permits.truncate(count);
        while self.permits.len() < count {
            self.permits.push(self.call.another_permit()?);
        }
        Ok(())
    }

    /// A reader of one of the stream's services. The reader outlives the stream, and checks no
    /// permissions.
    #[must_use]
    pub fn reader(&self, service: &str) -> ServiceReader {
        let api = Arc::clone(&self.api);
        let service = service.to_owned();
        ServiceReader { api, service, tenant: Tenant::UNLIMITED, policy: CachedPolicy::default() }
    }
}

/// A service at one revision.
#[derive(Debug)]
pub struct ServiceState {
    /// The state has all changes up to this revision.
    pub revision: u64,
    /// The first 10,000 instances by id, without metadata and probes.
    pub instances: Vec<Instance>,
    /// Whether there may be further instances.
    pub has_more: bool,
    /// The service's traffic policy.
    pub policy: Arc<Policy>,
}

/// A parsed policy, which is reused until its document changes.
#[derive(Clone, Debug, Default)]
struct CachedPolicy {
    /// The revision of the document; 0 without one.
    revision: u64,
    policy: Arc<Policy>,
}

/// Reads a service from this node's state, and waits for its changes.
#[derive(Debug)]
pub struct ServiceReader {
    api: Arc<Api>,
    service: String,
    tenant: Tenant,
    policy: CachedPolicy,
}

impl ServiceReader {
    /// Reads the service, on a blocking thread. Revisions never decrease.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub async fn read(&mut self) -> Result<ServiceState, Refusal> {
        self.tenant = self.api.tenants.of_name(&self.service);
        let service = self.service.clone();
        let known = self.policy.clone();
        let work =
            move |view: &View| read(view, service.clone(), known.clone()).map_err(to_refusal);
        let (policy_revision, state) = self.api.scan(self.tenant, None, work).await?;
        self.policy = CachedPolicy { revision: policy_revision, policy: Arc::clone(&state.policy) };
        Ok(state)
    }

    /// Whose share the work for the service uses, as of the last read.
    #[must_use]
    pub const fn tenant(&self) -> Tenant {
        self.tenant
    }

    /// Waits until the service or its policy may have changed after a revision.
    pub async fn changed(&self, after: u64) {
        let cursor = |keyspace, range| {
            Changes::new(self.api.node.clone(), keyspace, range).caught_up(Revision::new(after))
        };
        let prefix = format!("{}\0", self.service);
        let document = traffic::document_of(&self.service);
        let mut instances = cursor(Keyspace::Instances, KeyRange::prefix(prefix.as_bytes()));
        let mut policy = cursor(Keyspace::Configs, KeyRange::single(document.as_bytes()));
        // An error, such as compacted history, is a reason to read again too.
        tokio::select! {
            _ = instances.next() => {}
            _ = policy.next() => {}
        }
    }
}

/// Returns the revision of the policy too.
fn read(
    view: &View,
    service: String,
    known: CachedPolicy,
) -> Result<(u64, ServiceState), StoreError> {
    let document =
        catch_refusal(view.document(&traffic::document_of(&service), 0))?.unwrap_or_default();
    let policy =
        if document.revision == known.revision { known.policy } else { policy_in(&document) };
    let mut state = ServiceState { revision: 0, instances: Vec::new(), has_more: true, policy };
    let mut request = ResolveRequest { service, ..ResolveRequest::default() };
    while state.has_more && state.instances.len() < INSTANCES_MAX {
        request.page_size = (INSTANCES_MAX - state.instances.len()) as u32;
        let page = view.resolve(&request)?;
        let slim =
            |instance: Instance| Instance { metadata: Default::default(), probe: None, ..instance };
        state.instances.extend(page.instances.into_iter().map(slim));
        state.revision = page.revision;
        state.has_more = !page.next_page_token.is_empty();
        request.page_token = page.next_page_token;
    }
    Ok((document.revision, state))
}

fn policy_in(document: &Document) -> Arc<Policy> {
    if document.version == 0 {
        return Arc::default();
    }
    let value =
        Format::try_from(document.format()).and_then(|format| format.parse(&document.content));
    // Only a node that did not support policies can have accepted an invalid one.
    Arc::new(value.and_then(|value| traffic::parse(&value)).unwrap_or_else(|fault| {
        tracing::error!(document = document.name, path = fault.path, "ignoring an invalid policy");
        Policy::default()
    }))
}
