//! Tests `decide` against a model, in which the operator crashes between any two steps.
//!
//! The model checks the invariants at every action. `SEEDS=FROM..TO` selects other random runs.

#![expect(clippy::unwrap_used, reason = "a broken model should panic")]

mod accounts;
mod archive;
mod mistakes;
mod operator;
mod schema;
mod world;

use std::{env, ops::Range, panic};

use quorate_operator_plan::{Action, Kind, MemberState, Spec, Step, decide};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::world::{DAY, World};

/// The probability that an action, or a status, is lost in a crash.
const CRASHES: f32 = 0.2;
const ROUNDS_MAX: usize = 600;

fn spec(size: u32) -> Value {
    json!({ "size": size, "version": "0.3.0", "storage": { "size": "10Gi" } })
}

/// Runs `test` for each seed, and names the first that fail.
fn for_seeds(default: Range<u64>, test: fn(u64)) {
    let given = env::var("SEEDS").ok().map(|text| {
        let (from, to) = text.split_once("..").expect("SEEDS is FROM..TO");
        from.parse().unwrap()..to.parse().unwrap()
    });
    let fails = |seed: &u64| panic::catch_unwind(|| test(*seed)).is_err();
    let failed: Vec<_> = given.unwrap_or(default).filter(fails).take(10).collect();
    assert!(failed.is_empty(), "seeds {failed:?} fail; replay seed N with SEEDS=N..N+1");
}

impl World {
    fn running(seed: u64, size: u32) -> Self {
        let mut world = Self::new(seed, spec(size));
        world.converge();
        world
    }

    /// Whether the cluster is as specified, and the operator has nothing left to do.
    fn is_converged(&self) -> bool {
        let (size, template) = (self.size() as usize, self.template());
        let is_done = |member| {
            self.pod_of(member)
                .is_some_and(|pod| pod.template.revision() == template.revision() && !pod.founding)
        };
        let counts = [
            self.members().len(),
            self.pods.len(),
            self.voters().filter(|member| is_done(member)).count(),
        ];
        counts == [size; 3] && {
            let (action, status) = decide(&self.observe());
            let holds = |name| status.condition(name).unwrap().status == "True";
            // The only member cannot be replaced.
            let is_sound = !holds("Degraded") || size == 1 && self.claims[&0].terminating;
            action.is_none()
                && holds("Ready")
                && is_sound
                && (status.step.is_none() || holds("Degraded"))
        }
    }

    fn try_converge(&mut self) -> bool {
        (0..ROUNDS_MAX).any(|_| {
            self.round(CRASHES);
            self.is_converged()
        })
    }

    #[track_caller]
    fn converge(&mut self) {
        assert!(self.try_converge(), "stuck: {:?}", decide(&self.observe()));
    }

    /// Converges, and checks that the quorum holds at all times.
    #[track_caller]
    fn converge_serving(&mut self) {
        for _ in 0..ROUNDS_MAX {
            self.round(CRASHES);
            assert!(self.has_quorum(), "the quorum was lost");
            if self.is_converged() {
                return;
            }
        }
        panic!("stuck: {:?}", decide(&self.observe()));
    }

    /// The actions of many rounds.
    fn actions(&mut self) -> Vec<Action> {
        (0..80).filter_map(|_| self.round(0.0)).map(|write| write.0).collect()
    }

    fn reason(&self, condition: &str) -> &str {
        &self.status.condition(condition).unwrap().reason
    }

    fn ids(&self) -> Vec<u64> {
        self.members().iter().map(|member| member.id).collect()
    }

    fn uids(&self) -> Vec<u64> {
        self.pods.values().map(|pod| pod.uid).collect()
    }

    fn level(&self) -> u32 {
        self.cluster.as_ref().unwrap().level
    }

    fn break_machine(&mut self, index: u32) {
        self.broken.insert(index);
        self.pods.entry(index).and_modify(|pod| pod.process = None);
    }

