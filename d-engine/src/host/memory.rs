//! How much memory this process may use, and how close it is to that limit. The limit is known only on Linux.

use std::fs;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::util::os;
use crate::util::sync::lock;

/// The percentage of the limit above which applying pauses while a snapshot is built.
pub(crate) const PAUSE_PERCENT: u64 = 85;
/// The percentage of the limit above which the node rejects writes that add data, regardless of the quota.
pub(crate) const SHORT_PERCENT: u64 = 92;

/// How long the limits are cached. An operator can change them while the process runs.
const CACHED_FOR: Duration = Duration::from_secs(1);
/// The default stack size of a thread, all of which counts against a resource limit.
const STACK_BYTES: u64 = 2 << 20;
/// Above the first, the kernel kills the process. Above the second, it throttles it so much that it no longer serves requests.
const V2_LIMITS: [&str; 2] = ["memory.max", "memory.high"];

/// The stack size of a thread that runs an application's code. Only the used pages take memory, but all count against a resource limit.
pub(crate) fn application_stack_bytes() -> usize {
    Limits::cached().mapped.map_or(u64::MAX, |limit| limit / 256).clamp(STACK_BYTES, 64 << 20) as usize
}

/// Returns the memory available to this process: the lowest of the RAM, the cgroup limits and the resource limits.
pub(crate) fn limit() -> Option<u64> {
    let Limits { resident, mapped, .. } = Limits::cached();
    resident.into_iter().chain(mapped).min()
}

/// Returns whether the process uses more than `percent` of its limit, and `data_bytes` of stored data contribute to that.
///
/// While the data is small, the memory belongs to the application, and holding back writes would not help. Nothing is measured then.
pub(crate) fn is_above(percent: u64, data_bytes: u64) -> bool {
    limit().is_some_and(|limit| data_bytes >= limit / 8)
        && Limits::cached().are_above(percent, &read("/proc/self/status"))
}

/// Returns the limit beyond which the process is killed or its allocations fail. Unlike [`limit`], it counts swap, and ignores
/// `memory.high`.
pub(crate) fn hard_limit() -> Option<u64> {
    let Limits { fatal, mapped, .. } = Limits::cached();
    fatal.into_iter().chain(mapped).min()
}

/// Returns how much more memory the process can use before it reaches a [hard limit](hard_limit).
pub(crate) fn hard_room() -> Option<u64> {
    let (Limits { fatal, mapped, .. }, status) = (Limits::cached(), read("/proc/self/status"));
    let resident = fatal.map(|limit| limit.saturating_sub(bytes(&status, "RssAnon:") + bytes(&status, "VmSwap:")));
    resident.into_iter().chain(mapped.map(|limit| limit.saturating_sub(bytes(&status, "VmData:")))).min()
}

/// Returns the resident anonymous memory.
pub(crate) fn heap_bytes() -> Option<u64> {
    Some(field(&read("/proc/self/status"), "RssAnon:")? << 10)
}

pub(crate) fn resident_and_swapped() -> [Option<u64>; 2] {
    let status = read("/proc/self/status");
    ["VmRSS:", "VmSwap:"].map(|name| Some(field(&status, name)? << 10))
}

#[derive(Debug, Clone, Copy, Default)]
struct Limits {
    /// The limit on pages in use: the RAM or a cgroup limit.
    resident: Option<u64>,
    /// The pages in use, swapped out or not, at which the kernel kills the process.
    fatal: Option<u64>,
    /// The limit on writable mappings, used or not: `ulimit -d` or `ulimit -v`.
    mapped: Option<u64>,
}

impl Limits {
    fn cached() -> Self {
        static CACHE: Mutex<Option<(Instant, Limits)>> = Mutex::new(None);
        let mut cache = lock(&CACHE);
        cache.take_if(|(at, _)| at.elapsed() >= CACHED_FOR);
        cache.get_or_insert_with(|| (Instant::now(), Self::measure())).1
    }

    fn measure() -> Self {
        if !cfg!(target_os = "linux") {
            return Self::default();
        }
        let (memory, groups) = (read("/proc/meminfo"), read("/proc/self/cgroup"));
        let ram = field(&memory, "MemTotal:").map(|kibibytes| kibibytes << 10);
        let lowest = |files| ram.into_iter().chain(limit_of_groups(Path::new("/sys/fs/cgroup"), &groups, files)).min();
        let fatal = lowest(&V2_LIMITS[..1]).map(|limit| limit + bytes(&memory, "SwapTotal:"));
        let [addresses, data] = os::memory_limits();
        // Code and reserved address ranges count against this limit too.
        let addresses = addresses.map(|limit| {
            let status = read("/proc/self/status");
            limit.saturating_sub(bytes(&status, "VmSize:").saturating_sub(bytes(&status, "VmData:")))
        });
        Self { resident: lowest(&V2_LIMITS), fatal, mapped: data.into_iter().chain(addresses).min() }
    }

