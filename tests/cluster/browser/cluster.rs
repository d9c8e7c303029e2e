//! The Raft tab, with real processes and faults by click.

use serde_json::json;

use super::visit::{ENTER, ONE_NODE, Visit};
use crate::operations::up::free_base_port;

const LEADER: &str = "[data-node][data-role=leader]";

/// A laboratory, which opens with this tab. Its faults outlast the test.
fn laboratory() -> Option<Visit> {
    let page = Visit::start("lab --no-open", "")?;
    page.click("select[name=for_ms] option:last-child");
    Some(page)
}

fn kill(page: &Visit, node: &str) {
    page.click(&format!("[data-node='{node}'] [data-fault=kill]"));
    page.sees(&format!("[data-node='{node}'][data-role=down]"), "");
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_click_kills_the_leader_and_the_page_shows_its_successor() {
    let Some(page) = laboratory() else { return };
    let old = page.attribute(LEADER, "data-node");
    kill(&page, &old);
    assert_ne!(page.attribute(LEADER, "data-node"), old);
    page.is_accessible();

    // The button precedes the cards, so the focus travels around the whole page.
    page.tab_to("[data-heal=all]");
    page.press(ENTER);
    page.sees(&format!("[data-node='{old}']:is([data-role=follower], [data-role=leader])"), "");

    page.click("[data-link='1-2']");
    page.sees("[data-link='1-2'][data-state=cut]", "");
    assert_eq!(page.attribute("[data-link='2-1']", "data-state"), "ok");
    page.sees("[data-held=true]", "");
    assert!(page.texts("[data-held=false]").is_empty());
    page.end();
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn without_a_quorum_the_page_shows_stale_data_with_a_warning() {
    let Some(mut page) = laboratory() else { return };
    page.expected_errors.push("/Range - Failed to load resource");
    page.cli("kv put !first survivor", "");
    kill(&page, "2");
    kill(&page, "3");
    page.follow("overview");
    page.sees(".problem[data-code=no_leader]", "critical");
    page.follow("data");
    page.sees("[data-part=list] .warn", "may be out of date");
    page.follow("data/keys/%21first");
    page.sees("[data-part=detail] td", "survivor");

    page.follow("cluster");
    page.click("[data-heal=all]");
    page.follow("data");
    page.sees("[data-part=list]:not(:has(.notice))", "survivor");
    page.end();
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn the_operators_page_offers_no_faults_and_follows_the_systems_theme() {
    let Some(mut page) = Visit::start(ONE_NODE, "cluster") else { return };
    let port = free_base_port();
    page.serve(&format!("web --listen 127.0.0.1:{port}"), port, "cluster");
    page.sees(LEADER, "");
    assert!(page.texts("[data-fault], [data-heal]").is_empty());
    assert_eq!(page.texts("#top nav a"), ["Overview", "Raft", "Data"]);

    let red = |theme: &str| {
        let media = json!({"features": [{"name": "prefers-color-scheme", "value": theme}]});
        page.devtools("Emulation.setEmulatedMedia", &media);
        let script = r"return +getComputedStyle(document.body).backgroundColor.match(/\d+/)";
        page.run(script).as_u64().expect("a colour")
    };
    assert!(red("dark") < 64 && red("light") > 192);
    page.end();
}
