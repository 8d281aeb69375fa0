//! Commands work through one address when the members' own addresses are unreachable, as they are behind a load balancer.

use std::io::{self, Read as _, Write as _, copy};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread::spawn;

use crate::common::{Server, eventually, free_address, members};

/// The clients' connections that a firewall has left unanswered.
type Dropped = Arc<Mutex<Vec<TcpStream>>>;

/// Returns an address that leads to `target` for nodes, and stays silent for clients.
fn firewall(target: String, dropped: Dropped) -> String {
    listen(move |mut from| {
        let mut first = [0; 4096];
        let len = from.read(&mut first)?;
        // A client without a token sends no credentials after this line; nodes do.
        if first[..len].ends_with(b"client: d-engine\n") || first.starts_with(b"PRI ") {
            dropped.lock().unwrap().push(from);
            return Ok(());
        }
        let mut to = TcpStream::connect(&target)?;
        to.write_all(&first[..len])?;
        relay(from, to)
    })
}

/// Returns an address at which `pass` handles each connection on its own thread.
pub(crate) fn listen(pass: impl Fn(TcpStream) -> io::Result<()> + Clone + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    spawn(move || {
        for from in listener.incoming().flatten() {
            let pass = pass.clone();
            spawn(move || pass(from));
        }
    });
    address
}

/// Copies bytes in both directions, in the background.
pub(crate) fn relay(from: TcpStream, to: TcpStream) -> io::Result<()> {
    for (mut reader, mut writer) in [(from.try_clone()?, to.try_clone()?), (to, from)] {
        writer.set_nodelay(true)?;
        spawn(move || (copy(&mut reader, &mut writer), writer.shutdown(Shutdown::Both)));
    }
    Ok(())
}

#[test]
fn every_command_works_through_a_follower_without_waiting_for_the_leaders_address() {
    let (directory, dropped) = (tempfile::tempdir().unwrap(), Dropped::default());
    let listen = [free_address(), free_address(), free_address()];
    let advertised = listen.clone().map(|address| firewall(address, Arc::clone(&dropped)));
    let peers = members(&advertised);
    let start = |index: usize| {
        let flags = ["--peers", &peers, "--advertise", &advertised[index]];
        let stable = ["--set", "raft.election_timeout_min_ms=1500", "--set", "raft.election_timeout_max_ms=2500"];
        let data = directory.path().join(index.to_string());
        Server::start(&data, index as u64 + 1, &listen[index], &[flags, stable].concat())
    };
    let servers = [0, 1, 2].map(start);
    let follower = &servers[1];
    eventually("node 1 is the leader", || {
        follower.run(&["leader", "transfer", "1"]);
        follower.run(&["leader", "show", "-o", "plain"]).out.starts_with("1\t")
    });

    // Lines with the same key are written one after the other.
    let lines = "{\"key\":\"k\",\"value\":\"v\"}\n".repeat(100);
    let file = directory.path().join("keys.jsonl");
    std::fs::write(&file, lines).unwrap();
    dropped.lock().unwrap().clear();
    follower.run(&["import", file.to_str().unwrap(), "--timeout", "30"]).ok();
    let dialled = dropped.lock().unwrap().len();
    assert!((1..50).contains(&dialled), "the leader was dialled {dialled} times for 100 writes");

    assert_eq!(follower.run(&["member", "list", "-o", "plain"]).ok().lines().count(), 3);
    eventually("status sees every member", || follower.run(&["status"]).err.contains("1 more of the 3 nodes can fail"));
    let doctor = follower.run(&["doctor"]).out;
    assert!(doctor.contains("all 3 members are reachable") && !doctor.contains("d-engine recover"), "{doctor}");
}
