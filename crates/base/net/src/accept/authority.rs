//! Overwrites the `:authority` of HTTP/2 requests before h2 reads it.
//!
//! A gRPC channel with several addresses sends all of them (`10.0.0.1:7401,10.0.0.2:7401`). That is
//! no authority of a URI, so h2 resets the stream, and no setting changes that. A node never reads
//! the authority. This module follows the frames (RFC 9113 §4.1) and header fields (RFC 7541 §6)
//! just far enough to find it. It rejects nothing and changes no length: h2 still validates all.
//! It also counts the frames, and the header block that h2 keeps until it is complete.

/// The length of the client's preface.
pub(super) const PREFACE_BYTES: usize = 24;
/// The size of an empty frame.
pub(super) const FRAME_HEAD_BYTES: usize = 9;

const HEADERS: u8 = 0x1;
const CONTINUATION: u8 = 0x9;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

/// The memory of a decoded field, which may be one byte in its frame. h2 keeps no more fields than
/// its limit for a header list allows.
const FIELD_BYTES: usize = 72;
const FIELDS_MAX: usize = 1_024;

const NAME: &[u8] = b":authority";
/// The index of that name in the static table.
const NAME_INDEX: usize = 1;

/// `X`, and `+$`, in the Huffman code. With such long codes the new value has no more characters
/// than the old one, so h2 never evicts an entry of its table that the client still refers to.
const HUFFMAN_SINGLE: u8 = 0xfc;
const HUFFMAN_TRIPLE: [u8; 3] = [0xff, 0x7f, 0xf9];

/// The position in the bytes that a client sends.
#[derive(Debug)]
pub(crate) struct AuthorityMask {
    head: [u8; FRAME_HEAD_BYTES],
    head_bytes: usize,
    /// What is left of the frame: the length of its padding, bytes to skip, header fields, padding.
    awaits_padding: bool,
    skipped: usize,
    block: usize,
    padding: usize,
    field: Field,
    /// The bytes of the frames of the last header block, unless it has ended.
    continued: usize,
    /// The fields that have begun in the last header block.
    fields: usize,
}

impl Default for AuthorityMask {
    fn default() -> Self {
        Self {
            head: [0; FRAME_HEAD_BYTES],
            head_bytes: 0,
            awaits_padding: false,
            skipped: PREFACE_BYTES,
            block: 0,
            padding: 0,
            field: Field::START,
            continued: 0,
            fields: 0,
        }
    }
}

impl AuthorityMask {
    /// The memory of a header block that continues in a later frame, in bytes.
    pub(crate) fn unfinished_bytes(&self) -> usize {
        match self.continued {
            0 => 0,
            bytes => bytes + self.fields.min(FIELDS_MAX) * FIELD_BYTES,
        }
    }

    /// Processes the next bytes of the connection, and returns how many frames begin in them.
    pub(crate) fn apply(&mut self, mut bytes: &mut [u8]) -> usize {
        let mut frames = 0;
        while let Some(&first) = bytes.first() {
            let available = bytes.len();
            let take = |left: &mut usize| {
                let count = available.min(*left);
                *left -= count;
                count
            };
            let count = if self.awaits_padding {
                self.awaits_padding = false;
                self.padding = self.block.min(first.into());
                self.block -= self.padding;
                1
            } else if self.skipped > 0 {
                take(&mut self.skipped)
            } else if self.block > 0 {
                let count = take(&mut self.block);
                self.read_fields(&mut bytes[..count]);
                count
            } else if self.padding > 0 {
                take(&mut self.padding)
            } else {
                self.head[self.head_bytes] = first;
                self.head_bytes = (self.head_bytes + 1) % FRAME_HEAD_BYTES;
                if self.head_bytes == 0 {
                    self.begin_frame();
                    frames += 1;
                }
                1
            };
            bytes = &mut bytes[count..];
        }
        let [_, _, _, _, flags, ..] = self.head;
        if self.block == 0 && self.head_bytes == 0 && flags & END_HEADERS != 0 {
            self.continued = 0;
        }
        frames
    }

