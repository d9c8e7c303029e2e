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
    /// The end of `text` that is not read yet.
    rest: &'a [u8],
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
        let mut scanner = Self { text, rest: bytes };
        (!refused && scanner.punctuation(b'{')).then_some(scanner)
    }

    #[inline]
    pub(super) const fn is_at_end(&self) -> bool {
        self.rest.is_empty()
    }

    /// The text between two positions, each given as the number of bytes after it.
    #[inline]
    fn between(&self, from: usize, to: usize) -> Option<&'a str> {
        self.text.get(self.text.len() - from..self.text.len() - to)
    }

    #[inline]
    fn take(&mut self, byte: u8) -> bool {
        let [first, rest @ ..] = self.rest else { return false };
        if *first == byte {
            self.rest = rest;
        }
        *first == byte
    }

    #[inline]
    pub(super) fn skip_spaces(&mut self) {
        while self.take(b' ') {}
    }

    /// Takes this byte and the spaces after it.
    #[inline]
    pub(super) fn punctuation(&mut self, byte: u8) -> bool {
        let found = self.take(byte);
        if found {
            self.skip_spaces();
        }
        found
    }

    #[inline]
    pub(super) fn word(&mut self, word: &[u8]) -> bool {
        let found = self.rest.split_at_checked(word.len()).filter(|(start, _)| equal(start, word));
        let Some((_, rest)) = found else { return false };
        self.rest = rest;
        true
    }

    #[inline]
    pub(super) fn string(&mut self) -> Option<&'a str> {
        let left = self.take(b'"').then_some(self.rest.len())?;
        self.rest = self.rest.get(memchr::memchr(b'"', self.rest)? + 1..)?;
        self.between(left, self.rest.len() + 1)
    }

    #[inline(always)]
    pub(super) fn scalar(&mut self) -> Option<Scalar<'a>> {
        match self.rest.first()? {
            b'"' => self.string().map(Scalar::String),
            ..=b'9' => self.number(),
            b't' => self.word(b"true").then_some(Scalar::Bool(true)),
            b'f' => self.word(b"false").then_some(Scalar::Bool(false)),
            _ => self.word(b"null").then_some(Scalar::Null),
        }
    }

    #[inline(always)]
    fn number(&mut self) -> Option<Scalar<'a>> {
        let left = self.rest.len();
        let sign = if self.take(b'-') { -1 } else { 1 };
        let whole = if self.take(b'0') { 0 } else { self.digits()? };
        if self.take(b'.') {
            self.digits()?;
            return self.between(left, self.rest.len()).map(Scalar::Fraction);
        }
        Some(Scalar::Integer(sign * whole, self.between(left, self.rest.len())?))
    }

    /// Takes 1 to 18 digits, which cannot overflow.
    #[inline(always)]
    fn digits(&mut self) -> Option<i64> {
        let digits = self.rest.iter().take(18).take_while(|c| c.is_ascii_digit());
        let (count, number) =
            digits.fold((0, 0), |(count, sum), c| (count + 1, sum * 10 + i64::from(c - b'0')));
        self.rest = &self.rest[count..];
        (count > 0).then_some(number)
    }
}
