//! Connects to the first of several addresses that accepts (RFC 8305, "happy eyeballs").
//!
//! Each attempt has a short head start over the next one. So an address that drops packets, such as an IPv6 address
//! without a route or one that the node has left, delays the connection by that head start and not by the whole
//! timeout.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout};

use crate::wire::names::Names;
use crate::wire::route::{Route, Start};

/// Time for one address to accept.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Time to wait for a lookup. It continues afterwards, and the next attempt uses its result.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The head start of an attempt over the next one.
const HEAD_START: Duration = Duration::from_millis(250);

/// The attempts to reach one node.
pub(crate) struct Dialling {
    names: &'static Names,
    start: Start,
    /// Addresses that have not been tried.
    untried: VecDeque<Target>,
    steps: FuturesUnordered<Pin<Box<dyn Future<Output = Step> + Send>>>,
    /// The number of `steps` that connect.
    connecting: usize,
    next_start: Instant,
    tried: Vec<SocketAddr>,
    /// Each given address, and why it failed.
    failures: Vec<(String, String)>,
}

/// An address to connect to, and the given `host:port` that led to it.
#[derive(Clone)]
struct Target {
    given: String,
    address: SocketAddr,
}

enum Step {
    /// Addresses of a name, remembered or looked up.
    Resolved {
        given: String,
        port: u16,
        found: Result<Vec<IpAddr>, String>,
    },
    Connected {
        target: Target,
        socket: Result<TcpStream, String>,
    },
}

/// A connection that was accepted.
pub(crate) struct Reached {
    /// The given `host:port` that led to it.
    pub(crate) given: String,
    pub(crate) address: SocketAddr,
    pub(crate) socket: TcpStream,
}

impl Dialling {
    /// Begins with the first of `addresses`, each `host:port`.
    pub(crate) fn new(names: &'static Names, addresses: impl IntoIterator<Item = String>) -> Self {
        let mut dialling = Self {
            names,
            start: Start::Anywhere,
            untried: VecDeque::new(),
            steps: FuturesUnordered::new(),
            connecting: 0,
            next_start: Instant::now(),
            tried: Vec::new(),
            failures: Vec::new(),
        };
        for given in addresses {
            dialling.add(given);
        }
        dialling
    }

    /// Dials the addresses of `given` in the order of `route`.
    pub(crate) fn along(route: &Route, given: &str) -> Self {
        let mut dialling = Self { start: route.start(), ..Self::new(route.names, []) };
        dialling.add(given.to_owned());
        dialling
    }

    fn add(&mut self, given: String) {
        if let Start::Only(address) = self.start {
            return self.untried.push_back(Target { given, address });
        }
        if let Ok(address) = given.parse() {
            return self.untried.push_back(Target { given, address });
        }
        let Some((host, port)) = split(&given) else {
            return self.failures.push((given, "invalid address; use host:port".to_owned()));
        };
        let mut lookup = self.names.look_up(host);
        let before = std::mem::take(&mut lookup.before);
        if !before.is_empty() {
            // A slow or failed resolver does not delay a connection to a known address.
            let (given, found) = (given.clone(), Ok(before));
            self.steps.push(Box::pin(async move {
                tokio::time::sleep(HEAD_START).await;
                Step::Resolved { given, port, found }
            }));
        }
        self.steps.push(Box::pin(async move {
            let late = |_| Err(format!("the DNS lookup timed out after {RESOLVE_TIMEOUT:?}"));
            let found = timeout(RESOLVE_TIMEOUT, lookup.found()).await.unwrap_or_else(late);
            Step::Resolved { given, port, found }
        }));
    }

