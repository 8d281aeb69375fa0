//! Connections between nodes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use d_engine_core::{Entry, EntryKind, LogId};
use d_engine_raft::{Append, Body, Message};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::clock::{HANG_GUARD, within};
use super::fake::{FakeServer, dead_address, facts, hello};
use crate::peers::{PeerAddress, PeerEvent, Peers};
use crate::wire::convert::hello_to_wire;
use crate::wire::frame::{PREAMBLE, put_frame, read_greeting, read_preamble};
use crate::wire::names::Names;
use crate::wire::v1::peer_frame::Frame;
use crate::wire::v1::raft_message::Empty;
use crate::wire::{FRAME_LEN_MAX, Hello, v1};

/// A server with the events of its peers.
struct Node {
    server: FakeServer,
    events: mpsc::UnboundedReceiver<PeerEvent>,
    /// Messages that have arrived and were not asserted yet.
    messages: VecDeque<(u64, Message)>,
    hello: watch::Sender<Hello>,
}

impl Node {
    async fn start(facts: Hello) -> Self {
        Self::start_at("127.0.0.1:0", facts).await
    }

    async fn start_at(address: &str, facts: Hello) -> Self {
        let (sink, events) = mpsc::unbounded_channel();
        let (hello, facts) = watch::channel(facts);
        let sink = Arc::new(move |event| drop(sink.send(event)));
        Self { server: FakeServer::start_at(address, facts, sink).await, events, messages: VecDeque::new(), hello }
    }

    fn knows(&self, node: u64, other: &Node) {
        self.server.peers.set_addresses(vec![(node, other.server.address.clone())]);
    }

    async fn next(&mut self) -> PeerEvent {
        timeout(HANG_GUARD, self.events.recv()).await.expect("an event comes in time").unwrap()
    }

    async fn connected(&mut self) {
        while !matches!(self.next().await, PeerEvent::Connected { .. }) {}
    }

    async fn unreachable(&mut self) -> String {
        loop {
            if let PeerEvent::Unreachable { why, .. } = self.next().await {
                return why;
            }
        }
    }

    async fn message(&mut self) -> (u64, Message) {
        loop {
            if let Some(message) = self.messages.pop_front() {
                return message;
            }
            if let PeerEvent::Messages { from, messages } = self.next().await {
                self.messages.extend(messages.into_iter().map(|message| (from, message)));
            }
        }
    }
}

fn probe(term: u64) -> Message {
    Message { term, incarnation: 1001, group: 0, body: Body::FormationProbe }
}

fn append(entries: Vec<Entry>) -> Message {
    let prev = LogId::default();
    let append = Append { session: 1, prev, commit: 0, matched: 0, receiver: 0, round: 1, entries };
    Message { body: Body::Append(append), ..probe(1) }
}

#[tokio::test]
async fn messages_arrive_in_order_with_the_sender_that_its_hello_named() {
    let (mut one, mut two) = (Node::start(facts(1)).await, Node::start(facts(2)).await);
    one.knows(2, &two);
    one.connected().await;
    for term in 0..1000 {
        one.server.peers.send([(2, probe(term))]);
    }
    for term in 0..1000 {
        assert_eq!(two.message().await, (1, probe(term)));
    }
    two.knows(1, &one);
    two.server.peers.send([(1, Message { incarnation: 1002, ..probe(9) })]);
    assert_eq!(one.message().await.0, 2);
    one.server.stop().await;
    two.server.stop().await;
}

#[tokio::test]
async fn a_removed_peer_is_not_reported_as_unreachable() {
    let (mut one, two) = (Node::start(facts(1)).await, Node::start(facts(2)).await);
    one.knows(2, &two);
    one.connected().await;
    one.server.peers.set_addresses(Vec::new());
    one.knows(2, &two);
    loop {
        match one.next().await {
            PeerEvent::Connected { .. } => break,
            PeerEvent::Unreachable { why, .. } => panic!("{why}"),
            _ => {}
        }
    }
    one.server.stop().await;
    two.server.stop().await;
}

