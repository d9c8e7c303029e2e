//! Refuses the statements and clauses of other systems by name, each with what to use instead.

use sqlparser::tokenizer::Token;

use super::dialect::is_among;
use super::reader::Reader;
use crate::error::{Expected, Result, SqlError, SqlErrorKind, fail};

const SOURCE: &str =
    "use CREATE SOURCE name (...) FROM STREAM 'stream' to read, and INSERT INTO STREAM to write";
const FUNCTIONS: &str = "there are only the built-in functions of the reference";
const NAMES: &str = "all definitions share one set of names; use a prefix such as `shop/orders`";
const IMMUTABLE: &str = "events never change; append a new one, or use `quorate events`";
const OPTIONS: &str = "give options in the WITH (...) of a source or of CREATE QUERY";
const ZONES: &str =
    "use ZONE => 'Europe/Berlin' in a window function, or ts AT TIME ZONE 'Europe/Berlin'";
const ATOMIC: &str = "each statement is atomic, and a STATEMENT SET starts several queries at once";

/// The first words of statements, with commas between them, and the advice. The first match counts.
const FOREIGN: [(&str, &str); 20] = [
    ("CREATE TABLE,REPLACE TABLE,CREATE STREAM,CREATE SINK,CREATE EXTERNAL TABLE", SOURCE),
    ("CREATE MATERIALIZED TABLE", "use CREATE MATERIALIZED VIEW, which is always current"),
    (
        "REFRESH",
        "a materialized view is always current; if it is paused, use RESUME MATERIALIZED VIEW",
    ),
    ("SUBSCRIBE", "use SELECT * FROM name EMIT CHANGES"),
    (
        "CREATE FUNCTION,CREATE SYSTEM FUNCTION,DROP FUNCTION,DROP SYSTEM FUNCTION,SHOW FUNCTIONS,\
         SHOW USER FUNCTIONS,ADD JAR,REMOVE JAR,SHOW JARS,LOAD MODULE,UNLOAD MODULE,USE MODULES,\
         SHOW MODULES,CREATE MODEL,CREATE PROCEDURE,CALL",
        FUNCTIONS,
    ),
    (
        "CREATE CATALOG,CREATE DATABASE,CREATE SCHEMA,DROP CATALOG,DROP DATABASE,DROP SCHEMA,\
         SHOW CATALOGS,SHOW DATABASES,SHOW SCHEMAS,SHOW CURRENT,USE",
        NAMES,
    ),
    ("CREATE INDEX,DROP INDEX,ANALYZE", "use CREATE MATERIALIZED VIEW to look rows up by a key"),
    ("DROP TABLE", "use DROP SOURCE, DROP VIEW or DROP MATERIALIZED VIEW"),
    ("DROP STREAM", "use `quorate events delete`"),
    ("TRUNCATE", "use `quorate events delete` for a stream, or DROP MATERIALIZED VIEW for a view"),
    ("SHOW TABLES,SHOW TOPICS", "use SHOW STREAMS, SHOW SOURCES or SHOW VIEWS"),
    ("SHOW CREATE TABLE,SHOW COLUMNS", "use DESCRIBE or SHOW CREATE SOURCE"),
    ("SHOW JOBS", "use SHOW QUERIES"),
    ("STOP JOB,TERMINATE", "use PAUSE QUERY or DROP QUERY"),
    ("ALTER", "use CREATE OR REPLACE for a source or view, and RESUME QUERY ... WITH for a query"),
    ("UPDATE,DELETE,MERGE,UPSERT,INSERT OVERWRITE", IMMUTABLE),
    ("SET,RESET", OPTIONS),
    ("BEGIN,START TRANSACTION,COMMIT,ROLLBACK", ATOMIC),
    ("GRANT,REVOKE,CREATE USER,CREATE ROLE", "use `quorate user` and `quorate role`"),
    ("COMPILE PLAN,EXECUTE PLAN,EXPLAIN ANALYZE", "use EXPLAIN to see the plan of a query"),
];

