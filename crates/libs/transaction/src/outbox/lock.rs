//! Which relay works on a table, and the beats that show that it runs (decision 75).
//!
//! A relay with a session of its own takes a session lock, and beats by holding
//! one of two further locks in turn. Behind a pooler it takes a lease in `quorate_outbox_relay` instead,
//! and leaves nothing in any session. Each kind yields to the other. Safety needs neither of them.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::{
    access::check_relay,
    error::Error,
    schema::check_layout,
    table::{Connection, Outbox},
};

/// The time between two beats. Each follows a check of the relay's rights.
const BEAT_INTERVAL: Duration = Duration::from_secs(1);

/// The time limit of releasing a lease, which otherwise expires.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The beat of a relay in MySQL that is seen between two beats.
pub(super) const UNKNOWN_BEAT: i64 = 0;

/// The second key of PostgreSQL's locks. The first is 20820, plus the beat.
const TABLE: &str = "'quorate_outbox'::regclass::oid::int";

/// The name of MySQL's lock, which belongs to the whole server and has at most 64 characters.
const NAME: &str = "concat('quorate_outbox:', left(sha2(database(), 256), 40))";

/// Whether the lease is held. A clock that was set back does not prolong it.
const IS_LEASED: &str = "abs(extract(epoch FROM clock_timestamp() - renew_time)) < 10";

/// Selects the lease of this table.
const OF_TABLE: &str = "outbox = 'quorate_outbox'::regclass";

/// The beat of the session that has PostgreSQL's lock. There is none if it does not beat, or if
/// the session's user cannot be a relay: any role may take an advisory lock.
const POSTGRES_BEAT: &str = "(WITH locks AS (
        SELECT pid, classid::bigint - 20820 AS beat FROM pg_locks
        WHERE locktype = 'advisory' AND granted AND objsubid = 2 AND objid = 'quorate_outbox'::regclass
        AND database = (SELECT oid FROM pg_database WHERE datname = current_database()))
    SELECT (SELECT min(beat) FROM locks WHERE pid = holder.pid AND beat IN (1, 2))
    FROM locks holder LEFT JOIN pg_stat_activity USING (pid) WHERE beat = 0 AND EXISTS (
        SELECT FROM pg_roles WHERE pg_has_role(usesysid, oid, 'MEMBER')
        AND has_table_privilege(oid, 'quorate_outbox'::regclass, 'DELETE')) LIMIT 1)";

/// Whether the session is this client's own, and its search path. sqlx sends both settings when it
/// connects; a pooler applies them with SET, which gives them another source.
const POSTGRES_SESSION: &str = "SELECT
    (SELECT count(*) FROM pg_settings WHERE name IN ('DateStyle', 'TimeZone') AND source = 'client'),
    (SELECT string_agg(quote_ident(name), ', ') FROM unnest(current_schemas(false)) name)";

/// The server closes a session after a minute of silence, so that a frozen relay loses its lock.
const POSTGRES_CONFIGURE: &str =
    "SELECT set_config(name, '60s', false) FROM pg_settings WHERE name = 'idle_session_timeout'";
const MYSQL_CONFIGURE: &str =
    "SET SESSION innodb_lock_wait_timeout = 10, wait_timeout = 60, autocommit = 1;
    SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED";

/// What shows of the relays of a table.
pub(super) struct Pulse {
    /// The beat of the relay that has the lock or the lease.
    pub(super) beat: Option<i64>,
    /// Whether the table has a row for its lease.
    has_lease_row: bool,
}

impl Pulse {
    pub(super) async fn read(connection: &mut Connection) -> Result<Self, Error> {
        let select = if connection.dialect().is_postgres {
            format!(
                "SELECT {POSTGRES_BEAT},
                has_table_privilege(to_regclass('quorate_outbox_relay'), 'SELECT')::int"
            )
        } else {
            format!(
                "SELECT CASE WHEN IS_USED_LOCK({NAME}) IS NULL THEN NULL
                WHEN IS_USED_LOCK(concat({NAME}, 1)) THEN 1 WHEN IS_USED_LOCK(concat({NAME}, 2)) THEN 2
                WHEN NOT EXISTS (SELECT 1 FROM information_schema.processlist
                    WHERE id = IS_USED_LOCK({NAME}) AND time > 5) THEN {UNKNOWN_BEAT} END, 0"
            )
        };
        let session = connection.row(&select).await?;
        let mut lease = None;
        if session.number(1) == Some(1) {
            let select = format!(
                "SELECT CASE WHEN {IS_LEASED} THEN beat END FROM quorate_outbox_relay WHERE {OF_TABLE}"
            );
            lease = connection.query(&select).await?.pop();
        }
        let beat = session.number(0).or_else(|| lease.as_ref()?.number(0));
        Ok(Self { beat, has_lease_row: lease.is_some() })
    }
}

enum Hold {
    /// The session lock, and that of this beat, which is 1 or 2.
    Session { beat: u8 },
    /// The lease, under this id.
    Lease { holder: uuid::Uuid },
    /// The relay is behind a pooler, and may not create the table of leases.
    Nothing,
}

/// The turn of one relay, with its connection. If it is dropped, a lease remains until it expires.
pub(super) struct Lock {
    pub(super) connection: Connection,
    /// When the next beat is due.
    pub(super) due: Instant,
    hold: Hold,
    table: i64,
}

