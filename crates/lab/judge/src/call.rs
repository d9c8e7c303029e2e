//! A recorded call: what it asked for, what came of it, and a sentence about both.
//!
//! Messages stay encoded, and are decoded for each question.

use std::{fmt, time::Duration};

use bytes::Bytes;
use prost::Message;
use prost_reflect::{DynamicMessage, Value};

use crate::rpc;
use quorate_proto::{
    NODE_SERVICE, Unary,
    discovery::v1 as discovery,
    election::v1 as election,
    election_lock,
    event::v1 as event,
    group::v1 as group,
    kv::v1::{self as kv, request_op, response_op},
    lock::v1 as lock,
    transaction::v1 as transaction,
};

/// The paths of two methods that are not unary.
const WATCH_INSTANCES: &str = "/quorate.discovery.v1.DiscoveryService/Watch";
const READ_EVENTS: &str = "/quorate.event.v1.EventService/Read";

/// The most characters of a value that a sentence shows.
const VALUE_CHARS_MAX: usize = 48;

/// The index of a call in the history.
pub(crate) type CallId = usize;

/// Who makes a call or prints a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Actor {
    /// A copy of the program, from 1.
    Copy(u64),
    /// The command of `--workload`.
    Workload,
    /// The command of `--check`.
    Check,
    /// A client of the copies in an exercise, from 1.
    Client(u64),
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Copy(number) => write!(f, "copy {number}"),
            Self::Workload => f.write_str("workload"),
            Self::Check => f.write_str("check"),
            Self::Client(number) => write!(f, "client {number}"),
        }
    }
}

/// What the server did with a call. Its caller may never learn it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Ok,
    /// It had no effect, for this reason.
    Refused(String),
    /// A fault dropped it before it reached the server.
    Dropped,
    Unknown,
}

#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) id: CallId,
    pub(crate) actor: Actor,
    /// The path of its RPC; empty if an exercise has recorded it.
    pub(crate) method: String,
    /// The sentence about a call that an exercise has recorded.
    pub(crate) text: String,
    pub(crate) requests: Vec<Bytes>,
    pub(crate) responses: Vec<Bytes>,
    pub(crate) start: Duration,
    /// When the server last responded.
    pub(crate) end: Option<Duration>,
    pub(crate) outcome: Outcome,
    /// When the server last responded with more than a sign of life.
    pub(crate) worked: Option<Duration>,
    /// When the caller got the outcome, or stopped waiting for it.
    pub(crate) left: Option<Duration>,
    /// Whether the relay has passed the outcome on.
    pub(crate) is_answered: bool,
}

/// The grant of an exclusive lock, or the leadership of an election.
#[derive(Clone, Debug)]
pub(crate) struct Grant {
    pub(crate) call: CallId,
    pub(crate) holder: Actor,
    pub(crate) lock: String,
    pub(crate) token: u64,
    pub(crate) session: u64,
    /// The time after which a silent holder has lost it, with its lock delay.
    pub(crate) lasts: Duration,
}

/// A call that may change keys or append events.
#[derive(Clone, Debug, Default)]
pub(crate) struct Write {
    pub(crate) request_id: String,
    /// The keys and streams that it changes.
    pub(crate) targets: Vec<String>,
    /// The events that it appends, without their ids.
    pub(crate) events: Vec<(String, Option<Bytes>)>,
    /// The revision that it has created.
    pub(crate) revision: Option<u64>,
    /// The first and the last position that it has created.
    pub(crate) positions: Option<(u64, u64)>,
    /// What it writes, as parts of a sentence.
    changes: Vec<String>,
}

