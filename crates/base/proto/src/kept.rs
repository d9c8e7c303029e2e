//! The numbers in requests that a restored cluster assigns again (decision 76).
//!
//! A client names the cluster from which it has them under [`CLUSTER_ID_KEY`], and a node refuses those
//! that its history does not share with that cluster. Fencing tokens and the ids of sessions
//! and deliveries are not among them, because they leap. A test of the server walks all fields of all
//! requests, so a new number must be classified.

use core::any::Any;

use crate::{
    command::v1::command::Op,
    config::v1 as config,
    event::v1::{
        self as event, append_request, delete_stream_request, stream_check,
        trim_stream_request::Before,
    },
    group::v1 as group,
    kv::v1::{
        TxnRequest,
        compare::{Operator, Target},
        request_op::Request,
    },
    sql::v1::{ExecuteRequest, GetRowsRequest},
    transaction::v1::{CommitRequest, WriteRequest},
};

/// The metadata key of a cluster's id. In a response, it names the cluster that responds. In a request, it
/// names the clusters that the request's versions and positions come from, separated by commas.
pub const CLUSTER_ID_KEY: &str = "quorate-cluster-id";

/// What a number counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Counter {
    /// The events of all streams.
    Position,
    /// The events of the named stream.
    Stream,
    /// The versions of the named document.
    Document,
    /// The writes of the named key.
    Key,
    /// The notices of deletions.
    Notice,
    /// The erasures.
    Erasure,
    /// The changes of keys, as an upper limit. No revision is used again, so a node recognizes a lost one.
    Revision,
    /// The events of the named group's stream, or of all streams if it has none.
    Group,
}

/// A number that a client has kept from an earlier response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kept<'a> {
    /// What it counts.
    pub counter: Counter,
    /// Whose counter it is; empty if the cluster has only one.
    pub name: &'a [u8],
    /// The last number that the request relies on; never 0.
    pub value: u64,
    /// How the request uses it.
    pub role: Role,
}

/// How a request uses a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A reader has read up to the number, and continues after it.
    Cursor,
    /// The number must still be the last one.
    Condition,
    /// The number selects something, and may have been computed from a higher one.
    Choice,
}

/// The kept numbers of a request or of its command. Other values have none.
#[must_use]
pub fn kept(request: &dyn Any) -> Vec<Kept<'_>> {
    let mut found = Found(Vec::new());
    found.request(request);
    found.0
}

struct Found<'a>(Vec<Kept<'a>>);

impl<'a> Found<'a> {
    fn add(
        &mut self,
        counter: Counter,
        name: &'a (impl AsRef<[u8]> + ?Sized),
        value: u64,
        role: Role,
    ) {
        if value > 0 {
            self.0.push(Kept { counter, name: name.as_ref(), value, role });
        }
    }

    /// A version of a stream, or without a stream a position.
    fn event(&mut self, stream: &'a str, value: u64, role: Role) {
        let counter = if stream.is_empty() { Counter::Position } else { Counter::Stream };
        self.add(counter, stream, value, role);
    }

    fn request(&mut self, request: &'a dyn Any) {
        if let Some(op) = request.downcast_ref::<Op>() {
            self.command(op);
        } else if let Some(txn) = request.downcast_ref::<TxnRequest>() {
            self.txn(txn);
        } else if let Some(write) = request.downcast_ref::<WriteRequest>() {
            write.keys.iter().for_each(|txn| self.txn(txn));
            write.events.iter().for_each(|append| self.append(append));
        } else if let Some(commit) = request.downcast_ref::<CommitRequest>() {
            commit.keys.iter().for_each(|txn| self.txn(txn));
            commit.events.iter().for_each(|append| self.append(append));
        } else if let Some(get) = request.downcast_ref::<GetRowsRequest>() {
            self.event("", get.min_position, Role::Choice);
        } else if let Some(execute) = request.downcast_ref::<ExecuteRequest>() {
            self.event("", execute.min_position, Role::Choice);
        } else {
            self.of_events(request);
            self.of_groups(request);
            self.of_documents(request);
        }
    }

    fn command(&mut self, op: &'a Op) {
        match op {
            Op::Txn(request) => self.txn(request),
            Op::Append(request) => self.append(request),
            Op::Write(request) => self.request(request),
            Op::CommitTransaction(request) => self.request(request),
            Op::TrimStream(request) => self.of_events(request),
            Op::DeleteStream(request) => self.of_events(request),
            Op::RedactEvent(request) => self.of_events(request),
            Op::CreateGroup(request) => self.of_groups(request),
            Op::SeekGroup(request) => self.of_groups(request),
            Op::SettleParked(request) => self.of_groups(request),
            Op::PublishConfig(op) => op.request.iter().for_each(|inner| self.of_documents(inner)),
            Op::RollbackConfig(op) => op.request.iter().for_each(|inner| self.of_documents(inner)),
            Op::DeleteConfig(request) => self.of_documents(request),
            _ => {}
        }
    }

