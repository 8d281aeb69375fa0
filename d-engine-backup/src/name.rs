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

use chrono::{DateTime, NaiveDateTime};
use object_store::path::Path;

const TIME: &str = "%Y%m%dT%H%M%S%.3fZ";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Base,
    Log,
}

impl Kind {
    pub(crate) fn directory(self, cluster: u128) -> Path {
        Path::from(format!("{cluster:032x}/{}", if self == Self::Base { "base" } else { "log" }))
    }
}

/// A base or a piece of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
}

impl Object {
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
    pub(crate) fn parse(path: &Path, size: u64) -> Option<Self> {
        let (cluster, rest) = path.as_ref().split_once('/')?;
        let (directory, name) = rest.split_once('/')?;
        let kind = if directory == "base" { Kind::Base } else { Kind::Log };
        let (indexes, time) = name.rsplit_once('.')?.0.rsplit_once('-')?;
        let (last, first) = indexes.split_once('-').unwrap_or((indexes, indexes));
        let index = |text| u64::from_str_radix(text, 16).ok();
        let time = NaiveDateTime::parse_from_str(time, TIME).ok()?.and_utc().timestamp_millis();
        let (cluster, time_ms) = (parse_cluster(cluster)?, time.try_into().ok()?);
        let object = Self { kind, cluster, first: index(first)?, last: index(last)?, time_ms, size };
        let is_valid =
            object.first <= object.last && object.last < u64::MAX && (kind == Kind::Base || object.first > 0);
        (is_valid && object.path() == *path).then_some(object)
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
        let log = Object { kind: Kind::Log, cluster: 10, first: 17, last: 255, time_ms: 1_798_103_640_007, size: 3 };
        let base = Object { kind: Kind::Base, first: 255, ..log };
        let cluster = "0000000000000000000000000000000a";
        let name = format!("{cluster}/log/00000000000000ff-0000000000000011-20261224T091400.007Z.log");
        assert_eq!(log.path().as_ref(), name);
        assert_eq!(base.path().as_ref(), format!("{cluster}/base/00000000000000ff-20261224T091400.007Z.archive"));
        assert_eq!((Object::parse(&log.path(), 3), Object::parse(&base.path(), 3)), (Some(log), Some(base)));
        for other in [format!("{name}.bak"), name.replace("/log/", "/base/"), name.replace("ff-", "01-"), "x".into()] {
            assert_eq!(Object::parse(&Path::from(other), 3), None);
        }
    }
}
