//! The sources for consumer groups: those that lag, and those with parked or missed events.
//!
//! Lag is measured in time, not in events, so that a busy group is quiet while it keeps up. A group lags
//! if it makes no progress although events wait, or if its oldest waiting event is minutes old.

use super::source::{Delay, Finding, Next, OBJECTS_PER_PAGE, Page};
use quorate_proto::{auth::v1::Kind, cluster::v1::ProblemCode};
use quorate_state_machine::{Error, Names, OldestEvent, View};
use quorate_types::Duration;

/// The node watches a group once an event has waited this long, and then for as long again.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// How long it watches a Kafka group that may have consumers, which commit only now and then:
/// those of Kafka Connect every minute.
const COMMIT_INTERVAL_MAX: Duration = Duration::from_secs(120);
/// A group whose oldest waiting event is older lags although it makes progress.
const AGE_MAX: Duration = Duration::from_secs(300);
/// How long missed events are a problem.
const MISSED_TIME: Duration = Duration::from_secs(3_600);

/// How a group lags.
enum Lag {
    Behind,
    Stalled,
}

impl Lag {
    fn of(oldest: OldestEvent, page: &mut Page) -> Option<Self> {
        match oldest.time {
            Some(time) if page.is_older(time, AGE_MAX) => Some(Self::Behind),
            Some(time) if !page.is_older(time, WAIT_MAX) => None,
            _ => Some(Self::Stalled),
        }
    }

    /// Even an old event may have become ready only now, so the node watches each group for a while.
    fn delay(&self, oldest: OldestEvent, stalled_for: Duration) -> Delay {
        match self {
            Self::Behind => Delay::Observed(WAIT_MAX, None),
            Self::Stalled => Delay::Observed(stalled_for, Some(oldest.mark)),
        }
    }
}

fn events(count: u64) -> String {
    format!("{count} event{}", if count == 1 { "" } else { "s" })
}

pub(super) fn native(view: &View, from: &[u8], page: &mut Page) -> Result<Next, Error> {
    let (groups, next) = view.group_backlogs(from, OBJECTS_PER_PAGE)?;
    for group in groups {
        let name = &group.name;
        let finding =
            |code, summary: String| Finding::new(code, name, (Kind::Group, name), summary);
        if group.parked_count > 0 {
            let summary = format!("group {name:?} has parked {}", events(group.parked_count));
            let finding =
                finding(ProblemCode::GroupParkedEvents, summary).since(group.parked_since);
            let stream = &group.stream;
            let input = if stream.is_empty() { Names::prefix("") } else { Names::exact(stream) };
            page.report(finding.quoting(&group.parked_reason, [input].into_iter()));
        }
        if group.missed_count > 0 {
            let summary = format!(
                "events were removed before group {name:?} had settled them; it has missed {} in all",
                events(group.missed_count)
            );
            let delay = Delay::Recent(MISSED_TIME, group.missed_count);
            page.report(Finding { delay, ..finding(ProblemCode::GroupMissedEvents, summary) });
        }
        let Some(oldest) = group.oldest else { continue };
        let Some(lag) = Lag::of(oldest, page) else { continue };
        let cause = match lag {
            Lag::Stalled if group.is_working => continue,
            Lag::Behind if group.is_working => "its consumers are more than 5 minutes behind",
            // That is the problem `saga_runner_missing`.
            _ if super::sagas::group_of(view, name)?.is_some() => continue,
            Lag::Stalled | Lag::Behind => "no consumer is working on any",
        };
        let summary = format!("group {name:?} has {} to process, and {cause}", events(group.lag));
        let finding = finding(ProblemCode::GroupLagging, summary).since(oldest.time);
        page.report(Finding { delay: lag.delay(oldest, WAIT_MAX), ..finding });
    }
    Ok(next)
}

/// A summary has no topics and no counts, because a reader of the group may not read all its partitions.
pub(super) fn kafka(view: &View, from: &[u8], page: &mut Page) -> Result<Next, Error> {
    let (groups, next) = view.kafka_backlogs(from, OBJECTS_PER_PAGE)?;
    for (group, oldest) in groups {
        let Some(lag) = Lag::of(oldest, page) else { continue };
        // Consumers that assign their own partitions never join, so their group has no protocol.
        let is_deserted = group.member_count == 0 && !group.protocol_type.is_empty();
        let cause = match lag {
            _ if is_deserted => "it has no members",
            Lag::Behind => "its commits are more than 5 minutes behind",
            Lag::Stalled => "its offset in a partition does not advance",
        };
        let name = &group.name;
        let summary = format!("Kafka group {name:?} has records to process, and {cause}");
        let finding =
            Finding::new(ProblemCode::KafkaGroupLagging, name, (Kind::Group, name), summary);
        let delay = lag.delay(oldest, if is_deserted { WAIT_MAX } else { COMMIT_INTERVAL_MAX });
        page.report(Finding { delay, ..finding.since(oldest.time) });
    }
    Ok(next)
}
