//! The limits of this cluster, and warnings of requests that work on etcd but would be refused here.

use crate::cli::output::text;
use quorate_proto::kv::v1::WriteLimits;

/// How much of a key a message shows, in bytes.
const SHOWN_KEY_BYTES: usize = 100;

/// The most folders that are named.
const NAMED_FOLDERS_MAX: usize = 5;

/// With the default of `--buffer-memory`: the most keys that a range sorts, and the most listed leases.
const SORTED_KEYS_MAX: u64 = 1_800_000;
const LISTED_LEASES_MAX: usize = 1_600_000;

/// What one deletion or lease may cover in this cluster.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Limits {
    pub(super) writes: WriteLimits,
}

impl Limits {
    /// Describes a size with these limits and the remedy; `None` if it fits.
    pub(super) fn excess(self, Size { keys, bytes }: Size) -> Option<String> {
        let WriteLimits { keys: keys_max, bytes: bytes_max, .. } = self.writes;
        (keys > keys_max || bytes > bytes_max).then(|| {
            format!(
                "it has {keys} keys of {bytes} bytes; the limits are {keys_max} keys and {bytes_max} \
                 bytes, and `quorate kv limits` raises them"
            )
        })
    }
}

/// A number of keys, and their bytes without values.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Size {
    pub(super) keys: u64,
    pub(super) bytes: u64,
}

impl Size {
    pub(super) const fn add(&mut self, key: &[u8]) {
        self.keys += 1;
        self.bytes += key.len() as u64;
    }
}

/// Finds the innermost folders that one request could not delete. A folder is a prefix that ends with `/`.
#[derive(Debug, Default)]
pub(super) struct Folders {
    last: Vec<u8>,
    /// The folders of the last key from the outermost: the length of each, and the keys before it.
    open: Vec<(usize, Size)>,
    /// How many of the open folders contain one that is too large. These get no warning of their
    /// own.
    reported: usize,
    all: Size,
    warnings: Vec<String>,
}

impl Folders {
    /// Takes the next key in ascending order.
    pub(super) fn add(&mut self, key: &[u8], limits: Limits) {
        let common = self.last.iter().zip(key).take_while(|(last, next)| last == next).count();
        self.close(common, limits);
        let ends = (common..key.len()).filter(|index| key[*index] == b'/');
        self.open.extend(ends.map(|index| (index + 1, self.all)));
        self.all.add(key);
        key.clone_into(&mut self.last);
    }

    /// Closes the open folders whose names are longer than `length`, and warns of those that are
    /// too large.
    fn close(&mut self, length: usize, limits: Limits) {
        while let Some((end, before)) = self.open.pop_if(|(end, _)| *end > length) {
            let Size { keys, bytes } = self.all;
            let excess =
                limits.excess(Size { keys: keys - before.keys, bytes: bytes - before.bytes });
            let Some(excess) = excess else { continue };
            if self.reported <= self.open.len() && self.warnings.len() < NAMED_FOLDERS_MAX {
                let name = shown(&self.last[..end]);
                self.warnings
                    .push(format!("a deletion of the prefix {name} would be refused: {excess}"));
            }
            self.reported = self.open.len();
        }
    }

    /// All warnings, after the last key.
    pub(super) fn finish(mut self, limits: Limits, leases: usize) -> Vec<String> {
        self.close(0, limits);
        let Self { all, mut warnings, .. } = self;
        if let Some(excess) = limits.excess(all) {
            warnings.push(format!("a deletion of the whole copy would be refused: {excess}"));
        }
        let needs_memory = |what| format!("{what} needs more than the default --buffer-memory");
        if all.keys > SORTED_KEYS_MAX {
            warnings.push(needs_memory("a range of all keys that is sorted by another field"));
        }
        if leases > LISTED_LEASES_MAX {
            warnings.push(needs_memory("the list of all leases"));
        }
        warnings
    }
}

/// A key or a prefix in a message.
pub(super) fn shown(key: &[u8]) -> String {
    let rest = if key.len() > SHOWN_KEY_BYTES { "..." } else { "" };
    format!("\"{}{rest}\"", text(&key[..key.len().min(SHOWN_KEY_BYTES)]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_folders_that_one_request_could_not_delete_are_named() {
        let limits = Limits { writes: WriteLimits { keys: 2, bytes: 100, operations: 128 } };
        let named = |keys: &str| {
            let mut folders = Folders::default();
            keys.split(' ').for_each(|key| folders.add(key.as_bytes(), limits));
            let name = |warning: String| warning.split('"').nth(1).unwrap_or("all").to_owned();
            Vec::from_iter(folders.finish(limits, 0).into_iter().map(name)).join(" ")
        };
        assert_eq!(named("a/1 a/2"), "");
        assert_eq!(named("a/1 a/2 ab"), "all");
        assert_eq!(
            named("a/b/1 a/b/2 a/b/3 a/c/1 a/d/ a/d/1 a/d/2 e/1 e/f/1 e/g"),
            "a/b/ a/d/ e/ all"
        );
        assert_eq!(named(&format!("a/{}", "x".repeat(99))), "a/ all");
    }
}
