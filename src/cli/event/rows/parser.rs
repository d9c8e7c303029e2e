//! Turns each row into an event, with an id that is the same in every run.
//!
//! Without an id column, the id is a hash of the load's name and of all rows up to this one. So a
//! repeated load is recognized row by row, while equal rows in other places or files are new. The
//! flags are not hashed: with other flags the stored row has other content, and is refused.

use std::collections::BTreeMap;

use clap::{Args, ValueEnum};
use serde_json::value::RawValue;
use uuid::{Builder, Uuid};
use xxhash_rust::xxh3::xxh3_128;

use crate::cli::{
    common::Input,
    event::{
        batches::{Parser, check, content},
        rows::{
            cells::{CellType, Columns, excerpt},
            csv::Splitter,
            times::TimeFormat,
        },
    },
};
use quorate_proto::event::v1::Event;

/// Flags for plain rows.
#[derive(Debug, Args)]
#[command(next_help_heading = "Plain rows")]
pub(crate) struct RowsArgs {
    /// Read plain rows, and append each as the data of an event with this type
    #[arg(long = "type", value_name = "TYPE")]
    kind: Option<String>,
    /// The format of the rows [default: by the file's extension]
    #[arg(long, value_enum, requires = "kind")]
    format: Option<Format>,
    /// The column with the time at which the event happened
    #[arg(long, value_name = "COLUMN", requires = "kind")]
    time_column: Option<String>,
    /// iso, unix, unix-ms, unix-us, unix-ns, or a pattern such as '%d.%m.%Y %H:%M' [default: iso]
    #[arg(long, value_name = "FORMAT", requires = "time_column", value_parser = TimeFormat::new)]
    time_format: Option<TimeFormat>,
    /// The column with the event's key
    #[arg(long, value_name = "COLUMN", requires = "kind")]
    key_column: Option<String>,
    /// The column that identifies a row in the stream, across all files; any text
    #[arg(long, value_name = "COLUMN", requires = "kind")]
    id_column: Option<String>,
    /// A load continues an earlier one with the same name and first rows [default: the file's name]
    #[arg(long, value_name = "NAME", requires = "kind", conflicts_with = "id_column")]
    load_name: Option<String>,
    /// CSV: the character between cells, or tab [default: a comma; tab for .tsv]
    #[arg(long, value_name = "CHAR", requires = "kind", value_parser = parse_delimiter)]
    delimiter: Option<u8>,
    /// CSV: whether quotes enclose cells, or are text [default: true; false between tabs]
    #[arg(long, value_name = "true|false", requires = "kind", hide_possible_values = true)]
    quotes: Option<bool>,
    /// CSV: the names of the columns, for a file without a header
    #[arg(long, value_name = "NAME,...", requires = "kind", value_delimiter = ',')]
    columns: Vec<String>,
    /// CSV: store a column as string, number, boolean or json [default: by each cell]
    #[arg(long, value_name = "COLUMN=TYPE", requires = "kind", value_parser = parse_column_type)]
    column_type: Vec<(String, CellType)>,
    /// CSV: the text of a missing value, such as NA; empty cells are missing too
    #[arg(long, value_name = "TEXT", requires = "kind", allow_hyphen_values = true)]
    null: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    /// Cells under a header line
    Csv,
    /// One JSON object per line
    Jsonl,
}

fn parse_delimiter(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("use tab, or one ASCII character other than a quote".to_owned()),
    }
}

fn parse_column_type(text: &str) -> Result<(String, CellType), String> {
    let parsed = text.rsplit_once('=').and_then(|(name, forced)| {
        Some((name.to_owned(), <CellType as ValueEnum>::from_str(forced, true).ok()?))
    });
    parsed.ok_or_else(|| "use COLUMN=string, number, boolean or json".to_owned())
}

/// The parser of a file of rows.
#[derive(Debug)]
pub(crate) struct Rows {
    args: RowsArgs,
    /// `None` for JSON lines.
    splitter: Option<Splitter>,
    columns: Option<Columns>,
    /// The stream and the type.
    template: Event,
    /// The hash of the name and the rows so far.
    hash: u128,
}

impl Rows {
    /// `None` without `--type`. Fails if the flags do not fit together.
    pub(crate) fn new(args: RowsArgs, stream: &str, file: &Input) -> Result<Option<Self>, String> {
        let Some(kind) = args.kind.clone() else { return Ok(None) };
        if stream.is_empty() || kind.is_empty() {
            return Err(
                "rows need a stream and a type: events append STREAM --type TYPE FILE".into()
            );
        }
        let extension =
            file.path().extension().unwrap_or_default().to_string_lossy().to_lowercase();
        let format = match (args.format, extension.as_str()) {
            (Some(format), _) => format,
            (None, "csv" | "tsv") => Format::Csv,
            (None, "jsonl" | "ndjson") => Format::Jsonl,
            (None, _) => return Err(format!("pass --format csv or --format jsonl for {file}")),
        };
        let has_csv_flags = args.delimiter.is_some()
            || args.quotes.is_some()
            || args.null.is_some()
            || !(args.columns.is_empty() && args.column_type.is_empty());
        if format == Format::Jsonl && has_csv_flags {
            return Err(
                "--delimiter, --quotes, --columns, --column-type and --null are only for CSV"
                    .into(),
            );
        }
        let delimiter = args.delimiter.unwrap_or(if extension == "tsv" { b'\t' } else { b',' });
        let has_quotes = args.quotes.unwrap_or(delimiter != b'\t');
        let names = Vec::from_iter(args.columns.iter().map(String::as_str));
        let columns = (!names.is_empty()).then(|| args.header(&names)).transpose()?;
        let file_name = file.path().file_name().unwrap_or_default().as_encoded_bytes();
        Ok(Some(Self {
            splitter: (format == Format::Csv).then(|| Splitter::new(delimiter, has_quotes)),
            columns,
            template: Event { stream: stream.to_owned(), r#type: kind, ..Default::default() },
            hash: xxh3_128(args.load_name.as_ref().map_or(file_name, String::as_bytes)),
            args,
        }))
    }

    pub(crate) const fn has_id_column(&self) -> bool {
        self.args.id_column.is_some()
    }
}

impl Parser for Rows {
    const CONTINUES_AT_ERROR: bool = true;

