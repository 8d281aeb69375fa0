//! A proxy that counts and delays HTTP requests.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::io::{self, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

const DELAY: Duration = Duration::from_millis(30);
const BUFFER_BYTES: usize = 256 << 10;

static REQUESTS: AtomicU64 = AtomicU64::new(0);

/// Returns the number of requests since the last call.
pub(crate) fn take_count() -> f64 {
    REQUESTS.swap(0, Relaxed) as f64
}

pub(crate) async fn start(server: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            tokio::spawn(forward(listener.accept().await.unwrap().0, server));
        }
    });
    address
}

async fn forward(mut client: TcpStream, server: SocketAddr) -> io::Result<u64> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (requests, mut to_client) = client.split();
    let (responses, mut to_server) = server.split();
    let mut requests = BufReader::with_capacity(BUFFER_BYTES, requests);
    let mut responses = BufReader::with_capacity(BUFFER_BYTES, responses);
    let send = async {
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                if requests.read_line(&mut head).await? == 0 {
                    return Ok(0);
                }
            }
            REQUESTS.fetch_add(1, Relaxed);
            tokio::time::sleep(DELAY).await;
            to_server.write_all(head.as_bytes()).await?;
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            io::copy_buf(&mut (&mut requests).take(length.unwrap_or(0)), &mut to_server).await?;
        }
    };
    tokio::select! {
        result = send => result,
        result = io::copy_buf(&mut responses, &mut to_client) => result,
    }
}
