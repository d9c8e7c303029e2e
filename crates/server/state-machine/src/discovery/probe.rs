//! The bounds and defaults of a probe. Which addresses may be probed is a setting of each node.

use core::ops::RangeInclusive;

use crate::{apply::outcome::invalid, duration, limits::check_text};
use quorate_proto::{
    command::v1::Refusal,
    discovery::v1::{Probe, probe::Kind},
};
use quorate_types::Duration;

/// The largest threshold, in probes.
const THRESHOLD_MAX: u32 = 100;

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
    Ok(Probe {
        interval: Some(span("probe.interval", probe.interval, 5_000, 100..=3_600_000)?),
        timeout: Some(span("probe.timeout", probe.timeout, 2_000, 10..=10_000)?),
        failure_threshold: threshold("probe.failure_threshold", probe.failure_threshold, 3)?,
        success_threshold: threshold("probe.success_threshold", probe.success_threshold, 1)?,
        ..probe.clone()
    })
}

fn span(
    field: &str,
    given: Option<prost_types::Duration>,
    default_ms: u64,
    bounds_ms: RangeInclusive<u64>,
) -> Result<prost_types::Duration, Refusal> {
    let [default, min, max] =
        [default_ms, *bounds_ms.start(), *bounds_ms.end()].map(Duration::from_millis);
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
