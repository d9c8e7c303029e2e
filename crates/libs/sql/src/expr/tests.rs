//! The examples of the guide and of `edges.txt`, and every function with extreme arguments.

use std::collections::BTreeMap;

use sqlparser::ast::Expr as Ast;
use sqlparser::dialect::GenericDialect;
use sqlparser::parser::Parser;

use super::functions::signatures;
use super::scalar::{Argument, compare, fit_decimal};
use super::syntax::MAX_DEPTH;
use super::tree::text_literal;
use super::*;
use crate::value::{Column, Type, Value};
use crate::{Catalog, Engine, Event, Limits, RunError, SqlError};

static GUIDE: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| {
    std::fs::read_to_string("../../../docs/reference/sql-functions.md").expect("the page exists")
});

/// Has the column `n INT`.
struct OneColumn;

impl Scope for OneColumn {
    fn resolve(&mut self, ast: &Ast) -> Result<Option<Expr>, SqlError> {
        let named = matches!(ast, Ast::Identifier(name) if name.value == "n");
        Ok(named.then_some(Expr { ty: Type::Int, kind: ExprKind::Column(0) }))
    }
}

fn bound(sql: &str) -> Result<Expr, SqlError> {
    let ast = Parser::new(&GenericDialect).try_with_sql(sql).and_then(|mut p| p.parse_expr());
    bind(&ast.expect(sql), &mut OneColumn)
}

/// The result of a query over one event with n = 7.
fn query(computed: &str, sql: &str) -> Result<(String, Type), Box<dyn std::error::Error>> {
    let mut catalog = Catalog::default();
    catalog.define(&format!(
        "CREATE SOURCE t (n INT, r ROW<a ARRAY<ROW<name STRING>>> {computed}) \
         FROM STREAM 't' WITH ('on-error' = 'skip')"
    ))?;
    let query = catalog.query(sql)?;
    let mut engine = Engine::new(&query, Limits::default());
    let data = br#"{"n": 7, "r": {"a": [{"name": "x"}]}}"#;
    engine.push(&Event { stream: "t", position: 1, data, ..Event::default() })?;
    engine.finish()?;
    let ty = query.columns()[0].ty.clone();
    Ok((engine.pop().ok_or("no row")?.row[0].to_text(&ty), ty))
}

fn run(expr: &str) -> Result<(String, Type), Box<dyn std::error::Error>> {
    query("", &format!("SELECT\n{expr} FROM t"))
}

fn eval(expr: &Expr, row: &[Value]) -> Result<Value, EvalError> {
    expr.eval(&Input::new(row, u64::MAX))
}

fn show(sql: &str) -> String {
    bound(sql).unwrap().show(&[Column { name: "n".into(), ty: Type::Int }])
}

fn examples(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.lines().filter_map(|line| line.split_once(" → "))
}

