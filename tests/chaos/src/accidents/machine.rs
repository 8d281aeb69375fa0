//! One machine: a disk, a node's process, and a service manager that restarts it as the units in `deploy/` do.

use std::fs::{self, File};
use std::io::{self, BufRead as _};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitStatus};
use std::thread::sleep;
use std::time::{Duration, Instant};

use d_engine_core::directory::copy_dir;
use d_engine_harness::processes::{Lifetime, Process};

use super::copies::copy_blocks;
use super::rig::{Rig, storage_options};
use super::tmpfs::Tmpfs;
use crate::network::{self, Id};
use crate::nodes::with_memory_limit;
use crate::shim::{Switch, Switches};

const RESTART_AFTER: Duration = Duration::from_secs(1);
/// The exit code for a wrong configuration, after which the node is not restarted.
const USAGE: i32 = 2;
/// A node that has not shut down by then is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct Machine {
    /// Differs from the machine's number if the machine is a clone.
    pub(super) node: Id,
    /// Clients connect here.
    pub(super) listen: String,
    /// The proxy to which peers connect.
    pub(super) advertised: String,
    pub(super) flags: Vec<String>,
    /// Settings that only this machine has.
    odd_settings: &'static [&'static str],
    pub(super) memory_mib: Option<u64>,
    pub(super) switches: Switches,
    number: Id,
    directory: PathBuf,
    process: Option<Process>,
    /// When the service manager starts the node, unless it runs or must not be restarted.
    start_at: Option<Instant>,
    /// The number of accidents that keep the machine off.
    outages: u32,
    is_frozen: bool,
    /// The volumes that are missing or hidden by another one.
    covered: Vec<PathBuf>,
    moves: u32,
    /// After `process`, so that it is unmounted when the node has exited.
    tmpfs: Option<Tmpfs>,
}

impl Machine {
    /// A machine whose files are in `directory`. It starts at the first [`Machine::supervise`].
    pub(super) fn new(number: Id, directory: PathBuf, listen: u16, advertised: u16) -> io::Result<Self> {
        fs::create_dir_all(directory.join("disk"))?;
        Ok(Self {
            node: number,
            listen: format!("127.0.0.1:{listen}"),
            advertised: format!("{}:{advertised}", network::machine_address(number)),
            flags: Vec::new(),
            odd_settings: &[],
            memory_mib: None,
            switches: Switches::create(directory.join("switches"))?,
            number,
            directory,
            process: None,
            start_at: Some(Instant::now()),
            outages: 0,
            is_frozen: false,
            covered: Vec::new(),
            moves: 0,
            tmpfs: None,
        })
    }

    /// Starts the node if that is due. Returns its exit status, once, if it has exited without being asked to.
    pub(super) fn supervise(&mut self, rig: &Rig) -> io::Result<Option<ExitStatus>> {
        if let Some(status) = self.process.as_mut().and_then(Process::ended) {
            self.process = None;
            let restarts = !status.success() && status.code() != Some(USAGE);
            self.start_at = restarts.then(|| Instant::now() + RESTART_AFTER);
            return Ok(Some(status));
        }
        if self.outages == 0 && self.start_at.take_if(|at| *at <= Instant::now()).is_some() {
            let process = Process::start(self.command(rig), &self.log(), Lifetime::WithParent)?;
            process.pause(self.is_frozen)?;
            self.process = Some(process);
        }
        Ok(None)
    }

    fn command(&self, rig: &Rig) -> Command {
        let mut command = Command::new(&rig.program);
        command.args(["serve", "--listen", &self.listen, "--data"]).arg(self.data());
        if !self.flags.iter().any(|flag| flag.starts_with("--seeds=")) {
            command.arg(format!("--id={}", self.node));
        }
        command.args(["--advertise", &self.advertised, "--exit-with-parent", "--log", "info"]).args(&self.flags);
        command.args(self.odd_settings.iter().flat_map(|setting| ["--set", setting]));
        if rig.has_identity_file {
            command.arg("--set").arg(format!("node.identity_file={}", self.identity_file().display()));
        }
        if let Some(mib) = self.memory_mib {
            command = with_memory_limit(&command, mib);
        }
        self.switches.preload(command.env_clear().envs(storage_options()), &self.disk());
        command.env("CHAOS_ADDRESS", network::machine_address(self.number).to_string());
        command
    }