impl Write {
    pub(crate) const fn is_committed(&self) -> bool {
        self.revision.is_some() || self.positions.is_some()
    }

    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.targets.iter().any(|target| other.targets.contains(target))
    }

    pub(crate) fn is_retry_of(&self, other: &Self) -> bool {
        !self.request_id.is_empty() && self.request_id == other.request_id
    }

    fn put(&mut self, put: &kv::PutRequest) {
        let key = quoted(&put.key);
        let fence = fence(put.require_lock.as_ref());
        self.changes.push(format!("writes {key} = {}{fence}", shortened(&put.value)));
        self.targets.push(key);
    }

    fn delete(&mut self, delete: &kv::DeleteRangeRequest) {
        let key = quoted(&delete.key);
        self.changes.push(format!("deletes {key}{}", fence(delete.require_lock.as_ref())));
        self.targets.push(key);
    }

    /// Adds the changes of the branch that has run; without a response, those of both.
    fn txn(&mut self, txn: &kv::TxnRequest, response: Option<&kv::TxnResponse>) {
        let operations = match response {
            Some(response) if response.succeeded => Vec::from_iter(&txn.success),
            Some(_) => Vec::from_iter(&txn.failure),
            None => txn.success.iter().chain(&txn.failure).collect(),
        };
        let before = self.targets.len();
        for (index, operation) in operations.into_iter().enumerate() {
            let result =
                response.and_then(|response| response.responses.get(index)?.response.as_ref());
            match (&operation.request, result) {
                (Some(request_op::Request::Put(put)), _) => self.put(put),
                (Some(request_op::Request::DeleteRange(delete)), _) => self.delete(delete),
                (
                    Some(request_op::Request::Txn(nested)),
                    Some(response_op::Response::Txn(result)),
                ) => self.txn(nested, Some(result)),
                (Some(request_op::Request::Txn(nested)), _) => self.txn(nested, None),
                (Some(request_op::Request::Range(_)) | None, _) => {}
            }
        }
        if self.targets.len() > before {
            self.revision = response.map(|response| response.revision);
        } else if response.is_some_and(|response| !response.succeeded) {
            self.changes.push("tries a transaction, whose condition is false".to_owned());
        }
    }

    fn append(&mut self, append: &event::AppendRequest, response: Option<&event::AppendResponse>) {
        let events = append.events.iter().map(|event| (event.r#type.clone(), event.data.clone()));
        self.events = events.collect();
        let mut text = match &self.events[..] {
            [(kind, data)] => {
                format!("appends {kind} {}", shortened(data.as_deref().unwrap_or_default()))
            }
            events => format!("appends {} events", events.len()),
        };
        text += &format!(" to {:?}{}", append.stream, fence(append.require_lock.as_ref()));
        if let Some(event::append_request::Expected::ExpectedVersion(version)) = append.expected {
            text += &format!(" if it is at version {version}");
        }
        match response {
            Some(response) if response.duplicate => text += ": a duplicate, which is not stored",
            Some(response) => {
                text += &format!(": version {}", response.last_version);
                self.positions = Some((response.first_position, response.last_position));
            }
            None => {}
        }
        self.changes.push(text);
        self.targets.push(format!("stream {:?}", append.stream));
    }
}

impl Call {
    /// The request and, after a success, the response, if this is a call of `R`'s method.
    pub(crate) fn of<R: Unary + Default>(&self) -> Option<(R, Option<R::Response>)> {
        if self.method != R::METHOD.path {
            return None;
        }
        let request = R::decode(self.requests.first()?.clone()).ok()?;
        let response =
            self.responses.first().and_then(|bytes| R::Response::decode(bytes.clone()).ok());
        Some((request, response))
    }

    /// When it took effect, or else when it began.
    pub(crate) fn time(&self) -> Duration {
        self.end.unwrap_or(self.start)
    }

    pub(crate) fn write(&self) -> Option<Write> {
        let mut write = Write::default();
        if let Some((put, response)) = self.of::<kv::PutRequest>() {
            write.put(&put);
            write.revision = response.map(|response| response.revision);
            write.request_id = put.request_id;
        } else if let Some((delete, response)) = self.of::<kv::DeleteRangeRequest>() {
            write.delete(&delete);
            let effective = response.filter(|response| response.deleted > 0);
            write.revision = effective.map(|response| response.revision);
            write.request_id = delete.request_id;
        } else if let Some((txn, response)) = self.of::<kv::TxnRequest>() {
            write.txn(&txn, response.as_ref());
            write.request_id = txn.request_id;
        } else if let Some((append, response)) = self.of::<event::AppendRequest>() {
            write.append(&append, response.as_ref());
            write.request_id = append.request_id;
        } else if let Some((both, response)) = self.of::<transaction::WriteRequest>() {
            let response = response.unwrap_or_default();
            if let Some(txn) = &both.keys {
                write.txn(txn, response.keys.as_ref());
            }
            if let Some(append) = &both.events {
                write.append(append, response.events.as_ref());
            }
            write.request_id = both.request_id;
        }
        if write.changes.is_empty() { None } else { Some(write) }
    }

    /// The write, if it is known to have changed something.
    pub(crate) fn committed(&self) -> Option<Write> {
        self.write().filter(Write::is_committed)
    }

    pub(crate) fn grant(&self) -> Option<Grant> {
        let span = |span: Option<prost_types::Duration>| {
            span.and_then(|span| Duration::try_from(span).ok()).unwrap_or_default()
        };
        let grant = |lock, token, session, lasts| {
            Some(Grant { call: self.id, holder: self.actor, lock, token, session, lasts })
        };
        if let Some((request, Some(won))) = self.of::<election::CampaignRequest>() {
            let lasts = span(won.ttl) + span(request.lock_delay);
            return grant(election_lock(&request.name), won.fencing_token, won.session_id, lasts);
        }
        match self.of::<lock::AcquireRequest>()? {
            (request, Some(got)) if !request.shared && request.permits <= 1 => {
                let lasts = span(got.ttl) + span(request.lock_delay);
                grant(request.name, got.fencing_token, got.session_id, lasts)
            }
            _ => None,
        }
    }

    /// The lock that it releases.
    pub(crate) fn release(&self) -> Option<String> {
        let resigned = || Some(election_lock(&self.of::<election::ResignRequest>()?.0.name));
        self.of::<lock::ReleaseRequest>().map(|(request, _)| request.name).or_else(resigned)
    }

    /// The events that it has fetched for a consumer.
    pub(crate) fn deliveries(&self) -> Vec<group::Delivery> {
        let response = self.of::<group::FetchRequest>().and_then(|(_, response)| response);
        response.unwrap_or_default().deliveries
    }

    /// The positions of the events that it acknowledges.
    pub(crate) fn acknowledged(&self) -> Vec<u64> {
        let (request, _) = self.of::<group::SettleRequest>().unwrap_or_default();
        let settlements = request.settlements.iter();
        let acknowledged = settlements.filter(|each| each.action() == group::Action::Acknowledge);
        acknowledged.map(|each| each.position).collect()
    }

    /// Whether it is a call of Quorate's API or of an exercise, unlike a health check.
    pub(crate) fn is_native(&self) -> bool {
        self.method.is_empty() || self.method.starts_with("/quorate.")
    }

    /// Such as `KvService/Put`.
    pub(crate) fn short_method(&self) -> &str {
        self.method.rsplit('.').next().unwrap_or_default()
    }

    /// Whether the program asked for it. A client also probes the nodes, renews its leases and follows the cluster.
    pub(crate) fn is_work(&self) -> bool {
        let is_renewal =
            self.method.starts_with("/quorate.session.") || self.method.ends_with("/Renew");
        self.is_native() && !is_renewal && !self.follows_nodes()
    }

    fn follows_nodes(&self) -> bool {
        let request = self.requests.first().cloned().unwrap_or_default();
        self.method == WATCH_INSTANCES
            && discovery::WatchRequest::decode(request)
                .is_ok_and(|watch| watch.service == NODE_SERVICE)
    }

    /// Whether its last response is work. A stream or a fetch also responds if it has nothing to deliver.
    pub(crate) fn has_worked(&self) -> bool {
        let (Some(method), Some(response)) = (rpc::method(&self.method), self.responses.last())
        else {
            return false;
        };
        if !self.is_work() {
            return false;
        }
        let may_be_empty =
            method.is_server_streaming() || self.method == group::FetchRequest::METHOD.path;
        if !may_be_empty || method.is_client_streaming() {
            return true;
        }
        let has_items = |message: DynamicMessage| {
            message.fields().any(|(_, value)| matches!(value, Value::List(_) | Value::Message(_)))
        };
        DynamicMessage::decode(method.output(), response.clone()).is_ok_and(has_items)
    }

    pub(crate) fn is_read(&self) -> bool {
        self.method == kv::RangeRequest::METHOD.path || self.method == READ_EVENTS
    }

    /// What its actor did, such as `reads "counter": 41`.
    pub(crate) fn describe(&self) -> String {
        if self.method.is_empty() {
            return self.text.clone();
        }
        let action = self.action().unwrap_or_else(|| format!("calls {}", self.short_method()));
        match &self.outcome {
            Outcome::Ok => action,
            Outcome::Refused(reason) => format!("{action}: refused, {reason}"),
            Outcome::Dropped => format!("{action}: it never arrives"),
            Outcome::Unknown => format!("{action}: the outcome is unknown"),
        }
    }

    fn action(&self) -> Option<String> {
        if let Some(write) = self.write() {
            let (shown, others) = write.changes.split_at(write.changes.len().min(2));
            let more = more(others.len());
            return Some(shown.join(", and ") + &more);
        }
        if let Some(grant) = self.grant() {
            return Some(format!("gets the lock {:?} with token {}", grant.lock, grant.token));
        }
        if let Some((request, _)) = self.of::<lock::AcquireRequest>() {
            return Some(format!("asks for the lock {:?}", request.name));
        }
        if let Some(lock) = self.release() {
            return Some(format!("releases the lock {lock:?}"));
        }
        if let Some((range, response)) = self.of::<kv::RangeRequest>() {
            let found = match response.as_ref().map(|response| &response.kvs[..]) {
                None => String::new(),
                Some([]) => ": nothing".to_owned(),
                Some([entry]) => format!(": {}", shortened(&entry.value)),
                Some(entries) => format!(": {} keys", entries.len()),
            };
            return Some(format!("reads {}{found}", quoted(&range.key)));
        }
        if self.method == READ_EVENTS {
            return self.read_of_events();
        }
        if let [first, others @ ..] = &self.deliveries()[..] {
            let event = first.event.as_ref()?;
            let again = if first.attempt > 1 { " again" } else { "" };
            let more = more(others.len());
            let data = shortened(event.data.as_deref().unwrap_or_default());
            return Some(format!(
                "receives event {}{again}: {} {data}{more}",
                event.position, event.r#type
            ));
        }
        match self.acknowledged()[..] {
            [] => None,
            [position] => Some(format!("acknowledges event {position}")),
            [first, .., last] => Some(format!("acknowledges events {first} to {last}")),
        }
    }

    fn read_of_events(&self) -> Option<String> {
        let request = event::ReadRequest::decode(self.requests.first()?.clone()).ok()?;
        let mut batches = self.responses.iter().rev();
        let last =
            batches.find_map(|bytes| event::ReadResponse::decode(bytes.clone()).ok()?.events.pop());
        Some(match last {
            Some(event) => format!("reads {:?} up to version {}", event.stream, event.version),
            None => format!("reads {:?}: nothing", request.stream),
        })
    }
}

fn more(count: usize) -> String {
    if count == 0 { String::new() } else { format!(", and {count} more") }
}

fn fence(lock: Option<&kv::HeldLock>) -> String {
    lock.map(|lock| format!(" with token {}", lock.fencing_token)).unwrap_or_default()
}

fn quoted(key: &[u8]) -> String {
    format!("{:?}", String::from_utf8_lossy(key))
}

/// A value as text. `...` marks a cut.
pub(crate) fn shortened(value: &[u8]) -> String {
    let text = String::from_utf8_lossy(value);
    match text.char_indices().nth(VALUE_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::History;
    use quorate_client::{Put, Txn};

    #[test]
    fn a_transaction_is_a_write_by_either_branch_and_is_described_by_the_one_that_ran() {
        let inner = Txn::new().then(Put::new("yes", "1")).otherwise(Put::new("no", "2"));
        let nested = kv::RequestOp { request: Some(request_op::Request::Txn(inner.into())) };
        let request = kv::TxnRequest::from(Txn::new().otherwise(nested));
        let result = kv::ResponseOp {
            response: Some(response_op::Response::Txn(kv::TxnResponse::default())),
        };
        let mut history = History::default();
        history.example_call(
            1,
            request,
            kv::TxnResponse { responses: vec![result], ..Default::default() },
        );
        let call = &mut history.calls[0];
        assert_eq!(call.describe(), r#"writes "no" = 2"#);
        call.responses.clear();
        assert_eq!(call.write().unwrap().targets, [r#""yes""#, r#""no""#]);
    }
}
