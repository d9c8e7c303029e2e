//! The problems of archives, as a pure function of their records and the members' logs.

use super::cluster::rounded;
use quorate_proto::cluster::v1::{ArchiveStatus, NodeStatus, Problem, ProblemCode, Severity};
use quorate_types::{Duration, LogTime};

/// A longer lag is a problem.
const LAG_MAX: Duration = Duration::from_secs(60);

/// The archives that lag or have a gap.
pub(crate) fn archive_problems(
    archives: &[ArchiveStatus],
    nodes: &[NodeStatus],
    now: LogTime,
) -> Vec<Problem> {
    let first = nodes.iter().filter(|node| node.reachable).map(|node| node.first_index).min();
    let mut found = Vec::new();
    for status in archives {
        let Some(archive) = &status.archive else { continue };
        let lag = status.lag.and_then(|lag| Duration::try_from(lag).ok()).unwrap_or_default();
        let name = &archive.name;
        let behind_since = Some(now.before(lag).to_timestamp());
        let problem = |code, since, text: String| Problem {
            since,
            ..Problem::new(code, name, format!("archive {name:?} {text}"))
        };
        if lag > LAG_MAX {
            let text =
                format!("lacks the changes of the last {}: check its archiver", rounded(lag));
            found.push(problem(ProblemCode::ArchiveLagging, behind_since, text));
        }
        let next = archive.last_index.saturating_add(1);
        // An archive that has no entry yet needs no particular one, so it has no gap.
        if !lag.is_zero() && next > 1 && first.is_some_and(|first| first > next) {
            let text = format!(
                "needs entry {next}, which no member has any more: its archiver must take a new base"
            );
            found.push(problem(ProblemCode::ArchiveGap, behind_since, text));
        } else if let Some(gap) = archive.gaps.last() {
            let [from, to] = [gap.after_time, gap.next_time]
                .map(|time| time.map_or(LogTime::ZERO, LogTime::from_timestamp).to_timestamp());
            let earlier = if archive.gaps.len() > 1 { ", and has earlier gaps" } else { "" };
            let text = format!("cannot restore the moments between {from} and {to}{earlier}");
            let gap = problem(ProblemCode::ArchiveGap, Some(from), text);
            found.push(gap.with_severity(Severity::Notice));
        }
    }
    found
}
