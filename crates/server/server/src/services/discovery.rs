//! `quorate.discovery.v1.DiscoveryService`: the instances of services.

use tonic::{Request, Response, Status};

use crate::discovery::ProbeTargets;
use crate::services::{
    call::{Context, Renewed, expect_result, invalid, revision, view_here},
    gate::Call,
};
use quorate_proto::{
    NODE_SERVICE,
    command::v1::{Reason, command::Op},
    discovery::v1::{
        DeregisterRequest, DeregisterResponse, Instance, InstanceEvent, ListServicesRequest,
        ListServicesResponse, RegisterRequest, RegisterResponse, RenewRequest, RenewResponse,
        ResolveRequest, ResolveResponse, SetInstanceHealthRequest, SetInstanceHealthResponse,
        SetInstanceStateRequest, SetInstanceStateResponse, WatchRequest, WatchResponse,
        discovery_service_server::DiscoveryService, instance_event,
    },
    refusal,
    status::from_refusal,
};
use quorate_replica::{
    from_store_error,
    streaming::{Changes, Update, Updates, follow_rows},
};
use quorate_state_machine::{
    ChangeKind, Keyspace, View, check_registration, decode_instance, validate, validate_resolve,
};
use quorate_types::{KeyRange, SessionId};

/// Separates the service and the instance id in a row's key.
const SEPARATOR: char = '\0';

/// The service on one node.
#[derive(Clone, Debug)]
pub(crate) struct Discovery(pub(crate) Context, pub(crate) ProbeTargets);

#[tonic::async_trait]
impl DiscoveryService for Discovery {
    async fn register(
        &self,
        mut request: Request<RegisterRequest>,
    ) -> Result<Response<RegisterResponse>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        refuse_nodes(&request.service)?;
        if let Some(probe) = &request.probe {
            // The sizes come first, because a refusal quotes the fields.
            validate(&Op::Register(request.clone())).map_err(from_refusal)?;
            self.1.permit(&request.address, probe).map_err(invalid)?;
        }
        expect_result!(self.0.change(Op::Register(request), &call).await?, Register)
    }

    async fn renew(
        &self,
        mut request: Request<RenewRequest>,
    ) -> Result<Response<RenewResponse>, Status> {
        let call = Call::of(&mut request);
        let RenewRequest { service, instance_id, registration_id } = request.into_inner();
        refuse_nodes(&service)?;
        let gone = || {
            let sentence = format!(
                "instance {instance_id:?} of service {service:?} does not exist; register it again"
            );
            let refusal = refusal(Reason::InstanceNotFound, sentence);
            from_refusal(refusal.with("service", &service).with("instance_id", &instance_id))
        };
        let session = |view: &View| {
            let instance = view.instance(&service, &instance_id)?;
            let instance = instance.filter(|it| check_registration(it, registration_id).is_ok());
            Ok(instance.map(|instance| SessionId::new(instance.session_id)))
        };
        let ttl = match self.0.renew(&call, session).await? {
            Renewed::For(ttl) => prost_types::Duration::try_from(ttl).ok(),
            Renewed::WithoutSession => None,
            Renewed::Gone => {
                let other = self.0.node.view().instance(&service, &instance_id);
                if let Some(other) = other.map_err(|error| from_store_error(&error))? {
                    check_registration(&other, registration_id).map_err(from_refusal)?;
                }
                return Err(gone());
            }
        };
        Ok(Response::new(RenewResponse { ttl }))
    }

    async fn deregister(
        &self,
        mut request: Request<DeregisterRequest>,
    ) -> Result<Response<DeregisterResponse>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        refuse_nodes(&request.service)?;
        expect_result!(self.0.change(Op::Deregister(request), &call).await?, Deregister)
    }

    async fn set_instance_state(
        &self,
        mut request: Request<SetInstanceStateRequest>,
    ) -> Result<Response<SetInstanceStateResponse>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        refuse_nodes(&request.service)?;
        expect_result!(self.0.change(Op::SetInstanceState(request), &call).await?, SetInstanceState)
    }

    async fn set_instance_health(
        &self,
        mut request: Request<SetInstanceHealthRequest>,
    ) -> Result<Response<SetInstanceHealthResponse>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        refuse_nodes(&request.service)?;
        expect_result!(
            self.0.change(Op::SetInstanceHealth(request), &call).await?,
            SetInstanceHealth
        )
    }

    async fn resolve(
        &self,
        mut request: Request<ResolveRequest>,
    ) -> Result<Response<ResolveResponse>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        validate_resolve(&request).map_err(from_refusal)?;
        let view = view_here!(self.0, &request, &call);
        Ok(Response::new(self.0.reads.run(view, move |view| resolve(view, &request)).await?))
    }

    type WatchStream = Updates<WatchResponse>;

    async fn watch(
        &self,
        mut request: Request<WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let call = Call::of(&mut request);
        let service = request.into_inner().service;
        if service.contains(SEPARATOR) {
            return Err(invalid("service contains a zero byte"));
        }
        let range = if service.is_empty() {
            KeyRange::prefix(b"")
        } else {
            KeyRange::prefix(format!("{service}{SEPARATOR}").as_bytes())
        };
        let revision = revision(&self.0.view(false, &call).await?, Keyspace::Instances)?;
        let changes = Changes::new(self.0.node.clone(), Keyspace::Instances, range);
        Ok(Response::new(follow_rows(self.0.terms(call), changes, revision, watch_response)))
    }

    async fn list_services(
        &self,
        mut request: Request<ListServicesRequest>,
    ) -> Result<Response<ListServicesResponse>, Status> {
        let call = Call::of(&mut request);
        let view = view_here!(self.0, request.get_ref(), &call);
        let services = |view: &View| view.services().map_err(|error| from_store_error(&error));
        Ok(Response::new(self.0.reads.run(view, services).await?))
    }
}

/// Only a node itself may change its instance of the service `quorate`, because clients send calls
/// to these addresses and nodes connect to them.
fn refuse_nodes(service: &str) -> Result<(), Status> {
    if service != NODE_SERVICE {
        return Ok(());
    }
    Err(invalid(format!(
        "service \"{NODE_SERVICE}\" is reserved for the nodes of the cluster; choose another name"
    )))
}

fn resolve(view: &View, request: &ResolveRequest) -> Result<ResolveResponse, Status> {
    view.resolve(request).map_err(|error| from_store_error(&error))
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
        revision: update.place.whole().value(),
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
    use quorate_state_machine::{Change, ChangePlace};
    use quorate_types::Revision;

    #[test]
    fn rows_are_told_as_registrations_and_removals() {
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
        let told = watch_response(Update {
            items: vec![
                change(ChangeKind::Put, 3, instance.encode_to_vec().into()),
                change(ChangeKind::Delete, 4, Default::default()),
            ],
            place: ChangePlace::after(Revision::new(4)),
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
        let first = &told.events[0];
        assert_eq!((first.kind(), first.revision), (instance_event::Kind::Registered, 3));
        assert_eq!(first.instance, Some(serving));
        assert_eq!(
            (told.events[1].kind(), told.events[1].revision),
            (instance_event::Kind::Removed, 4)
        );
        let removed = told.events[1].instance.as_ref().unwrap();
        assert_eq!((removed.service.as_str(), removed.instance_id.as_str()), ("api", "a1"));
        assert!(told.caught_up);
    }
}
