//! Compares DECIMAL with integers of any size, for random types and for values at their edges.
//!
//! DuckDB cannot check this: it divides in floats. A result must be the exact one, or an overflow if
//! that does not fit the result's type. Only a quotient, an average and a CAST may be rounded.

use std::collections::BTreeMap;

use num_bigint::{BigInt, Sign};
use quorate_sql::{Engine, Event, Limits, Query, Type, write_row};

use crate::expressions::Dice;
use crate::run::Log;

/// A numerator, and a positive denominator.
type Ratio = (BigInt, BigInt);

fn ten(exponent: u8) -> BigInt {
    BigInt::from(10).pow(exponent.into())
}

fn text(digits: &BigInt, scale: u8) -> String {
    let all = format!("{:0>1$}", digits.magnitude().to_string(), usize::from(scale) + 1);
    let (whole, fraction) = all.split_at(all.len() - usize::from(scale));
    let sign = if digits.sign() == Sign::Minus { "-" } else { "" };
    format!("{sign}{whole}{}{fraction}", if scale > 0 { "." } else { "" })
}

/// The text of a number as a value of the type, if it fits.
fn fitted((above, below): &Ratio, ty: &Type, may_round: bool) -> Option<String> {
    let &Type::Decimal(precision, scale) = ty else { panic!("{ty} is no DECIMAL") };
    let scaled = above * ten(scale);
    let half = BigInt::from_biguint(above.sign(), below.magnitude().clone());
    let digits: BigInt = (2 * &scaled + half) / (2 * below);
    let is_exact = &digits * below == scaled;
    let fits = digits.magnitude() < ten(precision).magnitude() && (is_exact || may_round);
    fits.then(|| text(&digits, scale))
}

fn random_type(dice: &Dice) -> (u8, u8) {
    let precision = dice.pick(&[38, 38, 37, 19, dice.between(1, 38), dice.between(1, 38)]);
    (precision as u8, dice.pick(&[0, precision, precision / 2, dice.between(0, precision)]) as u8)
}

fn random_digits(dice: &Dice, precision: u8) -> BigInt {
    let length = dice.pick(&[precision, dice.between(1, precision.into()) as u8]);
    let size = match dice.between(0, 5) {
        0 => ten(length) - 1,
        1 => ten(length - 1) * dice.pick(&[0, 1, 5]),
        2 => ((BigInt::from(1) << dice.pick(&[63, 64, 96])) - dice.between(0, 1)) % ten(length),
        _ => (0..length).fold(BigInt::ZERO, |sum, _| sum * 10 + dice.between(0, 9)),
    };
    size * dice.pick(&[1, -1])
}

/// One of the ways to write a number in JSON.
fn json(dice: &Dice, digits: &BigInt, scale: u8) -> String {
    let plain = text(digits, scale);
    dice.pick(&[format!("\"{plain}\""), format!("{digits}e-{scale}"), plain])
}

/// The only value for one event, as JSON; None for an overflow.
fn evaluate(query: &Query, data: &str) -> Option<String> {
    let mut engine = Engine::new(query, Limits::default());
    if let Err(error) =
        engine.push(&Event { stream: "t", data: data.as_bytes(), ..Event::default() })
    {
        assert!(error.to_string().contains("overflow: "), "{error}");
        return None;
    }
    let mut out = Vec::new();
    write_row(query.columns(), &engine.pop().expect("a row").row, &mut out, usize::MAX);
    let row = String::from_utf8(out).expect("it is JSON");
    Some(row["{\"x\":".len()..row.len() - 1].to_owned())
}

