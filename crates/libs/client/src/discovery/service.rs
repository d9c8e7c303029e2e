//! Services and their instances: register, renew, resolve, watch.

use bytes::Bytes;

use crate::{
    Client, Error, Resuming,
    call::{
        Limit, RESPONSE_BYTES_MAX,
        reconcile::{Entry, Reconciling, is_compacted},
        resume::{Disposition, Opened, Resume},
        withdraw::Withdraw,
    },
};
use quorate_balance::Picked;
use quorate_proto::discovery::v1::{
    DeregisterRequest, DeregisterResponse, Instance, InstanceEvent, ListMaintenanceRequest,
    ListMaintenanceResponse, ListServicesRequest, ListServicesResponse, RegisterRequest,
    RegisterResponse, RenewRequest, RenewResponse, ResolveRequest, ResolveResponse,
    SetInstanceHealthRequest, SetInstanceHealthResponse, SetInstanceStateRequest,
    SetInstanceStateResponse, WatchRequest, WatchResponse,
    discovery_service_client::DiscoveryServiceClient, instance_event::Kind,
};

/// A watch that delivers missed changes after an interruption.
pub type InstanceWatch = Resuming<Reconciling<WatchRequest>>;

/// The services that are registered with a cluster.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), quorate_client::Error> {
/// # let cluster = quorate::testing::Cluster::start(1).await;
/// # let client = cluster.client();
/// use quorate_proto::discovery::v1::ResolveRequest;
///
/// let discovery = client.discovery();
/// let registration = discovery.register("web", "127.0.0.1:9000").zone("a").weight(2).await?;
///
/// let web = ResolveRequest { service: "web".into(), ..Default::default() };
/// let found = discovery.resolve(web).await?.instances;
/// assert_eq!(found[0].address, "127.0.0.1:9000");
///
/// registration.drain().await?; // no new calls; current ones complete
/// registration.deregister().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Discovery {
    pub(super) client: Client,
}

impl Client {
    /// Services and their instances.
    #[must_use]
    pub fn discovery(&self) -> Discovery {
        Discovery { client: self.clone() }
    }
}

impl Discovery {
    /// Registers an instance, or replaces the one with the same id.
    ///
    /// If dropped, a request without an instance id is [withdrawn](crate#dropping-a-future). Another
    /// one may or may not take effect, but never twice.
    ///
    /// # Errors
    /// INVALID_ARGUMENT for an invalid instance; DEADLINE_EXCEEDED with an unknown outcome;
    /// UNAVAILABLE if nothing was proposed.
    pub async fn register_instance(
        &self,
        request: RegisterRequest,
    ) -> Result<RegisterResponse, Error> {
        if request.instance_id.is_empty() {
            return self
                .client
                .change_or_withdraw(Limit::Within(self.client.timeout), request)
                .await;
        }
        self.client.call(request).await
    }

    /// Extends an instance by its TTL. Count the response's `ttl` from before the call.
    ///
    /// Not cancel-safe: if dropped, the renewal may or may not take effect; renewing again is
    /// harmless.
    ///
    /// # Errors
    /// NOT_FOUND if it does not exist.
    pub async fn renew(&self, request: RenewRequest) -> Result<RenewResponse, Error> {
        self.client.call(request).await
    }

    /// Removes an instance.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// NOT_FOUND if it does not exist.
    pub async fn deregister(
        &self,
        request: DeregisterRequest,
    ) -> Result<DeregisterResponse, Error> {
        self.client.call(request).await
    }

    /// Sets whether an instance accepts new calls, and changes nothing else.
    ///
    /// With `operator` or without a `registration_id`, maintenance holds for each later registration
    /// of the id, until an operator sets SERVING. That needs no instance then.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// NOT_FOUND if it does not exist; INVALID_ARGUMENT for an unspecified state.
    pub async fn set_instance_state(
        &self,
        request: SetInstanceStateRequest,
    ) -> Result<SetInstanceStateResponse, Error> {
        self.client.call(request).await
    }

    /// Reports the health of an instance that checks itself.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// NOT_FOUND if it does not exist; INVALID_ARGUMENT if it has a probe, or for a health other
    /// than passing, warning or critical.
    pub async fn set_instance_health(
        &self,
        request: SetInstanceHealthRequest,
    ) -> Result<SetInstanceHealthResponse, Error> {
        self.client.call(request).await
    }

