//! Seeds and kept plans break no rule, and a seed gives one run.

use std::fs;

use crate::plans::{self, holds};
use quorate_sim::{
    Counts,
    plan::{Plan, draw},
    run,
};

#[test]
fn a_few_seeds_break_no_rule() {
    for seed in 0..3 {
        holds(&draw(seed));
    }
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_short_sweep_breaks_no_rule() {
    // `.ci/conformance sweeps` runs the first 1,000.
    const SEEDS: u64 = 12;
    let mut counts = Counts::default();
    for seed in 0..SEEDS {
        let plan = draw(seed);
        let report = run(&plan, false);
        assert_eq!(report.broken, None, "replay it: quorate sim --seed {seed} --trace");
        assert!(report.simulated.as_secs() >= 30, "seed {seed} was cut short");
        // Beside transactions, shards or topics, the clients have only a few intents.
        let calls: u64 = report.counts.operations.values().sum();
        assert!(calls >= plan.intents.len().min(100) as u64, "seed {seed} had {calls} calls");
        counts.add(&report.counts);
    }
    for what in ["leaders elected", "snapshots installed", "message lost", "disk failed"] {
        assert!(counts.events.get(what).is_some_and(|count| *count > 0), "{what}: {counts:?}");
    }
    let answered = counts.operations["answered"];
    assert!(answered > 100 * SEEDS, "{answered} calls were answered in {SEEDS} seeds");
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn one_seed_gives_one_run_byte_for_byte() {
    for seed in [1, 3, 8] {
        let text = || {
            let report = run(&draw(seed), true);
            let mut history = Vec::new();
            report.history.write(&mut history).expect("memory takes it");
            (report.trace.join("\n"), history, format!("{:?}", report.counts))
        };
        let (one, other) = (text(), text());
        assert!(one.0.len() > 20_000, "a trace of {} bytes", one.0.len());
        assert!(one == other, "seed {seed} ran in two ways");
    }
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn plans_that_were_kept_break_no_rule() {
    let mut count = 0;
    for file in fs::read_dir(plans::FOLDER).unwrap() {
        let file = file.unwrap().path();
        if file.extension().is_some_and(|extension| extension == "jsonl") {
            let plan = Plan::read(&fs::read(&file).unwrap()[..]).unwrap();
            assert_eq!(run(&plan, false).broken, None, "{}", file.display());
            count += 1;
        }
    }
    assert!(count > 0, "there are plans");
}
