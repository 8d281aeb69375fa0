//! Diagnostics about the host and this process. Values that the operating system does not provide are left out.

use std::path::Path;

use d_engine_api::{Host, InspectedSettings};

use super::memory;
use crate::NodeConfig;
use crate::config::TlsMode;
use crate::space::usage::{self, SpaceTrend};

/// Collects information about this host and about the data directory `data_dir`, which does not have to exist yet.
///
/// This blocks while it reads the size of every file in the directory. Do not call it per request or directly from an async task.
pub fn inspect_host(data_dir: &Path) -> Host {
    look(data_dir, &SpaceTrend::default())
}

pub(crate) fn look(data_dir: &Path, trend: &SpaceTrend) -> Host {
    let mut host = Host::default();
    if cfg!(target_os = "linux") {
        const CLOCK_SOURCES: &str = "/sys/devices/system/clocksource/clocksource0";
        let read = |path: &str| std::fs::read_to_string(path).ok().map(|text| text.trim().to_owned());
        host.boot = read("/proc/sys/kernel/random/boot_id");
        host.clock_source = read(&format!("{CLOCK_SOURCES}/current_clocksource"));
        let sources = read(&format!("{CLOCK_SOURCES}/available_clocksource")).unwrap_or_default();
        let others = sources.split_whitespace().filter(|source| host.clock_source.as_deref() != Some(source));
        host.other_clock_sources = others.map(str::to_owned).collect();
        host.files_open = crate::host::files_open();
        [host.memory_used, host.memory_swapped] = memory::resident_and_swapped();
    }
    host.files_max = crate::util::os::open_files_max();
    host.memory_max = memory::limit();
    host.directories = usage::directories(data_dir, trend);
    host
}

impl NodeConfig {
    /// Returns the settings that diagnostics compare with the measured host and network.
    pub fn inspected_settings(&self) -> InspectedSettings {
        let mut settings = InspectedSettings::default();
        settings.listen = self.node.listen.clone().unwrap_or_default();
        settings.tls_required = self.tls.effective_mode() == TlsMode::Required;
        settings.client_certificates = self.has_client_ca();
        settings.election_timeout_min_ms = self.raft.election_timeout_min_ms;
        settings.heartbeat_interval_ms = self.raft.heartbeat_interval_ms;
        settings.clock_drift_ppm = self.raft.clock_drift_ppm;
        settings.lease_reads = self.raft.lease_reads;
        settings.max_connections = self.limits.max_connections as u64;
        settings.snapshot_entries = self.snapshot.entries;
        settings.snapshot_bytes = self.snapshot.bytes;
        settings
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn this_machine_tells_its_memory_and_its_descriptors() {
        let dir = tempfile::tempdir().unwrap();
        let host = inspect_host(&dir.path().join("not/there/yet"));
        assert!(host.boot.is_some() && host.memory_used < host.memory_max, "{host:?}");
        assert!(host.memory_used > Some(1 << 20), "{host:?}");
        assert!(host.files_open.is_some_and(|open| open > 2) && host.files_open < host.files_max, "{host:?}");
        assert!(matches!(&host.directories[..], [one] if one.used == 0 && one.free > 0 && one.free <= one.total));
    }
}
