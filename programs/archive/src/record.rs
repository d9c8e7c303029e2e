//! What an archiver reports to the cluster, so that it keeps the log and shows lag and erased data.

use prost::Message as _;
use quorate_client::{Client, Error};
use quorate_proto::{
    cluster::v1::{Archive as Record, ArchiveGap, LogEntry, log_entry::Payload},
    command::v1::{Command, command::Op},
};
use quorate_state_machine::GAPS_MAX;

use crate::{
    archive::{Archive, Contents, Range, Tip},
    units::to_timestamp,
};

/// The archiver's own commands are smaller, so larger ones need no decoding.
const OWN_COMMAND_BYTES_MAX: usize = 16 << 10;

/// The URL in a record. It ends with the archive's id, because equal paths may be on two machines.
pub(crate) fn url(archive: &Archive) -> String {
    format!("{}#{}", archive.url(), archive.id())
}

/// Whether a record is that of this archive, wherever its archiver sees it.
pub(crate) fn is_of(record: &Record, archive: &Archive) -> bool {
    record.url.rsplit_once('#').is_some_and(|(_, id)| id == archive.id())
}

/// The cluster's records of an archive; its archivers may use several names.
pub(crate) async fn all_of(client: &Client, archive: &Archive) -> Result<Vec<Record>, Error> {
    let records = client.cluster().archives().await?.into_iter().filter_map(|known| known.archive);
    Ok(records.filter(|known| is_of(known, archive)).collect())
}

/// Fills in the moments that the archive has. `tip` may be newer than `contents`. `swept` is the
/// newest cut whose objects are all deleted.
pub(crate) fn describe(settings: &Record, contents: &Contents, tip: &Tip, swept: u64) -> Record {
    let Some((first, last)) = contents.ranges.first().zip(contents.ranges.last()) else {
        return settings.clone();
    };
    // The entries after a gap count only once its base is complete.
    let is_continued = contents.restores_tip() && contents.knows_gaps_of(tip);
    let end = if is_continued && tip.last.index > last.until.index { tip.last } else { last.until };
    // The entries up to a new base may still be in flight, which is no gap.
    let is_gap = |pair: &&[Range]| {
        pair[0].until.index < contents.tip.last.index || !contents.faults.is_empty()
    };
    let gaps = contents.ranges.windows(2).filter(is_gap).map(|pair| ArchiveGap {
        after_index: pair[0].until.index,
        after_time: Some(to_timestamp(pair[0].until.time_ms)),
        next_index: pair[1].from.index,
        next_time: Some(to_timestamp(pair[1].from.time_ms)),
    });
    // An erasure counts as gone from the archive by this index, so it must not be too high.
    let oldest = if swept < contents.start { 1 } else { contents.log_after.min(first.from.index) };
    Record {
        first_index: oldest.max(1),
        first_time: Some(to_timestamp(first.from.time_ms)),
        last_index: end.index,
        last_time: Some(to_timestamp(end.time_ms)),
        gaps: gaps.skip(contents.ranges.len().saturating_sub(GAPS_MAX + 1)).collect(),
        ..settings.clone()
    }
}

/// Whether an entry is more than the trace of an archiver's call, which an idle cluster has too.
pub(crate) fn is_change(entry: &LogEntry) -> bool {
    let Some(Payload::Command(data)) = &entry.payload else { return false };
    let is_own =
        |command: Command| matches!(command.op, Some(Op::ReportArchive(_) | Op::RecordCall(_)));
    data.len() > OWN_COMMAND_BYTES_MAX || !Command::decode(&data[..]).is_ok_and(is_own)
}
