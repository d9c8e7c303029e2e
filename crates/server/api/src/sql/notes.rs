//! The notes with which an answer says what the rows of a materialized view lack.

use quorate_proto::sql::v1::Omissions;
use quorate_state_machine::ViewState;

/// What a note is about. A live query repeats no note while its subject lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    Paused,
    Failed,
    Skipped,
    Late,
    Trimmed,
    OpenWindows,
    SlowPartition,
}

/// The notes for the readers of a view.
pub(super) fn of_view(
    name: &str,
    state: &ViewState,
    omissions: &Omissions,
) -> Vec<(Subject, String)> {
    let position = state.position;
    let pause = state.paused.iter().map(|reason| {
        let note = format!(
            "materialized view {name:?} is paused, so its rows lack the events after position \
             {position}; the reason: {reason}"
        );
        (Subject::Paused, note)
    });
    pause.chain(of_omissions(name, omissions)).collect()
}

pub(super) fn of_omissions(name: &str, omissions: &Omissions) -> Vec<(Subject, String)> {
    let Omissions { skipped, late, failed, open_windows, trimmed_position, .. } = *omissions;
    let mut notes = Vec::new();
    let mut add =
        |subject, text: String| notes.push((subject, format!("materialized view {name:?} {text}")));
    if failed > 0 {
        let failed = counted(failed, "failed expression");
        add(
            Subject::Failed,
            format!(
                "uses NULL for {failed}; to see the error, run its SELECT, or that of a view that it reads"
            ),
        );
    }
    if skipped > 0 {
        let mut text = format!("lacks {}", counted(skipped, "skipped event"));
        let positions = Vec::from_iter(omissions.skipped_positions.iter().map(u64::to_string));
        if !positions.is_empty() {
            text += &format!("; latest positions: {}", positions.join(", "));
        }
        add(Subject::Skipped, text);
    }
    if late > 0 {
        add(Subject::Late, format!("lacks {}", counted(late, "late event")));
    }
    if trimmed_position > 0 {
        add(
            Subject::Trimmed,
            format!(
                "lacks events up to position {trimmed_position} that were removed before it read them"
            ),
        );
    }
    let open = "has open windows, whose rows appear when the watermark passes their end";
    if !omissions.slowest_partition.is_empty() {
        add(
            Subject::SlowPartition,
            format!("{open}; {}", of_partition(&omissions.slowest_partition)),
        );
    } else if open_windows {
        add(Subject::OpenWindows, open.to_owned());
    }
    notes
}

/// The note on the partition that holds the watermark back.
pub(super) fn of_partition(stream: &str) -> String {
    format!(
        "the watermark waits for partition {stream:?}, until that has later records or its source's \
         'idle-timeout', if any, has passed"
    )
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
