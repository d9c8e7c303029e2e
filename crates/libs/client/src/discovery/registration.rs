//! A service instance that stays registered: it is renewed, registered again if it was lost, and
//! deregistered when its handle is dropped.
//!
//! A registration protects nothing, so unlike a lock it does not end if renewals are not confirmed
//! for a while: the handle continues until it gets a response.

use std::{
    fmt,
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use tokio::{
    sync::{Mutex, watch},
    time::timeout,
};
use tonic::Code;

use crate::{
    Client, Discovery, Error, Reason,
    call::Limit,
    client::request_ids::to_proto,
    lease::{
        Lease, LostReason,
        renewal::{Clock, KeptAlive, Renewable, awaited, new_rng},
    },
};
use quorate_proto::discovery::v1::{
    DeregisterRequest, DeregisterResponse, Health, InstanceState, Probe, RegisterRequest,
    RegisterResponse, RenewRequest, SetInstanceHealthRequest, SetInstanceStateRequest,
    WatchRequest, instance_event::Kind,
};
use quorate_proto::session::v1::KeepAliveRequest;
use quorate_types::{Duration, Revision, SessionId};

/// The default TTL.
const TTL_DEFAULT: Duration = Duration::from_secs(10);

/// How long a registration waits for its probe by default.
const READY_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

impl Discovery {
    /// Creates a request for a registration that lasts until its handle is dropped. Await it to
    /// register, or set more options before. `address` is `host:port`, at most 512 bytes.
    pub fn register(
        &self,
        service: impl Into<String>,
        address: impl Into<String>,
    ) -> RegistrationRequest {
        RegistrationRequest::new(self.clone(), service.into(), address.into())
    }

    /// Registers an instance like [`Discovery::register_instance`], and keeps it registered until its
    /// handle is dropped. Without a TTL or a session, the TTL is 10 s. Must be called within a
    /// tokio runtime.
    ///
    /// If dropped, the request is [withdrawn](crate#dropping-a-future).
    ///
    /// # Errors
    /// As [`Discovery::register_instance`].
    pub async fn register_guard(&self, request: RegisterRequest) -> Result<Registration, Error> {
        Registration::register(self.client.clone(), request).await
    }
}

/// A request for a registration, from [`Discovery::register`]; await it to register.
#[derive(Clone, Debug)]
#[must_use = "nothing is asked for before it is awaited"]
pub struct RegistrationRequest {
    discovery: Discovery,
    ttl: Option<Duration>,
    critical_limit: Option<Duration>,
    ready_timeout: Duration,
    weight: Option<u32>,
    request: RegisterRequest,
}

impl RegistrationRequest {
    pub(crate) fn new(discovery: Discovery, service: String, address: String) -> Self {
        let request = RegisterRequest { service, address, ..Default::default() };
        Self {
            discovery,
            ttl: None,
            critical_limit: None,
            ready_timeout: READY_TIMEOUT_DEFAULT,
            weight: None,
            request,
        }
    }

    /// The instance's id, at most 256 bytes. Default: chosen by the cluster.
    pub fn instance_id(mut self, instance_id: impl Into<String>) -> Self {
        self.request.instance_id = instance_id.into();
        self
    }

    /// The instance expires this long after its last renewal; 1 s to 24 h, default 10 s. Cannot be
    /// combined with [`RegistrationRequest::session`].
    pub const fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Binds the instance to this session: it is removed permanently when the session ends.
    pub const fn session(mut self, session: SessionId) -> Self {
        self.request.session_id = session.value();
        self
    }

    /// The zone of the instance.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.request.zone = zone.into();
        self
    }

    /// The instance's weight in load balancing; 1 to 65,535, default 1.
    pub const fn weight(mut self, weight: u32) -> Self {
        self.weight = Some(weight);
        self
    }

    /// Adds metadata; can be called for each key. At most 64 entries and 16 KiB in total.
    pub fn metadata(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.request.metadata.insert(key.into(), value.into());
        self
    }

    /// The version of the instance, at most 256 bytes.
    pub fn version(mut self, version: impl Into<String>) -> Self {
        self.request.version = version.into();
        self
    }

    /// Asks the nodes to probe the instance, for example with `Probe::http("/readyz")`. The
    /// request then waits until the probe passes, so start your server before.
    pub fn probe(mut self, probe: Probe) -> Self {
        self.request.probe = Some(probe);
        self
    }

    /// How long the request waits until its probe passes and the instance gets calls; default 30 s.
    /// Zero does not wait, and `Duration::MAX` is no limit. A request with an initial
    /// [`health`](Self::health) never waits. Waiting needs the permission to read the service.
    pub const fn ready_timeout(mut self, limit: Duration) -> Self {
        self.ready_timeout = limit;
        self
    }

    /// Removes the instance after it has been critical for this long; 1 s to 30 days, default never.
    /// A live handle registers it again at its next renewal, and the time starts again. With a
    /// probe, it is then critical until the probe passes.
    pub const fn deregister_critical_after(mut self, limit: Duration) -> Self {
        self.critical_limit = Some(limit);
        self
    }

    /// The initial health: passing, warning or critical. Default: critical with a probe, otherwise
    /// passing.
    pub fn health(mut self, health: Health) -> Self {
        self.request.set_health(health);
        self
    }

    /// The initial state. Default: serving. An operator's maintenance of the id takes precedence.
    pub fn state(mut self, state: InstanceState) -> Self {
        self.request.set_state(state);
        self
    }

    /// Registers the instance; the same as awaiting the request.
    ///
    /// If dropped, the request is [withdrawn](crate#dropping-a-future).
    ///
    /// # Errors
    /// As [`Discovery::register_guard`]. UNAVAILABLE with the probe's last result if that has not
    /// passed in time; the instance is then deregistered.
    pub async fn register(self) -> Result<Registration, Error> {
        let ttl = self.ttl.map(|ttl| to_proto(ttl, "ttl")).transpose()?;
        let limit = self.critical_limit.map(|limit| to_proto(limit, "deregister_critical_after"));
        let deregister_critical_after = limit.transpose()?;
        // The API would register an instance that never expires.
        if self.ttl == Some(Duration::ZERO) {
            return Err(Error::invalid("the TTL must be at least 1 s"));
        }
        if self.critical_limit == Some(Duration::ZERO) {
            return Err(Error::invalid("`deregister_critical_after` must be at least 1 s"));
        }
        if self.weight == Some(0) {
            return Err(Error::invalid(
                "the weight must be at least 1; drain the instance instead",
            ));
        }
        let weight = self.weight.unwrap_or_default();
        let request = RegisterRequest { ttl, weight, deregister_critical_after, ..self.request };
        let waits = request.probe.is_some() && request.health() == Health::Unspecified;
        let registration = self.discovery.register_guard(request).await?;
        if waits && !self.ready_timeout.is_zero() {
            registration.ready(self.ready_timeout).await?;
        }
        Ok(registration)
    }
}

