//! The layout of the state machine's keys in its store.
//!
//! | key | value |
//! |---|---|
//! | `0x00 "A"` + node | the URLs at which the member serves the etcd API; for node 0, the ages of revisions |
//! | `0x00 "G"` + name | the role: its grants |
//! | `0x00 "K"` + lease + user key | empty: marks that the key belongs to the lease |
//! | `0x00 "L"` + lease | the lease: its TTL, remaining time and renewals |
//! | `0x00 "P"` + number | a part of an application's effects, until the last part arrives |
//! | `0x00 "R"` + session + number | the outcome of that command of the session |
//! | `0x00 "S"` + session | the session: lowest unanswered number, last entry |
//! | `0x00 "U"` + name | the user: its permissions, and hashes of its secrets |
//! | `0x00 "access"` | whether access control is on |
//! | `0x00 "app"` | the installed application: its name, version and time (`installed.rs`) |
//! | `0x00 "history-by-revision"` | empty: marks that lists may have inline records; not part of the replicated state |
//! | `0x00 "removals"` | large deletions whose records are still stored (`removal.rs`); not part of the replicated state |
//! | `0x00 "settings"` | replicated settings: session limit, next lease, history, the revision bump after a restore |
//! | `0x00 "state"` | the bookkeeping record: last applied entry, revision, number of keys |
//! | `0x00 "stubs"` | the keys whose values are still staged (`staging.rs`); not part of the replicated state |
//! | `0x01` + user key | that key's record |
//! | `0x02` + escaped user key + `0x00 0x01` + revision | the key's record before that revision changed it, unless it is inline; empty if there was none |
//! | `0x03` + number | the watch history, saved across a restart; not part of the replicated state |
//! | `0x04` + revision | the keys that it changed, and the replaced records that are inline (`revision_list.rs`) |
//! | `0x05 "cluster"` | the cluster that the state belongs to (`cluster_label.rs`); not part of the replicated state |
//! | `0x05 "counts"` | the count index at the last flush (`count.rs`); not part of the replicated state |
//! | `0x05 "size"` | the size of the records at the last clean shutdown (`records_size.rs`); not part of the replicated state |
//! | `0x05 "staged/"` + number | a value of an entry that exceeds the memory budget (`staging.rs`); not part of the replicated state |
//! | `0xff` + … | the parts of pairs that exceed the store's limits (`overflow/area.rs`); hidden from all other modules |
//!
//! `0x02` and `0x04` hold the history, if it is enabled. In an escaped key, `0x00` becomes `0x00 0xff`, so that keys
//! sort correctly whatever follows them. Numbers in keys are big-endian for the same reason. Everything is in the same
//! store, so that one batch updates records and bookkeeping atomically.
//!
//! The in-memory stores recognize the history by these keys, and keep it in an undo log. That requires a batch to write or delete a
//! revision's `0x02` keys in the order of its list, directly followed by its `0x04` key. Any other order is correct, but slower.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use d_engine_core::{Direction, Error, KeyRange, KvView, LogId, Reader, Result};
use d_engine_types::command::{KeySpan, KvRange};

/// Key of the bookkeeping record.
pub(crate) const BOOKKEEPING_KEY: &[u8] = b"\x00state";
/// Written with the first inline record. Versions that do not know this key refuse to open the store.
pub(crate) const BY_REVISION_KEY: &[u8] = b"\x00history-by-revision";
/// Key of the settings.
pub(crate) const SETTINGS_KEY: &[u8] = b"\x00settings";
/// Key of the switch of access control.
pub(crate) const ACCESS_KEY: &[u8] = b"\x00access";
/// Key of the installed application.
pub(crate) const APP_KEY: &[u8] = b"\x00app";
const ADVERTISED: u8 = b'A';
const ROLE: u8 = b'G';
const LEASED: u8 = b'K';
const LEASE: u8 = b'L';
const APP_PART: u8 = b'P';
const RESULT: u8 = b'R';
const SESSION: u8 = b'S';
const USER: u8 = b'U';
const USER_PREFIX: u8 = 0x01;
const AFTER_USER_KEYS: &[u8] = &[USER_PREFIX + 1];
/// Earlier records of keys.
const VERSION_PREFIX: u8 = 0x02;
/// Builds that do not know it never look there.
const HISTORY_PREFIX: u8 = 0x03;
/// What each revision has changed.
const REVISION_PREFIX: u8 = 0x04;
/// Ends an escaped key.
const KEY_END: [u8; 2] = [0, 1];
const REVISION_LEN: usize = 8;
const SUBJECT: &str = "key-value metadata record";
const VERSION: u8 = 1;

