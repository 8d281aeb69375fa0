//! One user's permissions, indexed for fast checks.

use std::fmt;

use bytes::Bytes;

use super::super::KeySpan;
use super::name::access_command;
use super::{AccessError, AccessNeed, AccessRights, KeyGrant};

/// Grants that an error lists at most.
const SHOWN_MAX: usize = 4;
/// Bytes of a key that an error shows at most.
const SHOWN_KEY_LEN: usize = 64;

/// One user's permissions, indexed for fast checks.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Permissions {
    user: String,
    rights: AccessRights,
    read: Spans,
    write: Spans,
}

impl Permissions {
    /// Builds the permissions of `user` from `rights`.
    pub fn new(user: impl Into<String>, rights: AccessRights) -> Self {
        let spans = |wanted: fn(&KeyGrant) -> bool| {
            Spans::new(rights.grants.iter().filter(|grant| wanted(grant)).map(|grant| grant.span.clone()))
        };
        Self { user: user.into(), read: spans(|grant| grant.read), write: spans(|grant| grant.write), rights }
    }

    /// The user's name.
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Returns whether the user is an admin, with full access.
    pub fn is_admin(&self) -> bool {
        self.rights.admin
    }

    /// Whether the user may read this key.
    pub fn may_read(&self, key: &[u8]) -> bool {
        self.is_admin() || self.read.contain(key)
    }

    /// Whether the user may write this key.
    pub fn may_write(&self, key: &[u8]) -> bool {
        self.is_admin() || self.write.contain(key)
    }

    /// Returns the spans of the keys that the user may read, in ascending order.
    pub fn readable(&self) -> Vec<KeySpan> {
        if self.is_admin() { vec![KeySpan::ALL] } else { self.read.0.clone() }
    }

    /// Returns the spans of the keys that the user may not write, in ascending order.
    pub fn unwritable(&self) -> Vec<KeySpan> {
        if self.is_admin() { Vec::new() } else { self.write.gaps() }
    }

    /// Checks that the user has every permission in `needs`. Only an admin satisfies a permission on a lease here; for other users,
    /// the caller must look up the lease's keys.
    ///
    /// # Errors
    /// Returns `Denied` for the first missing permission. A missing write permission is reported before a read permission,
    /// because the suggested grant includes read access.
    pub fn check(&self, needs: &[AccessNeed]) -> Result<(), AccessError> {
        let mut missing = needs.iter().filter(|need| !self.meets(need));
        let Some(first) = missing.next() else { return Ok(()) };
        let reported = match first {
            AccessNeed::Read(_) => missing.find(|need| matches!(need, AccessNeed::Write(_))).unwrap_or(first),
            _ => first,
        };
        Err(self.denial(reported))
    }

    fn meets(&self, need: &AccessNeed) -> bool {
        match need {
            AccessNeed::Node => false,
            _ if self.is_admin() => true,
            AccessNeed::Read(span) => self.read.cover(span),
            AccessNeed::Write(span) => self.write.cover(span),
            AccessNeed::Backup => self.rights.backup,
            AccessNeed::Monitor => self.rights.monitor,
            AccessNeed::ReadLease(_) | AccessNeed::WriteLease(_) | AccessNeed::Admin => false,
        }
    }

    /// Returns the error that reports `need` as missing.
    pub fn denial(&self, need: &AccessNeed) -> AccessError {
        let (needed, flags) = match need {
            AccessNeed::Node => return AccessError::NodesOnly,
            AccessNeed::Read(span) => (format!("read on {}", shown(span)), flag("--read", span)),
            AccessNeed::Write(span) => (format!("write on {}", shown(span)), flag("--write", span)),
            AccessNeed::ReadLease(id) => (format!("read on a key of lease {id}"), "--read PREFIX".to_owned()),
            AccessNeed::WriteLease(id) => (format!("write on every key of lease {id}"), "--write PREFIX".to_owned()),
            AccessNeed::Admin => ("admin".to_owned(), "--admin".to_owned()),
            AccessNeed::Backup => ("backup".to_owned(), "--backup".to_owned()),
            AccessNeed::Monitor => ("monitor".to_owned(), "--monitor".to_owned()),
        };
        let user = self.user.clone();
        let grant = access_command("grant", &user, &format!(" {flags}"));
        AccessError::Denied { user, needed, has: self.summary(), grant }
    }

