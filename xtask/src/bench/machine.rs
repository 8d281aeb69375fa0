//! Checks that the machine is fit for benchmarks: a real disk with enough space, idle CPUs, and a steady fsync latency.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

/// The largest benchmark stores 1 GiB of state, its log and its snapshots on three nodes.
const SPACE_BYTES: u64 = 16 << 30;
/// Share of the CPUs that other processes may use.
const BUSY_MAX: f64 = 0.1;
/// Share of the CPUs that the hypervisor may give to other virtual machines.
const STOLEN_MAX: f64 = 0.1;
/// On an idle disk, the 90th percentile of the fsync latency is below this limit and close to the median.
const SYNC_MAX: Duration = Duration::from_millis(3);
const SYNC_SPREAD_MAX: u32 = 4;
const SYNCS: u64 = 300;
const PAGE: u64 = 4096;

/// Rejects a directory that is in memory, and warns if it has little free space.
pub(super) fn check_directory(dir: &Path) -> Result<(), String> {
    let failed = |error: std::io::Error| format!("could not inspect {}: {error}", dir.display());
    let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();
    if let Some(kind @ ("tmpfs" | "ramfs" | "devtmpfs")) = file_system(&mounts, &dir.canonicalize().map_err(failed)?) {
        return Err(format!("{} is on {kind}, where fsync costs nothing; choose a disk with --dir", dir.display()));
    }
    let statistics = rustix::fs::statvfs(dir).map_err(|error| failed(error.into()))?;
    if statistics.f_bavail * statistics.f_frsize < SPACE_BYTES {
        eprintln!(
            "warning: {} has less than {} GiB free, which some benchmarks need",
            dir.display(),
            SPACE_BYTES >> 30
        );
    }
    Ok(())
}

/// Prints the CPU load and the fsync latency, and fails if either shows that the machine is busy.
pub(super) fn check_idle(dir: &Path) -> Result<(), String> {
    // The load average would still include the build.
    let before = Ticks::now();
    thread::sleep(Duration::from_secs(2));
    let busy = before.zip(Ticks::now()).map_or(0.0, |(before, after)| after.share(before, |ticks| ticks.busy));
    let (median, p90) = sync_latency(dir).map_err(|error| format!("could not write to {}: {error}", dir.display()))?;
    let cpus = thread::available_parallelism().map_or(1, usize::from);
    eprintln!("{cpus} CPUs, {:.0}% in use; fsync of one page: median {median:.0?}, p90 {p90:.0?}", busy * 100.0);
    if busy > BUSY_MAX {
        return Err("the machine is busy".to_owned());
    }
    if p90 > SYNC_MAX || p90 > median * SYNC_SPREAD_MAX {
        return Err("the disk is busy".to_owned());
    }
    Ok(())
}

/// Runs a benchmark, and warns if other virtual machines took CPU time from it. An idle machine does not show that beforehand.
pub(super) fn watch_steal<T>(benchmark: impl FnOnce() -> T) -> T {
    let (before, result) = (Ticks::now(), benchmark());
    let stolen = before.zip(Ticks::now()).map_or(0.0, |(before, after)| after.share(before, |ticks| ticks.stolen));
    if stolen > STOLEN_MAX {
        eprintln!(
            "warning: the hypervisor stole {:.0}% of the CPU time, so these results are too slow",
            stolen * 100.0
        );
    }
    result
}

/// The type of the file system that holds `dir`: that of the last line of `/proc/mounts` with the longest matching path.
fn file_system<'a>(mounts: &'a str, dir: &Path) -> Option<&'a str> {
    let lines = mounts.lines().filter_map(|line| {
        let mut words = line.split(' ').skip(1);
        Some((words.next()?, words.next()?))
    });
    lines.filter(|(path, _)| dir.starts_with(path)).max_by_key(|(path, _)| path.len()).map(|(_, kind)| kind)
}

/// The time of all CPUs since boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Ticks {
    total: u64,
    busy: u64,
    stolen: u64,
}

impl Ticks {
    fn now() -> Option<Self> {
        Self::parse(&fs::read_to_string("/proc/stat").ok()?)
    }

    fn parse(stat: &str) -> Option<Self> {
        let words = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace();
        let ticks: Vec<u64> = words.map_while(|word| word.parse().ok()).collect();
        // user nice system idle iowait irq softirq steal; the fields after them are part of user.
        let ticks: &[u64; 8] = ticks.first_chunk()?;
        let total = ticks.iter().sum();
        Some(Self { total, busy: total - ticks[3] - ticks[4], stolen: ticks[7] })
    }

    /// The share of the time since `before` that was of one kind.
    fn share(self, before: Self, kind: fn(Self) -> u64) -> f64 {
        kind(self).saturating_sub(kind(before)) as f64 / self.total.saturating_sub(before.total).max(1) as f64
    }
}

/// The median and the 90th percentile of the time to overwrite and fsync one page.
fn sync_latency(dir: &Path) -> std::io::Result<(Duration, Duration)> {
    let file = File::create(dir.join("syncs"))?;
    file.write_all_at(&vec![0; (SYNCS * PAGE) as usize], 0)?;
    file.sync_all()?;
    let mut times = Vec::new();
    for page in 0..SYNCS {
        let start = Instant::now();
        file.write_all_at(&[1; PAGE as usize], page * PAGE)?;
        file.sync_data()?;
        times.push(start.elapsed());
    }
    times.sort_unstable();
    Ok((times[times.len() / 2], times[times.len() * 9 / 10]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mount_with_the_longest_path_counts() {
        let mounts = "/dev/vda / ext4 rw 0 0\ntmpfs /dev/shm tmpfs rw 0 0\n/dev/vdb /data xfs rw 0 0\n";
        let kind = |dir: &str| file_system(mounts, Path::new(dir));
        assert_eq!(kind("/dev/shm/x"), Some("tmpfs"));
        assert_eq!(kind("/data/x"), Some("xfs"));
        assert_eq!(kind("/database"), Some("ext4"));
    }

    #[test]
    fn time_that_is_not_idle_is_busy() {
        let before = Ticks::parse("cpu  100 0 100 700 100 0 0 0 0 0\ncpu0 1").unwrap();
        let after = Ticks::parse("cpu  120 0 110 740 110 0 0 20 0 0\ncpu0 1").unwrap();
        assert_eq!(before, Ticks { total: 1000, busy: 200, stolen: 0 });
        assert!((after.share(before, |ticks| ticks.busy) - 0.5).abs() < 1e-9);
        assert!((after.share(before, |ticks| ticks.stolen) - 0.2).abs() < 1e-9);
        assert_eq!(Ticks::parse("nothing"), None);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_directory_in_memory_is_refused() {
        assert!(check_directory(Path::new("/dev/shm")).unwrap_err().contains("fsync costs nothing"));
    }
}
