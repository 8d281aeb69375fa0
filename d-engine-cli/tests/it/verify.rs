//! verify on a real cluster.

use crate::common::{Cluster, eventually, json, run};

#[test]
fn verify_succeeds_only_if_every_replica_is_checked() {
    let mut cluster = Cluster::with_stable_leader();
    cluster.make_leader(1);
    let verify = ["verify", "--endpoints", &cluster.addresses[1].clone(), "--timeout", "60"];
    eventually("the third node follows too", || run(&verify).code == 0);
    assert!(run(&verify).out.starts_with("all replicas were equal at entry "));

    drop(cluster.servers.pop());
    let ran = run(&[&verify[..], &["--json"]].concat());
    let found = json(&ran.out);
    assert_eq!(
        (ran.code, &found["verdict"], &found["unchecked"]),
        (1, &"incomplete".into(), &vec![3].into()),
        "{ran:?}"
    );
    assert!(found["reasons"][0].as_str().unwrap().contains(&cluster.addresses[2]), "{ran:?}");
    assert_eq!(json(&ran.err)["next"].as_str().unwrap().split(' ').nth(1), Some("doctor"));
}
