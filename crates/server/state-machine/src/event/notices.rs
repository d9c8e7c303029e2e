//! The notices of deleted streams and redacted events, for subscribers that keep copies.
//!
//! Notices are numbered without gaps, and only the latest are kept. A reader that may have missed one
//! gets a refusal. A notice takes no position, so it never appears in a read of events.

use crate::core::{Error, Key, Table, View, WriteBuffer, miscounted, rows::write_buffer};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    event::v1::Deletion,
    refusal,
};
use quorate_store::{Reader, StoreError};

/// How many notices are kept. Tests reach it with few deletions.
const KEPT_MAX: u64 = if cfg!(test) { 5 } else { 100_000 };
/// The maximum number of notices that one step of an erasure reads.
const STEP_MAX: u64 = if cfg!(test) { 2 } else { 2_000 };

fn key(number: u64) -> Key {
    Key::of(Table::Notice).u64(number)
}

/// The number of the oldest notice that is kept, given that of the last one.
const fn first_kept(last: u64) -> u64 {
    last.saturating_sub(KEPT_MAX) + 1
}

/// At most `count_max` notices from a number on.
fn load(reader: &dyn Reader, from: u64, count_max: u64) -> Result<Vec<Deletion>, StoreError> {
    let rows = reader.scan(&key(from), Some(&key(from.saturating_add(count_max))));
    rows.map(|row| write_buffer::decode(row?.1)).collect()
}

/// The position of a notice that is kept; 0 for the number 0.
pub(super) fn position_of(reader: &dyn Reader, number: u64) -> Result<u64, StoreError> {
    Ok(load(reader, number, 1)?.first().map_or(0, |notice| notice.position))
}

/// Records that a stream was deleted after `version`, or that the event with this version was redacted.
pub(crate) fn note(buffer: &mut WriteBuffer<'_>, stream: &str, version: u64, redacted: bool) {
    buffer.head.notices += 1;
    let (number, position) = (buffer.head.notices, buffer.head.position.value());
    let (stream, stream_hash) = (stream.to_owned(), String::new());
    let notice = Deletion { number, stream, version, redacted, position, stream_hash };
    buffer.save(key(number), &notice);
    if number > KEPT_MAX {
        buffer.delete(key(number - KEPT_MAX));
    }
    buffer.applied.noticed.push(notice.stream);
}

/// One step that replaces a stream's name by its hash. The first step has `from` 0. Returns `from` for
/// the next step, or `None` after the last one.
pub(crate) fn erase_name(
    buffer: &mut WriteBuffer<'_>,
    stream: &str,
    hash: &str,
    from: u64,
) -> Result<Option<u64>, StoreError> {
    let from = from.max(first_kept(buffer.head.notices));
    for mut notice in load(&*buffer, from, STEP_MAX)? {
        if notice.stream == stream {
            (notice.stream, notice.stream_hash) = (String::new(), hash.to_owned());
            buffer.save(key(notice.number), &notice);
        }
    }
    Ok(Some(from + STEP_MAX).filter(|next| *next <= buffer.head.notices))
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
    /// At most `count_max` notices, from the one with the number `from` on.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal if that notice is no longer kept.
    pub fn notices(&self, from: u64, count_max: u64) -> Result<Vec<Deletion>, Error> {
        let last = self.head()?.notices;
        if from < first_kept(last) {
            return Err(missed(first_kept(last)).into());
        }
        Ok(if from > last { Vec::new() } else { load(&**self.reader(), from, count_max)? })
    }

    /// The number of the first notice that was recorded after the event at a position; that of the next
    /// notice if there is none.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal if it may no longer be kept.
    pub fn first_notice_after(&self, position: u64) -> Result<u64, Error> {
        let last = self.head()?.notices;
        let first = first_kept(last);
        let (mut low, mut high) = (first, last + 1);
        while low < high {
            let middle = low.midpoint(high);
            let notice = write_buffer::load::<Deletion>(&**self.reader(), &key(middle))?;
            if notice.ok_or_else(|| miscounted("notices"))?.position < position {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        if low == first && first > 1 { Err(missed(first).into()) } else { Ok(low) }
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
        let view = h.view();
        let kept = view.notices(3, 100).unwrap();
        assert_eq!(Vec::from_iter(kept.iter().map(|notice| notice.version)), [3, 4, 5, 6, 7]);
        assert_eq!(super::load(&**view.reader(), 0, 100).unwrap(), kept);
        assert_eq!(view.notices(2, 100).decided().unwrap_err().metadata["first_deletion"], "3");
        let after = |position| view.first_notice_after(position).decided().ok();
        let first = kept[0].position;
        assert_eq!([first, first + 1, first + 5].map(after), [None, Some(4), Some(8)]);
    }
}
