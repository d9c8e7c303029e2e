//! Creates the outbox's tables, and refuses a table with the layout of release 0.1.
//!
//! Each step can be repeated, and none changes an existing row.

use super::{
    error::Error,
    rules::{POSTGRES_FUNCTIONS, Rule, rules},
    table::{Connection, Outbox},
};

const OLD_LAYOUT: &str = "quorate_outbox has the layout of release 0.1; upgrade it with `quorate outbox init` \
                          of release 0.2, or drop it once it is empty and run `quorate outbox init`";

/// Lets several programs start at once.
const POSTGRES_TURN: &str = "SELECT pg_advisory_xact_lock(hashtext('quorate_outbox'))";

/// `xact` is the transaction that inserted a row.
const POSTGRES_COLUMNS: &str = "
    id BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    event_id UUID NOT NULL DEFAULT gen_random_uuid(),
    stream TEXT, event_key TEXT, event_type TEXT NOT NULL, data BYTEA, content_type TEXT,
    tags JSONB, metadata JSONB,
    create_time TIMESTAMPTZ NOT NULL DEFAULT clock_timestamp(),
    batch BIGINT, xact xid8 NOT NULL DEFAULT pg_current_xact_id()";

/// The last statement gives the users of the outbox the same access to the other two tables.
const POSTGRES_TABLES: &str = "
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

/// MariaDB's JSON columns, without its own check.
const JSON_TEXT: &str = "LONGTEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_bin";

/// Marks a table of MySQL as current. A comment is visible to all its users.
const MYSQL_MARK: &str = "batch BIGINT COMMENT 'version 2'";

impl Outbox {
    /// Creates the tables unless they exist.
    ///
    /// # Errors
    /// If the database cannot be reached or refuses; [`Error::Unfit`] for a table of release 0.1.
    pub async fn create(&self) -> Result<(), Error> {
        let mut connection = self.connect().await?;
        let result = if connection.is_postgres() {
            create_in_postgres(&mut connection).await
        } else {
            create_in_mysql(&mut connection).await
        };
        connection.close().await;
        let remedy =
            "run this as a user that may create tables, and owns quorate_outbox if it exists";
        result.map_err(|error| error.if_denied(remedy))
    }
}

/// Refuses a table of release 0.1. A missing table passes.
pub(super) async fn check_layout(connection: &mut Connection) -> Result<(), Error> {
    let select_old = if connection.is_postgres() {
        "SELECT 1 FROM pg_attribute WHERE attrelid = to_regclass('quorate_outbox')
        HAVING bool_and(attname <> 'xact')"
    } else {
        "SELECT 1 FROM information_schema.columns WHERE table_schema = database()
        AND table_name = 'quorate_outbox' AND column_name = 'batch' AND column_comment <> 'version 2'"
    };
    if connection.query(select_old).await?.is_empty() {
        Ok(())
    } else {
        Err(Error::Unfit(OLD_LAYOUT.to_owned()))
    }
}

async fn create_in_postgres(connection: &mut Connection) -> Result<(), Error> {
    check_layout(connection).await?;
    let checks = rules().into_iter().filter_map(|Rule { name, postgres, .. }| {
        Some(format!("CONSTRAINT {name} CHECK ({})", postgres?))
    });
    let checks = Vec::from_iter(checks).join(", ");
    // `CREATE INDEX IF NOT EXISTS` would lock an existing table against inserts.
    let create = format!(
        "{POSTGRES_TURN};
        DO $$ BEGIN
            IF NOT EXISTS (SELECT FROM pg_tables
                WHERE schemaname = current_schema() AND tablename = 'quorate_outbox') THEN
                {POSTGRES_FUNCTIONS}
                CREATE TABLE quorate_outbox ({POSTGRES_COLUMNS}, {checks});
                CREATE INDEX quorate_outbox_xact ON quorate_outbox (xact);
            END IF;
        END $$;
        {POSTGRES_TABLES}"
    );
    connection.query(&create).await?;
    if let Some(create_lease) = connection.dialect().create_lease {
        connection.query(create_lease).await?;
    }
    Ok(())
}

async fn create_in_mysql(connection: &mut Connection) -> Result<(), Error> {
    check_layout(connection).await?;
    let checks = rules()
        .into_iter()
        .map(|Rule { name, mysql, .. }| format!("CONSTRAINT {name} CHECK ({mysql})"));
    let checks = Vec::from_iter(checks);
    // The mode decides what a backslash means.
    connection.query("SET SESSION sql_mode = 'STRICT_ALL_TABLES'").await?;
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
    connection.query(&create).await.map(drop)
}
