//! Values as JSON: the rows of a result, and the functions that build JSON text.

use crate::expr::scalar::{Argument, MAX_VALUE_BYTES, Outcome, check_size, string};
use crate::expr::tree::{Expr, Resolved, prepared};
use crate::value::{Column, Type, Value};

/// Appends a row as a JSON object, which a source with the same columns reads back.
///
/// A TIMESTAMP becomes `"2026-01-31 12:00:00.000"`, a DECIMAL a number with all its digits, and an
/// interval a number of milliseconds.
///
/// Field names can make the JSON far larger than the row. So it is left incomplete once `out` has more
/// than `bytes_max` bytes; the caller checks the length.
pub fn write_row(columns: &[Column], row: &[Value], out: &mut Vec<u8>, bytes_max: usize) {
    Writer { out, bytes_max }.fields(columns.iter().zip(row));
}

struct Writer<'a> {
    out: &'a mut Vec<u8>,
    bytes_max: usize,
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
            (Value::Int(_), Type::Date | Type::Timestamp) => self.scalar(&value.to_text(ty)),
            (Value::Int(number), _) => self.scalar(number),
            (Value::Double(number), _) => self.scalar(number),
            (Value::Decimal(_), _) => self.out.extend_from_slice(value.to_text(ty).as_bytes()),
            (Value::String(text), _) => self.scalar(&&**text),
            (Value::List(fields), Type::Row(columns)) => self.fields(columns.iter().zip(&**fields)),
            (Value::List(elements), Type::Array(ty)) => {
                self.list(b"[]", &**elements, |writer, element| writer.value(element, ty));
            }
            (Value::List(entries), Type::Map(types)) => {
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
    write(&mut Writer { out: &mut out, bytes_max: MAX_VALUE_BYTES });
    check_size(out.len())?;
    string(String::from_utf8_lossy(&out))
}

pub(in crate::expr) fn json_string(a: &mut [Expr]) -> Resolved {
    let ty = a[0].ty.clone();
    prepared(Type::String, move |a| text(|writer| writer.value(a[0], &ty)))
}
