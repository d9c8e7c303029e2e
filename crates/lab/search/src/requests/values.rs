//! The values of fields, by their names. A field that is not named here gets a short text or a small
//! number. If a new command is never accepted, its fields probably need a line here.

use uuid::Uuid;

use super::schema::{Field, Message};
use quorate_proto::{AUDIT_STREAM, ELECTION_PREFIX, SHARD_PREFIX};
use quorate_types::Rng;

/// The namespaces of the two tenants.
pub const TENANTS: [&str; 2] = ["shop", "bank"];

/// The names that all features share: one of each tenant, and one outside of any namespace.
pub const NAMES: [&str; 3] = ["shop/x", "bank/x", "solo"];

/// The fourth name, which only fields that mean a stream get. After its erasure, any row that has it
/// is a leak.
pub const PERSONAL_STREAM: &str = "shop/ada";

/// Only the data and the keys of events contain this text.
pub(crate) const PAYLOAD_MARK: &str = "~ev~";

/// The issuer of the JWTs of tenants.
pub(crate) const ISSUER: &str = "a";

/// The id of the cluster.
pub const CLUSTER_ID: Uuid = Uuid::from_u128(0x5ea7c4);

/// From a step of work to beyond the longest timer, in milliseconds.
pub(super) const DURATIONS_MS: &[u64] =
    &[0, 10, 1_000, 1_000, 1_000, 2_000, 5_000, 60_000, 3_600_000, 86_400_000];

const STATEMENTS: &[&str] = &[
    "CREATE SOURCE `{1}-in` (n INT) FROM STREAM '{1}'",
    "CREATE SOURCE `{2}-in` (n INT) FROM STREAM '{2}'",
    "INSERT INTO STREAM '{1}' SELECT n FROM `{2}-in`",
    "INSERT INTO STREAM '{1}' SELECT n FROM `{2}-in`",
    "INSERT INTO STREAM '{1}' SELECT n, COUNT(*) AS total FROM `{2}-in` GROUP BY n",
    "CREATE OR REPLACE VIEW `{1}` AS SELECT n FROM `{2}-in`",
    "CREATE OR REPLACE MATERIALIZED VIEW `{1}` AS SELECT n, COUNT(*) AS total FROM `{2}-in` GROUP BY n",
    "DROP MATERIALIZED VIEW `{1}`",
    "DROP VIEW `{1}`",
    "DROP QUERY `{1}`",
    "PAUSE QUERY `{1}`",
    "RESUME QUERY `{1}`",
    "SELECT COUNT(*) FROM `{1}`",
];

/// The hash of the token with this number.
#[must_use]
pub fn token_hash(number: u8) -> Vec<u8> {
    vec![number; 32]
}

/// One of the values, of which there must be some.
pub fn pick<T: Copy>(rng: &mut Rng, values: &[T]) -> T {
    values[rng.below(values.len() as u64) as usize]
}

/// True in so many percent of the calls.
pub fn chance(rng: &mut Rng, percent: u64) -> bool {
    rng.below(100) < percent
}

/// What the values of one request have in common.
#[derive(Clone, Debug)]
pub(super) struct Setting {
    /// The name that most of its fields get.
    pub(super) focus: &'static str,
    /// A session that may exist.
    pub(super) session: u64,
    /// The time of day, in milliseconds since 1970.
    pub(super) now_ms: u64,
    pub(super) cluster_id: Uuid,
    /// Whether names get a number, so that a long list creates many objects.
    pub(super) is_wide: bool,
}

/// Whether a field names a stream, or the start of the names of streams.
pub(super) fn means_stream(message: &Message, field: &Field) -> bool {
    match &*field.name {
        "stream" | "topic" | "inputs" | "output" | "late" => true,
        "stream_prefix" | "input_prefixes" | "prefix" => true,
        "name" => message.name.contains("Topic"),
        _ => false,
    }
}

/// How likely a field that holds a text is set, in percent.
pub(super) fn text_presence(message: &Message, field: &Field) -> u64 {
    match &*field.name {
        "page_token" => 2,
        "stream" if message.name.ends_with(".Event") => 15,
        "range_end" | "schema" | "late" | "id" | "stream_prefix" => 25,
        "name" | "stream" | "group" | "topic" | "service" | "key" | "type" | "user" => 95,
        "output" | "sha256" | "sql" | "content" | "data" | "transaction_id" => 98,
        _ => 60,
    }
}

impl Setting {
    fn name(&self, rng: &mut Rng, is_stream: bool) -> String {
        let name = match self.focus {
            _ if chance(rng, 15) => pick(rng, &NAMES),
            PERSONAL_STREAM if !is_stream => NAMES[0],
            focus => focus,
        };
        match name {
            PERSONAL_STREAM => name.to_owned(),
            _ if self.is_wide => format!("{name}{}", rng.below(1_000)),
            _ => name.to_owned(),
        }
    }

