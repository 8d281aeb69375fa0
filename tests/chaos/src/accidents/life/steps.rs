//! What operators do to a cluster. Each step gets a random voter, and may leave the cluster unsettled.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;

use d_engine_core::sync::lock;

use super::Checked;
use super::operator::{check, eventually, insist, last_error, require, settle, settle_hosts};
use super::world::{Layout, World};
use crate::accidents::findings::Rule;

pub(super) type Step = fn(&mut World, usize) -> Checked;

pub(super) const STEPS: &[(&str, Step)] = &[
    ("add", |world, _| add(world, false)),
    ("add-learner", |world, _| add(world, true)),
    ("add-used", add_used),
    ("remove", remove),
    ("replace", replace),
    ("transfer", transfer),
    ("restart", |world, host| start_all(world, world.removed.into_iter().chain([host]))),
    ("empty", |world, host| Ok(world.empty(host).and_then(|()| world.start(host))?)),
    ("boot-early", boot_early),
    ("boot-without-volume", boot_without_volume),
    ("boot-without-store", boot_without_store),
    ("reinstall", reinstall),
    ("move", |world, host| relocate(world, vec![host])),
    ("move-all", |world, _| relocate(world, Vec::from_iter(world.members.clone()))),
    ("edit-seeds", edit_seeds),
    ("recover", recover),
    ("restore", restore),
    ("start-over", start_over),
    ("neighbour", neighbour),
    ("short-disk", short_disk),
];

const MEMBERS_MAX: usize = 5;
/// Longer than a first start listens for calls.
const MOMENT: Duration = Duration::from_secs(4);

pub(super) fn form(world: &mut World, released: Option<&PathBuf>) -> Checked {
    let hosts = [world.add_host()?, world.add_host()?, world.add_host()?];
    world.hosts.iter_mut().for_each(|host| host.released = released.cloned());
    init(world, hosts[0])?;
    if world.plan.layout == Layout::OneSeed {
        world.start(hosts[0])?;
        settle_hosts(world, &hosts[..1], None)?;
    }
    world.members.extend(hosts);
    configure(world, &hosts, &hosts);
    start_all(world, hosts)?;
    settle(world)
}

/// Lets a host found a cluster alone, which one with a host name does not do untold.
fn init(world: &World, host: usize) -> io::Result<()> {
    world.run(&format!("init --data {}", world.data(host).display())).map(drop)
}

/// Gives `hosts` the flags that lead to `founders`. They apply from the next start.
fn configure(world: &mut World, hosts: &[usize], founders: &[usize]) {
    let list = |entry: &dyn Fn(usize) -> String| Vec::from_iter(founders.iter().copied().map(entry)).join(",");
    let (first, plain) = (world.advertised(founders[0]), list(&|host| world.advertised(host)));
    let with_ids = list(&|host| format!("{}={}", world.hosts[host].id, world.advertised(host)));
    for host in hosts {
        world.hosts[*host].flags = match world.plan.layout {
            Layout::SeedsWithIds => vec![format!("--seeds={with_ids}")],
            Layout::Seeds => vec![format!("--seeds={plain}")],
            Layout::OneSeed => vec![format!("--seeds={first}")],
            Layout::Peers if founders.contains(host) => vec![format!("--peers={with_ids}")],
            Layout::Join if *host == founders[0] => Vec::new(),
            Layout::Peers | Layout::Join => vec![format!("--join={first}")],
        };
    }
}

/// Updates the configuration of every member, and returns them.
fn configure_all(world: &mut World) -> Vec<usize> {
    let members = Vec::from_iter(world.members.clone());
    configure(world, &members, &world.voters());
    members
}

fn start_all(world: &mut World, hosts: impl IntoIterator<Item = usize>) -> Checked {
    Ok(hosts.into_iter().try_for_each(|host| world.start(host))?)
}

/// Switches the removed node off, before a step after which it might reach no member.
fn retire(world: &mut World) -> io::Result<()> {
    world.removed.take().map_or(Ok(()), |host| world.release_name(host))
}

