//! Tells a reader whether more than one cluster has used a backup.

use crate::BackupError;
use crate::chain::Chain;
use crate::name::Object;
use crate::reading::Reading;

impl Reading {
    /// Returns evidence that the entries up to `index` are not of one history.
    ///
    /// Writers of version 0.3.1 leave no records, so this also compares the log objects that overlap, which are few.
    pub(crate) async fn fork(&self, chain: &Chain, index: u64) -> Result<Option<BackupError>, BackupError> {
        if let Some(fork) = chain.records.fork().filter(|fork| *fork < index) {
            return Ok(Some(BackupError::Forked { url: self.bucket.url().to_owned(), index: fork }));
        }
        let mut furthest: Option<Object> = None;
        for object in chain.logs_between(0, index) {
            if let Some(earlier) = furthest.filter(|earlier| earlier.last >= object.first) {
                match tokio::try_join!(self.log(earlier), self.log(object)) {
                    Ok((one, other)) => {
                        let mut pairs =
                            one.entries[(object.first - earlier.first) as usize..].iter().zip(&other.entries);
                        if let Some((entry, _)) = pairs.find(|(one, other)| one.index <= index && one != other) {
                            return Ok(Some(BackupError::Forked {
                                url: self.bucket.url().to_owned(),
                                index: entry.index - 1,
                            }));
                        }
                    }
                    Err(error @ BackupError::Store { .. }) => return Err(error),
                    // The replay reports a damaged object or a missing key if it needs the object.
                    Err(_) => {}
                }
            }
            furthest = furthest.filter(|earlier| earlier.last > object.last).or(Some(object));
        }
        Ok(None)
    }

    /// Describes a second cluster that has tried to upload, but has not.
    pub(crate) fn rival(&self, chain: &Chain) -> Option<String> {
        let (url, node) = (self.bucket.url(), chain.records.rival()?.node);
        Some(format!(
            "two clusters with the same id were configured with {url}, and node {node} of the later one was refused; check that the \
             data is that of the cluster you want"
        ))
    }
}