/// Where the state stands; written with every chunk, in the same batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Bookkeeping {
    /// The last entry whose effects are in the store.
    pub(crate) last_applied: LogId,
    /// How many commands have changed something.
    pub(crate) revision: u64,
    /// How many user keys there are.
    pub(crate) keys: u64,
}

impl Bookkeeping {
    /// The record as it stands at one point in time; the initial one if nothing was ever applied.
    pub(crate) fn load(view: &dyn KvView) -> Result<Self> {
        Self::of(view.get(BOOKKEEPING_KEY)?)
    }

    /// What the store holds for it.
    pub(crate) fn of(stored: Option<Bytes>) -> Result<Self> {
        stored.map_or_else(|| Ok(Self::default()), |bytes| Self::decode(&bytes))
    }

    /// [`load`](Bookkeeping::load) for a store that is being opened.
    ///
    /// # Errors
    /// `Invalid` for a store that holds something else than this machine's state.
    pub(crate) fn open(view: &dyn KvView) -> Result<Self> {
        let book = Self::load(view)?;
        let unopened = book == Self::default();
        if unopened && !view.scan(KeyRange::ALL, 1, Direction::Forward)?.is_empty() {
            return Err(Error::invalid(
                "the store contains data that was not written by a key-value state machine; the state machine \
                 requires a dedicated store",
            ));
        }
        Ok(book)
    }

    /// The pair that a batch writes: `version u8 = 1 | term u64 | index u64 | revision u64 | keys u64`, little-endian.
    pub(crate) fn to_pair(self) -> (Bytes, Bytes) {
        let mut out = BytesMut::with_capacity(1 + 4 * 8);
        out.put_u8(VERSION);
        for number in [self.last_applied.term, self.last_applied.index, self.revision, self.keys] {
            out.put_u64_le(number);
        }
        (Bytes::from_static(BOOKKEEPING_KEY), out.freeze())
    }

    /// Compares the number of keys with what was counted.
    pub(crate) fn expect_keys(&self, found: u64) -> Result<()> {
        if found == self.keys {
            return Ok(());
        }
        Err(Error::corrupt(format!("key-value state: expected {} keys, found {found}", self.keys)))
    }

    fn decode(bytes: &[u8]) -> Result<Self> {
        let mut reader = Reader::new(bytes, SUBJECT);
        let version = reader.u8()?;
        if version != VERSION {
            return Err(Error::unsupported(format!(
                "format version {version} of the stored {SUBJECT}; this build supports only version {VERSION}"
            )));
        }
        let last_applied = LogId::new(reader.u64()?, reader.u64()?);
        let book = Self { last_applied, revision: reader.u64()?, keys: reader.u64()? };
        reader.finish()?;
        Ok(book)
    }
}

/// The key in the store of a user's key.
pub(crate) fn store_key(key: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(1 + key.len());
    out.put_u8(USER_PREFIX);
    out.put_slice(key);
    out.freeze()
}

/// Makes keys of the store that do not live long: many of them share one allocation, which lives as long as the last of them.
#[derive(Debug, Default)]
pub(crate) struct StoreKeys {
    buffer: BytesMut,
}

impl StoreKeys {
    const BUFFER: usize = 16 * 1024;

    /// Room for `keys` usual keys to begin with.
    pub(crate) fn new(keys: usize) -> Self {
        Self { buffer: BytesMut::with_capacity((32 * keys).min(Self::BUFFER)) }
    }

    /// [`store_key`].
    pub(crate) fn make(&mut self, user_key: &[u8]) -> Bytes {
        let len = 1 + user_key.len();
        if self.buffer.capacity() < len {
            self.buffer = BytesMut::with_capacity(len.max(Self::BUFFER));
        }
        self.buffer.put_u8(USER_PREFIX);
        self.buffer.put_slice(user_key);
        self.buffer.split().freeze()
    }
}

