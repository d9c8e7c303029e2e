//! The specification of a `QuorateCluster`, and the checks that need no running cluster.
//!
//! The schema in the chart documents the fields, and refuses most of these mistakes earlier.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use quorate_types::parse_duration;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{PodOptions, digest, pod::quantity};

/// The lowest feature level that a node supports.
pub(crate) const FIRST_LEVEL: u32 = 3;
/// The default validity of the nodes' certificate: 90 days.
const VALIDITY_DEFAULT_SECONDS: u64 = 90 * 86_400;
/// The longest validity: far less than the third that remains of a CA when it is renewed.
const VALIDITY_MAX_SECONDS: u64 = 365 * 86_400;
/// The smallest volume: twice what a node keeps free by default.
const STORAGE_BYTES_MIN: u64 = 512 << 20;
/// The smallest limit of memory with which a node starts.
const MEMORY_BYTES_MIN: f64 = 384.0 * 1024.0 * 1024.0;

/// How long a stopping node continues to serve by default, so that Services can drop it first.
pub const SHUTDOWN_DELAY_SECONDS: u64 = 5;

/// What the user wants.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Spec {
    pub size: u32,
    pub storage: Storage,
    pub feature_level: Option<u32>,
    #[serde(default)]
    pub tls: TlsSpec,
    pub backup: Option<Backup>,
    pub archive: Option<Archive>,
    pub restore: Option<Restore>,
    /// How the pods of jobs differ from those of the nodes.
    #[serde(default)]
    pub jobs: PodOptions,
    #[serde(default)]
    pub paused: bool,
    #[serde(flatten)]
    pub template: Template,
}

/// The fields whose change restarts the pods.
///
/// Empty fields are not serialized, so a field that a later operator adds changes no revision.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Template {
    pub version: Version,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub listeners: Vec<Listener>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, Value>,
    #[serde(flatten)]
    pub pod: PodOptions,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_accounts: Option<ServiceAccounts>,
}

/// The service accounts whose tokens the cluster accepts. Pods depend only on its presence, so its
/// fields are no part of the revision.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct ServiceAccounts {
    #[serde(skip_serializing)]
    pub audience: String,
    #[serde(default, skip_serializing)]
    pub bindings: Vec<Account>,
}

/// A service account, or all of a namespace, with its roles in the cluster.
#[derive(Clone, Debug, Deserialize, PartialEq)]
pub struct Account {
    pub namespace: String,
    pub name: Option<String>,
    pub roles: BTreeSet<String>,
}

impl ServiceAccounts {
    /// Two entries for one account would overwrite each other in every round.
    fn check(&self) -> Result<(), String> {
        let mut seen = BTreeSet::new();
        for Account { namespace, name, .. } in &self.bindings {
            let name = name.as_deref().unwrap_or_default();
            if !seen.insert((namespace, name)) {
                return Err(format!(
                    "serviceAccounts.bindings has {namespace}/{name} twice; merge their roles"
                ));
            }
        }
        Ok(())
    }
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Storage {
    pub size: String,
    pub storage_class_name: Option<String>,
    #[serde(default)]
    pub when_deleted: WhenDeleted,
}

/// What happens to the claims and Secrets when the resource is deleted.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq)]
pub enum WhenDeleted {
    #[default]
    Retain,
    Delete,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TlsSpec {
    pub validity: Option<String>,
    pub secret_name: Option<String>,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    pub schedule: String,
    pub keep: u32,
    pub claim_name: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub encrypt_to: Vec<String>,
}

/// The archive of the log, and how its archiver gets access to it.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Archive {
    pub url: String,
    /// The Secret whose keys become the archiver's variables.
    pub secret_name: Option<String>,
    pub service_account_name: Option<String>,
    #[serde(default)]
    pub encrypt_to: Vec<String>,
    pub retention: Option<String>,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Restore {
    pub claim_name: String,
    pub path: String,
    /// The Secret with the private key of an encrypted backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub identity_secret_name: Option<String>,
}

/// A listener that is off by default.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Listener {
    Etcd,
    Kafka,
    Xds,
    Flagd,
    Http,
}

impl Spec {
    /// Returns the first mistake, as a message for the user.
    pub fn check(&self) -> Result<(), String> {
        if ![1, 3, 5, 7, 9].contains(&self.size) {
            return Err(format!("size is {}; use 1, 3, 5, 7 or 9", self.size));
        }
        if bytes(&self.storage.size) < Some(STORAGE_BYTES_MIN) {
            let size = &self.storage.size;
            return Err(format!("storage.size is {size:?}; use a size like 10Gi, at least 512Mi"));
        }
        if let Some(level) = self.feature_level.filter(|level| *level < FIRST_LEVEL) {
            return Err(format!("featureLevel is {level}; levels begin at {FIRST_LEVEL}"));
        }
        if let Some(Backup { schedule, .. }) = &self.backup
            && never_fires(schedule)
        {
            return Err(format!("backup.schedule is {schedule:?}; these months have no such day"));
        }
        self.validity_seconds()?;
        self.template.pod.check("")?;
        self.template.pod.for_jobs(&self.jobs).check("jobs.")?;
        self.jobs.check_resources("jobs.")?;
        self.template.shutdown_delay_seconds()?;
        self.template.service_accounts.as_ref().map_or(Ok(()), ServiceAccounts::check)?;
        self.template.flags().map(drop)
    }

