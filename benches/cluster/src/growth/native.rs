//! The calls of the native API that leave the keys in place.

use d_engine::command::{KeySpan, KvCompare, KvTest};
use d_engine::key_value::{Range, Txn, Watch, Watched};
use three_nodes::Result;

use super::{HOUR, PAGE, PREFIX, Run, VALUE, key};

/// All keys exist at revision `filled`, and belong to `lease`. Returns the time of a past page divided by that of a present one.
pub(super) async fn calls(run: &Run, lease: u64, filled: u64) -> f64 {
    let (client, meter, middle) = (&run.client, &run.meter, key(run.keys / 2));
    let all = || Range::prefix(PREFIX);
    let page = || all().after(middle.clone()).limit(PAGE);
    meter.repeat("Native: put", async || client.put("other", VALUE).await).await;
    meter.repeat("Native: compare-and-swap", async || client.cas("other", Some(VALUE), Some(VALUE)).await).await;
    meter.repeat("Native: delete", async || client.delete("other").await).await;
    meter.repeat("Native: get", async || client.get(middle.clone()).await).await;
    meter.repeat("Native: get at a past revision", async || client.get_at(middle.clone(), filled).await).await;
    let present = meter.repeat("Native: page of 500 keys", async || client.range(page()).await).await;
    let past = meter.repeat("Native: page at a past revision", async || client.range_at(page(), filled).await).await;
    meter.repeat("Native: page in reverse", async || client.range(page().reverse()).await).await;
    meter.repeat("Native: count", async || client.count(all()).await).await;
    meter.repeat("Native: count at a past revision", async || client.count_at(all(), filled).await).await;
    let count = || Txn::new().then(d_engine::key_value::KvOp::Range(all().into_query(true)));
    meter.repeat("Native: transaction that counts", async || client.txn(count()).await).await;
    let compare = || Txn::new().compare(KvCompare::each(KeySpan::prefix(PREFIX), KvTest::Exists(true)));
    meter.once("Native: transaction that compares all keys", client.txn(compare())).await;
    let grant_and_revoke = async || client.lease_revoke(client.lease_grant(HOUR).await?.id).await;
    meter.repeat("Native: grant and revoke a lease", grant_and_revoke).await;
    meter.repeat("Native: keep-alive", async || client.lease_keep_alive(lease).await).await;
    meter.repeat("Native: time to live", async || client.lease_time_to_live(lease, false).await).await;
    meter.repeat("Native: time to live with keys", async || client.lease_time_to_live(lease, true).await).await;
    meter.repeat("Native: page of leases", async || client.lease_list(0, PAGE).await).await;
    meter.repeat("Native: open and close a session", async || client.session().await?.close().await).await;
    meter.repeat("Native: status", async || client.status().await).await;
    meter.repeat("Native: history settings", async || client.history().await).await;
    meter.repeat("Native: create a watch", async || client.watch(Watch::prefix(PREFIX)).await).await;
    let one_key = async || client.watch(Watch::key(key(run.keys - 1)).since(1)).await?.next().await;
    meter.once("Native: watch one key from the first revision", one_key()).await;
    meter.once("Native: watch all keys from the first revision", watch(run, 1)).await;
    meter.once("Native: digest", client.digest()).await;
    let backup = async {
        let mut download = client.download_snapshot(false).await?;
        while download.next().await?.is_some() {}
        Result::Ok(())
    };
    meter.once("Native: take and download a snapshot", backup).await;
    past / present
}

/// Receives one change for each key.
pub(super) async fn watch(run: &Run, revision: u64) -> Result<()> {
    let (mut watcher, mut received) = (run.client.watch(Watch::prefix(PREFIX).since(revision)).await?, 0);
    while received < run.keys {
        if let Watched::Changes { changes, .. } = watcher.next().await? {
            received += changes.len() as u64;
        }
    }
    Ok(())
}
