//! The list of problems in `quorate status`: how it is read and shown, and the exit code.

use std::collections::BTreeSet;

use prost_types::Timestamp;

use crate::cli::{
    Error, OutputFormat,
    common::DATA_LOST_HINT,
    context::Context,
    output::{Cell, Paint, Table, counted, optional, printable, say, time},
};
use quorate_proto::cluster::v1::{
    ListProblemsRequest, ListProblemsResponse, Problem, ProblemCode, ProblemScope, Severity,
    StatusResponse,
};

/// The most problems of applications that the error names.
const NAMED_MAX: usize = 3;

/// The status and the problems.
pub(super) async fn read(
    context: &Context,
) -> Result<(StatusResponse, ListProblemsResponse), Error> {
    let mut list = context.client.cluster().problems(ListProblemsRequest {}).await?;
    Ok((list.status.take().unwrap_or_default(), list))
}

/// Prints the list for people. JSON has it already.
pub(super) fn show(context: &Context, list: &ListProblemsResponse) -> Result<(), Error> {
    let show = &context.show;
    let is_table = show.format == OutputFormat::Table;
    // A script that discards the output still logs what does not change the exit code.
    if !is_table || !show.terminal {
        for problem in &list.problems {
            let is_notice = problem.scope() == ProblemScope::Cluster && !is_urgent(problem);
            if is_notice || show.format == OutputFormat::Csv {
                say(&format!("warning: {}", printable(&problem.summary)));
            }
        }
    }
    if !is_table {
        return Ok(());
    }
    show.line("")?;
    if !list.problems.is_empty() {
        show.shown(&table(&list.problems).into())?;
        show.line("")?;
    } else if list.unchecked.is_empty() {
        show.line("no problems")?;
    }
    notes(list).iter().try_for_each(|note| show.line(&printable(note)))
}

fn table(problems: &[Problem]) -> Table {
    let mut table = Table::new(&["PROBLEM", "SEVERITY", "OBJECT", "SINCE", "SUMMARY"]);
    for problem in problems {
        let paint = if is_urgent(problem) { Paint::Bad } else { Paint::Plain };
        let since = problem.since.map(|since| Timestamp { nanos: 0, ..since });
        table.row([
            problem.code().name().into(),
            Cell::painted(problem.severity().name(), paint),
            optional(format!("{} {}", problem.object_kind, problem.object).trim_end()).into(),
            time(since.as_ref()).into(),
            optional(&problem.summary).into(),
        ]);
    }
    table
}

/// What the table lacks, and the runbook's entry for each of its codes.
fn notes(list: &ListProblemsResponse) -> Vec<String> {
    let omitted = list.omitted.iter();
    let omitted =
        omitted.map(|cut| format!("not shown: {} more of {}", cut.count, cut.code().name()));
    let unchecked = list.unchecked.iter().map(|part| format!("not checked: {}", part.reason));
    let mut linked = BTreeSet::new();
    let links = list.problems.iter().filter(|problem| linked.insert(problem.code));
    let links =
        links.map(|problem| format!("for {}, see {}", problem.code().name(), problem.runbook));
    omitted.chain(unchecked).chain(links).collect()
}

fn is_urgent(problem: &Problem) -> bool {
    problem.severity() != Severity::Notice
}

/// Fails for the problems of the cluster; if `strict`, also unless the applications are known to have none.
pub(super) fn verdict(list: &ListProblemsResponse, strict: bool) -> Result<(), Error> {
    let urgent = list.problems.iter().filter(|problem| is_urgent(problem));
    let (of_cluster, others): (Vec<_>, Vec<_>) =
        urgent.partition(|problem| problem.scope() == ProblemScope::Cluster);
    let mut named = Vec::from_iter(of_cluster.iter().map(|problem| problem.summary.clone()));
    if strict {
        named.extend(others.iter().take(NAMED_MAX).map(|problem| problem.summary.clone()));
        let omitted: u64 = list.omitted.iter().map(|cut| cut.count).sum();
        let more = omitted + others.len().saturating_sub(NAMED_MAX) as u64;
        named.extend((more > 0).then(|| counted(more, "more problem")));
        let unchecked = list.unchecked.iter().filter(|part| part.scope() != ProblemScope::Cluster);
        named.extend(unchecked.map(|part| part.reason.clone()));
    }
    if named.is_empty() {
        return Ok(());
    }
    let what = printable(&named.join(", "));
    let has = |code| of_cluster.iter().any(|problem| problem.code() == code);
    Err(if has(ProblemCode::ApplyFailed) {
        Error::with_hint(
            what,
            "keep the data directories, and follow QuorateApplyFailed in docs/operations/runbook.md",
        )
    } else if has(ProblemCode::DataLost) {
        Error::with_hint(what, DATA_LOST_HINT)
    } else {
        Error::failed(what)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::cluster::v1::Unchecked;

    #[test]
    fn only_the_clusters_problems_fail_unless_strict_and_a_notice_never_does() {
        let fails = |list| [false, true].map(|strict| verdict(&list, strict).is_err());
        let with = |code| {
            let problems = vec![Problem::new(code, "a", "it is wrong")];
            fails(ListProblemsResponse { problems, ..Default::default() })
        };
        assert_eq!(with(ProblemCode::ClockWrong), [true, true]);
        assert_eq!(with(ProblemCode::QuorumAtRisk), [false, false]);
        assert_eq!(with(ProblemCode::SagaStuck), [false, true]);
        let unchecked = vec![Unchecked::new(ProblemScope::Application, "the scan is unfinished")];
        assert_eq!(fails(ListProblemsResponse { unchecked, ..Default::default() }), [false, true]);
    }
}