/// Calls `f` with the key in the store of a user's key, without an allocation for the usual short one.
pub(crate) fn with_store_key<T>(key: &[u8], f: impl FnOnce(&[u8]) -> T) -> T {
    const SHORT: usize = 128;
    if key.len() < SHORT {
        let mut buffer = [USER_PREFIX; SHORT];
        buffer[1..=key.len()].copy_from_slice(key);
        f(&buffer[..=key.len()])
    } else {
        f(&store_key(key))
    }
}

/// The user's key behind a key of the store, of which it is a slice.
pub(crate) fn user_key(store_key: &Bytes) -> Bytes {
    store_key.slice(1..)
}

/// Whether a key of the store is a user's: the prefix and at least one byte.
pub(crate) fn is_user_key(store_key: &[u8]) -> bool {
    store_key.len() > 1 && store_key[0] == USER_PREFIX
}

/// Whether an [internal](StoreRange::internal) key belongs to the tables, which snapshots and digests contain.
pub(crate) fn is_table_key(store_key: &[u8]) -> bool {
    store_key != BOOKKEEPING_KEY && store_key != BY_REVISION_KEY
}

/// What a key of the store, except the bookkeeping record's, stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place<'a> {
    /// The user's key belongs to the lease.
    Leased { lease: u64, key: &'a [u8] },
    /// A lease.
    Lease(u64),
    /// An outcome that a session's client may ask for again.
    Result { session: u64, sequence: u64 },
    /// A session.
    Session(u64),
    /// Whether access control is on.
    Access,
    /// The user of that name.
    AccessUser(&'a [u8]),
    /// The role of that name.
    AccessRole(&'a [u8]),
    /// The URLs of a member.
    Advertised(u64),
    /// The settings.
    Settings,
    /// The installed application.
    App,
    /// A part of the application's effects.
    AppPart,
    /// A user's key.
    User,
    /// An earlier record of a user's key.
    Version,
    /// The keys that a revision has changed.
    Revision(u64),
}

impl<'a> Place<'a> {
    /// `None`: no key of this version.
    pub(crate) fn of(store_key: &'a [u8]) -> Option<Self> {
        if is_user_key(store_key) {
            return Some(Self::User);
        }
        if store_key == SETTINGS_KEY {
            return Some(Self::Settings);
        }
        if store_key == APP_KEY {
            return Some(Self::App);
        }
        if store_key == ACCESS_KEY {
            return Some(Self::Access);
        }
        match store_key {
            [VERSION_PREFIX, ..] => return VersionKey::of(store_key).map(|_| Self::Version),
            [REVISION_PREFIX, revision @ ..] => {
                return revision.try_into().ok().map(|revision| Self::Revision(u64::from_be_bytes(revision)));
            }
            _ => {}
        }
        let [0, kind, rest @ ..] = store_key else { return None };
        if *kind == ROLE && !rest.is_empty() {
            return Some(Self::AccessRole(rest));
        }
        if *kind == USER && !rest.is_empty() {
            return Some(Self::AccessUser(rest));
        }
        let (number, rest) = rest.split_first_chunk::<8>()?;
        let number = u64::from_be_bytes(*number);
        match (*kind, rest) {
            (LEASED, key) if !key.is_empty() => Some(Self::Leased { lease: number, key }),
            (ADVERTISED, []) => Some(Self::Advertised(number)),
            (APP_PART, []) => Some(Self::AppPart),
            (LEASE, []) => Some(Self::Lease(number)),
            (SESSION, []) => Some(Self::Session(number)),
            (RESULT, rest) => {
                let sequence = u64::from_be_bytes(rest.try_into().ok()?);
                Some(Self::Result { session: number, sequence })
            }
            _ => None,
        }
    }
}

fn numbered(kind: u8, number: u64, rest: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(2 + 8 + rest.len());
    out.put_slice(&[0, kind]);
    out.put_u64(number);
    out.put_slice(rest);
    out.freeze()
}

/// The key of a part of an application's effects.
pub(crate) fn app_part_key(number: usize) -> Bytes {
    numbered(APP_PART, number as u64, &[])
}

/// The key that says that a user's key belongs to a lease.
pub(crate) fn leased_key(lease: u64, user_key: &[u8]) -> Bytes {
    numbered(LEASED, lease, user_key)
}

/// The key of a record of the saved history.
pub(crate) fn history_key(number: u32) -> Bytes {
    let mut out = BytesMut::with_capacity(1 + 4);
    out.put_u8(HISTORY_PREFIX);
    out.put_u32(number);
    out.freeze()
}

/// The key of an earlier record, taken apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct VersionKey<'a> {
    /// Everything before the revision: the same for all earlier records of one key, and no beginning of another key's.
    pub(crate) stem: &'a [u8],
    /// The revision that has replaced the record.
    pub(crate) revision: u64,
}

impl<'a> VersionKey<'a> {
    pub(crate) fn of(store_key: &'a [u8]) -> Option<Self> {
        let (stem, revision) = store_key.split_last_chunk::<REVISION_LEN>()?;
        let is_whole = stem.len() > 1 + KEY_END.len() && stem[0] == VERSION_PREFIX && stem.ends_with(&KEY_END);
        is_whole.then_some(Self { stem, revision: u64::from_be_bytes(*revision) })
    }

    /// The user's key in a store key that [`of`](Self::of) accepts. It is copied only if it contains an escape.
    pub(crate) fn into_user_key(mut escaped: Bytes) -> Bytes {
        escaped.truncate(escaped.len() - KEY_END.len() - REVISION_LEN);
        escaped.advance(1);
        if !escaped.contains(&0) {
            return escaped;
        }
        let mut key = BytesMut::with_capacity(escaped.len());
        let mut parts = escaped.split(|byte| *byte == 0);
        key.extend_from_slice(parts.next().unwrap_or_default());
        for part in parts {
            key.put_u8(0);
            // Its first byte is the escape.
            key.extend_from_slice(part.get(1..).unwrap_or_default());
        }
        key.freeze()
    }
}

fn put_escaped(out: &mut Vec<u8>, user_key: &[u8]) {
    for (place, part) in user_key.split(|byte| *byte == 0).enumerate() {
        if place > 0 {
            out.extend_from_slice(&[0, 0xff]);
        }
        out.extend_from_slice(part);
    }
}

/// What the keys of all earlier records of a user's key begin with.
pub(crate) fn version_stem(user_key: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(1 + user_key.len() + KEY_END.len() + REVISION_LEN);
    put_stem(&mut out, user_key);
    out
}

fn put_stem(out: &mut Vec<u8>, user_key: &[u8]) {
    out.push(VERSION_PREFIX);
    put_escaped(out, user_key);
    out.extend_from_slice(&KEY_END);
}

/// Appends the result of [`version_key`].
pub(crate) fn put_version_key(out: &mut Vec<u8>, user_key: &[u8], revision: u64) {
    put_stem(out, user_key);
    out.extend_from_slice(&revision.to_be_bytes());
}

/// Appends the result of [`revision_key`].
pub(crate) fn put_revision_key(out: &mut Vec<u8>, revision: u64) {
    out.push(REVISION_PREFIX);
    out.extend_from_slice(&revision.to_be_bytes());
}

/// The key of the record that `revision` has replaced.
pub(crate) fn version_key(mut stem: Vec<u8>, revision: u64) -> Bytes {
    stem.extend_from_slice(&revision.to_be_bytes());
    stem.into()
}

/// The key of what a revision has changed.
pub(crate) fn revision_key(revision: u64) -> Bytes {
    let mut out = Vec::with_capacity(1 + REVISION_LEN);
    put_revision_key(&mut out, revision);
    out.into()
}

/// The key of a lease.
pub(crate) fn lease_key(lease: u64) -> Bytes {
    numbered(LEASE, lease, &[])
}

/// The key of a session.
pub(crate) fn session_key(session: u64) -> Bytes {
    numbered(SESSION, session, &[])
}

/// The key of a user of access control.
pub(crate) fn access_user_key(name: &str) -> Bytes {
    [&[0, USER], name.as_bytes()].concat().into()
}

/// The key of a role.
pub(crate) fn access_role_key(name: &str) -> Bytes {
    [&[0, ROLE], name.as_bytes()].concat().into()
}

/// The key of a member's URLs.
pub(crate) fn advertised_key(node: u64) -> Bytes {
    numbered(ADVERTISED, node, &[])
}

/// The key of an outcome that a session keeps.
pub(crate) fn result_key(session: u64, sequence: u64) -> Bytes {
    numbered(RESULT, session, &sequence.to_be_bytes())
}

/// A part of the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StoreRange {
    start: Bytes,
    end: Bytes,
}