fn check(text: &str) {
    assert!(examples(text).count() > 100);
    let mut wrong = String::new();
    for (sql, expected) in examples(text) {
        match (run(sql), expected.strip_prefix("error: ")) {
            (Ok((text, ty)), _) if expected == text || expected == format!("{text} as {ty}") => {}
            (Err(error), Some(part)) if error.to_string().contains(part) => {}
            (found, _) => wrong += &format!("{sql}: expected {expected}, found {found:?}\n"),
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
}

#[test]
fn the_examples_of_the_guide_give_the_printed_results() {
    check(&GUIDE);
}

/// An outcome as a cell of the guide's table.
fn cell(outcome: &str) -> String {
    match outcome.split_once(": ") {
        Some(("refused", _)) => "refused".into(),
        Some(("error", _)) => "an error".into(),
        _ => format!("`{}`", outcome.replace('|', "\\|")),
    }
}

#[test]
fn the_guide_lists_the_differences_from_the_recorded_outcomes_of_flink() {
    const HEAD: &str = "| Expression | Quorate | Flink |\n|---|---|---|\n";
    let recorded: BTreeMap<_, _> =
        examples(include_str!("../../tests/engines/flink/expressions.recorded")).collect();
    let known = include_str!("../../tests/engines/flink/expressions.differing").lines().skip(1);
    let mut table = String::new();
    for (sql, printed) in known.map(|sql| (sql, "")).chain(examples(&GUIDE)) {
        let sql = sql.trim();
        let theirs =
            *recorded.get(sql).unwrap_or_else(|| panic!("run record-expressions for {sql}"));
        // Types are compared if the example names one.
        let (ours, theirs) = match run(sql) {
            Ok((text, ty)) if printed == format!("{text} as {ty}") => (cell(printed), theirs),
            Ok((text, _)) => {
                (cell(&text), theirs.rsplit_once(" as ").map_or(theirs, |parts| parts.0))
            }
            Err(error) if error.is::<SqlError>() => {
                (cell("refused: "), theirs.split(" as ").next().unwrap())
            }
            Err(_) => (cell("error: "), theirs.split(" as ").next().unwrap()),
        };
        let theirs = cell(theirs);
        if ours != theirs && (ours.starts_with('`') || theirs.starts_with('`')) {
            table += &format!("| {} | {ours} | {theirs} |\n", cell(sql));
        }
    }
    let (_, listed) = GUIDE.split_once(HEAD).unwrap();
    assert!(listed == table, "docs/reference/sql-functions.md must end with:\n{HEAD}{table}");
}

#[test]
fn edge_cases_give_their_values_or_errors() {
    check(include_str!("edges.txt"));
}

#[test]
fn every_function_has_an_example_in_the_guide() {
    let words = || examples(&GUIDE).flat_map(|(sql, _)| sql.split([' ', '(', '[']));
    for name in function_names() {
        assert!(words().any(|word| word == name), "{name}");
    }
}

#[test]
fn constants_are_folded_and_the_rest_is_shown_as_sql() {
    assert_eq!(show("n BETWEEN 1 + 1 AND ABS(-5)"), "n >= 2 AND n <= 5");
    for sql in [
        "(n + 1) * -(-n) - (n - 2)",
        "NOT (n IN (1, 2) OR n IS NULL)",
        "CASE n WHEN 1 THEN 'it''s' ELSE CAST(n AS STRING) END",
        "FLOOR(TO_TIMESTAMP_LTZ(n) TO DAY) + INTERVAL '90' SECOND",
        "REPEAT('a', 100000)",
        "CHR(n) SIMILAR TO 'a' ESCAPE '!' OR CHR(n) IS JSON ARRAY",
        "ROW(n, TIME '12:00:00', x'00', CAST(1.1 AS FLOAT))",
    ] {
        assert_eq!(show(sql), sql);
    }
}

#[test]
fn depth_is_bounded_and_rewrites_do_not_multiply_an_expression() {
    let chain = |link: &str, links: usize| format!("n IS NULL{}", link.repeat(links));
    let sql = chain(" NOT BETWEEN TRUE AND TRUE", MAX_DEPTH - 2);
    assert_eq!(eval(&bound(&sql).unwrap(), &[Value::Int(7)]), Ok(Value::Bool(false)));
    assert!(show(&sql).len() < 2 * sql.len());
    let error = bound(&chain(" OR TRUE", 2000)).unwrap_err();
    assert_eq!(
        error.to_string(),
        "line 1, column 1: the expression is nested more than 128 levels deep"
    );
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn the_work_of_expressions_counts_against_the_limits() {
    let heavy =
        |n: &str| format!("GREATEST({}'')", format!("REPEAT('a', 999000 + {n}), ").repeat(700));
    let patterns =
        |call: &str, count| format!("SELECT GREATEST({}TRUE) FROM t", call.repeat(count));
    for (computed, sql) in [
        ("", format!("SELECT {} FROM t", heavy("1"))),
        ("", format!("SELECT n FROM t WHERE {} = ''", heavy("n"))),
        (
            "",
            format!("SELECT 1 FROM t a LEFT JOIN t b ON a.n = b.n AND {} = CHR(b.n)", heavy("a.n")),
        ),
        (&format!(", c AS {}", heavy("n")), "SELECT n FROM t".into()),
        ("", patterns("REGEXP(REPEAT('a', 999000), '^b{50}'), ", 20)),
        ("", patterns("JSON_EXISTS(REPEAT('[', 30000) || REPEAT(']', 30000), 'lax $..a'), ", 1)),
    ] {
        let error = query(computed, &sql).unwrap_err();
        assert!(matches!(error.downcast_ref(), Some(RunError::WorkLimit { .. })), "{error}");
    }
    for (sql, reason) in [
        (format!("SELECT * FROM (VALUES ({}))", heavy("1")), "too much work"),
        (patterns("REGEXP('a', 'b'), ", 100), "too large"),
        (patterns("`REG``EXP`('a', 'b'), ", 100), "too large"),
    ] {
        let error = query("", &sql).unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}

#[test]
fn a_pattern_that_is_not_constant_counts_the_work_of_compiling_it() {
    let steps = |pattern: &str| {
        let (call, row) = (bound(&format!("REGEXP(CHR(n), {pattern})")).unwrap(), [Value::Int(97)]);
        let input = Input::new(&row, u64::MAX);
        assert_eq!(call.eval(&input), Ok(Value::Bool(true)));
        input.steps()
    };
    assert!(steps("'a'") < 10 && steps("CHR(n)") > 500);
    assert!(steps(r"CHR(n) || '\pL?'") > 10_000);
}

#[test]
fn no_spelling_makes_a_pattern_fold_the_case_of_a_large_class() {
    let flags =
        ["(?i)@", "(?i:@)", "(?x)( ?i)@", "(?x)(#c\n?i)@", "(?x:( ?si:@))", "(?P<a>(?i-s)@)"];
    let classes = [
        r"\p{Any}",
        r"\PL",
        r"[\pL]",
        r"[\D]",
        r"[a[^b]]",
        r"[[:^alpha:]]",
        r"[\x00-\x{10ffff}]",
        "[!-\u{10ffff}]",
        r"[a&&\W]",
        "(?x:[ ]a-\u{10ffff}])",
        "(?x:#[\n[]a-\u{10ffff}])",
        &"[!-\u{7ff}]".repeat(3),
    ];
    let call = |pattern: &str| bound(&format!("REGEXP('a', '{pattern}')"));
    for class in classes {
        call(&format!("{class}{{0}}")).expect(class);
        for pattern in flags.map(|flags| flags.replace('@', &format!("{class}{{0}}"))) {
            assert!(call(&pattern).expect_err(&pattern).message.contains("ignores the case"));
        }
    }
}

#[test]
fn a_union_keeps_the_longer_fraction() {
    let sql = "SELECT MIN(x) FROM (SELECT SUM(n * 1.0) x FROM t UNION ALL SELECT -0.505 FROM t)";
    assert_eq!(query("", sql).unwrap(), ("-0.505".into(), Type::Decimal(38, 3)));
}

#[test]
fn a_join_compares_decimals_without_rounding() {
    let join = |added: &str| {
        format!("SELECT COUNT(*) FROM t a JOIN t b ON CAST(a.n AS DECIMAL(38, 0)) = b.n + {added}")
    };
    assert_eq!(query("", &join("0.0")).unwrap().0, "1");
    assert_eq!(query("", &join("0.1")).unwrap().0, "0");
}

/// All sequences of so many items.
fn tuples<T: Clone>(items: &[T], length: u32) -> impl Iterator<Item = Vec<T>> {
    let base = items.len();
    (0..base.pow(length))
        .map(move |n| (0..length).map(|at| items[n / base.pow(at) % base].clone()).collect())
}

#[test]
fn like_agrees_with_its_definition() {
    fn like(text: &[char], pattern: &[char]) -> bool {
        match (pattern, text) {
            (['%', rest @ ..], _) => (0..=text.len()).any(|skip| like(&text[skip..], rest)),
            ([p, rest @ ..], [c, text @ ..]) => (*p == '_' || p == c) && like(text, rest),
            _ => pattern.is_empty() && text.is_empty(),
        }
    }
    for pattern in (0..=5).flat_map(|length| tuples(&['a', 'é', '%', '_'], length)) {
        let column = Expr { ty: Type::String, kind: ExprKind::Column(0) };
        let expr =
            Expr::call("LIKE", vec![column, text_literal(&String::from_iter(&pattern))]).unwrap();
        for text in (0..=4).flat_map(|length| tuples(&['a', 'é'], length)) {
            let row = [Value::String(String::from_iter(&text).into())];
            assert_eq!(
                eval(&expr, &row),
                Ok(Value::Bool(like(&text, &pattern))),
                "{text:?} {pattern:?}"
            );
        }
    }
}

fn is_valid(value: &Value, ty: &Type) -> bool {
    match (value, ty) {
        (Value::Null, _) | (Value::Bool(_), Type::Boolean) | (Value::String(_), Type::String) => {
            true
        }
        (Value::Int(time), Type::Date) => {
            calendar::TIMESTAMP_RANGE.contains(time) && time % calendar::DAY == 0
        }
        (Value::String(text), Type::Bytes) => text.chars().all(|c| c <= '\u{ff}'),
        (Value::Int(number), _)
            if ty.is_integer() || ty.places().is_some() || *ty == Type::Interval =>
        {
            fit_integer(*number, ty).as_ref() == Ok(value)
        }
        (Value::Decimal(time), Type::TimestampOf(4..)) => {
            time.scale() == 6 && calendar::TIMESTAMP_RANGE.contains(&value.instant().0)
        }
        (Value::Double(number), Type::Float) => {
            f64::from(*number as f32) == *number && is_valid(value, &Type::Double)
        }
        (Value::Double(number), Type::Double) => number.is_finite() && number.to_bits() != 1 << 63,
        (Value::Decimal(number), _) => {
            fit_decimal(number.clone(), ty).is_ok_and(|fit| fit.to_text(ty) == value.to_text(ty))
        }
        (Value::List(items), Type::Array(ty)) => items.iter().all(|item| is_valid(item, ty)),
        (Value::List(items), Type::Row(fields)) => {
            items.len() == fields.len()
                && items.iter().zip(&**fields).all(|(item, field)| is_valid(item, &field.ty))
        }
        (Value::List(entries), Type::Map(types, _)) => {
            let keys = || entries.iter().map(|entry| &entry.items()[0]);
            keys().is_sorted_by(|a, b| compare(a, b).is_lt())
                && keys().all(|key| !key.null() && is_valid(key, &types.0))
                && entries.iter().all(|entry| is_valid(&entry.items()[1], &types.1))
        }
        _ => false,
    }
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn extreme_arguments_give_a_valid_value_or_an_error() {
    // Calls with more arguments take only the first of these.
    let extremes = "9223372036854775807; -9223372036854775808; 1; 'é%'; ''; NULL; 'MONTH'; \
        DATE '0000-01-01'; TIMESTAMP '9999-12-31 23:59:59.999'; 'WEEK'; TRUE; 0; -1; -28; -2147483648; \
        1.7e308; -5e-324; 99999999999999999999999999999999999999; \
        -0.00000000000000000000000000000000000001; CAST(0.9 AS DECIMAL(38, 38)); \
        CAST(-9 AS DECIMAL(38, 0)); '1e2147483647'; ARRAY[1, NULL]; \
        INTERVAL '0.001' SECOND * -9223372036854775808; CAST(-128 AS TINYINT); CAST(3.4e38 AS FLOAT); \
        x'00ff'; TIME '23:59:59.999'; TIMESTAMP '9999-12-31 23:59:59.999999999'; \
        CAST(DATE '0000-01-01' AS TIMESTAMP(0)); MAP(1, 'a', -1, NULL); ROW(1, NULL); '$..*'; '[{}]'";
    let extremes: Vec<_> = extremes.split(';').map(|sql| bound(sql).unwrap()).collect();
    let mut values = 0;
    let mut check = |name: &str, arguments: &[Expr], call: Result<Expr, String>| {
        if let Ok(call) = call
            && let Ok(value) = eval(&call, &[])
        {
            assert!(is_valid(&value, &call.ty), "{name} {arguments:?} gave {call:?}");
            call.show(&[]);
            values += 1;
        }
    };
    // These suit the functions that take no integer first.
    let others = [5, 6, 1, 22, 23, 27, 28].map(|index| extremes[index].clone());
    for (name, parameters) in signatures() {
        for length in 0..=parameters.split(',').count() {
            let taken = [0, extremes.len(), extremes.len(), 11, 6][length];
            let others = tuples(&others, length as u32);
            for arguments in tuples(&extremes[..taken], length as u32).chain(others) {
                check(name, &arguments, Expr::call(name, arguments.clone()));
            }
        }
    }
    for pair in tuples(&extremes, 2) {
        check("CAST", &pair, pair[0].clone().cast(&pair[1].ty));
    }
    assert!(values > 5000, "{values}");
}

#[test]
fn no_foreign_name_hides_a_function() {
    let known = crate::Catalog::words();
    let names = super::functions::FOREIGN.iter().flat_map(|(names, _)| names.split(' '));
    // These are keywords.
    assert!(names.filter(|name| known.contains(name)).eq(["DATE", "DAY", "FIRST", "LAST"]));
    assert!(super::functions::signatures().all(|row| super::functions::instead(row.0).is_none()));
}
