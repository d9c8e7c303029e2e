//! Changes the state and the health of a registered instance.

use crate::{
    core::{
        Command, Disk, Error, NO_STREAMS, Policy, Precheck, QuotaCheck, Rate, Record, Require,
        Requirement, Retry, WriteBuffer, done, invalid, limits::check_text, tenant::usage,
    },
    discovery::{
        instances::{
            NAME_BYTES_MAX, check_health, check_state, find, load, remove, row_key, stored_health,
            stored_state, update,
        },
        lost, maintenance,
    },
};
use quorate_proto::{
    NODE_SERVICE,
    auth::v1::Kind as GrantKind,
    command::v1::{Done, Origin, Outcome, Refusal, ReportProbe, outcome::Result as Answer},
    discovery::v1::{
        InstanceState, SetInstanceHealthRequest, SetInstanceHealthResponse,
        SetInstanceStateRequest, SetInstanceStateResponse,
    },
};
use quorate_types::{LogTime, plant};

/// Sets whether an instance accepts new calls. Everything else stays, including its session.
/// Setting the current state changes nothing. Only an operator's SERVING ends an operator's
/// maintenance.
impl Command for SetInstanceStateRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            subject: self.instance_id.as_bytes(),
            retry: Retry::ByClient(&self.request_id),
            disk: Disk::UsesReserve,
            rate: Rate::Control,
            quota: QuotaCheck::Exempt,
            precheck: Precheck::Instance { service: &self.service },
            streams: &[],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::write(GrantKind::Service, &self.service));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        // A process or a node that drains its own instance is not audited.
        if names_registration(self) || self.service == NODE_SERVICE {
            return Vec::new();
        }
        let state = self.state().as_str_name().trim_start_matches("INSTANCE_STATE_");
        let detail = format!("instance {}: {}", self.instance_id, state.to_ascii_lowercase());
        vec![Record::new("SetInstanceState", &self.service, detail)]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_text("service", &self.service, 1, NAME_BYTES_MAX)?;
        check_text("instance_id", &self.instance_id, 1, NAME_BYTES_MAX)?;
        check_state(self.state)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let service = &self.service;
        let id = &self.instance_id;
        let is_operator = self.operator || !names_registration(self);
        let was_in_maintenance = maintenance::holds(buffer, service, id)?;
        plant!(OwnStateEndsMaintenance if !is_operator => let was_in_maintenance = false);
        // Only an operator begins or ends the maintenance of an id. While it lasts, it overrides
        // the state that the instance requests for itself.
        let in_maintenance = match self.state() {
            InstanceState::Maintenance if is_operator => true,
            InstanceState::Serving if is_operator => false,
            _ => was_in_maintenance,
        };
        if was_in_maintenance && !in_maintenance {
            maintenance::end(buffer, service, id)?;
        }
        let mut instance = match find(buffer, service, id, self.registration_id) {
            // A maintenance outlasts its instance, so an operator must be able to end it without
            // one. The response then has no revision.
            Err(Error::Refused(_)) if was_in_maintenance && !names_registration(self) => {
                return done(SetInstanceStateResponse { in_maintenance, ..Default::default() });
            }
            found => found?,
        };
        if in_maintenance && !was_in_maintenance {
            maintenance::begin(buffer, &instance)?;
        }
        let state =
            if in_maintenance { InstanceState::Maintenance } else { stored_state(self.state()) };
        if stored_state(instance.state()) != state {
            usage::check_history(buffer, service)?;
            instance.set_state(state);
            update(buffer, &mut instance)?;
        }
        done(SetInstanceStateResponse { revision: instance.revision, in_maintenance })
    }
}

/// Whether a request is for one registration, as those of an instance itself are. Otherwise it is
/// an operator's, for whichever instance has the id.
const fn names_registration(request: &SetInstanceStateRequest) -> bool {
    request.registration_id != 0
}

/// Sets the health of an instance that checks itself. Setting the current health changes nothing.
impl Command for SetInstanceHealthRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            subject: self.instance_id.as_bytes(),
            retry: Retry::ByClient(&self.request_id),
            disk: Disk::UsesReserve,
            rate: Rate::Control,
            quota: QuotaCheck::Exempt,
            precheck: Precheck::Instance { service: &self.service },
            streams: &[],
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
        check_text("instance_id", &self.instance_id, 1, NAME_BYTES_MAX)?;
        check_health(self.health, &self.detail)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let id = &self.instance_id;
        let mut instance = find(buffer, &self.service, id, self.registration_id)?;
        plant!(OwnReportOverridesProbe => instance.probe = None);
        if instance.probe.is_some() {
            return Err(invalid(format!(
                "`health` of instance \"{id}\" is set by its probe; use the state MAINTENANCE to \
                 take it out of service"
            ))
            .into());
        }
        let health = stored_health(self.health());
        if instance.checked_health() != health {
            usage::check_history(buffer, &self.service)?;
            instance.set_checked_health(health);
            instance.health_detail.clone_from(&self.detail);
            update(buffer, &mut instance)?;
        }
        done(SetInstanceHealthResponse { revision: instance.revision })
    }
}

/// Sets the health that a probe found, unless the instance has changed since the probe began. So a
/// late report affects neither a new registration nor the result of a later probe.
///
/// An instance that stays critical is removed by a report too, never by a timer: log time also
/// passes while nothing probes it.
impl Command for ReportProbe {
    fn policy(&self) -> Policy<'_> {
        Policy { disk: Disk::UsesReserve, ..Policy::control(&[], Retry::WithoutId, NO_STREAMS) }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::Node);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        check_health(self.health, &self.detail)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let Some(mut instance) = load(buffer, &self.service, &self.instance_id)? else {
            return done(Done {});
        };
        plant!(StaleProbeReportApplied => instance.revision = self.revision);
        plant!(ProbeEndsMaintenance => instance.set_state(InstanceState::Unspecified));
        if instance.revision != self.revision {
            return done(Done {});
        }
        plant!(CriticalRemovedEarly => if let Some(at) = &mut instance.removal_time { *at = buffer.now.to_timestamp() });
        if !self.remove {
            instance.set_checked_health(stored_health(self.health()));
            instance.health_detail.clone_from(&self.detail);
            update(buffer, &mut instance)?;
        } else if instance.removal_time.is_some_and(|at| LogTime::from_timestamp(at) <= buffer.now)
        {
            remove(buffer, &instance)?;
            let key = row_key(&instance.service, &instance.instance_id);
            let was_critical = true;
            lost::record_loss(buffer, &key, was_critical)?;
        }
        done(Done {})
    }
}
