//! The directory and the recording of the first typed application.

use std::path::Path;

use d_engine::NodeBuilder;
use d_engine::app::Handle;
use d_engine_data::reminders::{Event, Reminders, cancel, set};
use d_engine_data::{WITHIN, start, unpack};

use crate::support::key_value;

d_engine::app_tests!(
    Reminders,
    |rng| match rng.bool() {
        true => set(rng.u32(..8), "text", rng.u64(..100)),
        false => cancel(rng.u32(..8)),
    },
    recordings = "releases/5f5ef2b/recordings"
);

#[tokio::test(flavor = "multi_thread")]
async fn the_released_directory_fires_its_timers_and_delivers_its_events() {
    assert_reminders_continue(&unpack("5f5ef2b", "application").path().join("node")).await;
}

pub(crate) fn with_reminders(dir: &Path) -> NodeBuilder {
    key_value(dir).app::<Reminders>()
}

/// Starts a node on the state in `application.tar.zst`, and checks its rows, timers and events.
///
/// The reminders `snapshot` and `log` became due after the writing process had exited, and `far` is due a century later.
pub(crate) async fn assert_reminders_continue(dir: &Path) {
    let node = start(with_reminders(dir)).await;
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
