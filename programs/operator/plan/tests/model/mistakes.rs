//! Mistakes of users and refusals of Kubernetes: each is reported, harms nothing, and can be corrected.

use quorate_operator_plan::{Action, Kind, Observed, Retained, decide};
use serde_json::json;

use crate::{
    spec,
    world::{DAY, World},
};

/// The action, and the reason and message of `Degraded`.
fn outcome(seen: &Observed) -> (Option<Action>, String) {
    let (action, status) = decide(seen);
    let fault = status.condition("Degraded").unwrap();
    (action, format!("{}: {}", fault.reason, fault.message))
}

#[track_caller]
fn assert_only_reports(seen: &Observed, start: &str) {
    let (action, fault) = outcome(seen);
    assert!(action.is_none() && fault.starts_with(start), "{action:?}, {fault}");
}

#[test]
fn a_wrong_repository_can_be_corrected_and_restarts_no_pod_that_works() {
    for size in [1, 3] {
        let mut world = World::new(0, spec(size));
        world.repository = "wrong";
        world.actions();
        assert!(world.cluster.is_none());
        assert_only_reports(
            &world.observe(),
            "FoundingFailed: shop-0 cannot pull the image wrong:",
        );
        world.repository = "quorate";
        world.converge();

        let uids = world.uids();
        world.repository = "wrong";
        world.actions();
        assert_eq!(world.uids(), uids);
        world.pods.get_mut(&0).unwrap().terminating = true;
        world.actions();
        assert!(world.pods[&0].process.is_none());
        world.repository = "mirror";
        world.converge();
        assert_eq!(world.uids()[1..], uids[1..]);
    }
}

#[test]
fn the_claim_of_a_cluster_that_never_ran_is_reported() {
    let mut world = World::new(0, spec(3));
    world.broken.insert(0);
    world.actions();
    assert_only_reports(&world.observe(), "FoundingFailed: shop-0 has failed");
    world.recreate();
    world.broken.clear();
    world.actions();
    assert!(world.cluster.is_none());
    assert_only_reports(&world.observe(), "NoQuorum");
    assert!(outcome(&world.observe()).1.ends_with("and then the claim data-shop-0"));
    world.recreate();
    world.claims.clear();
    world.converge();
}

#[test]
fn a_secret_of_another_is_neither_changed_nor_owned() {
    let mut world = World::running(0, 1);
    world.spec["storage"]["whenDeleted"] = "Delete".into();
    world.converge();
    let mut seen = world.observe();
    let admin = seen.admin.as_mut().unwrap();
    (admin.given, admin.owned) = (true, false);
    assert_only_reports(&seen, "NoFault");
    let admin = seen.admin.as_mut().unwrap();
    (admin.has_token, admin.ca) = (false, "another".to_owned());
    assert_only_reports(&seen, "NameInUse: the Secret shop-admin has no token");
    // A new cluster needs no token, so this one is of another cluster.
    let mut new = Observed { tls: seen.tls, admin: seen.admin, ..World::new(0, spec(1)).observe() };
    (new.admin.as_mut().unwrap().has_token, new.tls.as_mut().unwrap().owned) = (true, false);
    assert_only_reports(&new, "NameInUse: the Secret shop-admin has another owner");

    let mut seen = world.observe();
    seen.tls.as_mut().unwrap().owned = false;
    seen.foreign = Some("the Secret shop-tls".to_owned());
    assert_only_reports(&seen, "NameInUse: the Secret shop-tls");
}

#[test]
fn a_missing_key_is_issued_again_or_reported() {
    let mut seen = World::running(0, 1).observe();
    let tls = seen.tls.as_mut().unwrap();
    (tls.missing_key, tls.ca) = (Some("ca.crt"), String::new());
    assert!(matches!(outcome(&seen).0, Some(Action::Issue(_))));
    seen.spec.as_mut().unwrap().tls.secret_name = Some("own".to_owned());
    assert_only_reports(&seen, "SecretMissing: add the key ca.crt to the Secret own");
}

