//! The Experiments tab.

use super::{
    visit::{DOWN, ENTER, ONE_NODE, Visit},
    webdriver::until,
};

/// Steps with the keyboard until the stage shows a verdict, and returns whether the guarantee held.
fn step_to_verdict(page: &Visit, variant: &str) -> String {
    page.tab_to(&format!("[data-action=run-{variant}]"));
    page.press(ENTER);
    page.sees("[data-player=next]:focus", "");
    let outcome = format!("[data-variant={variant}] .badge");
    assert!(page.texts(&format!("{outcome}, [data-held]")).is_empty(), "the verdict is too early");
    until("the last step", || {
        page.press(ENTER);
        page.texts(&outcome).pop().ok_or("no verdict".to_owned())
    });
    page.attribute("q-experiments [data-held]", "data-held")
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn the_keyboard_leads_through_an_experiment_from_the_prediction_to_both_verdicts() {
    let Some(page) = Visit::start(ONE_NODE, "experiments") else { return };
    let all = page.api("/api/experiments");
    let all = all.as_array().expect("a list");
    let experiment = all.iter().find(|one| one["name"] == "isolated-leader").expect("it exists");
    page.tab_to("[data-experiment=isolated-leader]");
    assert_eq!(page.texts("[data-experiment]").len(), all.len());
    assert_eq!(page.texts(".course-part h3").len(), 9);
    page.press(ENTER);

    page.tab_to("[name=prediction]");
    page.press(' ');
    for _ in 0..experiment["answer"].as_u64().expect("an index") {
        page.press(DOWN);
    }
    assert!(page.texts("[data-part=explanation], [data-answer]").is_empty());
    assert_eq!(step_to_verdict(&page, "bug"), "false");
    page.sees("[data-part=answer]", "You predicted it");
    let reference = page.attribute("[data-part=explanation] li a", "href");
    assert_eq!(experiment["references"][0]["url"], reference);
    page.is_accessible();
    assert_eq!(step_to_verdict(&page, "fixed"), "true");

    page.follow("experiments");
    page.sees("[data-experiment=isolated-leader] .badge", "done");
    page.follow("experiments/isolated-leader");
    page.click(&format!("[name=prediction]:not([value='{}'])", experiment["answer"]));
    page.click("[data-action=reveal]");
    page.sees("[data-part=answer]", "Not what you predicted");

    page.follow("simulator/isolated-leader");
    page.sees("q-simulator .status-line", "Violated");
    page.end();
}