    fn summary(&self) -> String {
        let grants = &self.rights.grants;
        let named = [(self.rights.backup, "backup"), (self.rights.monitor, "monitor")];
        let mut parts: Vec<_> = named.iter().filter(|(has, _)| *has).map(|(_, name)| (*name).to_owned()).collect();
        parts.extend(grants.iter().take(SHOWN_MAX).map(KeyGrant::to_string));
        if grants.len() > SHOWN_MAX {
            parts.push(format!("{} more grants", grants.len() - SHOWN_MAX));
        }
        if parts.is_empty() { "no permissions".to_owned() } else { parts.join(", ") }
    }
}

impl fmt::Display for KeyGrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let right = match (self.read, self.write) {
            (true, true) => "write",
            (true, false) => "read",
            (false, true) => "write without read",
            (false, false) => "nothing",
        };
        write!(f, "{right} on {}", shown(&self.span))
    }
}

/// Disjoint spans in ascending order, with a gap between any two: what lies in several grants together lies in one span.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Spans(Vec<KeySpan>);

impl Spans {
    fn new(spans: impl Iterator<Item = KeySpan>) -> Self {
        let mut sorted: Vec<_> = spans.filter(|span| !span.is_empty()).collect();
        sorted.sort_by(|left, right| left.start.cmp(&right.start));
        let mut merged: Vec<KeySpan> = Vec::with_capacity(sorted.len());
        for span in sorted {
            match merged.last_mut() {
                Some(last) if last.end.as_ref().is_none_or(|end| span.start <= *end) => {
                    // `None` is the greatest end.
                    last.end = last.end.take().zip(span.end).map(|(left, right)| left.max(right));
                }
                _ => merged.push(span),
            }
        }
        Self(merged)
    }

    /// The only span in which `key` can lie.
    fn at(&self, key: &[u8]) -> Option<&KeySpan> {
        let behind = self.0.partition_point(|span| span.start[..] <= *key);
        self.0[..behind].last()
    }

    fn contain(&self, key: &[u8]) -> bool {
        self.at(key).is_some_and(|span| span.contains(key))
    }

    fn gaps(&self) -> Vec<KeySpan> {
        let starts = [Some(Bytes::new())].into_iter().chain(self.0.iter().map(|span| span.end.clone()));
        let ends = self.0.iter().map(|span| Some(span.start.clone())).chain([None]);
        starts
            .zip(ends)
            .filter_map(|(start, end)| Some(KeySpan::new(start?, end)))
            .filter(|gap| !gap.is_empty())
            .collect()
    }

    fn cover(&self, wanted: &KeySpan) -> bool {
        let reaches = |span: &KeySpan| match (&span.end, &wanted.end) {
            (None, _) => true,
            (Some(end), Some(wanted)) => wanted <= end,
            (Some(_), None) => false,
        };
        wanted.is_empty() || self.at(&wanted.start).is_some_and(reaches)
    }
}

/// A span in an error.
pub(crate) fn shown(span: &KeySpan) -> String {
    let text = |key: &Bytes| match key.get(..SHOWN_KEY_LEN) {
        Some(begin) if key.len() > SHOWN_KEY_LEN => format!("\"{}…\"", begin.escape_ascii()),
        _ => format!("\"{}\"", key.escape_ascii()),
    };
    match (span.single_key(), span.as_prefix(), &span.end) {
        (Some(key), ..) => format!("the key {}", text(key)),
        (_, Some(prefix), _) if prefix.is_empty() => "all keys".to_owned(),
        (_, Some(prefix), _) => format!("the keys that begin with {}", text(prefix)),
        (.., Some(end)) => format!("the keys from {} to before {}", text(&span.start), text(end)),
        (.., None) => format!("the keys from {} on", text(&span.start)),
    }
}