/// The tokens of clauses, with commas between the clauses, and the advice. `_` is any token.
const CLAUSES: &[(&str, &str)] = &[
    (
        "EXCLUDE CURRENT ROW,EXCLUDE GROUP,EXCLUDE TIES,EXCLUDE NO OTHERS",
        "end the frame at 1 PRECEDING, or subtract the row's value",
    ),
    ("WITH TIES", "use QUALIFY RANK() OVER (ORDER BY ...) <= n"),
    ("PERCENT ROWS,PERCENT ROW", "use QUALIFY CUME_DIST() OVER (ORDER BY ...) <= fraction"),
    ("SELECT TOP _", "use LIMIT"),
    ("SELECT STREAM * _", "use EMIT CHANGES"),
    ("DISTINCT ON", "use QUALIFY ROW_NUMBER() OVER (PARTITION BY ...) = 1"),
    ("* EXCEPT ( _,* EXCLUDE,* REPLACE,CORRESPONDING", "list the columns"),
    ("GROUP BY DISTINCT,GROUP BY ALL _", "list the keys, or each of the GROUPING SETS once"),
    ("WITH ROLLUP,WITH CUBE", "use GROUP BY ROLLUP (...) or CUBE (...)"),
    ("PIVOT ( _ _", "use aggregates with FILTER"),
    ("UNPIVOT ( _ _,LATERAL VIEW", "use CROSS JOIN UNNEST"),
    ("CROSS APPLY,OUTER APPLY", "use CROSS JOIN LATERAL or LEFT JOIN LATERAL"),
    ("FOR UPDATE", IMMUTABLE),
    ("AS MATERIALIZED,AS NOT MATERIALIZED,AT LOCAL,CASCADE,RESTRICT", "leave it out"),
    ("FROM FIRST OVER _ _,FROM LAST OVER _ _", "use ARRAY_AGG(x)[n] for NTH_VALUE"),
    ("WITHIN DISTINCT", "use SELECT DISTINCT in a subquery"),
    ("ON OVERFLOW _ _", "a text that is too long is an error"),
    ("ARRAY ( SELECT", "use (SELECT ARRAY_AGG(x) FROM ...)"),
    (
        "MULTISET [ _ _,MULTISET UNION _,MULTISET INTERSECT _,MULTISET EXCEPT _,MEMBER OF _,\
         SUBMULTISET OF,IS A SET,IS NOT A SET,IS EMPTY,IS NOT EMPTY",
        "use an ARRAY and its functions",
    ),
    ("CONTAINS _,PRECEDES _,SUCCEEDS _,IMMEDIATELY _", "compare the bounds, or use OVERLAPS"),
    ("NEXT VALUE FOR", "use ROW_NUMBER, or the metadata `position`"),
    ("USING OCTETS,USING CHARACTERS", "strings are measured in characters"),
    ("TIMESTAMP WITH LOCAL TIME ZONE", "write the literal as TIMESTAMP '...'"),
    ("RETURNING", "the result is a STRING; use CAST"),
    ("WITH UNIQUE,WITHOUT UNIQUE", "the last key counts"),
    ("=>", "give the arguments by position"),
    ("SIMILAR _ ESCAPE", "use REGEXP_EXTRACT"),
    ("PASSING", "write the value in the path"),
    ("OMIT QUOTES,KEEP QUOTES", "use JSON_VALUE for a scalar"),
    (
        "UNIQUE,CHECK (,FOREIGN KEY,REFERENCES,ENFORCED",
        "a source enforces only NOT NULL; use WHERE",
    ),
    ("DEFAULT", "use COALESCE"),
    (
        "PARTITIONED BY,DISTRIBUTED BY,DISTRIBUTED INTO",
        "use FROM STREAM PREFIX for several streams",
    ),
    ("SOURCE _ LIKE", "copy the columns from SHOW CREATE SOURCE"),
    ("STREAMS LIKE,SOURCES LIKE,VIEWS LIKE,QUERIES LIKE", "use SHOW without a pattern"),
    ("DESCRIBE EXTENDED _", "use DESCRIBE or SHOW CREATE"),
    ("CHANGELOG_MODE,ESTIMATED_COST,PLAN_ADVICE,JSON_EXECUTION_PLAN", "use EXPLAIN alone"),
];

