//! SQL: statements, their results, and the catalog.
//!
//! A statement is retried until a node has accepted it. A result is never resumed, because the
//! state of its query is lost with the node: it ends with an error, and repeats no row.

use std::{
    collections::VecDeque,
    fmt,
    future::poll_fn,
    mem,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::time::{Instant, timeout_at};
use tokio_stream::Stream;
use tonic::{Status, Streaming};

use crate::{
    Client, Error,
    call::{ANSWER_BYTES_MAX, Attempts, Limit, router::Effect, stack::Node},
};
use quorate_proto::sql::v1::{
    ChangeKind, ExecuteRequest, ExecuteResponse, Header, ListDefinitionsRequest,
    ListDefinitionsResponse, ListQueriesRequest, ListQueriesResponse, Progress, Row, Rows,
    execute_response::Part, sql_service_client::SqlServiceClient,
};

/// Every statement that changes something has one of these words.
const CHANGING_WORDS: [&str; 5] = ["CREATE", "DROP", "INSERT", "PAUSE", "RESUME"];

impl Client {
    /// Runs one SQL statement; `docs/guides/sql.md` has the language and an example. When this
    /// returns, a change has taken effect, and a query has started.
    ///
    /// Not cancel-safe: if dropped, a change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// INVALID_ARGUMENT with the facts `line` and `column` for a wrong statement; ALREADY_EXISTS,
    /// NOT_FOUND or FAILED_PRECONDITION if the catalog does not permit a change; DEADLINE_EXCEEDED
    /// with an unknown outcome; UNAVAILABLE or RESOURCE_EXHAUSTED if no node accepted it.
    pub async fn sql(&self, statement: impl Into<String>) -> Result<SqlResult, Error> {
        self.sql_with(ExecuteRequest { sql: statement.into(), ..Default::default() }).await
    }

    /// As [`Client::sql`], with a request id or with late events.
    ///
    /// # Errors
    /// As [`Client::sql`].
    pub async fn sql_with(&self, request: ExecuteRequest) -> Result<SqlResult, Error> {
        if !request.request_id.is_empty() {
            return self.open_sql(request).await;
        }
        let identified = || ExecuteRequest { request_id: self.ids.draw(), ..request.clone() };
        match self.open_sql(identified()).await {
            Err(error) if self.ids.may_draw_again(&error) => self.open_sql(identified()).await,
            settled => settled,
        }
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
        self.read(request).await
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
        self.read(request).await
    }

    async fn open_sql(&self, request: ExecuteRequest) -> Result<SqlResult, Error> {
        // A query that is mistaken for a change only runs at the leader instead of any node.
        let changes = |word: &str| CHANGING_WORDS.iter().any(|of| of.eq_ignore_ascii_case(word));
        let may_change = request.sql.split(|c: char| !c.is_alphanumeric() && c != '_').any(changes);
        let effect = if may_change { Effect::Write } else { Effect::Read };
        self.retries.called();
        let mut attempts = Attempts::new(self, effect, Limit::Within(self.timeout));
        let deadline = Instant::now() + self.timeout;
        loop {
            let started = Instant::now();
            let node = match self.pick(&attempts).await {
                Ok(node) => node,
                Err(error) => {
                    attempts.failed(None, started, error).await?;
                    continue;
                }
            };
            let opening = SqlResult::open(Node::Right(node.clone()), request.clone());
            match timeout_at(deadline, opening).await {
                Ok(Ok(result)) => return Ok(result),
                Ok(Err(status)) => {
                    attempts.failed(Some(node.address()), started, status.into()).await?
                }
                Err(_) => return Err(attempts.expired()),
            }
        }
    }
}

/// The result of a statement. Dropping it ends its query.
///
/// As a [`Stream`] it has all parts, including late events and progress; [`SqlResult::next_row`]
/// returns only the rows. The query runs no faster than they are read.
pub struct SqlResult {
    first: Part,
    first_is_read: bool,
    /// `None` after the end.
    responses: Option<Box<Streaming<ExecuteResponse>>>,
    rows: VecDeque<Row>,
    progress: Option<Progress>,
}

/// A change of a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SqlRow {
    /// What happens to the row; always an insert unless the result is updating.
    pub kind: ChangeKind,
    /// The row as a JSON object with one field for each column.
    pub json: String,
}

#[cfg(feature = "serde")]
impl SqlRow {
    /// The row as a value whose fields have the names of columns.
    ///
    /// # Errors
    /// INVALID_ARGUMENT if the row does not fit the type.
    pub fn parse<T: serde::de::DeserializeOwned>(&self) -> Result<T, Error> {
        serde_json::from_str(&self.json).map_err(|error| {
            Error::invalid(format!("a row does not fit {}: {error}", std::any::type_name::<T>()))
        })
    }
}

impl SqlResult {
    async fn open(node: Node, request: ExecuteRequest) -> Result<Self, Status> {
        let mut stub = SqlServiceClient::new(node).max_decoding_message_size(ANSWER_BYTES_MAX);
        let mut responses = stub.execute(request).await?.into_inner();
        let first = responses.message().await?.and_then(|response| response.part);
        let first = first.ok_or_else(|| Status::internal("malformed response: it is empty"))?;
        let responses = matches!(first, Part::Header(_)).then(|| Box::new(responses));
        Ok(Self { first, first_is_read: false, responses, rows: VecDeque::new(), progress: None })
    }

    /// The columns and the kind of the result; `None` for a statement without rows.
    #[must_use]
    pub const fn header(&self) -> Option<&Header> {
        if let Part::Header(header) = &self.first { Some(header) } else { None }
    }

    /// What a change has done, or the result of EXPLAIN or SHOW CREATE; `None` if there are rows.
    #[must_use]
    pub fn text(&self) -> Option<&str> {
        if let Part::Message(text) | Part::Text(text) = &self.first { Some(text) } else { None }
    }

    /// The last progress that was read, with the numbers of late and skipped events. It is final
    /// after the end of a SELECT.
    #[must_use]
    pub const fn progress(&self) -> Option<&Progress> {
        self.progress.as_ref()
    }

    /// The next part; `None` at the end, and after an error. Cancel-safe.
    ///
    /// # Errors
    /// FAILED_PRECONDITION if the query fails on an event or exceeds its limit; RESOURCE_EXHAUSTED
    /// if the node's memory for queries is full; OUT_OF_RANGE if events were removed before it read
    /// them; UNAVAILABLE if its node stopped or cannot serve. A new query starts with the first row
    /// again.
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
        let this = self.get_mut();
        if !mem::replace(&mut this.first_is_read, true) {
            return Poll::Ready(Some(Ok(this.first.clone())));
        }
        if !this.rows.is_empty() {
            let rows = mem::take(&mut this.rows).into();
            return Poll::Ready(Some(Ok(Part::Rows(Rows { rows }))));
        }
        while let Some(responses) = &mut this.responses {
            match ready!(Pin::new(responses).poll_next(context)) {
                Some(Ok(ExecuteResponse { part: Some(part) })) => {
                    if let Part::Progress(progress) = &part {
                        this.progress = Some(progress.clone());
                    }
                    return Poll::Ready(Some(Ok(part)));
                }
                // A part of a later version.
                Some(Ok(_)) => {}
                Some(Err(status)) => {
                    this.responses = None;
                    return Poll::Ready(Some(Err(Error::from(status).of_query())));
                }
                None => this.responses = None,
            }
        }
        Poll::Ready(None)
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
