//! The phases of a run. Each makes the nodes read, write or drop more data than fits in their memory.

use std::cell::Cell;
use std::pin::pin;
use std::process::Command;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use clap::ValueEnum;
use d_engine_harness::processes::{free_ports, serve};
use d_engine_net::Operation;
use fastrand::Rng;
use tokio::process::Child;
use tokio::time::sleep;

use super::data::{Change, Data, LEASE, Scan, Table};
use super::inventory;
use super::progress::{Machine, Requests, TICK};
use super::site::{CACHE_SETTING, Site, settled_disk_bytes};
use crate::network::Id;
use crate::nodes::{LOOPBACK_IP, engine_flags, has_local_snapshot};

/// The pause between the writes of the background client.
const BACKGROUND_PAUSE: Duration = Duration::from_millis(100);
/// Longer than any run.
const LEASE_TTL: Duration = Duration::from_secs(86_400);
/// A hang guard. sled reads all of its files when it closes.
const STOP_TIMEOUT: Duration = Duration::from_secs(600);
/// A leader keeps entries for a follower that has responded recently.
const PURGE_PAUSE: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Phase {
    /// Writes the data; every cluster begins with this
    Grow,
    /// Overwrites a quarter of the keys, and kills the leader meanwhile
    Overwrite,
    /// Saves an archive, restores it, and reads the restored node
    Backup,
    /// Replaces a member with an empty node
    Replace,
    /// Makes a follower install a snapshot over its data
    Install,
    /// Reads everything in descending order
    Scan,
    /// Deletes large values one by one while a follower is down, then kills all nodes, so that they replay the deletions together
    Replay,
    /// Overwrites large values with small ones in one transaction
    Shrink,
    /// Ends a lease that holds more data than memory
    Lease,
    /// Deletes two thirds of the data by range, and waits for the space
    Delete,
}

impl Phase {
    pub(super) fn all_for(machine: Machine) -> &'static [Self] {
        match machine {
            Machine::KeyValue => Self::value_variants(),
            // They have no ranges, transactions or leases.
            Machine::Documents | Machine::Inventory => {
                &[Self::Grow, Self::Overwrite, Self::Backup, Self::Replace, Self::Install, Self::Replay]
            }
        }
    }
}

/// One cluster and what it must hold.
pub(super) struct Trial {
    pub(super) site: Site,
    requests: Requests,
    data: Data,
    /// The keys of the background client.
    background: Table,
    has_history: bool,
    rng: Rng,
}

impl Trial {
    pub(super) fn new(site: Site, has_history: bool, seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let data = Data::new(site.setup.memory_mib, seed);
        let background = Table::new("background", 1_000, 200, rng.fork());
        Self { requests: site.requests.clone(), site, data, background, has_history, rng }
    }

    /// Runs a phase while another client reads and writes, and checks the data.
    pub(super) async fn run(&mut self, phase: Phase, is_last: bool) -> Result<(), String> {
        if phase == Phase::Grow && self.requests.machine == Machine::Inventory {
            let add = async {
                inventory::add_locations(&self.requests).await;
                Ok(())
            };
            self.site.wait("adding a column", add).await?;
        }
        // This client's progress must not hide a phase that hangs.
        let requests = Requests::new(&self.site.cluster.nodes.addresses(), self.requests.machine, Rc::default())?;
        let is_done = Cell::new(false);
        let mut background = pin!(read_and_write(self.background.clone(), &requests, &is_done));
        let node = tokio::select! {
            node = self.perform(phase) => node?,
            Err(why) = &mut background => return Err(format!("the background client: {why}")),
        };
        is_done.set(true);
        self.background = self.site.wait("waiting for the background client", background).await?;
        self.site.until_caught_up().await?;
        let tables = self.data.tables().into_iter().chain([&self.background]);
        check_node(&mut self.site, node, tables, Scan::Ascending).await?;
        // A comparison reads all three replicas, so it runs only after a node has rebuilt its state, and at the end.
        if is_last || matches!(phase, Phase::Overwrite | Phase::Replace | Phase::Install | Phase::Replay) {
            self.site.compare_replicas().await?;
        }
        Ok(())
    }

    /// Returns the node whose data is to be checked.
    async fn perform(&mut self, phase: Phase) -> Result<Id, String> {
        self.grow().await?;
        let revision = self.site.until_caught_up().await?;
        let before = self.data.clone();
        let status = self.site.until_status("waiting for a leader", 1, |status| status.leader.is_some()).await?;
        let leader = status.leader.expect("the status names a leader");
        let follower = (leader + self.rng.u64(..2)) % 3 + 1;
        let node = if phase == Phase::Overwrite { leader } else { follower };
        match phase {
            Phase::Grow => self.check_snapshot_kind(node).await?,
            Phase::Overwrite => self.overwrite(node).await?,
            Phase::Backup => self.back_up().await?,
            Phase::Replace => self.replace(node).await?,
            Phase::Install => self.install(node).await?,
            Phase::Scan => check_node(&mut self.site, node, self.data.tables(), Scan::Descending).await?,
            Phase::Replay => self.replay(node).await?,
            Phase::Shrink => self.shrink().await?,
            Phase::Lease => self.site.wait("ending the lease", self.data.leased.clear(&self.requests)).await?,
            Phase::Delete => self.delete().await?,
        }
        self.site.until_caught_up().await?;
        if self.has_history {
            let tables = before.tables().into_iter().zip(self.data.tables());
            let changed = tables.filter_map(|(before, now)| (before != now).then_some(before));
            check_node(&mut self.site, node, changed, Scan::AtRevision(revision)).await?;
        }
        if phase == Phase::Delete {
            self.compact().await?;
            self.site.until_disks_hold(settled_disk_bytes(self.data.leased.bytes_max())).await?;
        }
        Ok(node)
    }

