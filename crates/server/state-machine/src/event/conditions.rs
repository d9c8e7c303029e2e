//! The conditions of an append: expected versions of streams, and events that must not exist.
//!
//! The second kind is the append condition of dynamic consistency boundaries (dcb.events): a client
//! reads the events that its decision depends on, and appends only if no further one was recorded.

use crate::{
    core::{
        Error, WriteBuffer,
        budget::Budget,
        invalid,
        rows::block::{Block, StoredEvent},
    },
    event::{
        filter::check_indexed,
        index::{IndexMatch, Search},
        stream::{StreamRow, Trims, check_stream, stream_key},
    },
};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    event::v1::{
        AppendCondition, AppendRequest, ExpectedState, append_request::Expected, stream_check,
    },
    refusal,
};
use quorate_store::StoreError;
use quorate_types::plant;

/// The size of the failed checks that a refusal lists, approximately. A status is sent in HTTP/2
/// headers, which have a limit.
const FAILED_BYTES_MAX: usize = 4_096;
/// The size of a failed check without the names of the stream and the expected state.
const FAILED_BYTES: usize = 64;

/// A stream that does not have its expected version.
struct Mismatch<'a> {
    stream: &'a str,
    expected: String,
    actual: u64,
}

/// Checks the conditions of a request without the state.
pub(crate) fn check(request: &AppendRequest) -> Result<(), Refusal> {
    for check in &request.checks {
        check_stream(&check.stream)?;
        if check.expected.is_none() {
            let message = format!("`checks` has no expected state for \"{}\"", check.stream);
            return Err(invalid(message));
        }
        check_expectation(check.expected.map(expected))?;
    }
    let condition = request.condition.as_ref();
    condition.map_or(Ok(()), |c| check_indexed("condition.none_match", &c.none_match))
}

fn expected(expected: stream_check::Expected) -> Expected {
    match expected {
        stream_check::Expected::ExpectedVersion(version) => Expected::ExpectedVersion(version),
        stream_check::Expected::ExpectedState(state) => Expected::ExpectedState(state),
    }
}

/// Whether the conditions of an append hold; `known` has the rows of streams that are loaded. A
/// refusal lists the streams that do not have their expected versions, as far as they fit.
pub(crate) fn hold<'a>(
    buffer: &WriteBuffer<'_>,
    request: &AppendRequest,
    known: impl Fn(&str) -> Option<&'a StreamRow>,
) -> Result<(), Error> {
    let own = request.expected.map(|expected| (&request.stream, expected));
    let others =
        request.checks.iter().filter_map(|check| Some((&check.stream, expected(check.expected?))));
    let mut failed = Vec::new();
    for (name, expected) in own.into_iter().chain(others) {
        let loaded;
        let row = if let Some(row) = known(name) {
            row
        } else {
            loaded = buffer.load::<StreamRow>(&stream_key(name))?.unwrap_or_default();
            &loaded
        };
        failed.extend(mismatch(name, expected, row));
    }
    if !failed.is_empty() {
        return Err(wrong_versions(&failed).into());
    }
    let Some(condition) = &request.condition else { return Ok(()) };
    check_none_match(buffer, condition)
}

