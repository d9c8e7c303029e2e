//! Executes calls of a workload with the client library, and returns their outcomes.
//!
//! A call that failed with an unknown outcome was already tried at several nodes with one request
//! id. Errors that `docs/reference/errors.md` calls definite are refusals; the outcome of others is
//! unknown.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use quorate_client::{Client, Error, SessionId};
use quorate_proto::{
    command::v1::{command::Op, outcome::Result as Done},
    discovery::v1::{RegisterRequest, ResolveRequest},
    event::v1::{AppendRequest, Event as NewEvent, ReadRequest, append_request},
    kv::v1::RangeRequest,
    lock::v1::{DescribeRequest, RenewRequest},
};
use quorate_sim::{
    answers,
    history::{Answer, Call, Event, Outcome},
};
use tonic::Code;
use uuid::Uuid;

/// The resource that locks guard, outside the cluster: it rejects tokens below the largest seen
/// one.
#[derive(Debug, Default)]
pub struct Guarded(Mutex<BTreeMap<String, u64>>);

impl Guarded {
    fn write(&self, lock: &str, token: u64) -> bool {
        let mut largest = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let largest = largest.entry(lock.to_owned()).or_default();
        let accepted = token >= *largest;
        *largest = token.max(*largest);
        accepted
    }
}

/// Whether a call changes nothing, so that a failure is never an unknown outcome.
const fn is_read(call: &Call) -> bool {
    matches!(
        call,
        Call::Get { .. } | Call::Describe { .. } | Call::Resolve { .. } | Call::ReadStream { .. }
    )
}

/// Executes a call. Stale reads use `one`, a client with only one node.
pub async fn carry_out(client: &Client, one: &Client, guarded: &Guarded, call: &Call) -> Outcome {
    let answer = match call {
        Call::Get { stale: true, .. } => read(one, call).await,
        call if is_read(call) => read(client, call).await,
        Call::GuardedWrite { lock, fencing_token, .. } => {
            Ok(Answer::Guarded { accepted: guarded.write(lock, *fencing_token) })
        }
        call => change(client, call).await,
    };
    match answer {
        Ok(answer) => Outcome::Ok(answer),
        Err(error) => failure(&error, is_read(call)),
    }
}

fn failure(error: &Error, read: bool) -> Outcome {
    let code = error.code();
    let reason = match error.reason_name() {
        "" => format!("{code:?}"),
        reason => reason.to_owned(),
    };
    let without_reason = error.reason_name().is_empty();
    let open = error.outcome_unknown()
        || matches!(code, Code::DeadlineExceeded | Code::Unknown)
        || (without_reason && matches!(code, Code::Cancelled | Code::Internal | Code::Aborted));
    if open && !read {
        return Outcome::Unknown { reason: format!("{reason}: {error}") };
    }
    let actual = error.fact("actual_version").and_then(|version| version.parse().ok());
    Outcome::Refused { reason, actual }
}

async fn read(client: &Client, call: &Call) -> Result<Answer, Error> {
    Ok(match call.clone() {
        Call::Get { key, stale } => {
            let request = RangeRequest { key: key.into(), stale, ..Default::default() };
            client.kv().range(request).await?.into()
        }
        Call::Describe { lock } => {
            let request = DescribeRequest { name: lock, ..Default::default() };
            client.locks().describe(request).await?.into()
        }
        Call::Resolve { service } => {
            let request = ResolveRequest { service, ..Default::default() };
            client.discovery().resolve(request).await?.into()
        }
        Call::ReadStream { stream, from } => {
            let request = ReadRequest { stream, from, ..Default::default() };
            let mut reading = client.events().read(request);
            let mut events = Vec::new();
            while let Some(part) = reading.next().await? {
                events.extend(part.events.into_iter().map(Event::from));
            }
            Answer::Events { events }
        }
        other => unreachable!("{other:?} is no read"),
    })
}

/// Renews a session or a lock, or sends the command of a call.
async fn change(client: &Client, call: &Call) -> Result<Answer, Error> {
    let kv = client.kv();
    let discovery = client.discovery();
    let sessions = client.sessions();
    let locks = client.locks();
    // The client library draws the request id.
    let done = match (call.clone(), answers::op(call, "")) {
        (Call::RenewSession { session }, _) => {
            sessions.keep_alive(SessionId::new(session)).await?;
            return Ok(Answer::Renewed);
        }
        (Call::RenewLock { lock, fencing_token, .. }, _) => {
            locks.renew(RenewRequest { name: lock, fencing_token }).await?;
            return Ok(Answer::Renewed);
        }
        (Call::Append { stream, data, expected_version, .. }, _) => {
            let request = AppendRequest {
                stream,
                events: data.into_iter().map(new_event).collect(),
                expected: expected_version.map(append_request::Expected::ExpectedVersion),
                ..Default::default()
            };
            Done::Append(client.events().append(request).await?)
        }
        (_, Some(Op::Put(request))) => Done::Put(kv.put(request).await?),
        (_, Some(Op::DeleteRange(request))) => Done::DeleteRange(kv.delete_range(request).await?),
        (_, Some(Op::Txn(request))) => Done::Txn(kv.txn(request).await?),
        (_, Some(Op::Compact(request))) => {
            kv.compact(request).await?;
            return Ok(Answer::Done { revision: None });
        }
        (_, Some(Op::OpenSession(request))) => Done::OpenSession(sessions.open(request).await?),
        (_, Some(Op::CloseSession(request))) => Done::CloseSession(sessions.close(request).await?),
        (_, Some(Op::Acquire(request))) => Done::Acquire(locks.acquire(request).await?),
        (_, Some(Op::Release(request))) => Done::Release(locks.release(request).await?),
        (_, Some(Op::Register(request))) => {
            let request = RegisterRequest { address: "127.0.0.1:9".to_owned(), ..request };
            Done::Register(discovery.register_instance(request).await?)
        }
        (_, Some(Op::Deregister(request))) => {
            Done::Deregister(discovery.deregister(request).await?)
        }
        (other, _) => unreachable!("{other:?} is not drawn here"),
    };
    Ok(answers::answer(call, &done))
}

fn new_event(data: String) -> NewEvent {
    NewEvent {
        id: Uuid::new_v4().to_string(),
        r#type: "Written".to_owned(),
        data: Some(data.into()),
        ..Default::default()
    }
}
