//! Appends the batches of an input in order, while a task parses the next ones.
//!
//! Every event has an id, so a batch is sent again after an outage and is appended once. Only one
//! batch is in flight, which keeps the order of the input.

use tokio::{
    sync::mpsc,
    time::{Duration, Instant, sleep},
};
use tonic::Code;

use crate::cli::{
    Error, OutputFormat,
    context::Context,
    event::batches::{Batch, Batches, Parser, is_too_large},
    output::{Progress, Shown, printable, say},
};
use quorate_client::Reason;
use quorate_proto::event::v1::{
    AppendRequest, AppendResponse, AppendedStream, Event, ExpectedState, ReadRequest,
    RecordedEvent, append_request::Expected,
};
use quorate_state_machine::needs_record_limits;

/// How many parsed batches wait for their turn.
const BATCHES_AHEAD: usize = 2;

/// After how many events the progress is updated.
const PROGRESS_EVENTS: u64 = 1_000;

/// The pause before a batch is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The most streams that a summary names.
const STREAMS_NAMED_MAX: usize = 10;

/// What happens to events whose ids exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Existing {
    /// A batch is atomic: it is refused if only some of its events exist.
    WholeBatches,
    /// Each one is passed over. The events are copies, perhaps of Kafka's records.
    Any,
    /// Like `Any` if it has the same event time, and also if an expected version includes it.
    Rows,
    /// Each one with the same event time is passed over. An id depends on all earlier events.
    Prefix,
}

/// What was appended.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    pub(crate) appended: u64,
    pub(crate) existing: u64,
    /// The first and last version in each stream; `None` if there are too many streams.
    pub(crate) streams: Option<Vec<AppendedStream>>,
    pub(crate) positions: Option<(u64, u64)>,
}

impl Summary {
    fn include(&mut self, answer: &AppendResponse) {
        let (first, _) = self.positions.unwrap_or((answer.first_position, 0));
        self.positions = Some((first, answer.last_position));
        let Some(streams) = &mut self.streams else { return };
        let only = [AppendedStream {
            stream: answer.stream.clone(),
            first_version: answer.first_version,
            last_version: answer.last_version,
        }];
        for run in if answer.streams.is_empty() { &only[..] } else { &answer.streams[..] } {
            match streams.iter_mut().find(|known| known.stream == run.stream) {
                Some(known) => known.last_version = run.last_version,
                None => streams.push(run.clone()),
            }
        }
        if streams.len() > STREAMS_NAMED_MAX {
            self.streams = None;
        }
    }

    /// The versions and positions as text; `None` without any.
    pub(crate) fn places(&self) -> Option<String> {
        let (first, last) = self.positions?;
        let versions = |run: &AppendedStream| {
            let versions = range("version", run.first_version, run.last_version);
            format!("{}: {versions}", printable(&run.stream))
        };
        let streams = match &self.streams {
            Some(streams) => streams.iter().map(versions).collect::<Vec<_>>().join("; "),
            None => {
                let count = self.appended + self.existing;
                format!("{count} events in more than {STREAMS_NAMED_MAX} streams")
            }
        };
        Some(format!("{streams}, {}", range("position", first, last)))
    }
}

pub(crate) fn range(what: &str, first: u64, last: u64) -> String {
    if first == last { format!("{what} {first}") } else { format!("{what}s {first} to {last}") }
}

/// Appends all events. `request` has the stream and the conditions of the first batch.
pub(crate) async fn send<P: Parser + Send + 'static>(
    context: &Context,
    mut batches: Batches<P>,
    request: AppendRequest,
    existing: Existing,
) -> Result<Summary, Error> {
    let (parsed, mut waiting) = mpsc::channel(BATCHES_AHEAD);
    let parser = tokio::spawn(async move {
        while let Some(batch) = batches.next().await? {
            let percent = batches.percent();
            if parsed.send((batch, percent)).await.is_err() {
                break;
            }
        }
        Ok::<_, Error>(())
    });
    let summary = Summary { streams: Some(Vec::new()), ..Default::default() };
    let mut sender = Sender { context, request, existing, summary, version: 0, has_warned: false };
    let mut progress = Progress::every(PROGRESS_EVENTS);
    while let Some((batch, percent)) = waiting.recv().await {
        sender.batch(batch).await?;
        progress.share(sender.summary.appended + sender.summary.existing, "events", percent);
    }
    parser.await.map_err(|error| Error::failed(error.to_string()))??;
    Ok(sender.summary)
}

struct Sender<'a> {
    context: &'a Context,
    /// The next request, without its events.
    request: AppendRequest,
    existing: Existing,
    summary: Summary,
    /// The highest version of the events so far.
    version: u64,
    /// Whether the warning that event times cannot be compared was printed.
    has_warned: bool,
}

