//! The primitive types of Kafka's protocol: a reader of requests and a writer of responses.
//!
//! From its first *flexible* version on, a message has lengths as varints, and each of its structures
//! ends with tagged fields. No length that a client sends decides an allocation: strings and bytes
//! are parts of the request, and arrays grow with the elements that were read.

use bytes::{BufMut, Bytes};

use crate::errors::{Code, Failure, Refused};

/// The most elements of all arrays of a request together.
pub(crate) const ELEMENTS_MAX: usize = 32_768;

/// The length of the longest string, in bytes.
const STRING_BYTES_MAX: usize = i16::MAX as usize;

/// Why the protocol has no response to a request, so that the connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed {
    pub(crate) reason: &'static str,
    /// Whether the request as a whole exceeds a limit, which is logged as a refusal.
    pub(crate) is_beyond_limit: bool,
}

impl Malformed {
    pub(crate) const fn new(reason: &'static str) -> Self {
        Self { reason, is_beyond_limit: false }
    }

    pub(crate) const fn beyond_limit(reason: &'static str) -> Self {
        Self { reason, is_beyond_limit: true }
    }
}

/// A decoded part of a request.
pub(crate) type Decoded<T> = Result<T, Malformed>;

/// Reads the fields of a request in their order.
#[derive(Clone, Debug)]
pub(crate) struct Reader<'a> {
    whole: &'a Bytes,
    rest: &'a [u8],
    pub(crate) is_flexible: bool,
    elements_left: usize,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(whole: &'a Bytes, is_flexible: bool) -> Self {
        Self { whole, rest: whole, is_flexible, elements_left: ELEMENTS_MAX }
    }

    /// The bytes that were not read yet.
    pub(crate) const fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// A part of the request, which keeps all of it in memory.
    pub(crate) fn share(&self, part: &[u8]) -> Bytes {
        self.whole.slice_ref(part)
    }

    /// The next `count` bytes.
    pub(crate) fn take(&mut self, count: usize) -> Decoded<&'a [u8]> {
        self.rest.split_off(..count).ok_or(Malformed::new("a field is incomplete"))
    }

    pub(crate) fn fixed<const N: usize>(&mut self) -> Decoded<[u8; N]> {
        Ok(self.take(N)?.try_into().expect("it has this length"))
    }

    pub(crate) fn bool(&mut self) -> Decoded<bool> {
        Ok(self.i8()? != 0)
    }

    pub(crate) fn i8(&mut self) -> Decoded<i8> {
        self.fixed().map(i8::from_be_bytes)
    }

    pub(crate) fn i16(&mut self) -> Decoded<i16> {
        self.fixed().map(i16::from_be_bytes)
    }

    pub(crate) fn i32(&mut self) -> Decoded<i32> {
        self.fixed().map(i32::from_be_bytes)
    }

    pub(crate) fn i64(&mut self) -> Decoded<i64> {
        self.fixed().map(i64::from_be_bytes)
    }

    pub(crate) fn uuid(&mut self) -> Decoded<[u8; 16]> {
        self.fixed()
    }

    fn unsigned_varint(&mut self) -> Decoded<u64> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let [byte] = self.fixed()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(Malformed::new("a varint is too long"))
    }

    /// A signed varint, as records have them.
    pub(crate) fn varint(&mut self) -> Decoded<i64> {
        let zigzag = self.unsigned_varint()?;
        Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
    }

    /// The length of a string if `is_short`, otherwise of bytes or of an array; `None` is null.
    fn length(&mut self, is_short: bool) -> Decoded<Option<usize>> {
        let length = match (self.is_flexible, is_short) {
            (true, _) => self.unsigned_varint()?.min(u32::MAX.into()).cast_signed() - 1,
            (false, true) => self.i16()?.into(),
            (false, false) => self.i32()?.into(),
        };
        Ok(usize::try_from(length).ok())
    }

    pub(crate) fn nullable_string(&mut self) -> Decoded<Option<&'a str>> {
        let Some(length) = self.length(true)? else { return Ok(None) };
        if length > STRING_BYTES_MAX {
            return Err(Malformed::new("a string is too long"));
        }
        str::from_utf8(self.take(length)?)
            .map(Some)
            .map_err(|_| Malformed::new("a string is not UTF-8"))
    }

    pub(crate) fn string(&mut self) -> Decoded<&'a str> {
        self.nullable_string()?.ok_or(Malformed::new("a string is null"))
    }

    /// Bytes; null counts as empty.
    pub(crate) fn bytes(&mut self) -> Decoded<&'a [u8]> {
        let length = self.length(false)?.unwrap_or(0);
        self.take(length)
    }

    /// An array. In a flexible version, `element` also reads the [tags](Reader::tags) of a structure.
    pub(crate) fn nullable_array<T>(
        &mut self,
        mut element: impl FnMut(&mut Self) -> Decoded<T>,
    ) -> Decoded<Option<Vec<T>>> {
        let Some(count) = self.length(false)? else { return Ok(None) };
        self.count(count)?;
        let mut elements = Vec::new();
        for _ in 0..count {
            elements.push(element(self)?);
        }
        Ok(Some(elements))
    }

    /// Like [`Reader::nullable_array`]; null counts as empty.
    pub(crate) fn array<T>(
        &mut self,
        element: impl FnMut(&mut Self) -> Decoded<T>,
    ) -> Decoded<Vec<T>> {
        Ok(self.nullable_array(element)?.unwrap_or_default())
    }

    /// Skips the tagged fields at the end of a structure. It reads nothing in other versions.
    pub(crate) fn tags(&mut self) -> Decoded<()> {
        let count = if self.is_flexible { self.unsigned_varint()? } else { 0 };
        self.count(count.try_into().unwrap_or(usize::MAX))?;
        for _ in 0..count {
            self.unsigned_varint()?;
            let length = self.unsigned_varint()?;
            self.take(length.try_into().unwrap_or(usize::MAX))?;
        }
        Ok(())
    }

    fn count(&mut self, elements: usize) -> Decoded<()> {
        let left = self.elements_left.checked_sub(elements);
        self.elements_left =
            left.ok_or(Malformed::beyond_limit("the request has more than 32768 elements"))?;
        Ok(())
    }
}

