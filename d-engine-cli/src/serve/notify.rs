//! Sends notifications to the service manager's socket without ever waiting for it.
//!
//! While the socket's queue is full, the latest value of each variable is kept, and a thread retries. So `READY=1` is delayed, but
//! not lost.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sd_notify::NotifyState;

use super::log::warn;

const RETRY_INTERVAL: Duration = Duration::from_millis(20);

static OUTBOX: Mutex<Outbox> = Mutex::new(Outbox { lines: Vec::new(), is_retrying: false });

/// The notifications that the socket has not accepted yet.
struct Outbox {
    /// At most one `VARIABLE=value` per variable, the oldest first.
    lines: Vec<String>,
    is_retrying: bool,
}

/// Sends `news` now, or as soon as the socket has room.
pub(super) fn tell(news: &[NotifyState<'_>]) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty() && !news.is_empty()) else {
        return;
    };
    let mut outbox = lock_outbox();
    news.iter().for_each(|state| outbox.add(state.to_string()));
    if outbox.flush(&socket) || outbox.is_retrying {
        return;
    }
    warn(format_args!("the service manager is not reading NOTIFY_SOCKET; notifications are delayed until it does"));
    let retry = move || {
        while lock_outbox().retry(&socket) {
            std::thread::sleep(RETRY_INTERVAL);
        }
    };
    // The thread ends with the process. If it cannot start, the next notification tries again.
    outbox.is_retrying = std::thread::Builder::new().name("d-engine-notify".to_owned()).spawn(retry).is_ok();
}

fn lock_outbox() -> MutexGuard<'static, Outbox> {
    OUTBOX.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Outbox {
    fn add(&mut self, line: String) {
        self.lines.retain(|earlier| earlier.split('=').next() != line.split('=').next());
        self.lines.push(line);
    }

    /// Returns whether another retry is needed.
    fn retry(&mut self, socket: &OsStr) -> bool {
        self.is_retrying = !self.flush(socket);
        self.is_retrying
    }

    /// Sends all lines as one message. Returns false if the socket is full.
    fn flush(&mut self, socket: &OsStr) -> bool {
        if self.lines.is_empty() {
            return true;
        }
        match send(&(self.lines.join("\n") + "\n"), socket) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return false,
            Err(error) => warn(format_args!("cannot notify the service manager through NOTIFY_SOCKET: {error}")),
            Ok(()) => {}
        }
        self.lines.clear();
        true
    }
}

fn send(message: &str, socket: &OsStr) -> io::Result<()> {
    let sender = UnixDatagram::unbound()?;
    sender.set_nonblocking(true)?;
    sender.send_to_addr(message.as_bytes(), &address(socket)?).map(drop)
}

/// A leading `@` denotes Linux's abstract namespace, which `sd_notify::notify` does not support.
fn address(socket: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt as _;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(socket)
}

// On macOS, a full socket fails with another error.
#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn a_full_socket_gets_the_latest_value_of_each_variable_once_it_has_room() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let (manager, socket) = (UnixDatagram::bind(&path).unwrap(), path.as_os_str());
        let queued = (0..100_000).take_while(|_| send("WATCHDOG=1\n", socket).is_ok()).count();
        let mut outbox = Outbox { lines: Vec::new(), is_retrying: false };
        for line in ["STATUS=a", "READY=1", "WATCHDOG=1", "STATUS=b", "WATCHDOG=1"] {
            outbox.add(line.to_owned());
            assert!(!outbox.flush(socket));
        }
        let mut message = [0; 100];
        (0..queued).for_each(|_| assert!(manager.recv(&mut message).is_ok()));
        assert!(!outbox.retry(socket));
        let len = manager.recv(&mut message).unwrap();
        assert_eq!(&message[..len], b"READY=1\nSTATUS=b\nWATCHDOG=1\n");
    }
}
