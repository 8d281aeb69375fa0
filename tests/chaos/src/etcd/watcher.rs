//! A watcher: one stream with two watches, which moves from node to node.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use d_engine_etcd::proto::etcdserverpb::watch_client::WatchClient;
use d_engine_etcd::proto::etcdserverpb::watch_request::RequestUnion;
use d_engine_etcd::proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest};
use tokio::time::{interval, sleep, timeout};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::IntervalStream;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::cursor::Cursor;
use super::round::{Round, range_end};
use super::{ALL, QUIET};
use crate::faults::POLL_INTERVAL;

/// How often a Kubernetes API server asks for progress while a list waits for its cache.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The id in the answer to a progress request, which holds for all watches of the stream.
const EVERY_WATCH: i64 = -1;

/// Watches from after `revision` to the end of the round.
pub(super) async fn watch(round: Arc<Round>, revision: i64, pause_max: Duration) {
    let mut cursors = [Cursor::new(ALL, revision), Cursor::new(QUIET, revision)];
    for channel in round.channels.iter().cycle().skip(fastrand::usize(..round.channels.len())) {
        // Some streams outlast a whole fault of their node.
        let stay = Duration::from_millis(fastrand::u64(200..5_000));
        if let Ok(Err(status)) = timeout(stay, follow(&round, channel.clone(), &mut cursors)).await {
            round.check_error("a watch", &status);
        }
        if have_ended(&round, &cursors) {
            return;
        }
        tokio::join!(round.pause(pause_max), sleep(POLL_INTERVAL));
    }
}

/// Resumes the watches on one node, until one of them is canceled or the round ends.
async fn follow(round: &Round, channel: Channel, cursors: &mut [Cursor]) -> Result<(), Status> {
    let creations: Vec<WatchRequest> = cursors.iter().map(creation).collect();
    let progress = |_| WatchRequest { request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) };
    let progress = IntervalStream::new(interval(PROGRESS_INTERVAL)).map(progress);
    let mut request = Request::new(tokio_stream::iter(creations).chain(progress));
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
    let mut responses = client.watch(request).await?.into_inner();
    // Watches are created in the order of the requests.
    let mut ids = Vec::new();
    while let Some(response) = responses.message().await? {
        let mut observed = round.observed();
        if response.created {
            ids.push(response.watch_id);
            observed.watches_created += 1;
            if !response.canceled {
                continue;
            }
        }
        let is_for_all = response.watch_id == EVERY_WATCH && !response.created;
        for (cursor, _) in cursors.iter_mut().zip(&ids).filter(|(_, id)| is_for_all || **id == response.watch_id) {
            cursor.accept(&response, round.compacted.load(Ordering::SeqCst), &mut observed);
            if cursor.prefix == ALL {
                round.watched.fetch_max(cursor.revision, Ordering::SeqCst);
            }
        }
        if response.canceled || have_ended(round, cursors) {
            break;
        }
    }
    Ok(())
}

fn creation(cursor: &Cursor) -> WatchRequest {
    let create = WatchCreateRequest {
        key: cursor.prefix.into(),
        range_end: range_end(cursor.prefix),
        start_revision: cursor.revision + 1,
        prev_kv: true,
        progress_notify: true,
        ..WatchCreateRequest::default()
    };
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

fn have_ended(round: &Round, cursors: &[Cursor]) -> bool {
    cursors.iter().all(|cursor| cursor.revision >= round.end.load(Ordering::SeqCst))
}
