//! Reads `.properties` and YAML files as Spring Boot 4.2 does; `docs/guides/spring.md` is the guide.
//!
//! A file has parts, and a part is a flat list of properties. Some properties select profiles.
//! What Spring's server would resolve on its own machine, such as imports, is refused.

mod depth;
mod part;
mod profiles;
mod properties;
mod scalar;
mod yaml;

use part::Budget;
use quorate_config::Fault;

pub use part::{Part, Property};
pub use profiles::{InvalidProfile, check_profile};

/// The endings of the files that are read, the one with the lowest precedence first.
pub const EXTENSIONS: [&str; 3] = [".yaml", ".yml", ".properties"];

/// A parsed file.
#[derive(Debug)]
pub struct File {
    /// Its parts, in their order. An empty file has none.
    pub parts: Vec<Part>,
    /// An estimate of the memory and the work that it took, in bytes; at most 4 MiB.
    pub bytes: usize,
}

/// Whether a document is one of Spring's files, because its name is `[PREFIX/]spring/FILE`.
#[must_use]
pub fn is_file(name: &str) -> bool {
    name.rsplit('/').nth(1) == Some("spring")
}

/// Parses a file by the ending of its name.
///
/// # Errors
/// If the ending is unknown, Spring could not load the file, it has a property that is not supported,
/// or it expands to more than 4 MiB.
pub fn parse(name: &str, text: &str) -> Result<File, Fault> {
    let mut budget = Budget::default();
    let parts = match EXTENSIONS.into_iter().find(|ending| name.ends_with(ending)) {
        Some(".properties") => properties::parse(text, &mut budget),
        Some(_) => yaml::parse(text, &mut budget),
        None => Err(format!(
            "the name {name:?} does not end with .yml, .yaml or .properties, so Spring would \
             never read it"
        )),
    };
    let parts = parts.map_err(Fault::new)?.into_iter().map(|list| Part::new(list, &mut budget));
    let parts = parts.collect::<Result<_, _>>()?;
    Ok(File { parts, bytes: budget.used() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_depends_on_the_servers_machine_is_refused_with_its_property() {
        for (text, path) in [
            ("spring.config.import: [a.yml]", "spring.config.import[0]"),
            ("spring.config.activate.onCloudPlatform: a", "spring.config.activate.onCloudPlatform"),
            ("spring.config.activate.on-profile: ${A}", "spring.config.activate.on-profile"),
            ("spring.profiles.include: ${A}", "spring.profiles.include"),
        ] {
            assert_eq!(parse("a.yml", text).unwrap_err().path, path);
        }
    }

    #[test]
    fn a_small_file_cannot_take_much_memory_or_stack() {
        let chain = |link: &str, links: usize| {
            let link =
                |n: usize| format!("a{0}: &a{0} {1}\n", n + 1, link.replace('N', &n.to_string()));
            format!("a0: &a0 {{}}\n{}", (0..links).map(link).collect::<String>())
        };
        for (name, text, expected) in [
            ("a.yml", chain("[*aN, *aN, *aN, *aN]", 25), "expands"),
            ("a.yml", chain("[*aN]", 10_000), "levels deep"),
            ("a.yml", format!("? {}\n: [{}1]", "k".repeat(100_000), "1,".repeat(999)), "expands"),
            ("a.properties", format!("{}[]={}", "k".repeat(100_000), ",".repeat(999)), "expands"),
            ("a.yml", format!("spring.profiles.group.g: {}a", "a,".repeat(200_000)), "expands"),
            (
                "a.properties",
                format!("spring.config.activate.on-profile={}a", "(".repeat(99_999)),
                "deep",
            ),
        ] {
            let fault = parse(name, &text).unwrap_err();
            assert!(fault.reason.contains(expected), "{text:.40}: {:.200}", fault.reason);
        }
    }

    #[test]
    fn fuzz_spring_files() {
        let good = [
            "a: &a {b: [0x1F, -1:30.5, 1e3, !!int '7', ~], 404: x}\nc:\n  <<: *a\n  d: |\n    é\n---\n\
             spring.config.activate.on-profile: a & !(b | c)\n",
            "a=\\u00e9 \\\r\n  b\nlist[]:1,2\n#---\n! c\nspring.profiles.group.a b,c\n",
        ];
        quorate_fuzz::Target::new("spring_files", 1_000).allocating(512, 4 << 20).damaged_texts(
            &good,
            |text| {
                let files =
                    ["a.yml", "a.properties"].into_iter().flat_map(|name| parse(name, text));
                for property in files.flat_map(|file| file.parts).flat_map(|part| part.properties) {
                    serde_json::from_str::<serde::de::IgnoredAny>(&property.json).unwrap();
                }
            },
        );
    }
}
