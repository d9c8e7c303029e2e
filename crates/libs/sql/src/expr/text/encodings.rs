//! Hashes, hexadecimal, Base64 and character sets.
//!
//! Flink replaces what a character set lacks by `?` or U+FFFD. That would make different values
//! equal, so here it is an error.

use base64::Engine;
use sha2::{Digest, Sha224, Sha256, Sha384, Sha512};

use crate::expr::scalar::{
    Argument, BASE64, Outcome, bytes, excerpt, failure, hex, string, unhex, utf8,
};
use crate::expr::tree::{Expr, Resolved, metered};
use crate::value::{Type, Value};

/// The work on one byte, beyond reading it.
const BYTE_TICKS: usize = 3;

/// A STRING from the bytes of the first argument, which are UTF-8 if it is a STRING.
fn of_bytes(a: &[Expr], code: fn(&[u8], &[&Value]) -> Outcome) -> Resolved {
    let is_binary = a[0].ty == Type::Bytes;
    metered(Type::String, move |a, row| {
        row.spend(64 + BYTE_TICKS * a[0].str().len())?;
        if is_binary { code(&a[0].bytes(), a) } else { code(a[0].str().as_bytes(), a) }
    })
}

fn digest<D: Digest>(data: &[u8]) -> Outcome {
    string(hex(&D::digest(data)))
}

pub(in crate::expr) fn hash<D: Digest>(a: &mut [Expr]) -> Resolved {
    of_bytes(a, |data, _| digest::<D>(data))
}

pub(in crate::expr) fn sha2(a: &mut [Expr]) -> Resolved {
    of_bytes(a, |data, a| match a[1].int() {
        224 => digest::<Sha224>(data),
        256 => digest::<Sha256>(data),
        384 => digest::<Sha384>(data),
        512 => digest::<Sha512>(data),
        bits => Err(failure(format!("SHA2 expects 224, 256, 384 or 512 bits, found {bits}"))),
    })
}

pub(in crate::expr) fn to_hex(a: &mut [Expr]) -> Resolved {
    of_bytes(a, |data, _| string(hex(data).to_uppercase()))
}

/// As in Flink, a first digit without a partner becomes the byte 0.
pub(in crate::expr) fn from_hex(a: &[&Value]) -> Outcome {
    let text = a[0].str();
    let data = match text.strip_prefix(|c: char| c.is_ascii_hexdigit()) {
        Some(rest) if text.len() % 2 == 1 => unhex(&format!("00{rest}")),
        _ => unhex(text),
    };
    data.map_or(Ok(Value::Null), bytes)
}

pub(in crate::expr) fn to_base64(a: &mut [Expr]) -> Resolved {
    of_bytes(a, |data, _| string(BASE64.encode(data)))
}

pub(in crate::expr) fn from_base64(a: &[&Value]) -> Outcome {
    let invalid = |_| failure(format!("{} is not valid Base64", excerpt(a[0].str())));
    utf8(&BASE64.decode(a[0].str()).map_err(invalid)?)
}

enum Charset {
    Utf8,
    /// One byte for each character up to this one.
    Narrow(char),
    Utf16 {
        is_big_endian: bool,
        has_mark: bool,
    },
}

fn charset(name: &Value) -> Outcome<Charset> {
    Ok(match name.str().to_uppercase().as_str() {
        "UTF-8" | "UTF8" => Charset::Utf8,
        "US-ASCII" | "ASCII" => Charset::Narrow('\x7f'),
        "ISO-8859-1" | "LATIN1" => Charset::Narrow('\u{ff}'),
        "UTF-16" => Charset::Utf16 { is_big_endian: true, has_mark: true },
        "UTF-16BE" => Charset::Utf16 { is_big_endian: true, has_mark: false },
        "UTF-16LE" => Charset::Utf16 { is_big_endian: false, has_mark: false },
        _ => {
            return Err(failure(format!(
                "expected UTF-8, US-ASCII, ISO-8859-1, UTF-16, UTF-16BE or UTF-16LE, found {}",
                excerpt(name.str())
            )));
        }
    })
}

/// BYTES are stored as the characters with the same numbers, so both directions only check them.
fn narrow(a: &[&Value], last: char) -> Outcome {
    match a[0].str().chars().find(|c| *c > last) {
        Some(c) => Err(failure(format!("{} has no character {:#x}", a[1].str(), u32::from(c)))),
        None => Ok(a[0].clone()),
    }
}

pub(in crate::expr) fn encode(a: &[&Value]) -> Outcome {
    let text = a[0].str();
    match charset(a[1])? {
        Charset::Utf8 => bytes(text),
        Charset::Narrow(last) => narrow(a, last),
        Charset::Utf16 { is_big_endian, has_mark } => {
            let mark = (has_mark && !text.is_empty()).then_some(0xfeff);
            let order = if is_big_endian { u16::to_be_bytes } else { u16::to_le_bytes };
            bytes(mark.into_iter().chain(text.encode_utf16()).flat_map(order).collect::<Vec<_>>())
        }
    }
}

pub(in crate::expr) fn decode(a: &[&Value]) -> Outcome {
    let data = a[0].bytes();
    match charset(a[1])? {
        Charset::Utf8 => utf8(&data),
        Charset::Narrow(last) => narrow(a, last),
        Charset::Utf16 { is_big_endian, has_mark } => {
            let (is_big_endian, data) = match &data[..] {
                [0xfe, 0xff, rest @ ..] if has_mark => (true, rest),
                [0xff, 0xfe, rest @ ..] if has_mark => (false, rest),
                all => (is_big_endian, all),
            };
            let order = if is_big_endian { u16::from_be_bytes } else { u16::from_le_bytes };
            let (pairs, rest) = data.as_chunks();
            let text = char::decode_utf16(pairs.iter().copied().map(order));
            match text.collect::<Result<String, _>>() {
                Ok(text) if rest.is_empty() => string(text),
                _ => Err(failure("the bytes are not UTF-16")),
            }
        }
    }
}