    /// Writes the values that are missing: all of them at first, and later those that the previous phase has removed.
    async fn grow(&mut self) -> Result<(), String> {
        if self.data.tables().iter().all(|table| table.missing().is_empty()) {
            return Ok(());
        }
        let requests = self.requests.clone();
        if self.has_history {
            let keep = requests.send(|| requests.client.keep_history(Some(Duration::ZERO)));
            self.site.wait("turning history on", keep).await?;
        }
        self.compact().await?;
        if requests.machine == Machine::KeyValue && !self.data.leased.missing().is_empty() {
            let grant = requests.send(|| requests.client.lease_grant_as(LEASE, LEASE_TTL));
            self.site.wait("granting the lease", grant).await?;
        }
        for table in self.data.tables_mut() {
            self.site.wait("writing the data", table.put(&requests, &table.missing())).await?;
        }
        Ok(())
    }

    /// A node that falls back to ordinary snapshots would pass every phase without testing local ones.
    async fn check_snapshot_kind(&mut self, node: Id) -> Result<(), String> {
        let nodes = &self.site.cluster.nodes;
        if !nodes.sets_checkpoints() && self.requests.machine == Machine::KeyValue {
            return Ok(());
        }
        let data = nodes.processes.data(node);
        let address = nodes.address(node).to_owned();
        let poll = async {
            while !has_local_snapshot(&data) {
                self.requests.insist(|| self.requests.client.make_snapshot_of(&address)).await;
                sleep(TICK).await;
            }
            Ok(())
        };
        self.site.wait(&format!("waiting for a local snapshot on node {node}"), poll).await
    }

    /// Discards the history, so that the data stays within the size that the disks were chosen for.
    async fn compact(&mut self) -> Result<(), String> {
        if self.has_history {
            let (_, revision) = self.site.until_written().await?;
            self.site.wait("compacting", self.requests.send(|| self.requests.client.compact(revision))).await?;
        }
        Ok(())
    }

    async fn overwrite(&mut self, leader: Id) -> Result<(), String> {
        let mut writes = pin!(async {
            for table in self.data.tables_mut() {
                let rows = table.sample();
                table.put(&self.requests, &rows).await?;
            }
            Ok::<(), String>(())
        });
        // The kill hits while writes are in flight.
        let count = &self.requests.progress.requests;
        let kill_at = count.get() + self.rng.u64(1..60);
        let first_writes = std::future::poll_fn(|context| match writes.as_mut().poll(context) {
            Poll::Pending if count.get() >= kill_at => Poll::Ready(Ok(false)),
            polled => polled.map_ok(|()| true),
        });
        let are_done = self.site.wait("overwriting", first_writes).await?;
        self.site.cluster.nodes.processes.kill(leader)?;
        self.site.cluster.start_all()?;
        if are_done { Ok(()) } else { self.site.wait("overwriting after the leader was killed", writes).await }
    }

    async fn back_up(&mut self) -> Result<(), String> {
        let site = &mut self.site;
        let directory = tempfile::tempdir_in(&site.directory).map_err(|error| format!("no directory: {error}"))?;
        let archive = directory.path().join("archive");
        let restored = directory.path().join("restored");
        let address = format!("{LOOPBACK_IP}:{}", free_ports(1)?[0]);

        let mut save = Command::new(&site.setup.program);
        save.args(["snapshot", "save", "--timeout", "3600"]).arg(&archive);
        save.args(["--endpoints", &site.cluster.nodes.addresses().join(",")]);
        let save = site.spawn(&save)?;
        site.wait("saving an archive", until_exit(save)).await?;

        let mut restore = Command::new(&site.setup.program);
        restore.args(["snapshot", "restore", "--node-id", "1", "--members", &format!("1={address}")]);
        restore.arg(&archive).arg("--dir").arg(&restored).args(engine_flags(&site.setup.engine).first());
        let restore = site.spawn(&restore)?;
        site.wait("restoring the archive", until_exit(restore)).await?;

        let mut node = serve(&site.setup.program, 1, &restored, &address);
        node.args(["--exit-with-parent", "--log", "error", "--set", CACHE_SETTING]);
        let node = site.spawn(&node)?;
        let requests = site.requests_to(&address)?;
        let check = async {
            // After a linearizable read, local reads see the whole archive.
            self.data.small.check_row(&requests, 0).await?;
            check_tables(&requests, self.data.tables(), Scan::Ascending).await
        };
        let check_unless_exited = async {
            tokio::select! {
                checked = check => checked,
                Err(why) = until_exit(node) => Err(why),
            }
        };
        site.wait("reading the restored node", check_unless_exited).await
    }

