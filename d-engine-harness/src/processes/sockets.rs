//! Finds the process that opened a connection, in `/proc`.

use std::fs;
use std::net::SocketAddr;

/// Returns the process among `pids` whose IPv4 TCP socket has the local address `address`.
///
/// Returns `None` if none of them has such a socket, or if there is no `/proc`.
pub fn socket_owner(address: SocketAddr, pids: impl IntoIterator<Item = u32>) -> Option<u32> {
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    let sockets: Vec<String> = inodes(address, &table).map(|inode| format!("socket:[{inode}]")).collect();
    pids.into_iter().find(|pid| {
        let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        let mut targets = files.filter_map(|file| fs::read_link(file.path()).ok());
        targets.any(|target| sockets.iter().any(|socket| target.as_os_str() == socket.as_str()))
    })
}

/// The inodes of the sockets with this local address. Connections to different peers, including closed ones, can share a port.
fn inodes(address: SocketAddr, table: &str) -> impl Iterator<Item = &str> {
    let wanted = match address {
        SocketAddr::V4(address) => format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port()),
        SocketAddr::V6(_) => String::new(),
    };
    table.lines().filter_map(move |line| {
        let mut fields = line.split_whitespace().skip(1);
        (fields.next()? == wanted).then(|| fields.nth(7)).flatten()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_sockets_of_an_address_are_found() {
        let table = "sl local_address rem_address st tx_queue rx_queue tr tm->when retrnsmt uid timeout inode\n\
                     0: 0100007F:1F90 0100007F:A3C0 06 00000000:00000000 03:00000100 00000000 0 0 0 3 0\n\
                     1: 0100007F:1F90 0100007F:A3C1 01 00000000:00000000 00:00000000 00000000 0 0 4711 1 0 20";
        assert_eq!(inodes("127.0.0.1:8080".parse().unwrap(), table).collect::<Vec<_>>(), ["0", "4711"]);
        assert_eq!(inodes("127.0.0.1:8081".parse().unwrap(), table).count(), 0);
    }
}
