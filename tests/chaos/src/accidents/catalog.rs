//! The accidents: how each one begins and ends.
//!
//! A node that a step stops is restarted at the next wait. Two accidents whose steps do not wait therefore strike at the same moment.

use std::io;
use std::time::Duration;

use super::copies;
use super::housekeeping;
use super::local_snapshots;
use super::long_view;
use super::machine::Machine;
use super::scripts;
use super::site::Site;
use super::staggered;
use crate::network::Id;
use crate::shim::Switch;

const THREE_HOURS_S: i64 = 3 * 3600;
/// The quota is meant as 8 GiB.
const ODD_SETTINGS: &[&str] =
    &["limits.max_data_bytes=8", "raft.election_timeout_min_ms=1000", "raft.election_timeout_max_ms=2000"];

pub(super) struct Accident {
    pub(super) name: &'static str,
    pub(super) begin: Step,
    pub(super) end: Step,
    pub(super) harm: Harm,
    /// Whether a node may exit with an error, and leave the rest to its service manager.
    pub(super) may_exit: bool,
    /// Whether the accident also takes down nodes other than its victims.
    pub(super) hits_all: bool,
    /// Whether the accident needs more than 1 MiB of data, and slow snapshot transfers.
    pub(super) needs_ballast: bool,
    pub(super) needs_tmpfs: bool,
    /// Whether a victim falls behind, and receives the leader's snapshot.
    pub(super) needs_snapshot: bool,
    /// Whether the nodes set `snapshot.checkpoints`. Their engine is then redb by default.
    pub(super) needs_local_snapshots: bool,
    /// Whether a new node joins.
    pub(super) adds_node: bool,
}

#[derive(Clone, Copy)]
pub(super) enum Step {
    /// Applies to each victim's machine.
    Each(fn(&mut Machine) -> io::Result<()>),
    /// Receives all victims.
    All(fn(&mut Site, &[Id]) -> io::Result<()>),
}

/// What an accident does to the data of its victims. The table of limits depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Harm {
    None,
    /// The node starts on an empty directory, but its volume returns.
    Hidden,
    Emptied,
    /// Also erases the identity file.
    Reinstalled,
    Damaged,
    /// The last write is damaged, or missing from an older copy.
    DamagedTail,
    /// The state in memory is wrong, and no checksum shows it.
    Diverged,
    Cloned,
}

use Step::{All, Each};

const NOTHING: Step = Each(|_| Ok(()));
const PLAIN: Accident = Accident {
    name: "",
    begin: NOTHING,
    end: NOTHING,
    harm: Harm::None,
    may_exit: false,
    hits_all: false,
    needs_ballast: false,
    needs_tmpfs: false,
    needs_snapshot: false,
    needs_local_snapshots: false,
    adds_node: false,
};

