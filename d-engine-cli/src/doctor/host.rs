//! Checks the hosts of nodes: file descriptors, memory, swap and the clock source.

use d_engine_net::{Host, InspectedSettings};

use super::finding::{Finding, named};
use super::text::bytes;

/// File descriptors with which a node serves its peers and a few thousand clients.
const FILES_MIN: u64 = 4096;
/// What the advice asks for.
const FILES_GOOD: u64 = 65_536;
/// Of these, clients get three quarters; the rest is for storage and other nodes.
const RESERVED_SHARE: u64 = 4;
/// Shares of the memory, in per cent.
const MEMORY_WARNING: u64 = 75;
const MEMORY_PROBLEM: u64 = 90;
/// A few pages in swap were not needed since the start.
const SWAPPED_MAX: u64 = 16 << 20;
/// Sources that are read by system calls and slow devices, microseconds each time.
const SLOW_CLOCKS: &[&str] = &["acpi_pm", "hpet", "jiffies", "pit", "refined-jiffies"];
const FAST_CLOCKS: &[&str] = &["tsc", "kvm-clock", "hyperv_clocksource_tsc_page"];

/// A machine to judge.
#[derive(Debug, Clone, Copy)]
pub(super) struct Subject<'a> {
    /// The node that told; `None`: this machine, before a node is started on it.
    pub(super) node: Option<u64>,
    pub(super) pid: u32,
    /// Its data are read from the disk, so that they may be larger than its memory.
    pub(super) data_on_disk: bool,
    pub(super) host: &'a Host,
    pub(super) settings: &'a InspectedSettings,
}

impl Subject<'_> {
    pub(super) fn name(&self) -> String {
        self.node.map_or_else(|| "this machine".to_owned(), |node| named(&[node]))
    }
}