    fn read_fields(&mut self, bytes: &mut [u8]) {
        let mut at = 0;
        while at < bytes.len() {
            if let Field::Value { left } = &mut self.field {
                // A JWT has a thousand bytes, and some clients send them with each call.
                let skipped = (*left).min(bytes.len() - at) - 1;
                *left -= skipped;
                at += skipped;
            }
            self.fields += usize::from(matches!(self.field, Field::First(Part::Field)));
            self.field = self.field.next(&mut bytes[at]);
            at += 1;
        }
    }

    fn begin_frame(&mut self) {
        let [high, middle, low, kind, flags, ..] = self.head;
        let mut length = u32::from_be_bytes([0, high, middle, low]) as usize;
        self.continued = match kind {
            HEADERS => length,
            CONTINUATION => self.continued + length,
            _ => 0,
        };
        match kind {
            HEADERS => {
                self.fields = 0;
                self.awaits_padding = flags & PADDED != 0 && length > 0;
                length -= usize::from(self.awaits_padding);
                self.skipped = if flags & PRIORITY == 0 { 0 } else { length.min(PRIORITY_BYTES) };
                self.block = length - self.skipped;
            }
            CONTINUATION => self.block = length,
            _ => self.skipped = length,
        }
    }
}

/// The next part of a header field.
#[derive(Clone, Copy, Debug)]
enum Field {
    /// The first byte of the field, of its name or of its value.
    First(Part),
    /// The further bytes of an integer (RFC 7541 §5.1).
    Integer { of: Number, value: usize, shift: u32 },
    /// A name; `matches` if it can still be [`NAME`].
    Name { left: usize, matches: bool },
    /// Another value than the authority.
    Value { left: usize },
    /// The authority: first `singles` bytes, then groups of three.
    Authority { left: usize, singles: usize, is_huffman: bool },
}

#[derive(Clone, Copy, Debug)]
enum Part {
    Field,
    Name,
    Value { is_authority: bool },
}

/// The meaning of an integer.
#[derive(Clone, Copy, Debug)]
enum Number {
    /// The index of a whole field, or the size of the table.
    Whole,
    NameIndex,
    NameLength {
        is_huffman: bool,
    },
    ValueLength {
        is_authority: bool,
        is_huffman: bool,
    },
}

impl Field {
    const START: Self = Self::First(Part::Field);

    fn next(self, byte: &mut u8) -> Self {
        let high_bit = *byte & 0x80 != 0;
        match self {
            Self::First(part) => {
                // The high bits give the representation, and the rest begins an integer. In order:
                // indexed, literal with indexing, table size update, other literals (RFC 7541 §6).
                let (of, mask) = match (part, *byte) {
                    (Part::Field, 0x80..) => (Number::Whole, 0x7f),
                    (Part::Field, 0x40..) => (Number::NameIndex, 0x3f),
                    (Part::Field, 0x20..) => (Number::Whole, 0x1f),
                    (Part::Field, _) => (Number::NameIndex, 0x0f),
                    (Part::Name, _) => (Number::NameLength { is_huffman: high_bit }, 0x7f),
                    (Part::Value { is_authority }, _) => {
                        (Number::ValueLength { is_authority, is_huffman: high_bit }, 0x7f)
                    }
                };
                let value = usize::from(*byte & mask);
                if *byte & mask == mask {
                    Self::Integer { of, value, shift: 0 }
                } else {
                    Self::after(of, value)
                }
            }
            Self::Integer { of, value, shift } => {
                // h2 closes the connection at an integer that overflows.
                let value = value.saturating_add(usize::from(*byte & 0x7f).wrapping_shl(shift));
                if high_bit {
                    Self::Integer { of, value, shift: shift.saturating_add(7) }
                } else {
                    Self::after(of, value)
                }
            }
            Self::Name { left, matches } => {
                let matches = matches && NAME[NAME.len() - left] == *byte;
                match left {
                    1 => Self::First(Part::Value { is_authority: matches }),
                    _ => Self::Name { left: left - 1, matches },
                }
            }
            Self::Value { left: 1 } => Self::START,
            Self::Value { left } => Self::Value { left: left - 1 },
            Self::Authority { left, singles, is_huffman } => {
                *byte = match (is_huffman, singles) {
                    (false, _) => b'X',
                    (true, 1..) => HUFFMAN_SINGLE,
                    (true, 0) => HUFFMAN_TRIPLE[2 - (left - 1) % 3],
                };
                let singles = singles.saturating_sub(1);
                match left {
                    1 => Self::START,
                    _ => Self::Authority { left: left - 1, singles, is_huffman },
                }
            }
        }
    }

