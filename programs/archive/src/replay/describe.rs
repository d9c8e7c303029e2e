//! Describes an entry by applying it: who asked for what, and how it ended.
//!
//! Names come from the grants that each command must declare, so a new command needs no line here.
//! Nothing here reads a value, a secret, or the message of a refusal.

use std::{collections::HashMap, fmt, mem::Discriminant, sync::LazyLock};

use prost::Message as _;
use serde_json::{Value, json};

use super::{fault::Fault, point::Point, state::Replay};
use crate::archive::Moment;
use quorate_proto::{
    auth::v1::{Access, Kind},
    command::v1::{Command, command::Op, outcome::Result as Answer, outline},
};
use quorate_raft::Payload;
use quorate_state_machine::{
    Applied, ChangeKind, Keyspace, Names, Requirement, Requires as _, policy,
};

/// The names of the commands: those of their variants.
static COMMANDS: LazyLock<HashMap<Discriminant<Op>, String>> = LazyLock::new(|| {
    let name = |op: &Op| format!("{op:?}").chars().take_while(|&letter| letter != '(').collect();
    Op::all().map(|op| (std::mem::discriminant(&op), name(&op))).collect()
});

/// The name of a command that is spelled in any case, with or without `-` and `_`.
pub(super) fn parse_command(text: &str) -> Result<String, String> {
    let wanted = text.replace(['-', '_'], "");
    let found = COMMANDS.values().find(|name| name.eq_ignore_ascii_case(&wanted));
    found.cloned().ok_or_else(|| "use a name from the column COMMAND, such as DeleteRange".into())
}

/// An entry that was applied.
pub(super) struct Described {
    pub(super) at: Moment,
    /// `None` for the cluster's own entries.
    pub(super) user: Option<String>,
    pub(super) command: &'static str,
    /// What it may change.
    pub(super) objects: Vec<Object>,
    /// Whether only the cluster or an archiver needs it.
    pub(super) is_upkeep: bool,
    pub(super) ending: Ending,
}

/// Names of one kind.
#[derive(Debug, PartialEq)]
pub(super) struct Object {
    pub(super) kind: &'static str,
    pub(super) names: Names<'static>,
}

/// How a command has ended.
#[derive(Debug, PartialEq)]
pub(super) enum Ending {
    Done,
    /// A comparison of a transaction did not hold.
    Unmatched,
    /// Its caller waits for a later entry.
    Waits,
    Refused(String),
    /// No call waited for it, so it has no outcome.
    Unknown,
}

impl Replay {
    /// Applies and describes the next entry; `None` if the archive has none through `until`.
    pub(super) async fn describe_next(&mut self, until: Point) -> Result<Option<Described>, Fault> {
        let index = self.at().index + 1;
        let offset = self.head().time_offset;
        if matches!(until, Point::Index(last) if last < index) {
            return Ok(None);
        }
        let Some(entry) = self.peek().await? else { return Ok(None) };
        if until.is_before(Moment { index, time_ms: entry.time.before(offset).as_millis() }) {
            return Ok(None);
        }
        let (kind, command) = match &entry.payload {
            Payload::Noop => ("NewLeader", Command::default()),
            Payload::Membership(_) => ("Membership", Command::default()),
            Payload::Command(data) => {
                // This name is shown only if the command has no operation that can be decoded.
                ("Malformed", Command::decode(data.clone()).unwrap_or_default())
            }
        };
        let user = self.user_of(&command)?;
        let Some(applied) = self.advance(Point::Index(index)).await? else { return Ok(None) };
        let ending = ending_of(&command, &applied);
        let op = command.op;
        let (mut objects, is_upkeep) = op.as_ref().map_or((Vec::new(), true), objects_of);
        let deleted = deleted_with_sessions(op.as_ref(), &applied);
        let is_upkeep = is_upkeep && deleted.is_empty();
        objects.extend(deleted);
        let command = op.as_ref().map_or(kind, |op| &COMMANDS[&std::mem::discriminant(op)]);
        Ok(Some(Described { at: self.at(), user, command, objects, is_upkeep, ending }))
    }

    /// The caller's name before its command, which may delete it.
    fn user_of(&self, command: &Command) -> Result<Option<String>, Fault> {
        let Some(actor) = command.actor else { return Ok(None) };
        let rights = self.view().rights_of_caller(actor, command.jwt.as_ref())?;
        Ok(Some(match &command.jwt {
            _ if rights.is_known() => rights.user().to_owned(),
            Some(jwt) => format!("{}:{}", jwt.issuer, jwt.subject),
            // Its credential was revoked while the command was in flight.
            None if actor.user_id != 0 => format!("#{}", actor.user_id),
            None => rights.user().to_owned(),
        }))
    }
}

