//! Reads from the cluster for the page, in the canonical JSON of proto3.
//!
//! The gateway cannot change anything: it calls only the methods that [`call`] names, and passes on
//! only SQL that the nodes' own parser recognises as a read.

use std::{sync::LazyLock, time::Duration};

use axum::http::StatusCode;
use futures_util::{Stream, StreamExt as _, stream};
use prost::Name;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor};
use serde_json::Value;
use tokio::time::{Instant, timeout_at};
use tonic::Code;

use crate::answer::Failure;
use quorate_client::{Client, Error, SqlResult};
use quorate_proto::{
    config::v1::GetRequest,
    event::v1::{DescribeStreamRequest, ReadRequest},
    kv::v1::RangeRequest,
    sql::v1::{ExecuteRequest, ExecuteResponse},
};

/// A stream is truncated after this many messages, or after the message that exceeds this size.
const STREAM_MESSAGES_MAX: usize = 1000;
const STREAM_BYTES_MAX: usize = 2 << 20;

/// How long a stream is read if it has an end, and if it has none.
const FINITE_LIMIT: Duration = Duration::from_secs(10);
const CONTINUOUS_LIMIT: Duration = Duration::from_secs(2);

static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(quorate_proto::DESCRIPTORS).expect("the descriptors are generated")
});

/// Calls a method such as `quorate.kv.v1.KvService/Range`.
pub(crate) async fn call(client: &Client, method: &str, body: Value) -> Result<Vec<u8>, Failure> {
    match method.strip_prefix("quorate.").unwrap_or_default() {
        "auth.v1.AuthService/Can" => print(&client.auth().can(parse(body)?).await?),
        "cluster.v1.ClusterService/ListMembers" => {
            print(&client.cluster().members(parse(body)?).await?)
        }
        "cluster.v1.ClusterService/ListProblems" => {
            print(&client.cluster().problems(parse(body)?).await?)
        }
        "cluster.v1.ClusterService/Status" => print(&client.cluster().status(parse(body)?).await?),
        "config.v1.ConfigService/Get" => {
            print(&client.configs().get(parse::<GetRequest>(body)?).await?)
        }
        "config.v1.ConfigService/History" => print(&client.configs().history(parse(body)?).await?),
        "config.v1.ConfigService/List" => print(&client.configs().list(parse(body)?).await?),
        "discovery.v1.DiscoveryService/ListMaintenance" => {
            print(&client.discovery().list_maintenance(parse(body)?).await?)
        }
        "discovery.v1.DiscoveryService/ListServices" => {
            print(&client.discovery().list_services(parse(body)?).await?)
        }
        "discovery.v1.DiscoveryService/Resolve" => {
            print(&client.discovery().resolve(parse(body)?).await?)
        }
        "event.v1.EventService/DescribeStream" => {
            print(&client.events().describe_stream(parse::<DescribeStreamRequest>(body)?).await?)
        }
        "event.v1.EventService/ListStreams" => {
            print(&client.events().list_streams(parse(body)?).await?)
        }
        "event.v1.EventService/ListTopics" => {
            print(&client.events().list_topics(parse(body)?).await?)
        }
        "event.v1.EventService/Read" => {
            // A viewer may jump to any event.
            let events = client.without_restore_check().events();
            collect(events.read(parse::<ReadRequest>(body)?), FINITE_LIMIT).await
        }
        "group.v1.GroupService/Describe" => print(&client.groups().describe(parse(body)?).await?),
        "group.v1.GroupService/DescribeKafka" => {
            print(&client.groups().describe_kafka(parse(body)?).await?)
        }
        "group.v1.GroupService/List" => print(&client.groups().list(parse(body)?).await?),
        "group.v1.GroupService/ListKafka" => {
            print(&client.groups().list_kafka(parse(body)?).await?)
        }
        "group.v1.GroupService/ListParked" => {
            print(&client.groups().list_parked(parse(body)?).await?)
        }
        "kv.v1.KvService/Range" => print(&client.kv().range(parse::<RangeRequest>(body)?).await?),
        "lock.v1.LockService/Describe" => print(&client.locks().describe(parse(body)?).await?),
        "lock.v1.LockService/List" => print(&client.locks().list(parse(body)?).await?),
        "sagas/Describe" => crate::sagas::describe(client, body).await,
        "sagas/List" => crate::sagas::list(client, body).await,
        "sagas/ListQueues" => crate::sagas::queues(client).await,
        "session.v1.SessionService/Describe" => {
            print(&client.sessions().describe(parse(body)?).await?)
        }
        "session.v1.SessionService/List" => print(&client.sessions().list(parse(body)?).await?),
        "shard.v1.ShardService/Describe" => print(&client.shards().describe(parse(body)?).await?),
        "shard.v1.ShardService/List" => print(&client.shards().list(parse(body)?).await?),
        "sql.v1.SqlService/Execute" => query(client, parse(body)?).await,
        "sql.v1.SqlService/ListDefinitions" => print(&client.sql_definitions(parse(body)?).await?),
        "sql.v1.SqlService/ListQueries" => print(&client.sql_queries(parse(body)?).await?),
        "transaction.v1.TransactionService/List" => {
            print(&client.transactions().list(parse(body)?).await?)
        }
        "transaction.v1.TransactionService/ListResources" => {
            print(&client.transactions().list_resources(parse(body)?).await?)
        }
        _ => Err(Failure::new(StatusCode::NOT_FOUND, format!("the page cannot call {method:?}"))),
    }
}