    pub(super) fn data(&self) -> PathBuf {
        self.disk().join("data")
    }

    pub(super) fn log(&self) -> PathBuf {
        self.directory.join("log")
    }

    pub(super) fn has_logged(&self, is_meant: impl Fn(&str) -> bool) -> bool {
        String::from_utf8_lossy(&fs::read(self.log()).unwrap_or_default()).lines().any(is_meant)
    }

    /// The latest error with which the node has exited.
    pub(super) fn last_error(&self) -> Option<String> {
        let log = fs::read(self.log()).ok()?;
        String::from_utf8_lossy(&log).lines().rfind(|line| line.starts_with("error")).map(str::to_owned)
    }

    fn disk(&self) -> PathBuf {
        self.directory.join("disk")
    }

    fn identity_file(&self) -> PathBuf {
        self.directory.join("identity")
    }

    pub(super) fn process(&self) -> Option<&Process> {
        self.process.as_ref()
    }

    /// Kills the node. The next [`Machine::supervise`] restarts it.
    pub(super) fn kill(&mut self) -> io::Result<()> {
        self.start_at = Some(Instant::now());
        self.process.take().map_or(Ok(()), |mut process| process.kill())
    }

    /// Like [`Machine::kill`], but lets the node shut down if it can.
    pub(super) fn stop(&mut self) -> io::Result<()> {
        let can_shut_down =
            !self.is_frozen && !self.switches.is_on(Switch::Stalled) && !self.switches.is_on(Switch::StalledData);
        if let Some(process) = self.process.as_mut().filter(|_| can_shut_down) {
            process.terminate();
            let started = Instant::now();
            while process.ended().is_none() && started.elapsed() < STOP_TIMEOUT {
                sleep(Duration::from_millis(20));
            }
        }
        self.kill()
    }

