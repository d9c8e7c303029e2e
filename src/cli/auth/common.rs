//! What the commands on permissions share: the words of a grant, and lists in pages.

use clap::{
    Args,
    builder::{PossibleValuesParser, TypedValueParser},
};
use tonic::Code;

use crate::cli::{Error, common::NameOrPrefix, output::optional};
use quorate_proto::auth::v1::{Access, Grant, Kind};

/// The names that a grant covers.
#[derive(Debug, Args)]
pub struct Names {
    /// What the name belongs to
    #[arg(value_parser = one_of(&Kind::ALL, Kind::word))]
    kind: Kind,
    #[command(flatten)]
    names: NameOrPrefix,
}

impl Names {
    pub(super) fn grant(&self, access: Access) -> Result<Grant, Error> {
        let (name, prefix) = self.names.split()?;
        Ok(Grant { prefix, ..Grant::exact(access, self.kind, &name) })
    }
}

/// Parses one of these values by its word.
pub(super) fn one_of<T: Copy + Send + Sync + 'static>(
    all: &'static [T],
    word: fn(T) -> &'static str,
) -> impl TypedValueParser<Value = T> {
    PossibleValuesParser::new(all.iter().map(|value| word(*value))).map(move |text: String| {
        *all.iter().find(|value| word(**value) == text).expect("clap has checked it")
    })
}

/// The error for something that no list has shown.
pub(super) fn not_found(what: &str, name: &str) -> Error {
    let message = format!("{what} {name:?} does not exist, or you do not manage it");
    Error::Call(tonic::Status::not_found(message).into())
}

/// Explains the refusal of a user's name that has the form `ISSUER:SUBJECT`, as logs show it.
///
/// No user's name has a colon, and a node checks the name before the rest of a change. So such a
/// name is the cause if a change is invalid or something is not found.
pub(super) fn about_user(name: &str, error: impl Into<Error>) -> Error {
    let error = error.into();
    let is_about_name = matches!(&error, Error::Call(call)
        if matches!(call.code(), Code::NotFound | Code::InvalidArgument));
    if !is_about_name {
        return error;
    }
    let Some((issuer, _)) = name.split_once(':') else { return error };
    let what = format!("{name:?} is not a user; such a name logs in through the issuer {issuer:?}");
    let hint = format!(
        "`quorate issuer bindings {issuer}` shows the roles. Remove a person at the provider; the \
         last JWT works until it expires, but `quorate issuer unbind` ends a binding at once"
    );
    Error::with_hint(what, hint).exiting_with(Some(error.exit_code()))
}

/// Names in one cell of a table.
pub(super) fn joined(names: &[String]) -> String {
    optional(&names.join(","))
}
