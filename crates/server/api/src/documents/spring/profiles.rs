//! Names of profiles, and expressions over them such as `prod & !(eu | us)`.

use super::depth::{DEPTH_MAX, too_deep};

/// A name that Spring does not allow for a profile.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "\"{name:.100}\" is not the name of a profile; use letters and digits, with - _ . + or @ \
     between them"
)]
pub struct InvalidProfile {
    name: String,
}

/// Checks the name of a profile by Spring's rule.
///
/// # Errors
/// If the name breaks that rule.
pub fn check_profile(name: &str) -> Result<(), InvalidProfile> {
    if name.starts_with(char::is_alphanumeric)
        && name.ends_with(char::is_alphanumeric)
        && name.chars().all(|c| c.is_alphanumeric() || "-_.+@".contains(c))
    {
        return Ok(());
    }
    Err(InvalidProfile { name: name.to_owned() })
}

/// Evaluates all of an expression, so that its errors do not depend on `active`.
pub(super) fn matches(expression: &str, active: &[String]) -> Result<bool, String> {
    if expression.contains("${") {
        return Err("placeholders are not supported here; name the profile".to_owned());
    }
    let mut reader = Reader { rest: expression, active };
    let value = reader.terms(0).and_then(|value| match reader.rest {
        "" => Ok(value),
        _ => Err("join its terms with either & or |, and group them with ( )".to_owned()),
    });
    value.map_err(|why| format!("the expression \"{expression:.100}\" is malformed: {why}"))
}

struct Reader<'a> {
    rest: &'a str,
    active: &'a [String],
}

impl Reader<'_> {
    fn take(&mut self, symbol: char) -> bool {
        self.rest = self.rest.trim_start();
        let Some(rest) = self.rest.strip_prefix(symbol) else { return false };
        self.rest = rest;
        true
    }

    /// Terms that are joined by the same operator.
    fn terms(&mut self, depth: usize) -> Result<bool, String> {
        let mut value = self.term(depth)?;
        let operator = if self.rest.trim_start().starts_with('&') { '&' } else { '|' };
        while self.take(operator) {
            let next = self.term(depth)?;
            value = if operator == '&' { value && next } else { value || next };
        }
        Ok(value)
    }

    fn term(&mut self, depth: usize) -> Result<bool, String> {
        if depth == DEPTH_MAX {
            return Err(too_deep());
        }
        if self.take('!') {
            return Ok(!self.term(depth + 1)?);
        }
        if self.take('(') {
            let value = self.terms(depth + 1)?;
            return if self.take(')') { Ok(value) } else { Err("expected )".to_owned()) };
        }
        let end = self.rest.find(['(', ')', '&', '|', '!']).unwrap_or(self.rest.len());
        let (name, rest) = self.rest.split_at(end);
        self.rest = rest;
        match name.trim() {
            "" => Err("expected the name of a profile".to_owned()),
            name => Ok(self.active.iter().any(|profile| profile == name)),
        }
    }
}
