//! The bounds and defaults of a probe. Which addresses may be probed is a setting of each node.

use core::ops::RangeInclusive;
use std::collections::BTreeSet;

use crate::core::{
    duration, invalid,
    limits::{check_size, check_text, too_many},
};
use quorate_proto::{
    command::v1::Refusal,
    discovery::v1::{Probe, probe::Kind},
};
use quorate_types::Duration;

/// The largest threshold, in probes.
const THRESHOLD_MAX: u32 = 100;
/// The maximum number of headers.
const HEADERS_MAX: usize = 16;
/// The maximum number of bytes of the headers' names and values.
const HEADERS_BYTES_MAX: usize = 8 << 10;
/// Headers that belong to the connection or frame the request, which only the prober decides.
const RESERVED_HEADERS: [&str; 9] = [
    "connection",
    "content-length",
    "expect",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// Checks a probe and fills in its default times and thresholds.
pub(super) fn complete(probe: &Probe) -> Result<Probe, Refusal> {
    if probe.kind() == Kind::Unspecified {
        return Err(invalid(format!(
            "`probe.kind` is {}; it must be 1 (KIND_TCP), 2 (KIND_HTTP) or 3 (KIND_GRPC)",
            probe.kind
        )));
    }
    for (field, text, kind, bytes_max) in [
        ("probe.http_path", &probe.http_path, Kind::Http, 512),
        ("probe.grpc_service", &probe.grpc_service, Kind::Grpc, 256),
    ] {
        check_text(field, text, 0, bytes_max)?;
        if !text.is_empty() && probe.kind() != kind {
            return Err(invalid(format!("`{field}` needs the kind {}", kind.as_str_name())));
        }
    }
    check_tls(probe)?;
    check_headers(probe)?;
    Ok(Probe {
        interval: Some(bounded_duration("probe.interval", probe.interval, 5_000, 100..=3_600_000)?),
        timeout: Some(bounded_duration("probe.timeout", probe.timeout, 2_000, 10..=10_000)?),
        failure_threshold: threshold("probe.failure_threshold", probe.failure_threshold, 3)?,
        success_threshold: threshold("probe.success_threshold", probe.success_threshold, 1)?,
        ..probe.clone()
    })
}

/// The probe as clients see it: without the values of its headers.
pub(super) fn without_secrets(mut probe: Probe) -> Probe {
    probe.headers.values_mut().for_each(String::clear);
    probe
}

/// The node that receives the registration parses the name and the CAs.
fn check_tls(probe: &Probe) -> Result<(), Refusal> {
    check_text("probe.tls_server_name", &probe.tls_server_name, 0, 253)?;
    check_text("probe.tls_ca", &probe.tls_ca, 0, 16 << 10)?;
    for (field, is_set) in [
        ("probe.tls_server_name", !probe.tls_server_name.is_empty()),
        ("probe.tls_skip_verify", probe.tls_skip_verify),
        ("probe.tls_ca", !probe.tls_ca.is_empty()),
    ] {
        if is_set && !probe.tls {
            return Err(invalid(format!("`{field}` needs `probe.tls`")));
        }
    }
    if probe.tls_skip_verify && !probe.tls_ca.is_empty() {
        return Err(invalid("`probe.tls_ca` has no effect with `probe.tls_skip_verify`; omit one"));
    }
    // Each reader of the service would see the private key.
    if probe.tls_ca.contains("PRIVATE KEY") {
        return Err(invalid("`probe.tls_ca` contains a private key; pass only certificates"));
    }
    Ok(())
}

/// No message quotes a value, nor a malformed name, which may contain one.
fn check_headers(probe: &Probe) -> Result<(), Refusal> {
    let headers = &probe.headers;
    if headers.len() > HEADERS_MAX {
        return Err(too_many("`probe.headers`", headers.len(), HEADERS_MAX));
    }
    let bytes = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    check_size("`probe.headers`", bytes, HEADERS_BYTES_MAX)?;
    if probe.kind() == Kind::Tcp && !headers.is_empty() {
        return Err(invalid("`probe.headers` needs the kind KIND_HTTP or KIND_GRPC"));
    }
    // RFC 9110 §5.6.2.
    let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    let mut seen = BTreeSet::new();
    for (name, value) in headers {
        if name.is_empty() || !name.bytes().all(is_token) {
            return Err(invalid("`probe.headers` has a name that is not an HTTP token"));
        }
        let name = name.to_ascii_lowercase();
        let problem = if RESERVED_HEADERS.contains(&name.as_str())
            || probe.kind() == Kind::Grpc && name == "content-type"
        {
            "which only the prober may set"
        } else if !value.bytes().all(|byte| matches!(byte, b' '..=b'~' | b'\t')) {
            "whose value is not printable ASCII"
        } else if !seen.insert(name.clone()) {
            "which is given twice"
        } else {
            continue;
        };
        return Err(invalid(format!("`probe.headers` has {name:.64}, {problem}")));
    }
    Ok(())
}

fn bounded_duration(
    field: &str,
    given: Option<prost_types::Duration>,
    default_ms: u64,
    bounds_ms: RangeInclusive<u64>,
) -> Result<prost_types::Duration, Refusal> {
    let default = Duration::from_millis(default_ms);
    let min = Duration::from_millis(*bounds_ms.start());
    let max = Duration::from_millis(*bounds_ms.end());
    let span = given.map_or(Ok(default), |given| duration::read(&given, field))?;
    if !(min..=max).contains(&span) {
        return Err(invalid(format!("`{field}` is {span:?}; it must be from {min:?} to {max:?}")));
    }
    Ok(duration::to_wire(span))
}

fn threshold(field: &str, given: u32, default: u32) -> Result<u32, Refusal> {
    match given {
        0 => Ok(default),
        1..=THRESHOLD_MAX => Ok(given),
        _ => Err(invalid(format!("`{field}` is {given}; it must be at most {THRESHOLD_MAX}"))),
    }
}