    /// Greets each address that accepts, and returns the first success. Each greeting has a head start over the next one.
    ///
    /// # Errors
    /// The error of the first greeting that failed, or `unreachable` with the cause if no address accepted.
    pub(crate) async fn first_to_respond<T, E, F: Future<Output = Result<T, E>>>(
        mut self,
        greet: impl Fn(Reached) -> F,
        unreachable: fn(String) -> E,
    ) -> Result<T, E> {
        let mut greetings = FuturesUnordered::new();
        let (mut next_greeting, mut exhausted, mut failure) = (None, None, None);
        loop {
            if let Some(why) = exhausted.take_if(|_| greetings.is_empty()) {
                return Err(failure.unwrap_or_else(|| unreachable(why)));
            }
            let next = async {
                if let Some(at) = next_greeting {
                    sleep_until(at).await;
                }
                self.next().await
            };
            tokio::select! {
                biased;
                Some(greeted) = greetings.next() => match greeted {
                    Ok(response) => return Ok(response),
                    Err(error) => (failure, next_greeting) = (failure.or(Some(error)), None),
                },
                reached = next, if exhausted.is_none() => match reached {
                    Ok(reached) => {
                        greetings.push(greet(reached));
                        next_greeting = Some(Instant::now() + HEAD_START);
                    }
                    Err(why) => exhausted = Some(why),
                },
            }
        }
    }

    /// Connects to the next address that accepts. The other attempts continue in the next call. Cancel safe.
    ///
    /// # Errors
    /// No address is left; with the cause for each.
    pub(crate) async fn next(&mut self) -> Result<Reached, String> {
        loop {
            if self.connecting == 0 || Instant::now() >= self.next_start {
                self.start_one();
            }
            let may_start = !self.untried.is_empty();
            tokio::select! {
                step = self.steps.next() => match step {
                    Some(Step::Resolved { given, port, found }) => self.resolved(&given, port, found),
                    Some(Step::Connected { target, socket }) => {
                        self.connecting -= 1;
                        match socket {
                            Ok(socket) => return Ok(Reached { given: target.given, address: target.address, socket }),
                            Err(why) => {
                                self.failed(target.given, why);
                                self.next_start = Instant::now();
                            }
                        }
                    }
                    None if may_start => {}
                    None => return Err(self.failure()),
                },
                () = sleep_until(self.next_start), if may_start => {}
            }
        }
    }

    /// Notes why an address failed; the caller does so when another node than the wanted one answers there.
    pub(crate) fn failed(&mut self, given: String, why: String) {
        if !self.failures.contains(&(given.clone(), why.clone())) {
            self.failures.push((given, why));
        }
    }

    fn resolved(&mut self, given: &str, port: u16, found: Result<Vec<IpAddr>, String>) {
        match found {
            Ok(addresses) => {
                let mut addresses: Vec<_> = addresses.into_iter().map(|ip| SocketAddr::new(ip, port)).collect();
                self.start.arrange(&mut addresses);
                self.untried.extend(addresses.into_iter().map(|address| Target { given: given.to_owned(), address }));
            }
            Err(why) => self.failed(given.to_owned(), why),
        }
    }

    fn start_one(&mut self) {
        while let Some(target) = self.untried.pop_front() {
            if self.tried.contains(&target.address) {
                continue;
            }
            self.tried.push(target.address);
            self.next_start = Instant::now() + HEAD_START;
            self.connecting += 1;
            let connect = async move {
                let late = |_| Err(format!("the connection attempt timed out after {CONNECT_TIMEOUT:?}"));
                let connected = async { TcpStream::connect(target.address).await.map_err(|error| error.to_string()) };
                let socket = timeout(CONNECT_TIMEOUT, connected).await.unwrap_or_else(late);
                Step::Connected { target, socket }
            };
            return self.steps.push(Box::pin(connect));
        }
    }

    /// The cause of the failure; with the addresses if there are several.
    fn failure(&self) -> String {
        match &self.failures[..] {
            [] => "no address is known".to_owned(),
            [(_, why)] => why.clone(),
            several => {
                let at_each: Vec<_> = several.iter().map(|(given, why)| format!("{given}: {why}")).collect();
                at_each.join("; ")
            }
        }
    }
}

/// Returns the addresses of the host name in `given`; none if it is an IP address or does not resolve.
pub(crate) async fn addresses_of(names: &'static Names, given: &str) -> Vec<SocketAddr> {
    let Some((host, port)) = split(given).filter(|_| given.parse::<SocketAddr>().is_err()) else { return Vec::new() };
    let mut lookup = names.look_up(host);
    let patience = if lookup.before.is_empty() { RESOLVE_TIMEOUT } else { HEAD_START };
    let found = timeout(patience, lookup.found()).await.ok().and_then(Result::ok);
    found.unwrap_or(lookup.before).into_iter().map(|ip| SocketAddr::new(ip, port)).collect()
}

