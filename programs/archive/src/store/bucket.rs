//! Objects below a prefix of a bucket of S3, or of a server with its API.

use std::{env, error::Error as _, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::{
    BackoffConfig, ClientConfigKey, Error, ObjectStore as _, ObjectStoreExt as _, PutMode,
    RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey},
    path::Path,
};
use tokio::time::timeout;

use super::types::{Listed, OBJECT_BYTES_MAX, PAGE_NAMES, StoreError};

/// The client asks this address for credentials only if none are configured.
const INSTANCE_METADATA_IP: &str = "169.254.169.254";

/// A small write that takes longer is repeated, because a lost connection delays all later entries.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The time limit of a listing, and for the first byte of an object.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The slowest upload that is waited for.
const WRITE_BYTES_PER_SECOND_MIN: u64 = 64 << 10;

#[derive(Clone)]
pub(super) struct Bucket {
    s3: AmazonS3,
    prefix: Path,
}

impl Bucket {
    /// `place` is `BUCKET/PREFIX`. The variables `AWS_*` configure the rest.
    pub(super) fn new(place: &str, endpoint: Option<&str>) -> Result<Self, String> {
        let (name, prefix) = place.split_once('/').unwrap_or((place, ""));
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
        if name.is_empty() || !name.chars().all(is_plain) {
            return Err(format!("s3://{place} names no bucket; give s3://BUCKET/PREFIX"));
        }
        let prefix = Path::parse(prefix).map_err(|error| format!("s3://{place}: {error}"))?;
        let backoff = BackoffConfig {
            init_backoff: Duration::from_millis(50),
            max_backoff: Duration::from_millis(500),
            base: 2.0,
        };
        let retry = RetryConfig { backoff, max_retries: 4, retry_timeout: Duration::from_secs(20) };
        let mut builder = AmazonS3Builder::from_env().with_bucket_name(name).with_retry(retry);
        if env::var_os("AWS_TIMEOUT").is_none() {
            // The default is too short for a large object on a slow link.
            builder =
                builder.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), "3m");
        }
        let variables = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
        let variable = variables.into_iter().find_map(|name| env::var(name).ok());
        if let Some(endpoint) = endpoint.or(variable.as_deref()) {
            let parsed = reqwest::Url::parse(endpoint).ok();
            let is_valid = |url: reqwest::Url| {
                ["http", "https"].contains(&url.scheme()) && url.password().is_none()
            };
            if !parsed.is_some_and(is_valid) {
                return Err("the S3 endpoint must be https://HOST[:PORT] or http://HOST[:PORT]; correct --s3-endpoint or AWS_ENDPOINT_URL".to_owned());
            }
            builder = builder
                .with_config(AmazonS3ConfigKey::S3Endpoint, endpoint)
                .with_allow_http(endpoint.starts_with("http://"));
        }
        let s3 = builder.build().map_err(|error| format!("s3://{place}: {error}"))?;
        Ok(Self { s3, prefix })
    }

    /// Returns false if the object exists.
    pub(super) async fn create(&self, name: &str, data: Bytes) -> Result<bool, StoreError> {
        let limit =
            WRITE_TIMEOUT + Duration::from_secs(data.len() as u64 / WRITE_BYTES_PER_SECOND_MIN);
        let path = self.path(name);
        let put = async {
            match self.s3.put_opts(&path, data.into(), PutMode::Create.into()).await {
                Err(Error::AlreadyExists { .. }) => Ok(false),
                result => result.map(|_| true),
            }
        };
        within(limit, "write", name, put).await
    }

    pub(super) async fn get(&self, name: &str) -> Result<Option<Bytes>, StoreError> {
        let path = self.path(name);
        let head = async {
            match self.s3.get(&path).await {
                Err(error @ Error::NotFound { .. }) if !lacks_bucket(&error) => Ok(None),
                result => result.map(Some),
            }
        };
        let Some(found) = within(RESPONSE_TIMEOUT, "read", name, head).await? else {
            return Ok(None);
        };
        let data = if found.meta.size > OBJECT_BYTES_MAX {
            self.s3.get_range(&path, 0..OBJECT_BYTES_MAX).await
        } else {
            found.bytes().await
        };
        data.map(Some).map_err(|error| failed("read", name, &error))
    }

    pub(super) async fn children(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        let path = self.path(folder);
        let listing = self.s3.list_with_delimiter(Some(&path));
        let found = within(RESPONSE_TIMEOUT, "list", folder, listing).await?;
        let paths = found.objects.iter().map(|object| &object.location);
        // Some tools create an empty object for each folder.
        let paths = paths.chain(&found.common_prefixes).filter(|child| **child != path);
        Ok(paths.map(|child| self.name(child)).collect())
    }

    pub(super) async fn list(&self, folder: &str, after: &str) -> Result<Vec<Listed>, StoreError> {
        let path = self.path(folder);
        let objects = match after {
            "" => self.s3.list(Some(&path)),
            _ => self.s3.list_with_offset(Some(&path), &self.path(after)),
        };
        let listed = objects
            .map_ok(|object| Listed { name: self.name(&object.location), bytes: object.size });
        within(RESPONSE_TIMEOUT, "list", folder, listed.take(PAGE_NAMES).try_collect()).await
    }

    pub(super) async fn delete(&self, names: Vec<String>) -> Result<(), StoreError> {
        let paths = Vec::from_iter(names.iter().map(|name| Ok(self.path(name))));
        let mut results = self.s3.delete_stream(stream::iter(paths).boxed());
        while let Some(result) = results.next().await {
            match result {
                Ok(_) | Err(Error::NotFound { .. }) => {}
                Err(error) => return Err(failed("delete", &names[0], &error)),
            }
        }
        Ok(())
    }

    fn path(&self, name: &str) -> Path {
        Path::from_iter(self.prefix.parts().chain(name.split('/').map(Into::into)))
    }

    fn name(&self, path: &Path) -> String {
        let name = path.as_ref().strip_prefix(self.prefix.as_ref()).unwrap_or(path.as_ref());
        name.trim_start_matches('/').to_owned()
    }
}

