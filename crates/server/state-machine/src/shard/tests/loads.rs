//! Failed loads: shards move on, and members are excluded only with proof (rules S9 and S10).

use super::*;
use quorate_proto::{
    command::v1::SetTimeOffset,
    shard::v1::{FailedLoad, ListRequest, Member, shard::Load},
};

/// Whether a member can load a shard; `None` if that hangs.
type Ability = fn(&str, u32) -> Option<bool>;

const ALL_CAN: Ability = |_, _| Some(true);
const B_CANNOT: Ability = |id, _| Some(id != "b");

impl Fleet {
    /// A set whose first member has loaded all shards.
    fn loaded(set: ShardSet) -> Self {
        let mut f = Self::new(set, &[]);
        f.start_reporting(instance("a", 0));
        f.play(1, ALL_CAN);
        f
    }

    fn start_reporting(&mut self, instance: RegisterRequest) {
        let (instance_id, session_id) = (instance.instance_id.clone(), self.open_session());
        self.ok(Op::Register(RegisterRequest { session_id, ..instance }));
        self.sessions.insert(instance_id.clone(), session_id);
        let join = JoinRequest { name: NAME.into(), instance_id, session_id, ..Default::default() };
        self.ok(Op::JoinShards(JoinRequest { reports_loads: true, ..join }));
    }

    fn results(&self, shards: &[Shard], is_loaded: bool) -> Op {
        let session_id = shards[0].session_id;
        let mut report = ReportRequest { name: NAME.into(), session_id, ..Default::default() };
        for &Shard { number: shard, fencing_token, .. } in shards {
            if is_loaded {
                report.loaded.push(Grant { shard, fencing_token });
            } else {
                report.failed.push(FailedLoad { shard, fencing_token, error: "no disk".into() });
            }
        }
        Op::ReportShards(report)
    }

    /// Plays the members for so many seconds. Returns the owner of each load that has failed.
    fn play(&mut self, seconds: u64, ability: Ability) -> String {
        let mut failed = String::new();
        for _ in 0..seconds * 4 {
            self.wait(250);
            for shard in self.describe().shards {
                let is_open = matches!(shard.load(), Load::Loading | Load::Failed);
                match (shard.state(), ability(&shard.owner, shard.number)) {
                    (State::Preparing, _) => _ = self.report(shard.next_session_id, false, &shard),
                    (State::Releasing, Some(_)) => _ = self.report(shard.session_id, true, &shard),
                    (State::Owned, Some(can))
                        if is_open && (can || shard.load() != Load::Failed) =>
                    {
                        failed.extend((!can).then_some(shard.owner.as_str()));
                        self.ok(self.results(&[shard], can));
                    }
                    _ => {}
                }
            }
        }
        failed
    }

    fn member(&self, at: usize) -> Member {
        self.describe().members.remove(at)
    }

    fn owned_by(&self, id: &str) -> usize {
        let is_served = |shard: &&Shard| shard.owner == id && shard.failure.is_none();
        self.describe().shards.iter().filter(is_served).count()
    }
}

#[test]
fn a_member_that_can_load_nothing_takes_one_shard_at_growing_intervals_until_it_is_mended() {
    let mut f = Fleet::loaded(settings(8));
    f.start_reporting(instance("b", 0));
    assert_eq!((&*f.play(5, B_CANNOT), f.owned_by("a")), ("b", 8));
    assert!(f.member(1).excluded_until.is_some());
    let status = f.h.view().shard_sets(&ListRequest::default()).unwrap().statuses.remove(0);
    assert_eq!((status.failing_member_count, &*status.failure.unwrap().error), (1, "no disk"));
    assert_eq!(f.play(200, B_CANNOT), "bb", "after 30 s, and 60 s later");
    f.play(20, ALL_CAN);
    assert_eq!((f.owned_by("b"), f.member(1).failure), (4, None));
    assert_eq!(f.h.view().shard_outage("").unwrap(), None);
}

#[test]
fn a_restart_ends_an_exclusion_but_a_loop_of_restarts_does_not() {
    let mut f = Fleet::loaded(ShardSet { load_backoff: seconds(600), ..settings(4) });
    let mut failed = Vec::new();
    for _ in 0..4 {
        f.start_reporting(instance("b", 0));
        failed.push(f.play(5, B_CANNOT));
        f.stop("b");
        f.play(15, B_CANNOT);
    }
    assert_eq!(failed, ["b", "b", "", ""]);
    f.start("b");
    f.play(3, ALL_CAN);
    assert_eq!(f.owned_by("b"), 2, "a member of release 0.1 counts as successful");
}

#[test]
fn a_shard_that_no_member_can_load_moves_ever_more_slowly_and_excludes_none() {
    let poisoned: Ability = |_, shard| Some(shard != 0);
    let mut f = Fleet::new(settings(7), &[]);
    f.start_reporting(instance("a", 0));
    assert_eq!(f.play(10, poisoned), "a", "a lone member keeps it");
    ["b", "c"].into_iter().for_each(|id| f.start_reporting(instance(id, 0)));
    assert_eq!(f.play(100, poisoned), "bcabca", "after pauses of 2, 4, 8, 16 and 32 s");
    assert_eq!(["a", "b", "c"].map(|id| f.owned_by(id)), [2, 2, 2]);
    let outage = f.h.view().shard_outage("").unwrap().unwrap();
    assert_eq!((outage.unserved.len(), outage.failures), (1, Vec::new()));
    f.play(1, ALL_CAN);
    assert_eq!(f.shard(0).failure, None);
    assert!(f.describe().members.iter().all(|member| member.failure.is_none()));
}

