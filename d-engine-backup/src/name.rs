//! The names of objects.
//!
//! ```text
//! CLUSTER/base/INDEX-TIME.archive
//! CLUSTER/log/LAST-FIRST-TIME.log
//! CLUSTER/member/INCARNATION-RANDOM
//! ```
//!
//! A name says all that is needed to plan a restore, so there is no manifest to keep consistent. The last index comes first, so that a
//! listing can begin at the object that holds a given entry. The time makes names unique, so no upload replaces different contents.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::RangeInclusive;

use chrono::{DateTime, NaiveDateTime};
use object_store::ObjectMeta;
use object_store::path::Path;

const TIME: &str = "%Y%m%dT%H%M%S%.3fZ";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    Base,
    Log,
}

impl Kind {
    pub(crate) fn directory(self, cluster: u128) -> Path {
        Path::from(format!("{cluster:032x}/{}", if self == Self::Base { "base" } else { "log" }))
    }
}

/// A base or a piece of the log. Two are equal if they have the same name, size and entity tag.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Object {
    pub(crate) kind: Kind,
    pub(crate) cluster: u128,
    /// The first entry; for a base, the same as `last`.
    pub(crate) first: u64,
    pub(crate) last: u64,
    /// A time by which `last` had been applied, in milliseconds since the Unix epoch.
    pub(crate) time_ms: u64,
    /// The stored size, which is not part of the name.
    pub(crate) size: u64,
    /// A hash of the store's entity tag, which changes with the contents.
    pub(crate) tag: u64,
    /// The time of the upload on the store's clock, if the object was listed.
    pub(crate) modified_ms: u64,
}

impl Object {
    pub(crate) fn new(kind: Kind, cluster: u128, entries: RangeInclusive<u64>, time_ms: u64) -> Self {
        let (first, last) = entries.into_inner();
        Self { kind, cluster, first, last, time_ms, size: 0, tag: 0, modified_ms: 0 }
    }

    pub(crate) fn listed(found: &ObjectMeta) -> Option<Self> {
        let modified_ms = found.last_modified.timestamp_millis().try_into().unwrap_or(0);
        Some(Self { modified_ms, ..Self::parse(&found.location)?.stored(found.size, found.e_tag.as_deref()) })
    }

    pub(crate) fn stored(self, size: u64, entity_tag: Option<&str>) -> Self {
        let mut hasher = DefaultHasher::new();
        // Azure quotes the tag in a response, but not in a listing.
        entity_tag.map(|tag| tag.trim_matches('"')).hash(&mut hasher);
        Self { size, tag: hasher.finish(), ..self }
    }

    fn identity(&self) -> (Kind, u128, [u64; 5]) {
        (self.kind, self.cluster, [self.first, self.last, self.time_ms, self.size, self.tag])
    }

    pub(crate) fn path(&self) -> Path {
        let Self { kind, cluster, first, last, time_ms, .. } = *self;
        let time = DateTime::from_timestamp_millis(time_ms.cast_signed()).unwrap_or_default().format(TIME);
        let directory = kind.directory(cluster);
        Path::from(match kind {
            Kind::Base => format!("{directory}/{last:016x}-{time}.archive"),
            Kind::Log => format!("{directory}/{last:016x}-{first:016x}-{time}.log"),
        })
    }

    /// Returns `None` for any path that [`path`](Self::path) does not produce. Such files are never read or deleted.
    pub(crate) fn parse(path: &Path) -> Option<Self> {
        let (cluster, rest) = path.as_ref().split_once('/')?;
        let (directory, name) = rest.split_once('/')?;
        let kind = if directory == "base" { Kind::Base } else { Kind::Log };
        let (indexes, time) = name.rsplit_once('.')?.0.rsplit_once('-')?;
        let (last, first) = indexes.split_once('-').unwrap_or((indexes, indexes));
        let index = |text| u64::from_str_radix(text, 16).ok();
        let time = NaiveDateTime::parse_from_str(time, TIME).ok()?.and_utc().timestamp_millis();
        let (cluster, time_ms) = (parse_cluster(cluster)?, time.try_into().ok()?);
        let object = Self::new(kind, cluster, index(first)?..=index(last)?, time_ms);
        let is_valid =
            object.first <= object.last && object.last < u64::MAX && (kind == Kind::Base || object.first > 0);
        (is_valid && object.path() == *path).then_some(object)
    }
}

impl PartialEq for Object {
    fn eq(&self, other: &Self) -> bool {
        self.identity() == other.identity()
    }
}

impl Eq for Object {}

impl Hash for Object {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.identity().hash(hasher);
    }
}

/// The directory of the members' [claims](crate::claim).
pub(crate) fn claims_directory(cluster: u128) -> Path {
    Path::from(format!("{cluster:032x}/member"))
}

pub(crate) fn parse_cluster(text: &str) -> Option<u128> {
    u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_keep_their_form_and_other_files_are_ignored() {
        let log = Object::new(Kind::Log, 10, 17..=255, 1_798_103_640_007);
        let base = Object { kind: Kind::Base, first: 255, ..log };
        let cluster = "0000000000000000000000000000000a";
        let name = format!("{cluster}/log/00000000000000ff-0000000000000011-20261224T091400.007Z.log");
        assert_eq!(log.path().as_ref(), name);
        assert_eq!(base.path().as_ref(), format!("{cluster}/base/00000000000000ff-20261224T091400.007Z.archive"));
        assert_eq!((Object::parse(&log.path()), Object::parse(&base.path())), (Some(log), Some(base)));
        for other in [format!("{name}.bak"), name.replace("/log/", "/base/"), name.replace("ff-", "01-"), "x".into()] {
            assert_eq!(Object::parse(&Path::from(other)), None);
        }
    }
}
