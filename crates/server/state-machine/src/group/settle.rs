//! Records what consumers and operators decide about events, and extends deliveries.
//!
//! A delivery can be settled once, even after its timeout, as long as it is the event's last one.

use crate::core::{
    CHECKED, Command, Disk, Error, NO_STREAMS, Policy, Precheck, QuotaCheck, Rate, Record, Require,
    Requirement, Retry, WriteBuffer, done, duration, invalid,
    limits::{check_size, check_text, too_many},
};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::{Origin, Outcome, Refusal, outcome::Result as Answer},
    group::v1::{
        Action, ExtendRequest, ExtendResponse, Extension, ParkedAction, SettleParkedRequest,
        SettleParkedResponse, SettleRequest, SettleResponse, Settlement, Strategy,
    },
};
use quorate_store::StoreError;
use quorate_types::plant;

use super::{
    deliver::EVENTS_MAX,
    quota::fit_reason,
    rows::{EntryRow, Group, List, State, not_found},
    settings::NAME_BYTES_MAX,
};

impl Group {
    /// The event, if this is its last delivery and was not settled.
    fn unsettled(
        &self,
        buffer: &WriteBuffer<'_>,
        position: u64,
        delivery_id: u64,
    ) -> Result<Option<EntryRow>, StoreError> {
        let entry = self.row.entry(buffer, position)?;
        plant!(LateSettlementRefused => let entry = entry.filter(|entry| entry.state() == State::InFlight));
        Ok(entry.filter(|entry| entry.unsettled && entry.delivery_id == delivery_id))
    }
}

/// The command has no request id: a retry extends the deliveries again, so that its response is
/// true.
impl Command for ExtendRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::freeing(self.group.as_bytes(), Retry::WithoutId, NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::write(Kind::Group, &self.group));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        check_text("group", &self.group, 1, NAME_BYTES_MAX)?;
        match self.extensions.len() {
            0 => Err(invalid("`extensions` is empty")),
            1..=EVENTS_MAX => Ok(()),
            count => Err(too_many("`extensions`", count, EVENTS_MAX)),
        }
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let Some(mut group) = Group::load(buffer, &self.group)? else {
            return Err(not_found(&self.group).into());
        };
        let due = buffer.now.after(group.row.ack_timeout());
        let mut expired = Vec::new();
        for &Extension { position, delivery_id } in &self.extensions {
            let entry = group.unsettled(buffer, position, delivery_id)?.filter(|entry| {
                entry.state() != State::Parked && delivery_id >= group.row.active_since
            });
            let Some(entry) = entry else {
                expired.push(position);
                continue;
            };
            plant!(ExtensionIgnored => continue);
            group.hold(buffer, position, &entry, State::InFlight, due);
            if group.row.settings.strategy() == Strategy::SingleConsumer {
                group.row.extend_active(due);
            }
        }
        let ack_timeout = group.row.settings.ack_timeout;
        group.save(buffer)?;
        done(ExtendResponse { expired, ack_timeout })
    }
}

