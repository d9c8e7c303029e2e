//! The options in `WITH (..)` of CREATE QUERY and RESUME QUERY.

use quorate_proto::sql::v1::QueryOptions;
use quorate_sql::{Limits, SqlError, SqlErrorKind};
use quorate_types::parse_bytes;

/// The highest 'max-memory', in bytes.
const MEMORY_BYTES_MAX: u64 = 4 << 30;

/// Parses the options of a statement. The statement may have 'late-stream' only if `late` can take
/// the name.
pub(crate) fn parse(
    sql: &str,
    pairs: &[(String, String)],
    mut late: Option<&mut String>,
) -> Result<QueryOptions, SqlError> {
    let mut options = QueryOptions::default();
    for (key, value) in pairs {
        let wrong = |expected: &str| {
            error_at(sql, key, format!("'{key}' is '{value}'; expected {expected}"))
        };
        let size = |max: u64| {
            let bytes = parse_bytes(value).ok().filter(|bytes| (1 << 10..=max).contains(bytes));
            bytes.ok_or_else(|| wrong(&format!("a size from '1KiB' to '{}GiB'", max >> 30)))
        };
        match (key.as_str(), value.as_str()) {
            ("max-state", _) => {
                let message =
                    "'max-state' no longer exists, because the state is on disk; leave it out";
                return Err(error_at(sql, key, message.into()));
            }
            ("max-memory", _) => options.max_memory_bytes = Some(size(MEMORY_BYTES_MAX)?),
            ("on-trimmed", "skip" | "fail") => options.skip_trimmed = Some(value == "skip"),
            ("on-error", "skip" | "fail") => options.skip_invalid = Some(value == "skip"),
            ("on-trimmed" | "on-error", _) => return Err(wrong("'fail' or 'skip'")),
            ("skip-position", _) => {
                let position = value.parse().map_err(|_| wrong("the position of an event"))?;
                options.skip_position = Some(position);
            }
            ("late-stream", "") => return Err(wrong("the name of a stream")),
            ("late-stream", _) => {
                let fixed = || error_at(sql, key, "only CREATE QUERY can set 'late-stream'".into());
                late.as_deref_mut().ok_or_else(fixed)?.clone_from(value);
            }
            _ => {
                let message = format!(
                    "unknown option '{key}'; expected 'max-memory', 'late-stream', 'on-error', \
                     'on-trimmed' or 'skip-position'"
                );
                return Err(error_at(sql, key, message));
            }
        }
    }
    Ok(options)
}

/// An error at the place of an option's key.
pub(crate) fn error_at(sql: &str, key: &str, message: String) -> SqlError {
    let before = &sql[..sql.find(&format!("'{key}'")).unwrap_or(0)];
    let column = before.chars().rev().take_while(|&c| c != '\n').count() as u32 + 1;
    let line = before.split('\n').count() as u32;
    SqlError {
        line,
        column,
        message,
        missing: None,
        unknown_column: None,
        kind: SqlErrorKind::Other,
    }
}

pub(crate) fn limits(options: &QueryOptions) -> Limits {
    let limit = |bytes| Limits { memory_bytes: usize::try_from(bytes).unwrap_or(usize::MAX) };
    options.max_memory_bytes.map_or_else(Limits::default, limit)
}
