//! Limits of requests, and the checks of fields that several commands have.

use std::{collections::BTreeMap, fmt};

use crate::core::error::invalid;
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};

/// The longest key that may have the largest value, in bytes. A longer one leaves less space for its value.
pub const KEY_BYTES_MAX: usize = 8_192;

/// The longest key in a request, in bytes: the largest request that etcd receives.
pub(crate) const NAMED_KEY_BYTES_MAX: usize = 2 << 20;

/// The largest value, in bytes.
pub(crate) const VALUE_BYTES_MAX: usize = 3 << 19;

/// The largest command, in bytes.
pub const COMMAND_BYTES_MAX: usize = (4 << 20) + (64 << 10);

/// The largest batch of Kafka's clients as a command, in bytes. With the 2 MiB that may precede it, it
/// fits a message between peers (decision 70).
pub(crate) const BATCH_COMMAND_BYTES_MAX: usize = 13 << 20;

/// The largest result of a command, in bytes, since it is stored for retries.
pub(crate) const RESULT_BYTES_MAX: usize = 2 << 20;

/// The longest name of a lock, in bytes.
pub(crate) const LOCK_NAME_BYTES_MAX: usize = 512;

/// The longest value of a holder or leader, in bytes.
pub(crate) const HOLDER_VALUE_BYTES_MAX: usize = 1_024;

/// The longest name of a stream, in bytes.
pub(crate) const STREAM_BYTES_MAX: usize = 512;

/// The longest type, label or header's name of an event, in bytes.
pub(crate) const TAG_BYTES_MAX: usize = 256;

/// The longest label of a session, holder or waiter, in bytes.
pub(crate) const OWNER_BYTES_MAX: usize = 256;
/// The maximum number of entries in the metadata of an instance or event.
const METADATA_ENTRIES_MAX: usize = 64;
/// The largest size of such metadata, keys and values together, in bytes.
const METADATA_BYTES_MAX: usize = 16 * 1024;

/// Checks the length of a key.
pub(crate) fn check_key(what: impl fmt::Display, key: &[u8]) -> Result<(), Refusal> {
    match key.len() {
        0 => Err(invalid(format!("the {what} is empty"))),
        bytes if bytes > NAMED_KEY_BYTES_MAX => Err(invalid(format!(
            "the {what} has {bytes} bytes; the limit is {NAMED_KEY_BYTES_MAX}"
        ))),
        _ => Ok(()),
    }
}

/// Checks the keys of a range; an empty end stands for one key.
pub(crate) fn check_range(what: &str, start: &[u8], end: &[u8]) -> Result<(), Refusal> {
    // The next page starts at the last key with a zero byte, also after the longest key.
    let last = start.strip_suffix(&[0]).filter(|last| !end.is_empty() && !last.is_empty());
    check_key(format_args!("{what}'s key"), last.unwrap_or(start))?;
    if end.is_empty() { Ok(()) } else { check_key(format_args!("{what}'s end"), end) }
}

/// Checks the sizes of a key and of its new value.
pub(crate) fn check_put(key: &[u8], value: &[u8]) -> Result<(), Refusal> {
    check_key("key", key)?;
    check_size("the value", value.len(), VALUE_BYTES_MAX)?;
    check_size("the key with its value", key.len() + value.len(), KEY_BYTES_MAX + VALUE_BYTES_MAX)
}

/// Checks a name's length and that it has no zero byte, which ends a name in rows.
pub(crate) fn check_text(
    field: &str,
    text: &str,
    bytes_min: usize,
    bytes_max: usize,
) -> Result<(), Refusal> {
    let message = if text.len() < bytes_min {
        format!("`{field}` is empty; it must have {bytes_min} to {bytes_max} bytes")
    } else if text.len() > bytes_max {
        format!("`{field}` has {} bytes; at most {bytes_max} are allowed", text.len())
    } else if text.contains('\0') {
        format!("`{field}` contains a zero byte, which names must not")
    } else {
        return Ok(());
    };
    Err(invalid(message))
}

/// Checks the label of a session, holder or waiter.
pub(crate) fn check_owner(owner: &str) -> Result<(), Refusal> {
    check_size("`owner`", owner.len(), OWNER_BYTES_MAX)
}

/// Checks the size of a part of a request.
pub(crate) fn check_size(what: &str, bytes: usize, bytes_max: usize) -> Result<(), Refusal> {
    if bytes <= bytes_max { Ok(()) } else { Err(too_large(what, bytes, bytes_max)) }
}

/// Checks the metadata of an instance or event.
pub(crate) fn check_metadata(metadata: &BTreeMap<String, String>) -> Result<(), Refusal> {
    if metadata.len() > METADATA_ENTRIES_MAX {
        return Err(too_many("`metadata`", metadata.len(), METADATA_ENTRIES_MAX));
    }
    let bytes = metadata.iter().map(|(key, value)| key.len() + value.len()).sum();
    check_size("`metadata`", bytes, METADATA_BYTES_MAX)
}

/// The refusal for a list that is too long.
pub(crate) fn too_many(what: &str, count: usize, limit: usize) -> Refusal {
    refusal(Reason::TooLarge, format!("{what} has {count} entries; at most {limit} are allowed"))
        .with("limit", limit)
}

/// The refusal for a value that is too large.
pub(crate) fn too_large(what: &str, bytes: usize, limit: usize) -> Refusal {
    refusal(Reason::TooLarge, format!("{what} has {bytes} bytes; the limit is {limit}"))
        .with("bytes", bytes)
        .with("limit", limit)
}

/// The longest address, in bytes.
pub(crate) const ADDRESS_BYTES_MAX: usize = 512;

pub(crate) fn check_address(field: &str, address: &str) -> Result<(), Refusal> {
    let good = address.len() <= ADDRESS_BYTES_MAX
        && address.rsplit_once(':').is_some_and(|(host, port)| {
            let bracketed = host.starts_with('[') && host.ends_with(']') && host.len() > 2;
            let host_good = !host.is_empty()
                && !host.contains(|c: char| c.is_whitespace() || c.is_control())
                && (bracketed || !host.contains(':'));
            let digits = port.bytes().all(|byte| byte.is_ascii_digit());
            host_good && digits && port.parse::<u16>().is_ok_and(|port| port > 0)
        });
    if good {
        return Ok(());
    }
    let message = format!(
        "`{field}` is \"{}\"; it must be `host:port`, as 10.0.0.1:80 or [::1]:80",
        address.escape_debug()
    );
    Err(invalid(message))
}
