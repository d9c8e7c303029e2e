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

/// How long a lease lasts without a beat. The view `quorate_outbox_lease` has the same limit.
const LEASE_SECONDS: u32 = 10;

/// The server closes a session after this much silence, so that a frozen relay loses its lock.
const IDLE_TIMEOUT_SECONDS: u32 = 60;

/// How long a relay's statement waits for a locked row.
const LOCK_TIMEOUT_SECONDS: u32 = 10;

/// A session of MySQL that holds the lock without a beat is no relay after this much silence.
const BETWEEN_BEATS_SECONDS_MAX: u32 = 5;

/// The first key of PostgreSQL's session lock: "QT" in ASCII. The lock of a beat adds 1 or 2.
const LOCK_CLASS: u32 = 20820;

/// The second key of PostgreSQL's locks.
const TABLE: &str = "'quorate_outbox'::regclass::oid::int";

/// The name of MySQL's lock, which belongs to the whole server and has at most 64 characters.
const NAME: &str = "concat('quorate_outbox:', left(sha2(database(), 256), 40))";

/// SQL for the seconds since the lease was renewed. A clock that was set back does not prolong it.
const LEASE_AGE: &str = "abs(extract(epoch FROM clock_timestamp() - renew_time))";

/// Selects the lease of this table.
const OF_TABLE: &str = "outbox = 'quorate_outbox'::regclass";

/// SQL for the beat of the session that has PostgreSQL's lock. There is none if it does not beat, or if
/// the session's user cannot be a relay: any role may take an advisory lock.
fn postgres_beat() -> String {
    format!("(WITH locks AS (
        SELECT pid, classid::bigint - {LOCK_CLASS} AS beat FROM pg_locks
        WHERE locktype = 'advisory' AND granted AND objsubid = 2 AND objid = 'quorate_outbox'::regclass
        AND database = (SELECT oid FROM pg_database WHERE datname = current_database()))
    SELECT (SELECT min(beat) FROM locks WHERE pid = holder.pid AND beat IN (1, 2))
    FROM locks holder LEFT JOIN pg_stat_activity USING (pid) WHERE beat = 0 AND EXISTS (
        SELECT FROM pg_roles WHERE pg_has_role(usesysid, oid, 'MEMBER')
        AND has_table_privilege(oid, 'quorate_outbox'::regclass, 'DELETE')) LIMIT 1)")
}

/// Whether the session is this client's own, and its search path. sqlx sends both settings when it
/// connects; a pooler applies them with SET, which gives them another source.
const POSTGRES_SESSION: &str = "SELECT
    (SELECT count(*) FROM pg_settings WHERE name IN ('DateStyle', 'TimeZone') AND source = 'client'),
    (SELECT string_agg(quote_ident(name), ', ') FROM unnest(current_schemas(false)) name)";

/// The sign of life of a table's working relay, as another connection sees it.
pub(super) struct Pulse {
    /// The beat of the relay that has the lock or the lease.
    pub(super) beat: Option<i64>,
    /// Whether the table has a row for its lease.
    has_lease_row: bool,
}

