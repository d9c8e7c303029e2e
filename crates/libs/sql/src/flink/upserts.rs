//! Upserts in both directions: the rows of a source with a format, and a result that is written by key.
//!
//! Flink's own formats for changes need one form of keys and envelopes. So the script reads key and data
//! as text, finds the fields as Quorate does, and keeps the last event of each key.

use super::scalar::{Result, column_type, expression, name, refuse, string};
use super::tables::{HEADERS, READ_TIME, Script, View, of_types, written};
use crate::source::{Binary, Field, Format, Origin, Source};
use crate::value::{Column, Type};

/// The column that tells whether an event deletes its row.
const DELETES: &str = "`#deletes`";

/// The SQL for the text of the first of these fields that a JSON text has.
fn field_text(json: &str, parents: &[&str], field: &str) -> Vec<String> {
    let path = |parent| string(&format!("lax ${parent}[\"{field}\"]"));
    parents.iter().map(|parent| format!("JSON_VALUE({json}, {})", path(parent))).collect()
}

/// The SQL for a field of a source, from the columns `#key` and `#data`.
fn field(source: &Source, index: usize) -> Result<String> {
    let Field { column: Column { name: column, ty }, origin, .. } = &source.fields[index];
    let construct = format!("the column `{column}` of `{}`", source.name);
    match origin {
        Origin::Key(Binary::Utf8) => return Ok("`#key`".into()),
        Origin::Data if !ty.is_nested() && !column.contains(['"', '\\']) => {}
        _ => {
            return refuse(
                construct,
                "of an upsert, only plain fields and the metadata 'key' are translated",
            );
        }
    }
    let is_debezium = source.format == Format::Debezium;
    if is_debezium && matches!(ty, Type::Decimal(..) | Type::Date | Type::Timestamp) {
        return refuse(
            construct,
            "Flink ignores Debezium's logical types; declare the type that the JSON has, as STRING or \
             BIGINT, and convert it in the query",
        );
    }
    let rows: &[_] = if is_debezium { &[".after", ".payload.after"] } else { &[""] };
    let mut texts = field_text("`#data`", rows, column);
    if source.primary_key.contains(&index) {
        if is_debezium {
            texts.extend(field_text("`#data`", &[".before", ".payload.before"], column));
        }
        texts.extend(field_text("`#key`", &["", ".payload"], column));
        if source.primary_key.len() == 1 {
            // The key is a JSON string, or else a number or plain text.
            texts.push(
                "CASE WHEN `#key` LIKE '\"%\"' THEN JSON_UNQUOTE(`#key`) ELSE `#key` END".into(),
            );
        }
    }
    let text = if let [only] = &texts[..] {
        only.clone()
    } else {
        format!("COALESCE({})", texts.join(", "))
    };
    Ok(match ty {
        Type::String => text,
        Type::Timestamp => READ_TIME.replace('$', &text),
        _ => format!("CAST({text} AS {})", column_type(ty)?),
    })
}

