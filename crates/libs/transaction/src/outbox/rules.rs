//! What a row must fulfil so that the cluster accepts its event, as conditions in SQL.
//!
//! They repeat the cluster's checks of an append, and a test compares both. A condition that is NULL holds.
//! A name is all that the developer sees of a rule.

/// The name of a constraint, and its condition in PostgreSQL and in MySQL.
pub(super) struct Rule {
    pub(super) name: String,
    /// `None` if the column's type already ensures it.
    pub(super) postgres: Option<String>,
    pub(super) mysql: String,
}

/// The functions that the conditions call in PostgreSQL, where a constraint has no subquery.
pub(super) const POSTGRES_FUNCTIONS: &str = "
    CREATE OR REPLACE FUNCTION quorate_outbox_longest_tag(tags jsonb) RETURNS bigint
    LANGUAGE plpgsql IMMUTABLE STRICT AS $body$ BEGIN
        IF jsonb_typeof(tags) <> 'array' THEN RETURN NULL; END IF;
        RETURN (SELECT max(octet_length(convert_to(tag, 'UTF8')))
            FROM jsonb_array_elements_text(tags) tag);
    END $body$;
    CREATE OR REPLACE FUNCTION quorate_outbox_metadata_bytes(metadata jsonb) RETURNS bigint
    LANGUAGE plpgsql IMMUTABLE STRICT AS $body$ BEGIN
        IF jsonb_typeof(metadata) <> 'object' THEN RETURN NULL; END IF;
        RETURN (SELECT sum(octet_length(convert_to(key || value, 'UTF8')))
            FROM jsonb_each_text(metadata));
    END $body$;
    GRANT EXECUTE ON FUNCTION quorate_outbox_longest_tag, quorate_outbox_metadata_bytes TO PUBLIC;";

/// All rules. Those on the shape of JSON precede those on its size, because MariaDB keeps this order.
pub(super) fn rules() -> Vec<Rule> {
    let uuid = matches("event_id", "HEX{32}|HEX{8}(?:-HEX{4}){3}-HEX{12}");
    let names = matches("concat_ws('', stream, event_type, content_type)", r"[^\x00]*+");
    let key = matches("event_key", "(?s:.*+)");
    let data = "octet_length(data) <= 1048576";
    let mut rules = vec![
        rule("event_id_is_a_uuid", None, uuid),
        rule("text_is_utf8_without_zero_bytes", None, format!("{names} AND {key}")),
        rule(
            "stream_does_not_start_with_dollar",
            Some("ascii(stream) <> 36"),
            "ascii(stream) <> 36",
        ),
        length("stream", 1, 512),
        length("event_key", 0, 16_384),
        length("event_type", 1, 256),
        length("content_type", 0, 256),
        rule("data_has_at_most_1048576_bytes", Some(data), data),
    ];
    rules.extend(tags().into_iter().chain(metadata()));
    rules
}

fn rule(name: &str, postgres: Option<&str>, mysql: impl Into<String>) -> Rule {
    let name = format!("quorate_outbox_{name}");
    Rule { name, postgres: postgres.map(str::to_owned), mysql: mysql.into() }
}

/// The cluster counts the bytes of UTF-8, and a database of PostgreSQL may have another encoding.
fn length(column: &str, min: usize, max: usize) -> Rule {
    let bounds = if min == 0 { format!("at_most_{max}") } else { format!("{min}_to_{max}") };
    rule(
        &format!("{column}_has_{bounds}_bytes"),
        Some(&format!("octet_length(convert_to({column}, 'UTF8')) BETWEEN {min} AND {max}")),
        format!("octet_length({column}) BETWEEN {min} AND {max}"),
    )
}

fn tags() -> [Rule; 3] {
    let tag = format!(r#"_"(?:(?!\\u0000){CHARACTER})++"_"#);
    let each = (0..32)
        .map(|at| format!("octet_length(json_unquote(json_extract(tags, '$[{at}]'))) <= 256"));
    [
        rule(
            "tags_are_an_array_of_nonempty_strings",
            Some(
                r#"tags = 'null' OR jsonb_typeof(tags) = 'array'
                AND NOT tags @? 'strict $[*] ? (@.type() != "string" || @ == "")'"#,
            ),
            matches("tags", &format!(r"_(?:null|\[(?:{tag}(?:,{tag})*+|_)\])_")),
        ),
        rule("tags_are_at_most_32", Some("tags -> 32 IS NULL"), "json_length(tags) <= 32"),
        rule(
            "tags_have_at_most_256_bytes_each",
            Some("quorate_outbox_longest_tag(tags) <= 256"),
            format!("octet_length(tags) <= 256 OR {}", Vec::from_iter(each).join(" AND ")),
        ),
    ]
}

fn metadata() -> [Rule; 3] {
    let entry = format!(r#"_"{CHARACTER}*+"_:_"{CHARACTER}*+"_"#);
    // MySQL has no loop here. Once only delimiters are quotes, this joins all strings into one.
    let plain = r#"replace(replace(metadata, '\\\\', 'x'), '\\"', 'x')"#;
    let joined = format!(r#"regexp_replace(concat('"', {plain}, '"'), '"[^"]*"', '')"#);
    [
        rule(
            "metadata_is_an_object_of_strings",
            Some(
                r#"metadata = 'null' OR jsonb_typeof(metadata) = 'object'
                AND NOT metadata @? 'strict $.* ? (@.type() != "string")'"#,
            ),
            matches("metadata", &format!(r"_(?:null|\{{(?:{entry}(?:,{entry})*+|_)\}})_")),
        ),
        rule(
            "metadata_has_at_most_64_entries",
            Some(
                "jsonb_array_length(jsonb_path_query_array(metadata, 'strict $.*', '{}', true)) <= 64",
            ),
            "json_length(metadata) <= 64",
        ),
        rule(
            "metadata_has_at_most_16384_bytes",
            Some("quorate_outbox_metadata_bytes(metadata) <= 16384"),
            format!(
                r#"octet_length(metadata) <= 16384
                OR octet_length(json_unquote(concat('"', {joined}, '"'))) <= 16384"#
            ),
        ),
    ]
}

/// A pattern for characters in a string of JSON. MariaDB stores JSON as text, and its own parser accepts
/// more than RFC 8259 and the relay do.
const CHARACTER: &str = concat!(
    r#"(?:[^"\\\x00-\x1f]++|\\["\\/bfnrt]|\\u(?![dD][89a-fA-F])HEX{4}"#,
    r"|\\u[dD][89abAB]HEX{2}\\u[dD][c-fC-F]HEX{2})",
);

/// MySQL's condition that all of a text matches. `HEX` is a hexadecimal digit, and `_` JSON's white space.
fn matches(text: &str, pattern: &str) -> String {
    let pattern = pattern.replace("HEX", "[0-9a-fA-F]").replace('_', r"[\x20\t\n\r]*+");
    let pattern = format!(r"(?-i)\A(?:{pattern})\z").replace('\\', r"\\");
    format!("convert({text} USING utf8mb4) REGEXP '{pattern}'")
}
