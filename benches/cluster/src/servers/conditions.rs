//! Emulates a slow network and slow disks, without privileges and in the same way for any server.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{Duration, Instant};

/// How many reads from a socket may be delayed at once.
const MAX_DELAYED: usize = 4096;

/// What is added to this machine's own latencies.
#[derive(Debug, Clone, Copy, Default)]
pub struct Conditions {
    /// Added to every round trip between two nodes. Clients are not delayed.
    pub round_trip: Duration,
    /// Added to every fsync.
    pub fsync: Duration,
}

impl Conditions {
    /// Runs `start`, and delays the fsyncs of the server that it starts.
    pub(super) fn with_slow_disk<T: Send>(&self, start: impl FnOnce() -> T + Send) -> io::Result<T> {
        if self.fsync.is_zero() {
            return Ok(start());
        }
        #[cfg(target_os = "linux")]
        return super::slow_fsyncs::delayed(self.fsync, start);
        #[cfg(not(target_os = "linux"))]
        Err(io::Error::other("this requires Linux"))
    }
}

/// A TCP proxy that delays each direction by half a round trip. It uses threads, because tokio rounds its timers to milliseconds.
pub(super) struct SlowLink {
    /// Where the proxy listens.
    pub address: SocketAddr,
    is_closed: Arc<AtomicBool>,
}

impl SlowLink {
    /// Starts a proxy for `server` on a free loopback port.
    pub(super) fn to(server: String, round_trip: Duration) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let link = Self { address: listener.local_addr()?, is_closed: Arc::default() };
        let is_closed = Arc::clone(&link.is_closed);
        thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !is_closed.load(Ordering::Relaxed)) {
                // If the server does not listen yet, its peer connects again.
                let _ = TcpStream::connect(&server).and_then(|server| {
                    forward(client.try_clone()?, server.try_clone()?, round_trip / 2)?;
                    forward(server, client, round_trip / 2)
                });
            }
        });
        Ok(link)
    }
}

impl Drop for SlowLink {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::Relaxed);
        // Wakes the thread that accepts connections.
        let _ = TcpStream::connect(self.address);
    }
}

/// Copies bytes after `delay`, until either side closes its connection.
fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, delayed) = sync_channel::<(Instant, Vec<u8>)>(MAX_DELAYED);
    thread::spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(len @ 1..) = from.read(&mut buffer)
            && sender.send((Instant::now() + delay, buffer[..len].to_vec())).is_ok()
        {}
    });
    thread::spawn(move || {
        for (due, bytes) in delayed {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&bytes).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_link_delays_both_directions_and_passes_on_the_end_of_a_connection() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let round_trip = Duration::from_millis(40);
        let link = SlowLink::to(server.local_addr().unwrap().to_string(), round_trip).unwrap();
        let (mut client, sent) = (TcpStream::connect(link.address).unwrap(), Instant::now());
        client.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        client.write_all(b"ping").unwrap();
        let (mut served, mut request) = (server.accept().unwrap().0, [0; 4]);
        served.read_exact(&mut request).unwrap();
        served.write_all(&request).unwrap();
        drop(served);
        assert_eq!(io::read_to_string(client).unwrap(), "ping");
        assert!(sent.elapsed() >= round_trip);
    }
}
