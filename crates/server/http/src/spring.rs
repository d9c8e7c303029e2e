//! Spring Cloud Config's read API: `GET /config/APPLICATIONS/PROFILES[/LABEL]`.
//!
//! The files are the documents `[LABEL/]spring/FILE`, all read from one view of the state. The caller
//! needs `read` on each name that is looked up, whether or not it exists. So no file is omitted
//! silently, and a refusal reveals none. A label without any document is an error, as with Spring's
//! Git backend, unless it names Git's default branch.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use http::{
    HeaderValue, Request, Response,
    header::{ACCEPT, CONTENT_TYPE},
};
use serde_json::{Value, json};

use crate::messages::{decoded, invalid};
use quorate_api::spring::{self, EXTENSIONS, Part, Property};
use quorate_api::{Api, Call, FindDocument, Refusal};
use quorate_proto::{command::v1::Reason, config::v1::ListRequest, refusal};

/// The start of all paths.
pub(crate) const PATH: &str = "/config/";

/// The media type of answers in which each value has its origin.
const WITH_ORIGINS: &str = "application/vnd.spring-cloud.config-server.v2+json";

/// The labels that clients keep from a server with Git. One that has none of the requested files
/// means no label.
const DEFAULT_LABELS: [&str; 2] = ["main", "master"];

/// The most applications of a request, with `application`.
const APPLICATIONS_MAX: usize = 16;

/// The most active profiles, with those that the files add.
const PROFILES_MAX: usize = 64;

/// The most bytes of the parsed files of a request, and of its response.
const BYTES_MAX: usize = 8 << 20;

/// Answers a request for an environment.
pub(crate) async fn get(
    api: Arc<Api>,
    call: Call,
    request: Request<Bytes>,
) -> Result<Response<Bytes>, Refusal> {
    let query = Query::parse(&request.uri().path()[PATH.len()..])?;
    let mut accepted = request.headers().get_all(ACCEPT).iter();
    let has_origins =
        accepted.any(|header| header.to_str().is_ok_and(|text| text.contains(WITH_ORIGINS)));
    let answer = environment(&api, call, &query, has_origins).await?;
    let mut response = Response::new(Bytes::from(answer));
    let media_type = if has_origins { WITH_ORIGINS } else { "application/json" };
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    Ok(response)
}

/// The JSON of a response, from the files of the label that the query means.
async fn environment(
    api: &Arc<Api>,
    call: Call,
    query: &Query,
    has_origins: bool,
) -> Result<String, Refusal> {
    let read = |prefix: String| {
        let query = query.clone();
        api.read_documents(call.clone(), move |find| {
            let mut files = Files { find, searched: BTreeSet::new(), found: Vec::new(), bytes: 0 };
            let profiles = files.load_all(&query, &prefix)?;
            if files.found.is_empty() && !prefix.is_empty() {
                return Err(refusal(Reason::ConfigNotFound, "the label has none of the files"));
            }
            write(&query, &files.found, &profiles, has_origins)
        })
    };
    let Some(label) = &query.label else {
        return read(String::new()).await.map_err(|mut why| {
            if why.reason() == Reason::PermissionDenied {
                why.message += "; for the files of a namespace, set spring.cloud.config.label";
            }
            why
        });
    };
    match read(format!("{label}/")).await {
        Err(why) if why.reason() == Reason::ConfigNotFound => {}
        Err(mut why) if why.reason() == Reason::PermissionDenied => {
            why.message += &format!("; or correct or remove spring.cloud.config.label={label}");
            return Err(why);
        }
        answer => return answer,
    }
    if DEFAULT_LABELS.contains(&label.as_str()) {
        return read(String::new()).await;
    }
    let prefix = format!("{label}/spring/");
    let list = ListRequest { prefix: prefix.clone(), page_size: 1, ..ListRequest::default() };
    if !api.read(list, call.clone()).await?.documents.is_empty() {
        return write(query, &[], &[], has_origins);
    }
    let message = format!(
        "no such label {label:?}: found no document that starts with {prefix:?}; publish one, or \
         correct or remove spring.cloud.config.label"
    );
    Err(refusal(Reason::ConfigNotFound, message).with("name", prefix))
}

/// The parts of a path. The first two are lists with commas.
#[derive(Clone)]
struct Query {
    applications: String,
    profiles: String,
    label: Option<String>,
}

impl Query {
    fn parse(path: &str) -> Result<Self, Refusal> {
        let is_file = |name: &str| {
            name.ends_with(".json") || EXTENSIONS.iter().any(|end| name.ends_with(end))
        };
        let parts = Vec::from_iter(path.trim_end_matches('/').splitn(4, '/'));
        let (applications, profiles, label) = match parts[..] {
            _ if parts.len() > 1 && parts.contains(&"") => {
                return Err(invalid("the path has two slashes in a row; remove one"));
            }
            [applications, profiles] if !is_file(profiles) => (applications, profiles, ""),
            [applications, profiles, label] => (applications, profiles, label),
            _ => {
                return Err(invalid(
                    "expected /config/APPLICATION/PROFILES[/LABEL], with (_) for a slash in the \
                     label; single files are not served",
                ));
            }
        };
        let named = |part: &str| decoded(part).map(|name| name.replace("(_)", "/"));
        let label = named(label)?.trim().trim_matches('/').to_owned();
        let query = Self {
            applications: named(applications)?,
            profiles: decoded(profiles)?,
            label: (!label.is_empty()).then_some(label),
        };
        let names = query.applications.split(',');
        if names.clone().any(|name| name.trim().is_empty()) || names.count() >= APPLICATIONS_MAX {
            let max = APPLICATIONS_MAX - 1;
            return Err(invalid(format!("name 1 to {max} applications, separated by commas")));
        }
        if profiles_of(&query.profiles).next().is_none() {
            return Err(invalid("name at least one profile, such as `default`"));
        }
        if query.label.as_ref().is_some_and(|label| label.contains(',')) {
            return Err(invalid("the label has a comma; name only one prefix of documents"));
        }
        Ok(query)
    }
}

