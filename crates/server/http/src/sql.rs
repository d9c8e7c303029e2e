//! `GET /sql` and `POST /sql`: the result of a query that ends, as JSON or CSV.
//!
//! The request layer runs the statement as it does for gRPC, but refuses every change. The whole result is
//! collected within the connection's memory before the status is sent, so no part can pass for the whole.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use http::{
    HeaderValue, Method, Request, Response,
    header::{ACCEPT, CONTENT_TYPE},
};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use serde_json::{json, value::RawValue};
use tokio::time::{Duration, Instant};
use tokio_stream::StreamExt as _;

use crate::messages::{invalid, media_type};
use quorate_api::{Api, Call, Memory, Refusal};
use quorate_client::{SqlValue, csv};
use quorate_proto::{
    CLUSTER_ID_KEY,
    command::v1::Reason,
    refusal,
    sql::v1::{Column, ExecuteRequest, Parameter, Progress, execute_response::Part},
};

/// The largest body of a request, in bytes.
const BODY_BYTES_MAX: usize = 256 << 10;

/// The most values of a request, as in `ExecuteRequest`.
const PARAMETERS_MAX: usize = 1_000;

/// The time limit of a request that names none.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);

/// The most bytes of the header with the notes. Proxies refuse much larger headers.
const NOTES_BYTES_MAX: usize = 2 << 10;

/// The ASCII characters that are percent-encoded in a header's value. All others always are.
const ENCODED: &AsciiSet = &CONTROLS.add(b'%');

/// How a body begins that is a form with options.
const FORM_STARTS: [&str; 6] = ["sql=", "param=", "param.", "min_position=", "format=", "timeout="];

/// Answers a query.
pub(crate) async fn query(
    api: Arc<Api>,
    mut call: Call,
    request: Request<Bytes>,
) -> Result<Response<Bytes>, Refusal> {
    let Query { execute, is_csv, timeout } = Query::parse(&request)?;
    let deadline = Instant::now() + timeout;
    call.set_deadline(Some(call.deadline().map_or(deadline, |given| given.min(deadline))));
    if let Some(origins) = request.headers().get(CLUSTER_ID_KEY) {
        call.set_origins(origins.as_bytes());
    }
    call.only_queries = true;
    let memory = Memory::of(&call);
    let mut held = None;
    let mut answer = Answer { is_csv, ..Answer::default() };
    let mut responses = api.watch(execute, call).await?;
    while let Some(response) = responses.next().await.transpose().map_err(advised)? {
        answer.notes.extend(response.notes);
        response.part.into_iter().for_each(|part| answer.add(part));
        memory.hold_gathered(&mut held, answer.body.capacity()).map_err(advised)?;
    }
    let mut response = answer.finish();
    if let Some(id) = api.cluster_id().and_then(|id| HeaderValue::try_from(id.to_string()).ok()) {
        response.headers_mut().insert(CLUSTER_ID_KEY, id);
    }
    Ok(response)
}

/// Replaces the advice for the reader of a stream.
fn advised(mut why: Refusal) -> Refusal {
    why.message = match why.reason() {
        Reason::TooLarge => "the result is too large for HTTP; add a LIMIT, or use `quorate sql`",
        Reason::DeadlineExceeded => "the query did not end in time; raise the option timeout",
        _ => return why,
    }
    .into();
    why
}

/// What a request asks for.
struct Query {
    execute: ExecuteRequest,
    is_csv: bool,
    timeout: Duration,
}

impl Query {
    fn parse(request: &Request<Bytes>) -> Result<Self, Refusal> {
        let accepted = request.headers().get(ACCEPT).and_then(|header| header.to_str().ok());
        // Of the two media types, the one that is named first applies.
        let place = |media: &str| accepted.and_then(|list| list.find(media)).unwrap_or(usize::MAX);
        let is_csv = place("text/csv") < place("application/json");
        let mut query =
            Self { execute: ExecuteRequest::default(), is_csv, timeout: TIMEOUT_DEFAULT };
        query.set_form(request.uri().query().unwrap_or_default())?;
        if request.body().len() > BODY_BYTES_MAX {
            let message = format!("the body of a query has more than {BODY_BYTES_MAX} bytes");
            return Err(refusal(Reason::TooLarge, message).with("limit", BODY_BYTES_MAX));
        }
        let body = str::from_utf8(request.body()).map_err(|_| invalid("the body is not UTF-8"))?;
        match body {
            "" => {}
            _ if request.method() != Method::POST => {
                return Err(invalid("a GET has no body; use POST"));
            }
            _ if media_type(request.headers()) == "application/json" => query.set_json(body)?,
            // curl labels each body as a form, so the text decides. No statement begins like these.
            _ if body.trim_start().starts_with('{') => query.set_json(body)?,
            _ if FORM_STARTS.iter().any(|start| body.starts_with(*start)) => {
                query.set_form(body)?
            }
            _ => query.set("sql", body.to_owned())?,
        }
        if query.execute.sql.is_empty() {
            return Err(invalid(
                "the request has no query; add ?sql=SELECT..., or POST it as the body",
            ));
        }
        Ok(query)
    }

