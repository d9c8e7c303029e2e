//! Service discovery: instances are registered, found by name, and removed with the session that
//! they are bound to.
//!
//! An instance with a TTL has a session of its own; one that names a session is bound to that; one
//! with neither stays until it is deregistered. An instance id has one incarnation: registering it
//! again replaces the old instance and closes the old one's own session. A call that names a
//! registration never acts on another one. Renewals only renew the session and stay out of the log.
//!
//! A row omits the state "serving" and the checked health "passing", like those written before
//! these existed. The health that clients see is derived from both when a row is read, so a probe
//! cannot override a state. A row also has the secret values of its probe's headers, which that
//! read removes.

use bytes::Bytes;
use prost::Message as _;

use crate::{
    core::{
        CHECKED, Command, End, Error, Keyspace, NO_STREAMS, Names, Policy, Precheck, Record,
        Require, RequiredAccess, Requirement, Retry, WriteBuffer,
        access::requirement::{cluster as cluster_names, require_session},
        done, duration,
        error::{grant_ended, session_not_found},
        invalid,
        limits::{ADDRESS_BYTES_MAX, check_address, check_metadata, check_size, check_text},
        rows::{keyspace, write_buffer},
    },
    discovery::{
        lost,
        maintenance::{self, CHOSEN_ID_PREFIX},
        probe,
    },
    session::{self, Kind, ending},
};
use quorate_proto::{
    auth::v1::{Access, Kind as GrantKind},
    command::v1::{Origin, Outcome, Reason, Refusal, outcome::Result as Answer},
    discovery::v1::{
        DeregisterRequest, DeregisterResponse, Health, Instance, InstanceState, Probe,
        RegisterRequest, RegisterResponse,
    },
    refusal,
};
use quorate_store::StoreError;
use quorate_types::{Duration, KeyRange, LogTime, SessionId, plant};

/// The longest name of a service, instance or zone, in bytes.
pub(super) const NAME_BYTES_MAX: usize = 256;
/// The largest weight.
const WEIGHT_MAX: u32 = 65_535;
/// The longest reason for a health, in bytes.
const DETAIL_BYTES_MAX: usize = 256;
/// The bounds of `deregister_critical_after`.
const CRITICAL_MIN: Duration = Duration::from_secs(1);
const CRITICAL_MAX: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// Whether an address has a host name that the caller may not make nodes look up. A lookup sends a query
/// from the node's network, like a probe, and xDS shows its answer.
fn is_lookup_denied(buffer: &WriteBuffer<'_>, address: &str) -> bool {
    let probes =
        RequiredAccess::new(Access::Write, GrantKind::Cluster, Names::exact(cluster_names::PROBES));
    let host = address.rsplit_once(':').unwrap_or_default().0.trim_matches(['[', ']']);
    host.parse::<core::net::IpAddr>().is_err()
        && buffer
            .rights
            .as_ref()
            .is_some_and(|rights| rights.is_restricted() && !rights.allows(&probes))
}

