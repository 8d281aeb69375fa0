//! Idle connections while 100 callers write: the leader's memory for each connection, and the effect on the callers.

use std::io;
use std::path::Path;
use std::time::Duration;

use three_nodes::Result;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::Scale;
use crate::processes::Processes;
use crate::report::{Row, at_least, at_most};
use crate::writes::Rates;

/// The first bytes of an HTTP/2 client: the preface and an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const KIB: f64 = 1024.0;
const PING: u8 = 6;
const ACK: u8 = 1;
/// The server pings each connection at this interval.
const PING_INTERVAL: Duration = Duration::from_secs(5);
const PAIRS: usize = 3;

pub(super) async fn measure(scale: &Scale, program: &Path, dir: &Path) -> Result<Vec<Row>> {
    let mut processes = Processes::start(program, dir, 3, &[]).await?;
    let leader = processes.leader().await?;
    let client = processes.client_of(leader)?;
    let (mut alone, mut with_idle, mut added_bytes) = (Rates::default(), Rates::default(), None);
    for _ in 0..PAIRS {
        alone.add_round(&client, PING_INTERVAL).await?;
        let (before, mut idle) = (processes.usage(leader)?.resident_bytes, JoinSet::new());
        for number in 1..=scale.connections {
            let connected = connect(processes.nodes.address(leader)).await;
            let failed = |error| format!("idle connection {number} of {}: {error}", scale.connections);
            idle.spawn(answer_pings(connected.map_err(failed)?));
        }
        // Later connections reuse the memory of the first ones.
        added_bytes.get_or_insert(processes.usage(leader)?.resident_bytes.saturating_sub(before));
        // The pings come in bursts, so a round must cover a whole interval.
        with_idle.add_round(&client, PING_INTERVAL).await?;
        if idle.try_join_next().is_some() {
            return Err("the server closed an idle connection".into());
        }
        idle.shutdown().await;
        // Gives the server time to close its side.
        sleep(Duration::from_secs(1)).await;
    }
    #[allow(clippy::cast_precision_loss, reason = "bytes of one connection")]
    let each = added_bytes.unwrap_or(0) as f64 / scale.connections.max(1) as f64;
    Ok(vec![
        at_most("idle connection: KiB of the leader's memory", each / KIB, 64.0),
        at_least("puts/s of 100 clients with idle connections ÷ without", with_idle.median() / alone.median(), 0.85),
    ])
}

/// Opens a connection and waits for the server's SETTINGS frame.
async fn connect(address: &str) -> Result<TcpStream> {
    let connected = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(PREFACE).await?;
        read_frame(&mut stream).await?;
        Ok::<_, io::Error>(stream)
    };
    Ok(timeout(Duration::from_secs(10), connected).await??)
}

/// Acknowledges pings, as a real client does. Otherwise, the server would close the connection during the measurement.
async fn answer_pings(mut stream: TcpStream) -> io::Result<()> {
    loop {
        let mut frame = read_frame(&mut stream).await?;
        if frame[3] == PING {
            frame[4] = ACK;
            stream.write_all(&frame).await?;
        }
    }
}

/// Reads an HTTP/2 frame, whose header has three bytes of length, the type, the flags and four bytes of stream id.
async fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; 9];
    stream.read_exact(&mut frame).await?;
    frame.resize(9 + u32::from_be_bytes([0, frame[0], frame[1], frame[2]]) as usize, 0);
    stream.read_exact(&mut frame[9..]).await?;
    Ok(frame)
}
