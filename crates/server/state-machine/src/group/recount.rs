//! Compares the counters of each group with its rows. Only tests call it.

use super::{
    backlog::BacklogScan,
    rows::{EntryRow, GroupRow, List, State, group_key},
};
use crate::core::{decode, rows::recount::Recount};
use quorate_store::StoreError;
use quorate_types::Position;

pub(crate) fn recount(recount: &Recount<'_>, head: Position) -> Result<(), StoreError> {
    for (_, row) in recount.rows(group_key(""))? {
        let group: GroupRow = decode(row)?;
        let entries = recount.rows(group.list(List::Entries))?.into_iter();
        let entries = entries.map(|(_, row)| decode(row)).collect::<Result<Vec<EntryRow>, _>>()?;
        let count = |holds: fn(&EntryRow) -> bool| {
            entries.iter().filter(|entry| holds(entry)).count() as u64
        };
        let of = |what: &str| format!("the {what} events of group {:?}", group.settings.name);
        recount.equal(
            &of("open"),
            group.open_count,
            count(|entry| entry.state() != State::Parked),
        )?;
        recount.equal(&of("swept"), group.swept_count, count(|entry| entry.swept))?;
        recount.equal_rows(&of("blocked"), group.waiting_count, group.list(List::Waiting))?;
        recount.equal_rows(&of("parked"), group.parked_count, group.list(List::Parked))?;
        for list in [List::Consumers, List::ConsumerOrder] {
            let what = format!("the consumers of group {:?}", group.settings.name);
            recount.equal_rows(&what, group.consumer_count, group.list(list))?;
        }
        let scan = BacklogScan { after: group.through, count_max: u64::MAX, work_max: u64::MAX };
        let found = scan.over(recount.reader, &group.settings, head)?.found;
        let backlog = found.iter().filter(|(place, _)| *place <= group.counted).count();
        recount.equal(&of("waiting"), group.backlog, backlog as u64)?;
    }
    Ok(())
}
