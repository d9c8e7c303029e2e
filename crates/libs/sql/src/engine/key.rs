//! Values in the state: as keys that sort like the values, and their size and serialised form.
//!
//! The encoding of a value is never a prefix of another of the same type, so keys can be concatenated,
//! and inverting the bytes reverses the order. Stored state contains both forms; a change needs a new
//! `FORMAT`. The rows of materialized views are stored by such keys, permanently.

use std::{borrow::Cow, cmp::Ordering, fmt, ops::Range};

use ethnum::I256;
use quorate_dataflow::Weigh;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Visitor};

use crate::decimal::{Decimal, MAX_PRECISION};
use crate::plan::SortKey;
use crate::value::Value;

const HEAD_BYTES: usize = 24;

// The markers sort a list before its extensions, and NULL before all other values.
const LIST_END: u8 = 1;
const NULL: u8 = 2;
const LIST_START: u8 = 3;
const STRING_END: u8 = 3;
/// Lifts the bytes of a string above the markers. UTF-8 has no byte above 244, so none overflows.
const STRING_SHIFT: u8 = 4;

/// Encoded values. Most keys fit into the head: they need no allocation, and compare as integers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Key {
    /// The first `HEAD_BYTES`, padded with zeros. The words are big-endian, so they sort like the bytes.
    head: (u64, u64, u64),
    /// The remaining bytes, if there are any.
    tail: Option<Tail>,
}

/// It is serialised as bytes, which takes half as much in a row's key as a sequence of numbers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Tail(Box<[u8]>);

impl Serialize for Tail {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Tail {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Bytes;
        impl Visitor<'_> for Bytes {
            type Value = Tail;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }

            fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Tail, E> {
                Ok(Tail(bytes.into()))
            }
        }
        deserializer.deserialize_bytes(Bytes)
    }
}

impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        // This is only a fast path: the first word decides most comparisons.
        if self.head.0 != other.head.0 {
            return self.head.0.cmp(&other.head.0);
        }
        self.head.cmp(&other.head).then_with(|| self.tail.cmp(&other.tail))
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Weigh for Key {
    fn heap_bytes(&self) -> usize {
        self.tail.as_ref().map_or(0, |tail| tail.0.len())
    }

    fn size_on_64_bits() -> usize {
        HEAD_BYTES + 16
    }
}

/// Builds keys in a buffer that it reuses. No value starts with the byte 0 or 255.
#[derive(Debug, Default)]
pub(super) struct KeyWriter(Vec<u8>);

impl KeyWriter {
    pub(super) fn start(&mut self) -> &mut Self {
        self.0.clear();
        self
    }

    /// Starts a key with some columns of a row.
    pub(super) fn of(&mut self, row: &[Value], columns: &[usize]) -> &mut Self {
        columns.iter().fold(self.start(), |writer, &column| writer.value(&row[column]))
    }

    pub(super) fn values(&mut self, values: &[Value]) -> &mut Self {
        values.iter().fold(self, Self::value)
    }

    pub(super) fn sorted(&mut self, row: &[Value], order: &[SortKey]) -> &mut Self {
        for sort in order {
            let start = self.0.len();
            let value = &row[sort.column];
            self.value(value);
            let is_reversed =
                if *value == Value::Null { !sort.nulls_first } else { sort.descending };
            if is_reversed {
                self.0[start..].iter_mut().for_each(|byte| *byte = !*byte);
            }
        }
        self
    }

    /// Writes a header byte with the sign and the length, then the significant bytes, big-endian.
    ///
    /// The header is `0x7f - length` for a negative number, and `0x80 + length` otherwise. So negative
    /// numbers sort first, and a longer number sorts further from zero. Numbers with the same header
    /// sort by their bytes in two's complement. For example, -257 is `7d fe ff`, -1 is `7f`, 0 is `80`,
    /// and 256 is `82 01 00`.
    pub(super) fn int(&mut self, number: i64) -> &mut Self {
        // Leading bytes that only repeat the sign are omitted: 0xff if it is negative, otherwise 0.
        let without_sign = if number < 0 { !number } else { number };
        let length = 8 - without_sign.leading_zeros() / 8;
        let header = if number < 0 { 0x7f - length } else { 0x80 + length };
        self.0.push(header as u8);
        // A copy of a fixed size is faster, so all eight bytes are written and the excess is cut off.
        let end = self.0.len() + length as usize;
        let left_aligned = number.wrapping_shl(64 - 8 * length);
        self.0.extend_from_slice(&left_aligned.to_be_bytes());
        self.0.truncate(end);
        self
    }

