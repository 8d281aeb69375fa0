//! Formats the values in the message of a broken law.

use std::ops::Bound;

use bytes::Bytes;
use d_engine_core::{ApplyResult, Entry, HardState, KeyRange, LogId, LogSummary, SnapshotChecksum, StateDigest};

/// The number of bytes of a key or value that a message shows.
const BYTES_MAX: usize = 100;

pub(crate) trait Show {
    fn show(&self) -> String;

    /// Formats two values that differ.
    fn show_difference(&self, other: &Self) -> (String, String) {
        (self.show(), other.show())
    }
}

macro_rules! show {
    ($($type:ty),+ => |$value:ident| $text:expr) => {
        $(impl Show for $type {
            fn show(&self) -> String {
                let $value = self;
                $text
            }
        })+
    };
}

show!(u64, usize => |number| if *number == Self::MAX { "MAX".to_owned() } else { number.to_string() });
show!(bool, String, LogId, SnapshotChecksum => |value| value.to_string());
show!(StateDigest => |digest| format!("{} (scheme {})", SnapshotChecksum::new(digest.sha256), digest.scheme));
show!(Bytes => |bytes| quoted(bytes));
show!(Entry => |entry| format!("entry {} ({:?}, {} bytes)", entry.id(), entry.kind, entry.data.len()));
show!(ApplyResult => |result| format!("{} for index {}", result.response.show(), result.index));
show!(HardState => |state| {
    let identity = state.identity.map(|identity| {
        let formed = if identity.formed { "formed" } else { "unformed" };
        format!("node {} of {formed} cluster {:x}, incarnation {:x}", identity.node, identity.cluster, identity.incarnation)
    });
    format!("term {}, vote {}, identity {}", state.term, state.voted_for.show(), identity.show())
});
show!(LogSummary => |summary| {
    let memberships: Vec<_> = summary.memberships.iter().map(|(index, members)| (*index, members.encode())).collect();
    let (runs, memberships) = (summary.runs.show(), memberships.show());
    format!("purged through entry {}, last entry {}, first entry of each term {runs}, membership entries {memberships}", summary.purged, summary.last)
});
show!(KeyRange<'_> => |range| {
    let bound = |bound| match bound {
        Bound::Included(key) => format!("{} inclusive", quoted(key)),
        Bound::Excluded(key) => format!("{} exclusive", quoted(key)),
        Bound::Unbounded => "unbounded".to_owned(),
    };
    format!("{} to {}", bound(range.start), bound(range.end))
});

fn quoted(bytes: &[u8]) -> String {
    match bytes.len() {
        ..=BYTES_MAX => format!("\"{}\"", bytes.escape_ascii()),
        len => format!("\"{}…\" ({len} bytes)", bytes[..BYTES_MAX].escape_ascii()),
    }
}

impl<T: Show + ?Sized> Show for &T {
    fn show(&self) -> String {
        T::show(self)
    }

    fn show_difference(&self, other: &Self) -> (String, String) {
        T::show_difference(self, other)
    }
}

impl<T: Show> Show for Option<T> {
    fn show(&self) -> String {
        self.as_ref().map_or_else(|| "none".to_owned(), T::show)
    }
}

impl<A: Show, B: Show> Show for (A, B) {
    fn show(&self) -> String {
        format!("({}, {})", self.0.show(), self.1.show())
    }
}

impl<T: Show + PartialEq> Show for [T] {
    fn show(&self) -> String {
        format!("[{}]", self.iter().map(T::show).collect::<Vec<_>>().join(", "))
    }

    /// Shows only the first difference, because a list can have thousands of items.
    fn show_difference(&self, other: &Self) -> (String, String) {
        let at = self.iter().zip(other).take_while(|(one, other)| one == other).count();
        let show = |list: &Self| match list.get(at) {
            Some(item) => format!("a list of length {} with {} at position {at}", list.len(), item.show()),
            None => format!("a list of length {}", list.len()),
        };
        (show(self), show(other))
    }
}

impl<T: Show + PartialEq> Show for Vec<T> {
    fn show(&self) -> String {
        self[..].show()
    }

    fn show_difference(&self, other: &Self) -> (String, String) {
        self[..].show_difference(other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lists_are_shown_by_their_first_difference() {
        let expected = vec![(Bytes::from("key"), Some(Bytes::from("old"))); 1000];
        let mut found = expected.clone();
        found[900].1 = None;
        let (found_text, expected_text) = found.show_difference(&expected);
        assert_eq!(found_text, r#"a list of length 1000 with ("key", none) at position 900"#);
        assert_eq!(expected_text, r#"a list of length 1000 with ("key", "old") at position 900"#);
        assert_eq!(found[..900].show_difference(&expected).0, "a list of length 900");
    }
}