#[test]
fn a_cron_job_of_another_prevents_only_backups() {
    let mut world = World::running(0, 1);
    let observe = |world: &World| Observed { has_foreign_job: true, ..world.observe() };
    assert_only_reports(&observe(&world), "NoFault");
    world.spec["backup"] = json!({ "schedule": "@daily", "keep": 7, "claimName": "backups" });
    assert_only_reports(&observe(&world), "NameInUse: the CronJob shop-backup");
    world.now += 80 * DAY;
    assert!(matches!(outcome(&observe(&world)).0, Some(Action::Issue(_))));
}

#[test]
fn a_refused_expansion_can_be_taken_back() {
    let mut world = World::running(0, 3);
    world.spec["storage"]["size"] = "20Gi".into();
    world.converge();
    // Kubernetes has refused it for this claim.
    world.claims.get_mut(&2).unwrap().bytes = 10 << 30;
    for (size, validity) in [("9Gi", "False"), ("10Gi", "True")] {
        world.spec["storage"]["size"] = size.into();
        assert_eq!(decide(&world.observe()).1.condition("SpecValid").unwrap().status, validity);
    }
    world.converge();
}

#[test]
fn the_volumes_of_members_grow_without_a_quorum() {
    let mut world = World::running(0, 3);
    (0..3).for_each(|index| world.break_machine(index));
    world.claims.get_mut(&2).unwrap().member = None;
    world.spec["storage"]["size"] = "20Gi".into();
    world.actions();
    let sizes: Vec<_> = world.claims.values().map(|claim| claim.bytes >> 30).collect();
    assert_eq!((sizes, world.reason("Degraded")), (vec![20, 20, 10], "NoQuorum"));
}

#[test]
fn objects_are_owned_last_and_given_up_first() {
    let mut world = World::running(0, 3);
    world.spec["storage"]["whenDeleted"] = "Delete".into();
    world.spec["size"] = 5.into();
    assert_eq!(outcome(&world.observe()).0, Some(Action::AddMember { index: 3 }));
    world.converge();
    world.spec["storage"]["whenDeleted"] = "Retain".into();
    world.objects.remove(&Kind::Budget);
    let release = Action::Own { object: Retained::Claim(0), owned: false };
    assert_eq!(outcome(&world.observe()).0, Some(release));
}

#[test]
fn only_a_node_that_crashes_gets_the_advice_to_delete_its_claim() {
    let mut world = World::running(0, 3);
    world.break_machine(1);
    for (has_crashed, terminating) in [(true, false), (true, true), (false, false)] {
        let mut seen = world.observe();
        let pod = seen.pods.get_mut(&1).unwrap();
        (pod.has_crashed, pod.terminating) = (has_crashed, terminating);
        let fault = outcome(&seen).1;
        assert!(fault.starts_with("MemberDown: shop-1"), "{fault}");
        assert_eq!(fault.contains("delete its claim"), has_crashed && !terminating);
    }
}

#[test]
fn a_pod_that_fits_no_machine_is_reported_with_the_reason() {
    let mut world = World::running(0, 3);
    world.break_machine(1);
    let mut seen = world.observe();
    seen.pods.get_mut(&1).unwrap().unschedulable = Some("0/3 nodes".to_owned());
    assert_only_reports(&seen, "MemberDown: shop-1 fits no machine: 0/3 nodes");
}

#[test]
fn a_shutdown_delay_is_rounded_up_or_refused() {
    let mut world = World::new(0, spec(1));
    let cases =
        [("0", 0), ("250ms", 1), ("1.5s", 2), ("2m", 120)].map(|case| (case.0, Some(case.1)));
    for (delay, seconds) in cases.into_iter().chain([
        ("30", None),
        ("-1s", None),
        ("1e3s", None),
        ("0.0", None),
        ("11m", None),
    ]) {
        world.spec["settings"] = json!({ "shutdown_delay": delay });
        assert_eq!(world.template().shutdown_delay_seconds().ok(), seconds, "{delay}");
    }
}