/// A check: what is wrong with one machine, and what to say if nothing is wrong with any.
struct Check {
    bad: fn(&Subject<'_>) -> Option<Finding>,
    good: fn(&[Subject<'_>]) -> Option<Finding>,
}

const CHECKS: [Check; 3] = [
    Check { bad: few_files, good: enough_files },
    Check { bad: little_memory, good: enough_memory },
    Check { bad: slow_clock, good: |_| None },
];

/// Everything about machines but their disks.
pub(super) fn judge(subjects: &[Subject<'_>]) -> Vec<Finding> {
    let judge = |check: &Check| {
        let findings: Vec<Finding> = subjects.iter().filter_map(check.bad).collect();
        if findings.is_empty() { (check.good)(subjects).into_iter().collect() } else { findings }
    };
    CHECKS.iter().flat_map(judge).collect()
}

const FILES: &str = "descriptors";

fn few_files(subject: &Subject<'_>) -> Option<Finding> {
    let max = subject.host.files_max?;
    let open = subject.host.files_open.unwrap_or(0);
    let for_clients = max - max / RESERVED_SHARE;
    let is_used_up = subject.node.is_some() && open >= for_clients;
    if !is_used_up && max >= FILES_MIN {
        return None;
    }
    let allowed = subject.settings.max_connections;
    let found = match subject.node {
        Some(_) => format!("{} has {open} open file descriptors ({max} allowed)", subject.name()),
        None => format!("a node on this machine can open {max} file descriptors"),
    };
    let found = match for_clients < allowed {
        true => format!("{found}; limits.max_connections allows {allowed} clients"),
        false => found,
    };
    let finding = Finding::problem_if(is_used_up, FILES, found)
        .of(subject.node)
        .expected(format!("a limit of at least {FILES_MIN}"));
    Some(match subject.node {
        Some(_) => finding
            .advice(
                "raise the limit in the environment that starts the node (LimitNOFILE= in systemd, or ulimit -n). To \
                raise it for the running process:",
            )
            .next(format!("sudo prlimit --pid {} --nofile={FILES_GOOD}:{FILES_GOOD}", subject.pid)),
        None => finding
            .advice(
                "raise the limit with LimitNOFILE= in systemd, or run this command as root in the shell that \
                starts the node:",
            )
            .next(format!("ulimit -n {FILES_GOOD}")),
    })
}

fn enough_files(subjects: &[Subject<'_>]) -> Option<Finding> {
    let max = subjects.iter().filter_map(|subject| subject.host.files_max).min()?;
    let open = subjects.iter().filter(|subject| subject.node.is_some()).filter_map(|subject| subject.host.files_open);
    Some(Finding::ok(
        FILES,
        match open.max() {
            Some(open) => format!("at most {open} open, {max} allowed"),
            None => format!("{max} allowed"),
        },
    ))
}

const MEMORY: &str = "memory";

fn little_memory(subject: &Subject<'_>) -> Option<Finding> {
    let (host, name) = (subject.host, subject.name());
    if let Some(swapped) = host.memory_swapped.filter(|swapped| subject.node.is_some() && *swapped > SWAPPED_MAX) {
        let found = format!("{name} is using {} of swap", bytes(swapped));
        let finding = Finding::warning(MEMORY, found).of(subject.node);
        return Some(
            finding
                .expected("no swap usage; swapping can stall the leader long enough to trigger an election")
                .advice("add memory or reduce the load on the node's host, then disable swap:")
                .next("sudo swapoff -a"),
        );
    }
    let (max, used) = (host.memory_max?, memory_needed(subject)?);
    let percent = used.saturating_mul(100).checked_div(max)?;
    if percent < MEMORY_WARNING {
        return None;
    }
    let found = match subject.node {
        Some(_) => format!("{name} is using {} of {} ({percent}%)", bytes(used), bytes(max)),
        None => format!("the stored data requires {} of memory; {} is available", bytes(used), bytes(max)),
    };
    Some(
        Finding::problem_if(percent >= MEMORY_PROBLEM, MEMORY, found)
            .of(subject.node)
            .expected(format!("memory usage below {MEMORY_WARNING}%; the file engine keeps all data in memory"))
            .advice(
                "add memory, delete keys, or store the data on disk (--engine redb or rocksdb). To see which processes \
                are using memory:",
            )
            .next("ps -eo pid,rss,comm --sort=-rss | head"),
    )
}

/// Bytes that a node takes, or will take at its start.
fn memory_needed(subject: &Subject<'_>) -> Option<u64> {
    match subject.node {
        Some(_) => subject.host.memory_used,
        None if subject.data_on_disk => None,
        None => subject.host.directories.iter().find(|directory| directory.holds == "kv").map(|data| data.used),
    }
}

fn enough_memory(subjects: &[Subject<'_>]) -> Option<Finding> {
    let shares =
        subjects.iter().filter_map(|subject| Some((subject.host.memory_max?, memory_needed(subject).unwrap_or(0))));
    let (max, used) = shares.max_by_key(|(max, used)| used.saturating_mul(1000).checked_div(*max))?;
    Some(Finding::ok(
        MEMORY,
        match subjects {
            [Subject { node: None, data_on_disk: true, .. }] => format!("{} is available to a node", bytes(max)),
            [Subject { node: None, .. }] => {
                format!("the stored data requires {} of memory; {} is available", bytes(used), bytes(max))
            }
            _ => format!("highest usage on any node: {} of {}", bytes(used), bytes(max)),
        },
    ))
}

fn slow_clock(subject: &Subject<'_>) -> Option<Finding> {
    let source = subject.host.clock_source.as_deref().filter(|source| SLOW_CLOCKS.contains(source))?;
    let found = format!("{} uses the slow clock source \"{source}\"", subject.name());
    let finding = Finding::warning("clock source", found)
        .of(subject.node)
        .expected("a CPU-based clock source, because each request reads the clock several times");
    let better = FAST_CLOCKS.iter().find(|fast| subject.host.other_clock_sources.iter().any(|other| other == *fast));
    Some(match better {
        Some(better) => finding
            .advice("change the clock source on the affected host:")
            .next(format!("echo {better} | sudo tee /sys/devices/system/clocksource/clocksource0/current_clocksource")),
        None => finding
            .advice("no faster clock source is available on this system; consider a different type of virtual machine"),
    })
}

#[cfg(test)]
mod tests {
    use super::super::finding::Verdict;
    use super::*;

    fn host(change: impl Fn(&mut Host)) -> Host {
        let mut host = Host::default();
        (host.files_open, host.files_max) = (Some(40), Some(20_000));
        (host.memory_used, host.memory_max, host.memory_swapped) = (Some(1 << 30), Some(8 << 30), Some(0));
        host.clock_source = Some("tsc".to_owned());
        change(&mut host);
        host
    }

    fn judged(host: &Host) -> Vec<Finding> {
        let mut settings = InspectedSettings::default();
        settings.max_connections = 16_384;
        judge(&[Subject { node: Some(2), pid: 4711, data_on_disk: false, host, settings: &settings }])
    }

    /// The verdict and the command of the one finding that is not ok.
    fn wrong(change: impl Fn(&mut Host)) -> (Verdict, String, String) {
        let mut wrong = judged(&host(change));
        wrong.retain(|finding| finding.verdict != Verdict::Ok);
        assert_eq!(wrong.len(), 1, "{wrong:?}");
        let Finding { verdict, found, next, .. } = wrong.remove(0);
        (verdict, found, next.unwrap_or_default())
    }

    #[test]
    fn a_machine_with_room_has_no_findings_but_good_ones() {
        let found: Vec<_> = judged(&host(|_| {})).into_iter().map(|finding| finding.found).collect();
        assert_eq!(found, ["at most 40 open, 20000 allowed", "highest usage on any node: 1.00 GiB of 8.00 GiB"]);
        assert_eq!(judged(&Host::default()), [], "what is not told is not judged");
    }

    #[test]
    fn a_low_limit_of_descriptors_is_a_warning_and_a_used_up_one_a_problem() {
        let (verdict, found, next) = wrong(|host| host.files_max = Some(256));
        assert_eq!(verdict, Verdict::Warning);
        assert_eq!(
            found,
            "node 2 has 40 open file descriptors (256 allowed); limits.max_connections allows 16384 clients"
        );
        assert_eq!(next, "sudo prlimit --pid 4711 --nofile=65536:65536");
        assert_eq!(wrong(|host| host.files_open = Some(15_000)).0, Verdict::Problem);
    }

    #[test]
    fn swap_and_little_memory_are_named() {
        assert!(wrong(|host| host.memory_swapped = Some(1 << 30)).1.contains("node 2 is using 1.00 GiB of swap"));
        assert_eq!(wrong(|host| host.memory_used = Some(6 << 30)).0, Verdict::Warning);
        assert_eq!(wrong(|host| host.memory_used = Some(79 << 27)).0, Verdict::Problem);
    }

    #[test]
    fn a_slow_clock_source_is_replaced_by_a_better_one_that_there_is() {
        let slow = |others: &[&str]| {
            let others: Vec<String> = others.iter().map(|other| (*other).to_owned()).collect();
            wrong(move |host| (host.clock_source, host.other_clock_sources) = (Some("hpet".into()), others.clone()))
        };
        assert!(slow(&["acpi_pm", "kvm-clock"]).2.starts_with("echo kvm-clock | sudo tee "));
        assert_eq!(slow(&["acpi_pm"]).2, "");
    }
}