/// The flag that grants the smallest prefix with the whole span in it, as a shell reads it.
fn flag(name: &str, span: &KeySpan) -> String {
    let prefix = match (span.single_key().or(span.as_prefix()), &span.end) {
        (Some(prefix), _) => &prefix[..],
        (None, Some(end)) => {
            let common = span.start.iter().zip(end).take_while(|(left, right)| left == right).count();
            &span.start[..common]
        }
        (None, None) => &[],
    };
    if prefix.len() > SHOWN_KEY_LEN {
        return format!("{name}=PREFIX");
    }
    let text = std::str::from_utf8(prefix).ok().filter(|text| !text.chars().any(char::is_control));
    match text.and_then(|text| shlex::try_quote(text).ok()) {
        Some(word) => format!("{name}={word}"),
        None => format!("--hex {name}={}", hex::encode(prefix)),
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::*;

    fn span(start: &'static str, end: &'static str) -> KeySpan {
        KeySpan::new(start, Some(end.into()))
    }

    #[test]
    fn a_range_may_lie_in_several_grants_together() {
        let rights = AccessRights::none().read(span("a", "c")).read(span("c", "e")).write(span("f", "g"));
        let user = Permissions::new("u", rights);
        let may = |need| user.check(&[need]).is_ok();
        assert!(may(AccessNeed::Read(span("b", "d"))) && may(AccessNeed::Read(span("a", "e"))));
        assert!(!may(AccessNeed::Read(span("b", "f"))) && !may(AccessNeed::Read(KeySpan::ALL)));
        assert!(may(AccessNeed::Write(KeySpan::key("f"))) && may(AccessNeed::Read(KeySpan::key("f"))));
        assert!(!may(AccessNeed::Write(KeySpan::key("a"))) && !may(AccessNeed::Admin));
        assert!(may(AccessNeed::Write(span("x", "b"))), "no key lies in it");
    }

    #[test]
    fn a_denial_says_what_is_needed_what_there_is_and_how_to_grant_it() {
        let user = Permissions::new("app", AccessRights::none().write(KeySpan::prefix("app/")).read(KeySpan::ALL));
        let denied = |need| user.denial(&need).to_string();
        let text = denied(AccessNeed::Write(KeySpan::key("it's")));
        assert!(text.contains("requires write on the key \"it\\'s\""), "{text}");
        assert!(text.contains("has write on the keys that begin with \"app/\", read on all keys"), "{text}");
        assert!(text.ends_with(r#"d-engine access grant app --write="it's""#), "{text}");
        assert!(denied(AccessNeed::Write(span("a/b", "a/c"))).ends_with("--write=a/b"));
        assert!(denied(AccessNeed::Write(span("a/b", "a/x"))).ends_with("--write=a/"));
        assert!(denied(AccessNeed::Read(KeySpan::ALL)).ends_with("--read=''"));
        assert!(denied(AccessNeed::Read(KeySpan::key(&b"\0"[..]))).ends_with("--hex --read=00"));
        assert!(denied(AccessNeed::Admin).ends_with("access grant app --admin"));
    }

    fn any_span() -> impl Strategy<Value = KeySpan> {
        let key = || vec(0u8..3, 0..3).prop_map(Bytes::from);
        (key(), option::of(key())).prop_map(|(start, end)| KeySpan::new(start, end))
    }

    proptest! {
        /// Against every key of up to three bytes.
        #[test]
        fn merged_grants_allow_what_one_of_them_allows(grants in vec(any_span(), 0..5), wanted in any_span()) {
            let rights = grants.iter().fold(AccessRights::none(), |rights, span| rights.write(span.clone()));
            let user = Permissions::new("u", rights);
            let mut all_granted = true;
            for key in (0..4u8).flat_map(|a| (0..4u8).flat_map(move |b| (0..4u8).map(move |c| [a, b, c]))) {
                // 0 stands for the end of the key.
                let key: Vec<u8> = key.iter().take_while(|byte| **byte > 0).map(|byte| byte - 1).collect();
                let granted = grants.iter().any(|span| span.contains(&key));
                prop_assert_eq!(user.may_write(&key), granted);
                prop_assert_eq!(user.may_read(&key), granted);
                prop_assert_eq!(user.unwritable().iter().any(|span| span.contains(&key)), !granted);
                all_granted &= granted || !wanted.contains(&key);
            }
            if user.check(&[AccessNeed::Write(wanted)]).is_ok() {
                prop_assert!(all_granted);
            }
        }
    }
}
