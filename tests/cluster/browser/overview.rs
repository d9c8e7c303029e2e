//! The person on call finds problems at the page's start, reads their runbook, and mends them.

use std::fs;

use quorate::pb::cluster::v1::ProblemCode;
use serde_json::json;

use super::{
    operations::{confirm, intercept, sign_in},
    visit::{ENTER, Visit},
};

const VERDICT: &str = ".verdict-banner";
const LIST: &str = "[data-part=list] tbody tr";
const HISTORY: &str = "[data-part=detail] tbody tr";

/// A shell would run a part of it, and as markup it would load an image.
const GROUP: &str = "it's;<img/src=x>";

fn problem(code: &str, part: &str) -> String {
    format!(".problem[data-code={code}] {part}")
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn the_page_opens_with_the_problems_and_mends_them_and_never_calls_the_unknown_healthy() {
    let Some(mut page) = Visit::start("up --nodes 1 --auth", "") else { return };
    page.expected_errors.extend(["status of 403", "status of 503", "status of 504"]);
    page.cli("user create ada --role admin", "");
    page.sees(VERDICT, "Sign in");
    sign_in(&page, "ada");
    page.sees(VERDICT, "No problems");
    page.sees("[data-part=members] tbody tr", "leader");
    page.sees(".storage", "free");
    page.sees(".load", "/s");

    cause_problems(&mut page);
    the_runbook_has_each_code_and_quotes_names(&page);
    mend(&page);
    sagas_have_lists_and_histories(&page);
    what_is_unknown_is_not_healthy(&page);
    page.end();
}

fn cause_problems(page: &mut Visit) {
    page.cli("events append orders", r#"{"type":"Placed","data":{"n":1}}"#);
    page.cli(&format!("events groups create {GROUP} --stream orders --max-attempts 1"), "");
    page.cli(&format!("events consume {GROUP} --limit 1 -- false"), "");
    let query = "CREATE SOURCE o (n INT) FROM STREAM 'orders';
        CREATE QUERY copy AS INSERT INTO STREAM 'copy' SELECT n FROM o; PAUSE QUERY copy;";
    page.cli("sql", query);
    // The runner may not call this step, so the saga is stuck at once.
    let saga = json!({"steps": [{"name": "pay", "action": "http://127.0.0.1:2/pay"}]});
    fs::write(page.dir().join("saga.json"), saga.to_string()).expect("a file");
    page.spawn("saga run --queue shop/sagas --allow http://127.0.0.1:1");
    page.cli("saga start saga.json --queue shop/sagas --id order-1", "");
    page.sees(&problem("saga_stuck", ""), "shop/sagas/order-1");
    page.sees(&problem("query_paused", ".problem-since"), "since");
    page.sees(&problem("group_parked_events", ""), "warning");
    page.sees(VERDICT, "3 problems need attention");
}

fn the_runbook_has_each_code_and_quotes_names(page: &Visit) {
    page.click(&problem("group_parked_events", "[data-action=runbook]"));
    let command = r"quorate events groups replay 'it'\''s;<img/src=x>'";
    page.sees(".problem-runbook", command);
    page.is_accessible();
    page.run("location.reload()");
    page.sees(".problem-runbook", command);
    for code in ProblemCode::all().map(ProblemCode::name) {
        page.run(&format!("location.hash = 'overview/{code}'"));
        let entry = page.sees(&problem(code, ".problem-runbook"), "Meaning");
        assert!(!entry.contains("**") && !entry.contains("]("), "{entry}");
    }
}

fn mend(page: &Visit) {
    page.follow("overview");
    page.click("[data-action=resume-query]");
    page.click("dialog option:nth-child(2)");
    page.fill("dialog [name=value]", "128MiB");
    confirm(page, "is resumed");
    page.click("[data-action=drop-parked]");
    confirm(page, "Dropped 1 event");
    page.click("[data-action=retry-saga]");
    confirm(page, "runs again");
    page.sees(VERDICT, "1 problem needs attention");
}

fn sagas_have_lists_and_histories(page: &Visit) {
    page.follow("data/sagas/shop/sagas/order-1");
    page.sees(LIST, "order-1 stuck");
    page.sees(HISTORY, "Saga retried");
    page.sees(".saga-steps", "pay action is stuck");
    page.is_accessible();
    page.click("[data-part=detail] [data-action=cancel-saga]");
    page.fill("dialog [name=reason]", "a test");
    confirm(page, "is cancelled");
    page.sees(HISTORY, "cancelled: by ada: a test");
    page.click(".saga-states a:last-child");
    page.sees(LIST, "order-1 compensated");

    page.cli("saga start saga.json --queue shop/sagas --id order-2", "");
    page.click(".saga-states a:nth-child(2)");
    page.sees(LIST, "order-2 stuck");
    page.fill(".saga-tools input", &format!("order-2{ENTER}"));
    page.click("[data-part=detail] [data-action=abandon-saga]");
    confirm(page, "is abandoned");
    page.sees("[data-part=list] .empty", "no stuck sagas");
    page.follow("overview");
    page.sees(VERDICT, "No problems");
}

fn what_is_unknown_is_not_healthy(page: &Visit) {
    intercept(page, "/ListProblems", "return window.forged?.() ?? response");
    for (answer, status, verdict) in [
        (json!({"unchecked": [{"reason": "no scan yet"}]}), 200, "Not checked: no scan yet"),
        (json!({"omitted": [{"code": "PROBLEM_CODE_SAGA_STUCK", "count": "7"}]}), 200, "7 not"),
        (json!({"error": "no node answers"}), 503, "is unknown"),
    ] {
        page.run(&format!("window.forged = () => Response.json({answer}, {{status: {status}}})"));
        assert!(!page.sees(VERDICT, verdict).contains("No problems"));
    }
}