awaited!(RegistrationRequest, register -> Registration);

/// The known state of a registration.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum RegistrationState {
    /// The instance is registered.
    Registered {
        /// How often the instance was lost and registered again.
        again: u64,
    },
    /// A renewal failed; the instance may or may not be registered.
    Unconfirmed(Error),
    /// The instance was lost, and registering it again failed; or another registration has its id
    /// (`INSTANCE_REPLACED`).
    Missing(Error),
}

/// An instance that stays registered, from [`Discovery::register`] or [`Discovery::register_guard`].
///
/// A background task renews it after each third of its TTL, and registers it again with the same
/// id if it was lost: expired while no node was reachable, or deregistered by another client. An
/// instance that is bound to a session ends with it; see [`Registration::lost`].
///
/// The handle acts only on its own registration. If another process registers the same id, the state
/// is [`RegistrationState::Missing`], and all calls fail with FAILED_PRECONDITION. The handle
/// registers its instance again once the id is free.
///
/// Dropping the handle deregisters the instance without waiting: the background task tries for the
/// client's reconnect timeout. If the runtime has ended by then, or no node is
/// reachable, the instance expires after its TTL. To wait for it, use
/// [`Registration::deregister`].
#[must_use = "the instance is deregistered when its handle is dropped"]
pub struct Registration {
    response: RegisterResponse,
    service: String,
    is_probed: bool,
    state_watch: watch::Receiver<RegistrationState>,
    shared: Arc<RegistrationShared>,
    kept: KeptAlive<Registered>,
}

