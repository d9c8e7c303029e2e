//! The table of all operators and scalar functions, and the choice of a row for a call.

use std::cmp::Ordering;
use std::f64::consts;

use md5::Md5;
use sha1::Sha1;
use sha2::{Sha224, Sha256, Sha384, Sha512};

use self::Rule::{Common, Compare, Custom, Fixed, Math, Part, Test, Text};
use super::calendar::{SECOND, midnight};
use super::collections::{arrays, maps, rows};
use super::convert::{coerce, unify};
use super::input::Input;
use super::scalar::{Argument, Outcome, compare, count, excerpt, finite, string};
use super::text::{encodings, printf, urls};
use super::tree::Code::{self, Binary, Lazy, Strict};
use super::tree::{Expr, Resolved, constant, constant_text, fold, prepared, readings};
use super::{formats, json, logic, numbers, patterns, strings, times};
use crate::decimal::Rounding::{HalfAwayFromZero, ToZero};
use crate::error::suggest;
use crate::value::{Type, Value};

/// How the type and the code of a call follow from its arguments.
enum Rule {
    Fixed(Type, Code),
    /// A STRING, or NULL if an argument is NULL.
    Text(fn(&[&Value]) -> Outcome),
    /// A BOOLEAN that is never NULL.
    Test(fn(&[Expr], &Input<'_>) -> Outcome),
    /// A BOOLEAN from arguments that are made comparable.
    Compare(Code),
    /// The arguments and the result have the arguments' common type.
    Common(fn(&[Expr], &Input<'_>) -> Outcome),
    /// A DOUBLE from one number.
    Math(fn(f64) -> f64),
    /// As EXTRACT.
    Part(&'static str),
    Custom(fn(&mut [Expr]) -> Resolved),
}

fn truth(value: bool) -> Outcome {
    Ok(Value::Bool(value))
}

/// Name, parameters and rule; the first row that fits is taken. `accepts` has the kinds of
/// parameters. One in brackets is optional, and `...` repeats the last one.
#[rustfmt::skip]
static TABLE: &[(&str, &str, Rule)] = &[
    ("AND", "BOOLEAN, BOOLEAN", Fixed(Type::Boolean, Lazy(logic::connect::<false>))),
    ("OR", "BOOLEAN, BOOLEAN", Fixed(Type::Boolean, Lazy(logic::connect::<true>))),
    ("NOT", "BOOLEAN", Fixed(Type::Boolean, Strict(|a| truth(*a[0] == Value::Bool(false))))),
    ("IS NULL", "any", Test(|a, row| truth(a[0].peek(row)?.null()))),
    ("IS NOT NULL", "any", Test(|a, row| truth(!a[0].peek(row)?.null()))),
    ("IS TRUE", "BOOLEAN", Test(|a, row| truth(a[0].eval(row)? == Value::Bool(true)))),
    ("IS FALSE", "BOOLEAN", Test(|a, row| truth(a[0].eval(row)? == Value::Bool(false)))),
    ("IS UNKNOWN", "BOOLEAN", Test(|a, row| truth(a[0].peek(row)?.null()))),
    ("IS DISTINCT FROM", "any, any", Compare(Lazy(|a, row| truth(a[0].peek(row)? != a[1].peek(row)?)))),
    ("=", "any, any", Compare(Binary(|a, b, _| truth(a == b)))),
    ("<>", "any, any", Compare(Binary(|a, b, _| truth(a != b)))),
    ("<", "ROW(..), ROW(..)", Custom(|a| rows::ordered(a, Ordering::is_lt))),
    ("<=", "ROW(..), ROW(..)", Custom(|a| rows::ordered(a, Ordering::is_le))),
    (">", "ROW(..), ROW(..)", Custom(|a| rows::ordered(a, Ordering::is_gt))),
    (">=", "ROW(..), ROW(..)", Custom(|a| rows::ordered(a, Ordering::is_ge))),
    ("<", "any, any", Compare(Binary(|a, b, _| truth(compare(a, b).is_lt())))),
    ("<=", "any, any", Compare(Binary(|a, b, _| truth(compare(a, b).is_le())))),
    (">", "any, any", Compare(Binary(|a, b, _| truth(compare(a, b).is_gt())))),
    (">=", "any, any", Compare(Binary(|a, b, _| truth(compare(a, b).is_ge())))),
    ("BETWEEN", "any, any, any", Compare(Lazy(logic::between))),
    ("BETWEEN SYMMETRIC", "any, any, any", Compare(Strict(logic::between_symmetric))),
    ("IN", "ROW(..), any, ...", Custom(rows::in_list)),
    ("IN", "any, any, ...", Custom(logic::in_list)),

    ("CASE", "any, any, any, ...", Custom(logic::case)),
    ("IF", "BOOLEAN, any, any", Custom(logic::case)),
    ("COALESCE", "any, ...", Common(logic::coalesce)),
    ("IFNULL", "any, any", Common(logic::coalesce)),
    ("NULLIF", "any, any", Custom(logic::null_if)),
    ("GREATEST", "any, ...", Common(|a, row| logic::extreme(a, row, Ordering::Greater))),
    ("LEAST", "any, ...", Common(|a, row| logic::extreme(a, row, Ordering::Less))),
    ("ELT", "integer, any, ...", Custom(logic::nth)),
    ("IS_ALPHA", "any", Custom(|_| strings::test(|text| text.chars().all(char::is_alphabetic), |_| false))),
    ("IS_DIGIT", "any", Custom(|_| strings::test(|text| text.bytes().all(|c| c.is_ascii_digit()), Type::is_integer))),
    ("IS_DECIMAL", "any", Custom(|_| strings::test(strings::is_decimal, Type::is_number))),
    ("TYPEOF", "any, [BOOLEAN]", Fixed(Type::String, Lazy(|a, _| string(a[0].ty.to_string())))),

    ("+", "number, number", Custom(numbers::arithmetic::<'+'>)),
    ("+", "time, INTERVAL", Custom(times::shift::<'+'>)),
    ("+", "INTERVAL, time", Custom(times::shift::<'+'>)),
    ("+", "INTERVAL, INTERVAL", Fixed(Type::Interval, Binary(numbers::integers::<'+'>))),
    ("-", "number, number", Custom(numbers::arithmetic::<'-'>)),
    ("-", "time, INTERVAL", Custom(times::shift::<'-'>)),
    ("-", "INTERVAL, INTERVAL", Fixed(Type::Interval, Binary(numbers::integers::<'-'>))),
    ("*", "number, number", Custom(numbers::arithmetic::<'*'>)),
    ("*", "INTERVAL, integer", Fixed(Type::Interval, Binary(numbers::integers::<'*'>))),
    ("*", "integer, INTERVAL", Fixed(Type::Interval, Binary(numbers::integers::<'*'>))),
    ("/", "number, number", Custom(numbers::arithmetic::<'/'>)),
    ("/", "INTERVAL, integer", Fixed(Type::Interval, Binary(numbers::integers::<'/'>))),
    ("%", "number, number", Custom(numbers::arithmetic::<'%'>)),
    ("MOD", "number, number", Custom(numbers::arithmetic::<'%'>)),
    ("unary +", "number", Common(logic::coalesce)),
    ("unary -", "number", Custom(|a| numbers::same_type(a, numbers::negate))),
    ("unary -", "INTERVAL", Custom(|a| numbers::same_type(a, numbers::negate))),
    ("ABS", "number", Custom(|a| numbers::same_type(a, numbers::abs))),
    ("SIGN", "number", Custom(numbers::sign)),
    ("FLOOR", "number", Custom(numbers::whole::<false>)),
    ("CEIL", "number", Custom(numbers::whole::<true>)),
    ("CEILING", "number", Custom(numbers::whole::<true>)),
    ("ROUND", "number, [integer]", Custom(|a| numbers::round(a, HalfAwayFromZero))),
    ("TRUNCATE", "number, [integer]", Custom(|a| numbers::round(a, ToZero))),
    ("POWER", "number, number", Fixed(Type::Double, Binary(|a, b, _| finite(a.float().powf(b.float()))))),
    ("SQRT", "number", Math(f64::sqrt)),
    ("EXP", "number", Math(f64::exp)),
    ("LN", "number", Math(f64::ln)),
    ("LOG", "number", Math(f64::ln)),
    ("LOG", "number, number", Fixed(Type::Double, Binary(|a, b, _| finite(b.float().log(a.float()))))),
    ("LOG2", "number", Math(f64::log2)),
    ("LOG10", "number", Math(f64::log10)),
    ("SIN", "number", Math(f64::sin)),
    ("COS", "number", Math(f64::cos)),
    ("TAN", "number", Math(f64::tan)),
    ("COT", "number", Math(|angle| angle.tan().recip())),
    ("SINH", "number", Math(f64::sinh)),
    ("COSH", "number", Math(f64::cosh)),
    ("TANH", "number", Math(f64::tanh)),
    ("ASIN", "number", Math(f64::asin)),
    ("ACOS", "number", Math(f64::acos)),
    ("ATAN", "number", Math(f64::atan)),
    ("ATAN2", "number, number", Fixed(Type::Double, Binary(|a, b, _| finite(a.float().atan2(b.float()))))),
    ("DEGREES", "number", Math(f64::to_degrees)),
    ("RADIANS", "number", Math(f64::to_radians)),
    ("PI", "", Fixed(Type::Double, Strict(|_| finite(consts::PI)))),
    ("E", "", Fixed(Type::Double, Strict(|_| finite(consts::E)))),

    ("||", "BYTES, BYTES", Fixed(Type::Bytes, Lazy(strings::concat))),
    ("||", "scalar, scalar", Fixed(Type::String, Lazy(strings::concat))),
    ("CONCAT", "scalar, ...", Fixed(Type::String, Lazy(strings::concat))),
    ("CONCAT_WS", "STRING, scalar, ...", Fixed(Type::String, Lazy(strings::concat_ws))),
    ("CHAR_LENGTH", "STRING", Fixed(Type::Int, Strict(|a| count(a[0].str().chars().count())))),
    ("CHARACTER_LENGTH", "STRING", Fixed(Type::Int, Strict(|a| count(a[0].str().chars().count())))),
    ("UPPER", "STRING", Text(|a| string(a[0].str().to_uppercase()))),
    ("LOWER", "STRING", Text(|a| string(a[0].str().to_lowercase()))),
    ("INITCAP", "STRING", Text(strings::initcap)),
    ("SUBSTRING", "STRING, integer, [integer]", Text(strings::substring)),
    ("LEFT", "STRING, integer", Text(strings::left)),
    ("LEFT", "BYTES, integer", Fixed(Type::Bytes, Strict(strings::left))),
    ("RIGHT", "STRING, integer", Text(strings::right)),
    ("OVERLAY", "STRING, STRING, integer, [integer]", Text(strings::overlay)),
    ("POSITION", "STRING, STRING, [integer]", Fixed(Type::Int, Strict(strings::locate))),
    ("LOCATE", "STRING, STRING, [integer]", Fixed(Type::Int, Strict(strings::locate))),
    ("INSTR", "STRING, STRING", Fixed(Type::Int, Binary(|a, b, _| strings::locate(&[b, a])))),
    ("STARTSWITH", "STRING, STRING", Fixed(Type::Boolean, Binary(|a, b, _| truth(a.str().starts_with(b.str()))))),
    ("ENDSWITH", "STRING, STRING", Fixed(Type::Boolean, Binary(|a, b, _| truth(a.str().ends_with(b.str()))))),
    ("TRIM", "STRING, [STRING]", Text(strings::trim::<true, true>)),
    ("BTRIM", "STRING, [STRING]", Text(strings::trim::<true, true>)),
    ("LTRIM", "STRING, [STRING]", Text(strings::trim::<true, false>)),
    ("RTRIM", "STRING, [STRING]", Text(strings::trim::<false, true>)),
    ("LPAD", "STRING, integer, STRING", Text(strings::pad::<true>)),
    ("RPAD", "STRING, integer, STRING", Text(strings::pad::<false>)),
    ("RPAD", "BYTES, integer, BYTES", Fixed(Type::Bytes, Strict(strings::pad::<false>))),
    ("REPEAT", "STRING, integer", Text(strings::repeat)),
    ("REPLACE", "STRING, STRING, STRING", Text(strings::replace)),
    ("REVERSE", "STRING", Text(|a| string(a[0].str().chars().rev().collect::<String>()))),
    ("SPLIT_INDEX", "STRING, STRING, integer", Text(strings::split_index)),
    ("ASCII", "STRING", Fixed(Type::Int, Strict(|a| count(a[0].str().bytes().next().map_or(0, usize::from))))),
    ("CHR", "integer", Text(strings::chr)),
    ("TRANSLATE", "STRING, STRING, STRING", Fixed(Type::String, Lazy(strings::translate))),
    ("PRINTF", "STRING, [any], ...", Fixed(Type::String, Lazy(printf::printf))),
    ("SPLIT", "STRING, STRING", Custom(arrays::split)),
    ("STR_TO_MAP", "STRING, [STRING], [STRING]", Custom(maps::from_text)),
    ("LIKE", "STRING, STRING, [STRING]", Custom(patterns::like)),
    ("SIMILAR TO", "STRING, STRING, [STRING]", Custom(patterns::similar)),
    ("REGEXP", "STRING, STRING", Custom(patterns::regexp)),
    ("REGEXP_COUNT", "STRING, STRING", Custom(patterns::regexp_count)),
    ("REGEXP_INSTR", "STRING, STRING", Custom(patterns::regexp_instr)),
    ("REGEXP_SUBSTR", "STRING, STRING", Custom(patterns::regexp_substr)),
    ("REGEXP_EXTRACT", "STRING, STRING, [integer]", Custom(patterns::regexp_extract)),
    ("REGEXP_EXTRACT_ALL", "STRING, STRING, [integer]", Custom(patterns::regexp_extract_all)),
    ("REGEXP_REPLACE", "STRING, STRING, STRING", Custom(patterns::regexp_replace)),

    ("BIN", "integer", Text(|a| string(format!("{:b}", a[0].int())))),
    ("HEX", "integer", Text(|a| string(format!("{:X}", a[0].int())))),
    ("HEX", "STRING or BYTES", Custom(encodings::to_hex)),
    ("UNHEX", "STRING", Fixed(Type::Bytes, Strict(encodings::from_hex))),
    ("TO_BASE64", "STRING or BYTES", Custom(encodings::to_base64)),
    ("FROM_BASE64", "STRING", Text(encodings::from_base64)),
    ("ENCODE", "STRING, STRING", Fixed(Type::Bytes, Strict(encodings::encode))),
    ("DECODE", "BYTES, STRING", Text(encodings::decode)),
    ("URL_ENCODE", "STRING", Text(urls::encode)),
    ("URL_DECODE", "STRING", Text(urls::decode)),
    ("PARSE_URL", "STRING, STRING, [STRING]", Text(urls::parse)),
    ("MD5", "STRING or BYTES", Custom(encodings::hash::<Md5>)),
    ("SHA1", "STRING or BYTES", Custom(encodings::hash::<Sha1>)),
    ("SHA224", "STRING or BYTES", Custom(encodings::hash::<Sha224>)),
    ("SHA256", "STRING or BYTES", Custom(encodings::hash::<Sha256>)),
    ("SHA384", "STRING or BYTES", Custom(encodings::hash::<Sha384>)),
    ("SHA512", "STRING or BYTES", Custom(encodings::hash::<Sha512>)),
    ("SHA2", "STRING or BYTES, integer", Custom(encodings::sha2)),

    ("IS JSON", "STRING, constant STRING", Test(json::read::is_json)),
    ("JSON_EXISTS", "STRING, constant STRING, [clause]", Custom(json::read::json_exists)),
    ("JSON_VALUE", "STRING, constant STRING, [clause], ...", Custom(json::read::json_value)),
    ("JSON_QUERY", "STRING, constant STRING, [clause], ...", Custom(json::read::json_query)),
    ("JSON", "STRING", Custom(json::read::json)),
    ("JSON_STRING", "any, [clause]", Custom(json::write::json_string)),
    ("JSON_OBJECT", "clause, ...", Fixed(Type::String, Lazy(json::write::json_object))),
    ("JSON_ARRAY", "clause, ...", Fixed(Type::String, Lazy(json::write::json_array))),
    ("JSON_QUOTE", "STRING", Text(json::write::quote)),
    ("JSON_UNQUOTE", "STRING", Text(json::read::unquote)),

    ("EXTRACT", "unit, time", Custom(|a| times::extract(constant_text(&a[0]), a))),
    ("EXTRACT", "unit, INTERVAL", Custom(times::field)),
    ("YEAR", "time", Part("YEAR")),
    ("QUARTER", "time", Part("QUARTER")),
    ("MONTH", "time", Part("MONTH")),
    ("WEEK", "time", Part("WEEK")),
    ("DAYOFYEAR", "time", Part("DOY")),
    ("DAYOFMONTH", "time", Part("DAY")),
    ("DAYOFWEEK", "time", Part("DOW")),
    ("HOUR", "time", Part("HOUR")),
    ("MINUTE", "time", Part("MINUTE")),
    ("SECOND", "time", Part("SECOND")),
    ("FLOOR", "time, unit", Custom(times::whole::<false>)),
    ("CEIL", "time, unit", Custom(times::whole::<true>)),
    ("TIMESTAMPADD", "unit, integer, time", Custom(times::add)),
    ("TIMESTAMPDIFF", "unit, time, time", Custom(times::difference)),
    ("OVERLAPS", "time, time or INTERVAL, time, time or INTERVAL", Custom(times::overlaps)),
    ("DATE_FORMAT", "STRING, STRING", Custom(|a| coerce(&mut a[0], &Type::Timestamp).and(formats::format(a, 1, true)))),
    ("DATE_FORMAT", "time, STRING", Custom(|a| formats::format(a, 1, false))),
    ("FROM_UNIXTIME", "integer, [STRING]", Custom(|a| formats::format(a, SECOND, true))),
    ("CONVERT_TZ", "STRING, STRING, STRING", Custom(super::zones::convert)),
    ("CONVERT_TZ", "time, STRING, STRING", Custom(super::zones::convert)),
    ("TO_TIMESTAMP_LTZ", "number, [integer]", Custom(times::from_number)),
    ("TO_TIMESTAMP_LTZ", "STRING, [STRING]", Custom(|a| formats::parse(a, Type::Timestamp, |time| time))),
    ("TO_TIMESTAMP_LTZ", "STRING, STRING, STRING", Custom(super::zones::parse)),
    ("TO_TIMESTAMP", "STRING, [STRING]", Custom(|a| formats::parse(a, Type::Timestamp, |time| time))),
    ("TO_DATE", "STRING, [STRING]", Custom(|a| formats::parse(a, Type::Date, midnight))),
    ("UNIX_TIMESTAMP", "STRING, [STRING]", Custom(|a| formats::parse(a, Type::BigInt, |time| time.div_euclid(SECOND)))),

    ("ARRAY", "any, ...", Custom(arrays::array)),
    ("[]", "ARRAY, integer", Custom(arrays::element)),
    ("CARDINALITY", "ARRAY", Fixed(Type::Int, Strict(|a| count(a[0].items().len())))),
    ("ARRAY_CONTAINS", "ARRAY, any", Custom(arrays::contains)),
    ("ARRAY_JOIN", "ARRAY, STRING, [STRING]", Custom(arrays::join)),
    ("ARRAY_POSITION", "ARRAY, any", Custom(arrays::position)),
    ("ARRAY_APPEND", "ARRAY, any", Custom(arrays::add::<false>)),
    ("ARRAY_PREPEND", "ARRAY, any", Custom(arrays::add::<true>)),
    ("ARRAY_REMOVE", "ARRAY, any", Custom(arrays::remove)),
    ("ARRAY_REVERSE", "ARRAY", Custom(arrays::reverse)),
    ("ARRAY_SLICE", "ARRAY, integer, [integer]", Custom(arrays::slice)),
    ("ARRAY_SORT", "ARRAY, [BOOLEAN], [BOOLEAN]", Custom(arrays::sort)),
    ("ARRAY_MAX", "ARRAY", Custom(|a| arrays::extreme(a, Ordering::Greater))),
    ("ARRAY_MIN", "ARRAY", Custom(|a| arrays::extreme(a, Ordering::Less))),
    ("ARRAY_CONCAT", "ARRAY, ...", Common(arrays::concat)),
    ("ARRAY_DISTINCT", "ARRAY", Custom(|a| arrays::set(a, arrays::union))),
    ("ARRAY_UNION", "ARRAY, ARRAY", Custom(|a| arrays::set(a, arrays::union))),
    ("ARRAY_INTERSECT", "ARRAY, ARRAY", Custom(|a| arrays::set(a, arrays::intersect))),
    ("ARRAY_EXCEPT", "ARRAY, ARRAY", Custom(|a| arrays::set(a, arrays::except))),
    ("ELEMENT", "ARRAY", Custom(arrays::only_element)),

    ("ROW", "any, ...", Custom(rows::construct)),
    ("MAP", "any, any, ...", Custom(maps::construct)),
    ("[]", "MAP, any", Custom(maps::element)),
    ("CARDINALITY", "MAP", Fixed(Type::Int, Strict(|a| count(a[0].items().len())))),
    ("MAP_FROM_ARRAYS", "ARRAY, ARRAY", Custom(maps::from_arrays)),
    ("MAP_KEYS", "MAP", Custom(maps::parts::<0>)),
    ("MAP_VALUES", "MAP", Custom(maps::parts::<1>)),
    ("MAP_ENTRIES", "MAP", Custom(maps::entries)),
    ("MAP_UNION", "MAP, ...", Custom(maps::union)),
];

/// The functions that `bind` checks, because they need an operator.
pub(crate) const AGGREGATES: &[&str] = &[
    "COUNT",
    "SUM",
    "AVG",
    "MIN",
    "MAX",
    "STDDEV",
    "STDDEV_POP",
    "STDDEV_SAMP",
    "VARIANCE",
    "VAR_POP",
    "VAR_SAMP",
    "MEDIAN",
    "PERCENTILE",
    "PERCENTILE_CONT",
    "PERCENTILE_DISC",
    "FIRST_VALUE",
    "LAST_VALUE",
    "LISTAGG",
    "STRING_AGG",
    "ARRAY_AGG",
    "COLLECT",
    "JSON_ARRAYAGG",
    "JSON_OBJECTAGG",
];
pub(crate) const WINDOW_FUNCTIONS: &[&str] =
    &["ROW_NUMBER", "RANK", "DENSE_RANK", "PERCENT_RANK", "CUME_DIST", "NTILE", "LAG", "LEAD"];

/// For completion.
pub(crate) fn function_names() -> Vec<&'static str> {
    let mut names: Vec<_> =
        signatures().map(|(name, _)| name).chain(["CAST", "TRY_CAST", "SUBSTR"]).collect();
    names.retain(|name| name.starts_with(char::is_uppercase) && !name.contains(' '));
    names.sort_unstable();
    names.dedup();
    names
}

/// The name and parameters of each row.
pub(super) fn signatures() -> impl Iterator<Item = (&'static str, &'static str)> {
    TABLE.iter().map(|(name, parameters, _)| (*name, *parameters))
}

/// The type as which a kind of parameter takes an argument, if it does.
fn accepts(kind: &str, argument: &Expr) -> Option<Type> {
    if let Some(all) = readings(argument)
        && !matches!(kind, "any" | "clause")
    {
        // Many texts are also Base64, and every one is a STRING.
        let mut others = all.iter().rev().filter(|reading| reading.ty != Type::Bytes);
        return others.find_map(|reading| accepts(kind, reading));
    }
    let ty = &argument.ty;
    match (kind, ty) {
        // The other arguments decide.
        _ if readings(argument).is_some() => Some(Type::Null),
        ("unit" | "constant STRING", _) => {
            matches!(constant(argument), Some(Value::String(_))).then_some(Type::String)
        }
        ("any" | "clause", _)
        | ("integer", Type::TinyInt | Type::SmallInt | Type::Int | Type::BigInt)
        | ("time", Type::Date | Type::Time(_) | Type::Timestamp | Type::TimestampOf(_))
        | ("BYTES", Type::Bytes)
        | ("MAP", Type::Map(..) | Type::Null)
        | ("ARRAY", Type::Array(_) | Type::Null) => Some(ty.clone()),
        ("number" | "integer", Type::Null) => Some(Type::Int),
        ("number", _) if ty.is_number() => Some(ty.clone()),
        ("time", Type::String | Type::Null) => Some(Type::Timestamp),
        ("ROW(..)", _) => rows::fields(argument).map(|_| ty.clone()),
        ("scalar", _) if ty.is_nested() => None,
        ("scalar", _) | ("STRING", Type::String | Type::Null) => Some(Type::String),
        ("BOOLEAN", Type::Boolean | Type::Null) => Some(Type::Boolean),
        ("INTERVAL", Type::Interval | Type::Null) => Some(Type::Interval),
        _ => {
            kind.split_once(" or ").and_then(|(a, b)| accepts(a, argument).or(accepts(b, argument)))
        }
    }
}

fn accept_all(parameters: &str, arguments: &[Expr]) -> Option<Vec<Type>> {
    let mut kinds = parameters.trim_end_matches(", ...").split_terminator(", ");
    let repeated = if parameters.ends_with("...") { kinds.clone().last() } else { None };
    let types = arguments
        .iter()
        .map(|argument| accepts(kinds.next().or(repeated)?.trim_matches(['[', ']']), argument));
    let types = types.collect::<Option<Vec<_>>>()?;
    let is_rest_optional = kinds.all(|kind| kind.starts_with('['));
    is_rest_optional.then_some(types)
}

impl Expr {
    /// Applies the function or operator with this `Function::name`.
    pub(crate) fn call(name: &str, mut arguments: Vec<Self>) -> Result<Self, String> {
        // As single equations, the fields can become the keys of a join.
        if let ("=" | "<>", [a, b]) = (name, &arguments[..])
            && let Some((a, b)) = rows::fields(a).zip(rows::fields(b))
            && a.len() == b.len()
        {
            let pairs = a.into_iter().zip(b).map(|(a, b)| Self::call(name, vec![a, b]));
            let connective = if name == "=" { "AND" } else { "OR" };
            return Self::balanced(connective, pairs.collect::<Result<_, _>>()?);
        }
        let (name, rule, types) = (TABLE.iter().filter(|row| row.0 == name))
            .find_map(|(name, parameters, rule)| {
                Some((name, rule, accept_all(parameters, &arguments)?))
            })
            .ok_or_else(|| refusal(name, &arguments))?;
        let mut typed = arguments.iter_mut().zip(&types).filter(|(_, ty)| **ty != Type::Null);
        typed.try_for_each(|(argument, ty)| coerce(argument, ty))?;
        let (ty, code) = match rule {
            Fixed(ty, code) => (ty.clone(), code.clone()),
            Text(code) => (Type::String, Strict(*code)),
            Test(code) => (Type::Boolean, Lazy(*code)),
            Compare(code) => {
                logic::comparable(&mut arguments).map(|()| (Type::Boolean, code.clone()))?
            }
            Common(code) => (unify(&mut arguments)?, Lazy(*code)),
            Math(code) => prepared(Type::Double, move |a| finite(code(a[0].float())))?,
            Part(part) => times::extract(part, &arguments)?,
            Custom(resolve) => resolve(&mut arguments)?,
        };
        Ok(fold(name, ty, code, arguments))
    }

    /// Connects one or more operands in a tree of the least height.
    fn balanced(name: &str, mut operands: Vec<Self>) -> Result<Self, String> {
        if operands.len() == 1 {
            return Ok(operands.remove(0));
        }
        let right = operands.split_off(operands.len().div_ceil(2));
        Self::call(name, vec![Self::balanced(name, operands)?, Self::balanced(name, right)?])
    }
}

/// How a number becomes a TIMESTAMP.
pub(crate) const FROM_NUMBER: &str =
    "TO_TIMESTAMP_LTZ(n, 3) for milliseconds since 1970, or TO_TIMESTAMP_LTZ(n, 0) for seconds";

/// The functions and operators of other systems, with spaces between them, and what to use instead.
pub(super) const FOREIGN: &[(&str, &str)] = &[
    ("LENGTH LEN", "CHAR_LENGTH(text)"),
    ("POW ^", "POWER(x, y)"),
    ("ARRAY_LENGTH ARRAY_SIZE", "CARDINALITY(array)"),
    ("COUNT_IF COUNTIF", "COUNT(*) FILTER (WHERE condition)"),
    ("DATE_TRUNC TIME_BUCKET", "FLOOR(ts TO HOUR), or a TUMBLE window"),
    ("STRFTIME TO_CHAR", "DATE_FORMAT(ts, 'yyyy-MM-dd')"),
    ("DATE", "CAST(x AS DATE)"),
    ("DAY", "DAYOFMONTH(ts)"),
    ("DATEDIFF DATE_DIFF", "TIMESTAMPDIFF(DAY, from, to)"),
    ("DATEADD DATE_ADD", "TIMESTAMPADD(DAY, n, ts)"),
    ("SPLIT_PART", "SPLIT_INDEX(text, separator, index), which counts from 0"),
    ("JSON_EXTRACT JSON_EXTRACT_STRING GET_JSON_OBJECT -> ->>", "JSON_VALUE(text, '$.field')"),
    ("NVL", "COALESCE(x, y)"),
    ("ARG_MAX MAX_BY", "QUALIFY ROW_NUMBER() OVER (PARTITION BY key ORDER BY x DESC) = 1"),
    ("ARG_MIN MIN_BY", "QUALIFY ROW_NUMBER() OVER (PARTITION BY key ORDER BY x) = 1"),
    ("BOOL_OR", "COUNT(*) FILTER (WHERE condition) > 0"),
    ("BOOL_AND", "COUNT(*) FILTER (WHERE NOT condition) = 0"),
    ("FIRST", "FIRST_VALUE(x) outside of MATCH_RECOGNIZE"),
    ("LAST", "LAST_VALUE(x) outside of MATCH_RECOGNIZE"),
    ("UNNEST EXPLODE", "FROM t, UNNEST(array) AS u (element)"),
    ("~ ~* !~ !~*", "REGEXP(text, pattern)"),
];

/// What to use instead of a function or operator of another system.
pub(super) fn instead(name: &str) -> Option<&'static str> {
    FOREIGN.iter().find(|(names, _)| names.split(' ').any(|known| known == name)).map(|row| row.1)
}

/// Why no row fits.
fn refusal(name: &str, arguments: &[Expr]) -> String {
    let unrepeatable = |instead: &str| {
        format!(
            "{name} is not supported, because a replay of the events must give the same result; {instead}"
        )
    };
    let forms: Vec<_> =
        signatures().filter(|row| row.0 == name).map(|row| format!("({})", row.1)).collect();
    match (name, arguments) {
        ("RAND" | "RANDOM" | "RAND_INTEGER" | "UUID", _) => {
            unrepeatable("derive the value from the event's position")
        }
        ("PARSE_JSON" | "TRY_PARSE_JSON", _) => {
            format!(
                "{name} is not supported, because there is no VARIANT; use JSON_VALUE or JSON_QUERY"
            )
        }
        ("OBJECT_OF" | "OBJECT_UPDATE", _) => {
            format!("{name} is not supported, because its types are classes of Java; use ROW")
        }
        ("CURRENT_DATABASE" | "CURRENT_CATALOG", _) => {
            format!("{name} is not supported, because all names share one catalog; use a constant")
        }
        ("TO_TIMESTAMP", [number]) if number.ty.is_number() => {
            format!("{name} reads text, found {}; use {FROM_NUMBER}", number.ty)
        }
        ("-", [a, b]) if a.ty.places().and(b.ty.places()).is_some() => {
            "cannot subtract timestamps; for recent rows, write `ts > NOW() - INTERVAL '1' HOUR`, \
             and for a difference, TIMESTAMPDIFF(SECOND, from, to)"
                .into()
        }
        _ if forms.is_empty() => {
            let others = [AGGREGATES, WINDOW_FUNCTIONS, &["PROCTIME", "GROUPING", "NOW"]].concat();
            let mut hint = suggest(name, others.into_iter().chain(function_names()));
            if hint.is_empty() {
                hint = "; user-defined functions are not supported; see docs/reference/sql-functions.md".into();
            } else {
                hint += " User-defined functions are not supported";
            }
            format!("unknown function `{name}`{hint}")
        }
        _ => {
            let show = |argument: &Expr| match readings(argument) {
                Some(all) => excerpt(constant_text(&all[0])),
                None => argument.ty.to_string(),
            };
            let found: Vec<_> = arguments.iter().take(8).map(show).collect();
            format!("{name} expects {}, found ({})", forms.join(" or "), found.join(", "))
        }
    }
}
