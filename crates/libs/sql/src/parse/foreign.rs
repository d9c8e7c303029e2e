//! Refuses the statements of other systems by name, each with what to use instead.

use sqlparser::tokenizer::Token;

use super::reader::Reader;
use crate::error::{Result, fail};

const SOURCE: &str =
    "use CREATE SOURCE name (...) FROM STREAM 'stream' to read, and INSERT INTO STREAM to write";
const FUNCTIONS: &str = "there are only the built-in functions of the reference";
const NAMES: &str = "all definitions share one set of names; use a prefix such as `shop/orders`";
const IMMUTABLE: &str = "events never change; append a new one, or use `quorate events`";
const OPTIONS: &str = "give options in the WITH (...) of a source or of CREATE QUERY";
const ATOMIC: &str = "each statement is atomic, and a STATEMENT SET starts several queries at once";

/// The first words of statements, with commas between them, and the advice. The first match counts.
const FOREIGN: [(&str, &str); 17] = [
    ("CREATE TABLE,REPLACE TABLE,CREATE STREAM,CREATE SINK,CREATE EXTERNAL TABLE", SOURCE),
    (
        "CREATE MATERIALIZED VIEW,CREATE MATERIALIZED TABLE",
        "use INSERT INTO STREAM to keep a result current, or CREATE VIEW",
    ),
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
    ("CREATE INDEX,DROP INDEX,ANALYZE", "a query reads the events of its streams in their order"),
    ("DROP TABLE", "use DROP SOURCE"),
    ("DROP STREAM,TRUNCATE", "use `quorate events delete`"),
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

impl Reader<'_> {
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
            name.split(' ').enumerate().all(|(at, part)| words.get(at).is_some_and(|it| it == part))
        };
        for (names, advice) in FOREIGN {
            if let Some(name) = names.split(',').find(begins) {
                return fail(self.span(), format!("{name} is not supported; {advice}"));
            }
        }
        Ok(())
    }
}
