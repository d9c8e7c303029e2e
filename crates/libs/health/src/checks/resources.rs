//! Checks of the machine and the process: disk space, memory, and the lag of the event loop.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use tokio::{
    sync::Mutex,
    time::{Instant, sleep_until},
};
use tokio_util::task::AbortOnDropHandle;

use crate::{Check, Local, Outcome, Verdict, check::Sealed};

/// How often the lag of the event loop is sampled.
const TICK: Duration = Duration::from_millis(50);

/// The values beyond which a measurement is degraded or failing. Beyond both, it is failing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits<T> {
    /// The limit for a warning.
    pub degraded: T,
    /// The limit for a failure.
    pub failing: T,
}

impl<T> Limits<T> {
    fn verdict(self, beyond: impl Fn(T) -> bool) -> Verdict {
        if beyond(self.failing) {
            Verdict::Failing
        } else if beyond(self.degraded) {
            Verdict::Degraded
        } else {
            Verdict::Passing
        }
    }
}

/// The disk space that is available to unprivileged users.
#[derive(Clone, Debug)]
pub struct DiskSpace {
    /// Locked during a measurement, so that a stalled file system blocks only one thread.
    path: Arc<Mutex<PathBuf>>,
    free_bytes: Limits<u64>,
}

impl DiskSpace {
    /// Requires at least `free_bytes` on the file system of `path`.
    pub fn new(path: impl Into<PathBuf>, free_bytes: Limits<u64>) -> Self {
        Self { path: Arc::new(Mutex::new(path.into())), free_bytes }
    }
}

impl Check for DiskSpace {
    async fn run(&self) -> Outcome {
        let path = Arc::clone(&self.path).lock_owned().await;
        let limits = self.free_bytes;
        let measure = move || match quorate_runtime::os::statvfs(&*path) {
            Ok(disk) => {
                let free = disk.f_bavail.saturating_mul(disk.f_frsize);
                Outcome::new(limits.verdict(|min| free < min), format!("{} MiB free", free >> 20))
            }
            Err(error) => Outcome::failing(format!("cannot measure {}: {error}", path.display())),
        };
        quorate_runtime::blocking(measure).await.unwrap_or_else(Outcome::failing)
    }
}

/// Where a version of cgroups reports its memory.
struct CgroupFiles {
    /// The folder below `/sys/fs/cgroup`.
    mount: &'static str,
    used: &'static str,
    limit: &'static str,
    /// The field of `memory.stat` with the inactive file cache.
    cache_field: &'static str,
}

const CGROUP_V1: CgroupFiles = CgroupFiles {
    mount: "memory",
    used: "memory.usage_in_bytes",
    limit: "memory.limit_in_bytes",
    cache_field: "total_inactive_file",
};

const CGROUP_V2: CgroupFiles = CgroupFiles {
    mount: "",
    used: "memory.current",
    limit: "memory.max",
    cache_field: "inactive_file",
};

/// The memory in use, as a share of the limit that is closest to exhaustion: that of the machine,
/// of the process's cgroup (v1 or v2), or of a cgroup above it. As in Kubernetes, inactive file
/// cache counts as free. Fails on systems other than Linux.
#[derive(Clone, Copy, Debug)]
pub struct Memory(Limits<u8>);

impl Memory {
    /// Allows at most `percent` (0 to 100) of the limit to be in use.
    #[must_use]
    pub const fn new(percent: Limits<u8>) -> Self {
        Self(percent)
    }

