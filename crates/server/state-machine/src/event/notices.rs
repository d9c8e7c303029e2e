//! The notices of deleted streams and redacted events, for subscribers that keep copies.
//!
//! Notices are numbered without gaps, and the latest are kept. Each namespace also keeps a share of its
//! older ones, so that the deletions of others do not stop its readers. A reader that may have missed a
//! notice gets a refusal. A notice takes no position, so it never appears in a read of events.

use prost::Message;

use crate::{
    core::{
        Error, Key, Table, View, WriteBuffer, decode, miscounted,
        rows::write_buffer,
        settings::KEPT_MAX,
        tenant::{
            rows::NamespaceRow,
            share::{Queue, Shared, existing_namespace, prefix_namespace},
        },
    },
    event::cursor::Selection,
};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    event::v1::Deletion,
    refusal,
};
use quorate_store::{Reader, StoreError};
use quorate_types::plant;

/// The maximum number of notices that one step of an erasure reads.
const STEP_MAX: u64 = if cfg!(test) { 2 } else { 2_000 };

/// Follows a [`Deletion`] in its row once the stream's name is erased.
#[derive(Clone, PartialEq, Message)]
struct Erased {
    /// The stream's namespace; empty without one.
    #[prost(string, tag = "100")]
    namespace: String,
}

/// The last notice of a namespace that was dropped. That of the empty name may have been of any.
#[derive(Clone, Copy, PartialEq, Message)]
struct Dropped {
    /// 0 if none was dropped.
    #[prost(uint64, tag = "1")]
    number: u64,
    /// Its position, or a later one.
    #[prost(uint64, tag = "2")]
    position: u64,
}

fn key(number: u64) -> Key {
    Key::of(Table::Notice).u64(number)
}

/// The number from which all notices are kept, given that of the last one.
const fn first_kept(last: u64) -> u64 {
    last.saturating_sub(KEPT_MAX) + 1
}

/// At most `count_max` notices from a number on.
fn load(
    reader: &dyn Reader,
    from: u64,
    count_max: u64,
) -> Result<Vec<(Deletion, Erased)>, StoreError> {
    let rows = reader.scan(&key(from), Some(&key(u64::MAX))).take(count_max as usize);
    rows.map(|row| row.and_then(|(_, row)| Ok((decode(row.clone())?, decode(row)?)))).collect()
}

/// The position of a notice that is kept; 0 for the number 0.
pub(crate) fn position_of(reader: &dyn Reader, number: u64) -> Result<u64, StoreError> {
    Ok(write_buffer::load::<Deletion>(reader, &key(number))?.map_or(0, |notice| notice.position))
}

/// Records that a stream was deleted after `version`, or that the event with this version was redacted.
pub(crate) fn note(
    buffer: &mut WriteBuffer<'_>,
    stream: &str,
    version: u64,
    redacted: bool,
) -> Result<(), StoreError> {
    buffer.head.notices += 1;
    let number = buffer.head.notices;
    let position = buffer.head.position.value();
    let stream = stream.to_owned();
    let stream_hash = String::new();
    let notice = Deletion { number, stream, version, redacted, position, stream_hash };
    buffer.save(key(number), &notice);
    buffer.applied.noticed.push(notice.stream);
    let kept = buffer.config.kept_notices;
    if number > kept { retire(buffer, number - kept) } else { Ok(()) }
}

/// Moves a notice that is no longer among the latest into the share of its namespace, or drops it.
fn retire(buffer: &mut WriteBuffer<'_>, number: u64) -> Result<(), StoreError> {
    let (notice, erased) = load(buffer, number, 1)?.pop().ok_or_else(|| miscounted("notices"))?;
    let of_any = Shared::DroppedNotice.key("");
    let position = notice.position;
    // The first retirement creates this row, without which readers ignore the shares of namespaces.
    if buffer.get(&of_any)?.is_none() {
        buffer.save(&of_any, &Dropped { number: number - 1, position });
    }
    let namespace = match notice.stream.as_str() {
        "" => Some(erased.namespace.as_str()),
        name => prefix_namespace(name),
    };
    plant!(NoticesWithoutShare => let namespace = None::<&str>);
    match namespace {
        Some(name) if NamespaceRow::load(buffer, name.as_bytes())?.is_some() => {
            Queue::load(buffer, Shared::Notices, name)?.push(buffer, &number, 0);
            let share = buffer.config.shares.notices;
            return drop_oldest(buffer, name, share);
        }
        // The namespace does not exist, so the loss is recorded for the readers of all.
        Some(_) => buffer.save(of_any, &Dropped { number, position }),
        None => {}
    }
    buffer.delete(key(number));
    Ok(())
}

fn drop_oldest(buffer: &mut WriteBuffer<'_>, namespace: &str, kept: u64) -> Result<(), StoreError> {
    let mut queue = Queue::load(buffer, Shared::Notices, namespace)?;
    while queue.count() > kept
        && let Some(number) = queue.oldest::<u64>(buffer)?
    {
        let dropped = Dropped { number, position: position_of(buffer, number)? };
        buffer.save(Shared::DroppedNotice.key(namespace), &dropped);
        buffer.delete(key(number));
        queue.pop(buffer, 0);
    }
    Ok(())
}

/// Drops the older notices of a namespace that is deleted.
pub(crate) fn drop_share(buffer: &mut WriteBuffer<'_>, namespace: &str) -> Result<(), StoreError> {
    drop_oldest(buffer, namespace, 0)
}