    /// The value of a string or of bytes.
    pub(super) fn text(&self, rng: &mut Rng, message: &Message, field: &Field) -> Vec<u8> {
        let is_in = |part: &str| message.name.contains(part);
        let name = self.name(rng, means_stream(message, field));
        let tenant = self.focus.split_once('/').map_or(TENANTS[1], |(tenant, _)| tenant);
        let text = match &*field.role {
            "sha256" => return token_hash(rng.below(12) as u8),
            "stream_id" => return vec![rng.below(3) as u8; 16],
            "name" if is_in("Issuer") => pick(rng, &[ISSUER, ISSUER, "b"]).to_owned(),
            "issuer" => ISSUER.to_owned(),
            "name" if is_in("Binding") && field.name == "name" => {
                pick(rng, &[tenant, "a:"]).to_owned()
            }
            // Only an empty namespace can be deleted.
            "name" if is_in("Namespace") => pick(rng, &[tenant, tenant, "empty"]).to_owned(),
            "name" if is_in(".lock.") || is_in("Lock") => match rng.below(12) {
                0..4 => format!("{ELECTION_PREFIX}{name}"),
                4 => format!("{SHARD_PREFIX}{name}/{}", rng.below(2)),
                _ => name,
            },
            "name" | "role" if is_in(".auth.") && chance(rng, 30) => {
                format!("{tenant}/{}", pick(rng, &["admin", "writer", "reader", "app"]))
            }
            "stream" | "input" | "output" | "late" => match rng.below(24) {
                0 => AUDIT_STREAM.to_owned(),
                1..4 if name != PERSONAL_STREAM => format!("{name}:{}", rng.below(2)),
                _ => name,
            },
            "prefix" | "stream_prefix" | "input_prefixe" if chance(rng, 60) => format!("{tenant}/"),
            "prefix" | "stream_prefix" | "input_prefixe" | "name" | "role" | "service" => name,
            "view" => name,
            "key" if chance(rng, 40) => format!("{name}/{}", rng.below(4)),
            "key" => name,
            "range_end" => pick(rng, &["\0", "shop0", "bank0", "z"]).to_owned(),
            "request_id" => self.request_id(rng),
            "id" | "incarnation" => Uuid::from_u128(1 + u128::from(rng.below(24))).to_string(),
            "resource_id" => Uuid::from_u128(pick(rng, &[1, 1, 1, 1, 2])).to_string(),
            "cluster_id" => self.cluster_id.to_string(),
            "transaction_id" => {
                format!("{}-{:x}-{:x}", self.cluster_id.simple(), self.session, rng.below(6))
            }
            // Nothing listens on these ports, so a real node that connects is refused.
            "address" | "peer_address" | "client_address" => {
                format!("127.0.0.1:{}", 1 + rng.below(6))
            }
            "http_path" => "/".to_owned(),
            "data" | "content" => format!(r#"{{"n":{}}}"#, rng.below(3)),
            "schema" => r#"{"type":"object"}"#.to_owned(),
            "sql" => {
                let name = self.name(rng, false);
                let statement = pick(rng, STATEMENTS).replace("{1}", &name);
                statement.replace("{2}", pick(rng, &NAMES))
            }
            "value" | "state" if chance(rng, 10) => "v".repeat(rng.below(1_500) as usize),
            _ => pick(rng, &["a", "a", "b"]).to_owned(),
        };
        match &*field.name {
            "key" if message.name.ends_with(".Event") => text + PAYLOAD_MARK,
            "data" if message.name.ends_with(".Event") => {
                text.replace('}', &format!(r#","{PAYLOAD_MARK}":0}}"#))
            }
            _ => text,
        }
        .into_bytes()
    }

    fn request_id(&self, rng: &mut Rng) -> String {
        let random = u128::from(rng.next_u64());
        match rng.below(16) {
            0 => Uuid::from_u128(random % 4).to_string(),
            1..3 => format!("{}:{}:{}", self.session, 2 + rng.below(40), rng.below(3)),
            3..8 => Uuid::from_u128(random).to_string(),
            _ => {
                let version_7 = (u128::from(self.now_ms) << 80) | (7 << 76) | (2 << 62);
                Uuid::from_u128(version_7 | (random >> 2)).to_string()
            }
        }
    }
}

/// The value of an integer that no fact provides.
pub(super) fn number(rng: &mut Rng, field: &Field) -> u64 {
    if chance(rng, 2) {
        let edge = pick(rng, &[u64::MAX, u64::MAX >> 1, u32::MAX.into(), i32::MAX as u64, 1_000]);
        return edge - rng.below(2);
    }
    if field.name.contains("bytes") || field.name.ends_with("_ms") {
        return pick(rng, &[1, 40, 300, 2_000, 100_000]);
    }
    pick(rng, &[0, 1, 1, 1, 2, 2, 3, 4, 6])
}
