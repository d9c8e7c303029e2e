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

            /// Merges this layer with the defaults.
            #[must_use]
            pub fn over_defaults(self) -> Config {
                let defaults = Config::default();
                Config { $($name: self.$name.unwrap_or(defaults.$name)),+ }
            }

            pub(super) fn args() -> Vec<clap::Arg> {
                vec![$({
                    let flag: super::flag::Flag<$type> = $flag$(.with_default($default))?;
                    flag.arg(stringify!($name), &[$($doc),+])
                }),+]
            }

            pub(super) fn from_matches(matches: &clap::ArgMatches) -> Self {
                Self { $($name: $flag.read(matches, stringify!($name))),+ }
            }
        }
    };
}

pub(super) use settings;
