//! The report of a restore as text, for every program that restores or verifies a backup.

use quorate_proto::cluster::v1::{Overdue, RestoreReport};

/// The clients that cannot notice a restore.
const CLIENTS: &[&str] = &[
    "Stop or restart the clients that cannot notice a restore:",
    "  generated gRPC stubs that keep versions or positions; etcd clients that compare a key's `version`;",
    "  scripts that keep a version or position without --cluster-id; programs that load one from a database without the cluster's id.",
    "  Also Kafka's consumers that are in no group and have no leader epoch: Sarama, aiokafka, kcat or librdkafka before 2.1,",
    "  kafka-python, and any that has read nothing since a seek.",
    "  A Kafka consumer without a committed offset in the backup may skip new records, unless auto.offset.reset is earliest.",
    "  Outboxes do not send lost events again.",
];

/// The report as lines for an operator. Each topic has one line, and its details are indented.
#[must_use]
pub fn restore_lines(report: &RestoreReport) -> Vec<String> {
    let time = report.backup_time.unwrap_or_default();
    let mut lines = vec![format!(
        "The backup has cluster {} as of {time}. Later changes are lost, and positions after {} are used again.",
        report.source_cluster_id, report.position
    )];
    lines.push(
        "  If it was restored before with clocks that were ahead, revisions can go back: restore with --restore-revision-min."
            .to_owned(),
    );
    lines.extend(locks(report));
    lines.extend(
        report.overdue.as_ref().map_or_else(|| vec!["Retention: released.".to_owned()], retention),
    );
    lines.extend(users(report));
    lines.extend(CLIENTS.iter().map(|&line| line.to_owned()));
    lines
}

fn span(span: Option<prost_types::Duration>) -> String {
    let span = span.unwrap_or_default();
    format!("{}s", span.seconds + i64::from(span.nanos > 0))
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// The first ten of so many items.
fn listed(items: impl Iterator<Item = String>, count: u64) -> String {
    let mut items = Vec::from_iter(items.take(10));
    if count > items.len() as u64 {
        items.push(format!("and {} more", count - items.len() as u64));
    }
    items.join(", ")
}

fn locks(report: &RestoreReport) -> Vec<String> {
    let left = span(report.lock_wait_left);
    let ttl = span(report.longest_ttl);
    let when = match (report.lock_wait_left, report.start_time) {
        (Some(_), None) => format!("for {left} after the start"),
        (Some(_), Some(_)) => format!("for another {left}"),
        (None, _) if report.lock_wait.unwrap_or_default() == prost_types::Duration::default() => {
            return vec![
                "Locks: the wait is waived, so a holder from after the backup may still work. Fencing tokens stay the guarantee."
                    .to_owned(),
            ];
        }
        (None, _) => return vec!["Locks: the wait has ended.".to_owned()],
    };
    vec![
        format!(
            "Locks: no lock, leadership or shard is granted {when}. The longest TTL among the backup's holders is {ttl}."
        ),
        "  This covers only holders whose TTL is at most the wait, only if the old cluster is stopped, and not etcd's locks, which are keys."
            .to_owned(),
        "  Fencing tokens stay the guarantee. `quorate restore wait DURATION` sets the wait, `quorate restore release --locks` ends it."
            .to_owned(),
    ]
}

fn retention(overdue: &Overdue) -> Vec<String> {
    let mut found = Vec::new();
    if overdue.events > 0 {
        let streams =
            overdue.streams.iter().map(|one| format!("{:?} ({})", one.stream, one.events));
        found.push(format!(
            "{} with {} bytes, in {}: {}",
            counted(overdue.events, "event"),
            overdue.event_bytes,
            counted(overdue.stream_count, "stream"),
            listed(streams, overdue.stream_count)
        ));
    }
    for (count, before, noun) in [
        (overdue.compacted_streams, "superseded events and old tombstones of ", "compacted stream"),
        (overdue.kafka_groups, "the offsets of ", "idle Kafka group"),
        (overdue.kafka_producers, "the sequences of ", "idle Kafka producer"),
        (overdue.decisions, "the outcomes of ", "finished transaction"),
    ] {
        found.extend((count > 0).then(|| format!("{before}{}", counted(count, noun))));
    }
    let what = match (overdue.incomplete, found.is_empty()) {
        (true, _) => "That would now delete at least:",
        (false, true) => "That would delete nothing now.",
        (false, false) => "That would now delete:",
    };
    let first = format!(
        "Retention: nothing is deleted by age until `quorate restore release --retention`. {what}"
    );
    core::iter::once(first).chain(found.into_iter().map(|line| format!("  {line}"))).collect()
}

fn users(report: &RestoreReport) -> Vec<String> {
    if report.user_count == 0 {
        return vec!["Permissions: the backup brings back no users or tokens.".to_owned()];
    }
    let users = report.users.iter().map(|user| {
        let ids = user.token_ids.iter().map(u64::to_string);
        match user.token_ids.len() as u64 {
            0 => format!("{:?}", user.name),
            1 => format!("{:?} (token {})", user.name, listed(ids, 1)),
            count => format!("{:?} (tokens {})", user.name, listed(ids, count)),
        }
    });
    let mut lines = vec![format!(
        "Permissions: the backup brings back {} and {}, with their grants and passwords. Repeat the revocations since then.",
        counted(report.user_count, "user"),
        counted(report.token_count, "valid token")
    )];
    let listed_max = 50_u64;
    lines.extend(users.take(listed_max as usize).map(|user| format!("  {user}")));
    if report.user_count > listed_max {
        lines.push(format!(
            "  and {} more; `quorate user list` has all",
            report.user_count - listed_max
        ));
    }
    lines
}
