//! The table of the APIs that this listener announces, with their versions and handlers.
//!
//! The versions end where those of Kafka 4.4 do, because some clients do not negotiate. The APIs of
//! transactions are missing on purpose, so that such clients fail at once.

use std::ops::RangeInclusive;

use crate::{
    admin::{cluster, configs, topics},
    codec::{Reader, Writer},
    context::{Context, HandlerFuture},
    errors::Code,
    fetch,
    groups::{Groups, directory, membership, offset_commit, offset_delete, offset_fetch},
    list_offsets, metadata, produce,
};
use quorate_api::{
    Class::{self, Keys, Locks, Sessions},
    Kind::{self, Change, Exempt, Read, Wait},
    Operation, Permission,
};

/// Reads a request after its header, and writes its response.
pub(crate) type Handler =
    for<'a> fn(&'a Groups, &'a Context, Reader<'a>, &'a mut Writer) -> HandlerFuture<'a>;

/// What handles a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Route {
    /// A handler, once all earlier requests of the connection are answered.
    Handler(Handler),
    /// `produce.rs`, without waiting for earlier requests of this kind.
    Produce,
    /// The connection, also before it is authenticated.
    ApiVersions,
    SaslHandshake,
    SaslAuthenticate,
}

/// An API.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) key: i16,
    pub(crate) versions: RangeInclusive<i16>,
    /// The first flexible version.
    pub(crate) flexible: i16,
    /// Its name is `/kafka/` and that of the API.
    pub(crate) operation: Operation,
    pub(crate) route: Route,
}

const fn row(
    key: i16,
    name: &'static str,
    versions: RangeInclusive<i16>,
    flexible: i16,
    kind: Kind,
    class: Class,
    route: Route,
) -> Row {
    let permission = if kind.is_exempt() { Permission::Public } else { Permission::OfRequest };
    let completes = !matches!(kind, Wait);
    let operation = Operation { completes, ..Operation::new(name, kind, class, permission) };
    Row { key, versions, flexible, operation, route }
}