    /// Returns a page of the instances of a service that match the filters.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// UNAVAILABLE or DEADLINE_EXCEEDED if no node responded.
    pub async fn resolve(&self, request: ResolveRequest) -> Result<ResolveResponse, Error> {
        self.client.call(request).await
    }

    /// Returns all pages of [`Discovery::resolve`] as one, with the revision of the first. Later
    /// pages may show later changes.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// As [`Discovery::resolve`].
    pub async fn resolve_all(&self, request: ResolveRequest) -> Result<ResolveResponse, Error> {
        self.client.all_pages(request).await
    }

    /// Lists the services that have instances.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// As [`Discovery::resolve`].
    pub async fn list_services(
        &self,
        request: ListServicesRequest,
    ) -> Result<ListServicesResponse, Error> {
        self.client.call(request).await
    }

    /// Returns a page of the instance ids that operators have put into maintenance, registered or not.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// As [`Discovery::resolve`].
    pub async fn list_maintenance(
        &self,
        request: ListMaintenanceRequest,
    ) -> Result<ListMaintenanceResponse, Error> {
        self.client.call(request).await
    }

    /// Streams the instances of a service: first the current ones, then each change. After an
    /// interruption, or if the reader is so slow that its history was compacted, changes that
    /// cancelled each other out are omitted.
    pub fn watch(&self, request: WatchRequest) -> InstanceWatch {
        Resuming::new(self.client.clone(), Reconciling::new(request))
    }
}

fn stub(node: Picked) -> DiscoveryServiceClient<Picked> {
    DiscoveryServiceClient::new(node).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

impl Resume for Reconciling<WatchRequest> {
    type Response = WatchResponse;

    async fn open(self, node: Picked) -> Opened<WatchResponse> {
        stub(node).watch(self.request).await
    }

    fn reopened(&mut self) {
        self.begin();
    }

    fn begins_anew(&self, error: &Error) -> bool {
        is_compacted(error)
    }

    fn advance(&mut self, response: &mut WatchResponse) -> Disposition {
        self.reconcile(&mut response.events, response.caught_up, response.revision)
    }
}

impl Entry for InstanceEvent {
    fn name(&self) -> Bytes {
        let Some(instance) = &self.instance else { return Bytes::new() };
        format!("{}\0{}", instance.service, instance.instance_id).into()
    }

    fn identity(&self) -> u64 {
        self.instance.as_ref().map_or(0, |instance| instance.revision)
    }

    fn is_gone(&self) -> bool {
        self.kind() == Kind::Removed
    }

    fn gone(mut self, revision: u64) -> Self {
        let Instance { service, instance_id, .. } = self.instance.take().unwrap_or_default();
        let instance = Some(Instance { service, instance_id, ..Default::default() });
        Self { kind: Kind::Removed.into(), instance, revision }
    }
}

impl Withdraw for RegisterRequest {
    fn subject(&self) -> Option<String> {
        let Self { service, instance_id, .. } = self;
        (!instance_id.is_empty()).then(|| format!("instance {service} {instance_id}"))
    }

    async fn withdraw(self, client: &Client) -> Result<(), Error> {
        if is_superseded(&self, client).await {
            return Ok(());
        }
        let RegisterResponse { instance_id, registration_id, .. } = client.repeat(&self).await?;
        let service = self.service;
        let request =
            DeregisterRequest { service, instance_id, registration_id, ..Default::default() };
        client.release(request, self.session_id != 0).await.map(drop)
    }
}

/// Whether repeating a registration would take its id from another instance, so that it holds nothing.
async fn is_superseded(request: &RegisterRequest, client: &Client) -> bool {
    let resolve = ResolveRequest { service: request.service.clone(), ..Default::default() };
    let mut pages = client.pages(resolve);
    while !request.instance_id.is_empty() {
        // Without a response, the registration is left to expire.
        let Ok(page) = pages.next().await else { return true };
        let Some(page) = page else { break };
        if let Some(listed) =
            page.instances.iter().find(|instance| instance.instance_id == request.instance_id)
        {
            return listed.address != request.address;
        }
    }
    false
}
