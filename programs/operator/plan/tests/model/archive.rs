//! The archiver: its Deployment, its token and its removal.

use quorate_operator_plan::{Action, Kind, Object, Observed, TOKEN_VALIDITY_SECONDS, decide};
use serde_json::json;

use crate::world::World;

fn archiving(seed: u64) -> World {
    let mut spec = crate::spec(3);
    spec["serviceAccountName"] = "node".into();
    spec["jobs"] = json!({ "priorityClassName": "low" });
    let mut world = World::new(seed, spec);
    world.converge();
    world.spec["archive"] = json!({ "url": "s3://b/shop", "serviceAccountName": "bucket" });
    world
}

#[test]
fn the_archiver_gets_its_own_token_and_its_removal_forgets_the_archive() {
    for seed in 0..10 {
        let mut world = archiving(seed);
        let pods = world.uids();
        world.converge_serving();
        let Some(Object::Archiver { template, .. }) = world.object(Kind::Archiver) else {
            panic!("no archiver runs");
        };
        assert_eq!(template.pod.service_account_name, "bucket");
        assert_eq!(template.pod.priority_class_name, "low");
        let (first, _) = world.archiver.unwrap();
        assert_ne!(first, world.admin.as_ref().unwrap().token);

        world.now += TOKEN_VALIDITY_SECONDS / 4 * 3;
        world.converge_serving();
        let (second, _) = world.archiver.unwrap();
        assert!(second != first && world.admin.as_ref().unwrap().archive == Some(second));

        world.spec.as_object_mut().unwrap().remove("archive");
        world.converge_serving();
        assert!(world.object(Kind::Archiver).is_none() && world.archiver.is_none());
        assert!(!world.has_archive && world.admin.as_ref().unwrap().archive.is_none());
        assert_eq!(world.uids(), pods, "a node has restarted");
    }
}

#[test]
fn an_archiver_that_cannot_run_is_reported() {
    let fault = |seen: &Observed| {
        let (action, status) = decide(seen);
        assert_eq!(action, None::<Action>);
        status.condition("Degraded").unwrap().reason.clone()
    };
    let mut world = archiving(0);
    assert_eq!(fault(&Observed { has_foreign_archiver: true, ..world.observe() }), "NameInUse");
    world.converge_serving();
    assert_eq!(fault(&Observed { archiver_failed: true, ..world.observe() }), "ArchiveFailed");
}
