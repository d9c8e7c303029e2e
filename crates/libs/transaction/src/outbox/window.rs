//! Which part of the table a poll reads.
//!
//! While an old snapshot is open, the database keeps deleted rows, and a scan from the lowest id passes
//! them all. So a poll reads only where rows can still appear, which includes those that commit late.
//!
//! * PostgreSQL works in rounds. Each relays the rows that one snapshot shows and the previous one did
//!   not, by their ids. The column `xact` identifies them exactly.
//! * MySQL shows uncommitted rows. A poll reads the newest ids, and the older ones that were uncommitted.
//!   An `INSERT` reserves its ids at once and may write them late, so rows at the edge lead to their neighbours.
//!
//! A rare scan of the whole table finds rows whose `id` or `xact` was set by hand.

use std::{collections::VecDeque, mem, time::Duration};

use tokio::time::Instant;

use super::{
    error::Error,
    table::{Connection, Row, list},
};

/// The maximum number of rows in a batch. An append takes that many streams, and all their tags.
const BATCH_ROWS_MAX: usize = 100;

/// The number of ids that a round reads as one range, and the newest ids that MySQL always reads.
const RANGE_IDS: i64 = 1_024;

/// The time within which MySQL is assumed to write a row after it has chosen its id.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The maximum number of older ids that a poll of MySQL reads one by one.
const LATE_IDS_MAX: usize = 1_000;

/// The largest `auto_increment_increment` with which the edge of the newest ids is recognised.
const ID_STEP_MAX: i64 = 64;

/// The shortest pause between two scans of the whole table.
const SCAN_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The pause after a scan of the whole table, as a multiple of its duration, and the longest pause.
const MYSQL_SCAN_PAUSE_FACTOR: u32 = 1_000;
const MYSQL_SCAN_PAUSE_MAX: Duration = Duration::from_secs(60);

/// In PostgreSQL a scan hardly ever finds a row, so the pauses are longer.
const POSTGRES_SCAN_PAUSE_FACTOR: u32 = 10_000;
const POSTGRES_SCAN_PAUSE_MAX: Duration = Duration::from_secs(3_600);

/// Reading one late id costs as much as passing this many ids in a range.
const LATE_ID_COST: i64 = 64;

/// Where all rows are that are not yet relayed.
#[derive(Clone, Debug)]
pub(super) struct Unread {
    /// The server of which this is true. Another one may use the same numbers again.
    server: String,
    /// Rows with this id or a higher one are unread; `i64::MAX` selects none.
    from: i64,
    /// The lower ids that are unread too.
    late: Vec<i64>,
    /// The rows that this snapshot of PostgreSQL did not show are unread too.
    snapshot: Option<String>,
}

impl Default for Unread {
    fn default() -> Self {
        Self { server: String::new(), from: i64::MIN, late: Vec::new(), snapshot: None }
    }
}

impl Unread {
    pub(super) fn encode(&self) -> String {
        serde_json::json!([self.server, self.from, self.late, self.snapshot]).to_string()
    }

    /// What a relay has stored, if it is still true.
    pub(super) async fn decode(
        connection: &mut Connection,
        text: &str,
    ) -> Result<Option<Self>, Error> {
        let Ok((server, from, late, snapshot)) = serde_json::from_str(text) else {
            return Ok(None);
        };
        let unread = Self { server, from, late, snapshot };
        // The snapshot becomes part of a statement, so it must not be able to inject SQL.
        let mut bytes = unread.snapshot.iter().flat_map(|snapshot| snapshot.bytes());
        let is_safe = bytes.all(|byte| b"0123456789:,".contains(&byte));
        let is_true = is_safe && unread.fits(&Head::read(connection).await?);
        Ok(is_true.then_some(unread))
    }

    fn fits(&self, head: &Head) -> bool {
        self.server == head.server && self.from <= head.next_id
    }

