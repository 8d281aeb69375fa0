//! Simulates hosts on one network with network namespaces. This process is on that network too.

use std::cell::Cell;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::process::Command;

use super::shell;

/// The host number of this process.
pub(super) const HERE: usize = 254;
/// A cluster starts on three hosts and can grow to this many.
pub(super) const HOSTS_MAX: usize = 5;

/// The hosts. They end with the namespace in which they were made.
pub(super) struct Network {
    is_ipv6: Cell<bool>,
}

impl Network {
    pub(super) fn new() -> Result<Self, String> {
        shell(&format!(
            "ip link set lo up
ip link add switch type bridge
ip address add {}/24 dev switch
ip link set switch up",
            address(HERE)
        ))?;
        for host in 1..=HOSTS_MAX {
            shell(&format!(
                "ip netns add host{host}
ip link add port{host} type veth peer name eth0 netns host{host}
ip link set port{host} master switch up
ip -n host{host} address add {}/24 dev eth0
ip -n host{host} link set eth0 up
ip -n host{host} link set lo up",
                address(host)
            ))?;
        }
        Ok(Self { is_ipv6: Cell::new(false) })
    }

    /// Leaves the hosts with IPv4 on loopback only, like the pods of an IPv6-only cluster.
    pub(super) fn switch_to_ipv6(&self) -> Result<(), String> {
        self.is_ipv6.set(true);
        shell(&format!("ip address add {}/64 dev switch nodad", self.address(HERE)))?;
        for host in 1..=HOSTS_MAX {
            let (ip, address) = (format!("ip -n host{host}"), self.address(host));
            shell(&format!("{ip} -4 address flush dev eth0 && {ip} address add {address}/64 dev eth0 nodad"))?;
        }
        Ok(())
    }

    #[allow(clippy::cast_possible_truncation, reason = "host numbers are below 255")]
    pub(super) fn address(&self, host: usize) -> IpAddr {
        match self.is_ipv6.get() {
            true => Ipv6Addr::new(0xfd81, 0, 0, 0, 0, 0, 0, host as u16).into(),
            false => Ipv4Addr::new(10, 0, 0, host as u8).into(),
        }
    }

    /// A command on a host, with the rest of its line to be added, and without variables.
    pub(super) fn on(&self, host: usize) -> Command {
        let mut command = Command::new("ip");
        command.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        command.args(["netns", "exec", &format!("host{host}")]);
        command
    }
}

/// The hosts on which a cluster starts.
pub(super) fn hosts() -> std::ops::RangeInclusive<usize> {
    1..=3
}

/// The address that the manual uses for a host.
fn address(host: usize) -> String {
    format!("10.0.0.{host}")
}