/// What a command may change, and whether it is upkeep.
fn objects_of(op: &Op) -> (Vec<Object>, bool) {
    let mut objects = Vec::new();
    let mut is_upkeep = matches!(op, Op::ReportArchive(_));
    op.requires(&mut |requirement| {
        let (kind, names) = match requirement {
            Requirement::Grant(grant) if grant.access == Access::Read => return,
            Requirement::Grant(grant) if grant.kind == Kind::Cluster => return,
            Requirement::Grant(grant) => (grant.kind.word(), grant.names),
            Requirement::Partitions { topic, .. } => ("topic", Names::exact(topic)),
            Requirement::User(name) => ("user", Names::exact(name)),
            Requirement::Role(name) => ("role", Names::exact(name)),
            Requirement::Node => {
                is_upkeep = true;
                return;
            }
            _ => return,
        };
        objects.push(Object { kind, names: names.into_owned() });
    });
    // What follows an account are the grants that its caller gives away, not what it changes.
    if objects.first().is_some_and(|first| ["user", "role"].contains(&first.kind)) {
        objects.truncate(1);
    }
    objects.dedup();
    let subject = policy(op).subject;
    if objects.is_empty() && !subject.is_empty() {
        objects.push(Object { kind: "name", names: Names::exact(subject).into_owned() });
    }
    (objects, is_upkeep)
}

/// The keys that ended with sessions, which no request names.
fn deleted_with_sessions(op: Option<&Op>, applied: &Applied) -> Vec<Object> {
    let ends_sessions = matches!(op, Some(Op::CloseSession(_) | Op::ExpireSessions(_)));
    let changes = applied.changes.iter().filter(|change| {
        ends_sessions && change.keyspace == Keyspace::User && change.kind != ChangeKind::Put
    });
    let kind = Kind::Key.word();
    changes
        .map(|change| Object { kind, names: Names::exact(&change.kv.key).into_owned() })
        .collect()
}

fn ending_of(command: &Command, applied: &Applied) -> Ending {
    let is_own = |origin| Some(origin) == command.origin;
    let outcome = applied.outcomes.iter().rfind(|(origin, _)| is_own(*origin));
    let matched = |succeeded| if succeeded { Ending::Done } else { Ending::Unmatched };
    match outcome.and_then(|(_, outcome)| outcome.result.as_ref()) {
        Some(Answer::Refusal(refusal)) => {
            Ending::Refused(refusal.reason().as_str_name().replacen("REASON_", "", 1))
        }
        Some(Answer::Txn(txn)) => matched(txn.succeeded),
        Some(Answer::Write(write)) => matched(write.succeeded),
        Some(Answer::Outline(large)) => match &large.response {
            Some(outline::Response::Txn(txn)) => matched(txn.succeeded),
            _ => Ending::Done,
        },
        Some(_) => Ending::Done,
        None if applied.parked.iter().any(|(origin, _)| is_own(*origin)) => Ending::Waits,
        None => Ending::Unknown,
    }
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("ok"),
            Self::Unmatched => f.write_str("unmatched"),
            Self::Waits => f.write_str("waits"),
            Self::Refused(reason) => write!(f, "refused:{reason}"),
            Self::Unknown => f.write_str("-"),
        }
    }
}

impl Object {
    pub(super) fn json(&self) -> Value {
        let kind = self.kind;
        match &self.names {
            Names::Exact(name) => json!({ "kind": kind, "name": text(name) }),
            Names::Prefix(prefix) => json!({ "kind": kind, "prefix": text(prefix) }),
            Names::Range(range) => {
                let to = range.end.as_deref().map(text);
                json!({ "kind": kind, "from": text(&range.start), "to": to })
            }
        }
    }
}

impl fmt::Display for Object {
    /// Names are quoted, because a tenant chooses them and a terminal shows them.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.kind;
        match &self.names {
            Names::Exact(name) => write!(f, "{kind} {:?}", text(name)),
            Names::Prefix(prefix) => write!(f, "{kind} prefix {:?}", text(prefix)),
            Names::Range(range) => {
                write!(f, "{kind} from {:?}", text(&range.start))?;
                range.end.iter().try_for_each(|end| write!(f, " to {:?}", text(end)))
            }
        }
    }
}

fn text(name: &[u8]) -> String {
    std::str::from_utf8(name).map_or_else(|_| name.escape_ascii().to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_has_its_own_name_and_can_be_described() {
        for op in Op::all() {
            let name = &COMMANDS[&std::mem::discriminant(&op)];
            assert_eq!(COMMANDS.values().filter(|other| *other == name).count(), 1, "{name}");
            assert_eq!(parse_command(&name.to_lowercase()).as_ref(), Ok(name));
            objects_of(&op);
        }
        assert_eq!(parse_command("delete-range").as_deref(), Ok("DeleteRange"));
    }
}