#[test]
fn an_outage_of_a_common_dependency_excludes_no_member() {
    let ids = ["a", "b", "c", "d"];
    for outage in [3, 4, 6, 8, 12] {
        let mut f = Fleet::new(settings(24), &[]);
        ids.into_iter().for_each(|id| f.start_reporting(instance(id, 0)));
        f.play(outage, |_, _| Some(false));
        f.play(15, ALL_CAN);
        assert!(f.describe().members.iter().all(|member| member.failure.is_none()), "{outage}");
        assert_eq!(ids.map(|id| f.owned_by(id)), [6; 4], "{outage}");
    }
}

#[test]
fn a_pin_yields_to_a_failed_load_and_an_excluded_member_keeps_what_it_serves() {
    let mut f = Fleet::loaded(settings(4));
    f.start_reporting(instance("b", 0));
    f.play(3, ALL_CAN);
    assert_eq!(f.picture(), "b b a a");
    f.ok(pin(3, "b"));
    assert_eq!((&*f.play(20, B_CANNOT), &*f.picture()), ("b", "b b a a"));
    f.play(20, ALL_CAN);
    assert_eq!(f.shard(3).owner, "b");
}

#[test]
fn shards_do_not_keep_returning_to_pins_that_fail_at_the_same_time() {
    let mut f = Fleet::loaded(settings(4));
    f.start_reporting(instance("b", 0));
    f.play(3, ALL_CAN);
    assert_eq!(f.picture(), "b b a a");
    f.ok(pin(0, "a"));
    f.ok(pin(3, "b"));
    let failed = f.play(20, |id, shard| Some(![("a", 0), ("b", 3)].contains(&(id, shard))));
    assert_eq!((&*failed, &*f.picture()), ("ab", "b b a a"));
    f.play(20, ALL_CAN);
    assert_eq!(f.picture(), "a b a b");
}

#[test]
fn a_failure_before_a_repair_of_log_time_excuses_no_later_one() {
    const YEAR_MS: u64 = 365 * 86_400_000;
    let mut f = Fleet::new(settings(4), &[]);
    f.wait(YEAR_MS);
    f.start_reporting(instance("a", 0));
    assert_eq!(f.play(1, |_, _| Some(false)), "aaaa");
    f.ok(Op::SetTimeOffset(SetTimeOffset { expected_ms: 0, offset_ms: YEAR_MS }));
    f.play(60, ALL_CAN);
    f.start_reporting(instance("b", 0));
    assert_eq!(f.play(20, |id, shard| Some(id != "b" || shard == 0)), "b");
    assert_eq!((&*f.picture(), f.member(1).excluded_until.is_some()), ("b a a a", true));
}

#[test]
fn a_standby_member_replaces_one_that_cannot_load_and_a_draining_one_can_always_leave() {
    let mut f = Fleet::loaded(ShardSet { zones: vec!["east".into()], ..settings(4) });
    f.start_reporting(RegisterRequest { zone: "east".into(), ..instance("b", 0) });
    f.play(10, B_CANNOT);
    assert_eq!((&*f.picture(), f.member(0).state()), ("a a a a", member::State::Active));
    assert_eq!(f.play(30, B_CANNOT), "b");
    f.set_state("a", InstanceState::Draining);
    f.play(3, B_CANNOT);
    assert_eq!(f.picture(), "b b b b");
}

#[test]
fn a_load_that_hangs_times_out_and_its_shard_moves_only_after_its_lock_is_broken() {
    let hangs: Ability = |id, _| (id != "b").then_some(true);
    let mut f = Fleet::loaded(settings(2));
    f.start_reporting(instance("b", 0));
    f.play(55, hangs);
    let hanging = f.shard(0);
    assert_eq!((&*hanging.owner, hanging.load()), ("b", Load::Loading));
    f.play(30, hangs);
    assert_eq!(f.picture(), "b>a a");
    f.play(10, hangs);
    assert_eq!(f.picture(), "a a");
    assert!(f.member(1).failure.unwrap().error.contains("load_timeout"));
    let late = f.ok(f.results(&[hanging], true));
    assert!(matches!(late, Answer::ReportShards(report) if report.ignored == [0]));
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn the_work_of_an_entry_is_bounded_if_all_loads_of_the_largest_set_fail() {
    let mut f = Fleet::new(ShardSet { load_timeout: seconds(5), ..settings(4_096) }, &[]);
    f.start_reporting(instance("a", 0));
    f.wait(2_000);
    let shards = f.describe().shards;
    f.ok(f.results(&shards[..256], false));
    f.refused(f.results(&shards[..257], false), Reason::TooLarge);
    f.start_reporting(instance("b", 0));
    assert!(f.wait(10_000).iter().all(|entry| entry.changes.len() <= 256 + 2));
    let shards = f.describe().shards;
    assert_eq!(shards.iter().filter(|shard| shard.state() == State::Releasing).count(), 256);
    assert!(shards.iter().filter(|shard| shard.load() == Load::Failed).count() > 4_000);
}
