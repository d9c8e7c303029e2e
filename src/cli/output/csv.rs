//! The rows of `-o csv`, quoted as in RFC 4180. Lines end with LF.
//!
//! An absent value is an empty cell, and empty text is `""`, as in PostgreSQL.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};

use crate::cli::output::{
    json::AnyMessage,
    plain::{cast, delivery_lines, event_lines},
    table::Table,
};
use quorate_client::csv::{cell, from_json};
use quorate_proto::kv::v1::{KeyValue, RangeResponse};

const EVENT: &str = "stream,version,position,record_time,id,type,data,data_text,data_base64,\
                     metadata,tags,content_type,key,headers,event_time,redacted";

const KEY: &str =
    "key,value,version,create_revision,mod_revision,session_id,lease_id,key_base64,value_base64";

/// A header and its rows, without line ends.
pub(super) type Rows = (String, Vec<String>);

/// The rows of a table, under its names in lower case.
pub(super) fn table(table: &Table) -> Rows {
    let (header, rows) = table.texts();
    let filled = |text: &&str| if text.is_empty() { String::new() } else { cell(text) };
    let rows = rows.iter().map(|row| row.iter().map(filled).collect::<Vec<_>>().join(","));
    (header.join(",").to_lowercase().replace(' ', "_"), rows.collect())
}

/// The rows of a message with keys or events. They have more columns than a table has space for.
pub(super) fn records(message: &dyn AnyMessage) -> Option<Rows> {
    if let Some(range) = cast::<RangeResponse>(message) {
        return Some((KEY.to_owned(), range.kvs.iter().map(key).collect()));
    }
    let (header, lines) = match event_lines(message) {
        Some(lines) => (EVENT.to_owned(), lines),
        None => (format!("{EVENT},attempt,reason,park_time"), delivery_lines(message)?),
    };
    let rows = lines.iter().map(|line| from_json(line, header.split(','))).collect();
    Some((header, rows))
}

fn key(kv: &KeyValue) -> String {
    let [(key, key_base64), (value, value_base64)] =
        [&kv.key, &kv.value].map(|bytes| match std::str::from_utf8(bytes) {
            Ok(text) => (cell(text), String::new()),
            Err(_) => (String::new(), BASE64.encode(bytes)),
        });
    let KeyValue { version, create_revision, mod_revision, session_id, lease_id, .. } = kv;
    let numbers = format!("{version},{create_revision},{mod_revision},{session_id},{lease_id}");
    [key, value, numbers, key_base64, value_base64].join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_are_exact_and_null_differs_from_empty_text() {
        let row = r#"{"a":"x,\"y\"\n","b":null,"c":"","d":12345678901234567890.10,"e":[1,2]}"#;
        assert_eq!(
            from_json(row, "a b c d e f".split(' ')),
            "\"x,\"\"y\"\"\n\",,\"\",12345678901234567890.10,\"[1,2]\","
        );
        assert_eq!(from_json(row, ["b"].into_iter()), "\"\"");
        let binary = KeyValue { key: "k".into(), value: vec![0xff].into(), ..Default::default() };
        assert_eq!(key(&binary), "k,,0,0,0,0,0,,/w==");
    }
}
