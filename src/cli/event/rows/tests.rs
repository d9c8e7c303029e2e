//! Tests of rows: from the bytes of a file to events.

use clap::Parser as _;

use super::{Rows, RowsArgs, times::TimeFormat};
use crate::cli::{common::Input, event::batches::Batches};
use quorate_proto::event::v1::Event;

#[derive(clap::Parser)]
struct Flags {
    #[command(flatten)]
    rows: RowsArgs,
}

/// The events of a file, and its error.
async fn load(name: &str, flags: &str, bytes: impl AsRef<[u8]>) -> (Vec<Event>, String) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(name);
    std::fs::write(&path, bytes).unwrap();
    let args = Flags::parse_from(format!("x --type T {flags}").split_whitespace()).rows;
    let file = Input::from(path);
    let rows = Rows::new(args, "s", &file).unwrap().unwrap();
    let (mut batches, mut events) = (Batches::open(&file, false, rows).unwrap(), Vec::new());
    loop {
        match batches.next().await {
            Ok(Some(batch)) => events.extend(batch.events()),
            Ok(None) => return (events, String::new()),
            Err(error) => return (events, error.to_string()),
        }
    }
}

async fn data(flags: &str, text: &str) -> String {
    let (events, error) = load("a.csv", flags, text).await;
    assert_eq!(error, "", "{text}");
    let data =
        events.into_iter().map(|event| String::from_utf8(event.data.unwrap().into()).unwrap());
    data.collect::<Vec<_>>().join(" ")
}