impl Reader<'_> {
    /// Names the clause in which a syntax error lies, if it is a known one.
    pub(super) fn name_clause(&self, error: SqlError) -> SqlError {
        let token = |index| self.parser.token_at(index);
        let place = (u64::from(error.line), u64::from(error.column)).into();
        let at = (0..self.tokens).find(|index| token(*index).span.start == place);
        let Some(at) = at else { return error };
        let SqlErrorKind::UnexpectedToken(expected) = error.kind else { return error };
        let fits = |(index, part): (usize, &str)| match &token(index).token {
            _ if part == "_" => true,
            word @ Token::Word(_) => is_among(word, part),
            sign => sign.to_string() == part,
        };
        for (clauses, advice) in CLAUSES {
            for clause in clauses.split(',') {
                let mut starts = (0..=at).rev().take(clause.split(' ').count());
                if let Some(start) =
                    starts.find(|start| (*start..).zip(clause.split(' ')).all(fits))
                {
                    let name = clause
                        .trim_end_matches([' ', '_', '(', '['])
                        .replace(" _ ", " ... ")
                        .replace("( ", "(");
                    let message = format!("{name} is not supported here; {advice}");
                    return SqlError::at(token(start).span, message);
                }
            }
        }
        match self.advice(at, expected) {
            Some(advice) => SqlError { message: format!("{}; {advice}", error.message), ..error },
            None => error,
        }
    }

    /// What to do about the syntax error at the token `at`, if it is a common one.
    fn advice(&self, at: usize, expected: Expected) -> Option<&'static str> {
        use Token::{Minus, SingleQuotedString as Text, Word};
        let before = |count| at.checked_sub(count).map(|index| &self.parser.token_at(index).token);
        let follows = |count, words| before(count).is_some_and(|token| is_among(token, words));
        Some(match (before(1)?, before(0)?) {
            (Text(_), Text(_)) => "join strings with ||, and write a quote in a string as ''",
            (_, Text(_)) if follows(1, "FROM JOIN") && expected == Expected::Name => {
                "write the name of a stream in backticks, and load a file with `quorate events append`"
            }
            (_, Text(_)) if follows(1, "AS") => "write an alias without quotes, or in backticks",
            (_, Token::Mod) => "write a placeholder as ?, $1 or :name",
            (Word(_), Minus)
                if follows(2, "FROM JOIN TABLE INTO STREAM DESCRIBE SOURCE VIEW QUERY") =>
            {
                "write a name with a hyphen in backticks"
            }
            _ if follows(0, "FROM")
                && expected == Expected::Parenthesis
                && follows(2, "SOURCE EXISTS") =>
            {
                "a source lists its columns: run the CREATE SOURCE that DESCRIBE STREAM 'stream' prints"
            }
            _ if follows(1, "AS") && expected == Expected::Insert => {
                "write CREATE QUERY name AS INSERT INTO STREAM 'stream' SELECT ..., or use CREATE VIEW"
            }
            _ => return None,
        })
    }

    /// Fails if a statement of another system comes next.
    pub(super) fn refuse_foreign(&self) -> Result<()> {
        let is_modifier = |word: &String| ["OR", "REPLACE", "TEMPORARY"].contains(&word.as_str());
        let mut words = (0..6).map_while(|ahead| match self.peek(ahead) {
            Token::Word(word) if word.quote_style.is_none() => Some(word.value.to_uppercase()),
            _ => None,
        });
        let first = words.next().into_iter();
        let words: Vec<_> = first.chain(words.skip_while(is_modifier)).collect();
        let begins = |name: &&str| {
            name.split(' ')
                .enumerate()
                .all(|(at, part)| words.get(at).is_some_and(|word| word == part))
        };
        if self.sees("SET TIME ZONE") || self.sees("SET 'table.local-time-zone'") {
            return fail(self.span(), format!("SET is not supported; {ZONES}"));
        }
        for (names, advice) in FOREIGN {
            if let Some(name) = names.split(',').find(begins) {
                return fail(self.span(), format!("{name} is not supported; {advice}"));
            }
        }
        Ok(())
    }
}
