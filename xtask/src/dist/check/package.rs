//! Checks the Debian package: installs it with `dpkg` on three copies of this machine, runs its unit's commands, and
//! then removes and purges it.

use std::collections::BTreeMap;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};

use super::cluster::Cluster;
use super::network::{Network, address, hosts};
use super::{PATIENCE, PLACE, eventually, output, passed, read, runbook, shell};

/// The settings of a unit file; of those that are repeated, the last one.
struct Unit(BTreeMap<String, String>);

impl Unit {
    fn parse(text: &str) -> Self {
        let settings = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('='));
        Self(settings.map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
    }

    fn get(&self, key: &str) -> &str {
        self.0.get(key).map_or("", String::as_str)
    }

    /// What systemd does before it starts the service.
    fn prepare(&self, root: &Path) -> Result<(), String> {
        let (user, mode) = (self.get("User"), self.get("StateDirectoryMode"));
        let state = format!("/var/lib/{}", self.get("StateDirectory").replace(' ', " /var/lib/"));
        let make = format!("install -d -o {user} -g {} -m {mode} {state}", self.get("Group"));
        output(Command::new("chroot").arg(root).args(["sh", "-euc", &make])).map(drop)
    }

    /// The service's command, as its user in its directory.
    fn command(&self, network: &Network, host: usize, root: &Path) -> Command {
        let mut command = network.on(host);
        command.arg("chroot").arg(root).arg("setpriv");
        command.args([&format!("--reuid={}", self.get("User")), &format!("--regid={}", self.get("Group"))]);
        command.args(["--init-groups", "--no-new-privs", "--bounding-set=-all", "sh", "-euc"]);
        let (directory, mask, start) = (self.get("WorkingDirectory"), self.get("UMask"), self.get("ExecStart"));
        command.arg(format!("cd {directory} && umask {mask} && exec {start}"));
        command.envs(self.get("Environment").split_once('='));
        command.env("NOTIFY_SOCKET", "/run/notify").env("WATCHDOG_USEC", format!("{}000000", self.get("WatchdogSec")));
        command
    }
}

/// The shipped configuration, filled in as its comments say.
fn configured(text: &str, host: usize) -> String {
    let text = text.replace("127.0.0.1:9081", &format!("{}:9081", address(host)));
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    for section in ["#[cluster]", "#[backup]"] {
        let begin = lines.iter().position(|line| line == section).unwrap_or(lines.len());
        for line in lines.iter_mut().skip(begin).take_while(|line| !line.is_empty() && !line.starts_with("# ")) {
            *line = line.trim_start_matches('#').replace("10.0.0.", "10.81.0.");
        }
    }
    lines.join("\n") + "\n"
}

/// A copy of this machine in which writes stay: the layers above it, the uppermost first.
fn mount(name: &str, layers: &str) -> Result<PathBuf, String> {
    let place = format!("{PLACE}/{name}");
    shell(&format!(
        "mkdir -p {place}/upper {place}/work {place}/root
mount -t overlay overlay -o lowerdir={layers}/,upperdir={place}/upper,workdir={place}/work {place}/root
mount -t proc proc {place}/root/proc
mount --rbind /dev {place}/root/dev"
    ))?;
    Ok(PathBuf::from(place).join("root"))
}

pub(super) fn check(package: &Path, network: &Network) -> Result<(), String> {
    let root = mount("installed", "")?;
    shell(&format!("cp {} {}/package.deb", package.display(), root.display()))?;
    let inside = |root: &Path, commands: &str| {
        let mut command = Command::new("chroot");
        output(command.arg(root).args(["sh", "-euc", commands]).env("DEBIAN_FRONTEND", "noninteractive"))
    };
    inside(&root, "dpkg --install /package.deb && getent passwd d-engine && d-engine --version")?;
    inside(&root, "test ! -e /etc/systemd/system/multi-user.target.wants/d-engine.service")?;
    passed("dpkg installs the package, and nothing is enabled");
    if Command::new("systemd-analyze").arg("--version").output().is_ok() {
        let said = inside(
            &root,
            "cd /usr/lib/systemd/system && systemd-analyze verify ./d-engine.service ./d-engine@.service 2>&1",
        )?;
        if said.contains("d-engine") {
            return Err(format!("systemd-analyze verify:\n{said}"));
        }
        passed("systemd-analyze verify finds nothing in the unit files");
    }
    shell(&format!("umount -R {}", root.display()))?;

    let unit = Unit::parse(&read("systemd/d-engine.service")?);
    let configuration = read("debian/d-engine.toml")?;
    let mut machines = Vec::new();
    for host in hosts() {
        let root = mount(&format!("machine-{host}"), &format!("{PLACE}/installed/upper:"))?;
        unit.prepare(&root)?;
        crate::package::write(&root.join("etc/d-engine/d-engine.toml"), &configured(&configuration, host))?;
        let manager = listen(&root.join("run/notify"))?;
        shell(&format!("chmod 666 {}/run/notify", root.display()))?;
        // A network file system.
        let shared = format!("{PLACE}/shared");
        shell(&format!("mkdir -p {shared} {0}/mnt/backup && mount --bind {shared} {0}/mnt/backup", root.display()))?;
        inside(&root, "chown d-engine /mnt/backup")?;
        machines.push((root, manager));
    }
    let endpoints = hosts().map(|host| format!("{}:9081", address(host))).collect::<Vec<_>>().join(",");
    let client = |host: usize| {
        let mut command = network.on(host);
        command.arg("chroot").arg(&machines[host - 1].0).arg("/usr/bin/d-engine").env("D_ENGINE_ENDPOINTS", &endpoints);
        command
    };
    let mut cluster = Cluster::new("package", |host| unit.command(network, host, &machines[host - 1].0), client);
    for host in hosts() {
        cluster.start(host)?;
        // One machine after the other: a founder is ready before the others are there.
        wait_until_ready(&machines[host - 1].1).map_err(|why| cluster.report(&why))?;
    }
    cluster.prove()?;
    inside(&machines[0].0, "test -s /var/lib/d-engine-identity/cluster")?;
    passed("three machines with the package make a cluster by the command of d-engine.service");
    for (procedure, location) in [("Restore with systemd", "prod"), ("Recover with systemd", "prod-2")] {
        let before = runbook::put(&cluster, "before")?;
        // Only a backup that has caught up can be fetched up to the last write.
        let status = cluster.ask(1, &["get", "before", "-o", "json"], "index")?;
        let status: serde_json::Value = serde_json::from_str(&status).map_err(|error| format!("{status}: {error}"))?;
        let fetch = format!("backup fetch file:///mnt/backup/{location} --index {} /tmp/{location}", status["index"]);
        eventually(|| output(client(1).args(fetch.split(' ')))).map_err(|why| cluster.report(&why))?;
        follow(procedure, &mut cluster, network, &machines).map_err(|why| cluster.report(&why))?;
        runbook::check_rebuilt(&cluster, before)?;
    }
    hosts().try_for_each(|host| cluster.stop(host))?;
    passed("they back up to a directory, and are restored and recovered as docs/disaster.md says");

    let root = &machines[0].0;
    let data = "test -n \"$(ls /var/lib/d-engine/data)\"";
    inside(root, &format!("dpkg --remove d-engine && test -f /etc/d-engine/d-engine.toml && {data}"))?;
    let said = inside(root, &format!("dpkg --purge d-engine && test ! -e /etc/d-engine && {data}"))?;
    if !said.contains("still in /var/lib/d-engine") {
        return Err(format!("purge does not say where data are left:\n{said}"));
    }
    passed("removing the package keeps configuration and data, purging it keeps the data");
    Ok(())
}

