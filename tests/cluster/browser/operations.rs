//! An operator's work in the Data tab: documents, groups, maintenance, transactions, the other
//! views, and charts.
//!
//! The page's server has the token of `admin`, and the operator is `ada`.

use std::fs;

use quorate::{
    client::Client,
    pb::{
        cluster::v1::StatusRequest,
        transaction::v1::{BranchId, RegisterResourceRequest, ReportRequest, Resource},
    },
};

use super::visit::{ENTER, ESCAPE, Visit};
use crate::{LIMIT, operations::up::free_base_port};

const LIST: &str = "[data-part=list] tbody tr";
const DETAIL: &str = "[data-part=detail] tbody tr";
const CONFIRM: &str = "[data-action=confirm]";
const LEFT: char = '\u{e012}';

/// Would load an image if it became markup, and the failure would be an error in the console.
const MARKUP: &str = "<img/src=x>";

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn an_operator_sees_everything_and_changes_only_after_a_confirmation_under_the_own_name() {
    let Some(mut page) = Visit::start("up --nodes 1 --auth", "data/configuration") else { return };
    let statuses = ["status of 400", "status of 403", "status of 409"];
    page.expected_errors.extend(statuses.into_iter().chain(["status of 503", "status of 504"]));
    page.cli("user create ada --role admin", "");
    page.sees(".permit", "Read-only");
    sign_in(&page, "ada");
    a_publication_is_refused_after_another_one(&page);
    a_lost_answer_is_unknown_and_a_repetition_changes_nothing(&page);
    maintenance(&page);
    parked_events(&page);
    the_audit_log_has_each_change_once(&page);
    elections_sessions_and_members(&mut page);
    a_chart_follows_retractions_and_is_bounded(&page);
    only_an_undecided_transaction_can_be_aborted(&page);
    a_reader_is_refused(&page);
    without_enforced_grants_changes_need_the_flag(&mut page);
    page.end();
}

pub(super) fn sign_in(page: &Visit, user: &str) {
    let token = page.cli(&format!("token create {user}"), "");
    page.fill("#sign-in input", &format!("{}{ENTER}", token.trim()));
    page.sees(".permit", &format!("Signed in as {user}"));
}

/// Confirms a change, and closes its dialog.
#[track_caller]
pub(super) fn confirm(page: &Visit, result: &str) {
    page.click(CONFIRM);
    page.sees("dialog .good", result);
    page.press(ENTER);
}

/// Lets a script replace each `response` of a path, until it restores the `real` fetch.
pub(super) fn intercept(page: &Visit, path: &str, script: &str) {
    page.run(&format!(
        "const real = fetch;
        window.fetch = async (...call) => {{
            const response = await real(...call);
            if (!call[0].includes({path:?})) return response;
            {script}
        }}"
    ));
}

fn a_publication_is_refused_after_another_one(page: &Visit) {
    page.click("[data-action=create]");
    page.fill("dialog [name=name]", "shop");
    page.fill("dialog [name=content]", "workers =\n");
    page.click("[data-action=review]");
    page.click(CONFIRM);
    page.sees("dialog .bad", "Nothing was changed");
    page.click("[data-action=back]");
    page.fill("dialog [name=content]", &format!("# {MARKUP}\nworkers = 1\n"));
    page.click("[data-action=review]");
    page.fill("dialog [name=comment]", MARKUP);
    confirm(page, "Published version 1");
    page.follow("data/configuration/shop");
    assert!(page.sees(DETAIL, MARKUP).contains("by ada"));

    page.tab_to("[data-action=edit]");
    page.press(ENTER);
    page.fill("dialog [name=content]", &format!("# {MARKUP}\nworkers = 3\n"));
    page.click("[data-action=review]");
    page.sees("dialog del", "");
    assert_eq!(page.texts("dialog :is(del, ins)"), ["- workers = 1", "+ workers = 3"]);
    page.is_accessible();
    page.cli("config publish shop - --format toml", "workers = 2\n");
    page.click(CONFIRM);
    page.sees("dialog .bad", "is at version 2, not 1");
    page.click("[data-action=back]");
    page.click("[data-action=review]");
    page.sees("dialog .warn", "admin has published version 2");
    page.sees("dialog del", "workers = 2");
    confirm(page, "Published version 3");

    page.sees(DETAIL, "3 current");
    page.click(&format!("{DETAIL}:nth-child(2) [data-action=compare]"));
    page.sees("dialog ins", "workers = 2");
    page.press(ESCAPE);
}

fn a_lost_answer_is_unknown_and_a_repetition_changes_nothing(page: &Visit) {
    let roll_back = format!("{DETAIL}:last-child [data-action=roll-back]");
    page.click(&roll_back);
    page.sees("dialog ins", "workers = 1");
    // Neither a stray Enter nor Escape confirms.
    page.press(ENTER);
    page.press(ESCAPE);
    assert!(page.cli("config get shop", "").contains("workers = 3"));

    page.click(&roll_back);
    intercept(page, "/api/changes/", "window.fetch = real; throw new TypeError('lost')");
    page.click(CONFIRM);
    page.sees("dialog .warn", "The outcome is unknown");
    confirm(page, "Published version 4");
    page.sees(&format!("{DETAIL}:first-child"), "4 current restores version 1");
}