async fn start(client: &Client, request: ExecuteRequest) -> Result<SqlResult, Failure> {
    // The parser may need most of a thread's stack.
    let sql = request.sql.clone();
    let parsed = quorate_runtime::blocking(move || quorate_sql::is_read_only(&sql)).await;
    if !parsed.map_err(Failure::internal)?.map_err(Failure::invalid)? {
        let why = "SQL in the page only reads; run this statement with `quorate sql`";
        return Err(Failure::new(StatusCode::FORBIDDEN, why));
    }
    Ok(client.sql_with(request).await?)
}

fn responses(result: SqlResult) -> impl Stream<Item = Result<ExecuteResponse, Error>> + Unpin {
    Box::pin(stream::try_unfold(result, |mut result| async move {
        Ok(result.next_response().await?.map(|response| (response, result)))
    }))
}

/// The whole result of a statement that reads, as JSON: its parts, an error if it fails, and
/// `{"end": true}`. It reads no faster than the browser does.
pub(crate) async fn follow(
    client: &Client,
    body: Value,
) -> Result<impl Stream<Item = String> + Send + use<>, Failure> {
    let parts = responses(start(client, parse(body)?).await?).map(|response| {
        match response.map_err(Failure::from).and_then(|response| print(&response)) {
            Ok(json) => String::from_utf8(json).expect("JSON is UTF-8"),
            Err(failure) => failure.to_json(),
        }
    });
    Ok(parts.chain(stream::iter([r#"{"end":true}"#.to_owned()])))
}

async fn query(client: &Client, request: ExecuteRequest) -> Result<Vec<u8>, Failure> {
    let result = start(client, request).await?;
    let continuous = result.header().is_some_and(|header| header.continuous);
    let limit = if continuous { CONTINUOUS_LIMIT } else { FINITE_LIMIT };
    collect(responses(result), limit).await
}

/// The beginning of a stream, as `{"messages": [...], "truncated": false}`.
async fn collect<M: Name>(
    mut stream: impl Stream<Item = Result<M, Error>> + Unpin,
    limit: Duration,
) -> Result<Vec<u8>, Failure> {
    let deadline = Instant::now() + limit;
    let mut messages = Vec::new();
    let mut bytes = 0;
    let truncated = loop {
        match timeout_at(deadline, stream.next()).await {
            Ok(None) => break false,
            Ok(Some(next)) if messages.len() < STREAM_MESSAGES_MAX && bytes < STREAM_BYTES_MAX => {
                let message = print(&next?)?;
                bytes += message.len();
                messages.push(message);
            }
            Err(_) if messages.is_empty() => {
                let why = format!("no node answered within {limit:?}");
                return Err(Failure::new(StatusCode::GATEWAY_TIMEOUT, why));
            }
            _ => break true,
        }
    };
    let head = format!(r#"{{"truncated":{truncated},"messages":["#);
    Ok([head.as_bytes(), &messages.join(&b','), b"]}"].concat())
}

pub(crate) fn parse<M: Name + Default>(body: Value) -> Result<M, Failure> {
    let message = DynamicMessage::deserialize(descriptor::<M>(), body)
        .map_err(|why| Failure::invalid(format!("invalid {}: {why}", M::NAME)))?;
    message.transcode_to().map_err(Failure::invalid)
}

pub(crate) fn print<M: Name>(message: &M) -> Result<Vec<u8>, Failure> {
    let message = DynamicMessage::decode(descriptor::<M>(), message.encode_to_vec().as_slice());
    serde_json::to_vec(&message.map_err(Failure::internal)?).map_err(Failure::internal)
}

fn descriptor<M: Name>() -> MessageDescriptor {
    POOL.get_message_by_name(&M::full_name()).expect("the descriptors have all messages")
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let status = match error.code() {
            Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
                StatusCode::BAD_REQUEST
            }
            Code::Unauthenticated if !error.outcome_unknown() => {
                return Self::needs_token(error.message());
            }
            Code::Aborted => StatusCode::CONFLICT,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::BAD_GATEWAY,
        };
        Self::new(status, error.message())
            .with_reason(error.reason_name())
            .with_unknown_outcome(error.outcome_unknown())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_of_a_change_is_reported_as_unknown_and_a_refusal_is_not() {
        for (code, unknown) in [(Code::DeadlineExceeded, true), (Code::Aborted, false)] {
            let failure = Failure::from(Error::from(tonic::Status::new(code, "why")));
            assert_eq!(failure.to_json().contains(r#""outcome_unknown":true"#), unknown);
        }
    }

    #[test]
    fn a_refusal_reaches_the_page_with_its_reason() {
        let refusal = quorate_proto::refusal(quorate_client::Reason::Compacted, "why");
        let failure = Failure::from(Error::from(tonic::Status::from(refusal)));
        assert!(failure.to_json().contains(r#""reason":"COMPACTED""#));
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_is_truncated_by_count_size_and_time() {
        for (count, bytes, ends, kept, truncated) in [
            (1000, 1, true, 1000, false),
            (1001, 1, true, 1000, true),
            (9, 1 << 20, true, 2, true),
            (3, 1, false, 3, true),
        ] {
            let message = ExecuteRequest { sql: "x".repeat(bytes), ..Default::default() };
            let rest = stream::pending().take(usize::from(!ends));
            let messages = stream::repeat(message).take(count).chain(rest).map(Ok);
            let body = collect(messages, FINITE_LIMIT).await.unwrap();
            let body: Value = serde_json::from_slice(&body).unwrap();
            assert_eq!(body["messages"].as_array().unwrap().len(), kept);
            assert_eq!(body["truncated"], truncated);
        }
    }
}
