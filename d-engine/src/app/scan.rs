//! Pages through a table or an index.

use d_engine_core::{Direction, KeyRange};

use super::{Data, Key, Table, View};

/// A selection of rows in ascending order, created by [`View::scan`].
///
/// ```
/// use d_engine::app::{Table, View};
///
/// type Tagged = (u32, String, u64);
/// const BY_TAG: Table<Tagged, ()> = Table::new("by-tag");
///
/// /// The cursor is the last key of the previous page.
/// fn page(view: &View<'_>, tenant: u32, tag: String, cursor: Option<Tagged>) -> Vec<(Tagged, ())> {
///     view.scan(BY_TAG).prefix((tenant, tag)).after(cursor).take(100)
/// }
/// ```
#[must_use = "a scan reads nothing until `take` is called"]
pub struct Scan<'a, K, V> {
    view: View<'a>,
    table: Table<K, V>,
    prefix: Vec<u8>,
    /// The lowest location after the cursor.
    start: Vec<u8>,
}

impl<'a, K: Key, V: Data> Scan<'a, K, V> {
    pub(super) fn new(view: View<'a>, table: Table<K, V>) -> Self {
        Self { view, table, prefix: table.locate(&(), true), start: Vec::new() }
    }

    /// Selects the rows whose key starts with these parts. Write a single part as `(part,)`.
    pub fn prefix(self, parts: impl Prefix<K>) -> Self {
        Self { prefix: self.table.locate(&parts, false), ..self }
    }

    /// Skips the rows up to and including the key `cursor`, which need not exist. `None` skips nothing.
    pub fn after(self, cursor: impl Into<Option<K>>) -> Self {
        let start = cursor.into().map(|key| [self.table.locate(&key, true), vec![0]].concat());
        Self { start: start.unwrap_or_default(), ..self }
    }

    /// Returns the first `limit` rows.
    pub fn take(self, limit: usize) -> Vec<(K, V)> {
        let end = KeyRange::prefix_end(&self.prefix);
        self.view.rows(self.table, (self.prefix.max(self.start), end), Direction::Forward, limit)
    }
}

/// A tuple of the leading parts of the key `K`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a prefix of the key `{K}`",
    note = "a prefix is a shorter tuple of the same types; write a single part as `(part,)`"
)]
pub trait Prefix<K>: Key {}

/// Implements [`Prefix`] for every way to split every tuple of these parts.
macro_rules! prefixes {
    ($($head:ident)+;) => {};
    ($($head:ident)+; $next:ident $($tail:ident)*) => {
        impl<$($head: Key,)+ $next, $($tail),*> Prefix<($($head,)+ $next, $($tail,)*)> for ($($head,)+) {}
        prefixes!($($head)+ $next; $($tail)*);
    };
    () => {};
    ($first:ident $($rest:ident)*) => {
        prefixes!($first; $($rest)*);
        prefixes!($($rest)*);
    };
}

prefixes!(A B C D E F G H);