    /// The table with a condition for these rows, to follow `FROM`. Select more than `id` from it, or
    /// MySQL scans the whole index of a table that it takes for empty.
    pub(super) fn rows(&self, connection: &Connection) -> String {
        let mut terms = Vec::new();
        if self.from < i64::MAX {
            terms.push(format!("id >= {}", self.from));
        }
        if !self.late.is_empty() {
            terms.push(format!("id IN ({})", list(&self.late)));
        }
        // The upper bound omits the numbers in a dump of another server.
        terms.extend(self.snapshot.iter().map(|snapshot| {
            format!(
                "xact >= pg_snapshot_xmax('{snapshot}')
                AND xact < pg_snapshot_xmax(pg_current_snapshot())
                OR xact = ANY (ARRAY (SELECT pg_snapshot_xip('{snapshot}')))"
            )
        }));
        let hint = if connection.is_postgres() { "" } else { "FORCE INDEX (PRIMARY)" };
        let condition = if terms.is_empty() { "FALSE".to_owned() } else { terms.join(" OR ") };
        format!("quorate_outbox {hint} WHERE {condition}")
    }
}

/// How far a server is.
#[derive(Clone, Debug)]
struct Head {
    server: String,
    /// MySQL's next id.
    next_id: i64,
    /// PostgreSQL's snapshot.
    snapshot: Option<String>,
}

const POSTGRES_HEAD: &str =
    "extract(epoch FROM pg_postmaster_start_time()), NULL, pg_current_snapshot()";

impl Head {
    async fn read(connection: &mut Connection) -> Result<Self, Error> {
        let select = if connection.is_postgres() {
            format!("SELECT {POSTGRES_HEAD}")
        } else {
            // MySQL would answer from a cache; MariaDB ignores the comment.
            "SET @quorate = 0 /*!80003 , information_schema_stats_expiry = 0 */;
            SELECT concat_ws(' ', @@hostname, @@server_id, unix_timestamp(create_time)),
            coalesce(auto_increment, 0), NULL FROM information_schema.tables
            WHERE table_schema = database() AND table_name = 'quorate_outbox'"
                .to_owned()
        };
        connection.query(&select).await?.last().map(Self::of).ok_or(Error::NoTable)
    }

    fn of(row: &Row) -> Self {
        let server = row.text(0).unwrap_or_default();
        let next_id = row.number(1);
        Self { server, next_id: next_id.unwrap_or(i64::MAX), snapshot: row.text(2) }
    }
}

/// What the relays of a process know about a table. It stays true whichever relay holds the lock.
#[derive(Debug, Default)]
pub(super) struct Window {
    unread: Unread,
    /// The snapshot of PostgreSQL's round, and the ranges of ids that remain of it.
    round: Option<(Head, VecDeque<(i64, i64)>)>,
    /// An earlier head of MySQL, and when the rows below it are written.
    settling: Option<(Head, Instant)>,
    next_scan: Option<Instant>,
    /// How many ids were left behind since [`Window::take_progress`].
    progress: i64,
    /// The first id of PostgreSQL's last batch.
    last_id: i64,
    /// Whether `unread` was stored during this round. It is then stored again at the round's end.
    is_long_round: bool,
}

impl Window {
    /// The first rows, with the columns id, batch and bytes. It returns them again until they are deleted.
    pub(super) async fn poll(&mut self, connection: &mut Connection) -> Result<Vec<Row>, Error> {
        let start = Instant::now();
        let is_due = self.next_scan.is_none_or(|time| time <= start);
        let mut is_scan_pending = is_due;
        let rows = if connection.is_postgres() {
            self.poll_postgres(connection, &mut is_scan_pending).await?
        } else {
            is_scan_pending = false;
            self.poll_mysql(connection, is_due).await?
        };
        if is_due && !is_scan_pending {
            // Scans get a fixed small share of the time.
            let pause = if connection.is_postgres() {
                (start.elapsed() * POSTGRES_SCAN_PAUSE_FACTOR).min(POSTGRES_SCAN_PAUSE_MAX)
            } else {
                (start.elapsed() * MYSQL_SCAN_PAUSE_FACTOR).min(MYSQL_SCAN_PAUSE_MAX)
            };
            self.next_scan = Some(Instant::now() + pause.max(SCAN_INTERVAL_MIN));
        }
        Ok(rows)
    }

