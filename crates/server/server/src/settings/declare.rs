//! Turns the table of settings into `Config`, `Settings` and the flags of `quorate node`.

/// Takes rows of the form `name: Type = "default", flag;`, where `flag` is a `Flag<Type>`.
macro_rules! settings {
    ($(
        $(#[doc = $doc:literal])+
        $(#[serde $serde:tt])?
        $name:ident: $type:ty $(= $default:literal)?, $flag:expr;
    )+) => {
        /// All settings of a node. [`Config::validate`] checks their limits.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize)]
        pub struct Config {$(
            $(#[doc = $doc])+
            $(#[doc = concat!("\n Default: `", $default, "`.")])?
            pub $name: $type,
        )+}

        impl Default for Config {
            fn default() -> Self {
                Self { $($name: $flag$(.with_default($default))?.default_value()),+ }
            }
        }

        /// One layer of settings: only the values that the flags, variables or file set. Field
        /// names are those of the TOML file, in which unknown names are rejected.
        #[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
        #[serde(default, deny_unknown_fields)]
        pub struct Settings {$(
            #[doc = concat!("[`Config::", stringify!($name), "`].")]
            $(#[serde $serde])?
            pub $name: Option<$type>,
        )+}

        impl Settings {
            /// Merges this layer with `lower`; values of this layer win.
            #[must_use]
            pub fn over(self, lower: Self) -> Self {
                Self { $($name: self.$name.or(lower.$name)),+ }
            }

            /// Takes the values that this layer lacks from `defaults`.
            pub(super) fn over_config(self, defaults: Config) -> Config {
                Config { $($name: self.$name.unwrap_or(defaults.$name)),+ }
            }

            /// Parses a layer from TOML.
            ///
            /// # Errors
            /// If the text is not TOML, or has an unknown name or a value of the wrong type.
            pub fn from_toml(text: &str) -> Result<Self, super::ConfigError> {
                toml::from_str(text).map_err(|error| super::ConfigError::Syntax(error.to_string()))
            }
        }

        impl clap::Args for Settings {
            fn augment_args(command: clap::Command) -> clap::Command {
                command.args(vec![$({
                    let flag: super::flag::Flag<$type> = $flag$(.with_default($default))?;
                    flag.arg(stringify!($name), &[$($doc),+])
                }),+])
            }

            fn augment_args_for_update(command: clap::Command) -> clap::Command {
                Self::augment_args(command)
            }
        }

        impl clap::FromArgMatches for Settings {
            fn from_arg_matches(matches: &clap::ArgMatches) -> Result<Self, clap::Error> {
                Ok(Self { $($name: $flag.read(matches, stringify!($name))),+ })
            }

            fn update_from_arg_matches(
                &mut self,
                matches: &clap::ArgMatches,
            ) -> Result<(), clap::Error> {
                *self = Self::from_arg_matches(matches)?.over(self.clone());
                Ok(())
            }
        }
    };
}

pub(super) use settings;
