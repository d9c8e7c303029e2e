//! Feature levels: which level a command needs (decision 26).
//!
//! `levels.txt` is the only list of what each level introduced. Commands are checked in their encoded
//! form, because decoding drops unknown fields. The leader does that once, and records the level in
//! the entry. The state machine only compares that number.

use std::{collections::BTreeMap, sync::LazyLock};

use bytes::Bytes;
use prost::{
    Message as _,
    encoding::{WireType, decode_key, decode_varint},
};

use quorate_proto::command::v1::{Command, command::Op};

/// The newest feature level that this program supports. The level is also the format of the state.
pub const FEATURE_LEVEL: u32 = 3;

/// The newest level that a release has. Higher ones may change in place, as CONTRIBUTING.md shows.
pub const RELEASED_LEVEL: u32 = 3;

/// The draft of each level from [`FIRST_LEVEL`] on. Each change of an unreleased level takes the next number, and a
/// released level keeps its last one. Data of another draft is refused: its entries were applied differently.
const DRAFTS: [u32; (FEATURE_LEVEL - FIRST_LEVEL + 1) as usize] = [21];

/// The lowest level that this program applies. Data of level 2 comes along only by a backup.
pub const FIRST_LEVEL: u32 = 3;

/// The steps for the owner of a data directory, an archive or a member of release 0.1 or 0.2.
pub const UPGRADE_STEPS: &str = "run it with release 0.2 (git commit 2ac50b78) until it has \
    feature level 2, save a backup with `quorate backup save`, and start this release with --restore \
    on empty directories (docs/operations/upgrade-from-0.2.md)";

/// A level that stands for a later release in tests and in the simulator. It adds `TestCommand`. No
/// node of a released program supports it.
pub const TEST_LEVEL: u32 = 100;

/// The deepest nesting of messages. Each of the 129 levels of a transaction has two.
const DEPTH_MAX: usize = 270;

static FEATURES: LazyLock<Features> = LazyLock::new(|| {
    let test = format!("{TEST_LEVEL} field command.v1.Command 2046 test_command");
    Features::parse(format!("{LIST}{test} command.v1.TestCommand").leak())
});
const LIST: &str = include_str!("../../levels.txt");

/// The feature level that a command needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequiredLevel {
    /// The highest level among the command's parts.
    pub level: u32,
    /// The name of the first command, field or enum value with that level.
    pub feature: &'static str,
    /// Whether the command sets the cluster's level or states its own, which only the leader may decide.
    pub sets_level: bool,
}

/// A part of a command that this program does not know. Its text continues "the command has".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnknownPart {
    /// The message or enum with this name is malformed, or nested too deeply.
    #[error("an encoding of {0}")]
    Encoding(&'static str),
    /// A field of a message.
    #[error("field {number} of {type_name}")]
    Field {
        /// The field's number.
        number: u64,
        /// The message's name.
        type_name: &'static str,
    },
    /// A value of an enum.
    #[error("value {number} of {type_name}")]
    Value {
        /// The value's number.
        number: i64,
        /// The enum's name.
        type_name: &'static str,
    },
    /// A version of the command format.
    #[error("version {0} of commands")]
    Version(u64),
    /// A feature level that the command needs or sets.
    #[error("feature level {0}")]
    Level(u32),
}

/// The feature level that an encoded command needs. The work is linear in the number of its fields.
///
/// # Errors
/// The first part that this program does not know, such as `field 9 of kv.v1.PutRequest`.
pub fn required_level(command: &[u8]) -> Result<RequiredLevel, UnknownPart> {
    FEATURES.required_level(command)
}

/// The entry for an encoded command that needs this level. The first level is not recorded, so most
/// commands are not copied.
#[must_use]
pub fn with_level(command: Bytes, level: u32) -> Bytes {
    if level <= FIRST_LEVEL {
        return command;
    }
    // Protobuf merges concatenated messages.
    let field = Command { level, ..Command::default() }.encode_to_vec();
    [&command[..], &field].concat().into()
}

/// The level that a command of a leader sets, if any.
pub(crate) const fn level_set_by(op: &Op) -> Option<u32> {
    match op {
        Op::FoundCluster(command) => Some(command.state_format),
        Op::RaiseStateFormat(command) => Some(command.state_format),
        _ => None,
    }
}

/// Why a program cannot use a state.
pub(crate) fn too_old(level: u32, supported: u32) -> String {
    format!(
        "the state has feature level {level}, but this program supports only levels up to \
         {supported}: use a newer version of Quorate"
    )
}

/// The draft of a level in this program; 0 before the founding. The level for tests has that of the newest.
#[must_use]
pub const fn draft_of(level: u32) -> u32 {
    if level < FIRST_LEVEL {
        return 0;
    }
    let level = if level < FEATURE_LEVEL { level } else { FEATURE_LEVEL };
    DRAFTS[(level - FIRST_LEVEL) as usize]
}

/// Messages and enums; the first is `Command`.
struct Features(Vec<Type>);