/// Writes the fields of a response in their order.
#[derive(Debug, Default)]
pub(crate) struct Writer {
    /// The encoded bytes so far.
    pub(crate) buffer: Vec<u8>,
    pub(crate) is_flexible: bool,
    /// The first code that was an error, for metrics.
    pub(crate) error: Code,
    /// The first error that the node logs.
    pub(crate) refused: Option<Refused>,
    /// Whether the client reports `THROTTLING_QUOTA_EXCEEDED` by its name. Others would retry until they
    /// time out, so they get `POLICY_VIOLATION`.
    pub(crate) reports_quota: bool,
}

impl Writer {
    pub(crate) fn bool(&mut self, value: bool) {
        self.buffer.put_u8(value.into());
    }

    pub(crate) fn i8(&mut self, value: i8) {
        self.buffer.put_i8(value);
    }

    pub(crate) fn i16(&mut self, value: i16) {
        self.buffer.put_i16(value);
    }

    pub(crate) fn i32(&mut self, value: i32) {
        self.buffer.put_i32(value);
    }

    pub(crate) fn i64(&mut self, value: i64) {
        self.buffer.put_i64(value);
    }

    pub(crate) fn uuid(&mut self, id: [u8; 16]) {
        self.buffer.extend_from_slice(&id);
    }

    pub(crate) fn code(&mut self, code: Code) {
        if self.error == Code::NONE {
            self.error = code;
        }
        if let Some(cause) = code.cause() {
            self.refuse("", code, cause);
        }
        self.i16(self.sent(code).0);
    }

    /// The code that this client gets for an error.
    fn sent(&self, code: Code) -> Code {
        let is_replaced = code == Code::THROTTLING_QUOTA_EXCEEDED && !self.reports_quota;
        if is_replaced { Code::POLICY_VIOLATION } else { code }
    }

    /// Keeps an error for the node's log, unless the response has an earlier one. It writes nothing.
    pub(crate) fn refuse(&mut self, topic: &str, code: Code, cause: &str) {
        if self.refused.is_none() {
            let failure = Failure::new(self.sent(code), cause);
            self.refused = Some(Refused { topic: topic.to_owned(), failure });
        }
    }

    /// Keeps a topic's failure for the node's log, if its code is logged. Call this
    /// before the code is written.
    pub(crate) fn note<T>(&mut self, topic: &str, result: &Result<T, Failure>) {
        if let Some(failure) = result.as_ref().err().filter(|failure| failure.code.is_logged()) {
            self.refuse(topic, failure.code, &failure.message);
        }
    }

    /// The code of a result. Only the node's log gets its message.
    pub(crate) fn code_of<T>(&mut self, result: &Result<T, Failure>) {
        self.note("", result);
        self.code(result.as_ref().err().map_or(Code::NONE, |failure| failure.code));
    }

    /// An error code, and its message or null.
    pub(crate) fn outcome<T>(&mut self, result: &Result<T, Failure>) {
        self.code_of(result);
        self.nullable_string(result.as_ref().err().map(|failure| &*failure.message));
    }

