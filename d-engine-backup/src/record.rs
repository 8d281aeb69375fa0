//! Records: empty objects whose names tell the uploaders and readers of a backup about each other.
//!
//! ```text
//! CLUSTER/writer/TERM-NODE-ID-INDEX.FACT
//! ```

use object_store::ObjectMeta;
use object_store::path::Path;

use crate::name::Object;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fact {
    /// This leader uploads, and found the backup complete up to the index.
    Writes,
    /// It has shut down, with the backup complete up to the index.
    Stopped,
    /// It cannot tell whether the previous writer is still running, and takes over unless it is refused.
    Asks,
    /// The writer's response to `Asks`.
    Refused,
    /// It has found that another cluster with its id has the location.
    Rival,
    /// Two clusters have uploaded, and the entries after the index can be of either.
    Fork,
    /// The log before the index is being deleted on purpose.
    Expired,
    /// An operator wants a new base.
    Base,
    /// No consistency check could confirm the base at the index. The ID is the time of that base.
    Unchecked,
}

const FACTS: [(Fact, &str); 9] = [
    (Fact::Writes, "writes"),
    (Fact::Stopped, "stopped"),
    (Fact::Asks, "asks"),
    (Fact::Refused, "refused"),
    (Fact::Rival, "rival"),
    (Fact::Fork, "fork"),
    (Fact::Expired, "expired"),
    (Fact::Base, "base"),
    (Fact::Unchecked, "unchecked"),
];

/// One leader, for the length of its term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Writer {
    pub(crate) cluster: u128,
    pub(crate) term: u64,
    pub(crate) node: u64,
    /// Differs between a data directory and its copies.
    pub(crate) id: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) writer: Writer,
    pub(crate) fact: Fact,
    pub(crate) index: u64,
    /// The time of the upload on the store's clock, which is not part of the name.
    pub(crate) modified_ms: i64,
}

impl Writer {
    pub(crate) fn record(self, fact: Fact, index: u64) -> Record {
        Record { writer: self, fact, index, modified_ms: 0 }
    }
}

impl Record {
    pub(crate) fn unchecked(base: &Object) -> Self {
        Writer { cluster: base.cluster, term: 0, node: 0, id: base.time_ms }.record(Fact::Unchecked, base.last)
    }

    /// The index and time of the base that a [`Fact::Unchecked`] is about.
    pub(crate) fn base(&self) -> (u64, u64) {
        (self.index, self.writer.id)
    }

    pub(crate) fn directory(cluster: u128) -> Path {
        Path::from(format!("{cluster:032x}/writer"))
    }

    pub(crate) fn path(&self) -> Path {
        let Self { writer: Writer { cluster, term, node, id }, index, .. } = *self;
        let (_, fact) = FACTS.iter().find(|(fact, _)| *fact == self.fact).expect("every fact has a name");
        Path::from(format!("{}/{term:x}-{node:x}-{id:x}-{index:x}.{fact}", Self::directory(cluster)))
    }

    pub(crate) fn parse(cluster: u128, found: &ObjectMeta) -> Option<Self> {
        let (numbers, extension) = found.location.filename()?.split_once('.')?;
        let numbers: Option<Vec<u64>> = numbers.split('-').map(|text| u64::from_str_radix(text, 16).ok()).collect();
        let [term, node, id, index] = numbers?.try_into().ok()?;
        let (fact, _) = FACTS.into_iter().find(|(_, name)| *name == extension)?;
        let modified_ms = found.last_modified.timestamp_millis();
        let record = Self { writer: Writer { cluster, term, node, id }, fact, index, modified_ms };
        (record.path() == found.location).then_some(record)
    }
}

/// All records of one cluster.
#[derive(Debug, Default)]
pub(crate) struct Records(pub(crate) Vec<Record>);

impl Records {
    pub(crate) fn of<const N: usize>(&self, facts: [Fact; N]) -> impl Iterator<Item = Record> {
        self.0.clone().into_iter().filter(move |record| facts.contains(&record.fact))
    }

    pub(crate) fn find(&self, writer: Writer, fact: Fact) -> Option<Record> {
        self.of([fact]).find(|record| record.writer == writer)
    }

    pub(crate) fn newest_writer(&self) -> Option<Writer> {
        self.of([Fact::Writes]).map(|record| record.writer).max()
    }

    /// Returns the last entry before two clusters began to upload.
    pub(crate) fn fork(&self) -> Option<u64> {
        self.of([Fact::Fork]).map(|record| record.index).min()
    }

    /// Returns a leader of another cluster that was kept from uploading.
    pub(crate) fn rival(&self) -> Option<Writer> {
        self.of([Fact::Refused, Fact::Rival]).map(|record| record.writer).max()
    }

    /// Returns an entry that the backup is known to have reached.
    pub(crate) fn reached(&self) -> u64 {
        self.of([Fact::Writes, Fact::Stopped]).map(|record| record.index).fold(0, u64::max)
    }

    /// Returns a warning if no consistency check could confirm `base`.
    pub(crate) fn doubt_about(&self, base: &Object) -> Option<String> {
        let is_unchecked = self.of([Fact::Unchecked]).any(|record| record.base() == (base.last, base.time_ms));
        is_unchecked.then(|| format!("the base at entry {} was not compared with another replica", base.last))
    }

    pub(crate) fn expired_before(&self) -> u64 {
        self.of([Fact::Expired]).map(|record| record.index).fold(0, u64::max)
    }
}