    /// Restarts the node with settings that only this machine has.
    pub(super) fn reconfigure(&mut self, settings: &'static [&'static str]) -> io::Result<()> {
        self.odd_settings = settings;
        self.stop()
    }

    /// Kills the node, and keeps it down until [`Machine::power_on`].
    pub(super) fn power_off(&mut self) -> io::Result<()> {
        self.outages += 1;
        self.kill()
    }

    pub(super) fn power_on(&mut self) -> io::Result<()> {
        self.outages = self.outages.checked_sub(1).ok_or_else(|| io::Error::other("the machine is not off"))?;
        Ok(())
    }

    pub(super) fn is_off(&self) -> bool {
        self.outages > 0
    }

    pub(super) fn freeze(&mut self, is_frozen: bool) -> io::Result<()> {
        self.is_frozen = is_frozen;
        self.process.as_ref().map_or(Ok(()), |process| process.pause(is_frozen))
    }

    /// Puts an empty directory at the path of the data. Like a mount, this leaves open files as they are.
    pub(super) fn cover_volume(&mut self) -> io::Result<()> {
        let volume = self.move_data("covered")?;
        self.covered.push(volume);
        fs::create_dir_all(self.data())
    }

    /// Reverts the latest [`Machine::cover_volume`].
    pub(super) fn uncover_volume(&mut self) -> io::Result<()> {
        let volume = self.covered.pop().ok_or_else(|| io::Error::other("no volume is covered"))?;
        self.move_data("hidden")?;
        fs::rename(volume, self.data())
    }

    fn move_data(&mut self, name: &str) -> io::Result<PathBuf> {
        self.moves += 1;
        let moved = self.disk().join(format!("{name}-{}", self.moves));
        fs::create_dir_all(self.data())?;
        fs::rename(self.data(), &moved).map(|()| moved)
    }

    /// Kills the node and deletes its data.
    pub(super) fn empty_volume(&mut self) -> io::Result<()> {
        self.kill()?;
        unless_missing(fs::remove_dir_all(self.data()))?;
        fs::create_dir(self.data())
    }

    /// Also deletes what the node has stored outside its volume.
    pub(super) fn reinstall(&mut self) -> io::Result<()> {
        self.empty_volume()?;
        unless_missing(fs::remove_file(self.identity_file()))
    }

    /// Makes this machine a clone of one that is stopped.
    pub(super) fn copy_from(&mut self, original: &Self) -> io::Result<()> {
        (self.node, self.flags) = (original.node, original.flags.clone());
        unless_missing(fs::copy(original.identity_file(), self.identity_file()).map(drop))?;
        copy_blocks(&original.data(), &self.data())
    }

    /// Stops the node, and saves a copy of its key-value store under this name. False if it has none.
    pub(super) fn save_store(&mut self, name: &str) -> io::Result<bool> {
        self.stop()?;
        let store = self.data().join("kv");
        if !store.exists() {
            return Ok(false);
        }
        copy_dir(&store, &self.directory.join(name)).map(|()| true)
    }

    /// Stops the node, and replaces its key-value store with a saved one. The log and the snapshots stay.
    pub(super) fn restore_store(&mut self, name: &str) -> io::Result<()> {
        self.stop()?;
        unless_missing(fs::remove_dir_all(self.data().join("kv")))?;
        copy_dir(&self.directory.join(name), &self.data().join("kv"))
    }

    /// Takes a snapshot of the volume of a node that is stopped or frozen.
    pub(super) fn save_volume(&self) -> io::Result<()> {
        copy_blocks(&self.data(), &self.directory.join("saved-volume"))
    }

    /// Covers the volume of a node that is down with its saved copy.
    pub(super) fn restore_volume(&mut self) -> io::Result<()> {
        self.cover_volume()?;
        fs::rename(self.directory.join("saved-volume"), self.data())
    }

    /// Gives a machine that has not started yet a disk that can be filled.
    pub(super) fn mount_tmpfs(&mut self) -> io::Result<()> {
        self.tmpfs = Some(Tmpfs::mount(self.disk())?);
        Ok(())
    }

    pub(super) fn fill_disk(&mut self, is_full: bool) -> io::Result<()> {
        let tmpfs = self.tmpfs.as_ref().ok_or_else(|| io::Error::other("the disk is not a tmpfs"))?;
        if is_full { tmpfs.shrink() } else { tmpfs.grow() }
    }

    /// Fills the disk, and also takes the node's reserve, which would hold the little data of a trial.
    pub(super) fn exhaust_disk(&mut self) -> io::Result<()> {
        unless_missing(fs::remove_file(self.data().join("RESERVE")))?;
        self.fill_disk(true)
    }

    /// Flips a bit in the last byte of every copy of `value` in the node's memory. False if there is none.
    pub(super) fn flip_in_memory(&self, value: &[u8], bit: u8) -> io::Result<bool> {
        let (Some(pid), [first, .., last]) = (self.process().and_then(Process::pid), value) else { return Ok(false) };
        let memory = File::options().read(true).write(true).open(format!("/proc/{pid}/mem"))?;
        let mut is_found = false;
        for (start, end) in fs::read_to_string(format!("/proc/{pid}/maps"))?.lines().filter_map(writable_span) {
            let mut bytes = vec![0; (end - start) as usize];
            // The node may have unmapped it since.
            let Ok(()) = memory.read_exact_at(&mut bytes, start) else { continue };
            let mut rest = &bytes[..];
            // Unlike a loop over the bytes, this is fast in a debug build.
            while rest.skip_until(*first)? > 0 {
                if rest.starts_with(&value[1..]) {
                    let offset = bytes.len() - rest.len() + value.len() - 2;
                    memory.write_all_at(&[last ^ (1 << bit)], start + offset as u64)?;
                    is_found = true;
                }
            }
        }
        Ok(is_found)
    }
}

/// The addresses in a line of `/proc/PID/maps`, if it describes private, writable memory.
fn writable_span(line: &str) -> Option<(u64, u64)> {
    let (start, end) = line.split_once(" rw-p ")?.0.split_once('-')?;
    Some((u64::from_str_radix(start, 16).ok()?, u64::from_str_radix(end, 16).ok()?))
}

fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