impl Pulse {
    pub(super) async fn read(connection: &mut Connection) -> Result<Self, Error> {
        let select = if connection.dialect().is_postgres {
            let session_beat = postgres_beat();
            format!(
                "SELECT {session_beat},
                has_table_privilege(to_regclass('quorate_outbox_relay'), 'SELECT')::int"
            )
        } else {
            format!(
                "SELECT CASE WHEN IS_USED_LOCK({NAME}) IS NULL THEN NULL
                WHEN IS_USED_LOCK(concat({NAME}, 1)) THEN 1 WHEN IS_USED_LOCK(concat({NAME}, 2)) THEN 2
                WHEN NOT EXISTS (SELECT 1 FROM information_schema.processlist
                    WHERE id = IS_USED_LOCK({NAME}) AND time > {BETWEEN_BEATS_SECONDS_MAX}) THEN {UNKNOWN_BEAT} END, 0"
            )
        };
        let session = connection.row(&select).await?;
        let may_read_leases = session.number(1) == Some(1);
        let mut lease = None;
        if may_read_leases {
            let select = format!(
                "SELECT CASE WHEN {LEASE_AGE} < {LEASE_SECONDS} THEN beat END FROM quorate_outbox_relay WHERE {OF_TABLE}"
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
    /// The table's oid in PostgreSQL, which changes if the table is replaced.
    table_oid: Option<i64>,
}

impl Lock {
    /// Checks the rights first, so that a relay that could not take over does not seem to stand by.
    pub(super) async fn take(outbox: &Outbox) -> Result<Self, Error> {
        let connection = outbox.connect().await?;
        let due = Instant::now() + BEAT_INTERVAL;
        let mut lock = Self { connection, due, hold: Hold::Nothing, table_oid: None };
        match lock.acquire().await {
            Ok(()) => Ok(lock),
            Err(error) => {
                lock.release().await;
                Err(error)
            }
        }
    }

    /// Takes the session lock if possible, and otherwise the lease.
    async fn acquire(&mut self) -> Result<(), Error> {
        let connection = &mut self.connection;
        let has_own_session = configure(connection).await?;
        self.table_oid = check_relay(connection).await?;
        check_layout(connection).await?;
        let pulse = Pulse::read(connection).await?;
        if pulse.beat.is_some() {
            return Err(Error::Busy);
        }
        if has_own_session && try_session_lock(connection).await? {
            self.hold = Hold::Session { beat: 1 };
            return Ok(());
        }

        // The relay is behind a pooler, or a session that is no relay holds the lock.
        let Some(create) = connection.dialect().create_lease else { return Err(Error::Busy) };
        let mut has_lease_row = pulse.has_lease_row;
        if !has_lease_row && !has_own_session {
            has_lease_row = try_create_lease_row(connection, create).await?;
        }
        if has_lease_row {
            self.hold = Hold::Lease { holder: quorate_runtime::random() };
        }
        // The first beat takes the lease, or finds that another relay has it.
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
        if check_relay(&mut self.connection).await? != self.table_oid {
            return Err(Error::Unfit("the table quorate_outbox was replaced".to_owned()));
        }
        self.beat().await
    }

    /// Shows that this relay runs. Fails with [`Error::Busy`] if it has lost its turn.
    async fn beat(&mut self) -> Result<(), Error> {
        let is_held = match &mut self.hold {
            Hold::Session { beat } => {
                let old = *beat;
                let new = if old == 1 { 2 } else { 1 };
                *beat = new;
                let select = if self.connection.dialect().is_postgres {
                    format!(
                        "SELECT pg_try_advisory_lock_shared({LOCK_CLASS} + {new}, {TABLE}),
                        pg_advisory_unlock_shared({LOCK_CLASS} + {old}, {TABLE})::int"
                    )
                } else {
                    format!(
                        "SELECT GET_LOCK(concat({NAME}, {new}), 0), RELEASE_LOCK(concat({NAME}, {old}))"
                    )
                };
                self.connection.row(&select).await?.number(1) == Some(1)
            }
            Hold::Lease { holder } => {
                let session_beat = postgres_beat();
                let update = format!(
                    "SET LOCAL synchronous_commit = off; UPDATE quorate_outbox_lease
                    SET holder = '{holder}', holder_role = current_user, beat = beat + 1,
                    renew_time = clock_timestamp()
                    WHERE {OF_TABLE} AND (holder = '{holder}' OR NOT {LEASE_AGE} < {LEASE_SECONDS})
                    AND {session_beat} IS NULL RETURNING 1"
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
                // If this fails, the lease expires by itself.
                let _expires = self.connection.query(&update).await;
            }
            self.connection.close().await;
        };
        let _dropped = timeout(RELEASE_TIMEOUT, release).await;
    }
}

/// Takes the session lock and the lock of beat 1 without waiting. Returns whether it got both.
async fn try_session_lock(connection: &mut Connection) -> Result<bool, Error> {
    let select = if connection.is_postgres() {
        let first_beat = LOCK_CLASS + 1;
        format!(
            "SELECT CASE WHEN pg_try_advisory_lock({LOCK_CLASS}, {TABLE})
            THEN pg_try_advisory_lock_shared({first_beat}, {TABLE})::int END"
        )
    } else {
        format!("SELECT IF(GET_LOCK({NAME}, 0), GET_LOCK(concat({NAME}, 1), 0), 0)")
    };
    Ok(connection.row(&select).await?.number(0) == Some(1))
}

/// Runs the statement that creates the row of the lease. Returns whether the row exists then.
async fn try_create_lease_row(connection: &mut Connection, create: &str) -> Result<bool, Error> {
    match connection.query(create).await {
        Ok(_) => Ok(Pulse::read(connection).await?.has_lease_row),
        // The role may lack the right to create tables. Safety needs no lease, so the relay
        // works without one.
        Err(Error::Database(sqlx::Error::Database(_))) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Sets up a relay's connection, and returns whether it has a session of its own.
async fn configure(connection: &mut Connection) -> Result<bool, Error> {
    if !connection.dialect().is_postgres {
        let settings = format!(
            "SET SESSION innodb_lock_wait_timeout = {LOCK_TIMEOUT_SECONDS}, \
            wait_timeout = {IDLE_TIMEOUT_SECONDS}, autocommit = 1;
            SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED"
        );
        connection.query(&settings).await?;
        return Ok(true);
    }
    let mut session = connection.row(POSTGRES_SESSION).await?;
    let is_own = session.number(0).is_some_and(|settings| settings > 0);
    let path = session.take(1).ok_or(Error::NoTable)?;
    // Other clients of a pooler may leave another path, and with it another table.
    connection.begin_each_with(format!(
        "SET LOCAL lock_timeout = '{LOCK_TIMEOUT_SECONDS}s'; SET LOCAL bytea_output = hex; \
        SET LOCAL search_path = {}; ",
        String::from_utf8_lossy(&path)
    ));
    if is_own {
        // Unlike SET, this also succeeds on a server that lacks the setting.
        let set_timeout = format!(
            "SELECT set_config(name, '{IDLE_TIMEOUT_SECONDS}s', false) FROM pg_settings \
            WHERE name = 'idle_session_timeout'"
        );
        connection.query(&set_timeout).await?;
    }
    Ok(is_own)
}
