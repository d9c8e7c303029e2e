//! Names, and the error for input that is not valid.
//!
//! Names are ASCII without spaces, so that they are the same in keys, HTTP headers and SQL.

/// A name, URL, definition, call or stored state is not valid. The message says why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(pub(crate) String);

/// The longest name of a queue, a saga or a step, in bytes.
const NAME_BYTES_MAX: usize = 128;
/// The longest error that a saga stores, in bytes.
const ERROR_BYTES_MAX: usize = 512;

/// Whether the text has only ASCII letters, digits and these other characters.
pub(super) fn consists_of(text: &str, others: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c))
}

pub(super) fn check_queue(name: &str) -> Result<(), Invalid> {
    check("queue", name, "_.:-/")
}

/// An id has no slash, so that the keys of the queues `a` and `a/b` differ.
pub(super) fn check_id(id: &str) -> Result<(), Invalid> {
    check("saga id", id, "_.:-")
}

pub(super) fn check_step(name: &str) -> Result<(), Invalid> {
    check("step name", name, "_.:-")
}

fn check(what: &str, name: &str, others: &str) -> Result<(), Invalid> {
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && consists_of(name, others) {
        return Ok(());
    }
    Err(Invalid(format!(
        "the {what} {name:?} is not valid; use 1 to {NAME_BYTES_MAX} letters, digits and `{others}`"
    )))
}

/// An error as one line that a saga can store. A longer one ends with `...`.
pub(super) fn fit(error: &str) -> String {
    let error = error.trim();
    let end = error.floor_char_boundary(ERROR_BYTES_MAX);
    let rest = if end < error.len() { "..." } else { "" };
    error[..end].replace(char::is_control, " ") + rest
}

/// Defines an enum whose variants have names in JSON, headers and tables.
macro_rules! named {
    ($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $variant:ident = $text:literal,)+ }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name {
            $($(#[$doc])* $variant,)+
        }

        impl $name {
            /// Its name as text.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)+
                }
            }

            /// The value with this name.
            #[must_use]
            pub fn named(name: &str) -> Option<Self> {
                match name {
                    $($text => Some(Self::$variant),)+
                    _ => None,
                }
            }
        }

        impl core::fmt::Display for $name {
            fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
                f.write_str(self.as_str())
            }
        }
    };
}

pub(super) use named;