fn maintenance(page: &Visit) {
    page.cli("service register web --address 127.0.0.1:1", "");
    page.follow("data/services");
    page.follow("data/services/web");
    page.click("[data-action=maintain]");
    confirm(page, "is in maintenance");
    page.sees(LIST, "web 1 maintenance");
    page.follow("data/maintenance");
    page.sees(LIST, "web 127.0.0.1:1");
    page.click("[data-action=resume]");
    confirm(page, "has ended");
    page.sees(".empty", "No operator");
}

fn parked_events(page: &Visit) {
    page.cli("events append orders", "{\"type\":\"Placed\",\"data\":1}\n".repeat(27));
    page.cli("events groups create billing --stream orders --max-attempts 1", "");
    let script = format!("echo '{MARKUP}' >&2; exit 65");
    fs::write(page.dir().join("fail.sh"), script).expect("a file");
    page.cli("events consume billing --as worker --limit 26 -- sh fail.sh", "");
    page.follow("data/groups");
    page.sees(LIST, "billing orders 1 ");
    page.follow("data/groups/billing");
    page.sees("[data-part=detail] footer", "26 parked events");
    page.sees(DETAIL, "worker 0 26");
    page.sees(DETAIL, &format!("exit code 65: {MARKUP} 1 attempt"));
    page.is_accessible();
    page.click("[data-part=detail] [data-action=next]");
    page.click(&format!("{DETAIL}:only-child [data-action=replay]"));
    confirm(page, "Replayed 1 event. Still parked: 25 events");
    page.sees("[data-part=detail] footer", "25 parked events");
    page.click("[data-action=replay-all]");
    confirm(page, "Replayed 25 events");
    page.sees(LIST, "billing orders 27 ");
}

fn the_audit_log_has_each_change_once(page: &Visit) {
    let columns = "`user` STRING, action STRING, detail STRING";
    page.cli("sql", format!("CREATE SOURCE audit ({columns}) FROM STREAM '$audit';"));
    page.follow("data/sql");
    execute(page, "SELECT action, detail FROM audit WHERE `user` = 'ada'");
    page.sees(".sql-result", "7 rows");
    let rows = page.texts(".sql-result tbody tr");
    let expected = [
        ("PublishDocument", "version 1"),
        ("PublishDocument", "version 3"),
        ("RollbackDocument", "version 4 restores version 1"),
        ("SetInstanceState", ": maintenance"),
        ("SetInstanceState", ": serving"),
        ("ReplayParked", "1 events"),
        ("ReplayParked", "25 events"),
    ];
    assert_eq!(rows.len(), expected.len(), "{rows:#?}");
    for (row, (action, detail)) in rows.iter().zip(expected) {
        assert!(row.starts_with(action) && row.ends_with(detail), "{rows:#?}");
    }
}

fn elections_sessions_and_members(page: &mut Visit) {
    page.cli("lock acquire election/cron --as first --ttl 1h", "");
    page.spawn("lock acquire election/cron --as second --ttl 1h");
    page.follow("data/elections");
    page.follow("data/elections/cron");
    page.sees(DETAIL, "leads first");
    page.sees(DETAIL, "waits #1 second");

    page.follow("data/sessions");
    page.sees(&format!("{LIST}:first-child"), "first");
    page.click(&format!("{LIST}:first-child a"));
    page.sees(DETAIL, "holds the lock election/cron");

    page.cli("sql", "CREATE QUERY copy AS INSERT INTO STREAM 'copy' SELECT action FROM audit;");
    page.follow("data/queries");
    page.sees(LIST, "copy running on n1");

    page.follow("data/members");
    page.sees(LIST, "n1 voter leader");
    page.sees(".summary", "none has a problem");
    page.is_accessible();
}

fn execute(page: &Visit, statement: &str) {
    page.fill("textarea", statement);
    page.click("[data-action=execute]");
}

