//! A part of a file: its properties, and those among them that select profiles.

use std::collections::BTreeMap;

use super::profiles::{check_profile, matches};
use quorate_config::Fault;

/// The most bytes that a file may expand to.
const BYTES_MAX: usize = 4 << 20;

/// What each node and each property counts beside its texts, in bytes.
const ITEM_BYTES: usize = 32;

/// Limits the work of one file: aliases and long keys multiply its size.
#[derive(Default)]
pub(super) struct Budget(usize);

impl Budget {
    /// Counts an item with so many bytes of text.
    pub(super) fn count(&mut self, bytes: usize) -> Result<(), String> {
        self.0 += ITEM_BYTES + bytes;
        if self.0 > BYTES_MAX {
            return Err(format!("it expands to more than {BYTES_MAX} bytes; split it"));
        }
        Ok(())
    }

    pub(super) const fn used(&self) -> usize {
        self.0
    }
}

/// A property.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Property {
    /// Its flattened name, such as `a.b[0]`.
    pub name: String,
    /// Its value as a JSON string, number or boolean. An integer may have more than 64 bits.
    pub json: String,
    /// The line and the column of the value, as Spring reports them.
    pub origin: (usize, usize),
}

/// Properties in the order of their first occurrence. A later value replaces an earlier one.
#[derive(Default)]
pub(super) struct Properties {
    list: Vec<Property>,
    positions: BTreeMap<String, usize>,
}

impl Properties {
    pub(super) fn set(&mut self, property: Property, budget: &mut Budget) -> Result<(), String> {
        budget.count(property.name.len() + property.json.len())?;
        let position = *self.positions.entry(property.name.clone()).or_insert(self.list.len());
        match self.list.get_mut(position) {
            Some(earlier) => *earlier = property,
            None => self.list.push(property),
        }
        Ok(())
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.list.is_empty()
    }
}

/// A document of a YAML file, or what is between two lines `#---` of a `.properties` file.
#[derive(Debug, Default)]
pub struct Part {
    /// All properties, in their order.
    pub properties: Vec<Property>,
    /// The profiles of `spring.profiles.include`.
    pub includes: Vec<String>,
    /// The members of each `spring.profiles.group.NAME`.
    pub groups: BTreeMap<String, Vec<String>>,
    /// A property that activates profiles, which the file of a profile must not have.
    pub activating: Option<String>,
    /// The expressions of `spring.config.activate.on-profile`.
    conditions: Vec<String>,
}

impl Part {
    pub(super) fn new(properties: Properties, budget: &mut Budget) -> Result<Self, Fault> {
        let mut part = Self::default();
        // Only names that begin with `spring`, in any case, have a meaning here.
        for property in properties.list.iter().filter(|entry| entry.name.starts_with(['s', 'S'])) {
            part.interpret(property, budget).map_err(|why| {
                Fault::at(&property.name, format!("{why}, at line {}", property.origin.0))
            })?;
        }
        if !part.conditions.is_empty() && !part.includes.is_empty() {
            let why = "a part with spring.config.activate.on-profile cannot include profiles; use \
                       spring.profiles.group";
            return Err(Fault::at("spring.profiles.include", why));
        }
        part.properties = properties.list;
        Ok(part)
    }

    /// Whether it applies if these profiles are active.
    #[must_use]
    pub fn is_active(&self, profiles: &[String]) -> bool {
        self.conditions.is_empty()
            || self.conditions.iter().any(|condition| matches(condition, profiles) == Ok(true))
    }

    fn interpret(&mut self, property: &Property, budget: &mut Budget) -> Result<(), String> {
        let list = property.name.strip_suffix(']').and_then(|name| name.rsplit_once('['));
        let name = list.map_or(property.name.as_str(), |(name, _)| name);
        // A list is written with indexes or with commas.
        let items = || -> Vec<String> {
            let text = serde_json::from_str::<String>(&property.json);
            match text.unwrap_or_else(|_| property.json.clone()) {
                text if list.is_some() => vec![text],
                text if text.is_empty() => Vec::new(),
                text => text.split(',').map(|item| item.trim().to_owned()).collect(),
            }
        };
        let profiles = || -> Result<Vec<String>, String> {
            let names = items();
            for name in &names {
                check_profile(name).map_err(|error| error.to_string())?;
            }
            Ok(names)
        };
        // Spring's relaxed binding ignores case, `-` and `_`.
        let relaxed = name.replace(['-', '_'], "").to_ascii_lowercase();
        if relaxed.starts_with("spring.profiles.") || relaxed.starts_with("spring.config.") {
            // Each item of a list becomes a string.
            property.json.matches(',').try_for_each(|_| budget.count(0))?;
        }
        match relaxed.as_str() {
            "spring.config.activate.onprofile" => {
                for condition in items() {
                    // Evaluated only to refuse a malformed expression now.
                    matches(&condition, &[])?;
                    self.conditions.push(condition);
                }
            }
            "spring.profiles.include" => {
                self.includes.extend(profiles()?);
                self.activating = Some(name.to_owned());
            }
            "spring.profiles.active" | "spring.profiles.default" => {
                self.activating = Some(name.to_owned());
            }
            "spring.profiles" => {
                return Err("Spring rejects it; use spring.config.activate.on-profile".to_owned());
            }
            "spring.config.import" if !items().is_empty() => {
                let why = "imports are not supported; add the file to the client's \
                           spring.cloud.config.name";
                return Err(why.to_owned());
            }
            "spring.config.activate.oncloudplatform" => {
                return Err("it would test the server's platform; use a profile".to_owned());
            }
            _ => {
                if let Some(group) = name.strip_prefix("spring.profiles.group.") {
                    self.groups.entry(group.to_owned()).or_default().extend(profiles()?);
                }
            }
        }
        Ok(())
    }
}
