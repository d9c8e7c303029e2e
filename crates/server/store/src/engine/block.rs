//! A block: sorted rows that are read and verified together.
//!
//! ```text
//! row     varint length of the key, varint length of the value + 1 (0: deleted), key, value
//! block   rows, the offset of each row (u16), their number (u16); little endian
//! ```
//!
//! Only verified blocks are decoded, except by [`take_row`].

use core::ops::Range;

use crate::changes::Change;

/// No row starts after this offset in its block.
pub(super) const OFFSET_MAX: usize = u16::MAX as usize;

#[inline]
pub(super) fn push_row(bytes: &mut Vec<u8>, (key, value): Change<'_>) {
    // Both lengths are varints: 7 bits in each byte, and the high bit set if more follow.
    for mut number in [key.len(), value.map_or(0, |value| value.len() + 1)] {
        while number >= 0x80 {
            bytes.push(number as u8 | 0x80);
            number >>= 7;
        }
        bytes.push(number as u8);
    }
    bytes.extend_from_slice(key);
    bytes.extend_from_slice(value.unwrap_or_default());
}

pub(super) fn push_offsets(bytes: &mut Vec<u8>, offsets: &[u16]) {
    bytes.extend(offsets.iter().flat_map(|offset| offset.to_le_bytes()));
    bytes.extend((offsets.len() as u16).to_le_bytes());
}

/// Removes a row from the start of bytes that may be damaged, and returns its key.
pub(super) fn take_row<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let key_len = prost::decode_length_delimiter(&mut *bytes).ok()?;
    let value_len = prost::decode_length_delimiter(&mut *bytes).ok()?.saturating_sub(1);
    let key = bytes.split_off(..key_len)?;
    bytes.split_off(..value_len).map(|_| key)
}

/// Where the parts of a row are.
#[derive(Clone, Default)]
pub(super) struct Row {
    key: Range<usize>,
    value_len: Option<usize>,
}

impl Row {
    /// Decodes the two lengths of the row that starts at `offset`.
    #[inline]
    pub(super) fn at(bytes: &[u8], mut offset: usize) -> Self {
        let mut number = || {
            let mut number = 0;
            let mut shift = 0;
            loop {
                let byte = bytes[offset];
                number |= usize::from(byte & 0x7f) << shift;
                offset += 1;
                shift += 7;
                if byte < 0x80 {
                    return number;
                }
            }
        };
        let key_len = number();
        let value_len = number().checked_sub(1);
        Self { key: offset..offset + key_len, value_len }
    }

    /// The key and the value, in the same bytes that [`Row::at`] has read.
    #[inline]
    pub(super) fn of<'a>(&self, bytes: &'a [u8]) -> Change<'a> {
        (&bytes[self.key.clone()], self.value_len.map(|len| &bytes[self.key.end..][..len]))
    }
}

/// The offsets of a block's rows.
#[inline]
pub(super) fn offsets(block: &[u8]) -> &[[u8; 2]] {
    let (rest, count) = block.split_last_chunk().expect("a block ends with its number of rows");
    rest[rest.len() - 2 * number(*count)..].as_chunks().0
}

/// Decodes an offset, or the number of rows.
#[inline]
pub(super) fn number(bytes: [u8; 2]) -> usize {
    u16::from_le_bytes(bytes).into()
}

/// The row with an index, if the block has it.
#[inline]
pub(super) fn row(block: &[u8], index: usize) -> Option<Row> {
    offsets(block).get(index).map(|offset| Row::at(block, number(*offset)))
}

/// How many rows are below a key.
pub(super) fn rank(block: &[u8], key: &[u8]) -> usize {
    offsets(block).partition_point(|offset| Row::at(block, number(*offset)).of(block).0 < key)
}
