//! The commands of the log, from the descriptor of their oneof.

use std::sync::LazyLock;

use prost::Message as _;

use super::{generator::put_bytes, schema::Schema};
use quorate_proto::command::v1::{Command, command::Op};
use quorate_state_machine::{required_level, validate};

/// The full name of the message in an entry.
pub(crate) const COMMAND: &str = "quorate.command.v1.Command";

/// A field of the oneof in `Command`.
#[derive(Debug)]
pub(crate) struct Operation {
    pub(crate) name: String,
    number: u32,
    /// The full name of its message.
    pub(crate) message: String,
    /// The feature level that introduced it.
    pub(crate) level: u32,
}

/// All commands, in the order of the proto.
pub(crate) static OPERATIONS: LazyLock<Vec<Operation>> = LazyLock::new(|| {
    let command =
        Schema::native().pool().get_message_by_name(COMMAND).expect("it is in the protos");
    let declared =
        command.descriptor_proto().field.iter().filter(|field| field.oneof_index.is_some());
    let fields = declared.filter_map(|field| command.get_field_by_name(field.name()));
    let operations = fields.map(|field| Operation {
        name: field.name().to_owned(),
        number: field.number(),
        message: field.kind().as_message().expect("a command is a message").full_name().to_owned(),
        level: required_level(&wrap(field.number(), &[])).expect("levels.txt is complete").level,
    });
    operations.collect()
});

/// The operation of an encoded command.
pub(crate) fn operation_of(op: &Op) -> &'static Operation {
    let mut encoded = Vec::new();
    op.encode(&mut encoded);
    let (number, _) = prost::encoding::decode_key(&mut &encoded[..]).expect("it was just encoded");
    OPERATIONS.iter().find(|op| op.number == number).expect("the descriptor has all operations")
}

/// The command with a message in this field.
fn wrap(field: u32, message: &[u8]) -> Vec<u8> {
    let mut command = Vec::new();
    put_bytes(field, message, &mut command);
    command
}

impl Operation {
    /// The operation with this encoded message, and the feature level that its fields need.
    pub(crate) fn decode(&self, message: &[u8]) -> Option<(Op, u32)> {
        let command = wrap(self.number, message);
        Some((Command::decode(&command[..]).ok()?.op?, required_level(&command).ok()?.level))
    }

    /// Whether a node would propose it with this encoded message.
    pub(crate) fn is_valid(&self, message: &[u8]) -> bool {
        let command = Command::decode(&wrap(self.number, message)[..]);
        command.is_ok_and(|command| command.op.is_some_and(|op| validate(&op).is_ok()))
    }
}

/// Whether an encoded request with this full name is well formed. One that is no command counts as such.
#[must_use]
pub fn is_valid_request(name: &str, request: &[u8]) -> bool {
    OPERATIONS.iter().find(|op| op.message == name).is_none_or(|op| op.is_valid(request))
}
