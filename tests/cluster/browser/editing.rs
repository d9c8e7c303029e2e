//! The Data tab creates, changes and deletes a key, and never overwrites what it has not shown.

use super::visit::{ENTER, ESCAPE, Visit};

const VALUE: &str = "dialog [name=value]";
const CONFIRM: &str = "[data-action=confirm]";

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_key_is_changed_only_at_the_shown_revision_and_a_conflict_keeps_the_draft() {
    let line = "up --ephemeral --nodes 1 --lab";
    let Some(mut page) = Visit::start(line, "data/keys?prefix=app/") else { return };
    page.expected_errors.extend(["status of 503", "status of 504"]);
    let draft = || page.run(&format!("return document.querySelector({VALUE:?}).value"));
    let save = || {
        page.click("[data-action=review]");
        page.click(CONFIRM);
    };

    page.click("[data-action=create]");
    page.fill("dialog [name=key]", "app/mode");
    page.fill(VALUE, "first");
    save();
    page.sees("dialog .good", "Saved");
    page.press(ENTER);

    page.click("[data-action=edit]");
    page.fill(VALUE, "mine");
    page.cli("kv put app/mode theirs", "");
    save();
    page.sees("dialog .warn", "another client has changed this key");
    page.sees("dialog ins", "theirs");
    assert_eq!(page.cli("kv get app/mode", "").trim(), "theirs");
    page.is_accessible();
    page.press(ESCAPE);
    page.click("[data-action=edit]");
    assert_eq!(draft(), "mine");
    save();
    page.sees("dialog .good", "Saved");
    page.press(ENTER);
    page.sees("[data-part=detail] tbody tr:first-child", "mine");

    page.click("[data-action=delete]");
    page.cli("kv put app/mode newer", "");
    page.click(CONFIRM);
    page.sees("dialog .warn", "Conflict");
    page.sees("dialog del", "newer");
    page.click(CONFIRM);
    page.click("dialog .good a");
    page.sees("[data-part=detail]", "does not exist");
    page.sees("[data-part=detail] tbody tr:first-child", "newer");
    page.end();
}
