//! The errors of invalid configurations.
//!
//! All parts of this crate share one error type, which names the parameter and the violated rule.

/// An invalid parameter. `field` is its name in the configuration struct.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The parameter must be above zero.
    #[error("{field} is zero")]
    Zero {
        /// The parameter.
        field: &'static str,
    },
    /// The percentage is above 100.
    #[error("{field} is above 100 percent")]
    AbovePercent {
        /// The parameter.
        field: &'static str,
    },
    /// The parameter is out of range.
    #[error("{field} is not within {range}")]
    OutOfRange {
        /// The parameter.
        field: &'static str,
        /// The valid range, as text.
        range: &'static str,
    },
}

impl ConfigError {
    /// Returns an error if the value is zero.
    pub(super) const fn zero(wrong: bool, field: &'static str) -> Result<(), Self> {
        if wrong { Err(Self::Zero { field }) } else { Ok(()) }
    }

    /// Returns an error if the percentage is above 100.
    pub(super) const fn percent(figure: u32, field: &'static str) -> Result<(), Self> {
        if figure > 100 { Err(Self::AbovePercent { field }) } else { Ok(()) }
    }

    /// Returns an error if the value is not `inside` the range.
    pub(super) const fn range(
        inside: bool,
        field: &'static str,
        range: &'static str,
    ) -> Result<(), Self> {
        if inside { Ok(()) } else { Err(Self::OutOfRange { field, range }) }
    }
}