#[tokio::test]
async fn each_cell_keeps_its_text_in_json() {
    for number in ["0", "-7", "1.10", "1e-05", "0.12345678901234567890", "9007199254740991", "true"]
    {
        assert_eq!(data("", &format!("a\n{number}")).await, format!(r#"{{"a":{number}}}"#));
    }
    for text in ["007", "12345678901234567890", "12e34", "+1", "1.", " 1", "1 ", "null", "NaN", "é"]
    {
        assert_eq!(data("", &format!("a\n{text}")).await, format!(r#"{{"a":"{text}"}}"#));
    }
    let excel = "\u{feff}\"\", b ,c\r\n\r\n\"x,\"\"y\"\"\r\n\r\nz\",\"\",5\" disk\r\n";
    assert_eq!(data("", excel).await, r#"{"column1":"x,\"y\"\r\n\r\nz","b":null,"c":"5\" disk"}"#);
    let stray = "a\tb\n1\t\"x\n2\ty\"\n";
    assert_eq!(data("--delimiter tab", stray).await, r#"{"a":1,"b":"\"x"} {"a":2,"b":"y\""}"#);
    assert_eq!(data("--delimiter tab --quotes true", stray).await, r#"{"a":1,"b":"x\n2\ty"}"#);
    let flags = "--delimiter ; --columns s,n,b,j --null NA --column-type s=string \
                 --column-type n=number --column-type b=boolean --column-type j=json";
    assert_eq!(
        data(flags, "1;-007.50;Yes;[1, 2]\n;+.5;NA;\n").await,
        r#"{"s":"1","n":-7.50,"b":true,"j":[1,2]} {"s":"","n":0.5,"b":null,"j":null}"#
    );
}

#[tokio::test]
async fn a_bad_row_names_its_first_line_and_follows_all_good_rows() {
    let endless = format!("1,\"{}", format!("{:99}\n", "").repeat(11_000));
    let long_key = format!("{:16385},x\n", 1);
    for (flags, bad, why) in [
        ("", &b"1\n"[..], "expected 2 cells, but found 1"),
        ("", b"1,\"\n\",3\n", "expected 2 cells, but found 3"),
        ("", b"1,\xff\n", "not UTF-8"),
        ("", b"1,\"open\n2,x\n", "never closed"),
        ("", b"1,\"open\n2,\"x\"\n", "after its closing quote"),
        ("", b"1,\"a\"b\n", "after its closing quote"),
        ("", b"1,x\r2,y\n", "carriage return"),
        ("", b"a,b\n", "repeats the header"),
        ("", endless.as_bytes(), "more than 1048576 bytes"),
        ("--column-type a=number", b"-,x\n", "not a number"),
        ("--id-column a", b",x\n", "is missing"),
        ("--time-column a --time-format unix", b"today,x\n", "not a time"),
        ("--time-column a --time-format unix", b"1700000000000,x\n", "years 1 to 9999"),
        ("--key-column a", long_key.as_bytes(), "`key`"),
    ] {
        let (events, error) =
            load("a.csv", flags, [&b"a,b\n1,\"x\ny\"\n\n"[..], bad].concat()).await;
        assert!(error.starts_with("line 5: ") && error.contains(why), "{why}: {error}");
        assert_eq!(events.len(), 1, "{why}");
    }
    for (name, flags, text, why) in [
        ("a.csv", "", "a,a\n1,2", "two columns"),
        ("a.csv", "", "a;b\n1;2", "--delimiter"),
        ("a.tsv", "--key-column c", "a\tb", r#"["a", "b"]"#),
        ("a.jsonl", "", "[1]", "one JSON object"),
        ("a.jsonl", "--key-column c", "{}", "no field"),
    ] {
        let (_, error) = load(name, flags, text).await;
        assert!(error.starts_with("line 1: ") && error.contains(why), "{why}: {error}");
    }
}

#[tokio::test]
async fn an_id_depends_on_the_name_and_the_rows_so_far_or_on_its_column() {
    let ids = async |name: &str, flags: &str, text: &str| {
        Vec::from_iter(load(name, flags, text).await.0.into_iter().map(|event| event.id))
    };
    let first = ids("a.csv", "", "n\n1\n1\n3").await;
    assert_ne!(first[0], first[1]);
    assert_eq!(ids("b.csv", "--load-name a.csv", "n\r\n\"1\"\r\n1\r\n3\r\n4").await[..3], first);
    assert_ne!(ids("b.csv", "", "n\n1").await[0], first[0]);
    assert_ne!(ids("a.csv", "", "n\n1\n2\n3").await[2], first[2]);

    let uuid = "0190a8c0-0000-7000-8000-000000000001";
    let csv = ids("a.csv", "--id-column n", &format!("n\n{uuid}\n7")).await;
    assert_eq!(csv[0], uuid);
    assert_eq!(ids("b.jsonl", "--id-column n", r#"{"n":7}"#).await[0], csv[1]);
}

#[test]
fn times_follow_their_format() {
    for (format, text, expected) in [
        ("iso", "2026-01-31T10:05:00.5+01:00", "2026-01-31T09:05:00.500Z"),
        ("iso", "2026-01-31 09:05", "2026-01-31T09:05:00Z"),
        ("iso", "2026-01-31", "2026-01-31T00:00:00Z"),
        ("iso", "1700000000", ""),
        ("unix", "-0.25", "1969-12-31T23:59:59.750Z"),
        ("unix-ms", "1001", "1970-01-01T00:00:01.001Z"),
        ("unix-ns", "5", "1970-01-01T00:00:00.000000005Z"),
        ("%m/%d/%Y %I:%M %p", "1/31/2026 12:05 AM", "2026-01-31T00:05:00Z"),
        ("%d.%m.%Y %H:%M:%S%z", "31.01.2026 9:05:01.25-0100", "2026-01-31T10:05:01.250Z"),
        ("%b %d %Y", "Jan 1 2000", "2000-01-01T00:00:00Z"),
        ("%A, %B %-d, %y %l%P", "friday, MARCH 7, 69  3pm", "1969-03-07T15:00:00Z"),
        ("%a %b %e %T %Z %Y", "Sat Feb  7 09:05:01 UTC 2026", "2026-02-07T09:05:01Z"),
        ("%d%b%y", "07SEP68", "2068-09-07T00:00:00Z"),
        ("%F %T,%f", "2026-01-31 09:05:01,25", "2026-01-31T09:05:01.250Z"),
        ("%Y/%F %H", "2026/2026-02-03 04", "2026-02-03T04:00:00Z"),
        ("%Y-%m", "2026-02", "2026-02-01T00:00:00Z"),
        ("%F %R %Z", "2026-01-31 09:05 CST", ""),
        ("%b %Y", "Jän 2026", ""),
        ("%Y%m%d", "20260230", ""),
        ("%d.%m.%Y", "31.01.26", ""),
    ] {
        let time = TimeFormat::new(format).unwrap().parse(text);
        assert_eq!(time.map(|time| time.to_string()).unwrap_or_default(), expected, "{text}");
    }
    assert!(
        ["%m-%d", "%Y-%M", "%Y-%M-%d", "%F %H:%m", "%F %q", "%F %", "%F %é", "%F %I", "yyyy"]
            .iter()
            .all(|format| TimeFormat::new(format).is_err())
    );
}