    /// What follows a complete integer.
    const fn after(of: Number, value: usize) -> Self {
        match (of, value) {
            (Number::Whole, _) | (Number::ValueLength { .. }, 0) => Self::START,
            (Number::NameIndex, 0) => Self::First(Part::Name),
            (Number::NameIndex, _) => {
                Self::First(Part::Value { is_authority: value == NAME_INDEX })
            }
            (Number::NameLength { .. }, 0) => Self::First(Part::Value { is_authority: false }),
            (Number::NameLength { is_huffman }, left) => {
                Self::Name { left, matches: !is_huffman && left == NAME.len() }
            }
            (Number::ValueLength { is_authority: false, .. }, left) => Self::Value { left },
            (Number::ValueLength { is_huffman, .. }, left) => {
                Self::Authority { left, singles: left % 3, is_huffman }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    /// Each form of a field and of a frame, with a text of 7 bytes and a Huffman code of 5.
    fn connection(text: &[u8], huffman: &[u8]) -> Vec<u8> {
        let decoy = b"\x41\x07a:1,b:2";
        let block = [
            b"\x3f\xe1\x1f\x83\xff\x01\x40\x0a:authority\x07",
            text,
            b"\x40\x0a:authorize\x09",
            decoy,
            b"\x0f\x10\x7f\x03",
            &[0x41; 130],
            b"\x41\x85",
            huffman,
            b"\x00\x01a\x00\x11\x07",
            text,
        ]
        .concat();
        let mut frames = vec![PREFACE.to_vec(), frame(0, 0, decoy), frame(HEADERS, 4, &block)];
        for (first, rest) in (0..block.len()).map(|at| block.split_at(at)) {
            let payload = [b"\x03\x41\x41\x41\x41\x41", first, b"\x41\x01a"].concat();
            frames.push(frame(HEADERS, PADDED | PRIORITY, &payload));
            frames.push(frame(CONTINUATION, 4, rest));
        }
        frames.concat()
    }

    #[test]
    fn only_the_authority_changes_however_frames_and_reads_are_split() {
        for read_bytes in [1, 2, 7, 100, usize::MAX] {
            let (mut bytes, mut mask) =
                (connection(b"a:1,b:2", b"12345"), AuthorityMask::default());
            for read in bytes.chunks_mut(read_bytes) {
                mask.apply(read);
            }
            assert_eq!(mask.unfinished_bytes(), 0);
            assert!(bytes == connection(b"XXXXXXX", b"\xfc\xfc\xff\x7f\xf9"), "{read_bytes}");
        }
    }

    #[test]
    fn no_bytes_make_it_panic() {
        let mut rng = quorate_types::Rng::new(1);
        for _ in 0..2_000 {
            let payload: Vec<u8> = (0..40).map(|_| rng.next_u64() as u8 | 0x8f).collect();
            let length = rng.next_u64() as usize % payload.len();
            let frame = frame(HEADERS, rng.next_u64() as u8, &payload[..length]);
            AuthorityMask::default().apply(&mut [PREFACE, &frame, &payload].concat());
        }
    }
}
