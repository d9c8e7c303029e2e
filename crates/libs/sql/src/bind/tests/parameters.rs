//! Tests of placeholders and their values.

use crate::Argument::{
    self, Bool, Bytes, Date, Decimal, Double, Int, Interval, Null, Time, Untyped,
};
use crate::{Catalog, SqlError, Type, is_read_only};

/// By position, or `name=` before an untyped value.
fn untyped(values: &[&str]) -> Vec<(String, Argument)> {
    let split = values.iter().map(|value| value.split_once('=').unwrap_or(("", value)));
    split.map(|(name, text)| (name.into(), Untyped(text.into()))).collect()
}

fn with(values: Vec<(String, Argument)>) -> Catalog {
    let mut catalog = super::catalog();
    catalog.set_parameters(values);
    catalog
}

fn plan(sql: &str, values: Vec<(String, Argument)>) -> Result<String, SqlError> {
    with(values).query(sql).map(|query| query.explain())
}

#[test]
fn a_typed_value_is_planned_as_its_literal() {
    let time = |nanos| Argument::Timestamp { seconds: 86_400, nanos };
    for (value, literal) in [
        (Null, "NULL"),
        (Bool(true), "TRUE"),
        (Int(-7), "-7"),
        (Int(i64::MIN), "-9223372036854775808"),
        (Double(0.5), "5e-1"),
        (Argument::String("'; DROP VIEW wa; -- ? :a".into()), "'''; DROP VIEW wa; -- ? :a'"),
        (Bytes(vec![0, 255]), "x'00ff'"),
        (Decimal("-12.50".into()), "-12.50"),
        (Decimal("1.2E+3".into()), "CAST(1200 AS DECIMAL(4, 0))"),
        (time(5_000_000), "TIMESTAMP '1970-01-02 00:00:00.005'"),
        (time(5_000), "TIMESTAMP '1970-01-02 00:00:00.000005'"),
        (time(5), "TIMESTAMP '1970-01-02 00:00:00.000000005'"),
        (Date("2026-12-31".into()), "DATE '2026-12-31'"),
        (Time("16:40:00.25".into()), "TIME '16:40:00.25'"),
        (Interval(-1_500), "INTERVAL '-1.5' SECOND"),
        (Untyped("007".into()), "'007'"),
    ] {
        let given = with(vec![(String::new(), value)]).query("SELECT ? AS x").unwrap();
        let written = super::catalog().query(&format!("SELECT {literal} AS x")).unwrap();
        assert_eq!(given.plan, written.plan, "{literal}");
    }
}

