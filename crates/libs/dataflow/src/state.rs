//! The parts of an operator's state: ordered maps, numbers and settings.
//!
//! An operator lists its parts once, in [`Stateful::parts`]. Sizes, checkpoints and the rows in a
//! [`Backend`](crate::Backend) follow from that list. Checkpoints use postcard's wire format and have no
//! checksum of their own. They begin with the operator's settings.

use core::{any::type_name, fmt};

use crate::backend::Cache;
use crate::data::{CheckpointError, read, write};

/// Precedes the settings. No state begins so, because postcard writes no padded number.
const SETTINGS_MARK: &[u8] = b"\x80\0S";

/// One piece of an operator's state: a [`State`](crate::State), a number or a [`Setting`].
pub trait Part {
    /// What must be equal in an operator that restores this one's checkpoints.
    fn setting(&self) -> Option<String> {
        None
    }

    /// The approximate bytes in memory.
    fn bytes(&self) -> usize {
        0
    }

    /// The bytes in memory of what changed since the last checkpoint.
    fn changed_bytes(&self) -> usize {
        0
    }

    /// The part as a cache, if it is a map that a backend can hold.
    fn as_cache(&mut self) -> Option<&mut dyn Cache> {
        None
    }

    /// Appends the changes since the last call, or everything.
    fn save(&mut self, full: bool, out: &mut Vec<u8>);

    /// Applies what `save` wrote, and removes it from `input`.
    ///
    /// # Errors
    /// If `input` starts with something else.
    fn load(&mut self, input: &mut &[u8]) -> Result<(), CheckpointError>;
}

/// A parameter on which the meaning of the state depends. A checkpoint records its text, and an
/// operator with another text refuses it: `visit(&mut Setting(format_args!("top {}", self.n)))`.
#[derive(Clone, Copy, Debug)]
pub struct Setting<'a>(pub fmt::Arguments<'a>);

impl Part for Setting<'_> {
    fn setting(&self) -> Option<String> {
        Some(self.0.to_string())
    }

    fn save(&mut self, _full: bool, _out: &mut Vec<u8>) {}

    fn load(&mut self, _input: &mut &[u8]) -> Result<(), CheckpointError> {
        Ok(())
    }
}

/// A type in a [`Setting`]. The format does not distinguish `i64` from `u64`, so their names count.
/// Those of other types do not: a program may rename them.
pub(crate) fn type_of<T>() -> impl fmt::Display {
    struct Name(&'static str);
    impl fmt::Display for Name {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(if self.0.contains("::") { "data" } else { self.0 })
        }
    }
    Name(type_name::<T>())
}

/// An operator whose state can be measured, saved and restored.
pub trait Stateful {
    /// Visits all parts of the state, always in the same order.
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part));

    /// The approximate bytes of the state in memory.
    fn state_bytes(&mut self) -> usize {
        let mut bytes = 0;
        self.parts(&mut |part| bytes += part.bytes());
        bytes
    }

    /// The changes since the last checkpoint or restore. A `full` checkpoint replaces all earlier ones.
    ///
    /// # Panics
    /// If a value cannot be serialised (see [`Data`](crate::Data)).
    fn checkpoint(&mut self, full: bool) -> Vec<u8> {
        let mut out = SETTINGS_MARK.to_vec();
        write(&settings(self), &mut out);
        self.parts(&mut |part| part.save(full, &mut out));
        out
    }

    /// Applies a checkpoint of an operator with the same settings. Pass them in their order.
    ///
    /// # Errors
    /// If it has other settings; the operator is then unchanged. Or if it cannot be decoded; the
    /// operator is then unusable.
    fn restore(&mut self, checkpoint: &[u8]) -> Result<(), CheckpointError> {
        let mut rest = checkpoint.strip_prefix(SETTINGS_MARK).ok_or(CheckpointError::Damaged)?;
        let saved = read::<String>(&mut rest)?;
        let own = settings(self);
        if own != saved {
            return Err(CheckpointError::OtherSettings { saved, own });
        }
        self.load_parts(rest)
    }

    /// Applies what [`Part::save`] wrote for all parts. The caller ensures that the settings are equal.
    ///
    /// # Errors
    /// If it cannot be decoded; the operator is then unusable.
    fn load_parts(&mut self, mut state: &[u8]) -> Result<(), CheckpointError> {
        let mut fits = true;
        self.parts(&mut |part| fits = fits && part.load(&mut state).is_ok());
        if fits && state.is_empty() { Ok(()) } else { Err(CheckpointError::Damaged) }
    }
}

fn settings(operator: &mut (impl Stateful + ?Sized)) -> String {
    let mut settings = Vec::new();
    operator.parts(&mut |part| settings.extend(part.setting()));
    settings.join(", ")
}

macro_rules! numbers {
    ($($name:ty)*) => {$(
        impl Part for $name {
            fn save(&mut self, _full: bool, out: &mut Vec<u8>) {
                write(self, out);
            }

            fn load(&mut self, input: &mut &[u8]) -> Result<(), CheckpointError> {
                *self = read(input)?;
                Ok(())
            }
        }
    )*};
}

numbers!(i64 u64);