    /// How long a new certificate of the nodes is valid.
    pub fn validity_seconds(&self) -> Result<u64, String> {
        let Some(text) = &self.tls.validity else { return Ok(VALIDITY_DEFAULT_SECONDS) };
        scaled(text, &[("s", 1), ("m", 60), ("h", 3600)])
            .filter(|seconds| (10..=VALIDITY_MAX_SECONDS).contains(seconds))
            .ok_or_else(|| format!("tls.validity is {text:?}; use 10s to 8760h"))
    }
}

/// Whether a schedule has only days that its months lack, such as February 30. Kubernetes accepts it.
fn never_fires(schedule: &str) -> bool {
    let schedule = schedule.to_lowercase();
    let [_, _, days, months, "*" | "?"] = Vec::from_iter(schedule.split_whitespace())[..] else {
        return false;
    };
    let length = |month: &str| match month.trim_start_matches('0') {
        "2" | "feb" => 29,
        "4" | "apr" | "6" | "jun" | "9" | "sep" | "11" | "nov" => 30,
        _ => 31,
    };
    let longest = months.split(',').map(length).max().unwrap_or(31);
    let first = |days: &str| days.split(['-', '/']).next()?.parse::<u8>().ok();
    days.split(',').all(|days| first(days).is_some_and(|day| day > longest))
}

impl Template {
    /// Identifies this template. A pod with another revision is outdated.
    pub fn revision(&self) -> String {
        digest(self)
    }

    /// The image of the pods. The repository is the operator's, and no part of the revision.
    pub fn image(&self, repository: &str) -> String {
        self.image.clone().unwrap_or_else(|| format!("{repository}:{}", self.version))
    }

    /// Refuses resources with which a node does not start.
    pub(crate) fn check_resources(&self) -> Result<(), String> {
        self.pod.check_resources("")?;
        let (name, value) = match self.settings.get("memory_limit") {
            Some(value) => ("settings.memory_limit", value),
            None => ("resources.limits.memory", &self.pod.resources["limits"]["memory"]),
        };
        // A node's units end in B. For both, 0 is no limit.
        let plain =
            value.as_str().map_or_else(|| value.clone(), |text| text.trim_end_matches('B').into());
        if quantity(&plain).is_some_and(|limit| limit > 0.0 && limit < MEMORY_BYTES_MIN) {
            return Err(format!("{name} is {value}, and a node needs 384 MiB to start; raise it"));
        }
        Ok(())
    }

    /// How long a stopping node continues to serve, rounded up. The pod's grace period must cover it.
    pub fn shutdown_delay_seconds(&self) -> Result<u64, String> {
        let Some(value) = self.settings.get("shutdown_delay") else {
            return Ok(SHUTDOWN_DELAY_SECONDS);
        };
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let seconds = parse_duration(&text).ok().map(|delay| delay.as_secs_f64().ceil() as u64);
        (seconds.filter(|seconds| *seconds <= 600)).ok_or_else(|| {
            format!("settings.shutdown_delay is {value}; use a time like 10s, at most 10m")
        })
    }

    /// The settings as flags of `quorate node`. Unlike a shared file, flags reach one pod at a time.
    pub fn flags(&self) -> Result<Vec<String>, String> {
        let mut flags = Vec::new();
        for (key, value) in &self.settings {
            if key.is_empty() || !key.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '_')) {
                return Err(format!("settings has the key {key:?}; use keys like log_level"));
            }
            if is_reserved(key) {
                return Err(format!("settings.{key} is set by the operator; remove it"));
            }
            let flag = format!("--{}", key.replace('_', "-"));
            match value {
                Value::Bool(false) => {}
                Value::Bool(true) => flags.push(flag),
                Value::Number(number) => flags.push(format!("{flag}={number}")),
                Value::String(text) => flags.push(format!("{flag}={text}")),
                _ => return Err(format!("settings.{key} is {value}; use text, a number or true")),
            }
        }
        Ok(flags)
    }
}

fn is_reserved(key: &str) -> bool {
    const KEYS: &str = "admin_token_file bootstrap check config data_dir feature_level_max help id \
                        identity initial_cluster join restore";
    KEYS.split(' ').any(|reserved| reserved == key)
        || key.split('_').any(|word| ["listen", "advertise", "tls"].contains(&word))
}

/// The bytes of a Kubernetes quantity without a fraction, such as `10Gi`.
pub fn bytes(quantity: &str) -> Option<u64> {
    let binary = [("Ki", 1 << 10), ("Mi", 1 << 20), ("Gi", 1 << 30), ("Ti", 1 << 40)];
    let decimal = [("", 0), ("k", 3), ("M", 6), ("G", 9), ("T", 12)];
    scaled(quantity, &binary)
        .or_else(|| scaled(quantity, &decimal.map(|(unit, power)| (unit, 10_u64.pow(power)))))
}

fn scaled(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    units.iter().find_map(|(unit, factor)| {
        text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(*factor)
    })
}

/// A version of Quorate, `MAJOR.MINOR.PATCH`.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct Version {
    major: u32,
    minor: u32,
    patch: u32,
}

impl Version {
    /// The version without its patch number, which never affects compatibility.
    pub(crate) fn release(self) -> (u32, u32) {
        (self.major, self.minor)
    }

    /// Whether nodes of both versions can run together: their releases are equal or consecutive.
    pub(crate) fn runs_with(self, other: Self) -> bool {
        let old = self.min(other);
        let new = self.max(other);
        match new.major - old.major {
            0 => new.minor - old.minor <= 1,
            1 => new.minor == 0,
            _ => false,
        }
    }
}

impl TryFrom<String> for Version {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match text.split('.').map(str::parse).collect::<Result<Vec<u32>, _>>().as_deref() {
            Ok(&[major, minor, patch]) => Ok(Self { major, minor, patch }),
            _ => Err(format!("version is {text:?}; use a version like 0.3.0")),
        }
    }
}

impl From<Version> for String {
    fn from(version: Version) -> Self {
        version.to_string()
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}