impl StoreRange {
    /// The store keys with `start` ≤ key < `end`.
    pub(crate) const fn new(start: Bytes, end: Bytes) -> Self {
        Self { start, end }
    }

    /// Every user key.
    pub(crate) fn users() -> Self {
        Self::of_keys(b"", None)
    }

    /// The user keys with `start` ≤ key < `end`; `None`: to the last key.
    pub(crate) fn of_keys(start: &[u8], end: Option<&[u8]>) -> Self {
        Self { start: store_key(start), end: end.map_or(Bytes::from_static(AFTER_USER_KEYS), store_key) }
    }

    /// The user keys of a page: those of its range that stand behind the page before.
    pub(crate) fn of(page: &KvRange) -> Self {
        let KeySpan { start, end } = &page.span;
        let range = Self::of_keys(start, end.as_deref());
        match &page.after {
            None => range,
            Some(after) => range.after(after, page.reverse),
        }
    }

    /// The part of a range of user keys that follows `key`, in descending order if `reverse`.
    pub(crate) fn after(mut self, key: &[u8], reverse: bool) -> Self {
        if reverse {
            self.end = self.end.min(store_key(key));
        } else {
            self.start = self.start.max([&[USER_PREFIX], key, &[0]].concat().into());
        }
        self
    }

    /// Moves the start to a key of the store.
    pub(crate) fn start_at(&mut self, key: Bytes) {
        self.start = key;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.start >= self.end
    }

