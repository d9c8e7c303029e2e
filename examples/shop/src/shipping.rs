//! Ships an order by a saga: the warehouse packs a parcel, and the carrier takes it or refuses.
//!
//! Each participant has its own database and uses only local transactions. The barrier makes repeated
//! and reordered calls harmless. The carrier publishes its events through the outbox.

use axum::{
    Router,
    body::Bytes,
    extract::State,
    http::{HeaderMap, StatusCode},
    response::{IntoResponse, Response},
    routing::post,
};
use quorate_saga::{
    Call, Definition, Operation, Step,
    barrier::{self, Decision},
};
use quorate_transaction::outbox::Message;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sqlx::{MySqlPool, PgPool, query};

/// The carrier's table, in PostgreSQL. It also needs those of the barrier and the outbox.
pub const POSTGRES_TABLES: &str = "CREATE TABLE shipments (order_id BIGINT PRIMARY KEY)";

/// The warehouse's table, in MariaDB. It also needs that of the barrier.
pub const MYSQL_TABLES: &str = "CREATE TABLE parcels (order_id BIGINT PRIMARY KEY)";

/// The payload of both steps.
#[derive(Debug, Deserialize, Serialize)]
pub struct Parcel {
    /// The order's id.
    pub order: i64,
    /// Where it goes. The carrier refuses `Atlantis`.
    pub country: String,
}

/// The saga that ships a parcel, with the participants of [`routes`] at the URL `base`.
pub fn saga(base: &str, parcel: &Parcel) -> Definition {
    Definition::new(["warehouse", "carrier"].map(|name| {
        let url = format!("{base}/{name}");
        Step::new(name, &url).compensation(&url).payload(json!(parcel))
    }))
}

/// Both participants. A header distinguishes a compensation from its action.
pub fn routes(stock: MySqlPool, orders: PgPool) -> Router {
    Router::new()
        .route("/warehouse", post(warehouse).with_state(stock))
        .route("/carrier", post(carrier).with_state(orders))
}

async fn warehouse(State(pool): State<MySqlPool>, headers: HeaderMap, body: Bytes) -> Answer {
    let call = Call::from_headers(&headers)?;
    let parcel: Parcel = serde_json::from_slice(&body)?;
    let mut tx = pool.begin().await?;
    match barrier::mysql::enter(&mut tx, &call).await? {
        Decision::Refuse => return Ok(StatusCode::CONFLICT),
        Decision::Skip => {}
        Decision::Run => {
            let statement = match call.operation {
                Operation::Action => "INSERT INTO parcels (order_id) VALUES (?)",
                Operation::Compensate => "DELETE FROM parcels WHERE order_id = ?",
                Operation::Confirm => return Ok(StatusCode::BAD_REQUEST),
            };
            query(statement).bind(parcel.order).execute(&mut *tx).await?;
        }
    }
    tx.commit().await?;
    Ok(StatusCode::OK)
}

async fn carrier(State(pool): State<PgPool>, headers: HeaderMap, body: Bytes) -> Answer {
    let call = Call::from_headers(&headers)?;
    let parcel: Parcel = serde_json::from_slice(&body)?;
    let mut tx = pool.begin().await?;
    match barrier::postgres::enter(&mut tx, &call).await? {
        Decision::Refuse => return Ok(StatusCode::CONFLICT),
        Decision::Skip => {}
        Decision::Run => {
            let (statement, event_type) = match call.operation {
                // Without a commit, the barrier forgets the action, and skips its compensation.
                Operation::Action if parcel.country == "Atlantis" => {
                    return Ok(StatusCode::CONFLICT);
                }
                Operation::Action => ("INSERT INTO shipments VALUES ($1)", "OrderShipped"),
                Operation::Compensate => {
                    ("DELETE FROM shipments WHERE order_id = $1", "ShipmentCancelled")
                }
                Operation::Confirm => return Ok(StatusCode::BAD_REQUEST),
            };
            query(statement).bind(parcel.order).execute(&mut *tx).await?;
            let key = parcel.order.to_string();
            let event = Message { key: Some(&key), ..Message::new(event_type, &body) };
            event.postgres().execute(&mut *tx).await?;
        }
    }
    tx.commit().await?;
    Ok(StatusCode::OK)
}

type Answer = Result<StatusCode, Failure>;

/// Any error becomes HTTP 500, after which the runner repeats the call.
struct Failure(String);

impl<E: std::error::Error> From<E> for Failure {
    fn from(error: E) -> Self {
        Self(error.to_string())
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (StatusCode::INTERNAL_SERVER_ERROR, self.0).into_response()
    }
}
