//! The repair of a member whose state differs although no checksum has failed (decision 27).
//!
//! The member trusts no verdict. It compares its whole state with those of the others itself, saves
//! the rows that differ, and only then asks the majority for a snapshot.

use core::fmt::Write as _;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::{
    majority::{largest_group, may_replace},
    run::{Scrub, ScrubPeers, VIEW_LIFETIME, pause_after},
};
use crate::{Handle, repair::RepairEvent, replica::Event};
use quorate_proto::raft::v1::{ScrubStepResponse, ScrubbedRow, scrub_step_request::Step};
use quorate_state_machine::{Head, View, skip_newer_rows};
use quorate_storage::saved_rows;
use quorate_store::StoreError;
use quorate_types::{Duration, LogIndex, NodeId, lock};

/// The most text of saved rows, in bytes.
const SAVED_BYTES_MAX: usize = 32 << 20;
/// How often the member checks whether its state is replaced.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The rows that differ, as text.
#[derive(Debug)]
struct Differences {
    text: String,
    bytes_max: usize,
    count: u64,
    /// How many of them did not fit.
    omitted: u64,
}

impl Differences {
    const fn new(bytes_max: usize) -> Self {
        Self { text: String::new(), bytes_max, count: 0, omitted: 0 }
    }

    /// Adds the differences between a view and the majority's block that begins at `start`.
    fn compare(
        &mut self,
        index: LogIndex,
        view: &View,
        start: &Bytes,
        block: ScrubStepResponse,
    ) -> Result<(), StoreError> {
        // A block that reaches the end of its part of the store names no key as the next one.
        let is_key = |next: &Bytes| next.len() > 1;
        let is_inside = |key: &Bytes| !is_key(&block.next) || *key < block.next;
        let mut others: BTreeMap<_, _> = block.rows.iter().map(|row| (&row.row, row)).collect();
        let mut from = start.clone();
        loop {
            let own = view.scrub_block(&from, true)?;
            for row in own.rows.iter().filter(|row| is_inside(&row.row)) {
                let other = others.remove(&row.row);
                if other.is_none_or(|other| other.value != row.value) {
                    self.add(index, Some(row), other);
                }
            }
            if !is_key(&own.next) || !is_inside(&own.next) {
                break;
            }
            from = own.next;
        }
        others.into_values().for_each(|other| self.add(index, None, Some(other)));
        Ok(())
    }

    fn add(&mut self, index: LogIndex, own: Option<&ScrubbedRow>, other: Option<&ScrubbedRow>) {
        let Some(ScrubbedRow { row, key, revision, position, .. }) = other.or(own) else { return };
        self.count += 1;
        if self.text.len() >= self.bytes_max {
            self.omitted += 1;
            return;
        }
        let subject = match (position, key.is_empty()) {
            (0, true) => "internal".to_owned(),
            (0, false) => format!("key \"{}\", revision {revision}", key.escape_ascii()),
            _ => format!("events up to position {position}"),
        };
        let [own, other] = [own, other].map(|row| {
            row.map_or_else(
                || "no such row".to_owned(),
                |row| format!("\"{}\"", row.value.escape_ascii()),
            )
        });
        let row = row.escape_ascii();
        write!(self.text, "\nrow \"{row}\" ({subject}) at log index {index}\n  this node: {own}\n  majority:  {other}\n")
            .expect("a string takes everything");
    }

    /// The start of the file. It stays after an erasure, so it has no name.
    fn header(&self, node: NodeId, majority: &BTreeSet<NodeId>, head: &Head) -> String {
        let Self { count, omitted, bytes_max, .. } = self;
        let majority = Vec::from_iter(majority.iter().map(NodeId::to_string)).join(", ");
        let limit = match omitted {
            0 => String::new(),
            _ => format!(
                "The last {omitted} of them are omitted, because the limit is {bytes_max} bytes.\n"
            ),
        };
        format!(
            "Nodes {majority} outvoted node {node}, although no checksum failed. This can be a bug or bad memory.\n\
             Time: {}\nVersion: {}\nRows that differed: {count}\n{limit}\
             The alarm stays until this file is removed. See QuorateRowsSaved in the runbook.\n",
            head.time_of_day().to_timestamp(),
            env!("CARGO_PKG_VERSION"),
        )
    }
}