    pub(super) fn value(&mut self, value: &Value) -> &mut Self {
        match value {
            Value::Null => self.0.push(NULL),
            Value::Bool(truth) => return self.int(i64::from(*truth)),
            Value::Int(number) => return self.int(*number),
            Value::Double(number) => {
                // The bits of a positive double sort like its value (IEEE 754).
                let magnitude = number.abs().to_bits() as i64;
                return self.int(if *number < 0.0 { -magnitude } else { magnitude });
            }
            Value::Decimal(number) => {
                // All values of a type have its scale, and fit 128 bits.
                let digits = number.unscaled().as_i128();
                // The signed high part sorts first, and the two unsigned parts break ties. They have
                // 32 bits each, because `int` would take 64 bits as signed.
                let high = (digits >> 64) as i64;
                let middle = i64::from((digits >> 32) as u32);
                let low = i64::from(digits as u32);
                self.int(high).int(middle).int(low);
            }
            Value::String(text) => {
                self.0.extend(text.bytes().map(|byte| byte + STRING_SHIFT));
                self.0.push(STRING_END);
            }
            Value::List(values) => {
                self.0.push(LIST_START);
                self.values(values).0.push(LIST_END);
            }
        }
        self
    }

    /// The key of what is written. The buffer stays unchanged, so more values can follow.
    pub(super) fn key(&mut self) -> Key {
        let length = self.0.len();
        // Zeros fill the head. No value starts with 0, so a key sorts before its extensions.
        self.0.extend_from_slice(&[0; HEAD_BYTES]);
        let (words, _) = self.0[..HEAD_BYTES].as_chunks();
        let head = [0, 1, 2].map(|word| u64::from_be_bytes(words[word])).into();
        self.0.truncate(length);
        let tail = if length > HEAD_BYTES { Some(Tail(self.0[HEAD_BYTES..].into())) } else { None };
        Key { head, tail }
    }

    /// A key above all that start with what is written.
    pub(super) fn end(&mut self) -> Key {
        self.0.push(u8::MAX);
        let end = self.key();
        self.0.pop();
        end
    }

    /// All keys that start with what is written.
    pub(super) fn range(&mut self) -> Range<Key> {
        self.key()..self.end()
    }
}

/// The columns `key` of a row as bytes that sort like the values, with NULL first. The bytes of the
/// first columns are a prefix of those of all, and a further column never begins with 255.
pub fn encode_key(key: &[usize], row: &[Value]) -> Vec<u8> {
    std::mem::take(&mut KeyWriter::default().of(row, key).0)
}

/// As [`encode_key`], for the values alone.
pub(crate) fn encode_values(values: &[Value]) -> Vec<u8> {
    std::mem::take(&mut KeyWriter::default().values(values).0)
}

/// The order of two values of one type, which is that of their keys.
pub(super) fn compare(a: &Value, b: &Value) -> Ordering {
    match (a, b) {
        (Value::Int(a), Value::Int(b)) => a.cmp(b),
        (Value::Double(a), Value::Double(b)) => a.total_cmp(b),
        (Value::Decimal(a), Value::Decimal(b)) => a.cmp(b),
        (Value::String(a), Value::String(b)) => a.cmp(b),
        _ => KeyWriter::default().value(a).0.cmp(&KeyWriter::default().value(b).0),
    }
}

/// Whether two rows have equal sort keys.
pub(super) fn ties(a: &[Value], b: &[Value], order: &[SortKey]) -> bool {
    order.iter().all(|key| a[key.column] == b[key.column])
}

impl Weigh for Value {
    #[inline]
    fn heap_bytes(&self) -> usize {
        // Without the recursion, the rest can be inlined.
        #[inline(never)]
        fn nested(values: &std::sync::Arc<[Value]>) -> usize {
            values.heap_bytes()
        }
        match self {
            Self::String(text) => text.heap_bytes(),
            Self::Decimal(number) => number.heap_bytes(),
            Self::List(values) => nested(values),
            _ => 0,
        }
    }