    /// `read` returns the text of a file, which is empty if the file is missing.
    pub(super) fn measure(self, read: impl Fn(&Path) -> String) -> Outcome {
        let info = read(Path::new("/proc/meminfo"));
        let machine = field(&info, "MemTotal:").zip(field(&info, "MemAvailable:"));
        let mut usages =
            Vec::from_iter(machine.map(|(all, free)| (all.saturating_sub(free) << 10, all << 10)));
        for line in read(Path::new("/proc/self/cgroup")).lines() {
            let mut parts = line.splitn(3, ':').skip(1);
            let files = match parts.next() {
                // The line of cgroup v2 lists no controllers.
                Some("") => CGROUP_V2,
                Some(controllers) if controllers.split(',').any(|name| name == "memory") => {
                    CGROUP_V1
                }
                _ => continue,
            };
            // A container may have its own cgroup at the mount point, which is the last ancestor.
            let own = Path::new(parts.next().unwrap_or_default().trim_start_matches('/'));
            usages.extend(own.ancestors().filter_map(|group| {
                let folder = Path::new("/sys/fs/cgroup").join(files.mount).join(group);
                let number = |name| read(&folder.join(name)).trim().parse::<u64>().ok();
                let limit = number(files.limit)?;
                let cache =
                    field(&read(&folder.join("memory.stat")), files.cache_field).unwrap_or(0);
                Some((number(files.used)?.saturating_sub(cache), limit))
            }));
        }
        let shares = usages
            .into_iter()
            .map(|(used, limit)| (used.saturating_mul(100).div_ceil(limit.max(1)), limit));
        let Some((percent, limit)) = shares.max() else {
            return Outcome::failing("cannot read /proc/meminfo");
        };
        let detail = format!("{percent}% of {} MiB in use", limit >> 20);
        Outcome::new(self.0.verdict(|max| percent > max.into()), detail)
    }
}

impl Check for Memory {
    async fn run(&self) -> Outcome {
        // These files are in the kernel's memory, so reading them does not wait for a disk.
        self.measure(|path| fs::read_to_string(path).unwrap_or_default())
    }
}

/// The resident memory of this process. Unlike [`Memory`], which other processes influence, it
/// can decide liveness. Fails on systems other than Linux.
#[derive(Clone, Copy, Debug)]
pub struct ResidentMemory(Limits<u64>);

impl ResidentMemory {
    /// Allows at most `bytes`.
    #[must_use]
    pub const fn new(bytes: Limits<u64>) -> Self {
        Self(bytes)
    }
}

impl Check for ResidentMemory {
    async fn run(&self) -> Outcome {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let Some(kib) = field(&status, "VmRSS:") else {
            return Outcome::failing("cannot read /proc/self/status");
        };
        Outcome::new(self.0.verdict(|max| kib << 10 > max), format!("{} MiB resident", kib >> 10))
    }
}

impl Sealed for ResidentMemory {}
impl Local for ResidentMemory {}

/// The number after the word `name`.
fn field(text: &str, name: &str) -> Option<u64> {
    text.split_whitespace().skip_while(|word| *word != name).nth(1)?.parse().ok()
}

/// How late a task of a tokio runtime was woken, at worst, since the previous run. It is sampled
/// every 50 ms.
#[derive(Debug)]
pub struct EventLoopLag {
    limits: Limits<Duration>,
    samples: Arc<std::sync::Mutex<Samples>>,
    _sampler: AbortOnDropHandle<()>,
}

#[derive(Debug)]
struct Samples {
    due: Instant,
    worst: Duration,
}

impl EventLoopLag {
    /// Allows at most this lag. Must be called within the tokio runtime that it is to measure.
    #[must_use]
    pub fn new(limits: Limits<Duration>) -> Self {
        let samples =
            Arc::new(std::sync::Mutex::new(Samples { due: Instant::now(), worst: Duration::ZERO }));
        let shared = Arc::clone(&samples);
        let sample = move || {
            let mut samples = shared.lock().expect("no holder panics");
            samples.worst = samples.worst.max(samples.due.elapsed());
            samples.due = Instant::now() + TICK;
            samples.due
        };
        let sampler = tokio::spawn(async move {
            loop {
                sleep_until(sample()).await;
            }
        });
        Self { limits, samples, _sampler: AbortOnDropHandle::new(sampler) }
    }
}

impl Check for EventLoopLag {
    async fn run(&self) -> Outcome {
        let mut samples = self.samples.lock().expect("no holder panics");
        // An overdue sample counts too: a runtime that is still blocked takes none.
        let lag = std::mem::take(&mut samples.worst).max(samples.due.elapsed());
        Outcome::new(self.limits.verdict(|max| lag > max), format!("{} ms late", lag.as_millis()))
    }
}

impl Sealed for EventLoopLag {}
impl Local for EventLoopLag {}
