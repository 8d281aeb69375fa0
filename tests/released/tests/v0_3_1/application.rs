//! A typed application: calls, queries, timers, events, its laws, and the directory that the release wrote.

use d_engine::app::{AppError, Handle};
use d_engine::key_value::{Range, Reason};
use d_engine::{Client, ClientError, ClientOptions, Node};

use crate::data::{assert_reminders_continue, config, unpack};
use crate::reminders::{Event, NotFound, Reminders, cancel, set};
use crate::support::WITHIN;

d_engine::app_tests!(
    Reminders,
    |rng| match rng.bool() {
        true => set(rng.u32(..8), "text", rng.u64(..100)),
        false => cancel(rng.u32(..8)),
    },
    recordings = "../data/releases/5f5ef2b/recordings"
);

#[tokio::test(flavor = "multi_thread")]
async fn a_client_calls_queries_and_subscribes() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder(config(dir.path()).listen("127.0.0.1:0")).app::<Reminders>().start().await.unwrap();
    let client = Client::with_options(node.listen_address(), ClientOptions::default().timeout(WITHIN)).unwrap();
    let reminders = Handle::<Reminders>::new(&client);

    assert_eq!(reminders.call(set(1, "later", 3600)).await.unwrap(), Ok(false));
    assert_eq!(reminders.call(cancel(2)).await.unwrap(), Err(NotFound));
    assert_eq!(reminders.call(set(2, "now", 0)).await.unwrap(), Ok(false));
    let mut events = reminders.subscribe(2).await.unwrap();
    assert_eq!(events.next().await.unwrap(), (2, Event::Set("now".into())));
    assert_eq!(events.next().await.unwrap(), (3, Event::Rang("now".into())));
    assert_eq!(reminders.query("ann".into()).await.unwrap(), ["later"]);
    assert_eq!(reminders.status().await.unwrap().active_version, 1);

    assert_eq!(client.count(Range::prefix("app/reminders/pending/")).await.unwrap().count, 1);
    let refused = client.put("app/reminders/pending/k", "v").await;
    assert!(
        matches!(refused, Err(ClientError::Rejected { why: Reason::App(AppError::Reserved { .. }) })),
        "{refused:?}"
    );
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_released_directory_fires_its_timers_and_delivers_its_events() {
    assert_reminders_continue(&unpack("application").path().join("node")).await;
}
