//! Reads a `.properties` file: the format of `java.util.Properties`, with Spring's parts and lists.
//!
//! As in Spring, each byte is a character of ISO 8859-1, and `key[]=a,b` is a list.

use std::mem;

use serde_json::Value;

use super::part::{Budget, Properties, Property};

const BLANKS: [char; 3] = [' ', '\t', '\x0c'];

/// A UTF-16 unit of an entry, after its escapes and continuation lines were resolved.
#[derive(Clone, Copy)]
struct Unit {
    code: u16,
    is_escaped: bool,
    line: u32,
    column: u32,
}

impl Unit {
    fn is(self, symbols: &[char]) -> bool {
        !self.is_escaped && symbols.iter().any(|symbol| *symbol as u16 == self.code)
    }
}

pub(super) fn parse(text: &str, budget: &mut Budget) -> Result<Vec<Properties>, String> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut lines = (1_u32..).zip(text.split('\n'));
    let mut parts = Vec::new();
    let mut part = Properties::default();
    // The first character of the previous line, if that is a comment.
    let mut comment = None;
    while let Some((number, line)) = lines.next() {
        let sign = line.trim_start_matches(BLANKS).chars().next();
        if !matches!(sign, Some('#' | '!')) {
            comment = None;
            let (units, end) = entry(number, line, &mut lines)?;
            add(&units, end, &mut part, budget)?;
        } else if comment != sign && matches!(line.trim_end_matches(BLANKS), "#---" | "!---") {
            if !part.is_empty() {
                parts.push(mem::take(&mut part));
            }
        } else {
            comment = sign;
            // A separator that a comment follows is a comment too.
            if part.is_empty() {
                part = parts.pop().unwrap_or_default();
            }
        }
    }
    if !part.is_empty() {
        parts.push(part);
    }
    Ok(parts)
}

/// The units of the entry that begins in a line, and the number of the line after it.
fn entry<'a>(
    mut line: u32,
    mut text: &'a str,
    lines: &mut impl Iterator<Item = (u32, &'a str)>,
) -> Result<(Vec<Unit>, u32), String> {
    let mut units = Vec::new();
    loop {
        let mut rest = text.trim_start_matches(BLANKS).as_bytes();
        let mut column = (text.len() - rest.len()) as u32;
        // Spring counts an escape as one column.
        while !matches!(rest, [] | [b'\\']) {
            column += 1;
            let (code, length) = match rest {
                [b'\\', b'u', digits @ ..] => {
                    let why =
                        || format!("\\u needs four hex digits at line {line}; write \\ as \\\\");
                    (hex(digits).ok_or_else(why)?, 6)
                }
                [b'\\', b't', ..] => (u16::from(b'\t'), 2),
                [b'\\', b'n', ..] => (u16::from(b'\n'), 2),
                [b'\\', b'f', ..] => (u16::from(b'\x0c'), 2),
                [b'\\', b'r', ..] => (u16::from(b'\r'), 2),
                [b'\\', byte, ..] => (u16::from(*byte), 2),
                _ => (u16::from(rest[0]), 1),
            };
            units.push(Unit { code, is_escaped: length > 1, line, column });
            rest = &rest[length..];
        }
        let next = if rest.is_empty() { None } else { lines.next() };
        let Some(next) = next else { return Ok((units, line + 1)) };
        (line, text) = next;
    }
}

fn hex(digits: &[u8]) -> Option<u16> {
    let add = |code: u16, digit: &u8| Some((code << 4) | char::from(*digit).to_digit(16)? as u16);
    digits.get(..4)?.iter().try_fold(0, add)
}

/// Adds the properties of an entry. Spring reports an empty value at the start of the line `end`.
fn add(units: &[Unit], end: u32, part: &mut Properties, budget: &mut Budget) -> Result<(), String> {
    let ends_key = |unit: &Unit| unit.is(&['=', ':']) || unit.is(&BLANKS);
    let (key, rest) = units.split_at(units.iter().position(ends_key).unwrap_or(units.len()));
    let mut rest = match without_blanks(rest) {
        [first, rest @ ..] if first.is(&['=', ':']) => rest,
        rest => rest,
    };
    let key = text(key);
    let key = key.trim_matches(|c: char| c <= ' ');
    if key.is_empty() {
        return Ok(());
    }
    let list = key.strip_suffix("[]");
    let mut index = 0;
    loop {
        rest = without_blanks(rest);
        let comma = list.and_then(|_| rest.iter().position(|unit| unit.is(&[','])));
        let value = &rest[..comma.unwrap_or(rest.len())];
        let (line, column) = rest.first().map_or((end, 0), |unit| (unit.line, unit.column));
        let property = Property {
            name: list.map_or_else(|| key.to_owned(), |list| format!("{list}[{index}]")),
            json: Value::from(text(value)).to_string(),
            origin: (line as usize, column as usize),
        };
        part.set(property, budget)?;
        rest = rest.get(value.len() + 1..).unwrap_or_default();
        if rest.is_empty() {
            return Ok(());
        }
        index += 1;
    }
}

fn without_blanks(units: &[Unit]) -> &[Unit] {
    &units[units.iter().take_while(|unit| unit.is(&BLANKS)).count()..]
}

fn text(units: &[Unit]) -> String {
    String::from_utf16_lossy(&Vec::from_iter(units.iter().map(|unit| unit.code)))
}