#[tokio::test]
async fn large_entries_travel() {
    let (mut one, mut two) = (Node::start(facts(1)).await, Node::start(facts(2)).await);
    one.knows(2, &two);
    one.connected().await;
    let entries = (1..=4).map(|n| Entry::new(n, 1, EntryKind::Command, vec![n as u8; 2 << 20])).collect();
    let message = append(entries);
    for _ in 0..3 {
        one.server.peers.send([(2, message.clone())]);
    }
    for _ in 0..3 {
        assert!(two.message().await.1 == message);
    }
    one.server.stop().await;
    two.server.stop().await;
}

#[tokio::test]
async fn a_message_that_no_frame_can_carry_is_dropped_and_the_connection_stays() {
    let (mut one, mut two) = (Node::start(facts(1)).await, Node::start(facts(2)).await);
    one.knows(2, &two);
    one.connected().await;
    let too_large = vec![Entry::new(1, 1, EntryKind::Command, vec![0; FRAME_LEN_MAX])];
    one.server.peers.send([(2, append(too_large))]);
    one.server.peers.send([(2, probe(2))]);
    assert_eq!(two.message().await, (1, probe(2)));
    assert!(one.events.try_recv().is_err(), "the connection did not break");
    one.server.stop().await;
    two.server.stop().await;
}

#[tokio::test]
async fn a_peer_that_restarts_is_found_again_quickly() {
    let (mut one, two) = (Node::start(facts(1)).await, Node::start_at(&dead_address(), facts(2)).await);
    one.knows(2, &two);
    one.connected().await;
    let address = two.server.address.clone();
    two.server.kill().await;
    one.unreachable().await;
    let mut two = Node::start_at(&address, facts(2)).await;
    one.server.peers.send([(2, probe(1))]);
    within(Duration::from_millis(1500), one.connected()).await;
    one.server.peers.send([(2, probe(2))]);
    while two.message().await.1 != probe(2) {}
    one.server.stop().await;
    two.server.stop().await;
}

#[tokio::test]
async fn a_peer_that_connects_is_connected_back_at_once() {
    let address = dead_address();
    let mut one = Node::start(facts(1)).await;
    one.server.peers.set_addresses(vec![(2, address.clone())]);
    for _ in 0..4 {
        one.unreachable().await;
    }
    let two = Node::start_at(&address, facts(2)).await;
    two.knows(1, &one);
    one.connected().await;
    one.server.stop().await;
    two.server.stop().await;
}

/// The cause when a node with this Hello refuses node 1, or is refused by it; node 1 expects node 2.
async fn refusal(remote: Hello) -> String {
    let (mut one, two) = (Node::start(facts(1)).await, Node::start(remote).await);
    one.knows(2, &two);
    let why = one.unreachable().await;
    one.server.stop().await;
    two.server.stop().await;
    why
}

#[tokio::test]
async fn incompatible_peers_are_refused_by_name() {
    let cases = [
        (Hello { cluster: 0xbad, ..facts(2) }, "belongs to cluster"),
        (facts(3), "tried to connect to node 2 but reached node 3"),
        (Hello { protocol_min: 7, protocol_max: 8, ..facts(2) }, "supports protocol versions"),
        (Hello { feature_level: 3, ..facts(2) }, "upgrade every member to d-engine 0.3.6 first"),
        (Hello { incarnation: 5, ..facts(1) }, "two nodes claim the id 1"),
        (facts(1), "connected to itself"),
    ];
    for (remote, text) in cases {
        let why = refusal(remote).await;
        assert!(why.contains(text), "{why}");
    }
}