    /// `status` is the text of `/proc/self/status`. The kernel can reclaim pages that are backed by files, so they do not count.
    fn are_above(self, percent: u64, status: &str) -> bool {
        let resident = bytes(status, "RssAnon:");
        // `VmData` would include heap memory that is free for reuse.
        let mapped = resident + bytes(status, "VmSwap:") + field(status, "Threads:").unwrap_or(0) * STACK_BYTES;
        let is_above = |used: u64, limit: Option<u64>| limit.is_some_and(|limit| used > limit / 100 * percent);
        is_above(resident, self.resident) || is_above(mapped, self.mapped)
    }
}

/// Returns the lowest limit of the cgroups (v1 or v2) in `groups`, the text of `/proc/self/cgroup`, and of their ancestors.
fn limit_of_groups(root: &Path, groups: &str, v2_files: &[&str]) -> Option<u64> {
    let limit = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let root = match controllers {
            "" => root.to_owned(),
            _ if controllers.split(',').any(|name| name == "memory") => root.join("memory"),
            _ => return None,
        };
        let limit = |group: &Path| match controllers {
            "" => v2_files.iter().filter_map(|file| field(&read(group.join(file)), "")).min(),
            _ => limit_of_v1_group(group),
        };
        // In a container, the group's path may not exist, and the root is the container's own group.
        let path = root.join(group.trim_start_matches('/'));
        let levels = path.ancestors().take_while(|level| level.starts_with(&root));
        levels.filter_map(limit).min()
    };
    groups.lines().filter_map(limit).min()
}

/// The hierarchical limit includes parent groups that a container cannot see.
fn limit_of_v1_group(group: &Path) -> Option<u64> {
    let limits = [("memory.limit_in_bytes", ""), ("memory.stat", "hierarchical_memory_limit ")];
    limits.into_iter().filter_map(|(file, name)| field(&read(group.join(file)), name)).min()
}

fn bytes(status: &str, name: &str) -> u64 {
    field(status, name).unwrap_or(0) << 10
}

fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

/// Returns an empty string if the file cannot be read. A process name in it need not be UTF-8.
fn read(path: impl AsRef<Path>) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_any_group_above_counts() {
        let root = tempfile::tempdir().unwrap();
        let set = |file: &str, limit: &str| {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, limit).unwrap();
        };
        let limit = |groups| limit_of_groups(root.path(), groups, &V2_LIMITS);
        set("system.slice/d-engine.service/memory.max", "max\n");
        assert_eq!(limit("0::/system.slice/d-engine.service\n"), None);
        set("system.slice/memory.max", "1048576\n");
        assert_eq!(limit("0::/system.slice/d-engine.service\n"), Some(1 << 20));
        assert_eq!(limit("0::/not/seen/in/this/container\n"), None);
        set("memory.max", "4096\n");
        assert_eq!(limit("0::/not/seen/in/this/container\n"), Some(4096));
        set("memory/pod/memory.limit_in_bytes", "8192\n");
        assert_eq!(limit("5:cpu,cpuacct:/\n4:memory:/pod\n"), Some(8192));
        set("memory/pod/memory.stat", "cache 1\nhierarchical_memory_limit 6000\nhierarchical_memsw_limit 7\n");
        assert_eq!(limit("4:memory:/pod\n"), Some(6000));
        set("system.slice/memory.high", "2048\n");
        assert_eq!(limit("0::/system.slice/d-engine.service\n"), Some(2048));
    }

    #[test]
    fn stacks_count_against_a_resource_limit_and_files_against_no_limit() {
        let status = "VmRSS:\t  102400 kB\nRssAnon:\t   71680 kB\nVmSwap:\t       0 kB\nThreads:\t10\n";
        let (resident, mapped) = (Some(100 << 20), Some(100 << 20));
        assert!(Limits { resident, ..Limits::default() }.are_above(69, status));
        assert!(!Limits { resident, ..Limits::default() }.are_above(71, status));
        assert!(Limits { mapped, ..Limits::default() }.are_above(89, status));
        assert!(!Limits::default().are_above(0, status));
    }
}