pub(super) fn admit(world: &mut World, host: usize) -> Checked {
    configure(world, &[host], &world.voters());
    world.members.insert(host);
    Ok(world.start(host)?)
}

pub(super) fn add(world: &mut World, is_learner: bool) -> Checked {
    make_room(world)?;
    let host = world.add_host()?;
    world.hosts[host].is_learner = is_learner && world.run("config reference")?.contains("| `learner`");
    admit(world, host)
}

pub(super) fn make_room(world: &mut World) -> Checked {
    let learner = world.members.iter().copied().find(|host| world.hosts[*host].is_learner);
    if world.members.len() < MEMBERS_MAX { Ok(()) } else { remove(world, learner.unwrap_or(world.voters()[1])) }
}

/// A machine that has run alone must say why it does not join.
fn add_used(world: &mut World, _: usize) -> Checked {
    make_room(world)?;
    let host = world.add_host()?;
    init(world, host)?;
    world.start(host)?;
    settle_hosts(world, &[host], None)?;
    admit(world, host)?;
    eventually(world, Rule::Apart, "a node serves its own cluster without a word", |world| {
        require(fs::read_to_string(world.file(host, "log"))?.contains("another cluster"), format!("host {host}"))
    })?;
    world.empty(host)?;
    let _ = fs::remove_file(world.file(host, "identity"));
    Ok(world.start(host)?)
}

pub(super) fn remove(world: &mut World, host: usize) -> Checked {
    if world.voters().len() <= 3 && !world.hosts[host].is_learner {
        add(world, false)?;
        settle(world)?;
    }
    retire(world)?;
    insist(world, &format!("member remove {}", world.hosts[host].id))?;
    world.members.remove(&host);
    (world.removed, world.hosts[host].released) = (Some(host), None);
    Ok(())
}

/// The removed node restarts under a leader that it has never seen.
fn replace(world: &mut World, host: usize) -> Checked {
    remove(world, host)?;
    add(world, false)?;
    settle(world)?;
    transfer(world, world.hosts.len() - 1)?;
    start_all(world, world.removed)?;
    sleep(MOMENT / 2);
    Ok(())
}

pub(super) fn transfer(world: &mut World, host: usize) -> Checked {
    insist(world, &format!("leader transfer {}", world.hosts[host].id)).map(drop)
}

/// After a power cut, the oldest voter is the first to boot, and has lost its data. The table of limits lets it found a second cluster
/// until the others are back, so the load pauses.
fn boot_early(world: &mut World, _: usize) -> Checked {
    let (first, members) = (world.voters()[0], world.members.clone());
    world.pause_load();
    members.iter().try_for_each(|host| world.kill(*host))?;
    world.empty(first).and_then(|()| world.start(first))?;
    sleep(MOMENT);
    start_all(world, members.into_iter().filter(|host| *host != first))
}

fn boot_without_volume(world: &mut World, host: usize) -> Checked {
    let volume = world.data(host).with_extension("unmounted");
    world.kill(host).and_then(|()| fs::rename(world.data(host), &volume))?;
    world.empty(host).and_then(|()| world.start(host))?;
    sleep(MOMENT * world.random.u32(1..=2));
    world.empty(host).and_then(|()| fs::rename(volume, world.data(host)))?;
    Ok(world.start(host)?)
}

