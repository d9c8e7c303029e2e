//! The id of a transaction over databases, and its only text form.

use core::{fmt, str::FromStr};

use uuid::Uuid;

use crate::{ClusterId, SessionId};

/// A transaction's id. Its text is `CLUSTER-SESSION-NUMBER` in lower-case hexadecimal: 32 digits,
/// then two numbers without leading zeros. That is at most 62 bytes, so it fits into an XA `gtrid`.
/// Ids are ordered by their fields, not by their text.
///
/// ```
/// use quorate_types::TransactionId;
///
/// let id: TransactionId = "6f1d7b1e000040008000000000000001-2a-7".parse()?;
/// assert_eq!((id.session.value(), id.number), (42, 7));
/// # Ok::<(), quorate_types::InvalidTransactionId>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransactionId {
    /// The cluster that decides the transaction.
    pub cluster: ClusterId,
    /// The session that the transaction belongs to; never zero.
    pub session: SessionId,
    /// A number that the session uses once; at most [`TransactionId::NUMBER_MAX`].
    pub number: u64,
}

impl TransactionId {
    /// The largest number.
    pub const NUMBER_MAX: u64 = (1 << 48) - 1;
}

impl fmt::Display for TransactionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:x}-{:x}", self.cluster.uuid().simple(), self.session.value(), self.number)
    }
}

impl fmt::Debug for TransactionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Accepts only what `Display` writes, so that equal ids have equal texts.
impl FromStr for TransactionId {
    type Err = InvalidTransactionId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse(text).ok_or_else(|| InvalidTransactionId(text.chars().take(80).collect()))
    }
}

fn parse(text: &str) -> Option<TransactionId> {
    if !text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f' | b'-')) {
        return None;
    }
    let number = |digits: &str| {
        let has_leading_zero = digits != "0" && digits.starts_with('0');
        if has_leading_zero { None } else { u64::from_str_radix(digits, 16).ok() }
    };
    let (cluster, rest) = text.split_once('-').filter(|(cluster, _)| cluster.len() == 32)?;
    let (session, own) = rest.split_once('-')?;
    Some(TransactionId {
        cluster: ClusterId::new(Uuid::try_parse(cluster).ok()?),
        session: SessionId::new(number(session).filter(|session| *session != 0)?),
        number: number(own).filter(|own| *own <= TransactionId::NUMBER_MAX)?,
    })
}

/// A text that is not the id of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidTransactionId(String);

impl fmt::Display for InvalidTransactionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} is not a transaction's id: expected CLUSTER-SESSION-NUMBER in lower-case \
             hexadecimal, as `quorate transactions list` shows it",
            self.0
        )
    }
}

impl core::error::Error for InvalidTransactionId {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_has_exactly_one_text() {
        let cluster = "0f1d7b1e00004000800000000000000a";
        for rest in ["1-0", "2a-7", "ffffffffffffffff-ffffffffffff"] {
            let text = format!("{cluster}-{rest}");
            assert_eq!(text.parse::<TransactionId>().unwrap().to_string(), text);
        }
        for rest in ["0-1", "01-1", "1-00", "A-1", "+1-1", "1", "1-", "1--1", "1-1000000000000"] {
            assert!(format!("{cluster}-{rest}").parse::<TransactionId>().is_err(), "{rest}");
        }
        assert!(format!("{}-1-1", &cluster[1..]).parse::<TransactionId>().is_err());
    }
}
