//! Reads a range of one tree in either direction.

use std::task::Poll;

use d_engine_core::{Direction, KeyRange, Result};
use sled::{IVec, Tree};

use crate::database::Database;
use crate::descending::Descending;

/// The next key and its stored value, or `Pending` after one step of the search for it.
pub(crate) type Step = Poll<Option<(IVec, IVec)>>;

pub(crate) enum Cursor {
    Ascending(Box<sled::Iter>),
    Descending(Descending),
}

impl Cursor {
    pub(crate) fn new(tree: &Tree, range: KeyRange<'_>, direction: Direction) -> Self {
        match direction {
            Direction::Forward => Self::Ascending(tree.range::<&[u8], _>((range.start, range.end)).into()),
            Direction::Backward => Self::Descending(Descending::new(range)),
        }
    }

    pub(crate) fn step(&mut self, tree: &Tree, database: &Database) -> Result<Step> {
        let step = match self {
            Self::Ascending(pairs) => pairs.next().transpose().map(Poll::Ready),
            Self::Descending(pairs) => pairs.step(tree),
        };
        step.map_err(|error| database.error("reading a range", error))
    }
}