impl Handle {
    /// Replaces this node's state if a majority has another one, or else clears the alarm.
    ///
    /// # Errors
    /// Why it can do neither now.
    pub(super) async fn repair_outvoted(&self, peers: &Arc<impl ScrubPeers>) -> Result<(), String> {
        let data = self.shared.data.path().to_owned();
        let checked = blocking(move || saved_rows::check_count(&data)).await?;
        checked.map_err(|error| error.to_string())?;
        let running = self.shared.scrub.running.lock().await;
        let purge = self.last_purge().await?;
        let mut scrub = Scrub::begin(self, peers).await.map_err(|refusal| refusal.message)?;
        let compared = find_differences(&mut scrub).await;
        scrub.release().await;
        drop(running);
        let (differences, head) = compared?;
        let sources = scrub.members;
        if differences.count == 0 {
            self.record_comparison(String::new());
            return Ok(());
        }
        let header = differences.header(self.directory().node_id, &sources, &head);
        let Differences { text, count, omitted, .. } = differences;
        let shared = Arc::clone(&self.shared);
        let save = move || {
            let last_purge = lock(&shared.scrub.last_purge);
            // An erasure that began meanwhile has not seen these rows.
            let rows = if *last_purge == purge { &*text } else { "" };
            saved_rows::save(shared.data.path(), head.index.value(), &header, rows)
        };
        let file =
            blocking(save).await?.map_err(|error| format!("cannot save the rows: {error}"))?;
        tracing::error!(file = %file.display(), rows = count, omitted, "saved the rows that differ: replacing the state");
        self.count_saved_files().await;
        let before = self.replacements();
        self.shared.send(Event::Repair(RepairEvent::Verdict { is_outvoted: true, sources }));
        while self.replacements() == before && self.shared.scrub.difference.load().is_some() {
            sleep(CHECK_INTERVAL).await;
        }
        // A new scrub checks that the replaced state is equal to the others.
        self.scrub(peers).await.map(drop).map_err(|refusal| refusal.message)
    }

    async fn last_purge(&self) -> Result<Option<u64>, String> {
        let shared = Arc::clone(&self.shared);
        blocking(move || *lock(&shared.scrub.last_purge)).await
    }

    /// Raises or clears the alarm for saved rows. If they cannot be listed, it stays as it is.
    pub(super) async fn count_saved_files(&self) {
        let data = self.shared.data.path().to_owned();
        if let Ok(Ok(files)) = blocking(move || saved_rows::files(&data)).await {
            self.metrics().set_saved_files(files.len());
            self.shared
                .scrub
                .has_saved_rows
                .store(!files.is_empty(), core::sync::atomic::Ordering::Relaxed);
        }
    }
}

