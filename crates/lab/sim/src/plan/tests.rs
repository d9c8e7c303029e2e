//! Plans are the same for the same seed, can be written and read back, and are rejected with a
//! reason.

use std::collections::BTreeSet;

use super::*;

fn text(plan: &Plan) -> String {
    let mut out = Vec::new();
    plan.write(&mut out).expect("memory takes it");
    String::from_utf8(out).expect("JSON is text")
}

#[test]
fn a_plan_is_read_back_as_it_was_written() {
    for seed in 0..50 {
        let plan = draw(seed);
        assert_eq!(plan, draw(seed));
        assert_eq!(Plan::read(text(&plan).as_bytes()).expect("it was written so"), plan);
        // The other plans drop their intents for events, which may be all.
        if plan.settings.records_events() {
            assert!(plan.intents.len() >= 100, "seed {seed}");
        }
        assert!(plan.settings.faults_until_ms >= 29_500);
    }
}

#[test]
fn every_fault_is_drawn_and_a_majority_of_disks_spared() {
    let mut seen = BTreeSet::new();
    for seed in 0..400 {
        let plan = draw(seed);
        let mut lost = BTreeSet::new();
        for timed in &plan.faults {
            let value = serde_json::to_value(&timed.fault).expect("a fault is JSON");
            seen.insert(value["fault"].as_str().expect("its name").to_owned());
            if let Fault::Wipe { node, .. } | Fault::BitFlip { node, .. } = timed.fault {
                lost.insert(node);
            }
        }
        assert!(2 * lost.len() < plan.settings.nodes as usize, "seed {seed}");
    }
    assert_eq!(seen, Fault::names().map(str::to_owned).into());
}

#[test]
fn low_and_high_seeds_each_have_plans_with_and_without_every_feature() {
    // A plan omits these settings unless it has the feature.
    let features = "deletion_limits event_limits failing_loads founders groups leases probes \
        disk_troubles queries shards stored_log_bytes tenants tight_disks topics transactions upgrades";
    for first in [0, 20_000_000] {
        let settings = |seed| serde_json::to_value(draw(seed).settings).expect("they are JSON");
        let drawn: Vec<_> = (first..first + 300).map(settings).collect();
        for feature in features.split(' ') {
            let count = drawn.iter().filter(|settings| settings.get(feature).is_some()).count();
            assert!(0 < count && count < drawn.len(), "{count} plans from {first} have {feature}");
        }
    }
}

#[test]
fn a_wrong_line_is_named() {
    let whole = text(&draw(3));
    let settings = whole.lines().next().expect("it has settings");
    let refused = |text: &str| Plan::read(text.as_bytes()).expect_err("it is wrong").to_string();
    assert!(refused("").contains("starts with its settings"));
    assert!(refused("{\"quorate_plan\":2}").contains("version 2"));
    let stranger =
        format!("{settings}\n\n{{\"at_ms\":1,\"fault\":\"pause\",\"node\":10,\"for_ms\":1}}");
    assert_eq!(
        refused(&stranger),
        format!("line 3: node 10 is not one of the {} nodes", draw(3).settings.nodes)
    );
    assert!(refused(&format!("{settings}\n{{}}")).starts_with("line 2: a line needs"));
    assert!(refused(&format!("{settings}\n{{\"at_ms\":1,\"fault\":\"flood\"}}")).contains("flood"));
    for (line, words) in [
        ("{\"at_ms\":1,\"fault\":\"loss\",\"percent\":101,\"for_ms\":1}", "at most 100"),
        ("{\"at_ms\":1,\"fault\":\"pause\",\"node\":1,\"for_ms\":18446744073709551615}", "an hour"),
        ("{\"at_ms\":1,\"fault\":\"jump\",\"node\":1,\"by_ms\":-9223372036854775808}", "years"),
        ("{\"client\":900,\"think_ms\":1,\"do\":\"renew_session\"}", "client 900"),
        ("{\"client\":1,\"think_ms\":1,\"do\":\"open_session\",\"ttl_ms\":9999999}", "an hour"),
        (
            "{\"client\":1,\"think_ms\":1,\"do\":\"append\",\"stream\":\"e\",\"count\":1e9}",
            "line 2",
        ),
    ] {
        let refused = refused(&format!("{settings}\n{line}"));
        assert!(refused.starts_with("line 2: ") && refused.contains(words), "{refused}");
    }
}
