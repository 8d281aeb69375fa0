//! Reads one generation of keys at one point in time.

use std::cell::Cell;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::sync::Arc;
use std::time::{Duration, Instant};

use d_engine_core::{Bytes, Direction, KeyRange, KvView, Result};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use slatedb::config::ScanOptions;
use slatedb::{DbIterator, DbReader, DbSnapshot, IterationOrder};

use crate::database::{Access, Database};

pub(crate) type Pair = (Bytes, Bytes);
type Bounds = (Bound<Bytes>, Bound<Bytes>);

const CONCURRENT_GETS_MAX: usize = 64;
pub(crate) const PAGE_BYTES: usize = 1 << 20;
/// A scan that continues after this many bytes is taken for a pass over all data, and reads far ahead without filling the cache.
const LONG_SCAN_BYTES: usize = 64 << 10;
/// A request takes far longer than its bytes do, so a short scan assumes large pairs.
const READ_AHEAD_PER_PAIR: usize = 16 << 10;
/// An iterator does not protect its tables from garbage collection, which SlateDB holds off for 15 minutes after a compaction.
const ITERATOR_AGE_MAX: Duration = Duration::from_secs(5 * 60);

pub(crate) struct View<'a> {
    database: &'a Database,
    source: Source,
    generation: Generation,
    cursor: Cell<Option<Cursor>>,
}

/// The number with which the stored keys start. `replace_all` fills a new generation, and then switches to it.
#[derive(Clone, Copy)]
pub(crate) struct Generation(pub(crate) u64);

#[derive(Clone)]
enum Source {
    Snapshot(Arc<DbSnapshot>),
    Reader(Arc<DbReader>),
}

/// Where the last forward scan stopped. The node scans in pages, and a new iterator for each would download blocks again.
struct Cursor {
    rest: Bounds,
    bytes_read: usize,
    iterator: Option<(DbIterator, Instant)>,
}

impl<'a> View<'a> {
    pub(crate) fn new(database: &'a Database, generation: Generation) -> Result<Self> {
        let source = match &database.access {
            Access::Owner(db) => Source::Snapshot(db.snapshot().or_else(|error| database.run(async { Err(error) }))?),
            Access::ReadOnly(reader) => Source::Reader(reader.clone()),
        };
        Ok(Self { database, source, generation, cursor: Cell::new(None) })
    }

    pub(crate) fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>> {
        let keys: Vec<_> = keys.iter().map(|key| self.generation.key(key)).collect();
        let source = self.source.clone();
        self.database.run(async move {
            let mut gets = keys.into_iter().map(move |key| source.clone().get(key));
            // The first get caches the indexes and filters, which concurrent ones would each download.
            let Some(first) = gets.next() else { return Ok(Vec::new()) };
            let first = first.await;
            stream::iter([first]).chain(stream::iter(gets).buffered(CONCURRENT_GETS_MAX)).try_collect().await
        })
    }

    /// Returns all pairs, in pages.
    pub(crate) fn pages(&self) -> impl Iterator<Item = Result<Vec<Pair>>> {
        let mut last = None::<Bytes>;
        std::iter::from_fn(move || {
            let range = KeyRange { start: last.as_deref().map_or(Unbounded, Excluded), end: Unbounded };
            let page = self.scan_within(range, 4096, PAGE_BYTES, Direction::Forward);
            if let Ok(page) = &page {
                last = Some(page.last()?.0.clone());
            }
            Some(page)
        })
    }
}

impl KvView for View<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.database.run(self.source.clone().get(self.generation.key(key)))
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<Pair>> {
        self.scan_within(range, limit, usize::MAX, direction)
    }

    fn scan_within(&self, range: KeyRange<'_>, limit: usize, bytes: usize, direction: Direction) -> Result<Vec<Pair>> {
        // SlateDB panics on an empty range.
        if limit == 0 || range.is_empty() || matches!(range.end, Excluded([])) {
            return Ok(Vec::new());
        }
        let is_forward = direction == Direction::Forward;
        let rest = self.generation.bounds(range);
        let cursor = self.cursor.take().filter(|cursor| is_forward && cursor.rest == rest);
        let mut cursor = cursor.unwrap_or(Cursor { rest, bytes_read: 0, iterator: None });
        let is_long = cursor.bytes_read >= LONG_SCAN_BYTES;
        let options = ScanOptions {
            order: if is_forward { IterationOrder::Ascending } else { IterationOrder::Descending },
            read_ahead_bytes: if is_long { 4 << 20 } else { limit.saturating_mul(READ_AHEAD_PER_PAIR).min(PAGE_BYTES) },
            cache_blocks: !is_long,
            ..ScanOptions::default()
        };
        let source = self.source.clone();
        let (pairs, cursor) = self.database.run(async move {
            let (mut iterator, created) = match cursor.iterator.take() {
                Some((iterator, created)) if created.elapsed() < ITERATOR_AGE_MAX => (iterator, created),
                _ => (source.scan(cursor.rest.clone(), &options).await?, Instant::now()),
            };
            let mut pairs = Vec::new();
            let mut size = 0;
            while let Some(pair) = iterator.next().await? {
                let key = pair.key.slice(size_of::<Generation>()..);
                size += key.len() + pair.value.len();
                pairs.push((key, pair.value));
                cursor.rest.0 = Excluded(pair.key);
                if pairs.len() == limit || size >= bytes {
                    cursor.iterator = is_long.then_some((iterator, created));
                    break;
                }
            }
            cursor.bytes_read += size;
            Ok((pairs, cursor))
        })?;
        self.cursor.set(is_forward.then_some(cursor));
        Ok(pairs)
    }
}

impl Generation {
    pub(crate) fn key(self, key: &[u8]) -> Bytes {
        [&self.0.to_be_bytes(), key].concat().into()
    }

    fn bounds(self, range: KeyRange<'_>) -> Bounds {
        let or = |bound: Bound<&[u8]>, edge| match bound {
            Unbounded => edge,
            bound => bound.map(|key| self.key(key)),
        };
        (or(range.start, Included(self.key(b""))), or(range.end, Excluded(Self(self.0 + 1).key(b""))))
    }
}

impl Source {
    async fn get(self, key: Bytes) -> Result<Option<Bytes>, slatedb::Error> {
        match self {
            Self::Snapshot(snapshot) => snapshot.get(key).await,
            Self::Reader(reader) => reader.get(key).await,
        }
    }

    async fn scan(&self, bounds: Bounds, options: &ScanOptions) -> Result<DbIterator, slatedb::Error> {
        match self {
            Self::Snapshot(snapshot) => snapshot.scan_with_options(bounds, options).await,
            Self::Reader(reader) => reader.scan_with_options(bounds, options).await,
        }
    }
}