async fn within<T>(
    limit: Duration,
    doing: &str,
    name: &str,
    request: impl Future<Output = Result<T, Error>>,
) -> Result<T, StoreError> {
    match timeout(limit, request).await {
        Ok(result) => result.map_err(|error| failed(doing, name, &error)),
        Err(_) => {
            let message = format!("cannot {doing} {name}: no response from S3 within {limit:?}");
            Err(StoreError { message, is_denied: false, is_full: false })
        }
    }
}

/// `object_store` reports a missing bucket like a missing object; only the text has the code of S3.
fn lacks_bucket(error: &Error) -> bool {
    error.to_string().contains("NoSuchBucket")
}

fn failed(doing: &str, name: &str, error: &Error) -> StoreError {
    let mut why = error.to_string();
    // Only the innermost error names a refused connection or a wrong certificate.
    let cause = std::iter::successors(error.source(), |cause| (*cause).source()).last();
    if let Some(cause) = cause.map(ToString::to_string).filter(|cause| !why.contains(cause)) {
        why = format!("{why}: {cause}");
    }
    let is_forbidden =
        matches!(error, Error::PermissionDenied { .. } | Error::Unauthenticated { .. });
    let advice = if lacks_bucket(error) {
        "; create the bucket"
    } else if is_forbidden || why.contains(INSTANCE_METADATA_IP) {
        "; check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and the bucket's policy"
    } else {
        ""
    };
    // The text may contain the XML of S3's response, of which two elements are enough.
    let element = |tag: &str| Some(why.split_once(&format!("<{tag}>"))?.1.split_once('<')?.0);
    if let Some((code, text)) = element("Code").zip(element("Message")) {
        why = format!("S3 answered {code}: {}", text.trim_end_matches('.'));
    }
    let why = Vec::from_iter(why.split_whitespace()).join(" ");
    let message = format!("cannot {doing} {name}: {why}{advice}");
    StoreError { message, is_denied: is_forbidden || lacks_bucket(error), is_full: false }
}
