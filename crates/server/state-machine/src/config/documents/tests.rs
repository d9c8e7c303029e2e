//! The history of documents is bounded and lasts, and only a current check of the schema counts.

use std::sync::Arc;

use super::*;
use crate::{
    MachineConfig, SnapshotLoader, SnapshotWriter, restore,
    testing::{Decided as _, Harness, MapStore},
};
use quorate_proto::config::v1::{PublishRequest, RollbackRequest};
use quorate_store::Store as _;

fn text(name: &str, content: impl ToString) -> PublishRequest {
    PublishRequest::new(name, Format::Text, content.to_string())
}

fn publish(request: PublishRequest, schema_revision: u64) -> Op {
    let check = Some(ConfigCheck { schema_revision, ..ConfigCheck::default() });
    Op::PublishConfig(PublishConfig { request: Some(request), check })
}

fn delete(name: &str) -> Op {
    Op::DeleteConfig(DeleteRequest { name: name.into(), ..Default::default() })
}

#[test]
fn the_last_hundred_versions_survive_compaction_snapshot_and_restore() {
    let mut h = Harness::with(MachineConfig { retained_revisions: 2, ..MachineConfig::default() });
    for n in 1..=105 {
        h.apply(publish(text("a", n), 0));
    }
    assert!(h.view().head().unwrap().compact_revision.value() > 90);
    let copy = Arc::new(MapStore::default());
    let mut loader = SnapshotLoader::new(copy.as_ref());
    for chunk in SnapshotWriter::new(h.store.snapshot()) {
        loader.feed(&chunk.unwrap()).unwrap();
    }
    loader.finish().unwrap();
    restore(copy.as_ref(), "digest").unwrap();
    let view = View::new(copy.snapshot());
    let history = view.document_history("a").unwrap();
    assert!(history.iter().map(|version| version.version).eq((6..=105).rev()));
    assert_eq!(view.document("a", 6).unwrap().content, "6");
    assert_eq!(view.document("a", 5).decided().unwrap_err().reason(), Reason::ConfigNotFound);

    h.apply(delete("a"));
    let tables = [Table::Document as u8, Table::DocumentSummary as u8];
    assert!(!h.state().keys().any(|key| tables.contains(&key[0])), "a deletion leaves no versions");
}

#[test]
fn a_check_of_another_schema_or_content_does_not_count() {
    let mut h = Harness::new();
    let first = || publish(PublishRequest { schema: Some("{}".into()), ..text("a", 1) }, 0);
    for op in [first(), delete("a"), first(), publish(text("a", 2), 3)] {
        h.apply(op);
    }
    let rollback = |content_revision| {
        let request = Some(RollbackRequest { name: "a".into(), version: 2, ..Default::default() });
        let check = Some(ConfigCheck { schema_revision: 3, content_revision, refusal: None });
        Op::RollbackConfig(RollbackConfig { request, check })
    };
    for outdated in [publish(text("a", 3), 0), publish(text("a", 3), 1), rollback(1)] {
        assert_eq!(h.refused(outdated).reason(), Reason::SchemaChanged);
    }
    assert_eq!(
        h.outcome(rollback(3)),
        RollbackResponse { version: 4, revision: 5, unchanged: false }.into()
    );
}

#[test]
fn pages_list_each_document_with_the_prefix_once() {
    let mut h = Harness::new();
    for name in ["a", "b", "b/1", "b/2", "c"] {
        h.apply(publish(text(name, ""), 0));
    }
    for (token, names, next) in
        [("", "b", "b"), ("b", "b/1", "b/1"), ("b/1", "b/2", ""), ("z", "", "")]
    {
        let request = ListRequest {
            prefix: "b".into(),
            page_size: 1,
            page_token: token.into(),
            stale: false,
        };
        let page = h.view().documents(&request).unwrap();
        let listed: String = page.documents.iter().map(|document| &*document.name).collect();
        assert_eq!((&*listed, &*page.next_page_token), (names, next));
    }
}