    /// The field `throttle_time_ms`, without a pause. Only Produce asks for one.
    pub(crate) fn throttle(&mut self) {
        self.i32(0);
    }

    fn unsigned_varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.buffer.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.buffer.push(value as u8);
    }

    /// A signed varint, as records have them.
    pub(crate) fn varint(&mut self, value: i64) {
        self.unsigned_varint(((value << 1) ^ (value >> 63)).cast_unsigned());
    }

    fn length(&mut self, length: Option<usize>, is_short: bool) {
        let length = length.map_or(-1, |length| length as i32);
        match (self.is_flexible, is_short) {
            (true, _) => self.unsigned_varint((length + 1) as u64),
            (false, true) => self.i16(length as i16),
            (false, false) => self.i32(length),
        }
    }

    /// A string or null. Only a message for people can exceed the limit of a string, and is cut.
    pub(crate) fn nullable_string(&mut self, text: Option<&str>) {
        let text = text.map(|text| &text[..text.floor_char_boundary(STRING_BYTES_MAX)]);
        self.length(text.map(str::len), true);
        self.buffer.extend_from_slice(text.unwrap_or_default().as_bytes());
    }

    pub(crate) fn string(&mut self, text: &str) {
        self.nullable_string(Some(text));
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.length(Some(bytes.len()), false);
        self.buffer.extend_from_slice(bytes);
    }

    /// The start of an array, whose elements the caller writes.
    pub(crate) fn count(&mut self, count: usize) {
        self.length(Some(count), false);
    }

    /// An array. In a flexible version, `element` also writes the [tags](Writer::tags) of a structure.
    pub(crate) fn array<T>(
        &mut self,
        elements: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
        mut element: impl FnMut(&mut Self, T),
    ) {
        let elements = elements.into_iter();
        self.count(elements.len());
        elements.for_each(|each| element(self, each));
    }

    /// Ends a structure without tagged fields. It writes nothing in other versions.
    pub(crate) fn tags(&mut self) {
        if self.is_flexible {
            self.buffer.push(0);
        }
    }

    /// Writes a placeholder for the number of bytes up to [`Writer::end_sized`], and returns its
    /// offset.
    pub(crate) fn begin_sized(&mut self) -> usize {
        self.i32(0);
        self.buffer.len()
    }

    /// Like [`Writer::end_sized`] for a field of bytes, whose length is a varint in a flexible version.
    pub(crate) fn end_bytes(&mut self, start: usize) {
        let mut length = Self { is_flexible: self.is_flexible, ..Self::default() };
        length.count(self.buffer.len() - start);
        self.buffer.splice(start - 4..start, length.buffer);
    }

    pub(crate) fn end_sized(&mut self, start: usize) {
        let size = (self.buffer.len() - start) as i32;
        self.buffer[start - 4..start].copy_from_slice(&size.to_be_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_have_both_of_their_forms() {
        let plain = &b"\0\0\0\x02\0\x01a\xff\xff\0\0\0\x01b"[..];
        for (is_flexible, expected) in [(false, plain), (true, b"\x03\x02a\0\0\0\x02b")] {
            let mut writer = Writer { is_flexible, ..Writer::default() };
            writer.array([Some("a"), None], |writer, text| {
                writer.nullable_string(text);
                writer.tags();
            });
            writer.bytes(b"b");
            assert_eq!(writer.buffer, expected);
            let whole = Bytes::from(writer.buffer);
            let mut reader = Reader::new(&whole, is_flexible);
            let texts = reader.array(|reader| Ok((reader.nullable_string()?, reader.tags()?).0));
            assert_eq!((texts, reader.bytes()), (Ok(vec![Some("a"), None]), Ok(&b"b"[..])));
        }
    }

    #[test]
    fn varints_keep_their_sign() {
        for (value, length) in [(0, 1), (-1, 1), (63, 1), (64, 2), (i64::MIN, 10), (i64::MAX, 10)] {
            let mut writer = Writer::default();
            writer.varint(value);
            let whole = Bytes::from(writer.buffer);
            assert_eq!((Reader::new(&whole, false).varint(), whole.len()), (Ok(value), length));
        }
    }

    #[test]
    fn the_arrays_of_a_request_share_one_limit() {
        let whole = Bytes::from([20_000_i32.to_be_bytes(); 2].concat());
        let mut reader = Reader::new(&whole, false);
        assert!(reader.array(|_| Ok(())).is_ok() && reader.array(|_| Ok(())).is_err());
    }
}
