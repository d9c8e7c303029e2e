//! SQL: statements, their results, and the catalog.
//!
//! A statement is retried until a node has accepted it. A query with EMIT CHANGES then survives the
//! loss of its node: another one continues it from the last token. Any other result ends with an error.

#[cfg(feature = "serde")]
pub mod csv;
pub(crate) mod row;
pub(crate) mod statement;
pub(crate) mod view;

use std::{
    collections::VecDeque,
    fmt,
    future::poll_fn,
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use tokio::time::{Duration, Instant, timeout_at};
use tokio_stream::Stream;
use tonic::{Code, Request, Status};

use crate::{
    Client, Error,
    call::{
        Attempts, Limit, RESPONSE_BYTES_MAX,
        resume::{Disposition, Opened, Resume, Resuming},
    },
    client::request_ids::may_retry_with_new_id,
    sql::{row::SqlRow, statement::Sql},
};
use quorate_balance::Picked;
use quorate_proto::{
    Effect, VIEW_WAIT_KEY,
    command::v1::Reason,
    sql::v1::{
        ExecuteRequest, ExecuteResponse, Header, ListDefinitionsRequest, ListDefinitionsResponse,
        ListQueriesRequest, ListQueriesResponse, Progress, Row, Rows, Temporaries,
        execute_response::Part, sql_service_client::SqlServiceClient,
    },
};

/// Every statement that changes something has one of these words.
const CHANGING_WORDS: [&str; 5] = ["CREATE", "DROP", "INSERT", "PAUSE", "RESUME"];

/// The longest that a node waits for materialized views in one call.
const VIEW_WAIT_MAX: Duration = Duration::from_secs(2);

impl Client {
    /// Runs one SQL statement; `docs/guides/sql.md` has the language and an example. When this
    /// returns, a change has taken effect, and a query has started. [`Sql`] adds parameters, and a position
    /// to wait for.
    ///
    /// Not cancel-safe: if dropped, a change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// INVALID_ARGUMENT with the facts `line` and `column` for a wrong statement; ALREADY_EXISTS,
    /// NOT_FOUND or FAILED_PRECONDITION if the catalog does not permit a change; DEADLINE_EXCEEDED
    /// with an unknown outcome; UNAVAILABLE or RESOURCE_EXHAUSTED if no node accepted it; `VIEW_BEHIND`
    /// if a materialized view has not reached the position within the client's timeout.
    pub async fn sql(&self, statement: impl Into<Sql>) -> Result<SqlResult, Error> {
        self.sql_with(statement.into().into()).await
    }

    /// As [`Client::sql`], with a request id or with late events.
    ///
    /// # Errors
    /// As [`Client::sql`].
    pub async fn sql_with(&self, request: ExecuteRequest) -> Result<SqlResult, Error> {
        if !request.request_id.is_empty() {
            return self.open_sql(request).await;
        }
        let identified = || ExecuteRequest { request_id: self.ids.generate(), ..request.clone() };
        let result = self.open_sql(identified()).await;
        if let Err(error) = &result {
            self.ids.correct_clock(error);
        }
        match result {
            Err(error) if may_retry_with_new_id(&error) => self.open_sql(identified()).await,
            settled => settled,
        }
    }

    /// Begins a sequence of statements that share temporary sources and views.
    pub fn sql_script(&self) -> SqlScript {
        SqlScript { client: self.clone(), temporaries: Temporaries::default() }
    }

    /// Lists one page of the sources, views and persistent queries, with their columns.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// UNAVAILABLE or DEADLINE_EXCEEDED if no node responded.
    pub async fn sql_definitions(
        &self,
        request: ListDefinitionsRequest,
    ) -> Result<ListDefinitionsResponse, Error> {
        self.call(request).await
    }

    /// Lists one page of the persistent queries, with their status.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// As [`Client::sql_definitions`].
    pub async fn sql_queries(
        &self,
        request: ListQueriesRequest,
    ) -> Result<ListQueriesResponse, Error> {
        self.call(request).await
    }

    async fn open_sql(&self, request: ExecuteRequest) -> Result<SqlResult, Error> {
        // A query that is mistaken for a change only runs at the leader instead of any node.
        let changes = |word: &str| CHANGING_WORDS.iter().any(|of| of.eq_ignore_ascii_case(word));
        let may_change = request.sql.split(|c: char| !c.is_alphanumeric() && c != '_').any(changes);
        let effect = if may_change { Effect::Write } else { Effect::Read };
        self.retries.called();
        let naming = self.origins(&request).map(|origins| Box::new(self.naming(&origins)));
        let client = naming.as_deref().unwrap_or(self);
        let mut attempts = Attempts::new(client, effect, Limit::Within(self.timeout));
        let deadline = Instant::now() + self.timeout;
        let mut behind = None;
        // The call has no deadline, because that would end its result. It is repeated after short waits
        // instead, so the view's lag is known well before the timeout.
        let wait = (self.timeout / 2).min(VIEW_WAIT_MAX);
        let mut learned: Option<Box<Self>> = None;
        loop {
            let client = learned.as_deref().unwrap_or(client);
            let started = Instant::now();
            let node = match client.pick(&attempts).await {
                Ok(node) => node,
                Err(error) => {
                    attempts.failed(None, started, error).await?;
                    continue;
                }
            };
            let opening =
                Execution(request.clone()).start(client, node.clone(), node.address().into(), wait);
            let (metadata, error) = match timeout_at(deadline, opening).await {
                Ok(Ok(result)) => return Ok(result),
                Ok(Err(status)) => (Box::new(status.metadata().clone()), Error::from(status)),
                Err(_) => return Err(behind.unwrap_or_else(|| attempts.expired())),
            };
            // If the node has not waited for the view, a repetition would not either.
            if error.reason() == Some(Reason::ViewBehind) && started.elapsed() >= wait / 2 {
                behind = Some(error);
                // If this was the first response, the repetition must name its cluster: a restore may follow.
                if naming.is_none() && learned.is_none() {
                    self.history.responded(&metadata);
                    learned = self.origins(&request).map(|origins| Box::new(self.naming(&origins)));
                }
            } else {
                attempts.failed(Some(node.address()), started, error).await?;
            }
        }
    }
}

/// Statements that share temporary sources and views. Those are kept here, not in the cluster.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), quorate_client::Error> {
/// # let cluster = quorate::testing::Cluster::start(1).await;
/// # let client = cluster.client();
/// let mut script = client.sql_script();
/// script.sql("CREATE TEMPORARY VIEW answers AS SELECT 42 AS n").await?;
/// assert!(script.sql("SELECT n FROM answers").await?.next_row().await?.is_some());
/// assert!(client.sql("SELECT n FROM answers").await.is_err());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "it runs nothing by itself"]
pub struct SqlScript {
    client: Client,
    temporaries: Temporaries,
}

impl SqlScript {
    /// As [`Client::sql`].
    ///
    /// # Errors
    /// As [`Client::sql`].
    pub async fn sql(&mut self, statement: impl Into<Sql>) -> Result<SqlResult, Error> {
        self.sql_with(statement.into().into()).await
    }

    /// As [`Client::sql_with`]; sets the request's `temporaries`.
    ///
    /// # Errors
    /// As [`Client::sql`].
    pub async fn sql_with(&mut self, request: ExecuteRequest) -> Result<SqlResult, Error> {
        let temporaries = Some(self.temporaries.clone());
        let result = self.client.sql_with(ExecuteRequest { temporaries, ..request }).await?;
        if let Some(changed) = &result.first.temporaries {
            self.temporaries.clone_from(changed);
        }
        Ok(result)
    }
}

/// The request of a statement, with the last token of its result.
#[derive(Clone)]
struct Execution(ExecuteRequest);

impl Execution {
    async fn start(
        mut self,
        client: &Client,
        node: Picked,
        at: Arc<str>,
        view_wait: Duration,
    ) -> Result<SqlResult, Status> {
        let mut request = Request::new(self.0.clone());
        let wait_ms = u64::try_from(view_wait.as_millis()).unwrap_or(u64::MAX);
        request.metadata_mut().insert(VIEW_WAIT_KEY, wait_ms.into());
        let opened = execute(node, request).await?;
        let cluster = client.history.responded(opened.metadata());
        let mut responses = opened.into_inner();
        let first = responses.message().await?.filter(|response| response.part.is_some());
        let first = first.ok_or_else(|| Status::internal("malformed response: it is empty"))?;
        let responses = if let Some(Part::Header(header)) = &first.part {
            self.0.inferred.clone_from(&header.inferred);
            self.0.resume_token.clone_from(&first.resume_token);
            Some(Box::new(Resuming::opened(client.clone(), self, at, cluster, responses)))
        } else {
            None
        };
        let notes = first.notes.clone();
        let rows = VecDeque::new();
        Ok(SqlResult { first, first_is_read: false, responses, rows, progress: None, notes })
    }
}

async fn execute(node: Picked, request: Request<ExecuteRequest>) -> Opened<ExecuteResponse> {
    let mut stub = SqlServiceClient::new(node).max_decoding_message_size(RESPONSE_BYTES_MAX);
    stub.execute(request).await
}

impl Resume for Execution {
    type Response = ExecuteResponse;

    const ENDS: bool = true;

    async fn open(self, node: Picked) -> Opened<ExecuteResponse> {
        execute(node, Request::new(self.0)).await
    }

    fn survives(&self, error: &Error) -> bool {
        // A query that has filled its node's memory would fill that of each other node in turn.
        let is_too_large =
            error.code() == Code::ResourceExhausted && error.fact("stream").is_none();
        !self.0.resume_token.is_empty() && !is_too_large
    }

    fn advance(&mut self, response: &mut ExecuteResponse) -> Disposition {
        if !response.resume_token.is_empty() {
            self.0.resume_token.clone_from(&response.resume_token);
        }
        match response.part {
            // A part of a later version, or the header of a resumed query.
            None | Some(Part::Header(_)) => Disposition::Skip,
            Some(_) => Disposition::Deliver,
        }
    }
}

/// The result of a statement. Dropping it ends its query.
///
/// As a [`Stream`] it has all parts, including late events and progress; [`SqlResult::next_row`]
/// returns only the rows. The query runs no faster than they are read.
pub struct SqlResult {
    first: ExecuteResponse,
    first_is_read: bool,
    /// `None` after the end.
    responses: Option<Box<Resuming<Execution>>>,
    rows: VecDeque<Row>,
    progress: Option<Progress>,
    notes: Vec<String>,
}

impl SqlResult {
    /// The columns and the kind of the result; `None` for a statement without rows.
    #[must_use]
    pub const fn header(&self) -> Option<&Header> {
        if let Some(Part::Header(header)) = &self.first.part { Some(header) } else { None }
    }

    /// What a change has done, or the result of EXPLAIN or SHOW CREATE; `None` if there are rows.
    #[must_use]
    pub fn text(&self) -> Option<&str> {
        if let Some(Part::Message(text) | Part::Text(text)) = &self.first.part {
            Some(text)
        } else {
            None
        }
    }

    /// The last progress that was read, with the numbers of late and skipped events. It is final
    /// after the end of a SELECT, and then has the result's position, and its log time if it read a view.
    #[must_use]
    pub const fn progress(&self) -> Option<&Progress> {
        self.progress.as_ref()
    }

    /// The notes that were read so far, such as on a misspelt stream or column. They are no errors.
    #[must_use]
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// The next part with its notes. Cancel-safe.
    ///
    /// # Errors
    /// As [`SqlResult::next`].
    pub async fn next_response(&mut self) -> Result<Option<ExecuteResponse>, Error> {
        poll_fn(|context| self.poll_response(context)).await
    }

    fn poll_response(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<ExecuteResponse>, Error>> {
        if !mem::replace(&mut self.first_is_read, true) {
            return Poll::Ready(Ok(Some(self.first.clone())));
        }
        if !self.rows.is_empty() {
            let part = Some(Part::Rows(Rows { rows: mem::take(&mut self.rows).into() }));
            return Poll::Ready(Ok(Some(ExecuteResponse { part, ..Default::default() })));
        }
        let Some(responses) = &mut self.responses else { return Poll::Ready(Ok(None)) };
        let next = ready!(Pin::new(responses).poll_next(context)).transpose();
        match &next {
            Ok(Some(response)) => {
                self.notes.extend_from_slice(&response.notes);
                if let Some(Part::Progress(progress)) = &response.part {
                    self.progress = Some(progress.clone());
                }
            }
            Ok(None) | Err(_) => self.responses = None,
        }
        Poll::Ready(next.map_err(Error::of_query))
    }

    /// The next part; `None` at the end, and after an error. Cancel-safe.
    ///
    /// # Errors
    /// FAILED_PRECONDITION if the query fails on an event or exceeds its limit; RESOURCE_EXHAUSTED
    /// if the node's memory for queries is full; OUT_OF_RANGE if events were removed before it read
    /// them; UNAVAILABLE if its node stopped or cannot serve. EMIT CHANGES then continues on any node
    /// within the client's reconnect timeout, and fails only if that could omit or repeat a row. A new query
    /// starts with the first row again.
    pub async fn next(&mut self) -> Result<Option<Part>, Error> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await.transpose()
    }

    /// The next change; skips all other parts. Cancel-safe.
    ///
    /// # Errors
    /// As [`SqlResult::next`].
    pub async fn next_row(&mut self) -> Result<Option<SqlRow>, Error> {
        loop {
            if let Some(row) = self.rows.pop_front() {
                return Ok(Some(SqlRow { kind: row.kind(), json: row.json }));
            }
            match self.next().await? {
                Some(Part::Rows(Rows { rows })) => self.rows = rows.into(),
                Some(_) => {}
                None => return Ok(None),
            }
        }
    }

    /// All remaining rows of a result that ends. Not cancel-safe: rows that were read are lost.
    ///
    /// # Errors
    /// As [`SqlResult::next`] and [`SqlRow::parse`]; INVALID_ARGUMENT for a query with EMIT CHANGES.
    #[cfg(feature = "serde")]
    pub async fn rows<T: serde::de::DeserializeOwned>(&mut self) -> Result<Vec<T>, Error> {
        if self.header().is_some_and(|header| header.continuous) {
            return Err(Error::invalid(
                "a query with EMIT CHANGES has no final rows; use next_row",
            ));
        }
        let mut rows = Vec::new();
        while let Some(row) = self.next_row().await? {
            rows.push(row.parse()?);
        }
        Ok(rows)
    }
}

impl Stream for SqlResult {
    type Item = Result<Part, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = ready!(self.get_mut().poll_response(context));
        Poll::Ready(next.map(|response| response?.part).transpose())
    }
}

impl fmt::Debug for SqlResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqlResult").field("first", &self.first).finish_non_exhaustive()
    }
}

#[cfg(all(test, feature = "serde"))]
mod tests {
    use super::*;
    use quorate_proto::sql::v1::ChangeKind;

    #[test]
    fn a_double_is_parsed_to_its_last_bit() {
        let mut rng = quorate_types::Rng::new(1);
        let doubles = (0..1_000).map(|_| f64::from_bits(rng.next_u64()));
        for double in doubles.filter(|double| double.is_finite()) {
            let row = SqlRow { kind: ChangeKind::Insert, json: format!("{double:e}") };
            assert_eq!(row.parse::<f64>().unwrap().to_bits(), double.to_bits());
        }
    }
}