/// `<text|literal>` is a value without a type, and the literal that it must stand for.
#[test]
fn a_value_without_a_type_gets_that_of_its_context_wherever_a_literal_can_be() {
    for case in [
        "SELECT k FROM a WHERE k = <7|7> AND note = <007|'007'> AND v > <1.5|1.5> AND <true|TRUE>",
        "SELECT k FROM a WHERE k IN (<1|1>, <2|2>) AND v BETWEEN <3|3> AND <4|4> LIMIT <5|5> OFFSET <6|6>",
        "SELECT k FROM a WHERE note LIKE <1%|'1%'> ESCAPE <!|'!'> FETCH FIRST <2|2> ROWS ONLY",
        "SELECT k FROM a WHERE (k, note) > (<1|1>, <2|'2'>) AND (k, v) IN ((<3|3>, <4|4>), (5, 6))",
        "SELECT k FROM a WHERE (k, note) = (<1|1>, <2|'2'>) AND ts > <2026-01-31|DATE '2026-01-31'>",
        "SELECT ts - <90 s|INTERVAL '90' SECOND>, ts + INTERVAL <2|'2'> MONTH, INTERVAL <3|'3'> DAY FROM a",
        "SELECT k * <2|2>, -<3|(3)>, <ab|'ab'> || <1234|'1234'>, LEFT(note, <1|1>), NULLIF(k, <0|0>) FROM a",
        "SELECT CASE k WHEN <1|1> THEN <2|2> ELSE v END, COALESCE(<3|3>, k), CAST(<4|'4'> AS INT) FROM a",
        "SELECT ARRAY[k, v][<1|1>], ARRAY_CONTAINS(ARRAY[k], <2|2>), MAP[k, v][<3|3>] FROM a",
        "SELECT JSON_OBJECT(KEY <a|'a'> VALUE <b|'b'>, 'c':k, note:v), JSON_VALUE(note, <$.a|'$.a'>) FROM a",
        "SELECT <1|'1'>, (SELECT MAX(w) + <2|2> FROM b), <3|'3'> FROM a WHERE <4|4> IN (SELECT w FROM b)",
        "SELECT k + <1|1>, PERCENTILE(v, <0.5|0.5>), LISTAGG(note, <;|';'>) FROM a GROUP BY k + 1",
        "SELECT LAG(v, <2|2>, <0|0>) OVER w, SUM(v) OVER (w ROWS <3|3> PRECEDING) FROM a WINDOW w AS (ORDER BY ts)",
        "SELECT * FROM TUMBLE(TABLE a, DESCRIPTOR(ts), <1 h|INTERVAL '1' HOUR>, ZONE => <UTC|'UTC'>)",
        "SELECT k FROM ranked WHERE n <= <3|3> EMIT CHANGES",
        "SELECT k FROM a WHERE ts > NOW() - <1 d|INTERVAL '1' DAY> EMIT CHANGES",
        "SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES LAST(A.v, <1|1>) AS x PATTERN (A+? B? C) \
         WITHIN <5 min|INTERVAL '5' MINUTE> DEFINE A AS v > <2|2>)",
    ] {
        let case = case.replace("n <= ", "n ≤ ");
        let mut parts = case.split('<');
        let start = parts.next().unwrap();
        let parts: Vec<_> = parts.map(|part| part.split_once('|').unwrap()).collect();
        let text = |fill: &dyn Fn(usize, &str) -> String| {
            let rest = parts.iter().zip(1..).map(|((_, rest), number)| {
                let (literal, after) = rest.split_once('>').unwrap();
                fill(number, literal) + after
            });
            (start.to_owned() + &rest.collect::<String>()).replace('≤', "<=")
        };
        let expected = plan(&text(&|_, literal| literal.into()), Vec::new());
        assert!(expected.is_ok(), "{case}: {expected:?}");
        let values: Vec<_> = parts.iter().map(|(value, _)| *value).collect();
        let mut named = untyped(&values);
        named.iter_mut().zip(1..).for_each(|((name, _), number)| *name = format!("p{number}"));
        named.reverse();
        assert_eq!(plan(&text(&|_, _| "?".into()), untyped(&values)), expected, "{case}");
        assert_eq!(plan(&text(&|n, _| format!("${n}")), untyped(&values)), expected, "{case}");
        assert_eq!(plan(&text(&|n, _| format!(":p{n}")), named), expected, "{case}");
    }
}

