//! Records what consumers and operators decide about events, and extends deliveries.
//!
//! A delivery can be settled once, even after its timeout, as long as it is the event's last one.

use crate::core::{
    command::{CHECKED, Command, Properties, client_request, done},
    duration,
    error::{Error, invalid},
    limits::{check_size, check_text, too_many},
    rows::write_buffer::WriteBuffer,
};
use quorate_proto::{
    command::v1::{Origin, Outcome, Refusal},
    group::v1::{
        Action, ExtendRequest, ExtendResponse, Extension, ParkedAction, SettleParkedRequest,
        SettleParkedResponse, SettleRequest, SettleResponse, Settlement, Strategy,
    },
};
use quorate_store::StoreError;
use quorate_types::plant;

use super::{
    deliver::EVENTS_MAX,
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

/// It has no request id: a retry extends the deliveries again, so that its response is true.
impl Command for ExtendRequest {
    fn properties(&self) -> Properties<'_> {
        Properties { subject: self.group.as_bytes(), ..Properties::INTERNAL }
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
                group.row.stay_active(due);
            }
        }
        let ack_timeout = group.row.settings.ack_timeout;
        group.save(buffer)?;
        done(ExtendResponse { expired, ack_timeout })
    }
}

impl Command for SettleRequest {
    client_request!(Settle, needs_space: false, subject: group);

    fn uses_reserve(&self) -> bool {
        self.settlements.iter().any(|settlement| !settlement.reason.is_empty())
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

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let Some(mut group) = Group::load(buffer, &self.group)? else {
            return Err(not_found(&self.group).into());
        };
        let mut expired = Vec::new();
        for settlement in &self.settlements {
            let position = settlement.position;
            let Some(entry) = group.unsettled(buffer, position, settlement.delivery_id)? else {
                expired.push(position);
                continue;
            };
            let reason = settlement.reason.clone();
            plant!(FailureReasonLost => let reason = entry.reason.clone());
            let entry = EntryRow { unsettled: false, reason, ..entry };
            match settlement.action() {
                Action::Acknowledge | Action::Skip => {
                    group.release(buffer, position, &entry, false)?;
                }
                Action::Park => group.release(buffer, position, &entry, true)?,
                Action::Retry => {
                    let delay =
                        settlement.delay.as_ref().map(|delay| duration::read(delay, "delay"));
                    let delay = delay.map(|delay| delay.expect(CHECKED));
                    let due = delay.filter(|delay| !delay.is_zero());
                    let due = due.map(|delay| buffer.now.after(delay));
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
    client_request!(SettleParked, needs_space: false, subject: group);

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
