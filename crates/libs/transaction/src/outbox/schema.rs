//! Creates the outbox's tables, and upgrades a table of release 0.1.
//!
//! Each step can be repeated. None changes or judges an existing row, and none makes the application's
//! inserts wait for much more than a second.

use std::time::Duration;

use super::{
    error::Error,
    rules::{POSTGRES_FUNCTIONS, Rule, rules},
    table::{Connection, EVENT_COLUMNS, Outbox},
};

/// How often an upgrade asks for the table's lock. Inserts queue behind each attempt.
const ATTEMPTS_MAX: u32 = 5;

/// The pause between two attempts, in which those inserts complete.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum size of a table that is copied or indexed while inserts wait, in bytes.
const SMALL_BYTES_MAX: i64 = 4 << 20;

/// The maximum number of rows of such a table.
const SMALL_ROWS_MAX: i64 = 1_000;

/// Lets several programs start at once.
const POSTGRES_TURN: &str = "SELECT pg_advisory_xact_lock(hashtext('quorate_outbox'))";

/// The last statement gives the users of the outbox the same access to the other two tables.
const POSTGRES_TABLES: &str = "
    CREATE TABLE IF NOT EXISTS quorate_outbox (
        id BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
        event_id UUID NOT NULL DEFAULT gen_random_uuid(),
        stream TEXT, event_key TEXT, event_type TEXT NOT NULL, data BYTEA, content_type TEXT,
        tags JSONB, metadata JSONB,
        create_time TIMESTAMPTZ NOT NULL DEFAULT clock_timestamp(),
        batch BIGINT
    );
    CREATE TABLE IF NOT EXISTS quorate_outbox_parked (
        id BIGINT PRIMARY KEY, event_id UUID NOT NULL,
        stream TEXT, event_key TEXT, event_type TEXT NOT NULL, data BYTEA, content_type TEXT,
        tags JSONB, metadata JSONB, create_time TIMESTAMPTZ NOT NULL,
        park_time TIMESTAMPTZ NOT NULL DEFAULT clock_timestamp(), reason TEXT
    );
    CREATE TABLE IF NOT EXISTS quorate_outbox_state (
        id INT PRIMARY KEY, unread TEXT, blocked_id BIGINT, reason TEXT
    );
    DO $$ DECLARE statement text; BEGIN
        FOR statement IN SELECT format('GRANT %s ON %s TO %s',
            CASE privilege_type WHEN 'SELECT' THEN 'SELECT' ELSE 'INSERT, UPDATE, DELETE' END,
            other.oid::regclass, CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END)
            FROM pg_class outbox, aclexplode(outbox.relacl), pg_class other
            WHERE outbox.oid = 'quorate_outbox'::regclass AND privilege_type IN ('SELECT', 'DELETE')
            AND other.oid IN ('quorate_outbox_parked'::regclass, 'quorate_outbox_state'::regclass)
            AND pg_has_role(other.relowner, 'USAGE')
        LOOP EXECUTE statement; END LOOP;
    END $$";

const POSTGRES_INDEX: &str = "IF NOT EXISTS quorate_outbox_xact ON quorate_outbox (xact)";

/// MariaDB's JSON columns, without its own check.
const JSON_TEXT: &str = "LONGTEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_bin";

/// Marks a table of MySQL as current. Unlike a trigger, a comment is visible to all its users.
const MYSQL_MARK: &str = "batch BIGINT COMMENT 'version 2'";

