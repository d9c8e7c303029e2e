//! Scenes of runs, and plans that name a bug.

use crate::plans;
use quorate_sim::{BUGS, plan::Plan, run, scene, shrink::shrink};
use quorate_timeline::{What, lines};

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_scene_shows_a_run_without_changing_it() {
    for plan in [plans::clients(0), plans::member_changes(0)] {
        let seed = plan.settings.seed;
        let plain = run(&plan, false);
        let (filmed, events) = scene(&plan);
        assert!(plain.history == filmed.history && plain.counts.events == filmed.counts.events);
        assert!(events.is_sorted_by_key(|event| event.t));
        let text = lines(&events);
        println!("seed {seed}: {} events, {} bytes", events.len(), text.len());
        assert!(text.len() < 8 << 20);
        for kind in ["start", "node", "message", "fault", "op", "sample", "note"] {
            assert!(text.contains(&format!(r#""type":"{kind}""#)), "seed {seed} has no {kind}");
        }
        assert!(text.contains(r#""role":"leader""#) && text.contains(r#""held":true"#));
    }
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_saved_plan_keeps_its_bug_and_finds_it() {
    let missed = BUGS.iter().filter(|bug| {
        let mut file = Vec::new();
        bug.plan().write(&mut file).unwrap();
        run(&Plan::read(&file[..]).unwrap(), false).broken.is_none()
    });
    let missed: Vec<_> = missed.collect();
    assert!(
        missed.is_empty(),
        "`quorate sim --seeds 100 --bug NAME` finds another seed: {missed:?}"
    );
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn the_verdict_of_a_shrunk_plan_names_the_operation() {
    let plan = BUGS.iter().find(|bug| bug.name == "read-joins-earlier-round").unwrap().plan();
    let smaller = shrink(&plan, "read-index-is-current", 4, &mut |_| true);
    assert_ne!(smaller, plan);
    let (_, events) = scene(&smaller);
    let What::Verdict(verdict) = &events.last().unwrap().what else { panic!("no verdict") };
    assert_eq!((verdict.rule.as_str(), verdict.held), ("read-index-is-current", Some(false)));
    assert!(
        events.iter().any(|event| matches!(&event.what, What::Op(op) if verdict.ops == [op.id]))
    );
}
