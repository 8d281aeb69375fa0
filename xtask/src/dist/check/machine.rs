//! A disposable copy of this machine on one of the hosts, with a root shell and a stand-in for systemd.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::network::Network;
use super::{PLACE, shell};
use crate::book::session::Session;

/// The directory with the scenario and the scripts that run on the machines.
pub(super) fn scripts() -> PathBuf {
    crate::root().join("xtask/src/dist/check/machine")
}

pub(super) struct Machine {
    root: PathBuf,
    pub(super) session: Session,
}

impl Machine {
    /// Creates a machine without d-engine, whose writes stay in memory. The packages are in `/srv/operator`.
    pub(super) fn new(name: &str, network: &Network, host: usize, packages: [&Path; 2]) -> Result<Self, String> {
        let place = format!("{PLACE}/{name}");
        let root = Path::new(&place).join("root");
        shell(&format!(
            "mkdir -p {place}/upper {place}/work {place}/root {PLACE}/shared
mount -t overlay overlay -o lowerdir=/,upperdir={place}/upper,workdir={place}/work {place}/root
cd {place}/root
mount -t proc proc proc
mount --rbind /dev dev
for empty in run mnt srv; do mount -t tmpfs -o mode=755 tmpfs $empty; done
mount -t tmpfs tmpfs tmp
mkdir mnt/backup
mount --bind {PLACE}/shared mnt/backup
mkdir -m 700 srv/operator
cp -R '{}' srv/scripts
cp -R '{}' srv/operator
cp '{}' srv
for file in '{}' '{}'; do
    to=srv/operator/${{file##*/}}
    touch $to
    mount --bind -o ro \"$file\" $to
done",
            scripts().display(),
            crate::root().join("deploy").display(),
            crate::root().join("docs/disk-space.md").display(),
            packages[0].display(),
            packages[1].display(),
        ))?;
        listen(&root.join("run"))?;
        let mut session = log_in(network.on(host), &root, host)?;
        session.paste("prepare_machine")?;
        Ok(Self { root, session })
    }

    /// Replaces the shell, so that a procedure cannot depend on the variables of an earlier one.
    pub(super) fn log_in(&mut self, network: &Network, host: usize) -> Result<(), String> {
        self.session = log_in(network.on(host), &self.root, host)?;
        Ok(())
    }

    /// The end of the service's output.
    pub(super) fn journal(&self) -> String {
        shell(&format!("tail -n 20 {}/run/journal", self.root.display())).unwrap_or_default()
    }
}

fn log_in(mut command: Command, root: &Path, host: usize) -> Result<Session, String> {
    command.arg("chroot").arg(root).arg("bash");
    let mut session = Session::isolated(command)?;
    session.paste(&format!("machine={host}; . /srv/scripts/profile.sh"))?;
    Ok(session)
}

/// Creates the file `ready` for each `READY=1`. Like systemd, it keeps reading, because a node blocks on a full socket.
fn listen(run: &Path) -> Result<(), String> {
    let socket = UnixDatagram::bind(run.join("notify")).map_err(|error| format!("the notify socket: {error}"))?;
    let ready = run.join("ready");
    std::thread::spawn(move || {
        let mut message = [0; 4096];
        while let Ok(len) = socket.recv(&mut message) {
            if String::from_utf8_lossy(&message[..len]).lines().any(|line| line == "READY=1") {
                // Without the file, the start times out.
                let _ = fs::write(&ready, "");
            }
        }
    });
    Ok(())
}