/// Compares this node with the other members, and leaves those in `scrub` that agree in all rows. It ends
/// as soon as they may not replace this node's state. Also returns the head of the last view.
async fn find_differences(
    scrub: &mut Scrub<'_, impl ScrubPeers>,
) -> Result<(Differences, Head), String> {
    let node = scrub.node;
    let own_id = scrub.node.directory().node_id;
    let mut start = Bytes::new();
    let mut differences = Differences::new(SAVED_BYTES_MAX);
    scrub.members.remove(&own_id);
    loop {
        let (head, view) = scrub.pin().await.map_err(|refusal| refusal.message)?;
        let since = Instant::now();
        while since.elapsed() < VIEW_LIFETIME {
            let mut blocks = scrub.query_members(Step::Hash(start.clone()), head.index).await;
            scrub.members = largest_group(&head.membership, &blocks);
            may_replace(&head.membership, &scrub.members, &scrub.versions)
                .map_err(|objection| objection.to_string())?;
            let source = *scrub.members.first().expect("they are a majority");
            let block = blocks.remove(&source).expect("the group is made of the blocks");
            let own = node.scrub_step(own_id, Some(Step::Hash(start.clone()))).await?;
            if own.unfinished {
                return Err("its own view has damage".to_owned());
            }
            if own != block {
                if differences.count == 0 {
                    // From now on this node gives no rows to a member that repairs itself.
                    node.shared.send(Event::Repair(RepairEvent::Verdict {
                        is_outvoted: true,
                        sources: BTreeSet::new(),
                    }));
                }
                let rows = scrub.ask(source, Step::Read(start.clone())).await?;
                // The rows count only if they are those on whose hash the majority has agreed.
                if (rows.index, &rows.hash) != (block.index, &block.hash) {
                    return Err(format!("node {source} no longer has its view"));
                }
                let index = head.index;
                let view = view.clone();
                let start = start.clone();
                let compare =
                    move || differences.compare(index, &view, &start, rows).map(|()| differences);
                differences = blocking(compare).await?.map_err(|error| error.to_string())?;
            }
            if block.next.is_empty() {
                return Ok((differences, head));
            }
            pause_after(&block).await;
            start = skip_newer_rows(block.next, &scrub.began, &head);
        }
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    quorate_runtime::blocking(work).await.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_store::{Batch, MemoryStore, Store as _};

    /// A state with rows before and after the one at which blocks begin. A large row ends a block.
    fn view(rows: &[(u8, &str, &str)]) -> View {
        let row = |(table, key, value): &(u8, &str, &str)| {
            let value = if *value == "large" { " ".repeat(600_000) } else { (*value).to_owned() };
            ([&[*table], key.as_bytes()].concat().into(), Some(value.into()))
        };
        let store = MemoryStore::default();
        store.commit(Batch { rows: rows.iter().map(row).collect() }).unwrap();
        View::new(store.snapshot())
    }

    fn compare(own: &View, majority: &View, bytes_max: usize) -> Differences {
        let (mut differences, mut start) = (Differences::new(bytes_max), Bytes::new());
        loop {
            let block = majority.scrub_block(&start, true).unwrap();
            let next = block.next.clone();
            differences.compare(LogIndex::new(7), own, &start, block).unwrap();
            if next.is_empty() {
                return differences;
            }
            start = next;
        }
    }

    #[test]
    fn each_changed_missing_and_surplus_row_is_saved_once_wherever_the_blocks_end() {
        let one = view(&[
            (8, "a", "1"),
            (8, "z", "1"),
            (0x70, "b", "large"),
            (0x70, "c", "1"),
            (0x70, "d", "large"),
            (0x70, "e", "old"),
            (0x70, "g", "1"),
        ]);
        let other = view(&[
            (8, "a", "2"),
            (0x70, "c", "1"),
            (0x70, "d", "large"),
            (0x70, "e", "new"),
            (0x70, "f", "1"),
            (0x70, "g", "1"),
        ]);
        assert_eq!(compare(&one, &one, usize::MAX).count, 0);
        for (own, majority) in [(&one, &other), (&other, &one)] {
            let Differences { text, count: 5, omitted: 0, .. } = compare(own, majority, usize::MAX)
            else {
                panic!("five rows differ")
            };
            for key in ["\\x08a", "\\x08z", "pb", "pe", "pf"] {
                assert_eq!(
                    text.matches(&format!("row \"{key}\" (internal) at log index 7")).count(),
                    1,
                    "{key}"
                );
            }
        }
        assert!(
            compare(&one, &other, usize::MAX)
                .text
                .contains("this node: \"old\"\n  majority:  \"new\"\n")
        );
        let header =
            compare(&one, &other, 1).header(NodeId::new(1), &BTreeSet::new(), &Head::default());
        assert!(
            header.contains("Rows that differed: 5\nThe last 4 of them are omitted"),
            "{header}"
        );
    }
}
