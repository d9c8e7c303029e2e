//! Service discovery: renewals of instances, resolution and watches.

use std::{pin::pin, sync::Arc};

use crate::{
    call::Call,
    node::{Api, Renewed, invalid, revision},
    read::Read,
    watch::Watch,
};
use quorate_proto::{
    NODE_SERVICE,
    command::v1::{Reason, Refusal},
    discovery::v1::{
        Instance, InstanceEvent, ListMaintenanceRequest, ListMaintenanceResponse,
        ListServicesRequest, ListServicesResponse, RegisterRequest, RenewRequest, RenewResponse,
        ResolveRequest, ResolveResponse, WatchRequest, WatchResponse, instance_event,
    },
    refusal,
};
use quorate_replica::{
    streaming::{Changes, Update, Updates, follow_rows},
    to_refusal,
};
use quorate_state_machine::{
    ChangeKind, Keyspace, Precheck, View, check_registration, decode_instance, validate_resolve,
};
use quorate_types::{KeyRange, SessionId};

/// Separates the service and the instance id in a row's key.
const SEPARATOR: char = '\0';
/// The longest key of a row, in bytes.
const PAGE_TOKEN_BYTES_MAX: usize = 513;

impl Api {
    /// Checks a command that changes an instance, and admits any other.
    pub(crate) fn check_instance(&self, precheck: Precheck<'_>) -> Result<(), Refusal> {
        match precheck {
            Precheck::Instance { service } => refuse_nodes(service),
            Precheck::Registration(request) => refuse_nodes(&request.service),
            Precheck::None
            | Precheck::NewKeys(_)
            | Precheck::Document
            | Precheck::Issuer
            | Precheck::Majority { .. } => Ok(()),
        }
    }
    /// Checks that nodes may send the probe of a valid registration.
    pub(crate) fn check_probe(&self, request: &RegisterRequest) -> Result<(), Refusal> {
        let check = |probe| self.probes.check(&request.address, probe).map_err(invalid);
        request.probe.as_ref().map_or(Ok(()), check)
    }

    /// Renews the session of an instance.
    ///
    /// # Errors
    /// `INSTANCE_NOT_FOUND`, `INSTANCE_REPLACED` or `NO_QUORUM`.
    pub async fn renew_instance(
        &self,
        request: RenewRequest,
        call: Call,
    ) -> Result<RenewResponse, Refusal> {
        self.here_or_at_peer(&request, &call, pin!(self.renew_instance_here(&request, &call))).await
    }

    async fn renew_instance_here(
        &self,
        request: &RenewRequest,
        call: &Call,
    ) -> Result<RenewResponse, Refusal> {
        let RenewRequest { service, instance_id, registration_id } = request.clone();
        refuse_nodes(&service)?;
        let gone = || {
            let message = format!(
                "instance {instance_id:?} of service {service:?} does not exist; register it again"
            );
            let refusal = refusal(Reason::InstanceNotFound, message);
            refusal.with("service", &service).with("instance_id", &instance_id)
        };
        let session = |view: &View| {
            let instance = view.instance(&service, &instance_id)?;
            let instance =
                instance.filter(|found| check_registration(found, registration_id).is_ok());
            Ok(instance.map(|instance| SessionId::new(instance.session_id)))
        };
        let ttl = match self.renew(call, request, session).await? {
            Renewed::For(ttl) => prost_types::Duration::try_from(ttl).ok(),
            Renewed::WithoutSession => None,
            Renewed::Gone => {
                let find = |view: &View| view.instance(&service, &instance_id);
                if let Some(other) = self.node.read(call.deadline, find).await? {
                    check_registration(&other, registration_id)?;
                }
                return Err(gone());
            }
        };
        Ok(RenewResponse { ttl })
    }
}

impl Read for ResolveRequest {
    fn check(&self, _: &Call) -> Result<(), Refusal> {
        validate_resolve(self)
    }

    fn run(&self, view: &View) -> Result<ResolveResponse, Refusal> {
        view.resolve(self).map_err(to_refusal)
    }
}

impl Read for ListServicesRequest {
    fn run(&self, view: &View) -> Result<ListServicesResponse, Refusal> {
        view.services().map_err(to_refusal)
    }
}

impl Read for ListMaintenanceRequest {
    fn check(&self, _: &Call) -> Result<(), Refusal> {
        if self.page_token.len() > PAGE_TOKEN_BYTES_MAX {
            return Err(invalid("`page_token` is not the `next_page_token` of a response"));
        }
        Ok(())
    }

