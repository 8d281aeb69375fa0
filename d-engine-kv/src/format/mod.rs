//! The encoding of keys and values in the store.

pub(crate) mod cluster_label;
pub(crate) mod history_ops;
pub(crate) mod installed;
pub(crate) mod layout;
pub(crate) mod record;
pub(crate) mod record_buffer;
pub(crate) mod revision_list;
pub(crate) mod saved_figure;
pub(crate) mod stub;