#[test]
fn wrong_placeholders_and_values_are_refused_with_their_position() {
    let stored = "only SELECT and EXPLAIN take parameters";
    for (sql, values, column, message) in [
        ("SELECT ?, ?", &["1"][..], 11, "the parameter $2 has no value"),
        ("SELECT 1 LIMIT :n", &[], 16, "the parameter :n has no value"),
        ("SELECT ?", &["a=b"], 8, "pass one without a name; the value for :a has no placeholder"),
        ("SELECT :c", &["ada"], 8, "pass one with that name; a value without a name is only for"),
        ("SELECT :c", &["d=1"], 8, "pass one; the value for :d has no placeholder"),
        ("SELECT 1 = %s", &["1"], 12, "write a placeholder as ?, $1 or :name"),
        ("SELECT 1 = %(a)s", &["a=1"], 12, "write a placeholder as ?, $1 or :name"),
        ("SELECT $2", &["1", "2"], 1, "the parameter $1 has no placeholder"),
        ("SELECT '?' -- :a", &["a=1"], 1, "the parameter :a has no placeholder"),
        ("SHOW VIEWS", &["1"], 1, "the parameter $1 has no placeholder"),
        ("SELECT :a", &["a=1", "a=2"], 8, "the parameter :a is wrong: it has two values"),
        ("SELECT ?, :a", &["1", "a=1"], 11, "the placeholders ? and :name are mixed"),
        ("SELECT $1, ?", &["1"], 12, "the placeholders $1 and ? are mixed"),
        ("SELECT $0", &["1"], 8, "expected ?, $1 or :name, found `$0`"),
        ("SELECT * FROM ?", &["a"], 15, "a parameter stands only for a value"),
        ("SELECT k = ? FROM a", &["x"], 8, "'x' is not a valid INT"),
        ("SELECT ABS(?)", &["x"], 8, "ABS expects (number), found ('x')"),
        ("SELECT 1 LIMIT ?", &["-1"], 16, "expected a number of rows, found -1"),
        ("SELECT 1 LIMIT ?", &["1.5"], 16, "expected BIGINT for $1, found DECIMAL(2, 1)"),
        ("CREATE VIEW x AS SELECT ?", &["1"], 25, stored),
        ("CREATE TEMPORARY VIEW x AS SELECT 1 LIMIT ?", &["1"], 43, stored),
        ("CREATE MATERIALIZED VIEW x AS SELECT SUM(v) + ? FROM a", &["1"], 47, stored),
        ("CREATE SOURCE x (n INT) FROM STREAM x WITH ('types' = ?)", &["A"], 55, stored),
        ("INSERT INTO STREAM 'x' SELECT :a", &[], 31, stored),
    ] {
        let error = with(untyped(values)).statement(sql).unwrap_err();
        assert!(error.column == column && error.message.contains(message), "{sql}: {error}");
    }
    for value in [
        Double(f64::NAN),
        Decimal("1e99".into()),
        Date("2026-02-30".into()),
        Time("25:00".into()),
        Argument::Timestamp { seconds: i64::MAX, nanos: 0 },
        Argument::Timestamp { seconds: 0, nanos: -1 },
    ] {
        let error = plan("SELECT ?", vec![(String::new(), value)]).unwrap_err();
        assert!(error.message.starts_with("the parameter $1 is wrong: "), "{error}");
    }
    assert_eq!(is_read_only("SELECT ? LIMIT ?"), Ok(true));
}

#[test]
fn a_definition_never_sees_the_values_of_a_statement() {
    let mut catalog = with(untyped(&["1"]));
    catalog.insert("forged", "CREATE VIEW forged AS SELECT $1 AS x");
    let error = catalog.query("SELECT x, $1 FROM forged").unwrap_err();
    assert!(error.message.starts_with("in `forged`: only SELECT"), "{error}");
}

#[test]
fn each_use_of_a_long_value_counts_against_the_size_of_a_query() {
    let long = format!("a={}", "x".repeat(60_000));
    let sql = format!("SELECT note IN ({}) FROM a", [":a || 'x'"; 1_000].join(", "));
    assert!(plan(&sql, untyped(&[&long])).unwrap_err().message.contains("too large"));
}

#[test]
fn a_value_becomes_that_of_a_key_only_without_a_loss() {
    let text = |text: &str| Untyped(text.into());
    let micros = Argument::Timestamp { seconds: 0, nanos: 1_000 };
    for (value, ty, expected) in [
        (Int(7), Type::Decimal(5, 2), Some("7.00")),
        (Int(300), Type::TinyInt, None),
        (Double(7.0), Type::Int, Some("7")),
        (Double(0.1), Type::Float, Some("0.1")),
        (text("7.5"), Type::BigInt, None),
        (text("1.005"), Type::Decimal(5, 2), None),
        (text("007"), Type::String, Some("007")),
        (text("AP8="), Type::Bytes, Some("x'00ff'")),
        (text("2026-01-31"), Type::Timestamp, Some("2026-01-31 00:00:00.000")),
        (Argument::String("2026-01-31T01:00:00Z".into()), Type::Date, None),
        (Argument::String("7".into()), Type::Int, None),
        (micros.clone(), Type::Timestamp, None),
        (micros, Type::TimestampOf(6), Some("1970-01-01 00:00:00.000001")),
        (Null, Type::Date, Some("NULL")),
    ] {
        let found = value.to_value(&ty).map(|value| value.to_text(&ty));
        assert_eq!(found.as_deref().ok(), expected, "{value:?} as {ty}: {found:?}");
    }
}
