//! A table in the document store. Each row is a document, whose tag depends on its value, so overwrites also change the index.

use std::sync::LazyLock;

use d_engine_net::ReadMode;
use fastrand::Rng;
use futures_util::future::try_join_all;

use super::{NOISE_OFFSETS, Table, VALUE_LEN_MAX};
use crate::large::documents;
use crate::large::progress::Requests;

const TAGS_PER_TABLE: usize = 4;

/// Noise that is valid in a JSON string.
static TEXT: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut rng = Rng::with_seed(0);
    (0..NOISE_OFFSETS + VALUE_LEN_MAX).map(|_| rng.alphanumeric() as u8).collect()
});

impl Table {
    pub(super) async fn send_documents(&self, requests: &Requests, rows: &[usize]) -> Result<(), String> {
        let write = async |row: usize| {
            documents::write(requests, &self.id(row), self.changes, self.document(row).as_deref()).await
        };
        try_join_all(rows.iter().map(|row| write(*row))).await.map(drop)
    }

    /// Checks every document and the index, with local reads.
    pub(super) async fn check_documents(&self, requests: &Requests) -> Result<(), String> {
        let rows = self.rows();
        for batch in rows.chunks(self.rows_per_request()) {
            try_join_all(batch.iter().map(|row| self.check_document(requests, *row, ReadMode::Local))).await?;
        }
        for tag in (0..TAGS_PER_TABLE).map(|offset| self.tag(offset)) {
            let has_tag = |row: &usize| self.values[*row].is_some_and(|value| self.tag(value.offset) == tag);
            let expected: Vec<String> = rows.iter().copied().filter(has_tag).map(|row| self.id(row)).collect();
            if documents::find(requests, &tag).await? != expected {
                return Err(format!("the index of the tag {tag} does not match the documents"));
            }
        }
        Ok(())
    }

    pub(super) async fn check_document(&self, requests: &Requests, row: usize, mode: ReadMode) -> Result<(), String> {
        let id = self.id(row);
        match documents::get(requests, &id, mode).await? {
            found if found.as_deref() == self.document(row).as_deref() => Ok(()),
            Some(_) => Err(format!("{id} does not have its acknowledged value")),
            None => Err(format!("{id} is missing")),
        }
    }

    fn document(&self, row: usize) -> Option<Vec<u8>> {
        self.values[row].map(|value| documents::document(&self.tag(value.offset), &TEXT[value.offset..][..value.len]))
    }

    fn id(&self, row: usize) -> String {
        format!("{}/{row:05}", self.name)
    }

    fn tag(&self, offset: usize) -> String {
        format!("{}-{}", self.name, offset % TAGS_PER_TABLE)
    }
}