#[tokio::test]
async fn a_node_without_a_cluster_is_welcome_until_it_joins_another_one() {
    let unformed = Hello { cluster: 0, ..facts(2) };
    let (mut one, mut two) = (Node::start(facts(1)).await, Node::start(unformed.clone()).await);
    two.knows(1, &one);
    two.connected().await;
    two.hello.send_replace(Hello { cluster: facts(1).cluster, ..unformed.clone() });
    two.server.peers.send([(1, probe(1))]);
    assert_eq!(one.message().await.0, 2, "it joined this one");
    two.hello.send_replace(Hello { cluster: 0xbad, ..unformed });
    let why = two.unreachable().await;
    assert!(why.contains("belongs to cluster"), "{why}");
    one.server.stop().await;
    two.server.stop().await;
}

#[tokio::test]
async fn a_second_data_directory_with_the_same_id_is_refused_while_the_first_is_connected() {
    let one = Node::start(facts(1)).await;
    let (mut two, mut other) = (Node::start(facts(2)).await, Node::start(Hello { incarnation: 77, ..facts(2) }).await);
    two.knows(1, &one);
    two.connected().await;
    other.knows(1, &one);
    let why = other.unreachable().await;
    assert!(why.contains("two nodes claim the id 2"), "{why}");
    two.server.stop().await;
    other.connected().await;
    other.server.stop().await;
    one.server.stop().await;
}

#[tokio::test]
async fn a_founder_takes_its_id_from_the_member_of_another_cluster() {
    let (one, address) = (Node::start(Hello { cluster: 0, ..facts(1) }).await, dead_address());
    one.server.peers.set_addresses(vec![(2, address.clone())]);
    let mut stranger = Node::start(Hello { incarnation: 77, ..facts(2) }).await;
    stranger.knows(1, &one);
    stranger.connected().await;

    let mut founder = Node::start_at(&address, Hello { cluster: 0, address: address.clone(), ..facts(2) }).await;
    founder.knows(1, &one);
    founder.connected().await;
    while !stranger.unreachable().await.contains("two nodes claim the id 2") {}
    for node in [one, founder, stranger] {
        node.server.stop().await;
    }
}

#[tokio::test]
async fn the_cluster_that_a_node_is_joining_takes_its_ids_from_another_one() {
    let mut joiner = Node::start(Hello { cluster: 0, ..facts(1) }).await;
    let mut stranger = Node::start(Hello { cluster: 0xbad, incarnation: 77, ..facts(2) }).await;
    let mut leader = Node::start(facts(2)).await;
    for node in [&stranger, &leader] {
        node.hello.send_modify(|hello| hello.address.clone_from(&node.server.address));
    }
    stranger.knows(1, &joiner);
    joiner.connected().await;
    leader.knows(1, &joiner);
    assert!(leader.unreachable().await.contains("two nodes claim the id 2"));

    joiner.server.peers.note_leader(facts(2).cluster, 2, &leader.server.address);
    leader.connected().await;
    while !stranger.unreachable().await.contains("two nodes claim the id 2") {}
    while joiner.server.peers.reached_at(2).as_ref() != Some(&leader.server.address) {
        joiner.connected().await;
    }
    for node in [joiner, leader, stranger] {
        node.server.stop().await;
    }
}

#[tokio::test]
async fn the_data_directory_in_the_membership_takes_the_id_from_a_superseded_one() {
    let mut one = Node::start(facts(1)).await;
    let mut old = Node::start(Hello { incarnation: 77, ..facts(2) }).await;
    let mut address = PeerAddress { incarnation: facts(2).incarnation, ..PeerAddress::new(2, &old.server.address) };
    let members_address = dead_address();
    address.addresses.push(members_address.clone());
    one.server.peers.set_members(vec![address]);
    one.connected().await;
    old.knows(1, &one);
    old.connected().await;

    let mut member = Node::start_at(&members_address, facts(2)).await;
    member.knows(1, &one);
    member.connected().await;
    let why = old.unreachable().await;
    assert!(why.contains("which is superseded"), "{why}");
    one.connected().await;
    assert_eq!(one.server.peers.reached_at(2), Some(members_address));
    for node in [one, member, old] {
        node.server.stop().await;
    }
}

