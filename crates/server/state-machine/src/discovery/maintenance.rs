//! The instance ids that operators have put into maintenance.
//!
//! A maintenance row is bound to no instance and no session, so it outlasts both. Only an operator
//! removes it. It counts against the bytes of its namespace, but a quota never refuses it: there is
//! at most one for each registration that the quota has admitted.

use prost::Message as _;

use crate::core::{Error, Key, Table, WriteBuffer, decode};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::Reason,
    discovery::v1::{Instance, Maintenance},
    refusal,
};
use quorate_store::StoreError;

/// The maximum number of ids of one service that are in maintenance.
pub(super) const IDS_MAX: usize = 1_000;

/// The beginning of each id that the cluster chooses; digits and dashes follow.
pub(super) const CHOSEN_ID_PREFIX: &str = "i-";

fn key(service: &str, id: &str) -> Key {
    Key::of(Table::Maintenance).raw(service.as_bytes()).u8(0).raw(id.as_bytes())
}

/// Whether an operator has put this id into maintenance.
pub(super) fn holds(buffer: &WriteBuffer<'_>, service: &str, id: &str) -> Result<bool, StoreError> {
    Ok(buffer.get(&key(service, id))?.is_some())
}

/// Begins the maintenance of an instance whose id has none.
pub(super) fn begin(buffer: &mut WriteBuffer<'_>, instance: &Instance) -> Result<(), Error> {
    let Instance { service, instance_id, address, .. } = instance;
    let count =
        buffer.scan_prefix(key(service, "")).try_fold(0_usize, |n, row| row.map(|_| n + 1))?;
    if IDS_MAX <= count {
        let message = format!(
            "service \"{service}\" has {IDS_MAX} instance ids in maintenance, which is the limit: \
             resume some of `quorate service list --maintenance`"
        );
        return Err(refusal(Reason::TooLarge, message).with("limit", IDS_MAX).into());
    }
    let row = Maintenance {
        service: service.clone(),
        instance_id: instance_id.clone(),
        address: address.clone(),
        start_time: Some(buffer.time_of_day().to_timestamp()),
        registered: false,
    };
    let key = key(service, instance_id);
    let bytes = row.encoded_len() as u64;
    buffer.account(Kind::Service, service.as_bytes(), &key, None, Some(bytes))?;
    buffer.save(key, &row);
    Ok(())
}

pub(super) fn end(buffer: &mut WriteBuffer<'_>, service: &str, id: &str) -> Result<(), StoreError> {
    let key = key(service, id);
    let bytes = buffer.get(&key)?.map(|row| row.len() as u64);
    buffer.account(Kind::Service, service.as_bytes(), &key, bytes, None)?;
    buffer.delete(key);
    Ok(())
}

/// The id in maintenance that the cluster chose for this address. A process without an id of its
/// own gets the same id again; otherwise a restart would end its maintenance.
pub(super) fn chosen_id(
    buffer: &WriteBuffer<'_>,
    service: &str,
    address: &str,
) -> Result<Option<String>, StoreError> {
    for row in buffer.scan_prefix(key(service, CHOSEN_ID_PREFIX)) {
        let row: Maintenance = decode(row?.1)?;
        let is_number = |byte: u8| byte.is_ascii_digit() || byte == b'-';
        let is_chosen = row.instance_id.bytes().skip(CHOSEN_ID_PREFIX.len()).all(is_number);
        if is_chosen && row.address == address {
            return Ok(Some(row.instance_id));
        }
    }
    Ok(None)
}
