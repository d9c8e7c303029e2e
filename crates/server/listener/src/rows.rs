//! The forms of a row in a protocol's table of RPCs.

use quorate_api::{Class, Kind, Needs, Operation, Permission};

/// The names of an RPC's service and method, such as `quorate.kv.v1.KvService` and `Put`.
///
/// # Panics
/// If the name of the row is no such path.
#[must_use]
pub fn names(method: &Operation) -> (&'static str, &'static str) {
    method.name[1..].split_once('/').expect("a path has two parts")
}

/// A unary read.
#[must_use]
pub const fn read(path: &'static str, class: Class, permission: Permission) -> Operation {
    Operation::new(path, Kind::Read, class, permission)
}

/// A unary change.
#[must_use]
pub const fn change(path: &'static str, class: Class, permission: Permission) -> Operation {
    Operation::new(path, Kind::Change, class, permission)
}

/// A call that may wait as long as its caller does.
#[must_use]
pub const fn wait(path: &'static str, class: Class, permission: Permission) -> Operation {
    Operation::new(path, Kind::Wait, class, permission)
}

/// As [`wait`], but a drain ends the call at once.
#[must_use]
pub const fn interruptible_wait(
    path: &'static str,
    class: Class,
    permission: Permission,
) -> Operation {
    Operation { completes: false, ..wait(path, class, permission) }
}

/// A stream that follows the state.
#[must_use]
pub const fn stream(path: &'static str, class: Class, permission: Permission) -> Operation {
    Operation { completes: false, ..Operation::new(path, Kind::Stream, class, permission) }
}

/// A stream of what the state has when it begins. It ends by itself, and needs no leader for that.
#[must_use]
pub const fn finite_stream(path: &'static str, class: Class, permission: Permission) -> Operation {
    Operation { needs: Needs::Nothing, ..stream(path, class, permission) }
}

/// A stream of renewals, which the leader answers however far behind this node's state is.
#[must_use]
pub const fn renewal_stream(path: &'static str, class: Class, permission: Permission) -> Operation {
    Operation { needs: Needs::Leader, ..stream(path, class, permission) }
}

/// A stream of changes, which acknowledges those that it received before it ends.
#[must_use]
pub const fn change_stream(path: &'static str, class: Class, permission: Permission) -> Operation {
    Operation::new(path, Kind::Stream, class, permission)
}

/// A call that must work even if all others are rejected.
#[must_use]
pub const fn exempt(path: &'static str, permission: Permission) -> Operation {
    Operation::new(path, Kind::Exempt, Class::Keys, permission)
}

/// A stream that must work even if all others are rejected.
#[must_use]
pub const fn exempt_stream(path: &'static str, kind: Kind, permission: Permission) -> Operation {
    Operation { completes: false, ..Operation::new(path, kind, Class::Keys, permission) }
}
