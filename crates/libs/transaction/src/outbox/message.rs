//! The statement that adds an event to an outbox.

use sqlx::query::Query;

/// An event for the outbox. Run its statement in the transaction that the event reports.
///
/// The statement fails if the cluster would refuse a field, or if the table does not exist.
///
/// ```no_run
/// # #[cfg(feature = "postgres")]
/// # async fn place(pool: sqlx::PgPool) -> Result<(), sqlx::Error> {
/// use quorate_transaction::outbox::Message;
///
/// let mut transaction = pool.begin().await?;
/// sqlx::query("INSERT INTO orders (id) VALUES (7)").execute(&mut *transaction).await?;
/// let placed = Message { key: Some("order-7"), ..Message::new("OrderPlaced", br#"{"id":7}"#) };
/// placed.postgres().execute(&mut *transaction).await?;
/// transaction.commit().await
/// # }
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct Message<'a> {
    /// Its stream, of 1 to 512 bytes, without `$` at its start; `None` is the relay's stream.
    pub stream: Option<&'a str>,
    /// What it is about, for consumers that keep the order of each key; at most 16 KiB.
    pub key: Option<&'a str>,
    /// Its type; 1 to 256 bytes.
    pub event_type: &'a str,
    /// Its payload; at most 1 MiB.
    pub data: Option<&'a [u8]>,
    /// The media type of the payload; at most 256 bytes.
    pub content_type: Option<&'a str>,
    /// Its tags; at most 32, of 1 to 256 bytes each.
    pub tags: &'a [&'a str],
    /// Its metadata; at most 64 entries, and 16 KiB in all.
    pub metadata: &'a [(&'a str, &'a str)],
}

macro_rules! insert {
    ($message:expr, $values:literal) => {
        sqlx::query(concat!(
            "INSERT INTO quorate_outbox ",
            "(stream, event_key, event_type, data, content_type, tags, metadata) VALUES ",
            $values
        ))
        .bind($message.stream)
        .bind($message.key)
        .bind($message.event_type)
        .bind($message.data)
        .bind($message.content_type)
        .bind(json($message.tags.iter().copied()))
        .bind(json($message.metadata.iter().copied()))
    };
}

impl<'a> Message<'a> {
    /// A message with only a type and a payload.
    #[must_use]
    pub fn new(event_type: &'a str, data: &'a [u8]) -> Self {
        Self { event_type, data: Some(data), ..Self::default() }
    }

    /// The statement that inserts it in PostgreSQL.
    #[cfg(feature = "postgres")]
    pub fn postgres(self) -> Query<'a, sqlx::Postgres, sqlx::postgres::PgArguments> {
        insert!(self, "($1, $2, $3, $4, $5, $6::jsonb, $7::jsonb)")
    }

    /// The statement that inserts it in MySQL or MariaDB.
    #[cfg(feature = "mysql")]
    pub fn mysql(self) -> Query<'a, sqlx::MySql, sqlx::mysql::MySqlArguments> {
        insert!(self, "(?, ?, ?, ?, ?, ?, ?)")
    }
}

/// An array of strings or an object of pairs as JSON; `None` if it is empty.
fn json<T>(items: impl ExactSizeIterator<Item = T>) -> Option<String>
where
    serde_json::Value: FromIterator<T>,
{
    (items.len() > 0).then(|| items.collect::<serde_json::Value>().to_string())
}
