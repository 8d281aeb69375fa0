//! Reading from a store that is slow, hangs or fails, on a paused clock.

use std::time::Duration;

use d_engine_backup::object_store::throttle::{ThrottleConfig, ThrottledStore};
use d_engine_backup::{Backup, Point};
use tokio::time::{Instant, sleep};

use crate::common::*;
use crate::faulty::Fault;

#[tokio::test]
async fn a_download_survives_minutes_of_errors_and_a_hang_but_not_forever() {
    let setup = Setup::start(options()).await;
    setup.upload("b").await;
    setup.node.shutdown().await.unwrap();
    tokio::time::pause();
    let backup = Backup::new(setup.store.clone(), options());
    backup.list().await.unwrap();
    setup.store.set(Fault::Down);
    let recover = async {
        sleep(Duration::from_secs(240)).await;
        setup.store.set(Fault::None);
    };
    assert_eq!(tokio::join!(state(&backup, Point::Latest), recover).0, "ab");

    let hung = ThrottleConfig { wait_list_per_call: Duration::from_secs(86_400), ..Default::default() };
    let (hung, started) = (ThrottledStore::new(setup.store.inner.fork(), hung), Instant::now());
    let why = refusal(&Backup::new(std::sync::Arc::new(hung), options()), Point::Latest).await;
    assert!(why.contains("no progress") && (300..400).contains(&started.elapsed().as_secs()), "{why}");
}
