//! A DNS server for the test hosts, like the one that containers and pods use.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, UdpSocket};
use std::sync::{Arc, Mutex, PoisonError};

const HEADER: usize = 12;
/// Types A and AAAA, in class IN.
const IPV4: [u8; 4] = [0, 1, 0, 1];
const IPV6: [u8; 4] = [0, 28, 0, 1];

/// The records of a server that runs until this process exits.
#[derive(Default)]
pub(super) struct Names(Arc<Mutex<BTreeMap<String, IpAddr>>>);

impl Names {
    /// Listens on every address of the check's own network namespace.
    pub(super) fn serve() -> Result<Self, String> {
        let failed = |error| format!("the name server cannot listen on port 53: {error}");
        let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 53)).map_err(failed)?;
        let names = Self::default();
        let records = Arc::clone(&names.0);
        std::thread::spawn(move || {
            let mut query = [0; 512];
            while let Ok((len, from)) = socket.recv_from(&mut query) {
                if let Some(answer) = answer(&query[..len], &records.lock().unwrap_or_else(PoisonError::into_inner)) {
                    // The resolver retries.
                    let _ = socket.send_to(&answer, from);
                }
            }
        });
        Ok(names)
    }

    pub(super) fn set(&self, name: &str, address: IpAddr) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned(), address);
    }
}

/// The answer to a query (RFC 1035, section 4), which repeats its question.
fn answer(query: &[u8], names: &BTreeMap<String, IpAddr>) -> Option<Vec<u8>> {
    let mut labels = Vec::new();
    let mut at = HEADER;
    loop {
        let len = usize::from(*query.get(at)?);
        at += 1;
        if len == 0 {
            break;
        }
        labels.push(String::from_utf8_lossy(query.get(at..at + len)?).to_lowercase());
        at += len;
    }
    let question = query.get(HEADER..at + IPV4.len())?;
    let known = names.get(&labels.join("."));
    let record = known.map(|address| match address {
        IpAddr::V4(address) => (IPV4, [&[0, 4], &address.octets()[..]].concat()),
        IpAddr::V6(address) => (IPV6, [&[0, 16], &address.octets()[..]].concat()),
    });
    let found = record.filter(|(kind, _)| question.ends_with(kind));
    let no_such_name = u8::from(known.is_none()) * 3;
    let mut answer =
        [&query[..2], &[0x85, 0x80 | no_such_name, 0, 1, 0, u8::from(found.is_some()), 0, 0, 0, 0]].concat();
    answer.extend(question);
    if let Some((kind, data)) = found {
        // The name of the question, and a TTL of one second.
        answer.extend([&[0xc0, 12], &kind[..], &[0, 0, 0, 1], &data[..]].concat());
    }
    Some(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_name_has_an_address_and_an_unknown_one_does_not_exist() {
        let names = BTreeMap::from([("n1".to_owned(), IpAddr::from([10, 0, 0, 1]))]);
        let query = |name: &[u8; 2], kind| {
            let question = [&[2], &name[..], &[0, 0, kind, 0, 1]].concat();
            answer(&[&[7, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0], &question[..]].concat(), &names).unwrap()
        };
        let found = query(b"N1", 1);
        assert!(found.starts_with(&[7, 7, 0x85, 0x80, 0, 1, 0, 1]) && found.ends_with(&[10, 0, 0, 1]), "{found:?}");
        assert!(query(b"n1", 28).starts_with(&[7, 7, 0x85, 0x80, 0, 1, 0, 0]), "no IPv6 address");
        assert!(query(b"n2", 1).starts_with(&[7, 7, 0x85, 0x83]));
        assert_eq!(answer(&[7; 20], &names), None);
    }
}
