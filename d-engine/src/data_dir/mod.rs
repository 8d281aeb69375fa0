//! The labels and markers at the top of a data directory, which identify its owner and whether a node may start on it.

pub(crate) mod cluster_id;
pub(crate) mod contents;
pub(crate) mod engine_name;
pub(crate) mod identity_file;
pub(crate) mod init;
pub(crate) mod location;
pub(crate) mod machine_name;
pub(crate) mod members;
pub(crate) mod quarantine;
pub(crate) mod restore_marker;
pub(crate) mod seal;
pub(crate) mod second_cluster;
pub(crate) mod stale;
pub(crate) mod traces;
pub(crate) mod volume;