    /// The arguments of [`of_keys`](Self::of_keys), for a range of user keys.
    pub(crate) fn user_bounds(&self) -> (&[u8], Option<&[u8]>) {
        (&self.start[1..], self.end.strip_prefix(&[USER_PREFIX]))
    }

    pub(crate) fn intersection(&self, other: &Self) -> Self {
        Self::new((&self.start).max(&other.start).clone(), (&self.end).min(&other.end).clone())
    }

    /// What precedes `part` in this range, and what follows it.
    pub(crate) fn around(self, part: &Self) -> [Self; 2] {
        [Self::new(self.start, part.start.clone()), Self::new(part.end.clone(), self.end)]
    }

    /// The combined length of both bounds.
    pub(crate) fn bounds_len(&self) -> usize {
        self.start.len() + self.end.len()
    }

    /// Whether it contains `part` and shares a bound with it.
    pub(crate) fn extends(&self, part: &Self) -> bool {
        self.end == part.end && self.start <= part.start || self.start == part.start && self.end >= part.end
    }

    /// What remains without a `part` that it [`extends`](Self::extends).
    pub(crate) fn without(&self, part: &Self) -> Self {
        let (start, end) = if self.end == part.end { (&self.start, &part.start) } else { (&part.end, &self.end) };
        Self { start: start.clone(), end: end.clone() }
    }

    /// Everything that is no user key.
    pub(crate) const fn internal() -> Self {
        Self { start: Bytes::from_static(&[0]), end: Bytes::from_static(&[USER_PREFIX]) }
    }

    /// The records of the saved history.
    pub(crate) const fn history() -> Self {
        Self { start: Bytes::from_static(&[HISTORY_PREFIX]), end: Bytes::from_static(&[HISTORY_PREFIX + 1]) }
    }

    /// All earlier records.
    pub(crate) const fn versions() -> Self {
        Self { start: Bytes::from_static(&[VERSION_PREFIX]), end: Bytes::from_static(&[VERSION_PREFIX + 1]) }
    }

    /// The earlier records of the keys of a range of user keys.
    pub(crate) fn versions_of(users: &Self) -> Self {
        let bound = |user_key: &[u8]| {
            let mut out = vec![VERSION_PREFIX];
            put_escaped(&mut out, user_key);
            Bytes::from(out)
        };
        let end = if users.end == AFTER_USER_KEYS { Self::versions().end } else { bound(&users.end[1..]) };
        Self { start: bound(&users.start[1..]), end }
    }