    pub(super) const fn unread(&self) -> &Unread {
        &self.unread
    }

    /// Whether so many rows were left behind that [`Window::unread`] is worth storing again.
    pub(super) const fn take_progress(&mut self) -> bool {
        let is_far = self.progress >= RANGE_IDS;
        if is_far {
            self.progress = 0;
            self.is_long_round = self.round.is_some();
        }
        is_far
    }

    /// Continues the round, or begins one. Only a new round can scan the whole table; it clears `scans`.
    async fn poll_postgres(
        &mut self,
        connection: &mut Connection,
        scans: &mut bool,
    ) -> Result<Vec<Row>, Error> {
        loop {
            let Some((head, ranges)) = &mut self.round else {
                if self.begin_round(connection, mem::take(scans)).await? {
                    continue;
                }
                return Ok(Vec::new());
            };
            let Some((low, high)) = ranges.front_mut() else {
                let server = head.server.clone();
                let snapshot = head.snapshot.clone();
                self.unread = Unread { server, from: i64::MAX, late: Vec::new(), snapshot };
                self.round = None;
                if mem::take(&mut self.is_long_round) {
                    self.progress = RANGE_IDS;
                }
                continue;
            };
            // A newer row must wait: one that committed before it may lie behind this range.
            let rows = format!(
                "quorate_outbox WHERE id BETWEEN {low} AND {high}
                AND (pg_visible_in_snapshot(xact, '{}')
                OR xact >= pg_snapshot_xmax(pg_current_snapshot()))",
                head.snapshot.as_deref().unwrap_or_default()
            );
            let rows = first_rows(connection, &rows).await?;
            let Some(first) = rows.first().and_then(|row| row.number(0)) else {
                ranges.pop_front();
                continue;
            };
            *low = first;
            let passed = first.saturating_sub(mem::replace(&mut self.last_id, first));
            self.progress = self.progress.saturating_add(passed.saturating_abs());
            // Within a backlog, the id describes the rest best. After a late row come deleted ones.
            let end = high.saturating_add(RANGE_IDS);
            if end == i64::MAX || ranges.get(1).is_some_and(|(next, _)| *next <= end) {
                let server = head.server.clone();
                let snapshot = head.snapshot.clone();
                self.unread = Unread { server, from: first, late: Vec::new(), snapshot };
            }
            return Ok(rows);
        }
    }

