//! Resolves host names on threads that nothing waits for, and remembers the results.
//!
//! The system's resolver may take seconds and cannot be interrupted. On a separate thread it delays neither a
//! caller's deadline nor the end of a runtime, and the next connection attempt finds its result.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::{LazyLock, Mutex};

use tokio::sync::watch;

use crate::sync::lock;

/// Names that are remembered, at most.
const KNOWN_MAX: usize = 1024;

/// The result of a lookup.
pub(crate) type Found = Result<Vec<IpAddr>, String>;

/// The remembered host names.
pub(crate) struct Names {
    look_up: fn(&str) -> io::Result<Vec<IpAddr>>,
    known: Mutex<HashMap<String, Known>>,
}

#[derive(Default)]
struct Known {
    /// From the last lookup that found any.
    addresses: Vec<IpAddr>,
    /// The address that last served a request. Accepting a connection proves nothing, because a frozen process does so too.
    good: Option<IpAddr>,
    /// The lookup in progress.
    lookup: Option<watch::Receiver<Option<Found>>>,
}

/// The addresses of a name: the remembered ones, and those that a lookup finds.
pub(crate) struct Lookup {
    /// From earlier lookups; may be empty.
    pub(crate) before: Vec<IpAddr>,
    found: watch::Receiver<Option<Found>>,
}

impl Lookup {
    /// Waits for the lookup.
    pub(crate) async fn found(&mut self) -> Found {
        match self.found.wait_for(Option::is_some).await {
            Ok(found) => found.clone().unwrap_or_else(|| Err("the DNS lookup returned no result".to_owned())),
            Err(_) => Err("the DNS lookup was aborted".to_owned()),
        }
    }
}

impl Names {
    pub(crate) fn new(look_up: fn(&str) -> io::Result<Vec<IpAddr>>) -> Self {
        Self { look_up, known: Mutex::default() }
    }

    /// The names that the system resolves, shared by the whole process.
    pub(crate) fn of_system() -> &'static Self {
        static NAMES: LazyLock<Names> = LazyLock::new(|| {
            Names::new(|host| (host, 0).to_socket_addrs().map(|found| found.map(|address| address.ip()).collect()))
        });
        &NAMES
    }

    /// Looks a name up, or joins the lookup in progress.
    pub(crate) fn look_up(&'static self, host: &str) -> Lookup {
        let mut known = lock(&self.known);
        if known.len() >= KNOWN_MAX && !known.contains_key(host) {
            known.retain(|_, name| name.lookup.is_some());
        }
        let name = known.entry(host.to_owned()).or_default();
        let before = name.in_order(name.addresses.clone());
        // A lookup whose thread has panicked has no sender.
        if let Some(found) = name.lookup.clone().filter(|found| found.has_changed().is_ok()) {
            return Lookup { before, found };
        }
        let (finish, found) = watch::channel(None);
        name.lookup = Some(found.clone());
        let looked_up = host.to_owned();
        let thread = std::thread::Builder::new().name("d-engine-names".to_owned());
        let started = thread.spawn(move || {
            let answer = (self.look_up)(&looked_up).map_err(|error| error.to_string());
            finish.send_replace(Some(self.remember(&looked_up, answer)));
        });
        if let Err(error) = started {
            // The sender was dropped with the closure: waiting calls get an error.
            tracing::warn!(host, %error, "cannot start a thread for the DNS lookup");
            name.lookup = None;
        }
        Lookup { before, found }
    }

    /// Makes `address`, which has served a request for `given` (`host:port`), the first to be tried next time.
    pub(crate) fn served(&self, given: &str, address: SocketAddr) {
        if let Some(name) = lock(&self.known).get_mut(host_of(given)) {
            name.good = Some(address.ip());
        }
    }

    /// Whether the last lookup for `given` (`host:port`) found more than one address.
    pub(crate) fn has_several(&self, given: &str) -> bool {
        lock(&self.known).get(host_of(given)).is_some_and(|name| name.addresses.len() > 1)
    }

    fn remember(&self, host: &str, answer: Found) -> Found {
        let mut known = lock(&self.known);
        let name = known.entry(host.to_owned()).or_default();
        name.lookup = None;
        let addresses = answer?;
        if addresses.is_empty() {
            return Err("the host name did not resolve to any address".to_owned());
        }
        name.addresses.clone_from(&addresses);
        Ok(name.in_order(addresses))
    }
}

fn host_of(given: &str) -> &str {
    given.rsplit_once(':').map_or(given, |(host, _)| host)
}

impl Known {
    /// The last good address first; then IPv4 and IPv6 in turns, so that one without a route does not delay the other
    /// (RFC 8305).
    fn in_order(&self, mut addresses: Vec<IpAddr>) -> Vec<IpAddr> {
        let first = addresses.first().is_some_and(IpAddr::is_ipv6);
        let mut turns = [0, 0];
        let mut ordered: Vec<_> = addresses
            .drain(..)
            .map(|address| {
                let turn = &mut turns[usize::from(address.is_ipv6() != first)];
                *turn += 1;
                ((self.good != Some(address), *turn, address.is_ipv6() != first), address)
            })
            .collect();
        ordered.sort_by_key(|(order, _)| *order);
        ordered.into_iter().map(|(_, address)| address).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(look_up: fn(&str) -> io::Result<Vec<IpAddr>>) -> &'static Names {
        Box::leak(Box::new(Names::new(look_up)))
    }

    fn ips(list: &[&str]) -> Vec<IpAddr> {
        list.iter().map(|address| address.parse().unwrap()).collect()
    }

    #[tokio::test]
    async fn families_take_turns_and_the_last_good_address_is_the_first() {
        let names = names(|_| Ok(ips(&["::1", "::2", "10.0.0.1", "10.0.0.2"])));
        assert_eq!(names.look_up("n").found().await.unwrap(), ips(&["::1", "10.0.0.1", "::2", "10.0.0.2"]));
        names.served("n:1", "10.0.0.2:1".parse().unwrap());
        let mut again = names.look_up("n");
        assert_eq!(again.before, ips(&["10.0.0.2", "::1", "10.0.0.1", "::2"]), "known before the lookup ends");
        assert_eq!(again.found().await.unwrap(), again.before);
    }

    #[tokio::test]
    async fn what_was_found_is_kept_when_the_resolver_fails_later() {
        static FAILS: std::sync::atomic::AtomicBool = std::sync::atomic::AtomicBool::new(false);
        let names = names(|_| match FAILS.load(std::sync::atomic::Ordering::Relaxed) {
            false => Ok(ips(&["10.0.0.1"])),
            true => Err(io::Error::other("no name server answers")),
        });
        names.look_up("n").found().await.unwrap();
        FAILS.store(true, std::sync::atomic::Ordering::Relaxed);
        let mut again = names.look_up("n");
        assert_eq!(again.found().await, Err("no name server answers".to_owned()));
        assert_eq!(again.before, ips(&["10.0.0.1"]));
    }
}
