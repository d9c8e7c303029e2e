//! A scanner for the JSON that most events have: one line, no escapes, no arrays.
//!
//! It is a shortcut, and never refuses an event: at anything else it returns None, and serde_json
//! reads the event from its start. `fuzz_event_data` checks that the two agree.

/// A value of a plain object.
pub(super) enum Scalar<'a> {
    Null,
    Bool(bool),
    Integer(i64, &'a str),
    Fraction(&'a str),
    String(&'a str),
}

/// Compares texts of one length. For short ones, two overlapping words are faster than a call of memcmp.
#[inline]
fn equal(a: &[u8], b: &[u8]) -> bool {
    fn ends<const N: usize>(a: &[u8], b: &[u8]) -> bool {
        a.first_chunk::<N>() == b.first_chunk() && a.last_chunk::<N>() == b.last_chunk()
    }
    match b.len() {
        4..8 => ends::<4>(a, b),
        8..=16 => ends::<8>(a, b),
        _ => a == b,
    }
}

pub(super) struct Scanner<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Scanner<'a> {
    /// Starts at the first key of an object.
    #[inline]
    pub(super) fn open(text: &'a str) -> Option<Self> {
        // Without an early exit, the compiler uses vector instructions.
        let special =
            |bytes: &[u8]| bytes.iter().fold(false, |any, &c| any | (c < b' ') | (c == b'\\'));
        let bytes = text.as_bytes();
        let refused = match bytes.last_chunk::<32>() {
            Some(last) => special(last) | special(bytes.as_chunks::<32>().0.as_flattened()),
            None => special(bytes),
        };
        let mut scanner = Self { text, at: 0 };
        (!refused && scanner.punctuation(b'{')).then_some(scanner)
    }

    #[inline]
    pub(super) fn rest(&self) -> &'a [u8] {
        &self.text.as_bytes()[self.at..]
    }

    #[inline]
    fn take(&mut self, byte: u8) -> bool {
        let found = self.text.as_bytes().get(self.at) == Some(&byte);
        if found {
            self.at += 1;
        }
        found
    }

    /// Takes this byte and the spaces after it.
    #[inline]
    pub(super) fn punctuation(&mut self, byte: u8) -> bool {
        let found = self.take(byte);
        while self.take(b' ') {}
        found
    }

    #[inline]
    pub(super) fn word(&mut self, word: &[u8]) -> bool {
        let found = self.rest().get(..word.len()).is_some_and(|start| equal(start, word));
        if found {
            self.at += word.len();
        }
        found
    }

    #[inline]
    pub(super) fn string(&mut self) -> Option<&'a str> {
        let start = self.take(b'"').then_some(self.at)?;
        self.at += memchr::memchr(b'"', self.rest())? + 1;
        self.text.get(start..self.at - 1)
    }

    #[inline(always)]
    pub(super) fn scalar(&mut self) -> Option<Scalar<'a>> {
        match self.rest().first()? {
            b'"' => self.string().map(Scalar::String),
            ..=b'9' => self.number(),
            b't' => self.word(b"true").then_some(Scalar::Bool(true)),
            b'f' => self.word(b"false").then_some(Scalar::Bool(false)),
            _ => self.word(b"null").then_some(Scalar::Null),
        }
    }

    #[inline(always)]
    fn number(&mut self) -> Option<Scalar<'a>> {
        let start = self.at;
        let sign = if self.take(b'-') { -1 } else { 1 };
        let whole = if self.take(b'0') { 0 } else { self.digits()? };
        if self.take(b'.') {
            self.digits()?;
            return self.text.get(start..self.at).map(Scalar::Fraction);
        }
        Some(Scalar::Integer(sign * whole, self.text.get(start..self.at)?))
    }

    /// Takes 1 to 18 digits, which cannot overflow.
    #[inline(always)]
    fn digits(&mut self) -> Option<i64> {
        let digits = self.rest().iter().take(18).take_while(|c| c.is_ascii_digit());
        let (count, number) =
            digits.fold((0, 0), |(count, sum), c| (count + 1, sum * 10 + i64::from(c - b'0')));
        self.at += count;
        (count > 0).then_some(number)
    }
}