/// All APIs: key and name; versions and the first flexible one; kind and class; route.
#[rustfmt::skip]
pub(crate) static APIS: &[Row] = &[
    // librdkafka 2.0 compresses only if version 0 is announced. Versions below 3 are refused.
    row(0, "/kafka/Produce", 0..=13, 9, Change, Keys, Route::Produce),
    row(1, "/kafka/Fetch", 4..=18, 12, Wait, Keys, Route::Handler(|_, c, r, w| Box::pin(fetch::handle(c, r, w)))),
    row(2, "/kafka/ListOffsets", 1..=11, 6, Read, Keys, Route::Handler(|_, c, r, w| Box::pin(list_offsets::handle(c, r, w)))),
    row(3, "/kafka/Metadata", 0..=13, 9, Read, Locks, Route::Handler(|_, c, r, w| Box::pin(metadata::handle(c, r, w)))),
    // A rebalance needs the offsets, and clients give up on them, so they go before records.
    row(8, "/kafka/OffsetCommit", 2..=10, 8, Change, Locks, Route::Handler(|g, c, r, w| Box::pin(offset_commit::handle(g, c, r, w)))),
    row(9, "/kafka/OffsetFetch", 1..=10, 6, Read, Locks, Route::Handler(|g, c, r, w| Box::pin(offset_fetch::handle(g, c, r, w)))),
    row(10, "/kafka/FindCoordinator", 0..=4, 3, Read, Locks, Route::Handler(|_, c, r, w| Box::pin(directory::find(c, r, w)))),
    row(11, "/kafka/JoinGroup", 0..=9, 6, Wait, Locks, Route::Handler(|g, c, r, w| Box::pin(membership::join(g, c, r, w)))),
    row(12, "/kafka/Heartbeat", 0..=4, 4, Change, Sessions, Route::Handler(|g, c, r, w| Box::pin(membership::heartbeat(g, c, r, w)))),
    row(13, "/kafka/LeaveGroup", 0..=5, 4, Change, Locks, Route::Handler(|g, c, r, w| Box::pin(membership::leave(g, c, r, w)))),
    row(14, "/kafka/SyncGroup", 0..=5, 4, Wait, Locks, Route::Handler(|g, c, r, w| Box::pin(membership::sync(g, c, r, w)))),
    row(15, "/kafka/DescribeGroups", 0..=6, 5, Read, Keys, Route::Handler(|g, c, r, w| Box::pin(directory::describe(g, c, r, w)))),
    row(16, "/kafka/ListGroups", 0..=5, 3, Read, Keys, Route::Handler(|g, c, r, w| Box::pin(directory::list(g, c, r, w)))),
    row(17, "/kafka/SaslHandshake", 0..=1, 2, Exempt, Locks, Route::SaslHandshake),
    row(18, "/kafka/ApiVersions", 0..=5, 3, Exempt, Locks, Route::ApiVersions),
    row(19, "/kafka/CreateTopics", 2..=7, 5, Change, Keys, Route::Handler(|_, c, r, w| Box::pin(topics::create(c, r, w)))),
    row(20, "/kafka/DeleteTopics", 1..=6, 4, Change, Keys, Route::Handler(|_, c, r, w| Box::pin(topics::delete(c, r, w)))),
    row(21, "/kafka/DeleteRecords", 0..=2, 2, Change, Keys, Route::Handler(|_, c, r, w| Box::pin(topics::trim(c, r, w)))),
    row(22, "/kafka/InitProducerId", 0..=5, 2, Change, Keys, Route::Handler(|_, c, r, w| Box::pin(produce::init(c, r, w)))),
    row(23, "/kafka/OffsetForLeaderEpoch", 2..=4, 4, Read, Keys, Route::Handler(|_, c, r, w| Box::pin(list_offsets::end_of_epoch(c, r, w)))),
    row(32, "/kafka/DescribeConfigs", 1..=4, 4, Read, Keys, Route::Handler(|_, c, r, w| Box::pin(configs::describe(c, r, w)))),
    row(33, "/kafka/AlterConfigs", 0..=2, 2, Change, Keys, Route::Handler(|_, c, r, w| Box::pin(configs::alter(true, c, r, w)))),
    row(35, "/kafka/DescribeLogDirs", 1..=5, 2, Read, Keys, Route::Handler(|_, c, r, w| Box::pin(cluster::log_dirs(c, r, w)))),
    row(36, "/kafka/SaslAuthenticate", 0..=2, 2, Exempt, Locks, Route::SaslAuthenticate),
    row(37, "/kafka/CreatePartitions", 0..=3, 2, Change, Keys, Route::Handler(|_, c, r, w| Box::pin(topics::grow(c, r, w)))),
    row(42, "/kafka/DeleteGroups", 0..=3, 2, Change, Keys, Route::Handler(|_, c, r, w| Box::pin(directory::delete(c, r, w)))),
    row(44, "/kafka/IncrementalAlterConfigs", 0..=1, 1, Change, Keys, Route::Handler(|_, c, r, w| Box::pin(configs::alter(false, c, r, w)))),
    row(47, "/kafka/OffsetDelete", 0..=0, 1, Change, Keys, Route::Handler(|_, c, r, w| Box::pin(offset_delete::handle(c, r, w)))),
    // This API is announced only to be refused. ConsumerGroupDescribe is not, so that tools use DescribeGroups.
    row(68, "/kafka/ConsumerGroupHeartbeat", 0..=1, 0, Read, Locks, Route::Handler(|_, c, _, w| Box::pin(async move { membership::refuse_new_protocol(c, w); Ok(()) }))),
    row(60, "/kafka/DescribeCluster", 0..=2, 0, Read, Locks, Route::Handler(|_, c, r, w| Box::pin(cluster::describe(c, r, w)))),
];

/// Handles ApiVersions. A version that is too new gets an error in the layout of version 0, and the
/// client asks again.
pub(crate) fn announce(row: &Row, context: &Context, response: &mut Writer) {
    let version = context.version;
    let is_known = row.versions.contains(&version);
    response.is_flexible = is_known && version >= row.flexible;
    response.code(if is_known { Code::NONE } else { Code::UNSUPPORTED_VERSION });
    response.array(APIS, |response, api| {
        response.i16(api.key);
        response.i16(*api.versions.start());
        response.i16(*api.versions.end());
        response.tags();
    });
    if is_known && version >= 1 {
        response.throttle();
    }
    response.tags();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reference_lists_exactly_the_apis_and_their_versions() {
        let page = std::fs::read_to_string("../../../docs/reference/kafka.md").unwrap();
        let section = page.split("\n## ").find(|section| section.starts_with("APIs\n")).unwrap();
        let rows = section.lines().filter(|line| line.starts_with('|')).skip(2);
        let cells: Vec<&str> = rows.flat_map(|row| row.split('|')).map(str::trim).collect();
        let cells: Vec<&str> = cells.into_iter().filter(|cell| !cell.is_empty()).collect();
        let mut listed: Vec<String> = cells.chunks(2).map(|api| api.join(" ")).collect();
        let describe = |api: &Row| {
            let name = api.operation.name.trim_start_matches("/kafka/");
            match (api.versions.start(), api.versions.end()) {
                (first, last) if first == last => format!("{name} {first}"),
                (first, last) => format!("{name} {first}-{last}"),
            }
        };
        let mut served: Vec<String> = APIS.iter().map(describe).collect();
        listed.sort();
        served.sort();
        assert_eq!(listed, served);
    }
}