    fn size_on_64_bits() -> usize {
        24
    }
}

#[derive(Serialize, Deserialize)]
enum Stored<'a> {
    Null,
    Bool(bool),
    Int(i64),
    Double(f64),
    Decimal(i128, u8),
    String(Cow<'a, str>),
    List(Cow<'a, [Value]>),
    /// A sum beyond 128 bits: its high and low half, and its scale.
    WideSum(i128, i128, u8),
}

/// The form in stored state. For JSON, use `write_row`.
impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Null => Stored::Null,
            Self::Bool(truth) => Stored::Bool(*truth),
            Self::Int(number) => Stored::Int(*number),
            Self::Double(number) => Stored::Double(*number),
            Self::Decimal(number) => {
                let (high, low) = number.unscaled().into_words();
                // The shift is arithmetic: it yields the high half that only repeats the sign of `low`.
                let fits_128_bits = high == low >> 127;
                if fits_128_bits {
                    Stored::Decimal(low, number.scale())
                } else {
                    Stored::WideSum(high, low, number.scale())
                }
            }
            Self::String(text) => Stored::String(Cow::Borrowed(text)),
            Self::List(values) => Stored::List(Cow::Borrowed(values)),
        }
        .serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(match Stored::deserialize(deserializer)? {
            Stored::Null => Self::Null,
            Stored::Bool(truth) => Self::Bool(truth),
            Stored::Int(number) => Self::Int(number),
            Stored::Double(number) => Self::Double(number),
            Stored::Decimal(_, scale) | Stored::WideSum(.., scale) if scale > MAX_PRECISION => {
                return Err(serde::de::Error::custom("the scale of a DECIMAL is out of range"));
            }
            Stored::Decimal(digits, scale) => Self::Decimal(Decimal::new(digits, scale)),
            Stored::WideSum(high, low, scale) => {
                Self::Decimal(Decimal::wide(I256::from_words(high, low), scale))
            }
            Stored::String(text) => Self::String(text.into()),
            Stored::List(values) => Self::List(values.into()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_pointer_width = "64")]
    fn the_sizes_for_smaller_machines_are_those_of_this_one() {
        assert_eq!(Key::size_on_64_bits(), size_of::<Key>());
        assert_eq!(Value::size_on_64_bits(), size_of::<Value>());
    }

    #[test]
    fn keys_sort_like_their_values_whatever_follows() {
        let long = |length, last| format!("{}{last}", "a".repeat(length));
        let texts =
            ["", "\0", "a", "a\0", &long(23, ""), &long(24, ""), &long(24, "b"), "\u{10ffff}"];
        let most = 10_i128.pow(38) - 1;
        let decimals = [-most, -1 << 64, -1 << 32, -1, 0, 1, 1 << 32, 1 << 63, 1 << 64, most]
            .map(|digits| Decimal::new(digits, 20));
        let lists = [vec![], vec![Value::Null], vec![Value::Int(0)], vec![Value::Int(0); 2]];
        for values in [
            [i64::MIN, -257, -256, -2, -1, 0, 1, 255, 256, i64::MAX].map(Value::Int).to_vec(),
            [f64::MIN, -1.5, -1e-320, 0.0, 1e-320, f64::MAX].map(Value::Double).to_vec(),
            decimals.map(Value::Decimal).to_vec(),
            texts.map(|text| Value::String(text.into())).to_vec(),
            lists.map(|list| Value::List(list.into())).to_vec(),
        ] {
            for (descending, nulls_first) in
                [(false, false), (false, true), (true, false), (true, true)]
            {
                let mut values = values.clone();
                if descending {
                    values.reverse();
                }
                values.insert(if nulls_first { 0 } else { values.len() }, Value::Null);
                let order = [SortKey { column: 0, descending, nulls_first }];
                let range = |row| KeyWriter::default().sorted(row, &order).range();
                for pair in values.windows(2) {
                    assert!(range(pair).end <= range(&pair[1..]).start, "{pair:?}");
                }
            }
        }
    }
}