/// Refuses an append if a retained event after `condition.after` matches the condition.
fn check_none_match(buffer: &WriteBuffer<'_>, condition: &AppendCondition) -> Result<(), Error> {
    let mut budget = buffer.budget;
    if condition.after > buffer.head.position.value() {
        let message = format!(
            "`condition.after` is {}, but the last position is {}: pass a position that you have read",
            condition.after, buffer.head.position
        );
        return Err(refusal(Reason::FutureRevision, message)
            .with("last_position", buffer.head.position.value())
            .into());
    }
    let found = first_match(buffer, condition, &mut budget)?;
    if budget.is_exceeded() {
        let message = "the condition has to read too many events: pass the last position that you \
                       have read as `condition.after`, or add a type or tag that fewer events have";
        return Err(refusal(Reason::TooLarge, message).with("exceeded", "condition").into());
    }
    let Some(event) = found else { return Ok(()) };
    let StoredEvent { version, position, .. } = event;
    let stream = event.stream();
    let r#type = event.kind();
    let message = format!(
        "event {version} of stream \"{stream}\", of type \"{type}\", matches the condition: read \
         the events after position {} and decide again",
        condition.after
    );
    Err(refusal(Reason::EventMatches, message)
        .with("stream", stream)
        .with("version", version)
        .with("position", position)
        .with("type", r#type)
        .into())
}

/// The first event that matches a condition; `None` also if the budget is exceeded.
fn first_match(
    buffer: &WriteBuffer<'_>,
    condition: &AppendCondition,
    budget: &mut Budget,
) -> Result<Option<StoredEvent>, StoreError> {
    let filters = &condition.none_match;
    let mut trims = Trims::of(buffer)?;
    let mut from = condition.after.saturating_add(1);
    plant!(ConditionSeesLastEvent => from = from.max(buffer.head.position.value()));
    let first = from;
    let mut search = Search::new(buffer, filters, false);
    loop {
        let steps = search.steps();
        let found = search.next(from)?;
        if !budget.spend(search.steps() - steps, 0) {
            return Ok(None);
        }
        match found {
            IndexMatch::At(position) => {
                let block = Block::load(buffer, position)?;
                if !budget.spend(1, block.stored_bytes()) {
                    return Ok(None);
                }
                let is_match =
                    |event: &StoredEvent| event.position >= first && event.is_selected(filters);
                for event in block.events().filter(is_match) {
                    if trims.as_mut().map(|trims| trims.hide(&event)).transpose()? != Some(true) {
                        return Ok(Some(event));
                    }
                }
                from = position + 1;
            }
            IndexMatch::Interrupted(next) => from = next,
            IndexMatch::Nothing => return Ok(None),
        }
    }
}

/// Checks that the expectation about a stream is a known one.
pub(crate) fn check_expectation(expected: Option<Expected>) -> Result<(), Refusal> {
    if let Some(Expected::ExpectedState(state)) = expected
        && ExpectedState::try_from(state).is_err()
    {
        return Err(invalid(format!("unknown `expected_state` {state}")));
    }
    Ok(())
}

/// Checks the expectation about one stream.
pub(crate) fn check_expected(
    name: &str,
    expected: Option<Expected>,
    stream: &StreamRow,
) -> Result<(), Refusal> {
    let mismatch = expected.and_then(|expected| mismatch(name, expected, stream));
    mismatch.map_or(Ok(()), |mismatch| Err(wrong_versions(&[mismatch])))
}

/// How a stream differs from its expected state. A deleted stream does not exist.
fn mismatch<'a>(stream: &'a str, expected: Expected, row: &StreamRow) -> Option<Mismatch<'a>> {
    let actual = if row.exists() { row.version } else { 0 };
    let (holds, expected) = match expected {
        Expected::ExpectedVersion(version) => (actual == version, version.to_string()),
        Expected::ExpectedState(state) => match ExpectedState::try_from(state) {
            Ok(ExpectedState::NoStream) => (actual == 0, "no stream".to_owned()),
            Ok(ExpectedState::Exists) => (actual > 0, "a stream that exists".to_owned()),
            Ok(ExpectedState::Unspecified) | Err(_) => return None,
        },
    };
    (!holds).then_some(Mismatch { stream, expected, actual })
}

fn wrong_versions(failed: &[Mismatch<'_>]) -> Refusal {
    let message = |Mismatch { stream, expected, actual }: &Mismatch<'_>| {
        format!("stream \"{stream}\" is at version {actual}; expected was {expected}")
    };
    let mut bytes = 0;
    let fits = |Mismatch { stream, expected, .. }: &&Mismatch<'_>| {
        bytes += FAILED_BYTES + stream.len() + expected.len();
        bytes <= FAILED_BYTES_MAX
    };
    let listed = &failed[..failed.iter().take_while(fits).count().max(1)];
    let mut sentences: Vec<String> = listed.iter().map(message).collect();
    if failed.len() > listed.len() {
        sentences.push(format!("and {} more", failed.len() - listed.len()));
    }
    let mut refusal = refusal(Reason::WrongExpectedVersion, sentences.join("; "));
    for (n, Mismatch { stream, expected, actual }) in (1..).zip(listed) {
        let key = |key: &str| if n == 1 { key.to_owned() } else { format!("{key}_{n}") };
        refusal = refusal
            .with(&key("stream"), stream)
            .with(&key("expected"), expected)
            .with(&key("actual_version"), actual);
    }
    refusal
}

#[cfg(test)]
mod tests;
