//! The statements of a script: tables on Kafka's protocol for sources and the sink, and views.

use super::scalar::{Result, column_type, expression, interval, name, refuse, string};
use crate::rewrite::build::WINDOW_COLUMNS;
use crate::source::{Binary, Format, Origin, Selection, Source};
use crate::value::{Column, Type};

/// The header in which Kafka's protocol carries the type of an event, unless that is `Record`.
const TYPE_HEADER: &str = "'quorate-type'";

/// The type of a table's column with the headers.
pub(super) const HEADERS: &str = "MAP<STRING, BYTES> METADATA FROM 'headers'";

/// Reads the field `$`. Flink's JSON format knows only one of the notations of a time.
pub(super) const READ_TIME: &str = r"CASE
    WHEN REGEXP($, '^-?\d+\z') THEN CAST(TO_TIMESTAMP_LTZ(CAST($ AS BIGINT), 3) AS TIMESTAMP(3))
    ELSE TIMESTAMPADD(MINUTE, CASE WHEN REGEXP($, '[+-]\d\d:\d\d\z')
      THEN -60 * CAST(SUBSTRING($, -6, 3) AS INT) - CAST(SUBSTRING($, -6, 1) || RIGHT($, 2) AS INT) ELSE 0 END,
      CAST(REGEXP_REPLACE(REPLACE(UPPER($), 'T', ' '), '(Z|[+-]\d\d:\d\d)\z', '') AS TIMESTAMP(3))) END";

/// A view of the script, with the SQL for each column of the plan.
#[derive(Clone)]
pub(super) struct View {
    pub(super) name: String,
    pub(super) columns: Vec<String>,
}

/// A script that is being written.
#[derive(Default)]
pub(super) struct Script<'a> {
    pub(super) text: String,
    /// The options that all tables have.
    pub(super) options: &'a [(String, String)],
    /// Whether the query ends with the last recorded event.
    pub(super) bounded: bool,
    /// Whether an operator needs watermarks.
    pub(super) timed: bool,
    /// The namespace that all streams must share, once one is seen. It is empty for names without a slash.
    pub(super) namespace: Option<String>,
    pub(super) names: Vec<String>,
}

/// Adds a name like `wanted` to `taken`, and returns it in backticks.
fn unique(taken: &mut Vec<String>, wanted: &str) -> String {
    let words = wanted.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty());
    let mut text = words.collect::<Vec<_>>().join("_");
    while text.is_empty() || taken.contains(&text) || WINDOW_COLUMNS.contains(&text.as_str()) {
        text.push('_');
    }
    taken.push(text.clone());
    name(&text)
}

