//! Reads the limit of memory of this process's container: the lowest of its cgroup and of those above.
//!
//! systemd's `MemoryMax` and `MemoryHigh` are such limits too. Other systems than Linux have none.

use std::{fs, path::Path};

/// Version 1 writes "no limit" as a number above this.
const LIMIT_BYTES_MAX: u64 = 1 << 60;

/// The limit in bytes, if there is one.
pub(super) fn memory_limit() -> Option<u64> {
    lowest_limit(|path| fs::read_to_string(path).unwrap_or_default())
}

/// `read` returns the text of a file, which is empty if the file is missing.
fn lowest_limit(read: impl Fn(&Path) -> String) -> Option<u64> {
    let groups = read(Path::new("/proc/self/cgroup"));
    let has_memory = |list: &str| list.split(',').any(|name| name == "memory");
    let mut limits = Vec::new();
    // proc_pid_mountinfo(5): the fourth field is the group that is mounted, and the fifth is where.
    for line in read(Path::new("/proc/self/mountinfo")).lines() {
        let fields = Vec::from_iter(line.split(' '));
        let [_, _, _, root, mount, .., kind, _, options] = fields[..] else { continue };
        let files = match kind {
            "cgroup2" => &["memory.max", "memory.high"][..],
            "cgroup" if has_memory(options) => &["memory.limit_in_bytes"],
            _ => continue,
        };
        let own = groups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let is_mounted =
                if kind == "cgroup" { has_memory(controllers) } else { controllers.is_empty() };
            is_mounted.then_some(Path::new(path))
        });
        // systemd's names have backslashes, which only the list of mounts escapes.
        let root = root.replace("\\134", "\\").replace("\\040", " ");
        let Some(own) = own.and_then(|own| own.strip_prefix(root).ok()) else { continue };
        for folder in own.ancestors().map(|group| Path::new(mount).join(group)) {
            limits.extend(files.iter().map(|file| read(&folder.join(file))));
        }
        // Version 1 also reports the limits of groups above the mount, which a container cannot see.
        let statistics = read(&Path::new(mount).join(own).join("memory.stat"));
        let above =
            statistics.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
        limits.extend(above.map(str::to_owned));
    }
    let limits = limits.iter().filter_map(|text| text.trim().parse().ok());
    limits.filter(|limit| *limit < LIMIT_BYTES_MAX).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_the_own_group_and_those_above_counts() {
        let limit = |groups: &str, mounts: &str| {
            let files = [
                ("/proc/self/cgroup", groups),
                ("/proc/self/mountinfo", mounts),
                ("/v2/pod/memory.max", "700\n"),
                ("/v2/pod/app/memory.max", "max\n"),
                ("/v2/pod/slow/memory.max", "900\n"),
                ("/v2/pod/slow/memory.high", "600\n"),
                ("/own/memory.max", "500\n"),
                ("/v1/memory.limit_in_bytes", "9223372036854771712\n"),
                ("/v1/job/memory.limit_in_bytes", "400\n"),
                ("/v1/hidden/memory.stat", "rss 1\nhierarchical_memory_limit 300\n"),
            ];
            lowest_limit(|path| {
                files.iter().filter(|file| Path::new(file.0) == path).map(|file| file.1).collect()
            })
        };
        let second = "1 0 0:1 / /v2 rw shared:9 - cgroup2 cgroup2 rw";
        assert_eq!(limit("0::/pod/app", second), Some(700));
        assert_eq!(limit("0::/pod/slow", second), Some(600));
        assert_eq!(limit("0::/other", second), None);
        assert_eq!(limit("0::/", "1 0 0:1 / /own rw - cgroup2 cgroup rw"), Some(500));
        let first =
            format!("2 0 0:2 /docker/a\\134b /v1 rw - cgroup cgroup rw,cpu,memory\n{second}");
        for (group, expected) in [("", None), ("/job/step", Some(400)), ("/hidden", Some(300))] {
            let groups = format!("5:pids:/job\n4:cpu,memory:/docker/a\\b{group}\n0::/");
            assert_eq!(limit(&groups, &first), expected, "{group}");
        }
        assert_eq!(limit("", ""), None);
    }
}