    fn delete_claim(&mut self, index: u32) {
        let version = self.unique();
        self.claims
            .entry(index)
            .and_modify(|claim| (claim.terminating, claim.version) = (true, version));
    }

    /// A fault, or a change by the user.
    fn disturb(&mut self) {
        let index = self.rng.u32(..5);
        match self.rng.u32(..16) {
            0 => _ = self.pods.entry(index).and_modify(|pod| pod.process = None),
            1 => _ = self.pods.entry(index).and_modify(|pod| pod.terminating = true),
            2 => self.break_machine(index),
            3..=5 => self.broken.clear(),
            6 => self.delete_claim(index),
            7 => self.status = Default::default(),
            8 => {
                let kinds = [Kind::Settings, Kind::StatefulSet, Kind::ClientService];
                self.objects.remove(&self.rng.choice(kinds).unwrap());
            }
            9 | 10 => self.spec["size"] = self.rng.choice([1, 3, 3, 5, 5, 4]).into(),
            11 => self.spec["version"] = format!("0.{}.0", self.rng.u32(1..=2)).into(),
            12 | 13 => {
                let key = self.rng.choice(["weight", "weight", "misspelt", "alarming"]).unwrap();
                self.spec["settings"] = json!({ key: self.rng.u8(..) });
            }
            14 => self.now += DAY,
            _ => self.renew = self.unique().to_string(),
        }
    }
}

#[test]
fn every_operation_completes_without_losing_the_quorum() {
    for_seeds(0..20, |seed| {
        let mut world = World::running(seed, 3);
        world.spec["size"] = 5.into();
        world.converge_serving();
        world.delete_claim(1);
        world.converge_serving();
        assert_eq!(world.ids(), [1, 3, 4, 5, 6]);

        world.spec["version"] = "0.4.0".into();
        world.converge_serving();
        world.actions();
        assert_eq!(world.level(), 3, "the level is held");
        let uids = world.uids();
        world.spec["featureLevel"] = 4.into();
        world.spec["storage"]["size"] = "20Gi".into();
        world.spec["backup"] = json!({ "schedule": "@daily", "keep": 7, "claimName": "backups" });
        world.renew = "now".into();
        world.converge_serving();
        assert_eq!((world.level(), world.uids()), (4, uids), "none of these restarts a pod");
        assert!(world.claims.values().all(|claim| claim.bytes == 20 << 30));
        assert!(world.objects.contains_key(&Kind::BackupJob));
        assert_eq!(world.tls.as_ref().unwrap().0.renew, "now");

        for size in [1, 5] {
            world.spec["size"] = size.into();
            world.converge_serving();
        }
        assert_eq!(world.claims[&4].directories, [5, 10].into(), "old data stays");
    });
}

#[test]
fn random_faults_break_no_invariant_and_the_cluster_converges_if_its_data_allows() {
    for_seeds(0..150, |seed| {
        let mut world = World::new(seed, spec(3));
        let mut late = None;
        for _ in 0..200 {
            if world.rng.u32(..8) == 0 {
                world.disturb();
            }
            if world.rng.u32(..200) == 0 {
                world.recreate();
                late = None;
            }
            let write = world.round(CRASHES);
            // A request of an operator that has crashed arrives some rounds later, or twice.
            if world.rng.u32(..4) == 0 {
                std::mem::replace(&mut late, write).inspect(|write| world.write(write));
            }
        }
        world.broken.clear();
        world.spec["settings"] = json!({});
        world.spec["version"] = "0.4.0".into();
        world.spec["size"] = world.rng.choice([1, 3, 5]).into();
        if world.try_converge() {
            return;
        }
        if !world.has_quorum() {
            // The guide asks for this if the pods need another specification.
            world.pods.values_mut().for_each(|pod| pod.terminating |= pod.process.is_none());
        }
        let is_kept = |member: &_| {
            world.has_data(member) && !world.claims[&member.index.unwrap()].terminating
        };
        let is_whole = world.is_majority(is_kept) && world.status.cluster_id.is_some();
        if is_whole && world.reason("Degraded") != "OtherCluster" {
            world.converge();
        }
    });
}

