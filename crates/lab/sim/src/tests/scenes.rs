//! Scenes of runs, and plans that name a bug.

use crate::{
    BUGS,
    plan::{Plan, draw},
    run, scene,
    shrink::shrink,
};
use quorate_timeline::{What, lines};

#[test]
fn a_scene_shows_a_run_without_changing_it() {
    for seed in [0, 4_000] {
        let plain = run(&draw(seed), false);
        let (filmed, events) = scene(&draw(seed));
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
fn a_saved_plan_keeps_its_bug_and_finds_it() {
    let missed = BUGS.iter().filter(|bug| {
        let mut file = Vec::new();
        bug.plan().write(&mut file).unwrap();
        run(&Plan::read(&file[..]).unwrap(), false).broken.is_none()
    });
    let missed: Vec<_> = missed.collect();
    assert!(missed.is_empty(), "these need another seed: {missed:?}");
}

#[test]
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
