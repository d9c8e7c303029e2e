//! Reads what a program has stored. A verdict rests on this, and the history only explains it.

use serde_json::Value;

use crate::{
    call::{CallId, shortened},
    cluster::Cluster,
    run::{Stop, Violation},
};
use quorate_client::{EventsOf, Watch};
use quorate_proto::event::v1::RecordedEvent;
use quorate_types::Revision;

/// One value that a key has had. A deletion has an empty one.
pub(super) struct Version {
    pub(super) revision: u64,
    pub(super) text: String,
}

/// All values that a key has had, in order.
pub(super) async fn versions(cluster: &Cluster, key: &str) -> Result<Vec<Version>, Stop> {
    let kv = cluster.client.kv();
    let last = kv.range(quorate_client::Range::key(key.to_owned())).await?.revision;
    let mut watch = kv.watch(Watch::key(key.to_owned()).from(Revision::new(1))).await?;
    let mut versions = Vec::new();
    while let Some(response) = watch.next().await? {
        let entries = response.events.into_iter().filter_map(|event| event.kv);
        versions.extend(
            entries.map(|entry| Version {
                revision: entry.mod_revision,
                text: shortened(&entry.value),
            }),
        );
        if response.revision >= last {
            break;
        }
    }
    Ok(versions)
}

/// A violation by the value at `index`. Its story also has the write before.
pub(super) fn wrong_version(
    cluster: &Cluster,
    versions: &[Version],
    index: usize,
    text: String,
) -> Stop {
    let history = cluster.run.history();
    let writer = |version: &Version| history.writer_of_revision(version.revision);
    let evidence = Vec::from_iter(versions[..index].last().and_then(writer));
    Violation { text, harm: writer(&versions[index]), evidence, ..Violation::default() }.into()
}

/// All events of a stream.
pub(super) async fn events(cluster: &Cluster, stream: &str) -> Result<Vec<RecordedEvent>, Stop> {
    let mut read = cluster.client.events().read(EventsOf::stream(stream));
    let mut events = Vec::new();
    while let Some(response) = read.next().await? {
        events.extend(response.events);
    }
    Ok(events)
}

/// The call that has appended an event, if the history shows it.
pub(super) fn writer(cluster: &Cluster, event: &RecordedEvent) -> Option<CallId> {
    cluster.run.history().writer_of_event(event.position)
}

/// A number in the JSON of an event.
pub(super) fn number(cluster: &Cluster, event: &RecordedEvent, field: &str) -> Result<u64, Stop> {
    let data = event.data.as_deref().unwrap_or_default();
    let json: Value = serde_json::from_slice(data).unwrap_or_default();
    json[field].as_u64().ok_or_else(|| {
        let text = format!(
            "event {} of {:?} has no whole number {field:?}: {}",
            event.version,
            event.stream,
            shortened(data)
        );
        Violation { text, harm: writer(cluster, event), ..Violation::default() }.into()
    })
}
