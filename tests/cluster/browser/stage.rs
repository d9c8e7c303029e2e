//! The stage: recordings, files, and a page that stays open.

use std::fs;

use serde_json::{Value, json};

use super::{
    visit::{ONE_NODE, Visit},
    webdriver::until,
};
use crate::{PROGRAM, operations::up::free_base_port};

const LEFT: char = '\u{e012}';
const RIGHT: char = '\u{e014}';
const END: char = '\u{e010}';

fn open(page: &Visit, name: &str, events: &Value) {
    let lines: Vec<_> = events.as_array().expect("events").iter().map(Value::to_string).collect();
    let file = page.dir().join(name);
    fs::write(&file, lines.join("\n")).expect("a file");
    page.choose("q-cluster input[type=file]", &file);
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_saved_scene_opens_again_and_a_hostile_file_is_only_text() {
    let Some(page) = Visit::start(ONE_NODE, "cluster") else { return };
    page.sees("[data-role=leader]", "");
    page.click("[data-save]");
    let saved = until("the saved file", || {
        let files = fs::read_dir(page.downloads()).into_iter().flatten().flatten();
        let mut names = files.map(|file| file.file_name().to_string_lossy().into_owned());
        names.find(|name| name.ends_with("jsonl")).ok_or("no file".to_owned())
    });
    page.saved(&saved);
    page.choose("q-cluster input[type=file]", &page.downloads().join(saved));
    page.tab_to("[data-live=false] [type=range]");
    page.press(END);
    page.sees("[data-live=false] [data-role=leader]", "n1");

    open(&page, "other.jsonl", &json!([{"seed": 1}]));
    page.sees("#toast", "not a recording");

    let markup = "<img src=x>";
    let hostile = json!([
        {"t": 0, "type": "start", "title": markup, "epoch_ms": 1e300},
        null,
        {"t": 0, "type": "constructor"},
        {"t": 0, "type": "node", "id": 1, "role": markup, "log": [null, [1e300, -1, {}]]},
        {"t": 0, "type": "node", "id": 2, "role": 7, "details": {"__proto__": markup}},
        {"t": 0, "type": "message", "from": 1, "to": 9, "kind": "__proto__"},
        {"t": 0, "type": "fault", "links": [3], "nodes": "all", "text": markup},
        {"t": 0, "type": "sample", "values": {"a": 1e308, "b": "c"}},
        {"t": 0, "type": "note", "step": true, "text": "first"},
        {"t": 0, "type": "node", "id": 1, "role": "down"},
        {"t": 0, "type": "note", "step": true, "text": "second"},
        {"t": 1e300, "type": "op", "id": 5, "since": -1e300, "client": "a", "text": markup},
        {"t": 1e300, "type": "verdict", "held": false, "rule": markup, "ops": [5, 6]},
    ]);
    open(&page, "hostile.jsonl", &hostile);
    page.sees("[data-node='1']", markup);
    // Steps of equal time show different pictures, in both directions.
    page.tab_to("[data-live=false] [type=range]");
    page.press(RIGHT);
    page.sees("[data-node='1']", "down");
    page.press(LEFT);
    page.sees("[data-node='1']", markup);
    assert!(page.texts("[data-held]").is_empty());
    page.press(END);
    page.sees("[data-held=false] button", &format!("Broken by a: {markup}"));
    page.click("[data-held=false] button");
    page.sees("[data-live=false] [data-player=end][aria-disabled=false]", "");
    page.sees("[data-held=false]", markup);
    assert!(page.texts("main img").is_empty());
    page.end();
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn after_hours_a_scene_is_bounded_and_keeps_what_still_holds() {
    let Some(page) = Visit::start(ONE_NODE, "cluster") else { return };
    let found = page.run(
        "return import('/scene.js').then(({ Scene, momentAt }) => {
            const stage = document.createElement('q-stage');
            stage.append([
                { t: 0, type: 'start', source: 'live' },
                { t: 0, type: 'node', id: 1, role: 'down', log: [[7, 1, 'put']] },
                { t: 0, type: 'fault', id: 0, kind: 'kill', until: 1e9 },
                { t: 0, type: 'op', id: 0, text: 'the culprit' },
                { t: 0, type: 'verdict', held: false, ops: [0] },
            ]);
            const sizes = [];
            for (let t = 3000; t <= 3 * 3600e3; t += 3000) {
                const types = ['message', 'fault', 'op', 'sample', 'note'];
                const events = types.map((type) => ({ t, type, id: t, client: `c${t}`, until: t + 1 }));
                stage.append([...events, { t, type: 'node', id: 2, role: 'leader', term: t }]);
                const unfold = (_, value) => (value instanceof Map ? [...value] : value);
                if (t % 3600e3 === 0) sizes.push(JSON.stringify(stage.scene, unfold).length);
            }
            const saved = Scene.of(stage.scene.toLines().trim().split('\\n').map((line) => JSON.parse(line)));
            const { nodes, faults, verdicts } = saved.at(momentAt(saved.end));
            return [sizes[2] < 1.15 * sizes[0], nodes[0].log, faults[0].kind, saved.ops.get(verdicts[0].ops[0]).text];
        })",
    );
    assert_eq!(found, json!([true, [[7, 1, "put"]], "kill", "the culprit"]));
    page.end();
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn the_page_plays_a_failed_test_with_its_calls_its_output_and_its_story() {
    let Some(mut page) = Visit::start(ONE_NODE, "cluster") else { return };
    let script = format!("while :; do '{PROGRAM}' kv put k v; sleep 0.3; done");
    fs::write(page.dir().join("program"), script).unwrap();
    fs::write(page.dir().join("plan"), r#"{"fault":"kill-writer"}"#).unwrap();
    page.spawn("lab test --copies 1 --plan plan --check false --junit done -- sh program");
    until("the report", || match fs::read_to_string(page.dir().join("done")) {
        Ok(xml) if xml.contains("<failure") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    let port = free_base_port();
    page.serve(&format!("lab play --no-open --port {port}"), port, "");
    page.sees(".player-note", "FAULT: copy 1 is killed");
    page.click("[data-player=end]");
    page.sees("[data-node='1']", "copy 1");
    page.sees("q-stage", "copy 1 prints: revision");
    page.sees("q-stage", "the check has failed");
    page.end();
}