    /// Begins a round, and returns whether it may have rows.
    async fn begin_round(
        &mut self,
        connection: &mut Connection,
        scans: bool,
    ) -> Result<bool, Error> {
        let head = if scans || self.unread.snapshot.is_none() {
            Head::read(connection).await?
        } else {
            let select = format!(
                "{} SELECT {POSTGRES_HEAD}, low, high FROM (SELECT) one LEFT JOIN (
                    SELECT min(id) AS low, max(id) AS high FROM {} GROUP BY id / {RANGE_IDS}
                ) ranges ON TRUE ORDER BY low",
                connection.by_index(),
                self.unread.rows(connection)
            );
            let rows = connection.query(&select).await?;
            let head = Head::of(rows.last().expect("the join keeps its left row"));
            if self.unread.fits(&head) {
                let ranges = rows.iter().filter_map(|row| row.number(3).zip(row.number(4)));
                let ranges = VecDeque::from_iter(ranges);
                if ranges.is_empty() {
                    self.unread.snapshot = head.snapshot;
                    return Ok(false);
                }
                self.round = Some((head, ranges));
                return Ok(true);
            }
            head
        };
        if !self.unread.fits(&head) {
            self.unread = Unread::default();
            self.progress = RANGE_IDS;
        }
        self.round = Some((head, VecDeque::from([(i64::MIN, i64::MAX)])));
        Ok(true)
    }

    async fn poll_mysql(
        &mut self,
        connection: &mut Connection,
        scans: bool,
    ) -> Result<Vec<Row>, Error> {
        if self.settling.as_ref().is_none_or(|(_, time)| *time <= Instant::now()) {
            let head = Head::read(connection).await?;
            let earlier = self.settling.take();
            let before = self.unread.from;
            if !self.unread.fits(&head) {
                self.unread = Unread { server: head.server.clone(), ..Unread::default() };
            } else if let Some((earlier, _)) = earlier {
                self.advance(connection, earlier.next_id.min(head.next_id) - RANGE_IDS).await?;
            }
            let passed = self.unread.from.saturating_sub(before).saturating_abs();
            self.progress = self.progress.saturating_add(passed);
            self.settling = Some((head, Instant::now() + SETTLE_TIME));
        }
        if !scans {
            let rows = first_rows(connection, &self.unread.rows(connection)).await?;
            if !self.rewind_to_neighbour(connection, &rows).await? {
                return Ok(rows);
            }
        }
        let rows = first_rows(connection, "quorate_outbox").await?;
        if !self.rewind_to_missed(&rows) {
            self.rewind_to_neighbour(connection, &rows).await?;
        }
        Ok(rows)
    }

    /// Rewinds to a missed row beside these, and returns whether there is one.
    ///
    /// The ids of a statement have no gaps, and its rows
    /// commit together, so this finds those that it wrote after their ids had settled.
    async fn rewind_to_neighbour(
        &mut self,
        connection: &mut Connection,
        rows: &[Row],
    ) -> Result<bool, Error> {
        let edge = 1..self.unread.from.saturating_add(ID_STEP_MAX);
        let ids = rows.iter().filter_map(|row| row.number(0)).filter(|id| edge.contains(id));
        let step = "cast(@@auto_increment_increment AS SIGNED)";
        let beside = Vec::from_iter(ids.map(|id| format!("{id} - {step}, {id} + {step}")));
        if beside.is_empty() {
            return Ok(false);
        }
        let select = format!(
            "SELECT id, batch FROM quorate_outbox FORCE INDEX (PRIMARY) WHERE id IN ({}) ORDER BY id",
            beside.join(", ")
        );
        Ok(self.rewind_to_missed(&connection.query(&select).await?))
    }

    /// Reads on from the first of these rows that was left behind, and returns whether there is one.
    fn rewind_to_missed(&mut self, rows: &[Row]) -> bool {
        let Unread { from, late, .. } = &mut self.unread;
        let mut ids = rows.iter().filter_map(|row| row.number(0));
        let Some(missed) = ids.find(|id| id < from && !late.contains(id)) else { return false };
        *from = missed;
        late.retain(|id| *id < missed);
        true
    }

    /// Leaves the ids below `settled` behind, except those that have a row, committed or not. A range would
    /// not do for these: MariaDB reads past its end, up to the next row that is not deleted.
    async fn advance(&mut self, connection: &mut Connection, settled: i64) -> Result<(), Error> {
        let select = format!(
            "SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED;
            SELECT id, batch FROM {} ORDER BY id LIMIT {}",
            self.unread.rows(connection),
            LATE_IDS_MAX + 1
        );
        let rows = connection.query(&select).await?;
        let mut late = Vec::from_iter(rows.iter().filter_map(|row| row.number(0)));
        let from = late.get(LATE_IDS_MAX).map_or(settled, |id| settled.min(*id));
        self.unread.from = self.unread.from.max(from);
        late.retain(|id| *id < self.unread.from);
        let gone = self.unread.late.iter().filter(|id| late.binary_search(id).is_err());
        self.progress = self.progress.saturating_add(gone.map(|_| LATE_ID_COST).sum());
        self.unread.late = late;
        Ok(())
    }
}

async fn first_rows(connection: &mut Connection, rows: &str) -> Result<Vec<Row>, Error> {
    let plan = connection.by_index();
    let bytes = connection.dialect().bytes;
    let select =
        format!("{plan} SELECT id, batch, {bytes} FROM {rows} ORDER BY id LIMIT {BATCH_ROWS_MAX}");
    connection.query(&select).await
}