impl Sender<'_> {
    async fn batch(&mut self, mut batch: Batch) -> Result<(), Error> {
        batch.record_limits = self.existing == Existing::Any
            && batch.lines().iter().any(|(_, event)| needs_record_limits(event));
        let is_resuming = self.summary.existing > 0 && self.summary.appended == 0;
        if is_resuming && let Some(version) = self.existing_version(&batch).await {
            self.summary.existing += batch.len();
            self.require(version);
            return Ok(());
        }
        let mut stack = vec![batch];
        while let Some(batch) = stack.pop() {
            self.refuse_cut_row(&batch).await?;
            let mut result = self.append(&batch, self.request.expected).await;
            if result.as_ref().is_err_and(|error| self.is_repeated_row(error)) {
                // `NoStream` cannot hold, so nothing is appended. But the server checks ids first,
                // and reports equal events as a duplicate.
                let never = Expected::ExpectedState(ExpectedState::NoStream.into());
                result = self.append(&batch, Some(never)).await;
            }
            match result {
                Ok((answer, was_in_doubt)) => {
                    if answer.duplicate {
                        self.compare_times(&batch, answer.first_version).await?;
                    }
                    // After an attempt with an unknown outcome, a duplicate is our own append.
                    let is_new = !answer.duplicate || (was_in_doubt && !is_resuming);
                    self.record(&answer, batch.len(), is_new)?;
                }
                Err(error) if self.may_split(&error) => batch.split(error, &mut stack)?,
                Err(error) => return Err(batch.failed(error)),
            }
        }
        Ok(())
    }

    /// Whether a row exists at or before the expected version, which the server takes for no retry.
    fn is_repeated_row(&self, error: &quorate_client::Error) -> bool {
        let Some(Expected::ExpectedVersion(expected)) = self.request.expected else { return false };
        self.existing == Existing::Rows && version_of_id(error).is_some_and(|at| at <= expected)
    }

    /// Up to `limit` events of the stream.
    async fn stored(
        &self,
        from: u64,
        limit: u64,
    ) -> Result<Vec<RecordedEvent>, quorate_client::Error> {
        let stream = self.request.stream.clone();
        let request = ReadRequest { stream, from, limit, ..Default::default() };
        let mut read = self.context.client.events().read(request);
        let mut events = Vec::new();
        while let Some(page) = read.next().await? {
            events.extend(page.events);
        }
        Ok(events)
    }

    /// Fails if rows that exist from this version on have other times. The server compares the rest.
    async fn compare_times(&mut self, batch: &Batch, first: u64) -> Result<(), Error> {
        if !matches!(self.existing, Existing::Rows | Existing::Prefix) {
            return Ok(());
        }
        let stored = match self.stored(first, batch.len()).await {
            Ok(stored) => stored,
            Err(error) if matches!(error.code(), Code::PermissionDenied | Code::OutOfRange) => {
                if !std::mem::replace(&mut self.has_warned, true) {
                    say(&format!("warning: cannot compare the times of existing rows: {error}"));
                }
                return Ok(());
            }
            Err(error) => return Err(batch.failed(error)),
        };
        // Compaction may have removed some of them.
        let mut pairs = stored.iter().filter_map(|old| {
            let index = usize::try_from(old.version.checked_sub(first)?).ok()?;
            Some((batch.lines().get(index)?, old))
        });
        let Some(((line, new), old)) =
            pairs.find(|((_, new), old)| new.event_time != old.event_time)
        else {
            return Ok(());
        };
        let [old, new] = [old.event_time, new.event_time]
            .map(|time| time.map_or_else(|| "none".to_owned(), |time| time.to_string()));
        Err(conflict(*line, &format!("the row exists with the event time {old}, not {new}")))
    }

    /// Fails if an earlier load has ended with only the beginning of the batch's first row.
    async fn refuse_cut_row(&self, batch: &Batch) -> Result<(), Error> {
        if self.existing != Existing::Prefix || self.version == 0 || self.summary.appended > 0 {
            return Ok(());
        }
        let (line, new) = &batch.lines()[0];
        let next = self.stored(self.version + 1, 1).await.unwrap_or_default();
        match next.first().filter(|old| is_cut(old, new)) {
            Some(old) => {
                let why = format!("version {} has only the beginning of this row", old.version);
                Err(conflict(*line, &why))
            }
            None => Ok(()),
        }
    }

    /// Whether halves may succeed: some events exist, or one is in the batch twice.
    fn may_split(&self, error: &quorate_client::Error) -> bool {
        let has_known =
            matches!(error.reason(), Some(Reason::EventIdExists | Reason::InvalidArgument));
        is_too_large(error) || (has_known && self.existing != Existing::WholeBatches)
    }

    /// The version of the batch's last event, if the whole batch is stored as it is. No stream has
    /// the expected version, so nothing is appended; but ids are checked before conditions.
    async fn existing_version(&self, batch: &Batch) -> Option<u64> {
        if self.existing != Existing::Prefix || self.request.condition.is_some() {
            return None;
        }
        let probe = AppendRequest {
            stream: self.request.stream.clone(),
            events: vec![batch.last().clone()],
            expected: Some(Expected::ExpectedVersion(u64::MAX)),
            ..Default::default()
        };
        let error = self.context.client.events().append(probe).await.err()?;
        let version = version_of_id(&error)?;
        let stored = self.stored(version.checked_sub(batch.len())? + 1, batch.len()).await.ok()?;
        let is_same = stored.len() == batch.lines().len()
            && batch.lines().iter().zip(&stored).all(|((_, new), old)| {
                (&new.id, &new.r#type, &new.data, &new.key, new.event_time)
                    == (&old.id, &old.r#type, &old.data, &old.key, old.event_time)
            });
        is_same.then_some(version)
    }

    /// Also returns whether an earlier attempt may have appended the batch. Once the cluster has
    /// answered, an outage may last as long as that of a stream.
    async fn append(
        &self,
        batch: &Batch,
        expected: Option<Expected>,
    ) -> Result<(AppendResponse, bool), quorate_client::Error> {
        let client = &self.context.client;
        let start = Instant::now();
        let has_begun = self.summary.appended + self.summary.existing > 0;
        let mut is_in_doubt = false;
        loop {
            let mut request = AppendRequest {
                events: batch.events(),
                expected,
                record_limits: batch.record_limits,
                ..self.request.clone()
            };
            if !request.stream.is_empty() {
                request.events.iter_mut().for_each(|event| event.stream.clear());
            }
            let error = match client.events().append(request).await {
                Ok(answer) => return Ok((answer, is_in_doubt)),
                Err(error) => error,
            };
            is_in_doubt |= error.outcome_unknown();
            let is_transient = error.outcome_unknown()
                || matches!(error.code(), Code::Unavailable | Code::DeadlineExceeded)
                || matches!(error.reason(), Some(Reason::Overloaded | Reason::RateLimited));
            if !(has_begun && is_transient && start.elapsed() < client.reconnect_timeout()) {
                return Err(error);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    fn record(&mut self, answer: &AppendResponse, count: u64, is_new: bool) -> Result<(), Error> {
        if is_new {
            self.summary.appended += count
        } else {
            self.summary.existing += count
        }
        if is_new || self.existing == Existing::WholeBatches {
            self.summary.include(answer);
        }
        self.require(answer.last_version);
        if let Some(condition) = &mut self.request.condition {
            condition.after = condition.after.max(answer.last_position);
        }
        if self.context.show.format != OutputFormat::ProtoJson {
            return Ok(());
        }
        // The rest of the input is appended even if the reader of the output has left.
        self.context
            .show
            .message(answer, |_| Shown::Lines(Vec::new()))
            .or_else(Error::unless_closed)
    }

    /// After `--expect`, the next batch requires that no other writer came in between.
    fn require(&mut self, version: u64) {
        self.version = self.version.max(version);
        self.request.expected = self.request.expected.map(|expected| match expected {
            Expected::ExpectedVersion(known) => Expected::ExpectedVersion(known.max(version)),
            Expected::ExpectedState(_) => Expected::ExpectedVersion(version),
        });
    }
}

/// The version of the event whose id made an append fail.
fn version_of_id(error: &quorate_client::Error) -> Option<u64> {
    if error.reason() != Some(Reason::EventIdExists) {
        return None;
    }
    error.fact("version")?.parse().ok()
}

/// The error for a row that is stored differently.
fn conflict(line: u64, why: &str) -> Error {
    Error::failed(format!("line {line}: {why}")).with_status(Code::AlreadyExists)
}

/// Whether `old` is the row `new` without the end of its last cell, which can change its JSON type.
fn is_cut(old: &RecordedEvent, new: &Event) -> bool {
    let [short, long] = [&old.data, &new.data]
        .map(|data| String::from_utf8_lossy(data.as_deref().unwrap_or_default()).replace('"', ""));
    let begin = short.strip_suffix("null}").or_else(|| short.strip_suffix('}'));
    old.id != new.id
        && old.r#type == new.r#type
        && short != long
        && begin.is_some_and(|begin| long.starts_with(begin))
}