/// Each expression with its value, and whether that may be rounded.
fn expressions(a: &Ratio, b: &Ratio, target: &str) -> Vec<(String, Ratio, bool)> {
    let (x, y, unit) = (&a.0 * &b.1, &b.0 * &a.1, &a.1 * &b.1);
    let whole = |number: BigInt| (number, BigInt::from(1));
    let floor = |x: &BigInt| (x - (x % &unit + &unit) % &unit) / &unit;
    let mut all = vec![
        ("a", a.clone(), false),
        ("a + b", (&x + &y, unit.clone()), false),
        ("a - b", (&x - &y, unit.clone()), false),
        ("a * b", (&a.0 * &b.0, unit.clone()), false),
        ("-ABS(a)", (-BigInt::from(a.0.magnitude().clone()), a.1.clone()), false),
        ("COALESCE(a, b)", a.clone(), false),
        ("IF(a < b, 1.0, IF(a = b, 2.0, 3.0))", whole((2 + x.cmp(&y) as i32).into()), false),
        ("FLOOR(a)", whole(floor(&x)), false),
        ("CEIL(a)", whole(-floor(&-&x)), false),
        ("ROUND(a, 3)", a.clone(), true),
        ("TRUNCATE(a, -2)", whole(&x / &unit / 100 * 100), false),
        ("CAST(a AS @)", a.clone(), true),
        ("CAST(CAST(a AS STRING) AS @)", a.clone(), true),
    ];
    if y.sign() != Sign::NoSign {
        let sign = if y.sign() == Sign::Minus { -1 } else { 1 };
        all.push(("a / b", (&x * sign, &y * sign), true));
        all.push(("a % b", (&x % &y, unit.clone()), false));
    }
    all.into_iter().map(|(sql, value, rounds)| (sql.replace('@', target), value, rounds)).collect()
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn arithmetic_is_exact_or_an_overflow() {
    let (mut values, mut overflows) = (0, 0);
    for seed in 0..150 {
        let dice = Dice::new(seed);
        let types = [(); 3].map(|()| random_type(&dice));
        let [a, b, target] = types.map(|(precision, scale)| Type::Decimal(precision, scale));
        let log = Log::new(&format!("CREATE SOURCE t (a {a}, b {b}) FROM STREAM 't'"), Vec::new());
        let mut queries = BTreeMap::new();
        for _ in 0..20 {
            let [x, y] = [0, 1].map(|n| (random_digits(&dice, types[n].0), ten(types[n].1)));
            let [first, second] = [(&x, 0), (&y, 1)].map(|(of, n)| json(&dice, &of.0, types[n].1));
            let data = format!(r#"{{"a":{first},"b":{second}}}"#);
            for (sql, value, may_round) in expressions(&x, &y, &target.to_string()) {
                let plan = || log.catalog.query(&format!("SELECT {sql} x FROM t")).expect(&sql);
                let query = queries.entry(sql.clone()).or_insert_with(plan);
                let ty = &query.columns()[0].ty;
                let expected = fitted(&value, ty, may_round);
                assert_eq!(evaluate(query, &data), expected, "{sql} as {ty} of {a}, {b}: {data}");
                // A type with digits to spare holds every result but that of a CAST.
                assert!(expected.is_some() || matches!(ty, Type::Decimal(38, _)) || *ty == target);
                *if expected.is_some() { &mut values } else { &mut overflows } += 1;
            }
        }
    }
    assert!(values > 35_000 && overflows > 2_000, "{values} values, {overflows} overflows");
}

/// `Log` also compares the changes with those of an engine that continues from the stored state.
#[test]
fn aggregates_are_exact_after_retractions_and_restarts() {
    for seed in 0..40 {
        let dice = Dice::new(seed);
        // With 30 rows, sums have up to 38 digits, and so have averages with their 6 places.
        let scale = dice.between(0, 36) as u8;
        let precision = 36.min(32 + scale);
        let rows: Vec<_> =
            (0..30).map(|_| (dice.between(0, 3), random_digits(&dice, precision))).collect();
        let events = rows.iter().zip(0..).map(|((k, x), n)| {
            ("t".to_owned(), n, format!(r#"{{"k":{k},"x":{}}}"#, json(&dice, x, scale)))
        });
        let source = format!(
            "CREATE SOURCE t (k INT, x DECIMAL(38, {scale}), p AS PROCTIME()) FROM STREAM t"
        );
        let log = Log::new(&source, events.collect());
        let result = |values: Vec<&BigInt>| {
            let sum: BigInt = values.iter().copied().sum();
            let mean = (sum.clone(), ten(scale) * values.len());
            let mean = fitted(&mean, &Type::Decimal(38, scale.max(6)), true).expect("it fits");
            let [least, most] = [values.iter().min(), values.iter().max()];
            let [least, most] = [least, most].map(|of| text(of.expect("there are rows"), scale));
            vec![text(&sum, scale), mean, least, most]
        };
        let latest: BTreeMap<_, _> = rows.iter().map(|(k, x)| (k, x)).collect();
        let frames =
            (0..rows.len()).map(|n| rows[n.saturating_sub(2)..=n].iter().map(|row| &row.1));
        for (sql, mut expected) in [
            (
                "SELECT SUM(x), AVG(x), MIN(x), MAX(x) FROM (SELECT * FROM t
                 QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY p DESC) = 1)",
                vec![result(latest.into_values().collect())],
            ),
            (
                "SELECT SUM(x) OVER w, AVG(x) OVER w, MIN(x) OVER w, MAX(x) OVER w FROM t
                 WINDOW w AS (ORDER BY p ROWS 2 PRECEDING)",
                frames.map(|frame| result(frame.collect())).collect(),
            ),
        ] {
            expected.sort();
            for mut found in [log.final_rows(sql), log.folded_changes(sql)].map(Result::unwrap) {
                found.sort();
                assert_eq!(found, expected, "seed {seed}: {sql}");
            }
        }
    }
}

#[test]
fn only_the_result_of_a_sum_has_to_fit() {
    let most = "9".repeat(38);
    let log = |signs: Vec<&str>| {
        let events = signs.iter().map(|sign| ("t".into(), 0, format!(r#"{{"x":{sign}{most}}}"#)));
        Log::new(
            "CREATE SOURCE t (x DECIMAL(38, 0), p AS PROCTIME()) FROM STREAM t",
            events.collect(),
        )
    };
    let sql = "SELECT SUM(x) FROM t GROUP BY TUMBLE(p, INTERVAL '1' HOUR)";
    let balanced = log([[""; 41].as_slice(), &["-"; 40]].concat());
    assert_eq!(balanced.folded_changes(sql).unwrap(), [[most.clone()]]);
    assert!(log(vec![""; 2]).final_rows(sql).unwrap_err().to_string().contains("overflow"));
}
