//! Tells a restarted member from a copy that runs next to it.
//!
//! Both arrive as a new process with the data directory of an open connection, which a power cut leaves half open. A process is
//! therefore refused only after both have responded to a ping.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::time::{Instant, timeout};

use super::Refused;
use super::claims::Holder;
use crate::api::DuplicateReport;
use crate::peers::PeersInner;
use crate::sync::lock;
use crate::wire::frame::{put_frame, read_greeting};
use crate::wire::v1::peer_frame::Frame;
use crate::wire::{Hello, filled, v1};

/// How long a process has to respond. A restart waits this long only if the old host neither responds nor resets the connection.
const PONG_TIMEOUT: Duration = Duration::from_millis(500);
/// For this long after its start, a process yields to an older one that was slow to connect or to respond. Later, the older one has
/// missed too much: it may lack entries that the younger one has acknowledged. A process that has held an id for this long is established.
const PROBATION: Duration = Duration::from_secs(10);
/// How long an alarm outlasts its cause. Longer than the pause between two attempts of a peer to connect.
pub(super) const ALARM_LINGER: Duration = Duration::from_secs(3);
/// The maximum number of node ids with an alarm.
const ALARMS_MAX: usize = 16;

/// The response to a ping.
#[derive(Debug, Clone, Copy)]
pub(super) enum Pong {
    Alive {
        number: u64,
        uptime: Duration,
        at: Instant,
    },
    /// The connection has ended.
    Closed,
}

impl Pong {
    pub(super) fn received(wire: v1::Pong) -> Self {
        Self::Alive { number: wire.number, uptime: Duration::from_millis(wire.uptime_ms), at: Instant::now() }
    }

    /// How long the process has been running by now.
    fn age(self) -> Option<Duration> {
        match self {
            Self::Alive { uptime, at, .. } => Some(uptime.saturating_add(at.elapsed())),
            Self::Closed => None,
        }
    }
}

/// The outcome of a contest.
pub(super) enum Winner {
    /// The newcomer takes the id over. The holder gets this refusal, if it is still running.
    Newcomer(Option<Refused>),
    /// The holder keeps the id. The newcomer gets this refusal, if it is still running.
    Holder(Option<Refused>),
}

/// Decides between `holder` and a newcomer with the Hello `hello`, whose connection is `reader` and `writer`.
pub(super) async fn contest(
    peers: &PeersInner,
    holder: &Holder,
    hello: &Hello,
    reader: &mut (impl AsyncRead + Unpin),
    writer: &mut (impl AsyncWrite + Unpin),
) -> Winner {
    let Some(held) = ping_holder(holder).await else { return Winner::Newcomer(None) };
    // The Hello may have waited in this node's backlog since before its process died.
    let new = ping_newcomer(reader, writer).await;
    let (Some(held_age), Some(new_age)) = (held.age(), new.and_then(Pong::age)) else { return Winner::Holder(None) };
    let refusal = |address: &str, refused: &str, must_stop| {
        let (address, refused_address) = (address.to_owned(), refused.to_owned());
        let duplicate = filled!(DuplicateReport { node: hello.node, address, refused_address });
        Some(Refused { why: duplicate.to_string(), duplicate: Some(duplicate), must_stop })
    };
    let is_younger = new_age <= held_age;
    if !is_younger && held_age < PROBATION {
        return Winner::Newcomer(refusal(&hello.address, &holder.address, true));
    }
    // Being first to connect, for example after this node's restart, is no evidence against a process that may have acknowledged
    // entries. Only the leader knows that an older process has missed them; it must stop, or it would take the id at the next restart.
    let must_stop = match holder.since.elapsed() >= PROBATION {
        true => is_younger || peers.leads(),
        false => is_younger && new_age < PROBATION,
    };
    Winner::Holder(refusal(&holder.address, &hello.address, must_stop))
}

async fn ping_holder(holder: &Holder) -> Option<Pong> {
    let (mut pongs, mut asked) = (holder.pong.subscribe(), 0);
    holder.ping.send_modify(|number| {
        *number += 1;
        asked = *number;
    });
    let is_response = |pong: &Option<Pong>| match pong {
        Some(Pong::Alive { number, .. }) => *number >= asked,
        Some(Pong::Closed) => true,
        None => false,
    };
    let pong = *timeout(PONG_TIMEOUT, pongs.wait_for(is_response)).await.ok()?.ok()?;
    pong.filter(|pong| matches!(pong, Pong::Alive { .. }))
}

async fn ping_newcomer(reader: &mut (impl AsyncRead + Unpin), writer: &mut (impl AsyncWrite + Unpin)) -> Option<Pong> {
    let exchange = async {
        send_ping(writer, 1).await.ok()?;
        match read_greeting(reader).await {
            Ok(Some(Frame::Pong(pong))) => Some(Pong::received(pong)),
            _ => None,
        }
    };
    timeout(PONG_TIMEOUT, exchange).await.ok()?
}

/// Sends the pings that rivals request on the holder's connection. Completes when the connection fails.
pub(super) async fn send_pings(holder: &Holder, writer: &mut (impl AsyncWrite + Unpin)) {
    let (mut pings, mut sent) = (holder.ping.subscribe(), 0);
    while let Ok(number) = pings.wait_for(|number| *number > sent).await.map(|number| *number) {
        sent = number;
        if send_ping(writer, number).await.is_err() {
            return;
        }
    }
}

async fn send_ping(writer: &mut (impl AsyncWrite + Unpin), number: u64) -> std::io::Result<()> {
    let mut bytes = Vec::new();
    put_frame(&mut bytes, Frame::Ping(v1::Ping { number }));
    writer.write_all(&bytes).await?;
    writer.flush().await
}

/// The duplicates that this node has refused, with the time at which each was last seen.
#[derive(Default)]
pub(crate) struct Alarms(Mutex<BTreeMap<u64, (DuplicateReport, Instant)>>);

impl Alarms {
    /// Raises or renews an alarm.
    pub(super) fn raise(&self, duplicate: &DuplicateReport) {
        let mut alarms = lock(&self.0);
        alarms.retain(|_, (_, seen)| seen.elapsed() < ALARM_LINGER);
        if (alarms.len() < ALARMS_MAX || alarms.contains_key(&duplicate.node))
            && alarms.insert(duplicate.node, (duplicate.clone(), Instant::now())).is_none()
        {
            tracing::error!("{duplicate}");
        }
    }

    pub(crate) fn current(&self) -> Vec<DuplicateReport> {
        let alarms = lock(&self.0);
        alarms.values().filter(|(_, seen)| seen.elapsed() < ALARM_LINGER).map(|(found, _)| found.clone()).collect()
    }
}