#[tokio::test]
async fn a_leader_refuses_a_superseded_directory_but_not_an_empty_one() {
    let one = Node::start(facts(1)).await;
    one.server.peers.set_leadership(|| true);
    one.server.peers.set_members(vec![PeerAddress { incarnation: 5, ..PeerAddress::new(2, dead_address()) }]);
    let (mut old, mut empty) = (Node::start(facts(2)).await, Node::start(Hello { cluster: 0, ..facts(2) }).await);
    old.knows(1, &one);
    let why = old.unreachable().await;
    assert!(why.contains("which is superseded"), "{why}");
    empty.knows(1, &one);
    empty.connected().await;
    for node in [one, old, empty] {
        node.server.stop().await;
    }
}

#[tokio::test]
async fn a_lagging_node_prefers_the_directory_of_a_newer_membership_whichever_connects_first() {
    for is_member_first in [true, false] {
        let (mut lagging, mut member) = (Node::start(facts(1)).await, Node::start(facts(2)).await);
        let mut old = Node::start(Hello { incarnation: 77, ..facts(2) }).await;
        for (node, index) in [(&lagging, 5), (&old, 5), (&member, 9)] {
            node.server.peers.set_membership_index(move || index);
        }
        let listed = PeerAddress { incarnation: 77, ..PeerAddress::new(2, &old.server.address) };
        lagging.server.peers.set_members(vec![listed]);
        lagging.connected().await;
        member.hello.send_modify(|hello| hello.address.clone_from(&member.server.address));
        let (first, second) = if is_member_first { (&mut member, &old) } else { (&mut old, &member) };
        first.knows(1, &lagging);
        first.connected().await;
        second.knows(1, &lagging);
        old.unreachable().await;
        if !is_member_first {
            member.connected().await;
        }
        old.server.peers.send([(1, probe(1))]);
        member.server.peers.send([(1, probe(2))]);
        assert_eq!(lagging.message().await.1.term, 2);
        while lagging.server.peers.reached_at(2).as_ref() != Some(&member.server.address) {
            lagging.connected().await;
        }
        for node in [lagging, member, old] {
            node.server.stop().await;
        }
    }
}

/// Moves the clock beyond the probation of a process.
async fn outlast_probation() {
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(11)).await;
    tokio::time::resume();
}

#[tokio::test]
async fn an_older_process_that_returns_after_its_copy_is_established_is_stopped_only_by_a_leader() {
    let (one, mut older) = (Node::start(facts(1)).await, Node::start(facts(2)).await);
    let leads = Arc::new(AtomicBool::new(false));
    let is_leader = Arc::clone(&leads);
    one.server.peers.set_leadership(move || is_leader.load(Ordering::SeqCst));
    outlast_probation().await;
    let mut copy = Node::start(facts(2)).await;
    copy.knows(1, &one);
    copy.connected().await;
    outlast_probation().await;
    older.knows(1, &one);
    let why = older.unreachable().await;
    assert!(why.contains("two processes run as node 2"), "{why}");
    assert_eq!(older.server.peers.refused_as_duplicate(), None);
    leads.store(true, Ordering::SeqCst);
    refused_as_duplicate(&older).await;
    assert_eq!(copy.server.peers.refused_as_duplicate(), None);
    for node in [one, older, copy] {
        node.server.stop().await;
    }
}

#[tokio::test]
async fn a_process_past_its_probation_is_not_stopped_because_a_rival_has_just_connected_first() {
    for is_older_first in [true, false] {
        let mut older = Node::start(facts(2)).await;
        outlast_probation().await;
        let mut younger = Node::start(facts(2)).await;
        outlast_probation().await;
        let restarted = Node::start(facts(1)).await;
        restarted.server.peers.set_leadership(|| true);
        let (first, second) = if is_older_first { (&mut older, &mut younger) } else { (&mut younger, &mut older) };
        first.knows(1, &restarted);
        first.connected().await;
        second.knows(1, &restarted);
        let why = second.unreachable().await;
        assert!(why.contains("two processes run as node 2"), "{why}");
        assert_eq!(second.server.peers.refused_as_duplicate(), None);
        for node in [restarted, older, younger] {
            node.server.stop().await;
        }
    }
}