#[test]
fn a_restore_that_is_removed_before_it_succeeds_founds_no_empty_cluster() {
    let mut world = World::new(0, spec(1));
    world.admin = World::running(0, 1).admin;
    world.spec["restore"] = json!({ "claimName": "backups", "path": "missing.qrb" });
    world.broken.insert(0);
    world.actions();
    world.spec = spec(1);
    assert_eq!((world.actions(), world.reason("SpecValid")), (vec![], "Invalid"));
}

#[test]
fn a_failed_backup_and_a_paused_cluster_without_a_quorum_are_faults() {
    let mut world = World::running(0, 1);
    assert_only_reports(&Observed { backup_failed: true, ..world.observe() }, "BackupFailed");
    world.spec["paused"] = true.into();
    assert_only_reports(&world.observe(), "NoFault");
    world.break_machine(0);
    assert_only_reports(&world.observe(), "NoQuorum");
}

#[test]
fn a_volume_on_which_a_node_cannot_write_is_refused() {
    for (size, validity) in [("511Mi", "False"), ("512Mi", "True")] {
        let mut world = World::new(0, spec(1));
        world.spec["storage"]["size"] = size.into();
        assert_eq!(decide(&world.observe()).1.condition("SpecValid").unwrap().status, validity);
    }
}

#[test]
fn a_pod_in_which_no_node_can_work_is_refused_by_the_name_of_the_field() {
    let limit = |memory: &str| json!({ "limits": { "memory": memory } });
    let root = json!({ "runAsUser": 0 });
    for (key, value, mistake) in [
        ("resources", limit("383Mi"), "resources.limits.memory"),
        ("resources", limit("0.3Gi"), "resources.limits.memory"),
        ("resources", limit("4e8"), "resources.limits.memory"),
        ("resources", limit("512m"), "resources.limits.memory"),
        ("resources", limit("2GiB"), "resources.limits.memory"),
        ("resources", json!({ "requests": { "cpu": "1 core" } }), "resources.requests.cpu"),
        ("resources", json!({ "limits": { "cpu": 0.5, "memory": "384Mi" } }), ""),
        ("settings", json!({ "memory_limit": "256MiB" }), "settings.memory_limit"),
        ("podSecurityContext", root.clone(), "podSecurityContext.runAsUser"),
        ("securityContext", json!({ "runAsUser": 0, "runAsNonRoot": false }), ""),
        ("dnsPolicy", json!("Default"), "dnsPolicy"),
        ("jobs", json!({ "securityContext": root }), "jobs.securityContext.runAsUser"),
        ("jobs", json!({ "resources": limit("512m") }), "jobs.resources.limits.memory"),
        ("jobs", json!({ "resources": limit("128Mi") }), ""),
    ] {
        let mut world = World::new(0, spec(1));
        world.spec[key] = value;
        let status = decide(&world.observe()).1;
        let message = &status.condition("SpecValid").unwrap().message;
        assert_eq!(message.split(' ').next(), Some(mistake), "{}", world.spec);
    }
}

#[test]
fn a_cluster_below_the_first_level_is_left_unchanged() {
    let mut world = World::running(0, 1);
    world.cluster.as_mut().unwrap().level = 2;
    let mut seen = world.observe();
    seen.record.as_mut().unwrap().level = 2;
    let (action, status) = decide(&seen);
    assert!(
        action.is_none() && status.condition("SpecValid").unwrap().message.contains("back it up")
    );
}

#[test]
fn a_quantity_that_is_a_number_reaches_the_pod_as_text() {
    let mut world = World::new(0, spec(1));
    world.spec["resources"] = json!({ "requests": { "cpu": 0.5, "memory": "1Gi" } });
    let expected = json!({ "requests": { "cpu": "0.5", "memory": "1Gi" } });
    assert_eq!(world.template().pod.resources_as_text(), expected);
}
