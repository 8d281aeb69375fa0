//! Unpacks the data of this release, and checks the state of the application in it.

use std::fs::File;
use std::path::Path;

use d_engine::app::Handle;
use d_engine::{Node, NodeConfig};
use tempfile::TempDir;

use crate::reminders::{Event, Reminders, cancel};
use crate::support::WITHIN;

pub(crate) fn unpack(name: &str) -> TempDir {
    let unpacked = tempfile::tempdir().unwrap();
    let packed = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../data/releases/5f5ef2b/{name}.tar.zst"));
    let decoder = ruzstd::decoding::StreamingDecoder::new(File::open(packed).unwrap()).unwrap();
    tar::Archive::new(decoder).unpack(unpacked.path()).unwrap();
    unpacked
}

pub(crate) fn config(dir: &Path) -> NodeConfig {
    NodeConfig::for_dir(dir).request_timeout_ms(60_000)
}

/// Starts a node on the state in `application.tar.zst`, and checks its rows, timers and events.
///
/// The reminders `snapshot` and `log` became due after the writing process had exited, and `far` is due a century later.
pub(crate) async fn assert_reminders_continue(dir: &Path) {
    let node = Node::builder(config(dir)).app::<Reminders>().start().await.unwrap();
    node.wait_ready(WITHIN).await.unwrap();
    let reminders = Handle::<Reminders>::new(&node);
    let mut events = reminders.subscribe(1).await.unwrap();
    let mut next = async || tokio::time::timeout(WITHIN, events.next()).await.unwrap().unwrap();
    let expected = [
        Event::Set("at once".into()),
        Event::Rang("at once".into()),
        Event::Set("snapshot".into()),
        Event::Set("cancelled".into()),
        Event::Set("far".into()),
        // The snapshot and the base of the backup end here.
        Event::Cancelled("cancelled".into()),
        Event::Set("log".into()),
        // The log ends here.
        Event::Rang("snapshot".into()),
        Event::Rang("log".into()),
    ];
    for expected in (1..).zip(expected) {
        assert_eq!(next().await, expected);
    }
    assert_eq!(reminders.query("ann".into()).await.unwrap(), ["far"]);
    assert_eq!(reminders.call(cancel(4)).await.unwrap(), Ok(true));
    assert_eq!(next().await, (10, Event::Cancelled("far".into())));
    node.shutdown().await.unwrap();
}

/// Checks that the node has exactly the keys and values in the output of `d-engine export`.
pub(crate) async fn assert_has_export(node: &Node, export: &Path) {
    let pair = |line: &str| {
        let json: serde_json::Value = serde_json::from_str(line).unwrap();
        ["key", "value"].map(|field| bytes::Bytes::from(json[field].as_str().unwrap().to_owned()))
    };
    let expected: Vec<_> = std::fs::read_to_string(export).unwrap().lines().map(pair).collect();
    node.wait_ready(WITHIN).await.unwrap();
    let records = node.range(d_engine::key_value::Range::all()).await.unwrap().records;
    assert_eq!(records.into_iter().map(|record| [record.key, record.value]).collect::<Vec<_>>(), expected);
}
