//! Restores one node of a new cluster from an archive.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use d_engine_core::{Error, KEY_VALUE_MACHINE, LogId, Member, MemberKind, Membership, UNNAMED_MACHINE};
use tokio::runtime::Handle;

use super::data_check::{DataCheck, read_data};
use super::{Making, NodeStores, RebuildError, Revisions, abandon, blocking, claim};
use crate::NodeId;
use crate::data_dir::cluster_id::{Facts, restored_incarnation};
use crate::data_dir::location;
use crate::data_dir::machine_name::{self, has_access_control, is_in_memory_snapshot, is_store_snapshot};
use crate::data_dir::restore_marker::{self, RESTORING};
use crate::machine::position::install_snapshot;
use crate::snapshots::archive::Archive;
use crate::snapshots::store::{Record, SnapshotStore};
use crate::start::recover::boot;

/// The parameters of a restore: the node to create and the members of its new cluster.
///
/// Each node is restored separately, on its own machine. Nodes that are restored with the same archive, members and cluster name form one
/// cluster. Each votes only once it has heard from all the others, or has caught up with a leader, so restoring a node again is safe.
/// A node that is restored alone always founds a different cluster.
#[derive(Debug, Clone)]
pub struct Restore {
    node: NodeId,
    members: Vec<(NodeId, String)>,
    name: String,
    access_off: bool,
    allows_damage: bool,
    revisions: Revisions,
}

/// The result of [`restore()`] or [`adopt()`](super::adopt()).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct NewCluster {
    /// The id of the new cluster.
    pub cluster: u128,
    /// The last entry included in the restored or adopted state.
    pub at: LogId,
    /// What was done with the revisions.
    pub revisions: Revisions,
    /// The state machine has not confirmed the data of an adopted database, or of a snapshot that is a directory; see [`DataCheck`].
    pub is_unverified: bool,
    /// The [number of items](d_engine_core::StateMachine::len) in an adopted database. `None` after a restore.
    pub items: Option<usize>,
}

impl Restore {
    /// Describes node `node` of a new cluster whose voters are `members`, given as `(id, "host:port")` pairs.
    pub fn new(node: NodeId, members: impl IntoIterator<Item = (NodeId, impl Into<String>)>) -> Self {
        let mut members: Vec<_> = members.into_iter().map(|(node, address)| (node, address.into())).collect();
        members.sort();
        Self {
            node,
            members,
            name: String::new(),
            access_off: false,
            allows_damage: false,
            revisions: Revisions::default(),
        }
    }

    /// Sets a name that distinguishes this cluster from others restored from the same archive with the same members.
    #[must_use]
    pub fn cluster_name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// Turns access control off in the new cluster, for when no admin token is available. Existing users are kept.
    ///
    /// Use this option on all members or on none. Otherwise they form different clusters.
    #[must_use]
    pub fn access_off(mut self) -> Self {
        self.access_off = true;
        self
    }

    /// Restores the archive even if the state machine finds damage in its data, to salvage what is readable.
    #[must_use]
    pub fn allow_damage(mut self) -> Self {
        self.allows_damage = true;
        self
    }

    /// Selects what happens to the revisions. The default is [`Revisions::ShortJump`].
    ///
    /// Use the same value on all members. Otherwise they form different clusters.
    #[must_use]
    pub fn revisions(mut self, revisions: Revisions) -> Self {
        self.revisions = revisions;
        self
    }

    pub(super) fn check(&self) -> Result<(), RebuildError> {
        let fail = |why: String| Err(RebuildError::Members { why });
        if !self.members.iter().any(|(node, _)| *node == self.node) {
            let list: Vec<_> = self.members.iter().map(|(node, _)| node.to_string()).collect();
            return fail(format!(
                "node {} is not in the list ({}); list every member, including this one",
                self.node,
                list.join(", ")
            ));
        }
        for (place, (node, address)) in self.members.iter().enumerate() {
            if *node == 0 {
                return fail("node ids must be 1 or more".to_owned());
            }
            let port = address.rsplit_once(':').filter(|(host, _)| !host.is_empty());
            if port.is_none_or(|(_, port)| port.parse::<u16>().map_or(true, |port| port == 0))
                || crate::config::has_placeholder(address)
                || crate::config::has_invalid_ip(address)
            {
                return fail(format!("invalid address {address:?} for node {node}; use host:port"));
            }
            if let Some((other, _)) = self.members[..place].iter().find(|(other, at)| other == node || at == address) {
                return fail(format!("duplicate id or address: node {node} at {address} conflicts with node {other}"));
            }
        }
        Ok(())
    }