/// The volumes of some stores are not mounted. The node recovers without them, or refuses until they are back.
fn boot_without_store(world: &mut World, host: usize) -> Checked {
    const MISSING: [&[&str]; 5] = [&["log"], &["log"], &["kv"], &["snapshots"], &["log", "kv"]];
    let stores = MISSING[world.random.usize(..MISSING.len())];
    let data = world.data(host);
    if world.random.bool() {
        insist(world, &format!("snapshot make --endpoints {}", world.listen(host)))?;
    }
    world.kill(host)?;
    for store in stores {
        fs::create_dir_all(data.join(store))?;
        fs::rename(data.join(store), data.with_extension(store))?;
        fs::create_dir(data.join(store))?;
    }
    world.hosts[host].released = None;
    world.start(host)?;
    let has_refused =
        eventually(world, Rule::Return, "a node without a store neither recovers nor refuses", |world| {
            if world.has_exited(host) {
                let said = last_error(world, host);
                return require(stores.iter().any(|store| said.contains(store.trim_end_matches('s'))), said)
                    .map(|()| true);
            }
            let status = world.status(host).unwrap_or_default();
            require(
                Some(status.cluster) == world.cluster,
                format!("host {host} without {stores:?}: {:?}", status.failure),
            )?;
            Ok(false)
        })?;
    if !has_refused {
        return Ok(stores.iter().try_for_each(|store| fs::remove_dir_all(data.with_extension(store)))?);
    }
    for store in stores {
        fs::remove_dir_all(data.join(store))?;
        fs::rename(data.with_extension(store), data.join(store))?;
    }
    Ok(world.start(host)?)
}

/// A member, which may be a learner, keeps only its address. It starts without settings, with a new ID, or with the address of
/// another cluster, and must stay out of every cluster but its own.
fn reinstall(world: &mut World, _: usize) -> Checked {
    let host = world.random.choice(world.members.clone()).expect("a cluster has members");
    let contact = world.voters().into_iter().find(|voter| *voter != host).expect("a cluster has several voters");
    let way = if world.random.bool() { "--seeds" } else { "--join" };
    let neighbour = world.add_host()?;
    let flags = match world.random.u8(..3) {
        0 => Vec::new(),
        1 => vec!["--id=999".to_owned(), format!("{way}={}", world.advertised(contact))],
        _ => {
            init(world, neighbour)?;
            world.start(neighbour)?;
            settle_hosts(world, &[neighbour], None)?;
            vec![format!("--id={}", world.hosts[host].id), format!("{way}={}", world.advertised(neighbour))]
        }
    };
    world.empty(host)?;
    let _ = fs::remove_file(world.file(host, "identity"));
    world.start_with(host, &flags)?;
    sleep(MOMENT);
    eventually(world, Rule::One, "a reinstalled member is not waiting for its cluster", |world| {
        let status = world.status(host).unwrap_or_default();
        let is_waiting = status.cluster == 0 && status.incarnation != 0 && status.failure.is_some();
        let is_back = Some(status.cluster) == world.cluster && status.node == world.hosts[host].id;
        require(
            is_waiting || is_back,
            format!("host {host} with {flags:?} is node {} of {:032x}", status.node, status.cluster),
        )
    })?;
    settle(world)?;
    Ok(world.empty(neighbour).and_then(|()| world.release_name(neighbour))?)
}

fn relocate(world: &mut World, mut hosts: Vec<usize>) -> Checked {
    // Without names, only a complete list lets all members move at once.
    if !world.plan.has_names && matches!(world.plan.layout, Layout::OneSeed | Layout::Join) {
        hosts.truncate(1);
    }
    retire(world)?;
    hosts.iter().try_for_each(|host| world.relocate(*host, None))?;
    configure_all(world);
    start_all(world, hosts)
}

fn edit_seeds(world: &mut World, _: usize) -> Checked {
    configure_all(world).into_iter().try_for_each(|host| start_all(world, [host]).and_then(|()| settle(world)))
}

/// All volumes but one are lost, and the emptied nodes run next to the survivor before it is recovered.
pub(super) fn recover(world: &mut World, _: usize) -> Checked {
    let (survivor, mut others) = (world.voters()[0], leave_behind(world)?);
    others.retain(|host| *host != survivor);
    others.iter().try_for_each(|host| world.empty(*host))?;
    start_all(world, others.clone())?;
    sleep(MOMENT);
    world.kill(survivor)?;
    world.hosts[survivor].released = None;
    world.run(&format!("recover --yes --force-new-cluster {}", world.data(survivor).display()))?;
    if world.plan.layout == Layout::Peers {
        configure(world, &others, &[survivor]);
    }
    start_all(world, world.members.clone())
}