impl Command for SettleRequest {
    fn policy(&self) -> Policy<'_> {
        let has_reason = self.settlements.iter().any(|settlement| !settlement.reason.is_empty());
        Policy {
            disk: if has_reason { Disk::UsesReserve } else { Disk::Unrestricted },
            ..Policy::freeing(self.group.as_bytes(), Retry::ByClient(&self.request_id), NO_STREAMS)
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::write(Kind::Group, &self.group));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        check_text("group", &self.group, 1, NAME_BYTES_MAX)?;
        if self.settlements.is_empty() {
            return Err(invalid("`settlements` is empty"));
        }
        if self.settlements.len() > EVENTS_MAX {
            return Err(too_many("`settlements`", self.settlements.len(), EVENTS_MAX));
        }
        for Settlement { position, action, delay, reason, .. } in &self.settlements {
            check_size("`reason`", reason.len(), Settlement::REASON_BYTES_MAX)?;
            let action = Action::try_from(*action).unwrap_or_default();
            if action == Action::Unspecified {
                return Err(invalid(format!(
                    "`action` is missing or unknown for event {position}"
                )));
            }
            if let Some(delay) = delay {
                if action != Action::Retry {
                    return Err(invalid(format!("`delay` of event {position} needs RETRY")));
                }
                if duration::read(delay, "delay")? > duration::TTL_MAX {
                    return Err(invalid(format!("`delay` of event {position} is over 24 h")));
                }
            }
        }
        Ok(())
    }

    /// Decides without a trial run, which would mistake a move of the group's timer for a change.
    fn frees(&self, buffer: &WriteBuffer<'_>) -> Result<Option<bool>, Error> {
        let Some(group) = Group::load(buffer, &self.group)? else { return Ok(Some(false)) };
        for Settlement { position, delivery_id, .. } in &self.settlements {
            if group.unsettled(buffer, *position, *delivery_id)?.is_some() {
                return Ok(Some(true));
            }
        }
        Ok(Some(false))
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let Some(mut group) = Group::load(buffer, &self.group)? else {
            return Err(not_found(&self.group).into());
        };
        let mut expired = Vec::new();
        let has_reason = self.settlements.iter().any(|settlement| !settlement.reason.is_empty());
        let mut free = if has_reason { buffer.free_group_bytes(&self.group)? } else { 0 };
        for settlement in &self.settlements {
            let position = settlement.position;
            let Some(entry) = group.unsettled(buffer, position, settlement.delivery_id)? else {
                expired.push(position);
                continue;
            };
            let reason = fit_reason(&settlement.reason, &mut free);
            plant!(FailureReasonLost => let reason = entry.reason.clone());
            let entry = EntryRow { unsettled: false, reason, ..entry };
            match settlement.action() {
                Action::Acknowledge | Action::Skip => {
                    group.release(buffer, position, &entry, false)?;
                }
                Action::Park => group.release(buffer, position, &entry, true)?,
                Action::Retry => {
                    let delay = settlement.delay.unwrap_or_default();
                    let delay = duration::read(&delay, "delay").expect(CHECKED);
                    let due = (!delay.is_zero()).then(|| buffer.now.after(delay));
                    group.retry(buffer, position, &entry, due)?;
                }
                Action::Unspecified => unreachable!("{CHECKED}"),
            }
        }
        group.save(buffer)?;
        done(SettleResponse { expired })
    }
}

impl Command for SettleParkedRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            subject: self.group.as_bytes(),
            retry: Retry::ByClient(&self.request_id),
            disk: Disk::AuditedRemoval,
            rate: if self.action() == ParkedAction::Drop { Rate::Freeing } else { Rate::Control },
            quota: QuotaCheck::Exempt,
            precheck: Precheck::None,
            streams: &[],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::write(Kind::Group, &self.group));
    }

    fn audit(&self, _: &WriteBuffer<'_>, response: &Answer) -> Vec<Record> {
        match response {
            Answer::SettleParked(parked) if parked.settled_count > 0 => {
                let drops = self.action() == ParkedAction::Drop;
                let action = if drops { "DropParked" } else { "ReplayParked" };
                vec![Record::new(
                    action,
                    &self.group,
                    format_args!("{} events", parked.settled_count),
                )]
            }
            _ => Vec::new(),
        }
    }

    fn check(&self) -> Result<(), Refusal> {
        check_text("group", &self.group, 1, NAME_BYTES_MAX)?;
        if self.positions.len() > EVENTS_MAX {
            return Err(too_many("`positions`", self.positions.len(), EVENTS_MAX));
        }
        match ParkedAction::try_from(self.action) {
            Ok(ParkedAction::Replay | ParkedAction::Drop) => Ok(()),
            _ => Err(invalid("`action` is missing or unknown")),
        }
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let Some(mut group) = Group::load(buffer, &self.group)? else {
            return Err(not_found(&self.group).into());
        };
        let positions = if self.positions.is_empty() {
            group.row.first(buffer, List::Parked, EVENTS_MAX)?
        } else {
            self.positions.clone()
        };
        let mut settled_count = 0;
        for position in positions {
            let entry = group.row.entry(buffer, position)?;
            let Some(entry) = entry.filter(|entry| entry.state() == State::Parked) else {
                continue;
            };
            settled_count += 1;
            if self.action() == ParkedAction::Replay {
                group.admit(buffer, position, Some(&entry), entry.key.clone())?;
            } else {
                group.release(buffer, position, &entry, false)?;
            }
        }
        let parked_count = group.row.parked_count;
        group.save(buffer)?;
        done(SettleParkedResponse { settled_count, parked_count })
    }
}