/// The shared state of the handle and its task.
struct RegistrationShared {
    client: Client,
    /// The current registration. Locked during every change, so that registering it again and
    /// changing its state cannot overtake each other.
    request: Mutex<RegisterRequest>,
}

impl Registration {
    /// Registers an instance and keeps it alive.
    pub(crate) async fn register(
        client: Client,
        mut request: RegisterRequest,
    ) -> Result<Self, Error> {
        if request.session_id == 0 && request.ttl.is_none() {
            request.ttl = Some(to_proto(TTL_DEFAULT, "ttl")?);
        }
        let clock = Clock::start();
        let sent = clock.now();
        let limit = Limit::Within(client.timeout);
        let response = client.change_or_withdraw(limit, request.clone()).await?;
        request.registration_id = response.registration_id;
        // Each new registration is a separate request.
        request.request_id.clear();
        request.instance_id.clone_from(&response.instance_id);
        let ttl = response.ttl.and_then(|ttl| Duration::try_from(ttl).ok());
        let lease = if request.session_id == 0 {
            Lease::confirmed_since(new_rng(), sent, ttl)
        } else {
            // The session counts from its own last renewal, so the first renewal is due now.
            Lease::unconfirmed(new_rng(), sent, ttl.unwrap_or(TTL_DEFAULT), sent)
        };
        let service = request.service.clone();
        let is_probed = request.probe.is_some();
        let in_session = request.session_id != 0;
        let shared = Arc::new(RegistrationShared { client, request: Mutex::new(request) });
        let (publish, state_watch) = watch::channel(RegistrationState::Registered { again: 0 });
        let registered = Registered {
            service: service.clone(),
            instance_id: response.instance_id.clone(),
            registration_id: response.registration_id,
            in_session,
            shared: Arc::clone(&shared),
            state_watch: publish,
            again: AtomicU64::new(0),
        };
        let kept = KeptAlive::start(registered, lease.persistent(), clock);
        Ok(Self { response, service, is_probed, state_watch, shared, kept })
    }

    /// The name of the service.
    #[must_use]
    pub fn service(&self) -> &str {
        &self.service
    }

    /// The instance's id.
    #[must_use]
    pub fn instance_id(&self) -> &str {
        &self.response.instance_id
    }

    /// The cluster's response to the first registration, with its session and revision.
    #[must_use]
    pub const fn response(&self) -> &RegisterResponse {
        &self.response
    }

    /// Whether the nodes probe the instance, so that it cannot report its health.
    #[must_use]
    pub const fn is_probed(&self) -> bool {
        self.is_probed
    }

    /// Waits until the instance is not critical, so that it gets calls unless it is draining or in
    /// maintenance. `Duration::MAX` is no limit. Cancel-safe.
    ///
    /// # Errors
    /// UNAVAILABLE with the reason of its health after `limit`; the errors of [`Discovery::watch`].
    pub async fn ready(&self, limit: Duration) -> Result<(), Error> {
        let request = WatchRequest { service: self.service.clone() };
        let mut watch = self.shared.client.discovery().watch(request);
        let mut detail = String::new();
        let passed = async {
            while let Some(changes) = watch.next().await? {
                let present =
                    changes.events.into_iter().filter(|event| event.kind() != Kind::Removed);
                let mut instances = present.filter_map(|event| event.instance);
                if let Some(own) = instances.rfind(|seen| seen.instance_id == self.instance_id()) {
                    if matches!(own.checked_health(), Health::Passing | Health::Warning) {
                        return Ok(());
                    }
                    detail = own.health_detail;
                }
            }
            Err(Error::unresolved("the registry watch ended".to_owned()))
        };
        timeout(limit, passed).await.unwrap_or_else(|_| {
            Err(Error::unresolved(format!(
                "instance {:?} of {:?} is still critical after {limit:?} ({detail}); start its server \
                 before it registers, or set another ready_timeout",
                self.instance_id(),
                self.service
            )))
        })
    }