    /// The earlier records of one key that revisions from `first` on have replaced.
    pub(crate) fn versions_from(stem: &[u8], first: u64) -> Self {
        Self { start: version_key(stem.to_vec(), first), end: version_key(stem.to_vec(), u64::MAX) }
    }

    /// The part of a range of earlier records that lies behind those of one key, in the order of `direction`.
    pub(crate) fn behind_stem(mut self, stem: &[u8], direction: Direction) -> Self {
        match direction {
            Direction::Forward => self.start = version_key(stem.to_vec(), u64::MAX),
            Direction::Backward => self.end = Bytes::copy_from_slice(stem),
        }
        self
    }

    /// What the revisions `first` ≤ revision < `end` have changed.
    pub(crate) fn revisions(first: u64, end: u64) -> Self {
        Self { start: revision_key(first), end: revision_key(end) }
    }

    /// The keys of a lease.
    pub(crate) fn leased(lease: u64) -> Self {
        let end = lease.checked_add(1).map_or(Bytes::from_static(&[0, LEASED + 1]), |next| leased_key(next, &[]));
        Self { start: leased_key(lease, &[]), end }
    }

    /// The keys of a lease from `first` on.
    pub(crate) fn leased_from(lease: u64, first: &[u8]) -> Self {
        Self { start: leased_key(lease, first), ..Self::leased(lease) }
    }

    /// The leases with ids above `after`.
    pub(crate) fn leases(after: u64) -> Self {
        let end = Bytes::from_static(&[0, LEASE + 1]);
        Self { start: after.checked_add(1).map_or(end.clone(), lease_key), end }
    }

    /// The URLs of members.
    pub(crate) const fn advertised() -> Self {
        Self { start: Bytes::from_static(&[0, ADVERTISED]), end: Bytes::from_static(&[0, ADVERTISED + 1]) }
    }

    /// The roles of access control.
    pub(crate) const fn access_roles() -> Self {
        Self { start: Bytes::from_static(&[0, ROLE]), end: Bytes::from_static(&[0, ROLE + 1]) }
    }

    /// The users of access control.
    pub(crate) const fn access_users() -> Self {
        Self { start: Bytes::from_static(&[0, USER]), end: Bytes::from_static(&[0, USER + 1]) }
    }