/// The accidents of a pair begin in this order, and end in it too. Those that need a working cluster come first, and a node's return
/// comes before the recovery of its disk or network.
pub(super) const ACCIDENTS: &[Accident] = &[
    Accident {
        name: "flipped-state",
        begin: All(scripts::flip_state),
        end: All(scripts::check_replicas),
        harm: Harm::Diverged,
        ..PLAIN
    },
    // Operations
    Accident { name: "download", begin: All(scripts::remove_user_during_download), needs_ballast: true, ..PLAIN },
    Accident {
        name: "rolling-restart",
        begin: All(scripts::restart_in_turn),
        needs_snapshot: true,
        needs_ballast: true,
        ..PLAIN
    },
    Accident { name: "housekeeping", begin: All(housekeeping::read_copies), end: All(housekeeping::prune), ..PLAIN },
    Accident { name: "started-copy", begin: All(housekeeping::start_copies), end: All(housekeeping::prune), ..PLAIN },
    Accident { name: "moved", begin: All(copies::move_directories), ..PLAIN },
    Accident {
        name: "long-view",
        begin: All(long_view::grow_file),
        end: All(long_view::restart_on_copy),
        needs_ballast: true,
        needs_local_snapshots: true,
        ..PLAIN
    },
    Accident { name: "removed-address", begin: All(scripts::write_past_removed_node), ..PLAIN },
    Accident { name: "join", begin: All(scripts::begin_join), adds_node: true, needs_ballast: true, ..PLAIN },
    Accident {
        name: "transfer",
        begin: All(scripts::begin_transfer),
        needs_snapshot: true,
        needs_ballast: true,
        ..PLAIN
    },
    Accident {
        name: "no-room",
        begin: All(scripts::leave_no_room_for_snapshot),
        end: Each(|machine| machine.fill_disk(false)),
        needs_snapshot: true,
        needs_ballast: true,
        needs_tmpfs: true,
        ..PLAIN
    },
    Accident {
        name: "no-copy",
        begin: All(local_snapshots::fail_builds),
        needs_snapshot: true,
        needs_local_snapshots: true,
        ..PLAIN
    },
    Accident { name: "repair", begin: All(scripts::begin_rejoin), harm: Harm::Emptied, needs_ballast: true, ..PLAIN },
    Accident { name: "restarts", begin: All(scripts::restart_often), ..PLAIN },
    Accident {
        name: "crashed-purge",
        begin: All(local_snapshots::crash_around_purge),
        needs_local_snapshots: true,
        ..PLAIN
    },
    // Volumes and files
    Accident {
        name: "cloned",
        begin: All(scripts::start_clones),
        end: All(scripts::stop_clones),
        harm: Harm::Cloned,
        ..PLAIN
    },
    Accident {
        name: "rolled-back",
        begin: All(local_snapshots::roll_back),
        harm: Harm::Damaged,
        needs_local_snapshots: true,
        ..PLAIN
    },
    Accident {
        name: "put-back",
        begin: All(copies::put_back),
        end: All(scripts::return_witness),
        harm: Harm::DamagedTail,
        hits_all: true,
        ..PLAIN
    },
    Accident {
        name: "damaged-tail",
        begin: All(scripts::damage_last_batch),
        end: All(scripts::return_witness),
        harm: Harm::DamagedTail,
        hits_all: true,
        ..PLAIN
    },
    Accident { name: "damaged-log", begin: All(scripts::damage_log), harm: Harm::Damaged, ..PLAIN },
    Accident { name: "damaged-state", begin: All(scripts::damage_state), harm: Harm::Damaged, ..PLAIN },
    Accident { name: "emptied", begin: Each(Machine::empty_volume), harm: Harm::Emptied, ..PLAIN },
    Accident { name: "reinstalled", begin: Each(Machine::reinstall), harm: Harm::Reinstalled, ..PLAIN },
    Accident {
        name: "missing-volume",
        begin: Each(|machine| machine.stop().and_then(|()| machine.cover_volume())),
        end: All(|site, nodes| {
            site.let_repairs_finish()?;
            Each(|machine| machine.stop().and_then(|()| machine.uncover_volume())).apply(site, nodes)
        }),
        harm: Harm::Hidden,
        may_exit: true,
        ..PLAIN
    },
    Accident {
        name: "late-volume",
        begin: Each(|machine| machine.stop().and_then(|()| machine.cover_volume())),
        end: All(|site, nodes| site.let_repairs_finish().and_then(|()| uncover_and_reboot(site, nodes))),
        harm: Harm::Hidden,
        may_exit: true,
        ..PLAIN
    },
    Accident {
        name: "mounted-over",
        begin: Each(Machine::cover_volume),
        end: All(|site, nodes| scripts::check_covers(site, nodes).and_then(|()| uncover_and_reboot(site, nodes))),
        harm: Harm::Hidden,
        may_exit: true,
        ..PLAIN
    },
    // Processes
    Accident {
        name: "maintenance",
        begin: Each(|machine| machine.stop().and_then(|()| machine.power_off())),
        end: Each(Machine::power_on),
        ..PLAIN
    },
    Accident { name: "killed", begin: Each(Machine::power_off), end: Each(Machine::power_on), ..PLAIN },
    Accident {
        name: "less-memory",
        begin: Each(|machine| limit_memory(machine, Some(96))),
        end: Each(|machine| limit_memory(machine, None)),
        may_exit: true,
        ..PLAIN
    },
    Accident {
        name: "odd-setting",
        begin: Each(|machine| machine.reconfigure(ODD_SETTINGS)),
        end: Each(|machine| machine.reconfigure(&[])),
        may_exit: true,
        needs_ballast: true,
        ..PLAIN
    },
    Accident {
        name: "frozen",
        begin: Each(|machine| machine.freeze(true)),
        end: Each(|machine| machine.freeze(false)),
        ..PLAIN
    },
    // Disks
    Accident {
        name: "full",
        begin: Each(|machine| machine.fill_disk(true)),
        end: Each(|machine| machine.fill_disk(false)),
        needs_tmpfs: true,
        ..PLAIN
    },
    Accident {
        name: "over-quota",
        begin: Each(|machine| machine.switches.set(Switch::OverQuota, 1)),
        end: Each(|machine| machine.switches.set(Switch::OverQuota, 0)),
        ..PLAIN
    },
    Accident {
        name: "stalled",
        begin: Each(|machine| machine.switches.set(Switch::Stalled, 1)),
        end: Each(|machine| machine.switches.set(Switch::Stalled, 0)),
        ..PLAIN
    },
    Accident {
        name: "stalled-data",
        begin: Each(|machine| machine.switches.set(Switch::StalledData, 1)),
        end: Each(|machine| machine.switches.set(Switch::StalledData, 0)),
        ..PLAIN
    },
    Accident {
        name: "stopped-store",
        begin: All(scripts::stop_stores),
        end: Each(|machine| machine.switches.set(Switch::DataErrors, 0)),
        ..PLAIN
    },
    Accident {
        name: "read-only",
        begin: Each(|machine| machine.switches.set(Switch::ReadOnly, 1)),
        end: Each(|machine| machine.switches.set(Switch::ReadOnly, 0)),
        may_exit: true,
        ..PLAIN
    },
    Accident {
        name: "read-errors",
        begin: Each(|machine| machine.switches.set(Switch::ReadErrors, 1)),
        end: Each(|machine| machine.switches.set(Switch::ReadErrors, 0)),
        may_exit: true,
        ..PLAIN
    },
    // Clocks
    Accident {
        name: "clock-ahead",
        begin: Each(|machine| machine.switches.set(Switch::ClockOffset, THREE_HOURS_S)),
        end: Each(|machine| machine.switches.set(Switch::ClockOffset, 0)),
        ..PLAIN
    },
    Accident {
        name: "clock-behind",
        begin: Each(|machine| machine.switches.set(Switch::ClockOffset, -THREE_HOURS_S)),
        end: Each(|machine| machine.switches.set(Switch::ClockOffset, 0)),
        ..PLAIN
    },
    // The network
    Accident {
        name: "cut-off",
        begin: All(|site, nodes| cut_off(site, nodes, true)),
        end: All(|site, nodes| cut_off(site, nodes, false)),
        ..PLAIN
    },
    Accident {
        name: "late-network",
        begin: All(|site, nodes| Each(Machine::kill).apply(site, nodes).and_then(|()| cut_off(site, nodes, true))),
        end: All(|site, nodes| cut_off(site, nodes, false)),
        ..PLAIN
    },
    Accident {
        name: "dead-address",
        begin: All(scripts::write_past_frozen_node),
        end: Each(|machine| machine.freeze(false)),
        ..PLAIN
    },
];