impl Lock {
    /// Checks the rights first, so that a relay that could not take over does not seem to stand by.
    pub(super) async fn take(outbox: &Outbox) -> Result<Self, Error> {
        let connection = outbox.connect().await?;
        let due = Instant::now() + BEAT_INTERVAL;
        let mut lock = Self { connection, due, hold: Hold::Nothing, table: 0 };
        match lock.acquire().await {
            Ok(()) => Ok(lock),
            Err(error) => {
                lock.release().await;
                Err(error)
            }
        }
    }

    async fn acquire(&mut self) -> Result<(), Error> {
        let connection = &mut self.connection;
        let is_postgres = connection.dialect().is_postgres;
        let is_own = configure(connection).await?;
        self.table = check_relay(connection).await?;
        check_layout(connection).await?;
        let mut pulse = Pulse::read(connection).await?;
        if pulse.beat.is_some() {
            return Err(Error::Busy);
        }
        if is_own {
            let select = if is_postgres {
                format!(
                    "SELECT CASE WHEN pg_try_advisory_lock(20820, {TABLE})
                    THEN pg_try_advisory_lock_shared(20821, {TABLE})::int END"
                )
            } else {
                format!("SELECT IF(GET_LOCK({NAME}, 0), GET_LOCK(concat({NAME}, 1), 0), 0)")
            };
            if connection.row(&select).await?.number(0) == Some(1) {
                self.hold = Hold::Session { beat: 1 };
                return Ok(());
            }
        }
        // So it is behind a pooler, or the lock is held by a session without a relay.
        let Some(create) = connection.dialect().create_lease else { return Err(Error::Busy) };
        if !pulse.has_lease_row && !is_own {
            match connection.query(create).await {
                Ok(_) => pulse = Pulse::read(connection).await?,
                Err(Error::Database(sqlx::Error::Database(_))) => {}
                Err(error) => return Err(error),
            }
        }
        if pulse.has_lease_row {
            self.hold = Hold::Lease { holder: quorate_runtime::random() };
        }
        self.beat().await
    }

    /// Whether other relays may work at the same time, and `status` cannot see this one.
    pub(super) const fn is_unleased(&self) -> bool {
        matches!(self.hold, Hold::Nothing)
    }

    /// Checks the rights and beats, if that is due.
    pub(super) async fn renew(&mut self) -> Result<(), Error> {
        if Instant::now() < self.due {
            return Ok(());
        }
        self.due = Instant::now() + BEAT_INTERVAL;
        if check_relay(&mut self.connection).await? != self.table {
            return Err(Error::Unfit("the table quorate_outbox was replaced".to_owned()));
        }
        self.beat().await
    }

    async fn beat(&mut self) -> Result<(), Error> {
        let is_held = match &mut self.hold {
            Hold::Session { beat } => {
                let old = *beat;
                let new = 3 - *beat;
                *beat = new;
                let select = if self.connection.dialect().is_postgres {
                    format!(
                        "SELECT pg_try_advisory_lock_shared(20820 + {new}, {TABLE}),
                        pg_advisory_unlock_shared(20820 + {old}, {TABLE})::int"
                    )
                } else {
                    format!(
                        "SELECT GET_LOCK(concat({NAME}, {new}), 0), RELEASE_LOCK(concat({NAME}, {old}))"
                    )
                };
                self.connection.row(&select).await?.number(1) == Some(1)
            }
            Hold::Lease { holder } => {
                let update = format!(
                    "SET LOCAL synchronous_commit = off; UPDATE quorate_outbox_lease
                    SET holder = '{holder}', holder_role = current_user, beat = beat + 1,
                    renew_time = clock_timestamp()
                    WHERE {OF_TABLE} AND (holder = '{holder}' OR NOT {IS_LEASED})
                    AND {POSTGRES_BEAT} IS NULL RETURNING 1"
                );
                !self.connection.query(&update).await?.is_empty()
            }
            Hold::Nothing => {
                let pulse = Pulse::read(&mut self.connection).await?;
                pulse.beat.is_none() && !pulse.has_lease_row
            }
        };
        if is_held { Ok(()) } else { Err(Error::Busy) }
    }

    /// Lets another relay take over at once. Its connection may be broken, or within a statement.
    pub(super) async fn release(mut self) {
        let release = async {
            if let Hold::Lease { holder } = self.hold {
                let update = format!(
                    "UPDATE quorate_outbox_lease SET renew_time = 'epoch'
                    WHERE {OF_TABLE} AND holder = '{holder}'"
                );
                let _expires = self.connection.query(&update).await;
            }
            self.connection.close().await;
        };
        let _dropped = timeout(RELEASE_TIMEOUT, release).await;
    }
}

/// Sets up a relay's connection, and returns whether it has a session of its own.
async fn configure(connection: &mut Connection) -> Result<bool, Error> {
    if !connection.dialect().is_postgres {
        return connection.query(MYSQL_CONFIGURE).await.map(|_| true);
    }
    let mut session = connection.row(POSTGRES_SESSION).await?;
    let is_own = session.number(0).is_some_and(|settings| settings > 0);
    let path = session.take(1).ok_or(Error::NoTable)?;
    // Other clients of a pooler may leave another path, and with it another table.
    connection.begin_each_with(format!(
        "SET LOCAL lock_timeout = '10s'; SET LOCAL bytea_output = hex; SET LOCAL search_path = {}; ",
        String::from_utf8_lossy(&path)
    ));
    if is_own {
        connection.query(POSTGRES_CONFIGURE).await?;
    }
    Ok(is_own)
}