    fn run(&self, view: &View) -> Result<ListMaintenanceResponse, Refusal> {
        view.maintenance(self).map_err(to_refusal)
    }
}

impl Watch for WatchRequest {
    type Response = WatchResponse;

    async fn open(
        self: Arc<Self>,
        api: &Arc<Api>,
        call: Call,
    ) -> Result<Updates<WatchResponse>, Refusal> {
        let service = &self.service;
        if service.contains(SEPARATOR) {
            return Err(invalid("service contains a zero byte"));
        }
        let range = if service.is_empty() {
            KeyRange::prefix(b"")
        } else {
            KeyRange::prefix(format!("{service}{SEPARATOR}").as_bytes())
        };
        let revision = revision(&api.view(false, &call).await?, Keyspace::Instances)?;
        let changes = Changes::new(api.node.clone(), Keyspace::Instances, range);
        Ok(follow_rows(api.scope(call), changes, revision, watch_response))
    }
}

/// Only a node itself may change its instance of the service `quorate`, because clients send calls
/// to these addresses and nodes connect to them.
fn refuse_nodes(service: &str) -> Result<(), Refusal> {
    if service != NODE_SERVICE {
        return Ok(());
    }
    Err(invalid(format!(
        "service \"{NODE_SERVICE}\" is reserved for the nodes of the cluster; choose another name"
    )))
}

fn watch_response(update: Update<Changes>) -> WatchResponse {
    let events = update.items.into_iter().map(|change| {
        let revision = change.kv.mod_revision;
        match change.kind {
            ChangeKind::Put => {
                // The state machine wrote this value, so it can be decoded.
                let instance = decode_instance(change.kv.value).unwrap_or_default();
                let kind = instance_event::Kind::Registered.into();
                InstanceEvent { kind, instance: Some(instance), revision }
            }
            ChangeKind::Delete => {
                let key = String::from_utf8_lossy(&change.kv.key);
                let (service, id) = key.split_once(SEPARATOR).unwrap_or((&key, ""));
                let instance = Instance {
                    service: service.to_owned(),
                    instance_id: id.to_owned(),
                    ..Default::default()
                };
                let kind = instance_event::Kind::Removed.into();
                InstanceEvent { kind, instance: Some(instance), revision }
            }
        }
    });
    WatchResponse {
        events: events.collect(),
        revision: update.read_position.whole().value(),
        caught_up: update.caught_up,
        fell_behind: update.fell_behind,
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use quorate_proto::{
        discovery::v1::{Health, InstanceState},
        kv::v1::KeyValue,
    };
    use quorate_state_machine::{Change, ChangePosition};
    use quorate_types::Revision;

    #[test]
    fn rows_are_reported_as_registrations_and_removals() {
        let instance = Instance {
            service: "api".to_owned(),
            instance_id: "a1".to_owned(),
            address: "h:1".to_owned(),
            revision: 3,
            ..Default::default()
        };
        let change = |kind, revision, value| Change {
            keyspace: Keyspace::Instances,
            kind,
            kv: KeyValue {
                key: "api\0a1".into(),
                value,
                mod_revision: revision,
                ..Default::default()
            },
            sub: 0,
            replaced: Revision::ZERO,
            prev: None,
        };
        let response = watch_response(Update {
            items: vec![
                change(ChangeKind::Put, 3, instance.encode_to_vec().into()),
                change(ChangeKind::Delete, 4, Default::default()),
            ],
            read_position: ChangePosition::after(Revision::new(4)),
            caught_up: true,
            fell_behind: false,
            fragment: false,
        });
        let serving = Instance {
            state: InstanceState::Serving.into(),
            health: Health::Passing.into(),
            checked_health: Health::Passing.into(),
            ..instance
        };
        let first = &response.events[0];
        assert_eq!((first.kind(), first.revision), (instance_event::Kind::Registered, 3));
        assert_eq!(first.instance, Some(serving));
        assert_eq!(
            (response.events[1].kind(), response.events[1].revision),
            (instance_event::Kind::Removed, 4)
        );
        let removed = response.events[1].instance.as_ref().unwrap();
        assert_eq!((removed.service.as_str(), removed.instance_id.as_str()), ("api", "a1"));
        assert!(response.caught_up);
    }
}