/// These fork the cluster's history, so they are never paired with another accident or with a backup. They hit all nodes.
pub(super) const FORKS: &[Accident] = &[
    Accident {
        name: "staggered-copies",
        begin: All(|site, _| staggered::restore(site, staggered::Copying::Running)),
        ..PLAIN
    },
    Accident {
        name: "staggered-cold-copies",
        begin: All(|site, _| staggered::restore(site, staggered::Copying::Stopped)),
        ..PLAIN
    },
];

impl Step {
    pub(super) fn apply(self, site: &mut Site, nodes: &[Id]) -> io::Result<()> {
        match self {
            Each(step) => nodes.iter().try_for_each(|node| step(site.machine(*node))),
            All(step) => step(site, nodes),
        }
    }
}

impl Harm {
    /// Whether only a peer can restore the node's data.
    pub(super) fn is_loss(self) -> bool {
        !matches!(self, Self::None | Self::Hidden | Self::Cloned)
    }
}

fn uncover_and_reboot(site: &mut Site, nodes: &[Id]) -> io::Result<()> {
    Each(Machine::uncover_volume).apply(site, nodes)?;
    site.pass(Duration::from_secs(1))?;
    Each(Machine::stop).apply(site, nodes)
}

fn limit_memory(machine: &mut Machine, mib: Option<u64>) -> io::Result<()> {
    // The limit also counts the thread stacks and buffers that sled reserves without touching them.
    let reserved_mib = if machine.flags.iter().any(|flag| flag == "--engine=sled") { 48 } else { 0 };
    machine.memory_mib = mib.map(|mib| mib + reserved_mib);
    machine.stop()
}

fn cut_off(site: &mut Site, nodes: &[Id], is_cut: bool) -> io::Result<()> {
    nodes.iter().for_each(|node| site.cut_off(*node, is_cut));
    Ok(())
}
