//! The forms that a setting has as a flag and a variable: its parser and its help.
//!
//! A flag has no default in clap, because a value that is not given must not override the file.

use std::{ffi::OsString, path::PathBuf, str::FromStr};

use clap::{
    Arg, ArgAction, ArgMatches,
    builder::{PossibleValue, PossibleValuesParser, TypedValueParser as _, ValueParser},
    value_parser,
};
use serde::de::DeserializeOwned;

use super::units::{parse_bytes, parse_duration};
use quorate_types::Duration;

/// The names of an enum's values, each with its help.
pub(super) type Choices = &'static [(&'static str, &'static str)];

/// The flag of a setting of type `T`, without its name.
pub(super) struct Flag<T> {
    arg: Arg,
    /// Parses the default.
    parse: fn(&str) -> Option<T>,
    read: fn(&ArgMatches, &str) -> Option<T>,
    default: Option<&'static str>,
    /// What an empty value means. The help shows it as the default.
    if_empty: Option<&'static str>,
}

/// A type that clap parses itself.
pub(super) trait Plain: FromStr + Clone + Default + Send + Sync + 'static {
    fn parser() -> ValueParser;
}

macro_rules! plain {
    ($($type:ty),+) => {$(
        impl Plain for $type {
            fn parser() -> ValueParser {
                value_parser!($type).into()
            }
        }
    )+};
}

plain!(String, PathBuf, u32, u64, usize);

/// A text, a path or a number.
pub(super) fn value<T: Plain>(name: &'static str) -> Flag<T> {
    Flag::new(Arg::default().value_name(name).value_parser(T::parser()), |text| text.parse().ok())
}

/// A path that may be `-`, which the command line refuses for other paths.
pub(super) fn input(name: &'static str) -> Flag<PathBuf> {
    let arg = Arg::default().value_name(name).value_parser(ValueParser::os_string());
    let flag = Flag::new(arg, |text| Some(PathBuf::from(text)));
    Flag { read: |matches, name| matches.get_one::<OsString>(name).map(PathBuf::from), ..flag }
}

/// A number of bytes, which may have a unit.
pub(super) fn bytes() -> Flag<u64> {
    let arg = Arg::default().value_name("BYTES").value_parser(parse_bytes);
    Flag::new(arg, |text| parse_bytes(text).ok())
}

pub(super) fn duration() -> Flag<Duration> {
    let arg = Arg::default().value_name("DURATION").value_parser(parse_duration);
    Flag::new(arg, |text| parse_duration(text).ok())
}

/// A flag without a value. If it is absent, the file decides.
pub(super) fn switch() -> Flag<bool> {
    let flag = Flag::new(Arg::default().action(ArgAction::SetTrue), |text| text.parse().ok());
    Flag { read: |matches, name| matches.get_flag(name).then_some(true), ..flag }
}

/// A value of an enum, with the same names as in the file.
pub(super) fn choice<T>(name: &'static str, choices: Choices) -> Flag<T>
where
    T: DeserializeOwned + Clone + Default + Send + Sync + 'static,
{
    let values = choices.iter().map(|&(name, help)| PossibleValue::new(name).help(help));
    let parser =
        PossibleValuesParser::new(values).try_map(|name| serde_json::from_value::<T>(name.into()));
    let arg = Arg::default().value_name(name).value_parser(parser).hide_possible_values(true);
    Flag::new(arg, |text| serde_json::from_value(text.into()).ok())
}

impl<T: Clone + Default + Send + Sync + 'static> Flag<T> {
    fn new(arg: Arg, parse: fn(&str) -> Option<T>) -> Self {
        let read = |matches: &ArgMatches, name: &str| matches.get_one::<T>(name).cloned();
        Self { arg, parse, read, default: None, if_empty: None }
    }

    pub(super) fn with_default(self, text: &'static str) -> Self {
        Self { default: Some(text), ..self }
    }

    pub(super) fn if_empty(self, meaning: &'static str) -> Self {
        Self { if_empty: Some(meaning), ..self }
    }

    pub(super) fn heading(self, heading: &'static str) -> Self {
        Self { arg: self.arg.help_heading(heading), ..self }
    }

    /// Leaves the flag out of the help, and gives it no variable.
    pub(super) fn hidden(self) -> Self {
        Self { arg: self.arg.hide(true), ..self }
    }

    pub(super) fn default_value(&self) -> T {
        let parse = |text| (self.parse)(text).expect("the table has valid defaults");
        self.default.map(parse).unwrap_or_default()
    }

    /// The value that the flag or its variable gives, if any.
    pub(super) fn read(&self, matches: &ArgMatches, name: &str) -> Option<T> {
        (self.read)(matches, name)
    }

    /// The argument for the setting with this name and these lines of documentation.
    pub(super) fn arg(self, name: &'static str, doc: &[&str]) -> Arg {
        let lines = doc.iter().map(|line| line.trim()).take_while(|line| !line.is_empty());
        let mut help = lines.collect::<Vec<_>>().join(" ").trim_end_matches('.').to_owned();
        if let Some(default) = self.default.or(self.if_empty) {
            help = format!("{help} [default: {default}]");
        }
        let arg = self.arg.id(name).long(name.replace('_', "-")).help(help);
        if arg.is_hide_set() { arg } else { arg.env(variable(name)).hide_env_values(true) }
    }
}

/// The name of a setting's environment variable.
pub(super) fn variable(setting: &str) -> String {
    format!("QUORATE_{}", setting.to_uppercase())
}