    /// The configuration of the new cluster; the settings are the old one's.
    fn membership(&self, archive: &Archive) -> Result<Membership, RebuildError> {
        let mut facts = Facts::new("d-engine: id of a restored cluster, version 1");
        // A sole voter asks nobody, so it must not pass for a member of the cluster that an earlier restore has grown into.
        if self.members.len() == 1 {
            facts.add(&boot()?.cluster.to_le_bytes());
        }
        facts.add(archive.checksum().as_ref());
        for (node, address) in &self.members {
            facts.add(&node.to_le_bytes());
            facts.add(address.as_bytes());
        }
        facts.add(self.name.as_bytes());
        if self.access_off {
            facts.add(b"access control off");
        }
        match self.revisions {
            Revisions::Keep => {}
            Revisions::Jump | Revisions::ShortJump => facts.add(b"revision jump"),
            Revisions::Bump(by) => facts.add(format!("revision bump of {by}").as_bytes()),
        }
        let cluster = facts.id();
        let member = |(node, address): &(NodeId, String)| {
            Member::new(*node, restored_incarnation(cluster, *node), address, MemberKind::Voter)
        };
        let settings = archive.head().metadata.membership.settings;
        Ok(Membership::new(cluster, self.members.iter().map(member).collect(), settings))
    }
}

/// Restores an archive into `dir`, creating the data directory of one node of a new cluster.
///
/// `dir` must not exist, or be empty except for empty volumes. `open` must open empty stores of the kind that the node will later be started
/// with. Restore each of the other members with a separate call. The directory is durable when this returns.
///
/// # Errors
/// Fails if the request, the archive or the directory is invalid, if a different state machine wrote the archive, or on an I/O error. The
/// directory is then left as it was.
///
/// A crash or power failure during the restore leaves a file named `RESTORING` in the directory. You must delete such a directory before
/// you can start a node in it or restore into it again.
///
/// # Cancel safety
/// Once started, the restore continues on a blocking thread even if the future is dropped.
pub async fn restore(
    archive: Archive,
    dir: impl Into<PathBuf>,
    request: Restore,
    open: impl FnOnce(&Path) -> Result<NodeStores, Error> + Send + 'static,
) -> Result<NewCluster, RebuildError> {
    let (dir, runtime) = (dir.into(), Handle::current());
    blocking(move || {
        request.check()?;
        let (found, known) = (archive.head().metadata.membership.settings.feature_level, d_engine_raft::FEATURE_LEVEL);
        if found > known {
            return Err(RebuildError::TooNew { found, known });
        }
        let has_existed = dir.exists();
        let membership = request.membership(&archive)?;
        claim(&dir)?;
        let mut created = None;
        let made = NodeStores::open_new(&dir, open).map_err(failed).and_then(|stores| {
            created = stores.created_in(&dir).map_err(failed)?;
            let making = Making { dir: &dir, stores, node: request.node, membership: &membership, runtime: &runtime };
            fill(making, archive, &request)
        });
        let made = made.and_then(|made| restore_marker::clear(&dir, RESTORING).map(|()| made).map_err(failed));
        made.inspect_err(|_| {
            if let Some(created) = created {
                created.discard();
            }
            abandon(&dir, has_existed);
        })
    })
    .await
}

fn failed(error: Error) -> RebuildError {
    RebuildError::storage("restoring the archive")(error)
}

