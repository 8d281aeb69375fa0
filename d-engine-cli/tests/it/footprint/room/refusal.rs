//! What clients and operators are told when every disk is short of space.

use d_engine::command::KvCommand;
use d_engine::{Client, ClientOptions};
use d_engine_net::Connection;

use super::{MIB, Tmpfs, in_mount_namespace};
use crate::common::{Server, eventually, free_address, members};

#[test]
fn a_full_cluster_gives_the_same_refusal_through_every_node() {
    in_mount_namespace(|| {
        let dir = tempfile::tempdir().unwrap();
        let volume = Tmpfs::mount(dir.path().to_owned());
        let addresses: Vec<_> = std::iter::repeat_with(free_address).take(3).collect();
        let flags = ["--peers", &members(&addresses), "--set=storage.segment_bytes_max=1MiB"];
        let start =
            |(id, address): (u64, &String)| Server::start(&volume.0.join(format!("n{id}")), id, address, &flags);
        let nodes: Vec<_> = (1..).zip(&addresses).map(start).collect();
        eventually("the cluster accepts writes", || nodes[0].run(&["put", "key", "value"]).code == 0);
        let ballast = std::fs::File::create(volume.0.join("ballast")).unwrap();
        rustix::fs::fallocate(&ballast, rustix::fs::FallocateFlags::empty(), 0, 200 * MIB).unwrap();
        volume.leave(MIB);
        eventually("doctor says of every node that deleting cannot help", || {
            nodes[0].run(&["doctor", "-o", "json"]).out.matches("Deleting data cannot free that much").count() >= 3
        });

        let runtime = tokio::runtime::Runtime::new().unwrap();
        let put = KvCommand::Put { key: "key".into(), value: "value".into() }.encode();
        let refusals = || {
            addresses.iter().flat_map(|address| {
                runtime.block_on(async {
                    let options = ClientOptions::default().timeout(std::time::Duration::from_secs(2));
                    let client = Client::with_options([address], options.without_session()).unwrap();
                    // Like a client in another language, this lets the node forward the write, and waits no longer than the node.
                    let deadline = tokio::time::Instant::now() + std::time::Duration::from_secs(4);
                    let forwarded = Connection::new(address).propose(put.clone(), false, deadline).await;
                    [client.put("key", "value").await.unwrap_err(), forwarded.unwrap_err()]
                })
            })
        };
        // The leader names the other voters only once it has asked them.
        eventually("the leader knows that they are short", || {
            nodes[0].run(&["put", "--timeout=1", "k", "v"]).err.contains(" and node ")
        });
        let refusals: Vec<_> = refusals().collect();
        assert!(refusals.iter().all(|it| it.is_for_lack_of_space() && *it == refusals[0]), "{refusals:#?}");
    });
}