/// Registers an instance, or replaces the one with the same id.
impl Command for RegisterRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            precheck: Precheck::Registration(self),
            ..Policy::adding(self.service.as_bytes(), Retry::ByClient(&self.request_id), NO_STREAMS)
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::write(GrantKind::Service, &self.service));
        if self.probe.is_some() {
            require(Requirement::write(GrantKind::Cluster, cluster_names::PROBES));
        }
        require_session(self.session_id, require);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        check_text("service", &self.service, 1, NAME_BYTES_MAX)?;
        check_text("instance_id", &self.instance_id, 0, NAME_BYTES_MAX)?;
        check_text("zone", &self.zone, 0, NAME_BYTES_MAX)?;
        check_text("version", &self.version, 0, NAME_BYTES_MAX)?;
        check_address("address", &self.address)?;
        check_metadata(&self.metadata)?;
        if self.weight > WEIGHT_MAX {
            let message = format!("`weight` is {}; it must be at most {WEIGHT_MAX}", self.weight);
            return Err(invalid(message));
        }
        if self.state != 0 {
            check_state(self.state)?;
        }
        if self.health != 0 {
            check_health(self.health, "")?;
        }
        if let Some(probe) = &self.probe {
            probe::complete(probe)?;
            if !probe.address.is_empty() {
                check_text("probe.address", &probe.address, 0, ADDRESS_BYTES_MAX)?;
                check_address("probe.address", &probe.address)?;
            }
        }
        if self.registration_id != 0 && self.instance_id.is_empty() {
            return Err(invalid("`registration_id` needs the `instance_id` of that registration"));
        }
        critical_limit(self.deregister_critical_after)?;
        let ttl = own_ttl(self)?;
        if ttl.is_some() && self.session_id != 0 {
            let message =
                "`ttl` must be absent when `session_id` is given: the session's TTL counts";
            return Err(invalid(message));
        }
        Ok(())
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let (session, ttl) = bind_session(buffer, self)?;
        let id = match self.instance_id.as_str() {
            "" => choose_id(buffer, &self.service, &self.address)?,
            id => id.to_owned(),
        };
        let key = row_key(&self.service, &id);
        let before = load(buffer, &self.service, &id)?;
        if let Some(old) = &before {
            check_registration(old, self.registration_id)?;
        }
        let revision = buffer.revision_for(Keyspace::Instances, &key).value();
        let registration_id = choose_registration_id(self.registration_id, revision)?;
        let probe = self.probe.as_ref().map(|probe| probe::complete(probe).expect(CHECKED));
        let (health, health_detail) = initial_health(self, probe.as_ref(), before.as_ref());
        let in_maintenance = maintenance::holds(buffer, &self.service, &id)?;
        plant!(RegistrationEndsMaintenance => let in_maintenance = false);
        let state = if in_maintenance { InstanceState::Maintenance } else { self.state() };
        let critical_limit = critical_limit(self.deregister_critical_after).expect(CHECKED);
        let ttl = ttl.map(duration::to_wire);
        let mut instance = Instance {
            service: self.service.clone(),
            instance_id: id,
            address: self.address.clone(),
            zone: self.zone.clone(),
            weight: self.weight.max(1),
            metadata: self.metadata.clone(),
            ttl,
            session_id: session.value(),
            revision,
            registration_id,
            register_time: Some(buffer.time_of_day().to_timestamp()),
            state: stored_state(state).into(),
            health: Health::Unspecified.into(),
            checked_health: health.into(),
            health_detail,
            version: self.version.clone(),
            probe,
            deregister_critical_after: critical_limit.map(duration::to_wire),
            removal_time: None,
            lookup_denied: is_lookup_denied(buffer, &self.address),
        };
        schedule_removal(&mut instance, buffer.now);
        // The row moves to its new session before the old one ends, so that it does not end with
        // it.
        let value = instance.encode_to_vec().into();
        let revision = buffer.write_row(Keyspace::Instances, &key, value, session)?;
        lost::forget_loss(buffer, self.service.as_bytes())?;
        let session_before = SessionId::new(before.map_or(0, |row| row.session_id));
        if session_before != session {
            close_own_session(buffer, session_before)?;
        }
        done(RegisterResponse {
            instance_id: instance.instance_id,
            session_id: session.value(),
            ttl,
            revision: revision.value(),
            registration_id,
            in_maintenance,
        })
    }

    /// The registration has ended if the instance was removed or replaced.
    fn confirm(
        &self,
        buffer: &mut WriteBuffer<'_>,
        _: &Origin,
        response: &Outcome,
    ) -> Result<(), Error> {
        let Some(Answer::Register(registered)) = &response.result else { return Ok(()) };
        let service = &self.service;
        let id = &registered.instance_id;
        let session = SessionId::new(registered.session_id);
        let kind = session::load(buffer, session)?.map(|row| row.kind());
        let exists = load(buffer, service, id)?.is_some_and(|stored| {
            stored.registration_id == registered.registration_id
                && stored.session_id == registered.session_id
        });
        if !exists || !session.is_zero() && kind.is_none() {
            let what = format!("registered instance \"{id}\" of service \"{service}\"");
            let refused = grant_ended(&what).with("service", service).with("instance_id", id);
            return Err(refused.with("session_id", registered.session_id).into());
        }
        if kind == Some(Kind::Instance) {
            session::restart(buffer, session)?;
        }
        Ok(())
    }
}