#[test]
fn a_resource_that_is_created_again_continues_with_the_retained_claims() {
    for_seeds(0..10, |seed| {
        let mut world = World::running(seed, 5);
        world.spec["size"] = 3.into();
        world.converge();
        let cluster = world.cluster.as_ref().unwrap().id;
        world.recreate();
        world.claims.remove(&0);
        world.converge();
        assert_eq!((world.cluster.as_ref().unwrap().id, world.ids()), (cluster, vec![2, 3, 6]));
    });
}

#[test]
fn a_cluster_that_has_lost_all_but_its_status_is_not_founded_again() {
    let mut world = World::running(0, 3);
    let status = decide(&world.observe()).1;
    world.recreate();
    world.claims.clear();
    world.status = status;
    world.actions();
    assert_eq!(world.reason("Degraded"), "NoQuorum");
}

#[test]
fn at_a_lost_quorum_the_operator_only_reports() {
    let mut world = World::running(0, 3);
    for index in [0, 1] {
        world.break_machine(index);
        world.delete_claim(index);
    }
    world.spec["size"] = 1.into();
    assert_eq!(world.actions(), []);
    assert_eq!((world.reason("Ready"), world.reason("Degraded")), ("NoQuorum", "NoQuorum"));
    assert!(world.status.condition("Degraded").unwrap().message.contains("restore a backup"));

    world.spec["version"] = "0.4.0".into();
    assert!(matches!(world.actions()[..], [Action::Apply(_)]), "only the template changes");
}

#[test]
fn a_node_that_is_down_is_not_replaced_and_holds_up_a_rollout() {
    let mut world = World::running(0, 5);
    world.spec["version"] = "0.4.0".into();
    world.break_machine(2);
    world.now += 30 * DAY;
    let uids = world.uids();
    world.actions();
    let restarted: Vec<_> = (0..5).filter(|index| world.uids()[*index] != uids[*index]).collect();
    assert_eq!((restarted, world.ids()), (vec![2], vec![1, 2, 3, 4, 5]));
    assert_eq!((world.status.step, world.reason("Degraded")), (Some(Step::Rolling), "MemberDown"));
}

#[test]
fn a_failed_rollout_stops_at_one_pod_and_a_corrected_specification_repairs_it() {
    for (size, key) in [(1, "misspelt"), (3, "misspelt"), (5, "alarming")] {
        let mut world = World::running(0, size);
        world.spec["settings"] = json!({ key: true });
        world.actions();
        assert_eq!(world.pods.values().filter(|pod| pod.template == world.template()).count(), 1);
        world.spec["settings"] = json!({});
        world.converge();
    }
}

#[test]
fn an_invalid_or_paused_specification_changes_nothing() {
    let mut world = World::running(0, 3);
    for version in ["0.4.0", "0.3.0", "0.4.0"] {
        world.spec["version"] = version.into();
        world.converge();
    }
    world.spec["featureLevel"] = 4.into();
    world.converge();
    let valid = world.spec.clone();
    // Work is due, so that doing nothing means something.
    world.delete_claim(2);
    for (field, value, message) in [
        ("size", json!(0), "size is 0"),
        ("size", json!(4), "size is 4"),
        ("backup", json!({ "schedule": "0 3 30 2 *", "keep": 1, "claimName": "b" }), "no such day"),
        ("version", json!("latest"), "version is \"latest\""),
        ("version", json!("0.6.0"), "skips a release"),
        ("version", json!("2.0.0"), "skips a release"),
        ("version", json!("0.3.9"), "may not read data of feature level 4"),
        ("featureLevel", json!(3), "the cluster has 4"),
        ("featureLevel", json!(2), "levels begin at 3"),
        ("storage", json!({ "size": "10G" }), "cannot shrink"),
        ("settings", json!({ "bootstrap": true }), "settings.bootstrap is set by the operator"),
        ("settings", json!({ "peer_tls_ca": "x" }), "settings.peer_tls_ca is set by the operator"),
        ("settings", json!({ "data-dir": "x" }), "the key \"data-dir\""),
        ("settings", json!({ "zone": ["a"] }), "settings.zone is [\"a\"]"),
        ("tls", json!({ "validity": "9000h" }), "tls.validity is \"9000h\""),
        ("paused", json!(true), ""),
    ] {
        world.spec = valid.clone();
        world.spec[field] = value;
        let (action, status) = decide(&world.observe());
        let reported = &status.condition("SpecValid").unwrap().message;
        assert!(action.is_none() && reported.contains(message), "{field}: {action:?}, {reported}");
    }
    world.spec = valid;
    assert!(decide(&world.observe()).0.is_some());
}