/// Restores the archive unless a different state machine wrote it.
fn fill(making: Making<'_>, mut archive: Archive, request: &Restore) -> Result<NewCluster, RebuildError> {
    let machine = &making.stores.machine;
    if making.stores.is_volatile {
        return Err(failed(Error::invalid("cannot restore into a storage engine that is not persistent")));
    }
    machine.set_cluster(making.membership.cluster);
    let names = machine_name::of(making.dir, machine)?;
    let found = match archive.head().names.clone() {
        Some(names) => names.state_machine,
        // The key-value state machine finds out while it installs the snapshot, which saves a pass over it.
        None if names.state_machine != KEY_VALUE_MACHINE && is_store_snapshot(archive.snapshot().map_err(failed)?) => {
            KEY_VALUE_MACHINE.to_owned()
        }
        None => UNNAMED_MACHINE.to_owned(),
    };
    let is_certain = match found.as_str() {
        // A state machine that declares nothing may keep its data in the built-in one, but cannot check that one's users.
        KEY_VALUE_MACHINE => {
            machine.machine_name().is_some() || has_access_control(archive.snapshot().map_err(failed)?)
        }
        UNNAMED_MACHINE => false,
        _ => true,
    };
    let (is_readable, is_unnamed) = (names.may_read(&found), found == UNNAMED_MACHINE);
    let (path, wanted) = (archive.path().display().to_string(), names.state_machine.clone());
    let other_machine = RebuildError::OtherMachine { archive: path, found, wanted };
    if is_certain && !is_readable {
        return Err(other_machine);
    }
    machine.check_version("the archive", archive.head().metadata.needed_version.unwrap_or(1)).map_err(failed)?;
    let (snapshots, record, path) = copy_snapshot(&making, &mut archive).map_err(failed)?;
    // The data is read below, where the request may allow damage.
    if let Some(link) = machine.link() {
        link.accept_unread_snapshots();
    }
    match making.runtime.block_on(install_snapshot(machine, &record.metadata, path)) {
        // The checksums show that these are the bytes that some state machine wrote.
        Err(Error::Corrupt { place, .. }) if is_unnamed || !is_readable => {
            tracing::info!(why = place, "the state machine cannot read the archive's snapshot");
            return Err(other_machine);
        }
        // To the key-value state machine, the keys of such a snapshot seem to come from a newer version.
        Err(Error::Unsupported { .. }) if !is_readable && archive.snapshot().is_ok_and(is_in_memory_snapshot) => {
            return Err(other_machine);
        }
        installed => installed.map_err(failed)?,
    }
    let found = if record.metadata.is_directory { read_data(machine) } else { DataCheck::Verified };
    if let DataCheck::Damaged(why) = &found
        && !request.allows_damage
    {
        return Err(RebuildError::DamagedArchive { archive: archive.path().display().to_string(), why: why.clone() });
    }
    let (cluster, revisions) = (making.membership.cluster, request.revisions.for_machine(machine));
    let mut at = record.at();
    if request.access_off || revisions != Revisions::Keep {
        making.adjust(request.access_off, revisions).map_err(failed)?;
        at = making.take_snapshot(&snapshots, at).map_err(failed)?;
    }
    if request.members.len() > 1 {
        // An earlier restore may have created the same member.
        location::mark_as_replacement(making.dir).map_err(failed)?;
    }
    making.finish(at, at.term, &names.state_machine).map_err(failed)?;
    Ok(NewCluster { cluster, at, revisions, is_unverified: found != DataCheck::Verified, items: None })
}

/// Copies the archive's snapshot into the new directory's snapshot store.
fn copy_snapshot(making: &Making<'_>, archive: &mut Archive) -> Result<(SnapshotStore, Arc<Record>, PathBuf), Error> {
    let snapshots = making.snapshots()?;
    snapshots.require_version(archive.head().metadata.needed_version.unwrap_or(1));
    let path = archive.extract(&snapshots.begin_build()?)?;
    let head = archive.head();
    let record = making.keep(&snapshots, head.metadata.last_included, head.metadata.checksum)?;
    if record.digest != head.digest {
        return Err(Error::corrupt(format!("{}: the file changed after it was verified", archive.path().display())));
    }
    let (record, path) = snapshots.newest_path().unwrap_or((record, path));
    Ok((snapshots, record, path))
}
