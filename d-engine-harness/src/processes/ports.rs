//! Allocates free TCP ports that no other thread or process gets at the same time.
//!
//! A process reserves a block of ports by binding the block's first port for UDP. That leaves the TCP ports free, works across
//! users, and ends with the process.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};
use std::ops::Range;
use std::sync::{LazyLock, Mutex, PoisonError};

use tokio::net::TcpSocket;

const FIRST: u16 = 10_000;
const LAST: u16 = 32_000;
const BLOCK_LEN: u16 = 100;
const BLOCKS: u16 = (LAST - FIRST) / BLOCK_LEN;
/// A process keeps only its most recent blocks, so that a long run does not exhaust the range.
const RESERVED_MAX: usize = 16;

/// Returns free TCP ports on loopback. They are below the range of ephemeral ports, so an outgoing connection cannot occupy the
/// port of a node that is down.
///
/// The ports that a process was given most recently (at least the last 1,500 that it tried) are given to no other caller, in
/// this process or in another one. A program that does not use this function can still take them.
///
/// # Errors
/// There are not enough free ports.
pub fn free_ports(count: usize) -> Result<Vec<u16>, String> {
    static PORTS: LazyLock<Mutex<Ports>> = LazyLock::new(|| {
        let block = std::process::id() % u32::from(BLOCKS);
        Mutex::new(Ports::starting_at(u16::try_from(block).unwrap_or(0)))
    });
    PORTS.lock().unwrap_or_else(PoisonError::into_inner).take(count)
}

struct Ports {
    next_block: u16,
    /// The ports of the current block that have not been tried.
    untried: Range<u16>,
    reserved: VecDeque<UdpSocket>,
}

impl Ports {
    fn starting_at(block: u16) -> Self {
        Self { next_block: block, untried: 0..0, reserved: VecDeque::new() }
    }

    fn take(&mut self, count: usize) -> Result<Vec<u16>, String> {
        let (mut ports, mut blocks_tried) = (Vec::new(), 0);
        while ports.len() < count {
            if let Some(port) = self.untried.next() {
                if is_free(port) {
                    ports.push(port);
                }
            } else if blocks_tried < BLOCKS {
                blocks_tried += 1;
                self.try_next_block();
            } else {
                return Err(format!(
                    "not enough free ports on 127.0.0.1 between {FIRST} and {LAST} ({count} required)"
                ));
            }
        }
        Ok(ports)
    }

    fn try_next_block(&mut self) {
        let first = FIRST + self.next_block * BLOCK_LEN;
        self.next_block = (self.next_block + 1) % BLOCKS;
        match UdpSocket::bind((Ipv4Addr::LOCALHOST, first)) {
            Ok(reservation) => self.reserved.push_back(reservation),
            Err(error) if error.kind() == ErrorKind::AddrInUse => return,
            // Where UDP is not permitted, the block is used without a reservation.
            Err(_) => {}
        }
        if self.reserved.len() > RESERVED_MAX {
            self.reserved.pop_front();
        }
        self.untried = first..first + BLOCK_LEN;
    }
}

/// Binds without listening. A child process that another thread is starting briefly inherits the socket, and an inherited
/// listener would keep the caller from binding the port.
fn is_free(port: u16) -> bool {
    TcpSocket::new_v4().is_ok_and(|socket| {
        // On Windows, the option would allow binding a port that is in use.
        socket.set_reuseaddr(cfg!(unix)).is_ok() && socket.bind((Ipv4Addr::LOCALHOST, port).into()).is_ok()
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn free_ports_are_different_and_free() {
        let threads: Vec<_> = (0..4).map(|_| std::thread::spawn(|| free_ports(30).unwrap())).collect();
        let ports: BTreeSet<u16> = threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect();
        assert_eq!(ports.len(), 120, "a port was returned twice");
        for port in ports {
            let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
            assert!(!is_free(port));
        }
    }

    #[test]
    fn processes_that_start_at_the_same_block_get_different_ports() {
        let (mut one, mut other) = (Ports::starting_at(0), Ports::starting_at(0));
        let (ours, theirs) = (one.take(3).unwrap(), other.take(3).unwrap());
        assert!(ours.iter().all(|port| !theirs.contains(port)), "{ours:?}, {theirs:?}");
    }
}
