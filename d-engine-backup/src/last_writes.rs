//! Uploads the last writes while a node shuts down.
//!
//! The node serves no requests by then, not even to the backup. So this continues only a backup that this process has seen its own cluster
//! write, and reads from the stream that has held the log.

use std::time::Duration;

use d_engine::{ClientError, Error};
use tokio::time::timeout;

use crate::log_object::Builder;
use crate::member::Member;
use crate::record::Fact;
use crate::upload::BLOCK_LEN;
use crate::{BackupError, blocking};

/// Container runtimes kill a process 10 s after they have asked it to stop.
const LIMIT: Duration = Duration::from_secs(6);

impl Member<'_> {
    pub(crate) async fn upload_last_writes(&mut self) {
        let status = self.node.status();
        if status.applied == 0 {
            return;
        }
        let why = match timeout(LIMIT, self.upload_up_to(status.cluster, status.applied)).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("the upload did not finish within {} s", LIMIT.as_secs()),
        };
        let stored = self.state().stored.unwrap_or(0);
        if stored < status.applied {
            tracing::warn!(
                node = status.node,
                "the backup may lack entries {} to {} until the next leader uploads them, so keep the data directory: {why}",
                stored + 1,
                status.applied
            );
        }
    }

    async fn upload_up_to(&mut self, cluster: u128, applied: u64) -> Result<(), BackupError> {
        let records = self.bucket.records(cluster).await?;
        self.mark();
        let me = self.state().own_record.map(|record| record.writer);
        let is_ours = records.newest_writer().is_some_and(|writer| {
            Some(writer) == me || writer.node != self.node.id() && self.is_of_this_cluster(writer, &records)
        });
        let known = self.state().stored.unwrap_or(0);
        let end = self.survey(cluster, known).await?.end(known).filter(|_| is_ours && records.fork().is_none());
        let mut end = end.ok_or_else(|| Error::invalid("this node was not uploading the log"))?;
        self.hold.release(end);
        self.note_stored(end, None);
        while end < applied {
            let mut builder = Builder::after(end);
            while builder.last < applied && builder.len < BLOCK_LEN {
                let entries = self.hold.next(BLOCK_LEN).await?.ok_or(ClientError::ShuttingDown)?;
                builder = blocking(move || builder.push(&entries).map(|()| builder)).await?;
            }
            end = builder.last;
            self.put_log(cluster, builder).await?;
            self.note_stored(end, None);
        }
        match me {
            Some(me) => self.bucket.put_record(me.record(Fact::Stopped, end)).await,
            None => Ok(()),
        }
    }
}