/// The session that a new registration is bound to, and its TTL. A request with a TTL starts a
/// session of its own. The session is zero if the instance stays until it is deregistered.
fn bind_session(
    buffer: &mut WriteBuffer<'_>,
    request: &RegisterRequest,
) -> Result<(SessionId, Option<Duration>), Error> {
    if let Some(ttl) = own_ttl(request).expect(CHECKED) {
        let own = session::start(buffer, Kind::Instance, ttl, &request.service);
        return Ok((own, Some(ttl)));
    }
    let given = SessionId::new(request.session_id);
    if given.is_zero() {
        return Ok((given, None));
    }
    let row = session::load_own(buffer, given)?.ok_or_else(|| session_not_found(given))?;
    Ok((given, Some(row.ttl())))
}

/// A new registration takes its revision as its id. One that is resumed keeps the `requested` id.
fn choose_registration_id(requested: u64, revision: u64) -> Result<u64, Refusal> {
    if requested >= revision {
        let message = format!("there never was a registration {requested}: omit `registration_id`");
        return Err(invalid(message));
    }
    Ok(if requested == 0 { revision } else { requested })
}

/// The checked health of a new registration, with its reason. `probe` is complete.
fn initial_health(
    request: &RegisterRequest,
    probe: Option<&Probe>,
    before: Option<&Instance>,
) -> (Health, String) {
    // Secrets are not compared, so that the health reveals nothing about them.
    let shown = |probe: Option<&Probe>| probe.cloned().map(probe::without_secrets);
    // An instance that was removed for its health must not get calls each time it returns.
    let may_return_critical = request.registration_id != 0
        && critical_limit(request.deregister_critical_after).expect(CHECKED).is_some();
    match before {
        _ if probe.is_none() => (stored_health(request.health()), String::new()),
        Some(old)
            if old.address == request.address && shown(old.probe.as_ref()) == shown(probe) =>
        {
            (old.checked_health(), old.health_detail.clone())
        }
        _ if request.health == 0 || may_return_critical => (Health::Critical, String::new()),
        _ => (stored_health(request.health()), String::new()),
    }
}

/// An instance as its row stores it.
pub(super) fn load(
    buffer: &WriteBuffer<'_>,
    service: &str,
    id: &str,
) -> Result<Option<Instance>, StoreError> {
    let row = buffer.row(Keyspace::Instances, &row_key(service, id))?;
    row.map(|row| write_buffer::decode(row.value)).transpose()
}

/// The instance that a call acts on.
pub(super) fn find(
    buffer: &WriteBuffer<'_>,
    service: &str,
    id: &str,
    registration: u64,
) -> Result<Instance, Error> {
    let instance = load(buffer, service, id)?.ok_or_else(|| not_found(service, id))?;
    check_registration(&instance, registration)?;
    Ok(instance)
}

/// Checks that an instance is the registration that a call names; 0 names any.
///
/// # Errors
/// The refusal of the call.
pub fn check_registration(instance: &Instance, registration_id: u64) -> Result<(), Refusal> {
    plant!(FormerRegistrationActs => return Ok(()));
    if [0, instance.registration_id].contains(&registration_id) {
        return Ok(());
    }
    let Instance { service, instance_id: id, address, .. } = instance;
    let message = format!(
        "instance \"{id}\" of service \"{service}\" was replaced by a registration of {address}: \
         stop this one, or give it another instance id"
    );
    Err(refusal(Reason::InstanceReplaced, message).with("service", service).with("instance_id", id))
}