    /// Whether the instance is registered now, according to the last confirmation.
    #[must_use]
    pub fn is_confirmed(&self) -> bool {
        self.kept.claim().is_valid()
            && !matches!(*self.state_watch.borrow(), RegistrationState::Missing(_))
    }

    /// The state after the last renewal.
    #[must_use]
    pub fn state(&self) -> RegistrationState {
        match self.kept.claim().loss() {
            Some(LostReason::Stopped(error)) => RegistrationState::Missing(error),
            _ => self.state_watch.borrow().clone(),
        }
    }

    /// Waits for the next change of the state and returns it; pending forever once the instance is
    /// [lost](Registration::lost). Cancel-safe: if there were several changes in the meantime,
    /// returns the last one.
    pub async fn changed(&mut self) -> RegistrationState {
        if self.state_watch.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
        self.state_watch.borrow_and_update().clone()
    }

    /// Resolves with the reason when the instance is permanently gone: its session has ended, the
    /// cluster refuses to register it, or the handle was dropped.
    ///
    /// Cancel-safe. The future borrows nothing.
    #[must_use = "futures do nothing unless polled"]
    pub fn lost(&self) -> impl Future<Output = LostReason> + Send + use<> {
        self.kept.claim().lost()
    }

    /// Marks the instance as draining, so that it gets no new calls, and returns the revision of
    /// the change. It stays draining if it is registered again.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect; repeating it is
    /// harmless.
    ///
    /// # Errors
    /// NOT_FOUND if the instance is currently not registered; it will be draining when it is
    /// registered again. DEADLINE_EXCEEDED with an unknown outcome; UNAVAILABLE if nothing was
    /// proposed.
    pub async fn drain(&self) -> Result<Revision, Error> {
        self.set_state(InstanceState::Draining).await
    }

    /// Like [`Registration::drain`], but the instance gets no calls even if no other one is left.
    ///
    /// # Errors
    /// As [`Registration::drain`].
    pub async fn maintenance(&self) -> Result<Revision, Error> {
        self.set_state(InstanceState::Maintenance).await
    }

    /// Ends draining or its own maintenance. An operator's maintenance continues, whatever the
    /// handle sets. Not cancel-safe either.
    ///
    /// # Errors
    /// As [`Registration::drain`].
    pub async fn resume(&self) -> Result<Revision, Error> {
        self.set_state(InstanceState::Serving).await
    }

    /// Reports that the instance is passing, warning or critical, with a reason of at most 256
    /// bytes. It keeps this health if it is registered again. Each call is a write, so report only
    /// changes. Not cancel-safe; repeating it is harmless.
    ///
    /// # Errors
    /// As [`Discovery::set_instance_health`].
    pub async fn set_health(
        &self,
        health: Health,
        detail: impl Into<String>,
    ) -> Result<Revision, Error> {
        let mut registered = self.shared.request.lock().await;
        let request = SetInstanceHealthRequest {
            service: self.service.clone(),
            instance_id: self.response.instance_id.clone(),
            registration_id: self.response.registration_id,
            health: health.into(),
            detail: detail.into(),
            ..Default::default()
        };
        let response = self.shared.client.discovery().set_instance_health(request).await;
        if !response.as_ref().is_err_and(|error| error.code() == Code::InvalidArgument) {
            registered.set_health(health);
        }
        Ok(Revision::new(response?.revision))
    }

    async fn set_state(&self, state: InstanceState) -> Result<Revision, Error> {
        let mut registered = self.shared.request.lock().await;
        registered.set_state(state);
        let request = SetInstanceStateRequest {
            service: self.service.clone(),
            instance_id: self.response.instance_id.clone(),
            registration_id: self.response.registration_id,
            state: state.into(),
            ..Default::default()
        };
        let response = self.shared.client.discovery().set_instance_state(request).await?;
        Ok(Revision::new(response.revision))
    }

