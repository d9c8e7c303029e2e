//! Values as JSON: the rows of a result, and the functions that build JSON text.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;

use super::read::normalised;
use crate::expr::calendar::format_places;
use crate::expr::input::Input;
use crate::expr::scalar::{
    Argument, BASE64, MAX_VALUE_BYTES, Outcome, check_size, failure, string,
};
use crate::expr::strings::append;
use crate::expr::tree::{Expr, Resolved, constant, metered};
use crate::value::{Column, Type, Value};

/// Appends a row as a JSON object, which a source with the same columns reads back.
///
/// A TIMESTAMP becomes `"2026-01-31 12:00:00.000"`, a DECIMAL a number with all its digits, and an
/// interval a number of milliseconds.
///
/// Field names can make the JSON far larger than the row. So it is left incomplete once `out` has more
/// than `bytes_max` bytes; the caller checks the length.
pub fn write_row(columns: &[Column], row: &[Value], out: &mut Vec<u8>, bytes_max: usize) {
    Writer { out, bytes_max, is_function: false }.fields(columns.iter().zip(row));
}

struct Writer<'a> {
    out: &'a mut Vec<u8>,
    bytes_max: usize,
    /// Flink's functions sort the fields of a row, and write timestamps as in ISO 8601.
    is_function: bool,
}

impl Writer<'_> {
    #[inline]
    fn list<T>(
        &mut self,
        brackets: &[u8; 2],
        items: impl IntoIterator<Item = T>,
        write: impl Fn(&mut Self, T),
    ) {
        self.out.push(brackets[0]);
        for (index, item) in items.into_iter().enumerate() {
            if self.out.len() > self.bytes_max {
                return;
            } else if index > 0 {
                self.out.push(b',');
            }
            write(self, item);
        }
        self.out.push(brackets[1]);
    }

    fn fields<'a>(&mut self, fields: impl IntoIterator<Item = (&'a Column, &'a Value)>) {
        self.list(b"{}", fields, |writer, (column, value)| {
            writer.scalar(&column.name);
            writer.out.push(b':');
            writer.value(value, &column.ty);
        });
    }

    fn value(&mut self, value: &Value, ty: &Type) {
        match (value, ty) {
            (Value::Bool(value), _) => self.scalar(value),
            (Value::Int(_) | Value::Decimal(_), Type::Timestamp | Type::TimestampOf(_))
                if self.is_function =>
            {
                let (time, nanos) = value.instant();
                self.scalar(&format_places(time, nanos, 0).replace(' ', "T"));
            }
            (
                Value::Int(_) | Value::Decimal(_),
                Type::Date | Type::Time(_) | Type::Timestamp | Type::TimestampOf(_),
            ) => self.scalar(&value.to_text(ty)),
            (Value::Double(number), Type::Float) => self.scalar(&(*number as f32)),
            (Value::String(_), Type::Bytes) => self.scalar(&BASE64.encode(value.bytes())),
            (Value::List(fields), Type::Row(columns)) if self.is_function => {
                let mut fields: Vec<_> = columns.iter().zip(&**fields).collect();
                fields.sort_by_key(|(column, _)| &column.name);
                self.fields(fields);
            }
            (Value::Int(number), _) => self.scalar(number),
            (Value::Double(number), _) => self.scalar(number),
            (Value::Decimal(_), _) => self.out.extend_from_slice(value.to_text(ty).as_bytes()),
            (Value::String(text), _) => self.scalar(&&**text),
            (Value::List(fields), Type::Row(columns)) => self.fields(columns.iter().zip(&**fields)),
            (Value::List(elements), Type::Array(ty)) => {
                self.list(b"[]", &**elements, |writer, element| writer.value(element, ty));
            }
            (Value::List(entries), Type::Map(types, _)) => {
                self.list(b"{}", &**entries, |writer, entry| {
                    writer.key(&entry.items()[0], &types.0);
                    writer.value(&entry.items()[1], &types.1);
                });
            }
            (Value::Null | Value::List(_), _) => self.out.extend_from_slice(b"null"),
        }
    }

    /// A key that is no string in JSON becomes a string with its JSON text.
    fn key(&mut self, key: &Value, ty: &Type) {
        let start = self.out.len();
        self.value(key, ty);
        if self.out[start] != b'"' {
            let text = self.out.split_off(start);
            self.scalar(&String::from_utf8_lossy(&text));
        }
        self.out.push(b':');
    }

    fn scalar(&mut self, scalar: &impl serde::Serialize) {
        serde_json::to_writer(&mut *self.out, scalar).expect("a scalar can be written to memory");
    }
}