/// One step that replaces a stream's name by its hash. The first step has `from` 0. Returns `from` for
/// the next step, or `None` after the last one.
pub(crate) fn erase_name(
    buffer: &mut WriteBuffer<'_>,
    stream: &str,
    hash: &str,
    from: u64,
) -> Result<Option<u64>, StoreError> {
    let namespace = existing_namespace(buffer, stream)?;
    let erased = Erased { namespace: namespace.unwrap_or_default().to_owned() }.encode_to_vec();
    let mut next = None;
    for (mut notice, _) in load(&*buffer, from, STEP_MAX)? {
        next = Some(notice.number + 1);
        if notice.stream == stream {
            notice.stream = String::new();
            notice.stream_hash = hash.to_owned();
            buffer.put(key(notice.number), [&notice.encode_to_vec()[..], &erased[..]].concat());
        }
    }
    Ok(next.filter(|next| *next <= buffer.head.notices))
}

/// The namespaces in which all selected streams are; `None` if some may be in none.
fn namespaces<'a>(of: &Selection<'a>) -> Option<Vec<&'a str>> {
    match (of.stream, of.filters) {
        ("", []) => None,
        ("", filters) => {
            filters.iter().map(|filter| prefix_namespace(&filter.stream_prefix)).collect()
        }
        (stream, _) => prefix_namespace(stream).map(|namespace| vec![namespace]),
    }
}

fn missed(first: u64) -> Refusal {
    let message = format!(
        "this subscriber may have missed notices of deletions, because those before number {first} \
         are no longer kept: rebuild its copy from the first event, or accept the loss with \
         `from_deletion` {first}"
    );
    refusal(Reason::Trimmed, message).with("first_deletion", first)
}

impl View {
    /// The last dropped notice that may have concerned a selection.
    fn last_dropped(&self, of: &Selection<'_>, last: u64) -> Result<Dropped, StoreError> {
        let reader = &**self.reader();
        let load =
            |name: &str| write_buffer::load::<Dropped>(reader, &Shared::DroppedNotice.key(name));
        let Some((namespaces, mut dropped)) = namespaces(of).zip(load("")?) else {
            let first = first_kept(last);
            return Ok(Dropped { number: first - 1, position: position_of(reader, first)? });
        };
        for namespace in namespaces {
            dropped = load(namespace)?.filter(|own| own.number > dropped.number).unwrap_or(dropped);
        }
        Ok(dropped)
    }

    /// At most `count_max` notices from a number on, among which are all that concern a selection. The
    /// erased name of a stream in a namespace that is not selected appears as that namespace's prefix.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal if one of them may no longer be kept.
    pub fn notices(
        &self,
        of: &Selection<'_>,
        from: u64,
        count_max: u64,
    ) -> Result<Vec<Deletion>, Error> {
        let last = self.head()?.notices;
        if from < first_kept(last) {
            let first = self.last_dropped(of, last)?.number + 1;
            if from < first {
                return Err(missed(first).into());
            }
        }
        if from > last {
            return Ok(Vec::new());
        }
        let selected = namespaces(of);
        let shown = |(notice, Erased { namespace }): (Deletion, Erased)| match &selected {
            Some(selected) if !namespace.is_empty() && !selected.contains(&namespace.as_str()) => {
                Deletion { stream: namespace + "/", ..notice }
            }
            _ => notice,
        };
        Ok(load(&**self.reader(), from, count_max)?.into_iter().map(shown).collect())
    }

    /// The number at which the notices begin that were recorded after the event at a position; that of
    /// the next notice if there is none.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal if one for the selection may no longer be kept.
    pub fn first_notice_after(&self, of: &Selection<'_>, position: u64) -> Result<u64, Error> {
        let last = self.head()?.notices;
        let dropped = self.last_dropped(of, last)?;
        if dropped.number > 0 && dropped.position >= position {
            return Err(missed(dropped.number + 1).into());
        }
        let mut low = dropped.number + 1;
        let mut high = last + 1;
        while low < high {
            let middle = low.midpoint(high);
            let notice = load(&**self.reader(), middle, 1)?.pop();
            if notice.ok_or_else(|| miscounted("notices"))?.0.position < position {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Ok(low)
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::Decided as _;
    use crate::testing::Harness;
    use quorate_proto::{
        command::v1::command::Op,
        event::v1::{AppendRequest, DeleteStreamRequest, Event},
    };

    #[test]
    fn a_reader_gets_each_notice_after_its_position_or_a_refusal() {
        let mut h = Harness::new();
        for round in 1..=7 {
            let events = vec![Event { r#type: "T".to_owned(), ..Event::default() }];
            h.apply(Op::Append(AppendRequest { stream: "s".into(), events, ..Default::default() }));
            let delete = DeleteStreamRequest { stream: "s".into(), ..Default::default() };
            let applied = h.apply(Op::DeleteStream(delete));
            assert_eq!((applied.head.notices, applied.noticed), (round, vec!["s".to_owned()]));
        }
        let (view, all) = (h.view(), &super::Selection::default());
        let kept = view.notices(all, 3, 100).unwrap();
        assert_eq!(Vec::from_iter(kept.iter().map(|notice| notice.version)), [3, 4, 5, 6, 7]);
        assert_eq!(super::load(&**view.reader(), 0, 100).unwrap().len(), kept.len());
        assert_eq!(
            view.notices(all, 2, 100).decided().unwrap_err().metadata["first_deletion"],
            "3"
        );
        let after = |position| view.first_notice_after(all, position).decided().ok();
        let first = kept[0].position;
        assert_eq!([first, first + 1, first + 5].map(after), [None, Some(4), Some(8)]);
    }
}