    fn line(&mut self, line: &str) -> Result<Option<Event>, String> {
        let Self { args, splitter, columns, template, hash } = self;
        let (data, event) = if let Some(splitter) = splitter {
            let Some(cells) = splitter.line(line)? else { return Ok(None) };
            let Some(header) = columns.as_mut() else {
                *columns = Some(args.header(&cells)?);
                return Ok(None);
            };
            let null = args.null.as_deref();
            let data = header.object(&cells, null)?;
            *hash = chain(*hash, &cells);
            let cell = |name: &str| -> Result<Option<String>, String> {
                let cell = cells[header.find(name)?];
                Ok((Some(cell) != null).then(|| cell.to_owned()))
            };
            (data, args.event(*hash, cell)?)
        } else {
            let Some(line) = content(line) else { return Ok(None) };
            let fields = fields(line)?;
            *hash = chain(*hash, &[line]);
            (line.as_bytes().to_vec(), args.event(*hash, |name| field(&fields, name))?)
        };
        let stream = template.stream.clone();
        let r#type = template.r#type.clone();
        let event = Event { stream, r#type, data: Some(data.into()), ..event };
        // An invalid row fails here, because the server would refuse the good rows of its batch too.
        check(event.clone(), false)?;
        Ok(Some(event))
    }

    fn needs_line_end(&self) -> bool {
        self.splitter.is_some()
    }

    fn is_within_row(&self) -> bool {
        self.splitter.as_ref().is_some_and(Splitter::is_within_row)
    }
}

impl RowsArgs {
    fn header(&self, names: &[&str]) -> Result<Columns, String> {
        let columns = Columns::new(names, &self.column_type)?;
        for name in [&self.time_column, &self.key_column, &self.id_column].into_iter().flatten() {
            columns.find(name)?;
        }
        Ok(columns)
    }

    /// The id, key and time of a row. `cell` returns the text in a column, if it has one.
    fn event(
        &self,
        hash: u128,
        cell: impl Fn(&str) -> Result<Option<String>, String>,
    ) -> Result<Event, String> {
        let text = |column: &Option<String>| -> Result<Option<String>, String> {
            let text = column.as_deref().map(&cell).transpose()?;
            Ok(text.flatten().filter(|text| !text.is_empty()))
        };
        let id = match (&self.id_column, text(&self.id_column)?) {
            (None, _) => uuid(hash),
            (Some(name), None) => return Err(format!("the id in column {name:?} is missing")),
            (_, Some(id)) => Uuid::try_parse(&id).unwrap_or_else(|_| uuid(xxh3_128(id.as_bytes()))),
        };
        let time = text(&self.time_column)?.map(|time| {
            self.time_format.as_ref().unwrap_or(&TimeFormat::Iso).parse(time.trim()).ok_or_else(
                || {
                    let expected = match self.time_format {
                        Some(_) => "of the years 1 to 9999 in the --time-format",
                        None => "such as 2026-01-31T09:00:00Z; pass its --time-format",
                    };
                    format!("{:?} is not a time {expected}", excerpt(&time))
                },
            )
        });
        Ok(Event {
            id: id.to_string(),
            key: text(&self.key_column)?.map(Into::into),
            event_time: time.transpose()?,
            ..Default::default()
        })
    }
}

fn fields(line: &str) -> Result<BTreeMap<String, &RawValue>, String> {
    if !line.starts_with('{') {
        return Err("expected one JSON object per line; `jq -c '.[]'` splits an array".to_owned());
    }
    serde_json::from_str(line)
        .map_err(|error| error.to_string().replace(" at line 1 column ", " at column "))
}

/// The text of a string, or the JSON of another value; `None` for `null`.
fn field(fields: &BTreeMap<String, &RawValue>, name: &str) -> Result<Option<String>, String> {
    let json = fields.get(name).ok_or_else(|| format!("the row has no field {name:?}"))?.get();
    Ok(serde_json::from_str(json).unwrap_or_else(|_| Some(json.to_owned())))
}

/// Extends a hash by a row. A change of this function would load every file again.
fn chain(hash: u128, cells: &[&str]) -> u128 {
    let mut bytes = Vec::with_capacity(256);
    bytes.extend_from_slice(&hash.to_be_bytes());
    for cell in cells {
        bytes.extend_from_slice(cell.as_bytes());
        // UTF-8 never has this byte.
        bytes.push(0xff);
    }
    xxh3_128(&bytes)
}

/// A UUID of version 8 (RFC 9562).
fn uuid(hash: u128) -> Uuid {
    Builder::from_custom_bytes(hash.to_be_bytes()).into_uuid()
}