    /// What is left of the range behind `last`, a key of the store, in the order of `direction`.
    pub(crate) fn behind<'a>(&'a self, last: Option<&'a Bytes>, direction: Direction) -> KeyRange<'a> {
        let range = KeyRange::new(&self.start, &self.end);
        last.map_or(range, |last| direction.range_after(range, last))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bookkeeping_of_version_1_stays_readable() {
        let book = Bookkeeping { last_applied: LogId::new(2, 5), revision: 4, keys: 3 };
        let mut golden = vec![1u8];
        for number in [2u8, 5, 4, 3] {
            golden.extend_from_slice(&[number, 0, 0, 0, 0, 0, 0, 0]);
        }
        let (key, value) = book.to_pair();
        assert_eq!((&key[..], &value[..]), (&b"\x00state"[..], &golden[..]));
        assert_eq!(Bookkeeping::decode(&golden).unwrap(), book);
        assert!(matches!(Bookkeeping::decode(&golden[..32]), Err(Error::Corrupt { .. })));
        golden[0] = 2;
        assert!(matches!(Bookkeeping::decode(&golden), Err(Error::Unsupported { .. })));
    }

    #[test]
    fn short_and_long_keys_get_the_same_prefix() {
        for len in [0, 1, 126, 127, 128, 129, 1000] {
            let key = vec![7; len];
            with_store_key(&key, |found| assert_eq!(found, store_key(&key), "{len} bytes"));
            let mut keys = StoreKeys::new(1);
            assert_eq!([keys.make(&key), keys.make(b"k")], [store_key(&key), store_key(b"k")]);
            assert_eq!(user_key(&store_key(&key)), key);
        }
    }

    #[test]
    fn earlier_records_stand_in_the_order_of_keys_and_revisions() {
        let keys: [&[u8]; 8] = [b"\0", b"\0\0", b"\0\xff", b"\x01", b"a", b"a\0", b"a\0b", b"ab"];
        let mut last = Bytes::new();
        for key in keys {
            let stem = version_stem(key);
            for revision in [1, 256, u64::MAX - 1] {
                let stored = version_key(stem.clone(), revision);
                assert!(stored > last, "{key:?} {revision}");
                let found = VersionKey::of(&stored).unwrap();
                assert_eq!((found.revision, found.stem), (revision, &stem[..]));
                assert_eq!(VersionKey::into_user_key(stored.clone()), key);
                assert_eq!(Place::of(&stored), Some(Place::Version));
                last = stored;
            }
            for (start, end) in keys.iter().flat_map(|start| keys.iter().map(move |end| (*start, *end))) {
                let range = StoreRange::versions_of(&StoreRange::of_keys(start, Some(end)));
                let is_in = range.behind(None, Direction::Forward).contains(&last);
                assert_eq!(is_in, key >= start && key < end, "{key:?} in {start:?}..{end:?}");
            }
            assert!(StoreRange::versions_of(&StoreRange::users()).behind(None, Direction::Forward).contains(&last));
        }
    }

    #[test]
    fn the_range_of_user_keys_holds_all_of_them_and_nothing_else() {
        let (users, internal) = (StoreRange::users(), StoreRange::internal());
        let users = users.behind(None, Direction::Forward);
        let internal = internal.behind(None, Direction::Forward);
        for key in [store_key(&[0]), store_key(&[0xff; 9])] {
            assert!(users.contains(&key) && !internal.contains(&key));
            assert_eq!(Place::of(&key), Some(Place::User));
        }
        let others = [lease_key(3), leased_key(3, b"k"), session_key(3), result_key(3, 4), SETTINGS_KEY.into()];
        for key in others.iter().map(|key| &key[..]).chain([BOOKKEEPING_KEY]) {
            assert!(internal.contains(key) && !users.contains(key));
        }
    }

    #[test]
    fn keys_say_what_they_stand_for() {
        assert_eq!(Place::of(&leased_key(3, b"k")), Some(Place::Leased { lease: 3, key: b"k" }));
        assert_eq!(Place::of(&lease_key(3)), Some(Place::Lease(3)));
        assert_eq!(Place::of(&result_key(3, 4)), Some(Place::Result { session: 3, sequence: 4 }));
        assert_eq!(Place::of(&session_key(3)), Some(Place::Session(3)));
        assert_eq!(Place::of(SETTINGS_KEY), Some(Place::Settings));
        assert_eq!(Place::of(ACCESS_KEY), Some(Place::Access));
        assert_eq!(Place::of(&access_user_key("a")), Some(Place::AccessUser(b"a")));
        let users = StoreRange::access_users();
        let users = users.behind(None, Direction::Forward);
        assert!(
            users.contains(&access_user_key("~")) && !users.contains(ACCESS_KEY) && !users.contains(&session_key(3))
        );
        for unknown in [
            &b""[..],
            b"\x00",
            b"\x01",
            b"\x00L123",
            b"\x00K12345678",
            b"\x00R1234567812345",
            b"\x00state",
            b"\x00U",
            b"\x02",
            b"\x02k\x0012345678",
            b"\x041234567",
        ] {
            assert_eq!(Place::of(unknown), None, "{unknown:?}");
        }
        let leased = StoreRange::leased(3);
        let leased = leased.behind(None, Direction::Forward);
        assert!(leased.contains(&leased_key(3, b"\xff\xff")) && !leased.contains(&leased_key(4, b"\0")));
        let last = StoreRange::leased(u64::MAX);
        assert!(last.behind(None, Direction::Forward).contains(&leased_key(u64::MAX, b"k")));
        let leases = StoreRange::leases(3);
        let leases = leases.behind(None, Direction::Forward);
        assert!(
            leases.contains(&lease_key(4)) && leases.contains(&lease_key(u64::MAX)) && !leases.contains(&lease_key(3))
        );
        assert!(StoreRange::leases(u64::MAX).behind(None, Direction::Forward).is_empty());
    }
}
