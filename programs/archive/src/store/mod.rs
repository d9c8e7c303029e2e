//! Named objects in S3 or in a directory.
//!
//! An object appears whole or not at all, is durable once it is visible, and is never replaced.
//! Names have folders, separated by `/`. Nothing here knows what the objects mean.

mod bucket;
mod directory;
mod types;

use std::{path, sync::Arc};

use bytes::Bytes;

pub(crate) use self::types::{Listed, OBJECT_BYTES_MAX, PAGE_NAMES, StoreError};
use self::{bucket::Bucket, directory::Directory};

/// What a test does to a write.
#[cfg(test)]
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Fault {
    /// The request fails without an effect.
    Refuse,
    /// The request takes effect, and then fails.
    LoseResponse,
    /// The request replaces an existing object.
    Overwrite,
}

#[derive(Clone)]
pub(crate) struct Store {
    url: Arc<str>,
    backend: Backend,
    /// The faults of the next writes, the first one last.
    #[cfg(test)]
    pub(crate) faults: Arc<std::sync::Mutex<Vec<Fault>>>,
}

#[derive(Clone)]
enum Backend {
    Bucket(Bucket),
    Directory(Directory),
}

impl Store {
    /// Sends no request. The error never repeats a password.
    pub(crate) fn at(url: &str, s3_endpoint: Option<&str>) -> Result<Self, String> {
        let (url, backend) = match url.split_once("://").unwrap_or(("file", url)) {
            ("s3", rest) if rest.contains(['@', '?']) => {
                return Err("an archive's URL has no user, password or query; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".to_owned());
            }
            ("s3", rest) => {
                let rest = rest.trim_end_matches('/');
                (format!("s3://{rest}"), Backend::Bucket(Bucket::new(rest, s3_endpoint)?))
            }
            ("file", path) if path.starts_with('~') => {
                return Err("no shell has expanded the ~ in the archive's path; write the home directory in full".to_owned());
            }
            ("file", path) if path.split_once(':').is_some_and(|(first, _)| is_scheme(first)) => {
                return Err("the archive's URL lacks ://; give s3://BUCKET/PREFIX, or begin a directory's name with ./".to_owned());
            }
            ("file", path) => {
                let root = path::absolute(path)
                    .map_err(|error| format!("{path:?} is no directory: {error}"))?;
                let root = path::PathBuf::from_iter(root.components());
                (root.display().to_string(), Backend::Directory(Directory::new(root)))
            }
            (scheme, _) => {
                return Err(format!(
                    "an archive cannot be at {scheme}://; give s3://BUCKET/PREFIX or a directory"
                ));
            }
        };
        Ok(Self {
            url: url.into(),
            backend,
            #[cfg(test)]
            faults: Arc::default(),
        })
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// A handle whose writes succeed on a full volume. Use it only for the mark that a deletion needs.
    pub(crate) fn with_reserve(&self) -> Self {
        let backend = match &self.backend {
            Backend::Bucket(bucket) => Backend::Bucket(bucket.clone()),
            Backend::Directory(directory) => Backend::Directory(directory.with_reserve()),
        };
        Self { backend, ..self.clone() }
    }

    /// Whether it is a directory that does not exist.
    pub(crate) async fn is_absent(&self) -> bool {
        match &self.backend {
            Backend::Bucket(_) => false,
            Backend::Directory(directory) => directory.is_absent().await,
        }
    }

    /// Creates the directory. No write does, because it may be on a volume that is not mounted now.
    pub(crate) async fn prepare(&self) -> Result<(), StoreError> {
        match &self.backend {
            Backend::Bucket(_) => Ok(()),
            Backend::Directory(directory) => directory.prepare().await,
        }
    }

    /// Writes an object if it is absent. Otherwise returns the existing one, which may stem from
    /// an earlier call that failed.
    pub(crate) async fn create(
        &self,
        name: &str,
        data: Bytes,
    ) -> Result<Option<Bytes>, StoreError> {
        let failed = |why| StoreError {
            message: format!("{name}: {why}"),
            is_denied: false,
            is_full: false,
        };
        #[cfg(test)]
        let fault = self.faults.lock().expect("no test panics with it").pop();
        #[cfg(test)]
        match fault {
            Some(Fault::Refuse) => return Err(failed("refused")),
            Some(Fault::Overwrite) => self.delete(vec![name.to_owned()]).await?,
            _ => {}
        }
        let is_new = match &self.backend {
            Backend::Bucket(bucket) => bucket.create(name, data).await?,
            Backend::Directory(directory) => directory.create(name, data).await?,
        };
        #[cfg(test)]
        if fault == Some(Fault::LoseResponse) {
            return Err(failed("no response"));
        }
        if is_new {
            return Ok(None);
        }
        // S3 also reports a conflict with a write that is still in flight, and may yet fail.
        self.get(name).await?.map(Some).ok_or_else(|| failed("another write is in flight"))
    }

    /// The object, or its first [`OBJECT_BYTES_MAX`] bytes.
    pub(crate) async fn get(&self, name: &str) -> Result<Option<Bytes>, StoreError> {
        match &self.backend {
            Backend::Bucket(bucket) => bucket.get(name).await,
            Backend::Directory(directory) => directory.get(name).await,
        }
    }

    /// The full names of the objects and folders directly in a folder, sorted.
    pub(crate) async fn children(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        let mut names = match &self.backend {
            Backend::Bucket(bucket) => bucket.children(folder).await?,
            Backend::Directory(directory) => directory.children(folder).await?,
        };
        names.sort();
        Ok(names)
    }

    /// The first 1,000 objects anywhere below a folder whose names sort after `after`.
    pub(crate) async fn list(&self, folder: &str, after: &str) -> Result<Vec<Listed>, StoreError> {
        match &self.backend {
            Backend::Bucket(bucket) => bucket.list(folder, after).await,
            Backend::Directory(directory) => directory.list(folder, after).await,
        }
    }

    /// Deletes those of the objects that exist.
    pub(crate) async fn delete(&self, names: Vec<String>) -> Result<(), StoreError> {
        match &self.backend {
            _ if names.is_empty() => Ok(()),
            Backend::Bucket(bucket) => bucket.delete(names).await,
            Backend::Directory(directory) => directory.delete(names).await,
        }
    }

    /// Deletes what killed writers have left. A write in flight fails, and is repeated.
    pub(crate) async fn delete_unfinished(&self) -> Result<(), StoreError> {
        match &self.backend {
            Backend::Bucket(_) => Ok(()),
            Backend::Directory(directory) => directory.delete_unfinished().await,
        }
    }
}

fn is_scheme(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric())
}