fn a_chart_follows_retractions_and_is_bounded(page: &Visit) {
    let sale = |minute: u32, city: &str, n: u32| {
        let data = format!(r#"{{"ts":"2026-01-01 10:{minute:02}:00","city":"{city}","n":{n}}}"#);
        format!("{{\"type\":\"Sold\",\"data\":{data}}}\n")
    };
    let sales = [sale(0, "Oslo", 1), sale(1, "Oslo", 2), sale(1, MARKUP, 3)];
    page.cli("events append sales", sales.concat());
    let columns = "ts TIMESTAMP(3), city STRING, n INT";
    page.cli("sql", format!("CREATE SOURCE sales ({columns}) FROM STREAM 'sales';"));
    page.follow("data/sql");
    let sums = "SELECT ts, city, SUM(n) FROM sales GROUP BY ts, city HAVING SUM(n) < 9";
    execute(page, &format!("{sums} EMIT CHANGES"));
    page.sees(".chart-legend", "Oslo 2");
    page.sees(".chart-legend", &format!("{MARKUP} 3"));
    page.is_accessible();

    // One row is updated, and the only row of a series is deleted.
    page.cli("events append sales", sale(1, "Oslo", 5) + &sale(1, MARKUP, 9));
    page.sees(".sql-result", "2 rows from 5 events");
    assert_eq!(page.texts(".chart-legend"), ["Newest Oslo 7"]);
    page.tab_to(".chart > svg");
    page.press(LEFT);
    page.press(LEFT);
    page.sees(".chart-legend", "2026-01-01 10:00:00 UTC Oslo 1");

    let many = (0..10_000).map(|n| sale(n % 60, &format!("c{}", n % 9), n));
    page.cli("events append sales", many.collect::<String>());
    execute(page, "SELECT ts, city, n FROM sales EMIT CHANGES");
    assert!(page.sees(".sql-result", "dropped 5 older rows").contains("10,000 rows"));
    page.sees(".chart small", "Only 8 of 9 series");
    page.sees(".sql-result .pager", "Page 1 of 100");
    assert!(page.attribute(".chart g[data-series] path", "d").matches('L').count() < 4 * 60);
    execute(page, "SELECT ts, city, n FROM sales");
    page.sees("[data-part=sql] .warn", "too large for the page");
}

/// Reports a branch of the session and one of another cluster, as a resolver would. Returns the id
/// of the first.
async fn report_branches(page: &Visit, session: u64) -> String {
    let token = page.dir().join("quorate-data/admin.token");
    let builder = Client::builder().endpoints([page.endpoint()]).timeout(LIMIT);
    let client = builder.token_file(token).build().expect("a client");
    let status = client.cluster().status(StatusRequest::default()).await.expect("a status");
    let ids = [status.cluster_id.replace('-', ""), "f".repeat(32)];
    let ids = ids.map(|cluster| format!("{cluster}-{session:x}-1"));
    let resource = Some(Resource { name: "stock".to_owned(), resource_id: status.cluster_id });
    let request = RegisterResourceRequest { resource: resource.clone() };
    client.transactions().register_resource(request).await.expect("registered");
    let branches = ids.clone().map(|transaction_id| BranchId { transaction_id, number: 1 }).into();
    let request = ReportRequest { resource, branches, omitted_count: 0 };
    client.transactions().report(request).await.expect("reported");
    ids[0].clone()
}

fn only_an_undecided_transaction_can_be_aborted(page: &Visit) {
    page.follow("data/transactions");
    page.sees(".empty", "No database is registered");
    let session = page.cli("session open --ttl 1h", "").trim().parse().expect("an id");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let id = runtime.expect("a runtime").block_on(report_branches(page, session));
    assert!(page.sees(LIST, "stock 0 2").ends_with("s ago"));
    page.follow("data/transactions/stock");
    assert!(page.sees(DETAIL, "undecided").contains(&id));
    page.sees(DETAIL, "unknown");
    assert_eq!(page.texts("[data-action=abort]").len(), 1);
    page.is_accessible();
    page.click("[data-action=abort]");
    confirm(page, "The transaction is aborted");
    page.sees(DETAIL, "waits for its rollback");
    assert!(page.cli(&format!("transactions describe {id}"), "").contains("on the web page"));
}

fn a_reader_is_refused(page: &Visit) {
    page.cli("role grant readers read document shop", "");
    page.cli("user create bob --role readers", "");
    page.follow("data/configuration");
    page.click("#show-token");
    sign_in(page, "bob");
    page.follow("data/configuration/shop");
    page.click(&format!("{DETAIL}:nth-child(2) [data-action=roll-back]"));
    page.sees("dialog", "bob lacks write");
    page.click(CONFIRM);
    page.sees("dialog .bad", "lacks the grant write document");
    page.press(ESCAPE);
}

fn without_enforced_grants_changes_need_the_flag(page: &mut Visit) {
    page.cli("auth mode observe", "");
    let port = free_base_port();
    page.serve(&format!("web --listen 127.0.0.1:{port}"), port, "data/configuration");
    page.sees(".permit", "does not enforce permissions");
    assert!(page.texts("[data-change]").is_empty());

    // This server has the token of `admin` too.
    let port = free_base_port();
    page.serve(
        &format!("web --listen 127.0.0.1:{port} --allow-changes"),
        port,
        "data/configuration",
    );
    page.sees(".permit", "needs your token");
    page.click("[data-action=sign-in]");
    sign_in(page, "bob");
    page.sees("[data-action=create]", "New");
}