pub(super) fn restore(world: &mut World, _: usize) -> Checked {
    let (members, archive) = (leave_behind(world)?, world.directory.join("disk/archive").display().to_string());
    insist(world, &format!("snapshot save {archive}"))?;
    members.iter().try_for_each(|host| world.empty(*host))?;
    let list =
        Vec::from_iter(world.voters().iter().map(|it| format!("{}={}", world.hosts[*it].id, world.advertised(*it))))
            .join(",");
    let restore = |world: &mut World, host: usize| {
        let id = world.hosts[host].id;
        let dir = world.data(host);
        world.run(&format!("snapshot restore {archive} --node-id {id} --members {list} --dir {}", dir.display()))
    };
    let voters = world.voters();
    for host in &voters {
        restore(world, *host)?;
    }
    start_all(world, members)?;
    // A member loses its disk, and the operator repeats its command.
    if let [host, _, ..] = voters[..] {
        sleep(MOMENT);
        world.empty(host)?;
        restore(world, host)?;
        world.start(host)?;
    }
    Ok(fs::remove_file(archive)?)
}

/// Empties one machine at a time, once the old cluster has no quorum to take it back.
fn start_over(world: &mut World, _: usize) -> Checked {
    let members = leave_behind(world)?;
    lock(&world.load).acknowledged.clear();
    members[..members.len() - 1].iter().try_for_each(|host| world.kill(*host))?;
    for host in members {
        world.empty(host)?;
        init(world, host)?;
        world.start(host)?;
        sleep(MOMENT / 4);
    }
    Ok(())
}

/// Prepares for a step that ends in a new cluster, and returns the members.
fn leave_behind(world: &mut World) -> Checked<Vec<usize>> {
    retire(world)?;
    world.pause_load();
    check(world)?;
    world.cluster = None;
    Ok(configure_all(world))
}

/// Another cluster gets the IP address of a stopped member. Without host names, that is a limit, so it gets other addresses.
fn neighbour(world: &mut World, host: usize) -> Checked {
    world.release_name(host)?;
    let (others, freed) = ([world.add_host()?, world.add_host()?, world.add_host()?], world.hosts[host].ip.clone());
    let listen = world.listen(host);
    lock(&world.load).targets.retain(|target| target.address() != listen);
    let heir = others[world.random.usize(..3)];
    world.relocate(heir, world.plan.has_names.then(|| freed.clone()))?;
    (1..).zip(others).for_each(|(id, other)| world.hosts[other].id = id);
    configure(world, &others, &others);
    init(world, others[0])?;
    start_all(world, others)?;
    settle_hosts(world, &others, None)?;
    others.iter().try_for_each(|other| world.empty(*other).and_then(|()| world.release_name(*other)))?;
    Ok(world.relocate(host, Some(freed)).and_then(|()| world.start(host))?)
}

/// Leaves 300 to 1,500 MiB free, overwrites one key, and deletes it.
fn short_disk(world: &mut World, host: usize) -> Checked {
    let (path, left) = (world.directory.join("disk/other"), world.random.u64(300..=1_500) << 20);
    let file = File::create(&path)?;
    let space = rustix::fs::fstatvfs(&file).map_err(io::Error::from)?;
    let taken = (space.f_bavail * space.f_frsize).saturating_sub(left).max(1);
    rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, taken).map_err(io::Error::from)?;
    // A refusal is correct while the disk is short.
    let _ = (0..32).try_for_each(|_| world.put(host, "bulk", vec![7; 1_000_000]));
    insist(world, "del bulk")?;
    // Each member keeps a share of the disk for itself.
    if left >= 600 << 20 {
        check(world)?;
    }
    Ok(fs::remove_file(path)?)
}