impl Script<'_> {
    /// Adds the table of a source with a format, and a view of its events. After the `used` columns, that
    /// has whether the event deletes, and the time of its arrival.
    pub(super) fn requests(
        &mut self,
        source: &Source,
        columns: &[Column],
        used: &[bool],
    ) -> Result<View> {
        let mut items = Vec::new();
        for (index, used) in used.iter().enumerate() {
            items.push(match index.checked_sub(source.fields.len()) {
                _ if !used => String::new(),
                None => field(source, index)?,
                Some(computed) => expression(&source.computed[computed], &items)?,
            });
        }
        let deletes = match source.format {
            Format::Debezium => {
                let operation = field_text("`#data`", &["", ".payload"], "op").join(", ");
                format!("COALESCE({operation}, 'd') = 'd'")
            }
            _ => "`#data` IS NULL".into(),
        };
        let mut elements = vec![
            "`#key` STRING".into(),
            "`#data` STRING".into(),
            "`#arrival` AS PROCTIME()".into(),
        ];
        let selected = of_types(&source.selection, "`#headers`");
        elements.extend(selected.is_some().then(|| format!("`#headers` {HEADERS}")));
        let (option, topics) = self.topics(&source.selection)?;
        if option != "topic" {
            return refuse(
                format!("upserts from the PREFIX '{}'", source.selection.stream),
                "Flink keeps no order between streams; use one stream or topic",
            );
        }
        let mut options = vec![
            ("connector", "kafka"),
            (option, &topics),
            ("scan.startup.mode", "earliest-offset"),
            ("key.format", "raw"),
            ("key.fields", "#key"),
            ("value.format", "raw"),
            ("value.fields-include", "EXCEPT_KEY"),
        ];
        options.extend(self.bounded.then_some(("scan.bounded.mode", "latest-offset")));
        let table = self.table(&source.name, &elements, &options);
        let filter = selected.map_or_else(String::new, |condition| format!(" WHERE {condition}"));
        let rest = format!(", {deletes} AS {DELETES}, `#arrival`\nFROM {table}{filter}");
        Ok(self.view(&source.name, columns, &items, &rest))
    }

    /// Adds a view with the current rows of [`Script::requests`].
    pub(super) fn current_rows(
        &mut self,
        requests: &View,
        columns: &[Column],
        key: &[usize],
    ) -> View {
        let key =
            Vec::from_iter(key.iter().map(|column| requests.columns[*column].as_str())).join(", ");
        let rest = format!(
            "FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY {key} ORDER BY `#arrival` DESC) AS `#` FROM {})\n\
             WHERE `#` = 1 AND NOT {DELETES}",
            requests.name
        );
        self.view("current", columns, &requests.columns, &rest)
    }

    /// Adds the table of a stream, and the INSERT that writes each row under its key.
    pub(super) fn upsert_sink(
        &mut self,
        stream: &str,
        columns: &[Column],
        key: &[usize],
        result: &View,
    ) -> Result<()> {
        let (mut elements, items) = written(columns, result)?;
        let key = Vec::from_iter(key.iter().map(|column| name(&columns[*column].name)));
        elements.push(format!("PRIMARY KEY ({}) NOT ENFORCED", key.join(", ")));
        let topic = self.topic(stream)?;
        let options = [
            ("connector", "upsert-kafka"),
            ("topic", topic.as_str()),
            ("key.format", "json"),
            ("value.format", "json"),
            ("key.json.encode.decimal-as-plain-number", "true"),
            ("value.json.encode.decimal-as-plain-number", "true"),
            ("sink.delivery-guarantee", "at-least-once"),
            // The buffer merges most deletions with the insertion that follows them.
            ("sink.buffer-flush.max-rows", "1000"),
            ("sink.buffer-flush.interval", "200 ms"),
        ];
        let table = self.table(&topic, &elements, &options);
        self.text +=
            &format!("INSERT INTO {table}\nSELECT {}\nFROM {};", items.join(", "), result.name);
        Ok(())
    }
}

/// The statements for Quorate that make the upserts in `stream` a materialized view.
pub(super) fn reader(view: &str, stream: &str, columns: &[Column], key: &[usize]) -> String {
    let source = name(stream);
    let declared =
        columns.iter().map(|column| format!("{} {}", name(&column.name), column.ty.to_sql()));
    let key = Vec::from_iter(key.iter().map(|column| name(&columns[*column].name))).join(", ");
    format!(
        "CREATE SOURCE {source} ({}, PRIMARY KEY ({key}))\n\
         FROM STREAM {} WITH ('format' = 'upsert');\n\
         CREATE OR REPLACE MATERIALIZED VIEW {} (PRIMARY KEY ({key})) AS SELECT * FROM {source};",
        Vec::from_iter(declared).join(", "),
        string(stream),
        name(view),
    )
}