/// Waits until `node` has been refused as a duplicate.
async fn refused_as_duplicate(node: &Node) {
    let refused = async {
        while node.server.peers.refused_as_duplicate().is_none() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(HANG_GUARD, refused).await.expect("the duplicate is refused in time");
}

#[tokio::test]
async fn the_older_of_two_processes_with_one_directory_keeps_the_id_whichever_connects_first() {
    for is_older_first in [true, false] {
        let (mut one, mut older) = (Node::start(facts(1)).await, Node::start(facts(2)).await);
        // Uptimes are compared with the error of a message's delay.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let mut younger = Node::start(facts(2)).await;
        let (first, second) = if is_older_first { (&mut older, &younger) } else { (&mut younger, &older) };
        first.knows(1, &one);
        first.connected().await;
        second.knows(1, &one);
        refused_as_duplicate(&younger).await;
        assert_eq!(one.server.peers.duplicates()[0].node, 2);
        if !is_older_first {
            older.connected().await;
        }
        younger.server.peers.send([(1, probe(1))]);
        older.server.peers.send([(1, probe(2))]);
        assert_eq!(one.message().await.1.term, 2);
        assert_eq!(older.server.peers.refused_as_duplicate(), None);
        for node in [one, older, younger] {
            node.server.stop().await;
        }
    }
}

#[tokio::test]
async fn a_restart_takes_over_a_half_open_connection_and_a_late_hello_of_the_dead_process_raises_no_alarm() {
    let (one, mut restarted) = (Node::start(facts(1)).await, Node::start(facts(2)).await);
    let dead = || vec![Frame::Hello(v1::Hello { process: 7, ..hello_to_wire(&facts(2), 1) })];
    let mut half_open = Raw::open(&one.server.address, dead()).await;
    half_open.greeted().await;
    restarted.knows(1, &one);
    assert_eq!(restarted.next().await, PeerEvent::Connected { to: 1 }, "the first attempt succeeds");

    let mut late = Raw::open(&one.server.address, dead()).await;
    assert!(matches!(read_greeting(&mut late.0).await.unwrap(), Some(Frame::Ping(_))));
    assert!(read_greeting(&mut late.0).await.unwrap_err().is_end());
    assert_eq!((one.server.peers.duplicates(), restarted.server.peers.refused_as_duplicate()), (vec![], None));
    one.server.stop().await;
    restarted.server.stop().await;
}

/// A connection that sends any bytes.
struct Raw(TcpStream);

impl Raw {
    async fn open(address: &str, frames: Vec<Frame>) -> Self {
        let mut bytes = PREAMBLE.to_vec();
        for frame in frames {
            put_frame(&mut bytes, frame);
        }
        let mut raw = Self::of(address, &bytes).await;
        read_preamble(&mut raw.0).await.unwrap();
        raw
    }

    async fn of(address: &str, bytes: &[u8]) -> Self {
        let mut socket = TcpStream::connect(address).await.unwrap();
        socket.write_all(bytes).await.unwrap();
        Self(socket)
    }

    async fn greeted(&mut self) {
        assert!(matches!(read_greeting(&mut self.0).await.unwrap(), Some(Frame::Hello(_))));
    }

    /// The cause of its refusal; no frame follows.
    async fn refusal(mut self) -> String {
        let Some(Frame::Refusal(v1::Refusal { why, .. })) = read_greeting(&mut self.0).await.unwrap() else {
            panic!("not refused");
        };
        assert!(read_greeting(&mut self.0).await.unwrap_err().is_end());
        why
    }
}

#[tokio::test]
async fn malformed_frames_end_their_connection_only() {
    let mut one = Node::start(facts(1)).await;
    let address = one.server.address.clone();
    let greeting = || Frame::Hello(hello_to_wire(&facts(2), 1));
    let early = Raw::open(&address, vec![Frame::Refusal(v1::Refusal::default())]).await.refusal().await;
    assert!(early.contains("not a Hello"), "{early}");

    let short = v1::Hello { cluster: Bytes::from_static(b"short"), ..hello_to_wire(&facts(2), 1) };
    let short = Raw::open(&address, vec![Frame::Hello(short)]).await.refusal().await;
    assert!(short.contains("5 bytes long, expected 16"), "{short}");

    let body = Some(v1::raft_message::Body::Formation(Bytes::from_static(b"no entry")));
    let bad = v1::RaftMessage { body, ..Default::default() };
    let batch = Frame::Messages(v1::MessageBatch { messages: vec![bad] });
    let mut raw = Raw::open(&address, vec![greeting(), batch]).await;
    raw.greeted().await;
    let bad = raw.refusal().await;
    assert!(bad.contains("malformed"), "{bad}");

    let mut raw = Raw::open(&address, vec![greeting(), Frame::Hello(hello_to_wire(&facts(3), 1))]).await;
    raw.greeted().await;
    let impostor = raw.refusal().await;
    assert!(impostor.contains("changed its identity"), "{impostor}");

    let good = v1::RaftMessage { body: Some(v1::raft_message::Body::FormationProbe(Empty {})), ..Default::default() };
    let good = Frame::Messages(v1::MessageBatch { messages: vec![v1::RaftMessage { term: 4, ..good }] });
    let mut bytes = Vec::new();
    put_frame(&mut bytes, good);
    bytes.extend_from_slice(&[0xff; 100]);
    let mut raw = Raw::open(&address, vec![greeting()]).await;
    raw.greeted().await;
    raw.0.write_all(&bytes).await.unwrap();
    assert_eq!(one.message().await.1.term, 4, "messages before a malformed one are valid");
    let long = raw.refusal().await;
    assert!(long.contains("4294967295 bytes"), "{long}");

    let mut other = PREAMBLE;
    other[7] = 9;
    let mut raw = Raw::of(&address, &other).await;
    read_preamble(&mut raw.0).await.unwrap();
    let newer = raw.refusal().await;
    assert!(newer.contains("version 9"), "{newer}");

    let mut two = Node::start(facts(2)).await;
    two.knows(1, &one);
    two.connected().await;
    two.server.peers.send([(1, probe(5))]);
    assert_eq!(one.message().await.1.term, 5);
    one.server.stop().await;
    two.server.stop().await;
}

#[tokio::test]
async fn a_peer_that_is_no_longer_a_member_gets_no_messages() {
    let (mut one, mut two) = (Node::start(facts(1)).await, Node::start(facts(2)).await);
    one.knows(2, &two);
    one.connected().await;
    one.server.peers.set_addresses(Vec::new());
    one.server.peers.send([(2, probe(1))]);
    one.knows(2, &two);
    one.connected().await;
    one.server.peers.send([(2, probe(2))]);
    assert_eq!(two.message().await.1.term, 2, "messages that were sent in between are dropped");
    one.server.stop().await;
    two.server.stop().await;
}

#[tokio::test]
async fn a_peer_is_connected_at_its_new_address() {
    let (mut one, two) = (Node::start(facts(1)).await, Node::start(facts(2)).await);
    one.knows(2, &two);
    one.connected().await;
    two.server.kill().await;
    let moved = Node::start(facts(2)).await;
    one.knows(2, &moved);
    one.connected().await;
    one.server.stop().await;
    moved.server.stop().await;
}

#[tokio::test]
async fn a_peer_is_found_at_whichever_address_it_answers() {
    let (mut one, two, three) = (Node::start(facts(1)).await, Node::start(facts(2)).await, Node::start(facts(3)).await);
    let mut second = PeerAddress::new(2, dead_address());
    // As after a restart of containers: its old address belongs to another node now.
    second.addresses.extend([three.server.address.clone(), two.server.address.clone()]);
    one.server.peers.set_members(vec![second]);
    one.connected().await;
    assert_eq!(one.server.peers.reached_at(2), Some(two.server.address.clone()));
    for node in [one, two, three] {
        node.server.stop().await;
    }
}

#[tokio::test]
async fn a_member_is_connected_at_the_address_in_its_hello() {
    let (mut one, mut two) = (Node::start(facts(1)).await, Node::start(facts(2)).await);
    let member = PeerAddress { incarnation: facts(2).incarnation, ..PeerAddress::new(2, dead_address()) };
    one.server.peers.set_members(vec![member.clone()]);
    one.unreachable().await;
    two.hello.send_replace(Hello { address: two.server.address.clone(), ..facts(2) });
    two.knows(1, &one);
    one.connected().await;
    assert_eq!(one.server.peers.reached_at(2), Some(two.server.address.clone()));
    // Its connection has ended, and its address is still used.
    two.server.peers.set_addresses(Vec::new());
    one.server.peers.send([(2, probe(1))]);
    assert_eq!(two.message().await, (1, probe(1)));

    // Another data directory is the member with this id now: the address in this one's Hello is not used.
    one.server.peers.set_members(vec![PeerAddress { incarnation: 7, ..member }]);
    let refused = async { while !one.unreachable().await.contains("refused") {} };
    timeout(HANG_GUARD, refused).await.expect("only the member's address is dialled");
    assert_eq!(one.server.peers.reached_at(2), None);

    // While it is connected it is answered, because it may be the member's successor.
    two.knows(1, &one);
    one.connected().await;
    one.server.peers.send([(2, probe(2))]);
    assert_eq!(two.message().await, (1, probe(2)));
    assert_eq!(one.server.peers.reached_at(2), None);
    one.server.stop().await;
    two.server.stop().await;
}

#[tokio::test]
async fn a_wrong_data_directory_is_connected_only_while_the_right_one_is_not_found() {
    let (mut one, wiped) = (Node::start(facts(1)).await, Node::start(Hello { incarnation: 77, ..facts(2) }).await);
    let right = Node::start(facts(2)).await;
    let mut member = PeerAddress { incarnation: facts(2).incarnation, ..PeerAddress::new(2, &wiped.server.address) };
    one.server.peers.set_members(vec![member.clone()]);
    one.connected().await;
    assert_eq!(one.server.peers.reached_at(2), None, "it is not the member");
    member.addresses.push(right.server.address.clone());
    one.server.peers.set_members(vec![member]);
    one.connected().await;
    assert_eq!(one.server.peers.reached_at(2), Some(right.server.address.clone()));
    for node in [one, wiped, right] {
        node.server.stop().await;
    }
}

#[tokio::test]
async fn nodes_connect_although_their_names_resolve_slowly() {
    let slow: &'static Names = Box::leak(Box::new(Names::new(|_| {
        std::thread::sleep(Duration::from_millis(2500));
        Ok(vec![[127, 0, 0, 1].into()])
    })));
    let two = Node::start(facts(2)).await;
    let (sink, mut events) = mpsc::unbounded_channel();
    let peers = Peers::start_with(hello(1), Arc::new(move |event| drop(sink.send(event))), slow, None);
    let port = two.server.address.rsplit_once(':').unwrap().1;
    peers.set_addresses(vec![(2, format!("node-2:{port}"))]);
    let connected = async { while !matches!(events.recv().await, Some(PeerEvent::Connected { .. })) {} };
    timeout(HANG_GUARD, connected).await.expect("they connect");
    peers.shutdown().await;
    two.server.stop().await;
}

#[tokio::test]
async fn shutdown_does_not_wait_for_peers_that_do_not_answer() {
    let two = Node::start(facts(2)).await;
    let peers = Peers::start(hello(1), Arc::new(|_| {}));
    let hole = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let swallowing = hole.local_addr().unwrap().to_string();
    peers.set_addresses(vec![(2, two.server.address.clone()), (3, "127.0.0.1:1".to_owned()), (4, swallowing)]);
    within(Duration::from_secs(1), async {
        peers.shutdown().await;
        two.server.stop().await;
    })
    .await;
}