#[test]
fn certificates_and_the_token_are_renewed_in_time_for_decades() {
    let mut world = World::running(0, 3);
    let uids = world.uids();
    while world.now < 25 * 365 * DAY {
        world.now += 29 * DAY;
        let certificate = &world.tls.as_ref().unwrap().0;
        assert!(world.now < certificate.issued + certificate.validity_seconds);
        assert!(world.now < certificate.ca_issued + 3650 * DAY);
        world.converge();
    }
    assert_eq!((world.uids(), world.cluster.as_ref().unwrap().tokens.len()), (uids, 5));
}

#[test]
fn a_restore_waits_for_its_token_and_takes_the_newest_level() {
    let mut world = World::new(0, spec(3));
    world.spec["version"] = "0.4.0".into();
    world.spec["restore"] = json!({ "claimName": "backups", "path": "shop/a.qrb" });
    world.actions();
    assert_eq!((world.reason("Degraded"), world.pods.len()), ("SecretMissing", 0));
    let ca = String::new();
    world.admin =
        Some(world::Admin { version: 0, ca, token: 0, next: None, archive: None, owned: false });
    world.converge();
    assert_eq!(world.level(), 4);

    let mut empty = World::new(0, spec(3));
    empty.spec["version"] = "0.4.0".into();
    empty.converge();
    assert_eq!(empty.level(), 4);
}

#[test]
fn claims_and_secrets_belong_to_the_resource_only_on_request() {
    let mut world = World::running(0, 3);
    for (policy, owned) in [("Delete", true), ("Retain", false)] {
        world.spec["storage"]["whenDeleted"] = policy.into();
        world.converge();
        let secrets = [world.tls.as_ref().unwrap().1, world.admin.as_ref().unwrap().owned];
        assert!(
            world
                .claims
                .values()
                .map(|claim| claim.owned)
                .chain(secrets)
                .all(|is_owned| is_owned == owned)
        );
    }
}

#[test]
fn a_growth_that_is_stuck_can_be_taken_back() {
    let mut world = World::running(0, 3);
    world.broken.insert(3);
    world.spec["size"] = 5.into();
    world.actions();
    assert_eq!(world.members().last().unwrap().state, MemberState::Reserved);
    world.spec["size"] = 3.into();
    world.converge_serving();
}

/// If this fails, an upgrade of the operator restarts every cluster.
#[test]
fn the_revision_of_a_specification_never_changes() {
    let mut spec = spec(3);
    spec["version"] = "0.1.0".into();
    let revision = |spec: &Value| Spec::deserialize(spec).unwrap().template.revision();
    assert_eq!(revision(&spec), "8975d0ce805c6e93");
    spec["image"] = "quorate:a".into();
    spec["listeners"] = json!(["etcd"]);
    spec["settings"] = json!({ "log_level": "debug" });
    spec["resources"] = json!({ "limits": { "memory": "2Gi" } });
    spec["nodeSelector"] = json!({ "disk": "ssd" });
    spec["tolerations"] = json!([{ "key": "a" }]);
    spec["imagePullSecrets"] = json!([{ "name": "b" }]);
    assert_eq!(revision(&spec), "4e6133f948c5b4a0");
}