#[derive(Default)]
struct Type {
    name: &'static str,
    is_enum: bool,
    members: BTreeMap<u64, Member>,
}

impl Type {
    /// The field or enum value with this number.
    fn member(&self, number: u64) -> Result<&Member, UnknownPart> {
        let type_name = self.name;
        match self.members.get(&number) {
            Some(member) => Ok(member),
            None if self.is_enum => {
                Err(UnknownPart::Value { number: number.cast_signed(), type_name })
            }
            None => Err(UnknownPart::Field { number, type_name }),
        }
    }
}

/// A field or an enum value.
struct Member {
    level: u32,
    name: &'static str,
    /// The index of the member's message or enum type.
    child: Option<usize>,
    limits: Vec<Limit>,
}

/// More than `max` needs `level`: in the number of elements, or else in length or value.
struct Limit {
    level: u32,
    counts: bool,
    max: u64,
}

impl RequiredLevel {
    const fn include(&mut self, level: u32, feature: &'static str) {
        if level > self.level {
            self.level = level;
            self.feature = feature;
        }
    }
}

impl Features {
    fn parse(list: &'static str) -> Self {
        const VALID: &str = "levels.txt is well formed";
        let mut features = Self(Vec::new());
        features.index_of("command.v1.Command");
        for line in list.lines() {
            let words: Vec<_> = line.split(' ').collect();
            let [level, kind @ ("field" | "value" | "limit"), parent, number, name, ref last @ ..] =
                words[..]
            else {
                continue;
            };
            let level = level.parse().expect(VALID);
            let number = number.parse().expect(VALID);
            let parent = features.index_of(parent);
            if kind == "limit" {
                let max = last[0].parse().expect(VALID);
                let member = features.0[parent].members.get_mut(&number).expect(VALID);
                member.limits.push(Limit { level, counts: name == "count", max });
                continue;
            }
            let child = last.first().map(|child| features.index_of(child));
            let parent = &mut features.0[parent];
            parent.is_enum = kind == "value";
            parent.members.insert(number, Member { level, name, child, limits: Vec::new() });
        }
        features
    }

    fn index_of(&mut self, name: &'static str) -> usize {
        self.0.iter().rposition(|known| known.name == name).unwrap_or_else(|| {
            self.0.push(Type { name, ..Type::default() });
            self.0.len() - 1
        })
    }

    fn required_level(&self, command: &[u8]) -> Result<RequiredLevel, UnknownPart> {
        let mut need = RequiredLevel::default();
        self.walk(&self.0[0], command, 0, &mut need)?;
        Ok(need)
    }

    /// Includes the fields of a message, or the values of an enum.
    fn walk(
        &self,
        of: &Type,
        mut data: &[u8],
        depth: usize,
        need: &mut RequiredLevel,
    ) -> Result<(), UnknownPart> {
        // Nodes encode the elements of a field one after the other.
        let mut last = 0;
        let mut count = 0;
        while !data.is_empty() {
            if depth >= DEPTH_MAX {
                return Err(UnknownPart::Encoding(of.name));
            }
            let next = if of.is_enum { next_enum_value(&mut data) } else { next_field(&mut data) };
            let EncodedMember { number, size, content } =
                next.ok_or(UnknownPart::Encoding(of.name))?;
            let member = of.member(number)?;
            need.include(member.level, member.name);
            count = if number == last { count + 1 } else { 1 };
            last = number;
            for limit in &member.limits {
                let measured = if limit.counts { count } else { size };
                if measured > limit.max {
                    need.include(limit.level, member.name);
                }
            }
            if depth == 0 {
                if member.name == "version" && size > 1 {
                    return Err(UnknownPart::Version(size));
                }
                need.sets_level |=
                    matches!(member.name, "level" | "found_cluster" | "raise_state_format");
            }
            if let Some(child) = member.child {
                self.walk(&self.0[child], content, depth + 1, need)?;
            }
        }
        Ok(())
    }
}

/// A field or an enum value in an encoded command.
struct EncodedMember<'a> {
    number: u64,
    /// A field's length, or its value if it is a varint.
    size: u64,
    content: &'a [u8],
}

fn next_enum_value<'a>(data: &mut &'a [u8]) -> Option<EncodedMember<'a>> {
    let number = decode_varint(data).ok()?;
    Some(EncodedMember { number, size: 0, content: &[] })
}

fn next_field<'a>(data: &mut &'a [u8]) -> Option<EncodedMember<'a>> {
    let (number, wire_type) = decode_key(data).ok()?;
    let length = match wire_type {
        WireType::Varint => {
            let start = *data;
            let value = decode_varint(data).ok()?;
            let content = &start[..start.len() - data.len()];
            return Some(EncodedMember { number: number.into(), size: value, content });
        }
        WireType::LengthDelimited => decode_varint(data).ok()?,
        WireType::ThirtyTwoBit => 4,
        WireType::SixtyFourBit => 8,
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    let content = data.split_off(..usize::try_from(length).ok()?)?;
    Some(EncodedMember { number: number.into(), size: length, content })
}

#[cfg(test)]
mod tests;