/// Writes a changed instance with a new revision.
pub(super) fn update(
    buffer: &mut WriteBuffer<'_>,
    instance: &mut Instance,
) -> Result<(), StoreError> {
    let key = row_key(&instance.service, &instance.instance_id);
    instance.revision = buffer.revision_for(Keyspace::Instances, &key).value();
    schedule_removal(instance, buffer.now);
    let session = SessionId::new(instance.session_id);
    buffer.write_row(Keyspace::Instances, &key, instance.encode_to_vec().into(), session)?;
    Ok(())
}

/// Starts, keeps or clears the time at which a critical instance may be removed.
fn schedule_removal(instance: &mut Instance, now: LogTime) {
    let is_counted = instance.checked_health() == Health::Critical
        && instance.state() != InstanceState::Maintenance;
    plant!(RemovalTimeOutlastsRecovery if instance.removal_time.is_some() => return);
    let limit = critical_limit(instance.deregister_critical_after).expect(CHECKED);
    if !is_counted || limit.is_none() {
        instance.removal_time = None;
    } else if instance.removal_time.is_none() {
        instance.removal_time = limit.map(|limit| now.after(limit).to_timestamp());
    }
}

/// Removes an instance, and closes its own session.
pub(super) fn remove(buffer: &mut WriteBuffer<'_>, instance: &Instance) -> Result<(), StoreError> {
    buffer.delete_row(Keyspace::Instances, &row_key(&instance.service, &instance.instance_id))?;
    close_own_session(buffer, SessionId::new(instance.session_id))
}

/// Removes an instance, or the record that a service has lost its last one.
impl Command for DeregisterRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            precheck: Precheck::Instance { service: &self.service },
            ..Policy::freeing(
                self.instance_id.as_bytes(),
                Retry::ByClient(&self.request_id),
                NO_STREAMS,
            )
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::write(GrantKind::Service, &self.service));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        check_text("service", &self.service, 1, NAME_BYTES_MAX)?;
        if !self.forget_service {
            return check_text("instance_id", &self.instance_id, 1, NAME_BYTES_MAX);
        }
        if !self.instance_id.is_empty() || self.registration_id != 0 {
            return Err(invalid(
                "`forget_service` takes no `instance_id` and no `registration_id`",
            ));
        }
        Ok(())
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let service = &self.service;
        let id = &self.instance_id;
        if self.forget_service {
            lost::forget_loss(buffer, service.as_bytes())?;
        } else {
            let instance = find(buffer, service, id, self.registration_id)?;
            remove(buffer, &instance)?;
        }
        done(DeregisterResponse { revision: buffer.head.revision.value() })
    }
}

pub(super) fn check_state(state: i32) -> Result<(), Refusal> {
    match InstanceState::try_from(state) {
        Ok(InstanceState::Unspecified) | Err(_) => Err(invalid(format!(
            "`state` is {state}; it must be 1 (INSTANCE_STATE_SERVING), 2 (INSTANCE_STATE_DRAINING) \
             or 3 (INSTANCE_STATE_MAINTENANCE)"
        ))),
        Ok(_) => Ok(()),
    }
}

/// Checks the result of a check.
pub(super) fn check_health(health: i32, detail: &str) -> Result<(), Refusal> {
    match Health::try_from(health) {
        Ok(Health::Passing | Health::Warning | Health::Critical) => {
            check_size("`detail`", detail.len(), DETAIL_BYTES_MAX)
        }
        _ => Err(invalid(format!(
            "`health` is {health}; it must be 1 (HEALTH_PASSING), 2 (HEALTH_WARNING) or 3 \
             (HEALTH_CRITICAL)"
        ))),
    }
}

/// The TTL of the instance's own session; `None` if it is absent or 0.
fn own_ttl(request: &RegisterRequest) -> Result<Option<Duration>, Refusal> {
    match &request.ttl {
        None | Some(prost_types::Duration { seconds: 0, nanos: 0 }) => Ok(None),
        ttl => duration::read_ttl(ttl.as_ref()).map(Some),
    }
}