impl Script<'_> {
    /// Adds a view. `rest` follows its select list, in which an empty item is left out.
    pub(super) fn view(
        &mut self,
        label: &str,
        columns: &[Column],
        items: &[String],
        rest: &str,
    ) -> View {
        let mut taken = Vec::new();
        let columns: Vec<_> =
            columns.iter().map(|column| unique(&mut taken, &column.name)).collect();
        let list: Vec<_> = (items.iter().zip(&columns).filter(|(item, _)| !item.is_empty()))
            .map(
                |(item, column)| {
                    if item == column { item.clone() } else { format!("{item} AS {column}") }
                },
            )
            .collect();
        let list = if list.is_empty() { "1".into() } else { list.join(", ") };
        let line = if rest.starts_with(',') { "" } else { "\n" };
        View { name: self.define(label, &format!("SELECT {list}{line}{rest}")), columns }
    }

    /// Adds a view with this query, and returns its name.
    pub(super) fn define(&mut self, label: &str, query: &str) -> String {
        let wanted = format!("{label}_{}", self.names.len());
        let name = unique(&mut self.names, &wanted);
        self.text += &format!("CREATE TEMPORARY VIEW {name} AS\n{query};\n\n");
        name
    }

    pub(super) fn table(
        &mut self,
        label: &str,
        elements: &[String],
        own: &[(&str, &str)],
    ) -> String {
        let name = unique(&mut self.names, label);
        let common = self.options.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        let options: Vec<_> = (own.iter().copied())
            .chain(common)
            .map(|(key, value)| format!("{} = {}", string(key), string(value)))
            .collect();
        self.text += &format!(
            "CREATE TEMPORARY TABLE {name} (\n  {}\n) WITH (\n  {}\n);\n\n",
            elements.join(",\n  "),
            options.join(",\n  ")
        );
        name
    }

    /// The name of a stream, or its beginning, as a user of its namespace sees it in Kafka's protocol.
    pub(super) fn topic(&mut self, stream: &str) -> Result<String> {
        let (namespace, topic) = stream.split_once('/').unwrap_or(("", stream));
        let construct = format!("the stream '{stream}'");
        if topic.len() > 249
            || !topic.bytes().all(|c| c.is_ascii_alphanumeric() || b"._-".contains(&c))
        {
            return refuse(construct, "the name of a topic has at most 249 of A-Za-z0-9._-");
        }
        if self.namespace.get_or_insert_with(|| namespace.into()).as_str() != namespace {
            return refuse(
                construct,
                "a user of Kafka's protocol sees the streams of only one namespace",
            );
        }
        Ok(topic.into())
    }

    /// The option that selects the topics of a source.
    pub(super) fn topics(&mut self, selection: &Selection) -> Result<(&'static str, String)> {
        match selection.stream.strip_suffix(':') {
            _ if !selection.prefix => Ok(("topic", self.topic(&selection.stream)?)),
            Some(partitioned) => Ok(("topic", self.topic(partitioned)?)),
            None if self.timed && !self.bounded => refuse(
                format!("event time over the PREFIX '{}'", selection.stream),
                "in Flink a quiet stream stops the watermark, and the events of a new one are late; \
                use one stream, or the partitions of one topic",
            ),
            None => {
                Ok(("topic-pattern", self.topic(&selection.stream)?.replace('.', r"\.") + ".*"))
            }
        }
    }

    /// Adds the table of a source, and a view with its `used` columns.
    pub(super) fn source(
        &mut self,
        source: &Source,
        columns: &[Column],
        used: &[bool],
    ) -> Result<View> {
        let rule = if self.timed { source.watermark } else { None };
        check(source, self.timed)?;
        if source.format != Format::Json {
            return self.requests(source, columns, used);
        }
        let mut taken: Vec<_> = columns.iter().map(|column| column.name.clone()).collect();
        let headers = unique(&mut taken, "headers");
        let kind = event_type(&headers);
        let selected = of_types(&source.selection, &headers);
        // Events of other types must neither fail nor move the watermark.
        let guarded = |sql: String, otherwise: &str| match &selected {
            Some(selected) => format!("CASE WHEN {selected} THEN {sql} ELSE {otherwise} END"),
            None => sql,
        };
        let key = unique(&mut taken, "key");
        let (mut elements, mut items) = fields(source, used, &kind, &key)?;
        let keyed = items.contains(&key);
        elements.extend(keyed.then(|| format!("{key} STRING")));
        if selected.is_some() || items.contains(&kind) {
            elements.push(format!("{headers} {HEADERS}"));
        }
        for (expr, used) in source.computed.iter().zip(&used[source.fields.len()..]) {
            items.push(if *used { expression(expr, &items)? } else { String::new() });
        }
        let mut watermark = None;
        for (index, item) in items.iter_mut().enumerate() {
            let delay = rule.filter(|rule| rule.column == index).map(|rule| rule.delay);
            let Column { name, ty } = &columns[index];
            if used[index] && *ty == Type::Timestamp {
                let column = unique(&mut taken, name);
                let sql = guarded(
                    std::mem::replace(item, column.clone()),
                    "TIMESTAMP '0001-01-01 00:00:00.000'",
                );
                elements.push(format!("{column} AS {sql}"));
                watermark = watermark.or(delay.map(|delay| {
                    format!("WATERMARK FOR {column} AS {column} - {}", interval(delay))
                }));
            }
        }
        let (option, topics) = self.topics(&source.selection)?;
        // A reader without a partition would hold the watermark back.
        let optional = [
            (rule.is_some(), ("scan.parallelism", "1")),
            (rule.is_some(), ("scan.watermark.emit.strategy", "on-event")),
            (self.bounded, ("scan.bounded.mode", "latest-offset")),
            (selected.is_some(), ("json.ignore-parse-errors", "true")),
            (keyed, ("key.format", "raw")),
            (keyed, ("key.fields", key.trim_matches('`'))),
            (keyed, ("value.fields-include", "EXCEPT_KEY")),
        ];
        let mut options = vec![
            ("connector", "kafka"),
            ("format", "json"),
            (option, topics.as_str()),
            ("scan.startup.mode", "earliest-offset"),
        ];
        options
            .extend(optional.into_iter().filter_map(|(applies, option)| applies.then_some(option)));
        elements.extend(watermark);
        let table = self.table(&source.name, &elements, &options);
        let filter = selected.map_or_else(String::new, |condition| format!(" WHERE {condition}"));
        Ok(self.view(&source.name, columns, &items, &format!("FROM {table}{filter}")))
    }

    /// Adds the table of a stream, and the INSERT that writes the events of a persistent query.
    pub(super) fn sink(&mut self, stream: &str, columns: &[Column], result: &View) -> Result<()> {
        let (mut elements, mut items) = written(columns, result)?;
        let mut taken: Vec<_> = columns.iter().map(|column| column.name.clone()).collect();
        elements.push(format!("{} {HEADERS}", unique(&mut taken, "headers")));
        items.push(format!("MAP[{TYPE_HEADER}, CAST('INSERT' AS BYTES)]"));
        let topic = self.topic(stream)?;
        let options = [
            ("connector", "kafka"),
            ("format", "json"),
            ("topic", topic.as_str()),
            ("sink.delivery-guarantee", "at-least-once"),
            ("json.encode.decimal-as-plain-number", "true"),
        ];
        let table = self.table(&topic, &elements, &options);
        self.text +=
            &format!("INSERT INTO {table}\nSELECT {}\nFROM {};", items.join(", "), result.name);
        Ok(())
    }
}

