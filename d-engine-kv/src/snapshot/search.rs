//! Binary search in a snapshot or checkpoint file, which reads only a few of its blocks.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::Path;

use bytes::Bytes;
use d_engine_core::snapshot::{SnapshotFooter, SnapshotReader};
use d_engine_core::{LogId, Result};

use crate::format::cluster_label;
use crate::format::layout::{BOOKKEEPING_KEY, Bookkeeping, is_user_key, store_key};

/// Returns the last applied entry and the cluster of the state in a checkpoint of the file backend.
#[doc(hidden)]
pub fn checkpoint_position(path: &Path) -> Result<(LogId, Option<u128>)> {
    let file = File::open(path)?;
    let search = Search::new(&file)?;
    let cluster = search.get(cluster_label::KEY)?.as_deref().map(cluster_label::decode).transpose()?;
    Ok((Bookkeeping::of(search.get(BOOKKEEPING_KEY)?)?.last_applied, cluster))
}

/// Returns the number of user keys in a snapshot, and rewinds the file.
pub(crate) fn count_user_keys(mut file: &File) -> Result<u64> {
    let (search, start) = (Search::new(file)?, store_key(b""));
    let (before, _) = search.partition(|key| *key <= start)?;
    let (through, _) = search.partition(|key| *key <= start || is_user_key(key))?;
    file.rewind()?;
    Ok(through.saturating_sub(before))
}

struct Search<'a> {
    file: &'a File,
    header: Vec<u8>,
    footer: SnapshotFooter,
}

impl<'a> Search<'a> {
    fn new(mut file: &'a File) -> Result<Self> {
        // This comes first, so that a newer format is not mistaken for damage.
        SnapshotReader::new(file)?;
        let mut header = vec![0; file.stream_position()? as usize];
        file.rewind()?;
        file.read_exact(&mut header)?;
        Ok(Self { footer: SnapshotFooter::read(&mut file)?, file, header })
    }

    fn get(&self, wanted: &[u8]) -> Result<Option<Bytes>> {
        let (_, next) = self.partition(|key| key < wanted)?;
        Ok(next.filter(|(key, _)| key == wanted).map(|(_, value)| value))
    }

    /// Returns the number of leading records whose key `is_before`, and the record that follows them.
    fn partition(&self, is_before: impl Fn(&[u8]) -> bool) -> Result<(u64, Option<(Bytes, Bytes)>)> {
        let (mut file, blocks) = (self.file, &self.footer.blocks);
        let (mut low, mut high, mut found) = (0, blocks.len(), (self.footer.records, None));
        while low < high {
            let middle = low.midpoint(high);
            file.seek(SeekFrom::Start(blocks[middle].offset))?;
            let reader = SnapshotReader::new(self.header.chain(file))?.without_digest();
            let first: u64 = blocks[..middle].iter().map(|block| u64::from(block.records)).sum();
            let mut records = (first..).zip(reader.take(blocks[middle].records as usize));
            match records.find(|(_, record)| !record.as_ref().is_ok_and(|(key, _)| is_before(key))) {
                Some((number, record)) => (high, found) = (middle, (number, Some(record?))),
                None => low = middle + 1,
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use d_engine_core::snapshot::{SnapshotCompression, SnapshotHeader, SnapshotWriter};

    use super::*;

    #[test]
    fn keys_are_counted_and_found_wherever_the_blocks_end() {
        // Two records fit in a block.
        let value = vec![0; 400_000];
        for counts in [[0, 0, 0], [1, 0, 1], [0, 3, 0], [2, 2, 2], [1, 6, 2], [3, 1, 0]] {
            let mut file = tempfile::tempfile().unwrap();
            let writer = SnapshotWriter::new(&file, SnapshotHeader::default()).unwrap();
            let mut writer = writer.with_compression(SnapshotCompression::Lz4);
            for (prefix, count) in (0..).zip(counts) {
                (0..count).for_each(|number| writer.push(&[prefix, number], &value).unwrap());
            }
            writer.finish().unwrap();
            file.rewind().unwrap();
            assert_eq!(count_user_keys(&file).unwrap(), u64::from(counts[1]), "{counts:?}");
            let search = Search::new(&file).unwrap();
            for number in 0..=counts[1] {
                assert_eq!(search.get(&[1, number]).unwrap().is_some(), number < counts[1], "{counts:?}");
            }
        }
    }
}