/// How long an instance may stay critical; `None` if it is absent or 0.
fn critical_limit(given: Option<prost_types::Duration>) -> Result<Option<Duration>, Refusal> {
    let field = "deregister_critical_after";
    match duration::read(&given.unwrap_or_default(), field)? {
        limit if limit.is_zero() => Ok(None),
        limit if (CRITICAL_MIN..=CRITICAL_MAX).contains(&limit) => Ok(Some(limit)),
        limit => Err(invalid(format!("`{field}` is {limit:?}; it must be from 1 s to 30 days"))),
    }
}

/// The key of an instance in its keyspace.
pub(crate) fn row_key(service: &str, id: &str) -> Vec<u8> {
    [service.as_bytes(), b"\0", id.as_bytes()].concat()
}

/// The id of this address that is in maintenance, or else one that no instance of the service has.
/// A new id is derived from the entry's number, so that every node chooses the same.
fn choose_id(buffer: &WriteBuffer<'_>, service: &str, address: &str) -> Result<String, StoreError> {
    if let Some(id) = maintenance::chosen_id(buffer, service, address)? {
        return Ok(id);
    }
    let index = buffer.entry_number();
    let mut id = format!("{CHOSEN_ID_PREFIX}{index}");
    let mut attempt = 1_u64;
    while buffer.row(Keyspace::Instances, &row_key(service, &id))?.is_some() {
        attempt += 1;
        id = format!("{CHOSEN_ID_PREFIX}{index}-{attempt}");
    }
    Ok(id)
}

/// The state as rows store it: serving is the default and is not stored.
pub(super) const fn stored_state(state: InstanceState) -> InstanceState {
    match state {
        InstanceState::Serving => InstanceState::Unspecified,
        other => other,
    }
}

/// The checked health as rows store it: passing is the default and is not stored.
pub(super) const fn stored_health(health: Health) -> Health {
    match health {
        Health::Passing => Health::Unspecified,
        other => other,
    }
}

/// The instance in a row, with its state and health filled in, and without secrets.
///
/// # Errors
/// If the row does not hold an instance.
pub fn decode_instance(row: Bytes) -> Result<Instance, StoreError> {
    let mut instance: Instance = write_buffer::decode(row)?;
    instance.probe = instance.probe.map(probe::without_secrets);
    if instance.state() == InstanceState::Unspecified {
        instance.set_state(InstanceState::Serving);
    }
    if instance.checked_health() == Health::Unspecified {
        instance.set_checked_health(Health::Passing);
    }
    instance.set_health(match instance.state() {
        InstanceState::Draining => Health::Draining,
        InstanceState::Maintenance => Health::Maintenance,
        InstanceState::Serving | InstanceState::Unspecified => instance.checked_health(),
    });
    Ok(instance)
}

fn not_found(service: &str, id: &str) -> Refusal {
    let message = format!("service \"{service}\" has no instance \"{id}\"");
    let refusal = refusal(Reason::InstanceNotFound, message);
    refusal.with("service", service).with("instance_id", id)
}

/// Removes the registrations of the nodes of the cluster that the state was restored from.
pub(crate) fn remove_nodes(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    let range = KeyRange::prefix(&row_key(quorate_proto::NODE_SERVICE, ""));
    let instances: Vec<Instance> = keyspace::rows(buffer, Keyspace::Instances, &range)
        .map(|row| write_buffer::decode(row?.value))
        .collect::<Result<_, StoreError>>()?;
    instances.iter().try_for_each(|instance| remove(buffer, instance))
}

/// Closes a session that was opened for an instance which no longer exists.
fn close_own_session(buffer: &mut WriteBuffer<'_>, session: SessionId) -> Result<(), StoreError> {
    match session::load(buffer, session)? {
        Some(row) if row.kind() == Kind::Instance => ending::end(buffer, &[session], End::Closed),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