/// The text that `write` appends.
fn text(write: impl FnOnce(&mut Writer<'_>)) -> Outcome {
    let mut out = Vec::new();
    write(&mut Writer { out: &mut out, bytes_max: MAX_VALUE_BYTES, is_function: true });
    check_size(out.len())?;
    string(String::from_utf8_lossy(&out))
}

/// The JSON aggregates add whether the strings in their array or map are JSON text.
pub(in crate::expr) fn json_string(a: &mut [Expr]) -> Resolved {
    let ty = a[0].ty.clone();
    let has_json = a.get(1).and_then(constant) == Some(&Value::Bool(true));
    metered(Type::String, move |a, row| {
        // An aggregate's list can be far larger than any result, so it is checked while it is copied.
        let mut bytes = 0;
        let mut nested = |json, row| {
            let text = nested(json, row)?;
            bytes += text.len() + 1;
            check_size(bytes).map(|()| text)
        };
        match &ty {
            Type::Array(_) if has_json => {
                let items = a[0].items().iter().map(|item| nested(item, row));
                array(items.collect::<Outcome<_>>()?)
            }
            Type::Map(..) if has_json => {
                let entries = a[0].items().iter().map(Argument::items);
                let members =
                    entries.map(|entry| Ok((entry[0].str().into(), nested(&entry[1], row)?)));
                object(members.collect::<Outcome<_>>()?)
            }
            _ => text(|writer| writer.value(a[0], &ty)),
        }
    })
}

fn nested(json: &Value, row: &Input<'_>) -> Outcome<String> {
    if json.null() { Ok("null".into()) } else { normalised(json.str(), row) }
}

fn array(items: Vec<String>) -> Outcome {
    string(format!("[{}]", items.join(",")))
}

fn object(members: BTreeMap<Arc<str>, String>) -> Outcome {
    text(|writer| {
        writer.list(b"{}", members, |writer, (name, json)| {
            writer.scalar(&name);
            writer.out.push(b':');
            writer.out.extend(json.as_bytes());
        });
    })
}

/// The arguments are whether NULL is kept, and for each member its name, its value, and whether that
/// is JSON text. Of members with the same name, the last counts.
pub(in crate::expr) fn json_object(a: &[Expr], row: &Input<'_>) -> Outcome {
    let mut members = BTreeMap::new();
    let mut bytes = 0;
    for [name, value, is_json] in a[1..].as_chunks().0 {
        let Value::String(name) = name.eval(row)? else {
            return Err(failure("JSON_OBJECT expects a name that is a STRING and not NULL"));
        };
        if let Some(json) = item(value, is_json, &a[0], row)? {
            bytes += name.len() + json.len();
            check_size(bytes)?;
            members.insert(name, json);
        }
    }
    object(members)
}

/// Like `json_object`, but without names.
pub(in crate::expr) fn json_array(a: &[Expr], row: &Input<'_>) -> Outcome {
    let mut items = Vec::new();
    let mut bytes = 0;
    for [value, is_json] in a[1..].as_chunks().0 {
        if let Some(json) = item(value, is_json, &a[0], row)? {
            bytes += json.len();
            check_size(bytes)?;
            items.push(json);
        }
    }
    array(items)
}

/// None if the value is left out.
fn item(of: &Expr, is_json: &Expr, keeps_null: &Expr, row: &Input<'_>) -> Outcome<Option<String>> {
    let is_true = |flag| constant(flag) == Some(&Value::Bool(true));
    Ok(match &*of.peek(row)? {
        Value::Null if !is_true(keeps_null) => None,
        json if is_true(is_json) => Some(nested(json, row)?),
        value => {
            let json = text(|writer| writer.value(value, &of.ty))?;
            row.touch(&json);
            Some(json.str().into())
        }
    })
}

/// As in Flink, the result is ASCII, and `/` is escaped.
pub(in crate::expr) fn quote(a: &[&Value]) -> Outcome {
    let mut out = String::new();
    for unit in serde_json::Value::from(a[0].str()).to_string().encode_utf16() {
        match u8::try_from(unit) {
            Ok(b'/') => out += "\\/",
            Ok(ascii @ ..0x80) => out.push(ascii.into()),
            _ => append(&mut out, &format!("\\u{unit:04x}"))?,
        }
    }
    string(out)
}