/// The profiles in a list with commas and spaces.
fn profiles_of(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|profile| !profile.is_empty())
}

/// A document, parsed.
struct File {
    name: String,
    version: u64,
    parts: Vec<Part>,
}

/// The files of a request.
struct Files<'a> {
    find: FindDocument<'a>,
    /// The names that were looked up, without their endings.
    searched: BTreeSet<String>,
    /// A later one takes precedence.
    found: Vec<File>,
    bytes: usize,
}

impl Files<'_> {
    /// Loads the applications' files, then those of each active profile. Returns these profiles.
    fn load_all(&mut self, query: &Query, prefix: &str) -> Result<Vec<String>, Refusal> {
        let applications = ["application"].into_iter().chain(query.applications.split(','));
        for application in applications.clone() {
            self.load(format!("{prefix}spring/{}", application.trim()))?;
        }
        let profiles = active_profiles(&query.profiles, &self.found)?;
        let general = self.found.len();
        for profile in &profiles {
            for application in applications.clone() {
                self.load(format!("{prefix}spring/{}-{profile}", application.trim()))?;
            }
        }
        for File { name, parts, .. } in &self.found[general..] {
            if let Some(property) = parts.iter().find_map(|part| part.activating.as_ref()) {
                let reason =
                    "the file of a profile cannot activate profiles; use spring.profiles.group";
                return Err(unusable(name, &format!("{property}: {reason}")));
            }
        }
        Ok(profiles)
    }

    fn load(&mut self, stem: String) -> Result<(), Refusal> {
        let names = EXTENSIONS.map(|ending| format!("{stem}{ending}"));
        if !self.searched.insert(stem) {
            return Ok(());
        }
        for name in names {
            let Some(document) = (self.find)(&name)? else { continue };
            let file = spring::parse(&name, &document.content)
                .map_err(|fault| unusable(&name, &fault.to_string()))?;
            self.bytes += document.content.len() + file.bytes;
            check_size(self.bytes)?;
            self.found.push(File { name, version: document.version, parts: file.parts });
        }
        Ok(())
    }
}

/// The requested profiles and then the included ones, each followed by the members of its group.
fn active_profiles(requested: &str, files: &[File]) -> Result<Vec<String>, Refusal> {
    let parts = Vec::from_iter(files.iter().flat_map(|file| &file.parts).rev());
    let included = parts.iter().flat_map(|part| &part.includes).map(String::as_str);
    let mut pending = Vec::from_iter(profiles_of(requested).chain(included));
    pending.reverse();
    let mut active = Vec::<String>::new();
    while let Some(profile) = pending.pop() {
        spring::check_profile(profile).map_err(|error| invalid(error.to_string()))?;
        if active.iter().any(|known| known == profile) {
            continue;
        }
        if active.len() == PROFILES_MAX {
            return Err(invalid(format!("more than {PROFILES_MAX} profiles are active")));
        }
        active.push(profile.to_owned());
        let members = parts.iter().find_map(|part| part.groups.get(profile));
        pending.extend(members.into_iter().flatten().rev().map(String::as_str));
    }
    Ok(active)
}

/// The JSON of a response. It is written by hand, because the order of properties matters to
/// Spring.
fn write(
    query: &Query,
    files: &[File],
    profiles: &[String],
    has_origins: bool,
) -> Result<String, Refusal> {
    let versions = files.iter().rev().map(|file| format!("{}@{}", file.name, file.version));
    let mut text = format!(
        r#"{{"name":{},"profiles":[{}],"label":{},"version":{},"state":null,"propertySources":["#,
        json!(query.applications),
        json!(query.profiles),
        json!(query.label),
        json!((!files.is_empty()).then(|| Vec::from_iter(versions).join(","))),
    );
    let comma = |text: &str| if text.ends_with(['[', '{']) { "" } else { "," };
    for File { name, parts, .. } in files.iter().rev() {
        for (index, part) in
            parts.iter().enumerate().rev().filter(|part| part.1.is_active(profiles))
        {
            let name = match parts.len() {
                1 => name.clone(),
                _ => format!("{name} (document #{index})"),
            };
            text += &format!(r#"{}{{"name":{},"source":{{"#, comma(&text), Value::from(name));
            for Property { name, json, origin: (line, column) } in &part.properties {
                text += &format!("{}{}:", comma(&text), Value::from(name.as_str()));
                if has_origins {
                    text += &format!(r#"{{"value":{json},"origin":"{line}:{column}"}}"#);
                } else {
                    text += json;
                }
                check_size(text.len())?;
            }
            text += "}}";
            check_size(text.len())?;
        }
    }
    text += "]}";
    Ok(text)
}

fn check_size(bytes: usize) -> Result<(), Refusal> {
    if bytes <= BYTES_MAX {
        return Ok(());
    }
    let message = format!("the files of this request expand to more than {BYTES_MAX} bytes");
    Err(refusal(Reason::TooLarge, message).with("limit", BYTES_MAX))
}

fn unusable(name: &str, reason: &str) -> Refusal {
    refusal(Reason::InvalidConfig, format!("document {name:?}: {reason}")).with("name", name)
}