    fn set(&mut self, name: &str, value: String) -> Result<(), Refusal> {
        let wrong =
            |expected: &str| invalid(format!("{name} is {value:.100?}; expected {expected}"));
        match name.split_once('.').unwrap_or((name, "")) {
            ("sql", "") if self.execute.sql.is_empty() => self.execute.sql = value,
            ("sql", "") => return Err(invalid("the request has two queries; send one")),
            ("param", name) => self.bind(name, SqlValue::untyped(value))?,
            ("min_position", "") => {
                self.execute.min_position = value.parse().map_err(|_| wrong("a position"))?;
            }
            ("format", "") if value == "json" || value == "csv" => self.is_csv = value == "csv",
            ("format", "") => return Err(wrong("json or csv")),
            ("timeout", "") => {
                let seconds =
                    value.parse().ok().filter(|seconds| (0.001..=3_600.0).contains(seconds));
                self.timeout =
                    Duration::from_secs_f64(seconds.ok_or_else(|| wrong("0.001 to 3600 seconds"))?);
            }
            _ => {
                return Err(invalid(format!(
                    "unknown option {name:.100?}; use sql, param, param.NAME, min_position, format or timeout"
                )));
            }
        }
        Ok(())
    }

    /// Takes the options from the query of a URL, or from a body in the same encoding.
    fn set_form(&mut self, form: &str) -> Result<(), Refusal> {
        for pair in form.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            self.set(&form_decoded(name)?, form_decoded(value)?)?;
        }
        Ok(())
    }

    /// Takes the options from a JSON object, in which `params` is an array or an object.
    fn set_json(&mut self, body: &str) -> Result<(), Refusal> {
        let fields: BTreeMap<String, &RawValue> = serde_json::from_str(body)
            .map_err(|error| invalid(format!("the body is no JSON object: {error}")))?;
        for (name, json) in fields {
            let json = json.get();
            if name != "params" {
                self.set(&name, serde_json::from_str(json).unwrap_or_else(|_| json.to_owned()))?;
            } else if let Ok(values) = serde_json::from_str::<Vec<&RawValue>>(json) {
                values.into_iter().try_for_each(|value| self.bind("", typed(value.get())?))?;
            } else {
                let values: BTreeMap<String, &RawValue> = serde_json::from_str(json)
                    .map_err(|_| invalid("params is neither an array nor an object"))?;
                values.iter().try_for_each(|(name, value)| self.bind(name, typed(value.get())?))?;
            }
        }
        Ok(())
    }

    fn bind(&mut self, name: &str, value: SqlValue) -> Result<(), Refusal> {
        if self.execute.parameters.len() == PARAMETERS_MAX {
            return Err(invalid(format!("the query has more than {PARAMETERS_MAX} parameters")));
        }
        self.execute.parameters.push(Parameter { name: name.into(), value: Some(value.into()) });
        Ok(())
    }
}

/// A name or a value of a form as text.
fn form_decoded(part: &str) -> Result<String, Refusal> {
    let spaced = part.replace('+', " ");
    let text = percent_decode_str(&spaced).decode_utf8();
    text.map(String::from).map_err(|_| invalid(format!("{part:.200} is not UTF-8")))
}

/// A JSON value as a parameter. A number keeps its digits. A string has no type, because it may be a time.
fn typed(json: &str) -> Result<SqlValue, Refusal> {
    let unfit =
        || invalid(format!("the parameter {json:.100} is no string, number, boolean or null"));
    Ok(match json {
        "null" => SqlValue::NULL,
        "true" | "false" => SqlValue::from(json == "true"),
        _ if json.starts_with(['"', '[', '{']) => {
            SqlValue::untyped(serde_json::from_str::<String>(json).map_err(|_| unfit())?)
        }
        _ if json.contains(['e', 'E']) => {
            serde_json::from_str::<f64>(json).map_err(|_| unfit())?.into()
        }
        _ => json.parse::<i64>().map_or_else(|_| SqlValue::decimal(json), SqlValue::from),
    })
}

