//! Integration tests of whole nodes. Tests that start processes or install a global recorder are separate programs.

#![allow(clippy::unwrap_used, reason = "tests")]

mod access;
mod app_handlers;
mod app_laws;
mod availability;
mod backends;
mod backends_agree;
mod builder;
mod calls_together;
mod committed;
mod consistency_checks;
mod credentials;
mod custom_commands;
mod cut_off;
mod damaged_tail;
mod failing_storage;
mod identity;
mod large_states;
mod leader_priority;
mod leader_tasks;
mod lease_reads;
mod leases_and_watches;
mod machine_names;
mod maintenance;
mod membership;
mod membership_grpc;
mod overload;
mod power_cuts;
mod quota;
mod rebuild;
mod released_data;
mod repair;
mod replay;
mod scrub;
mod single_node_file;
mod slow_disks;
mod slow_links;
mod snapshots;
mod support;
mod testing_cluster;
mod three_nodes_grpc;
mod three_nodes_in_process;
mod typed_apps;
mod watches;
mod wrapped_machines;
