//! The numbers in responses that a caller may keep, and that a restored cluster assigns again.

use std::any::Any;

use quorate_proto::{
    config::v1 as config,
    event::v1 as event,
    group::v1 as group,
    kept::{Counter, Role, kept},
    kv::v1::{self as kv, response_op::Response},
    sql::v1::{self as sql, execute_response::Part},
    transaction::v1 as transaction,
};

/// A number that a response has shown.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shown<'a> {
    pub(crate) counter: Counter,
    pub(crate) name: &'a [u8],
    pub(crate) value: u64,
    pub(crate) how: How,
}

/// How the client has come to know a number.
#[derive(Clone, Copy, Debug)]
pub(crate) enum How {
    /// A reader of the counter's events has passed it.
    Read,
    /// The number was the counter's latest when the client asked.
    Listed,
    /// The number was the counter's latest after a write of the client.
    Written,
    /// A response has contained the number for another reason.
    Mentioned,
}

/// Visits the numbers of a successful call.
pub(crate) fn shown(request: &dyn Any, response: &dyn Any, visit: &mut dyn FnMut(Shown<'_>)) {
    let mut visitor = Visitor(visit);
    for number in kept(request).into_iter().filter(|number| number.role == Role::Cursor) {
        visitor.add(number.counter, number.name, number.value, How::Read);
    }
    visitor.of_keys(response);
    visitor.of_events(request, response);
    visitor.of_groups(response);
    visitor.of_views(response);
    visitor.of_documents(request, response);
}

struct Visitor<'a>(&'a mut dyn FnMut(Shown<'_>));

impl Visitor<'_> {
    fn add(&mut self, counter: Counter, name: impl AsRef<[u8]>, value: u64, how: How) {
        if value > 0 {
            (self.0)(Shown { counter, name: name.as_ref(), value, how });
        }
    }

    fn position(&mut self, value: u64, how: How) {
        self.add(Counter::Position, "", value, how);
    }

    fn keys<'a>(&mut self, keys: impl IntoIterator<Item = &'a kv::KeyValue>) {
        for kv in keys {
            self.add(Counter::Key, &kv.key, kv.version, How::Listed);
        }
    }

    fn of_keys(&mut self, response: &dyn Any) {
        if let Some(range) = response.downcast_ref::<kv::RangeResponse>() {
            self.keys(&range.kvs);
        } else if let Some(put) = response.downcast_ref::<kv::PutResponse>() {
            if let Some(kv) = &put.prev_kv {
                self.add(Counter::Key, &kv.key, kv.version + 1, How::Written);
            }
        } else if let Some(watch) = response.downcast_ref::<kv::WatchResponse>() {
            self.keys(watch.events.iter().flat_map(|event| &event.kv));
        } else if let Some(txn) = response.downcast_ref::<kv::TxnResponse>() {
            for op in &txn.responses {
                match &op.response {
                    Some(Response::Range(inner)) => self.of_keys(inner),
                    Some(Response::Put(inner)) => self.of_keys(inner),
                    Some(Response::Txn(inner)) => self.of_keys(inner),
                    Some(Response::DeleteRange(_)) | None => {}
                }
            }
        } else if let Some(write) = response.downcast_ref::<transaction::WriteResponse>() {
            if let Some(txn) = &write.keys {
                self.of_keys(txn);
            }
            if let Some(append) = &write.events {
                self.appended(append);
            }
        }
    }

    fn appended(&mut self, append: &event::AppendResponse) {
        self.position(append.last_position, How::Written);
        self.add(Counter::Stream, &append.stream, append.last_version, How::Written);
        for other in &append.streams {
            self.add(Counter::Stream, &other.stream, other.last_version, How::Written);
        }
    }

    /// The events of a read of `stream`, or of all streams.
    fn read(&mut self, stream: &str, events: &[event::RecordedEvent]) {
        for event in events {
            self.add(Counter::Stream, &event.stream, event.version, How::Read);
            self.position(
                event.position,
                if stream.is_empty() { How::Read } else { How::Mentioned },
            );
        }
    }

    fn passed(&mut self, stream: &str, value: u64) {
        let counter = if stream.is_empty() { Counter::Position } else { Counter::Stream };
        self.add(counter, stream, value, How::Read);
    }

    fn streams<'a>(&mut self, streams: impl IntoIterator<Item = &'a event::Stream>) {
        for stream in streams {
            self.add(Counter::Stream, &stream.name, stream.version, How::Listed);
            self.position(stream.last_position, How::Mentioned);
        }
    }

    fn of_events(&mut self, request: &dyn Any, response: &dyn Any) {
        if let Some(append) = response.downcast_ref::<event::AppendResponse>() {
            self.appended(append);
        } else if let Some(read) = response.downcast_ref::<event::ReadResponse>()
            && let Some(event::ReadRequest { stream, .. }) = request.downcast_ref()
        {
            self.read(stream, &read.events);
            self.passed(stream, read.through.unwrap_or(0));
        } else if let Some(batch) = response.downcast_ref::<event::SubscribeResponse>()
            && let Some(event::SubscribeRequest { stream, .. }) = request.downcast_ref()
        {
            self.read(stream, &batch.events);
            self.passed(stream, if stream.is_empty() { batch.position } else { batch.version });
            self.position(batch.position, How::Mentioned);
            self.add(Counter::Notice, "", batch.next_deletion.saturating_sub(1), How::Read);
        } else if let Some(described) = response.downcast_ref::<event::DescribeStreamResponse>() {
            self.streams(&described.stream);
        } else if let Some(list) = response.downcast_ref::<event::ListStreamsResponse>() {
            self.streams(&list.streams);
            self.position(list.last_position, How::Listed);
        } else if let Some(erased) = response.downcast_ref::<event::EraseStreamResponse>() {
            let id = erased.erasure.as_ref().map_or(0, |erasure| erasure.erasure_id);
            self.add(Counter::Erasure, "", id, How::Written);
        } else if let Some(commit) = response.downcast_ref::<transaction::CommitResponse>() {
            self.position(
                commit.transaction.as_ref().map_or(0, |done| done.last_position),
                How::Written,
            );
        }
    }

    fn deliveries(&mut self, deliveries: &[group::Delivery]) {
        for event in deliveries.iter().flat_map(|delivery| &delivery.event) {
            self.add(Counter::Stream, &event.stream, event.version, How::Listed);
            self.position(event.position, How::Mentioned);
        }
    }

    fn groups<'a>(&mut self, groups: impl IntoIterator<Item = &'a group::Progress>) {
        for progress in groups {
            let name = progress.group.as_ref().map_or("", |group| &group.name);
            self.add(Counter::Group, name, progress.last, How::Listed);
        }
    }

    fn of_groups(&mut self, response: &dyn Any) {
        if let Some(fetched) = response.downcast_ref::<group::FetchResponse>() {
            self.deliveries(&fetched.deliveries);
        } else if let Some(list) = response.downcast_ref::<group::ListParkedResponse>() {
            self.deliveries(&list.parked);
            self.position(list.next_after, How::Mentioned);
        } else if let Some(described) = response.downcast_ref::<group::DescribeResponse>() {
            self.groups(&described.progress);
        } else if let Some(list) = response.downcast_ref::<group::ListResponse>() {
            self.groups(&list.groups);
        }
    }

    fn of_views(&mut self, response: &dyn Any) {
        if let Some(page) = response.downcast_ref::<sql::GetRowsResponse>() {
            self.position(page.position, How::Mentioned);
        } else if let Some(sql::ExecuteResponse { part: Some(Part::Progress(progress)), .. }) =
            response.downcast_ref()
        {
            self.position(progress.position, How::Mentioned);
        }
    }

    fn documents<'a>(&mut self, documents: impl IntoIterator<Item = &'a config::Document>) {
        for document in documents {
            self.add(Counter::Document, &document.name, document.version, How::Listed);
        }
    }

    fn of_documents(&mut self, request: &dyn Any, response: &dyn Any) {
        if let Some(got) = response.downcast_ref::<config::GetResponse>() {
            self.documents(&got.document);
        } else if let Some(history) = response.downcast_ref::<config::HistoryResponse>() {
            self.documents(&history.versions);
        } else if let Some(list) = response.downcast_ref::<config::ListResponse>() {
            self.documents(&list.documents);
        } else if let Some(watch) = response.downcast_ref::<config::WatchResponse>() {
            self.documents(watch.events.iter().flat_map(|event| &event.document));
        } else if let Some(published) = response.downcast_ref::<config::PublishResponse>()
            && let Some(config::PublishRequest { name, .. }) = request.downcast_ref()
        {
            self.add(Counter::Document, name, published.version, How::Written);
        } else if let Some(published) = response.downcast_ref::<config::RollbackResponse>()
            && let Some(config::RollbackRequest { name, .. }) = request.downcast_ref()
        {
            self.add(Counter::Document, name, published.version, How::Written);
        }
    }
}