    async fn replace(&mut self, node: Id) -> Result<(), String> {
        self.site.cluster.nodes.processes.kill(node)?;
        self.site.mount_empty_disk(node)?;
        let cluster = &mut self.site.cluster;
        cluster.nodes.start(node, true, &cluster.network)?;
        let client = cluster.client.clone();
        for operation in [cluster.replacement(node), Operation::Promote { node }] {
            let operate = async { Ok(self.requests.insist(|| client.operate(operation.clone())).await) };
            self.site.wait(&format!("replacing node {node}"), operate).await?;
            self.site.until_caught_up().await?;
        }
        Ok(())
    }

    async fn install(&mut self, node: Id) -> Result<(), String> {
        // After a kill, sled would discard the data that the snapshot is to replace.
        self.site.cluster.nodes.processes.stop(node, STOP_TIMEOUT).await?;
        let installs = self.site.cluster.nodes.installs(node);
        let rows = self.data.small.sample();
        self.site.wait("writing while a follower is down", self.data.small.put(&self.requests, &rows)).await?;
        let (missed, _) = self.site.until_written().await?;
        // Either of the others can be the leader when the node returns.
        for other in self.site.cluster.nodes.ids().into_iter().filter(|id| *id != node) {
            let address = self.site.cluster.nodes.address(other).to_owned();
            let requests = &self.requests;
            let purge = async {
                loop {
                    sleep(PURGE_PAUSE).await;
                    if requests.insist(|| requests.client.status_of(&address)).await.purged >= missed {
                        return Ok(());
                    }
                    requests.insist(|| requests.client.make_snapshot_of(&address)).await;
                }
            };
            self.site.wait(&format!("waiting for node {other} to purge its log"), purge).await?;
        }
        self.site.cluster.start_all()?;
        let what = format!("waiting for node {node} to install a snapshot");
        self.site.until_status(&what, node, |status| status.applied >= missed).await?;
        self.site.until_caught_up().await?;
        if self.site.cluster.nodes.installs(node) == installs {
            return Err(format!("node {node} has caught up without logging that it installed a snapshot"));
        }
        Ok(())
    }

    async fn replay(&mut self, follower: Id) -> Result<(), String> {
        self.site.cluster.nodes.processes.kill(follower)?;
        let rows = self.data.large.rows();
        self.site.wait("deleting key by key", self.data.large.change(&self.requests, Change::Delete, &rows, 1)).await?;
        self.site.cluster.kill_all()?;
        self.site.cluster.start_all()
    }

    async fn shrink(&mut self) -> Result<(), String> {
        let rows = self.data.large.rows();
        let txn = self.data.large.change(&self.requests, Change::Shrink, &rows, rows.len());
        self.site.wait("overwriting in one transaction", txn).await
    }

    async fn delete(&mut self) -> Result<(), String> {
        for table in [&mut self.data.small, &mut self.data.medium, &mut self.data.large] {
            self.site.wait("deleting a range", table.clear(&self.requests)).await?;
        }
        Ok(())
    }
}

/// The background client. It checks each key before and after it overwrites it.
async fn read_and_write(mut table: Table, requests: &Requests, is_done: &Cell<bool>) -> Result<Table, String> {
    for row in table.rows().into_iter().cycle().take_while(|_| !is_done.get()) {
        table.check_row(requests, row).await?;
        table.put(requests, &[row]).await?;
        table.check_row(requests, row).await?;
        sleep(BACKGROUND_PAUSE).await;
    }
    Ok(table)
}

async fn check_node(
    site: &mut Site,
    node: Id,
    tables: impl IntoIterator<Item = &Table>,
    scan: Scan,
) -> Result<(), String> {
    let requests = site.requests_to(site.cluster.nodes.address(node))?;
    let what = match scan {
        Scan::Ascending => format!("reading node {node}"),
        Scan::Descending => format!("reading node {node} in descending order"),
        Scan::AtRevision(revision) => format!("reading node {node} at revision {revision}"),
    };
    site.wait(&what, check_tables(&requests, tables, scan)).await
}

async fn check_tables(requests: &Requests, tables: impl IntoIterator<Item = &Table>, scan: Scan) -> Result<(), String> {
    for table in tables {
        table.check(requests, scan).await?;
    }
    Ok(())
}

/// Fails unless the process exits with 0.
async fn until_exit(mut child: Child) -> Result<(), String> {
    // A node exits when its input is closed, which waiting would do.
    let _input = child.stdin.take();
    let output = child.wait_with_output().await.map_err(|error| error.to_string())?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim())),
    }
}