/// A result while it is collected.
#[derive(Default)]
struct Answer {
    is_csv: bool,
    columns: Vec<Column>,
    body: String,
    notes: Vec<String>,
    progress: Option<Progress>,
}

impl Answer {
    fn add(&mut self, part: Part) {
        match part {
            Part::Header(header) => self.begin(header.columns),
            Part::Rows(part) => part.rows.iter().for_each(|row| self.row(&row.json)),
            Part::Text(text) | Part::Message(text) => {
                self.begin(vec![Column { name: "text".into(), r#type: "STRING".into() }]);
                self.row(&json!({ "text": text }).to_string());
            }
            Part::Progress(progress) => self.progress = Some(progress),
            Part::Late(_) => {}
        }
    }

    fn begin(&mut self, columns: Vec<Column>) {
        self.body = if self.is_csv {
            Vec::from_iter(columns.iter().map(|column| csv::cell(&column.name))).join(",") + "\n"
        } else {
            let described = columns.iter().map(|of| json!({ "name": of.name, "type": of.r#type }));
            format!(r#"{{"columns":{},"rows":["#, serde_json::Value::from_iter(described))
        };
        self.columns = columns;
    }

    fn row(&mut self, json: &str) {
        if self.is_csv {
            self.body += &csv::from_json(json, self.columns.iter().map(|of| of.name.as_str()));
            self.body.push('\n');
        } else {
            self.body.extend([if self.body.ends_with('[') { "" } else { "," }, json]);
        }
    }

    /// The response. What CSV has no place for is in the headers of both formats.
    fn finish(mut self) -> Response<Bytes> {
        let mut response = Response::new(Bytes::new());
        let headers = response.headers_mut();
        let mut facts = json!({});
        if let Some(Progress { position, log_time, late, skipped, last_skipped, .. }) =
            self.progress
        {
            let log_time = log_time.map(|time| time.to_string());
            facts = json!({ "position": position, "log_time": log_time, "late": late, "skipped": skipped });
            headers.insert("quorate-position", position.into());
            headers.insert("quorate-late", late.into());
            headers.insert("quorate-skipped", skipped.into());
            if let Some(time) = log_time.and_then(|time| HeaderValue::try_from(time).ok()) {
                headers.insert("quorate-log-time", time);
            }
            if !last_skipped.is_empty() {
                self.notes.push(format!("last skipped: {last_skipped}"));
            }
        }
        let notes = self.notes.join("\n");
        let mut encoded = utf8_percent_encode(&notes, ENCODED).to_string();
        if encoded.len() > NOTES_BYTES_MAX {
            encoded.truncate(NOTES_BYTES_MAX);
            encoded += " ... (format=json has all notes)";
        }
        if !encoded.is_empty() {
            headers.insert("quorate-notes", HeaderValue::try_from(encoded).expect("it is encoded"));
        }
        let media = if self.is_csv { "text/csv; charset=utf-8" } else { "application/json" };
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(media));
        if !self.is_csv {
            facts["notes"] = self.notes.into();
            // Close `rows`, and continue the same object with the facts, without their `{`.
            self.body.extend(["],", &facts.to_string()[1..], "\n"]);
        }
        self.body.shrink_to_fit();
        *response.body_mut() = self.body.into();
        response
    }
}

#[cfg(test)]
mod tests {
    use super::{Bytes, Query, Request};

    #[test]
    fn a_body_is_a_query_or_a_form_or_json_whatever_its_media_type_is() {
        for (body, is_csv) in [
            ("SELECT 1+1 = 2", false),
            ("sql=SELECT+1%2B1+%3D+2&format=csv", true),
            ("format=csv&sql=SELECT%201%2B1%20%3D%202", true),
            (r#"{"sql": "SELECT 1+1 = 2", "format": "csv"}"#, true),
        ] {
            let request = Request::post("/sql").body(Bytes::from(body)).unwrap();
            let query = Query::parse(&request).unwrap();
            assert_eq!((query.execute.sql.as_str(), query.is_csv), ("SELECT 1+1 = 2", is_csv));
        }
    }
}
