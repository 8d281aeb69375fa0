//! Idle connections while 100 callers write: the leader's memory for each connection, and the effect on the callers.

use std::path::Path;
use std::time::Duration;

use three_nodes::Result;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{CLIENTS, Scale};
use crate::processes::Processes;
use crate::report::{Row, at_least, at_most};
use crate::writes;

/// The first bytes of an HTTP/2 client: the preface and an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const KIB: f64 = 1024.0;

pub(super) async fn measure(scale: &Scale, program: &Path, dir: &Path) -> Result<Vec<Row>> {
    let mut processes = Processes::start(program, dir, 3, &[]).await?;
    let leader = processes.leader().await?;
    let (load, put) = (scale.load(CLIENTS), writes::put(&processes.client_of(leader)?));
    let alone = load.run(put.clone()).await?;
    let before = processes.usage(leader)?.resident_bytes;
    let mut idle = Vec::new();
    for number in 1..=scale.connections {
        let connected = connect(processes.nodes.address(leader)).await;
        idle.push(connected.map_err(|error| format!("idle connection {number} of {}: {error}", scale.connections))?);
    }
    let after = processes.usage(leader)?.resident_bytes;
    let with_idle = load.run(put).await?;
    drop(idle);
    #[allow(clippy::cast_precision_loss, reason = "bytes of one connection")]
    let each = after.saturating_sub(before) as f64 / scale.connections.max(1) as f64;
    Ok(vec![
        at_most("idle connection: KiB of the leader's memory", each / KIB, 64.0),
        at_least(
            "calls per second of 100 callers with idle connections ÷ without",
            with_idle.median() / alone.median(),
            0.85,
        ),
    ])
}

/// Opens a connection and waits for the server's SETTINGS frame.
async fn connect(address: &str) -> Result<TcpStream> {
    let connected = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(PREFACE).await?;
        stream.read_exact(&mut [0; 9]).await?;
        Ok::<_, std::io::Error>(stream)
    };
    Ok(tokio::time::timeout(Duration::from_secs(10), connected).await??)
}