fn event_type(headers: &str) -> String {
    format!("COALESCE(CAST({headers}[{TYPE_HEADER}] AS STRING), 'Record')")
}

/// The condition on the types of a source's events, if it has one.
pub(super) fn of_types(selection: &Selection, headers: &str) -> Option<String> {
    let types: Vec<_> = selection.types.iter().map(|name| string(name)).collect();
    (!types.is_empty()).then(|| format!("{} IN ({})", event_type(headers), types.join(", ")))
}

/// The declarations of a sink's columns, and the SQL of their values.
pub(super) fn written(columns: &[Column], result: &View) -> Result<(Vec<String>, Vec<String>)> {
    let mut elements = Vec::new();
    let mut items = Vec::new();
    for (Column { name: column, ty }, item) in columns.iter().zip(&result.columns) {
        // As a STRING, a time keeps its three places.
        let is_time = *ty == Type::Timestamp;
        elements.push(format!(
            "{} {}",
            name(column),
            column_type(if is_time { &Type::String } else { ty })?
        ));
        items.push(if is_time { format!("CAST({item} AS STRING)") } else { item.clone() });
    }
    Ok((elements, items))
}

fn check(source: &Source, timed: bool) -> Result<()> {
    let idles = source.watermark.is_some_and(|rule| rule.idle_timeout.is_some());
    let (what, reason) = if source.format == Format::Changes {
        (
            "'format' = 'changes' of",
            "Flink has no such format; if the result has a key, use 'upsert'",
        )
    } else if source.skip_invalid {
        ("'on-error' = 'skip' of", "Flink would keep such an event, with NULL in its wrong fields")
    } else if timed && source.lateness > 0 {
        (
            "'allowed-lateness' of",
            "Flink SQL never corrects a window; give the WATERMARK a longer delay",
        )
    } else if timed && idles {
        ("'idle-timeout' of", "in Flink the watermark of a quiet source does not follow log time")
    } else if source.fields.iter().all(|field| field.origin != Origin::Data) {
        ("the source", "Flink's JSON format needs a column that is read from the data")
    } else {
        return Ok(());
    };
    refuse(format!("{what} `{}`", source.name), reason)
}

/// The declarations of a source's fields, and the SQL of each field that is `used`.
fn fields(
    source: &Source,
    used: &[bool],
    kind: &str,
    key: &str,
) -> Result<(Vec<String>, Vec<String>)> {
    let mut elements = Vec::new();
    let mut items = Vec::new();
    // Flink needs a field of the data even if the query reads none.
    let mut has_data = false;
    for (field, used) in source.fields.iter().zip(used) {
        let column = name(&field.column.name);
        let is_time = field.column.ty == Type::Timestamp;
        let ty = if is_time || !used { &Type::String } else { &field.column.ty };
        if field.origin == Origin::Data && (*used || !has_data) {
            has_data = true;
            elements.push(format!("{column} {}", column_type(ty)?));
        }
        items.push(match field.origin {
            _ if !used => String::new(),
            Origin::Data if is_time => READ_TIME.replace('$', &column),
            Origin::Data => column,
            Origin::Type => kind.into(),
            Origin::Key(Binary::Utf8) => key.into(),
            Origin::Time => {
                elements.push(format!("{column} TIMESTAMP(3) METADATA FROM 'timestamp'"));
                column
            }
            _ => {
                return refuse(
                    format!("the column {column} of `{}`", source.name),
                    "of an event's metadata, only 'type', 'key' and 'event_time' are the same there",
                );
            }
        });
    }
    Ok((elements, items))
}