    /// Deregisters the instance, waits for the response, and returns the revision of the removal.
    /// Cancel-safe: if dropped, the instance is still deregistered.
    ///
    /// # Errors
    /// NOT_FOUND if the instance was not registered; FAILED_PRECONDITION if another registration has
    /// replaced it, which stays; other errors of [`Discovery::deregister`],
    /// after which the instance expires after its TTL.
    pub async fn deregister(self) -> Result<Revision, Error> {
        self.kept.end().await.map(|response| Revision::new(response.revision))
    }
}

impl fmt::Debug for Registration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registration")
            .field("service", &self.service)
            .field("instance_id", &self.response.instance_id)
            .field("standing", &*self.state_watch.borrow())
            .finish_non_exhaustive()
    }
}

/// The instance, as kept by its task.
struct Registered {
    service: String,
    instance_id: String,
    registration_id: u64,
    /// Whether its session is the caller's.
    in_session: bool,
    shared: Arc<RegistrationShared>,
    state_watch: watch::Sender<RegistrationState>,
    /// How often the instance was registered again.
    again: AtomicU64,
}

impl Registered {
    fn publish(&self, state: RegistrationState) {
        let is_replaced = |state: &RegistrationState| match state {
            RegistrationState::Missing(error) => error.reason() == Some(Reason::InstanceReplaced),
            _ => false,
        };
        // A replacement is found again at each renewal.
        if !(is_replaced(&state) && is_replaced(&self.state_watch.borrow())) {
            self.state_watch.send_replace(state);
        }
    }

    /// Records that the instance is registered; with `again`, because it was registered again.
    fn confirm(&self, again: bool) {
        let before = self.again.fetch_add(u64::from(again), Ordering::Relaxed);
        let times = before + u64::from(again);
        self.state_watch.send_if_modified(|state| {
            let is_changed = again || !matches!(state, RegistrationState::Registered { .. });
            if is_changed {
                *state = RegistrationState::Registered { again: times };
            }
            is_changed
        });
    }
}

impl Renewable for Registered {
    type Ended = DeregisterResponse;

    async fn renew(&self, within: Duration) -> Result<Option<Duration>, Error> {
        let client = &self.shared.client;
        let service = self.service.clone();
        let instance_id = self.instance_id.clone();
        let request = RenewRequest { service, instance_id, registration_id: self.registration_id };
        let request = KeepAliveRequest { instance: Some(request), ..Default::default() };
        match client.renew(request, within).await {
            Ok(ttl) => {
                self.confirm(false);
                Ok(ttl)
            }
            Err(error) if error.code() == Code::NotFound => {
                let request = self.shared.request.lock().await;
                let discovery = client.for_guards().with_timeout(within).discovery();
                let response = discovery.register_instance(request.clone()).await;
                let response = response
                    .inspect_err(|error| self.publish(RegistrationState::Missing(error.clone())));
                let ttl = response?.ttl;
                self.confirm(true);
                Ok(ttl.and_then(|ttl| Duration::try_from(ttl).ok()))
            }
            Err(error) if error.reason() == Some(Reason::InstanceReplaced) => {
                self.publish(RegistrationState::Missing(error.clone()));
                Err(error)
            }
            Err(error) => {
                self.publish(RegistrationState::Unconfirmed(error.clone()));
                Err(error)
            }
        }
    }

    fn is_gone(error: &Error) -> bool {
        // A lost instance is registered again; these errors mean that this is refused permanently.
        matches!(error.code(), Code::NotFound | Code::InvalidArgument)
    }

    async fn end(&self, is_awaited: bool) -> Result<DeregisterResponse, Error> {
        let client = self.shared.client.for_release(is_awaited);
        let service = self.service.clone();
        let instance_id = self.instance_id.clone();
        let registration_id = self.registration_id;
        let request =
            DeregisterRequest { service, instance_id, registration_id, ..Default::default() };
        client.release(request, self.in_session).await
    }
}
