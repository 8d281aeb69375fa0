//! What an import drops from a file or may have misread, so that the command can report it.

use std::collections::BTreeSet;

use crate::common::text::{counted, shown};

/// The maximum number of ignored fields that a note lists.
const FIELDS_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Notes {
    /// Consul keys with flags other than 0.
    pub(super) flagged: Keys,
    /// Consul keys that a session holds.
    pub(super) locked: Keys,
    /// etcd keys that were skipped because they have a lease.
    pub(super) leased: Keys,
    /// Consul's partition and namespace, unless they are the default or are kept.
    pub(super) partition: Option<String>,
    pub(super) namespace: Option<String>,
    /// The last etcd response has `more` set.
    pub(super) is_partial: bool,
    /// etcd keys without a value.
    pub(super) empty: Every,
    /// Array entries without `flags` whose value is valid base64.
    pub(super) base64_like: Every,
    fields: BTreeSet<String>,
}

impl Notes {
    pub(super) fn ignore_field(&mut self, name: &str) {
        if self.fields.len() < FIELDS_MAX {
            self.fields.insert(shown(name.as_bytes()));
        }
    }

    pub(super) fn sentences(self) -> Vec<String> {
        let dropped = |what: &str, name: Option<String>| {
            name.map(|name| format!("dropped the Consul {what} {}; use --prefix to keep it", shown(name.as_bytes())))
        };
        let partial = "the file contains only part of the requested range; run `etcdctl get` without --limit";
        let empty = "every value is empty; if you ran `etcdctl get` with --keys-only, run it again without that flag";
        let base64 = "the values look like base64 but were stored unchanged; if this is a Consul file, add \"flags\": 0 to \
                      each entry and import it again";
        let fields = Vec::from_iter(self.fields).join(", ");
        let notes = [
            self.flagged.described().map(|keys| format!("dropped the Consul flags of {keys}; only values are stored")),
            self.locked.described().map(|keys| format!("dropped the Consul lock on {keys}")),
            self.leased.described().map(|keys| {
                format!("skipped {keys} with a lease; use --leased to make such keys permanent, or `import etcd` to copy leases")
            }),
            dropped("partition", self.partition),
            dropped("namespace", self.namespace),
            self.is_partial.then(|| partial.to_owned()),
            self.empty.holds().then(|| empty.to_owned()),
            self.base64_like.holds().then(|| base64.to_owned()),
            (!fields.is_empty()).then(|| format!("ignored these fields: {fields}")),
        ];
        notes.into_iter().flatten().collect()
    }
}

/// A count of keys, with the first one as an example.
#[derive(Debug, Default)]
pub(super) struct Keys {
    count: u64,
    first: Option<String>,
}

impl Keys {
    pub(super) fn add(&mut self, key: &[u8]) {
        self.count += 1;
        self.first.get_or_insert_with(|| shown(key));
    }

    fn described(self) -> Option<String> {
        let more = if self.count > 1 { ", …" } else { "" };
        self.first.map(|first| format!("{} ({first}{more})", counted(self.count, "key")))
    }
}

/// Whether a condition was checked at least once, and was true every time.
#[derive(Debug, Default)]
pub(super) struct Every(Option<bool>);

impl Every {
    pub(super) fn check(&mut self, condition: impl FnOnce() -> bool) {
        self.0 = Some(self.0 != Some(false) && condition());
    }

    fn holds(&self) -> bool {
        self.0 == Some(true)
    }
}