    fn txn(&mut self, outer: &'a TxnRequest) {
        let mut next = Some(outer);
        let mut nested = Vec::new();
        while let Some(txn) = next {
            for compare in &txn.compare {
                let is_less = compare.operator() == Operator::Less;
                match compare.target {
                    // A range has no version that a client could keep.
                    Some(Target::Version(version)) if compare.range_end.is_empty() => {
                        let value = version.saturating_sub(is_less.into());
                        self.add(Counter::Key, &compare.key, value, Role::Condition);
                    }
                    Some(Target::ModRevision(revision)) if is_less => {
                        self.add(
                            Counter::Revision,
                            "",
                            revision.saturating_sub(1),
                            Role::Condition,
                        );
                    }
                    _ => {}
                }
            }
            for op in txn.success.iter().chain(&txn.failure) {
                if let Some(Request::Txn(inner)) = &op.request {
                    nested.push(inner);
                }
            }
            next = nested.pop();
        }
    }

    fn append(&mut self, append: &'a event::AppendRequest) {
        if let Some(append_request::Expected::ExpectedVersion(version)) = append.expected {
            self.add(Counter::Stream, &append.stream, version, Role::Condition);
        }
        for check in &append.checks {
            if let Some(stream_check::Expected::ExpectedVersion(version)) = check.expected {
                self.add(Counter::Stream, &check.stream, version, Role::Condition);
            }
        }
        if let Some(condition) = &append.condition {
            self.event("", condition.after, Role::Condition);
        }
    }

    fn of_events(&mut self, request: &'a dyn Any) {
        if let Some(append) = request.downcast_ref::<event::AppendRequest>() {
            self.append(append);
        } else if let Some(read) = request.downcast_ref::<event::ReadRequest>() {
            if read.backwards {
                self.event(&read.stream, read.from, Role::Choice)
            } else {
                self.event(&read.stream, read.from.saturating_sub(1), Role::Cursor)
            }
            self.event("", read.last_position, Role::Choice);
        } else if let Some(subscribe) = request.downcast_ref::<event::SubscribeRequest>() {
            // Every other cluster refuses a subscription that names its own.
            if subscribe.cluster_id.is_empty() {
                self.event(&subscribe.stream, subscribe.from.saturating_sub(1), Role::Cursor);
                self.event("", subscribe.last_position, Role::Choice);
                let notice = subscribe.from_deletion.saturating_sub(1);
                self.add(Counter::Notice, "", notice, Role::Cursor);
            }
        } else if let Some(trim) = request.downcast_ref::<event::TrimStreamRequest>() {
            match trim.before {
                Some(Before::BeforeVersion(version)) => {
                    self.add(
                        Counter::Stream,
                        &trim.stream,
                        version.saturating_sub(1),
                        Role::Choice,
                    );
                }
                Some(Before::BeforePosition(position)) => {
                    self.event("", position.saturating_sub(1), Role::Choice);
                }
                None => {}
            }
        } else if let Some(delete) = request.downcast_ref::<event::DeleteStreamRequest>() {
            if let Some(delete_stream_request::Expected::ExpectedVersion(version)) = delete.expected
            {
                self.add(Counter::Stream, &delete.stream, version, Role::Condition);
            }
        } else if let Some(redact) = request.downcast_ref::<event::RedactEventRequest>() {
            self.add(Counter::Stream, &redact.stream, redact.version, Role::Choice);
        } else if let Some(describe) = request.downcast_ref::<event::DescribeErasureRequest>() {
            self.add(Counter::Erasure, "", describe.erasure_id, Role::Choice);
        }
    }

    fn of_groups(&mut self, request: &'a dyn Any) {
        if let Some(create) = request.downcast_ref::<group::CreateRequest>() {
            let stream = create.group.as_ref().map_or("", |group| &group.stream);
            self.event(stream, create.from.saturating_sub(1), Role::Choice);
        } else if let Some(seek) = request.downcast_ref::<group::SeekRequest>() {
            self.add(Counter::Group, &seek.group, seek.from.saturating_sub(1), Role::Choice);
        } else if let Some(list) = request.downcast_ref::<group::ListParkedRequest>() {
            self.event("", list.after, Role::Choice);
        } else if let Some(settle) = request.downcast_ref::<group::SettleParkedRequest>() {
            self.event("", settle.positions.iter().copied().max().unwrap_or(0), Role::Choice);
        }
    }

    fn of_documents(&mut self, request: &'a dyn Any) {
        let (name, chosen, expected) =
            if let Some(publish) = request.downcast_ref::<config::PublishRequest>() {
                (&publish.name, 0, publish.expected_version)
            } else if let Some(rollback) = request.downcast_ref::<config::RollbackRequest>() {
                (&rollback.name, rollback.version, rollback.expected_version)
            } else if let Some(delete) = request.downcast_ref::<config::DeleteRequest>() {
                (&delete.name, 0, delete.expected_version)
            } else if let Some(get) = request.downcast_ref::<config::GetRequest>() {
                (&get.name, get.version, None)
            } else {
                return;
            };
        self.add(Counter::Document, name, chosen, Role::Choice);
        self.add(Counter::Document, name, expected.unwrap_or(0), Role::Condition);
    }
}