/// Follows a procedure of the runbook. The first line of each block says where it runs.
fn follow(
    procedure: &str,
    cluster: &mut Cluster<'_>,
    network: &Network,
    machines: &[(PathBuf, Receiver<()>)],
) -> Result<(), String> {
    let mut variables: Vec<_> = hosts().map(|host| format!("ID={host}\n")).collect();
    for block in runbook::blocks("disaster.md", procedure)? {
        let selected = match block[0].as_str() {
            "# On every machine" => hosts(),
            "# On one machine" | "# On machine 1" => 1..=1,
            "# On the other machines" => 2..=3,
            other => return Err(format!("{other:?} does not say where to run the commands")),
        };
        for host in selected {
            let (root, manager) = &machines[host - 1];
            for line in &block[1..] {
                match line.as_str() {
                    "systemctl stop d-engine" => cluster.stop(host)?,
                    "systemctl start --no-block d-engine" => cluster.start(host)?,
                    "systemctl start d-engine" => {
                        // Discards the messages of earlier processes.
                        while manager.try_recv().is_ok() {}
                        cluster.start(host)?;
                        wait_until_ready(manager)?;
                    }
                    line => runbook::run(&line.replace("10.0.0.", "10.81.0."), &mut variables[host - 1], |script| {
                        let mut shell = network.on(host);
                        // The shared directory saves copying the archive.
                        shell.arg("chroot").arg(root).args(["sh", "-euc", &format!("cd /mnt/backup; {script}")]);
                        shell
                    })?,
                }
            }
        }
    }
    Ok(())
}

/// Reports each `READY=1`. Like systemd, it keeps reading, because a node blocks on a full socket.
fn listen(path: &Path) -> Result<Receiver<()>, String> {
    let socket = UnixDatagram::bind(path).map_err(|error| format!("the notify socket: {error}"))?;
    let (ready, receiver) = channel();
    std::thread::spawn(move || {
        let mut message = [0; 4096];
        while let Ok(len) = socket.recv(&mut message) {
            if String::from_utf8_lossy(&message[..len]).lines().any(|line| line == "READY=1") && ready.send(()).is_err()
            {
                return;
            }
        }
    });
    Ok(receiver)
}

fn wait_until_ready(manager: &Receiver<()>) -> Result<(), String> {
    manager.recv_timeout(PATIENCE).map_err(|error| format!("it does not say that it is ready: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_for_several_nodes_differs_only_in_its_paths() {
        let one = read("systemd/d-engine.service").unwrap();
        let several = read("systemd/d-engine@.service").unwrap();
        let several = several.replace(" (node %i)", "").replace("/etc/d-engine/%i.toml", "/etc/d-engine/d-engine.toml");
        assert_eq!(several.replace("/instances/%i", ""), one);
    }

    #[test]
    fn the_comments_of_the_configuration_are_its_keys() {
        let text = configured(&read("debian/d-engine.toml").unwrap(), 2);
        let table: toml::Table = text.parse().unwrap();
        assert_eq!(table["node"]["listen"].as_str(), Some("10.81.0.2:9081"));
        assert_eq!(table["cluster"]["seeds"][2].as_str(), Some("3=10.81.0.3:9081"));
        assert_eq!(table["backup"]["url"].as_str(), Some("file:///mnt/backup/prod"));
    }
}