impl Outbox {
    /// Creates the tables unless they exist, and upgrades a table of release 0.1 while it is in use. Rows
    /// that are already in it stay, even if they break a new constraint.
    ///
    /// # Errors
    /// If the database cannot be reached or refuses; [`Error::InUse`].
    pub async fn create(&self) -> Result<(), Error> {
        let mut attempts = 1;
        loop {
            let mut connection = self.connect().await?;
            let result = if connection.is_postgres() {
                create_in_postgres(&mut connection).await
            } else {
                create_in_mysql(&mut connection).await
            };
            connection.close().await;
            match result {
                Err(error) if error.is_lock_timeout() && attempts == ATTEMPTS_MAX => {
                    return Err(Error::InUse);
                }
                Err(error) if error.is_lock_timeout() => attempts += 1,
                result => {
                    let remedy = "run this as a user that may create tables, and owns quorate_outbox if it exists";
                    return result.map_err(|error| error.if_denied(remedy));
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Whether the table has all that this version adds.
pub(super) async fn is_current(connection: &mut Connection) -> Result<bool, Error> {
    let select = if connection.is_postgres() {
        "SELECT 1 FROM pg_index WHERE indrelid = 'quorate_outbox'::regclass
        AND indexrelid = to_regclass('quorate_outbox_xact') AND indisvalid"
    } else {
        "SELECT 1 FROM information_schema.columns WHERE table_schema = database()
        AND table_name = 'quorate_outbox' AND column_name = 'batch' AND column_comment = 'version 2'"
    };
    Ok(!connection.query(select).await?.is_empty())
}

/// `xact` is the transaction that inserted a row, and 0 for the rows that the upgrade found. Those are
/// exempt, because a relay could otherwise not mark a batch with a wrong one.
async fn create_in_postgres(connection: &mut Connection) -> Result<(), Error> {
    connection.query(&format!("{POSTGRES_TURN}; {POSTGRES_TABLES}")).await?;
    if let Some(create_lease) = connection.dialect().create_lease {
        connection.query(create_lease).await?;
    }
    if is_current(connection).await? {
        return Ok(());
    }
    let old = ["stream", "event_key", "event_type", "data", "content_type", "tags", "metadata"]
        .map(|column| format!("DROP CONSTRAINT IF EXISTS quorate_outbox_{column}_check"));
    let new = rules().into_iter().filter_map(|Rule { name, postgres, .. }| {
        let condition = postgres?.replace('#', "");
        Some(format!("ADD CONSTRAINT {name} CHECK (xact = '0' OR ({condition})) NOT VALID"))
    });
    let changes = Vec::from_iter(old.into_iter().chain(new)).join(", ");
    let upgrade = format!(
        "{POSTGRES_TURN}; SET LOCAL lock_timeout = '500ms';
        DO $$ BEGIN
            IF NOT EXISTS (SELECT FROM pg_attribute
                WHERE attrelid = 'quorate_outbox'::regclass AND attname = 'xact') THEN
                {POSTGRES_FUNCTIONS}
                ALTER TABLE quorate_outbox ADD COLUMN xact xid8 NOT NULL DEFAULT '0';
                ALTER TABLE quorate_outbox ALTER xact SET DEFAULT pg_current_xact_id(), {changes};
                IF pg_relation_size('quorate_outbox') <= {SMALL_BYTES_MAX} THEN
                    CREATE INDEX {POSTGRES_INDEX};
                END IF;
            END IF;
        END $$"
    );
    connection.query(&upgrade).await?;
    // The second statement completes an index whose creation was interrupted.
    let create = format!("CREATE INDEX CONCURRENTLY {POSTGRES_INDEX}");
    for statement in [create.as_str(), "REINDEX INDEX CONCURRENTLY quorate_outbox_xact"] {
        if !is_current(connection).await? {
            tracing::info!("building an index, which waits for older transactions");
            connection.execute_without_limit(statement).await?;
        }
    }
    Ok(())
}

async fn create_in_mysql(connection: &mut Connection) -> Result<(), Error> {
    let checks = rules().into_iter().map(|Rule { name, mysql, .. }| {
        format!("CONSTRAINT {name} CHECK ({})", mysql.replace('#', ""))
    });
    let checks = Vec::from_iter(checks);
    // The mode decides what a backslash means.
    connection.query("SET SESSION sql_mode = 'STRICT_ALL_TABLES', lock_wait_timeout = 1").await?;
    let columns = "stream TEXT, event_key TEXT, event_type TEXT NOT NULL, data MEDIUMBLOB,
        content_type TEXT";
    let options = "ENGINE = InnoDB CHARACTER SET utf8mb4";
    let create = format!(
        "SELECT GET_LOCK(concat('quorate_outbox_init:', left(sha2(database(), 256), 40)), 10);
        CREATE TABLE IF NOT EXISTS quorate_outbox (
            id BIGINT AUTO_INCREMENT PRIMARY KEY, event_id CHAR(36) NOT NULL DEFAULT (UUID()),
            {columns}, tags JSON, metadata JSON,
            create_time TIMESTAMP(3) NOT NULL DEFAULT CURRENT_TIMESTAMP(3), {MYSQL_MARK}, {}
        ) {options};
        CREATE TABLE IF NOT EXISTS quorate_outbox_parked (
            id BIGINT PRIMARY KEY, event_id CHAR(36) NOT NULL,
            {columns}, tags {JSON_TEXT}, metadata {JSON_TEXT}, create_time TIMESTAMP(3) NULL,
            park_time TIMESTAMP(3) NOT NULL DEFAULT CURRENT_TIMESTAMP(3), reason TEXT
        ) {options};
        CREATE TABLE IF NOT EXISTS quorate_outbox_state (
            id INT PRIMARY KEY, unread MEDIUMTEXT, blocked_id BIGINT, reason TEXT
        ) {options}",
        checks.join(", ")
    );
    connection.query(&create).await?;
    if is_current(connection).await? { Ok(()) } else { upgrade_in_mysql(connection, &checks).await }
}

/// MySQL adds a constraint only by copying the table, and only if all rows fulfil it. So a table that is
/// large or has a wrong row gets triggers instead, which need more privileges.
async fn upgrade_in_mysql(connection: &mut Connection, checks: &[String]) -> Result<(), Error> {
    let mut changes = mysql_old_checks(connection).await?;
    changes.push(format!("MODIFY {MYSQL_MARK}"));
    let alter = format!("ALTER TABLE quorate_outbox {}", changes.join(", "));
    let is_small = format!(
        "SELECT 1 FROM (SELECT {} AS bytes FROM quorate_outbox LIMIT {SMALL_ROWS_MAX}) sizes
        HAVING count(*) < {SMALL_ROWS_MAX} AND coalesce(sum(bytes), 0) <= {SMALL_BYTES_MAX}",
        connection.dialect().bytes
    );
    if !connection.query(&is_small).await?.is_empty() {
        match connection.query(&format!("{alter}, ADD {}", checks.join(", ADD "))).await {
            Err(error @ Error::Database(_)) if !error.is_lock_timeout() => {}
            result => return result.map(drop),
        }
    }
    let tests = rules().into_iter().map(|Rule { name, mysql, .. }| {
        format!(
            "IF NOT ({}) THEN SIGNAL SQLSTATE '23000' SET MESSAGE_TEXT = 'CONSTRAINT {name} failed';
            END IF;",
            mysql.replace('#', "NEW.")
        )
    });
    let tests = String::from_iter(tests);
    // A relay must be able to mark a wrong row that is already there.
    let same = EVENT_COLUMNS
        .split(", ")
        .map(|column| format!("cast(NEW.{column} AS BINARY) <=> cast(OLD.{column} AS BINARY)"));
    let is_changed = format!("NOT ({})", Vec::from_iter(same).join(" AND "));
    for (event, applies) in [("insert", "TRUE"), ("update", &is_changed)] {
        let exists = format!(
            "SELECT 1 FROM information_schema.triggers
            WHERE trigger_schema = database() AND trigger_name = 'quorate_outbox_{event}'"
        );
        let create = format!(
            "CREATE TRIGGER quorate_outbox_{event} BEFORE {event} ON quorate_outbox FOR EACH ROW
            IF {applies} THEN {tests} END IF"
        );
        if connection.query(&exists).await?.is_empty() {
            connection.query(&create).await.map_err(|error| match error {
                Error::Database(_) if !error.is_lock_timeout() => Error::Trigger(error.to_string()),
                error => error,
            })?;
        }
    }
    match connection.query(&format!("{alter}, LOCK = NONE")).await {
        Err(Error::Database(sqlx::Error::Database(error)))
            if error.code().as_deref() == Some("0A000") =>
        {
            Err(Error::Unfit(format!(
                "the columns of quorate_outbox differ from those of release 0.1, so the upgrade must \
                copy the table; when inserts may wait for that, run {alter}"
            )))
        }
        result => result.map(drop),
    }
}

/// The changes that remove the constraints of release 0.1, of which some are too strict.
async fn mysql_old_checks(connection: &mut Connection) -> Result<Vec<String>, Error> {
    let is_mariadb = "SELECT 1 FROM DUAL WHERE version() LIKE '%MariaDB%'";
    if !connection.query(is_mariadb).await?.is_empty() {
        let texts =
            ["stream TEXT", "event_key TEXT", "event_type TEXT NOT NULL", "content_type TEXT"];
        // A plain JSON column has no such constraint, and changing it would copy the table.
        let plain = "SELECT constraint_name FROM information_schema.check_constraints
            WHERE constraint_schema = database() AND table_name = 'quorate_outbox'
            AND check_clause = concat('json_valid(`', constraint_name, '`)')";
        let plain =
            Vec::from_iter(connection.query(plain).await?.iter().filter_map(|row| row.text(0)));
        let json = ["tags", "metadata"]
            .into_iter()
            .filter(|column| !plain.iter().any(|name| name == column))
            .map(|column| format!("MODIFY {column} {JSON_TEXT}"));
        let others = texts.into_iter().chain(["data MEDIUMBLOB"]);
        return Ok(others.map(|column| format!("MODIFY {column}")).chain(json).collect());
    }
    let select = "SELECT concat('DROP CHECK ', constraint_name)
        FROM information_schema.table_constraints WHERE table_schema = database()
        AND table_name = 'quorate_outbox' AND constraint_name REGEXP '^quorate_outbox_chk_[1-7]$'";
    Ok(connection.query(select).await?.iter().filter_map(|row| row.text(0)).collect())
}