fn split(given: &str) -> Option<(&str, u16)> {
    given.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)))
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::net::{Ipv4Addr, Ipv6Addr};
    use std::sync::Barrier;

    use tokio::net::{TcpListener, TcpSocket};

    use super::*;
    use crate::tests::clock::steadily;

    /// A second loopback address. A Linux container may have no IPv6, and macOS has only one IPv4 loopback address.
    const SILENT: IpAddr = if cfg!(target_os = "linux") {
        IpAddr::V4(Ipv4Addr::new(127, 0, 0, 9))
    } else {
        IpAddr::V6(Ipv6Addr::LOCALHOST)
    };
    /// A lookup of `slow` blocks until the test also waits here.
    static SLOW_LOOKUP: Barrier = Barrier::new(2);

    /// Loopback addresses for the names in these tests.
    fn names() -> &'static Names {
        Box::leak(Box::new(Names::new(|host| {
            let address = IpAddr::V4(Ipv4Addr::LOCALHOST);
            match host {
                "quick" => Ok(vec![address]),
                "slow" => {
                    SLOW_LOOKUP.wait();
                    Ok(vec![address])
                }
                "both" => Ok(vec![SILENT, address]),
                _ => Err(io::Error::other("no such name")),
            }
        })))
    }

    /// A listener whose queue is full: it drops packets, as an address without a host does.
    async fn silent(port: u16) -> (TcpListener, Vec<TcpStream>) {
        let socket = if SILENT.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }.unwrap();
        let address = SocketAddr::new(SILENT, port);
        socket.bind(address).unwrap();
        let listener = socket.listen(1).unwrap();
        let mut held = Vec::new();
        while let Ok(Ok(connected)) = timeout(Duration::from_millis(100), TcpStream::connect(address)).await {
            held.push(connected);
        }
        (listener, held)
    }

    #[tokio::test]
    async fn a_silent_address_of_a_name_does_not_hide_the_next_one() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let _silent = steadily(silent(port)).await;
        let mut dialling = Dialling::new(names(), [format!("both:{port}")]);
        let reached = steadily(dialling.next()).await.unwrap();
        assert_eq!(reached.socket.peer_addr().unwrap(), listener.local_addr().unwrap());
        assert!(dialling.failures.is_empty(), "it waited for the first address: {:?}", dialling.failures);
    }

    #[tokio::test]
    async fn a_name_that_resolves_slowly_is_reached_at_the_second_attempt() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (names, address) = (names(), format!("slow:{}", listener.local_addr().unwrap().port()));
        let Err(late) = Dialling::new(names, [address.clone()]).next().await else { panic!("too quick") };
        assert!(late.contains("DNS lookup timed out after 2s"), "{late}");

        let mut second = Dialling::new(names, [address.clone()]);
        SLOW_LOOKUP.wait();
        assert_eq!(steadily(second.next()).await.unwrap().given, address);

        // This attempt's lookup stays blocked, so only the remembered address can be used.
        let mut third = Dialling::new(names, [address]);
        steadily(third.next()).await.unwrap();
        assert!(third.failures.is_empty(), "it waited for the lookup: {:?}", third.failures);
        SLOW_LOOKUP.wait();
    }

    #[tokio::test]
    async fn every_address_that_fails_is_named_with_the_cause() {
        let port = d_engine_harness::processes::free_ports(1).unwrap()[0];
        let addresses = [format!("quick:{port}"), "absent:1".to_owned(), "nonsense".to_owned()];
        let Err(why) = Dialling::new(names(), addresses).next().await else { panic!("somebody is there") };
        for part in ["refused", "absent:1: no such name", "nonsense: invalid address"] {
            assert!(why.contains(part), "{why}");
        }
        let Err(why) = Dialling::new(names(), ["absent:1".to_owned()]).next().await else { panic!("it exists") };
        assert_eq!(why, "no such name");
    }
}
