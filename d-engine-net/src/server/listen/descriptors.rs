//! Reserves file descriptors for storage and for other nodes while clients hold many connections.
//!
//! The system gives a new socket the lowest free number. So the number itself shows how many descriptors the process
//! uses, and nothing has to be counted.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::sync::lock;

/// Descriptors that clients cannot take: a quarter of the limit, and at least this number.
const RESERVED_MIN: u64 = 32;
/// Of these, one in eight is for connections that are not known to be a peer's or a client's yet, and for refused ones.
const UNDECIDED_SHARE: u64 = 8;
/// No more of them, however many descriptors there are: each takes memory as well.
const UNDECIDED_MAX: u64 = 1024;

/// Who may still have a descriptor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Room {
    /// Peers, storage and clients.
    Ample,
    /// Storage and other nodes.
    Reserved,
    /// Storage and the messages of other nodes.
    Scarce,
}

/// The process's limit of descriptors; `None`: unlimited.
fn limit() -> Option<u64> {
    #[cfg(unix)]
    return rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    #[cfg(not(unix))]
    None
}

fn reserved(limit: u64) -> u64 {
    (limit / 4).max(RESERVED_MIN).min(limit / 2)
}

pub(super) fn room_for(socket: &TcpStream) -> Room {
    #[cfg(unix)]
    let number = u64::try_from(std::os::fd::AsRawFd::as_raw_fd(socket)).unwrap_or(0);
    #[cfg(not(unix))]
    let number = (socket, 0).1;
    limit().map_or(Room::Ample, |limit| room(number, limit))
}

fn room(number: u64, limit: u64) -> Room {
    let reserved = reserved(limit);
    match limit.saturating_sub(number) {
        left if left > reserved => Room::Ample,
        left if left > reserved / 2 => Room::Reserved,
        _ => Room::Scarce,
    }
}

/// Connections within the reserve that are not known to be a peer's or a client's yet. Few are allowed at a time: the
/// next one displaces the oldest.
pub(super) struct Undecided {
    places: Arc<Semaphore>,
    taken: VecDeque<oneshot::Sender<()>>,
}

/// One of these places, held until the connection is closed or known to be a peer's.
pub(super) struct UndecidedPlace {
    /// Completes when another connection needs the place.
    displaced: oneshot::Receiver<()>,
    _place: OwnedSemaphorePermit,
}

impl Undecided {
    pub(super) fn new() -> Self {
        let places = limit().map_or(UNDECIDED_MAX, |limit| reserved(limit) / UNDECIDED_SHARE);
        Self::with(places.clamp(1, UNDECIDED_MAX) as usize)
    }

    fn with(places: usize) -> Self {
        Self { places: Arc::new(Semaphore::new(places)), taken: VecDeque::new() }
    }

    /// Takes a place, and waits for the oldest connection to close if none is free: a burst of connections must not
    /// take the whole reserve.
    pub(super) async fn admit(&mut self) -> UndecidedPlace {
        let (displace, displaced) = oneshot::channel();
        self.taken.retain(|other| !other.is_closed());
        while self.places.available_permits() == 0
            && let Some(oldest) = self.taken.pop_front()
        {
            // An error: its place has just been freed.
            if oldest.send(()).is_ok() {
                break;
            }
        }
        self.taken.push_back(displace);
        let place = Arc::clone(&self.places).acquire_owned().await.expect("the semaphore is never closed");
        UndecidedPlace { displaced, _place: place }
    }
}

impl UndecidedPlace {
    /// Completes when another connection needs the place; never, if this one holds none.
    pub(super) async fn is_needed(place: &mut Option<Self>) {
        if let Some(place) = place
            && !place.displaced.is_terminated()
            && (&mut place.displaced).await.is_ok()
        {
            return;
        }
        // No place is held, or the server stops, which the caller notices by itself.
        std::future::pending().await
    }
}

/// The IP addresses of connected nodes. These nodes also open connections that look like clients': for snapshots, and
/// to forward requests.
#[derive(Default)]
pub(super) struct NodeAddresses(Mutex<BTreeMap<IpAddr, usize>>);

/// Held while a node at that address is connected.
pub(super) struct Connected<'a> {
    addresses: &'a NodeAddresses,
    address: IpAddr,
}

impl NodeAddresses {
    pub(super) fn enter(&self, address: IpAddr) -> Connected<'_> {
        *lock(&self.0).entry(address).or_default() += 1;
        Connected { addresses: self, address }
    }

    pub(super) fn contains(&self, address: IpAddr) -> bool {
        lock(&self.0).contains_key(&address)
    }
}

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        let mut addresses = lock(&self.addresses.0);
        if let Some(nodes) = addresses.get_mut(&self.address) {
            *nodes -= 1;
            if *nodes == 0 {
                addresses.remove(&self.address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_a_quarter_of_the_descriptors_and_at_least_32() {
        assert_eq!([room(767, 1024), room(768, 1024), room(896, 1024)], [Room::Ample, Room::Reserved, Room::Scarce]);
        assert_eq!([room(31, 64), room(32, 64), room(48, 64)], [Room::Ample, Room::Reserved, Room::Scarce]);
        assert_eq!(room(5000, 1024), Room::Scarce, "the limit was lowered meanwhile");
    }

    #[tokio::test]
    async fn the_oldest_undecided_connection_goes_before_the_next_one_is_taken() {
        let mut undecided = Undecided::with(2);
        let (mut first, second) = (Some(undecided.admit().await), undecided.admit().await);
        let gone = async {
            UndecidedPlace::is_needed(&mut first).await;
            first = None;
        };
        let (third, ()) = tokio::join!(undecided.admit(), gone);
        drop(second);
        undecided.admit().await;
        drop(third);
    }

    #[test]
    fn an_address_is_known_while_a_node_there_is_connected() {
        let (addresses, address) = (NodeAddresses::default(), IpAddr::from([10, 0, 0, 1]));
        let (one, two) = (addresses.enter(address), addresses.enter(address));
        drop(one);
        assert!(addresses.contains(address));
        drop(two);
        assert!(!addresses.contains(address));
    }
}
