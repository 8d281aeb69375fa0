//! Conversions for a node's host and connectivity diagnostics.

use super::{id_from_wire, id_to_wire};
use crate::api::{AppliedTerm, Directory, Host, InspectedSettings, Inspection, NeededStores, Reach};
use crate::wire::{filled, v1};

pub(crate) fn inspection_to_wire(inspection: Inspection) -> v1::Inspection {
    let host = inspection.host;
    v1::Inspection {
        time_micros: inspection.time_micros,
        ticks_micros: inspection.ticks_micros,
        host: Some(v1::Host {
            boot: host.boot,
            clock_source: host.clock_source,
            other_clock_sources: host.other_clock_sources,
            files_open: host.files_open,
            files_max: host.files_max,
            memory_max: host.memory_max,
            memory_used: host.memory_used,
            memory_swapped: host.memory_swapped,
            directories: host.directories.into_iter().map(directory_to_wire).collect(),
        }),
        peers: inspection.peers.into_iter().map(reach_to_wire).collect(),
        settings: Some(settings_to_wire(inspection.settings)),
        access_control: inspection.access_control,
        certificate_notices: inspection.certificate_notices,
        snapshot_failure: inspection.snapshot_failure,
        foreign_seeds: inspection.foreign_seeds,
        stores: inspection.stores.map(stores_to_wire),
    }
}

pub(crate) fn inspection_from_wire(inspection: v1::Inspection) -> Inspection {
    let host = inspection.host.unwrap_or_default();
    filled!(Inspection {
        time_micros: inspection.time_micros,
        ticks_micros: inspection.ticks_micros,
        host: filled!(Host {
            boot: host.boot,
            clock_source: host.clock_source,
            other_clock_sources: host.other_clock_sources,
            files_open: host.files_open,
            files_max: host.files_max,
            memory_max: host.memory_max,
            memory_used: host.memory_used,
            memory_swapped: host.memory_swapped,
            directories: host.directories.into_iter().map(directory_from_wire).collect(),
        }),
        peers: inspection.peers.into_iter().map(reach_from_wire).collect(),
        settings: settings_from_wire(inspection.settings.unwrap_or_default()),
        access_control: inspection.access_control,
        certificate_notices: inspection.certificate_notices,
        snapshot_failure: inspection.snapshot_failure,
        foreign_seeds: inspection.foreign_seeds,
        stores: inspection.stores.and_then(stores_from_wire),
    })
}

fn stores_to_wire(stores: NeededStores) -> v1::NeededStores {
    let NeededStores { incarnation, names, failure, terms, .. } = stores;
    let term_to_wire = |AppliedTerm { term, nonce, last_index, .. }| v1::AppliedTerm { term, nonce, last_index };
    let terms = terms.into_iter().map(term_to_wire).collect();
    v1::NeededStores { incarnation: id_to_wire(incarnation), names, failure, terms }
}

fn stores_from_wire(stores: v1::NeededStores) -> Option<NeededStores> {
    let id = id_from_wire(&stores.incarnation, "the incarnation").ok()?;
    let terms = stores.terms.iter().map(|it| AppliedTerm::new(it.term, it.nonce, it.last_index)).collect();
    Some(filled!(NeededStores { incarnation: id, names: stores.names, failure: stores.failure, terms }))
}

fn directory_to_wire(directory: Directory) -> v1::Directory {
    let Directory { path, holds, used, device, risky_kind, total, free, full_in_s, .. } = directory;
    v1::Directory { path, holds, used, device, risky_kind, total, free, full_in_s }
}

fn directory_from_wire(directory: v1::Directory) -> Directory {
    let v1::Directory { path, holds, used, device, risky_kind, total, free, full_in_s } = directory;
    filled!(Directory { path, holds, used, device, risky_kind, total, free, full_in_s })
}

fn reach_to_wire(reach: Reach) -> v1::Reach {
    let Reach { node, address, round_trip_micros, failure, .. } = reach;
    v1::Reach { node, address, round_trip_micros, failure }
}

fn reach_from_wire(reach: v1::Reach) -> Reach {
    let v1::Reach { node, address, round_trip_micros, failure } = reach;
    filled!(Reach { node, address, round_trip_micros, failure })
}

fn settings_to_wire(settings: InspectedSettings) -> v1::InspectedSettings {
    v1::InspectedSettings {
        listen: settings.listen,
        tls_required: settings.tls_required,
        client_certificates: settings.client_certificates,
        election_timeout_min_ms: settings.election_timeout_min_ms,
        heartbeat_interval_ms: settings.heartbeat_interval_ms,
        clock_drift_ppm: settings.clock_drift_ppm,
        lease_reads: settings.lease_reads,
        max_connections: settings.max_connections,
        snapshot_entries: settings.snapshot_entries,
        snapshot_bytes: settings.snapshot_bytes,
    }
}

fn settings_from_wire(settings: v1::InspectedSettings) -> InspectedSettings {
    filled!(InspectedSettings {
        listen: settings.listen,
        tls_required: settings.tls_required,
        client_certificates: settings.client_certificates,
        election_timeout_min_ms: settings.election_timeout_min_ms,
        heartbeat_interval_ms: settings.heartbeat_interval_ms,
        clock_drift_ppm: settings.clock_drift_ppm,
        lease_reads: settings.lease_reads,
        max_connections: settings.max_connections,
        snapshot_entries: settings.snapshot_entries,
        snapshot_bytes: settings.snapshot_bytes,
    })
}
