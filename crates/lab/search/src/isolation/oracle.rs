//! Applies a log twice: as it is, and with empty entries in place of its attack.
//!
//! What the victim and the administrator have stored must be the same in both states, and each later
//! command of theirs must have the same outcome, except for the numbers that all tenants share.

use std::collections::BTreeMap;

use prost::Message as _;

use super::{HOSTILE, VICTIM, contains};
use crate::{
    log::{Attack, Log, Step},
    member::{Error, Failure, Member},
    requests::Schema,
    store::State,
};
use quorate_proto::{
    command::v1::{Outcome, command::Op, outcome},
    sql::v1::{ListQueriesRequest, QueryStatus},
};
use quorate_state_machine::{Quota, Table};

const OUTCOME: &str = "quorate.command.v1.Outcome";

/// The fields with these words in their names count the work of all tenants.
const SHARED_NUMBERS: [&str; 6] =
    ["revision", "position", "fencing_token", "erasure_id", "registration_id", "token_id"];

/// So do these fields of a group's progress, if it reads the global order.
const SHARED_PROGRESS: [&str; 2] = ["through", "last"];

/// Checks a log that may have lost steps at its end.
pub(crate) fn check(log: &Log, attack: Attack) -> Result<(), Failure> {
    let steps = &log.steps;
    let [first, end] = [attack.first, attack.end].map(|at| steps.len().min(at as usize));
    let applies = |index| move |error: Error| Failure::new("entry-applies", error, index);
    let mut attacked = Member::new(log.config());
    for (index, step) in (1..).zip(&steps[..first]) {
        attacked.follow(step).map_err(applies(index))?;
    }
    let before = attacked.state();
    let mut spared = attacked.fork().map_err(applies(first))?;
    for (index, step) in (first + 1..).zip(&steps[first..end]) {
        attacked.follow(step).map_err(applies(index))?;
        spared.follow(&step.emptied()).map_err(applies(index))?;
    }
    let global_groups = global_groups(&attacked).map_err(applies(end))?;
    compare_rows(&before, &spared.state(), &attacked.state(), &global_groups)
        .map_err(|error| Failure::new("others-keep-their-rows", error, end))?;
    for (index, step) in (end + 1..).zip(&steps[end..]) {
        let (expected, expected_queries) = outcome_on(&spared, step).map_err(applies(index))?;
        // A command that guesses a number may be refused only without the attack.
        if step.command.is_empty() || matches!(expected.result, Some(outcome::Result::Refusal(_))) {
            continue;
        }
        let (found, queries) = outcome_on(&attacked, step).map_err(applies(index))?;
        if queries != expected_queries {
            let detail =
                format!("it leaves {queries:?}, and without the attack {expected_queries:?}");
            return Err(Failure::new("others-keep-their-outcomes", detail, index));
        }
        if without_shared_numbers(&found) != without_shared_numbers(&expected) {
            let [found, expected] =
                [found, expected].map(|of| Schema::native().show(OUTCOME, &of.encode_to_vec()));
            let detail = format!("it gets {found}, and without the attack {expected}");
            return Err(Failure::new("others-keep-their-outcomes", detail, index));
        }
    }
    Ok(())
}

/// The names of the groups that read the global order.
fn global_groups(member: &Member) -> Result<Vec<String>, Error> {
    let all = member.view().groups(&Default::default())?.groups;
    let all = all.into_iter().filter_map(|progress| progress.group);
    Ok(all.filter(|group| group.stream.is_empty()).map(|group| group.name).collect())
}

/// Checks that the attack has changed no row of others. The hostile tenants have stored nothing
/// before it, so each row of that time that is not shared must be as it is without the attack.
fn compare_rows(
    before: &State,
    spared: &State,
    attacked: &State,
    global_groups: &[String],
) -> Result<(), String> {
    let mut first_of_table = BTreeMap::new();
    for (key, row) in before.rows.iter().filter(|(key, row)| spared.rows.get(*key) == Some(row)) {
        let found = attacked.rows.get(key);
        if found == Some(row) {
            continue;
        }
        let table = Table::all().find(|table| *table as u8 == key[0]).expect("it is declared");
        let is_shared = match table {
            Table::Namespace | Table::Timer => false,
            Table::Stream => contains(key, quorate_proto::AUDIT_STREAM),
            // Only namespaces have a share of the notices.
            Table::Notice => !contains(row, VICTIM),
            // Its position passes the events of all tenants. Its later commands check the rest.
            Table::Group => global_groups.iter().any(|name| key[1..] == *name.as_bytes()),
            // The later commits of queries check it.
            Table::QueryRoster => true,
            _ => table.declaration().quota == Quota::Exempt,
        };
        if !is_shared && !HOSTILE.iter().any(|tenant| contains(key, tenant)) {
            let fault = || format!("the row {key:?} of {table:?} was {row:?}, and is {found:?}\n");
            first_of_table.entry(table).or_insert_with(fault);
        }
    }
    if first_of_table.is_empty() { Ok(()) } else { Err(first_of_table.into_values().collect()) }
}

/// The outcome of a step on a copy of the state; empty if the caller waits. The outcome of a
/// query's commit shows nothing, so the status of the victims' queries is returned with it.
fn outcome_on(member: &Member, step: &Step) -> Result<(Outcome, Vec<QueryStatus>), Error> {
    let mut member = member.fork()?;
    let mut queries = Vec::new();
    let (_, applied) = member.follow(step)?;
    if let Some(Op::CommitQuery(_)) = step.decode_command().op {
        let all = ListQueriesRequest { page_size: 1_000, ..Default::default() };
        queries = member.view().queries(&all)?.queries;
        queries.retain(|query| !HOSTILE.iter().any(|tenant| query.name.starts_with(tenant)));
    }
    Ok((Outcome { result: step.result(&applied).cloned() }, queries))
}

fn without_shared_numbers(outcome: &Outcome) -> Vec<u8> {
    Schema::native().rewrite(OUTCOME, &outcome.encode_to_vec(), &mut |field, value| {
        let is_shared = SHARED_NUMBERS.iter().any(|word| field.contains(word));
        (!is_shared && !SHARED_PROGRESS.contains(&field)).then_some(value)
    })
}
