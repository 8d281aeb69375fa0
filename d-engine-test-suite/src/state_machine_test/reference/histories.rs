//! The steps of a state machine's histories.

use std::time::{Duration, UNIX_EPOCH};

use async_trait::async_trait;
use d_engine_core::{Entry, Error, SnapshotChecksum, StateMachine};
use fastrand::Rng;

use super::{ENTRIES, Machine, Reference, Script, digest, optional};
use crate::model::data::one_of;
use crate::model::histories::{self, Model, Step};
use crate::model::{Checked, Checking, Place};
use crate::state_machine_test::snapshots::{Files, Snapshot, collect, install, take, temporary};
use crate::suite::law::{Why, unwinding};

const WHY: Why =
    Why("replicas that have applied the same entries must have the same state, whatever else each has done");

pub(crate) fn check(place: &dyn Place<Machine>, script: Script) -> Checking<'_> {
    Box::pin(async move {
        let reference = Reference::record(WHY, place, script).await?;
        // A state that depends on the clock differs only once the clock has moved to the next second.
        let now = Duration::from_nanos(UNIX_EPOCH.elapsed().unwrap_or_default().subsec_nanos().into());
        std::thread::sleep(Duration::from_secs(1) - now);
        histories::check(&Histories(place, reference)).await
    })
}

struct Histories<'a>(&'a dyn Place<Machine>, Reference);

#[derive(Clone, Copy)]
enum Kind {
    Apply,
    ApplyOutOfOrder,
    Snapshot,
    ChangeUnderViews,
    Install,
    InstallMalformed,
    AbandonViews,
    Flush,
    Reset,
    Tick,
    Maintain,
    Reopen,
}

#[async_trait]
impl Model for Histories<'_> {
    type Kind = Kind;
    const KINDS: &'static [(Kind, usize)] = &[
        (Kind::Apply, 16),
        (Kind::ApplyOutOfOrder, 1),
        (Kind::Snapshot, 2),
        (Kind::ChangeUnderViews, 2),
        (Kind::Install, 5),
        (Kind::InstallMalformed, 2),
        (Kind::AbandonViews, 1),
        (Kind::Flush, 3),
        (Kind::Reset, 1),
        (Kind::Tick, 2),
        (Kind::Maintain, 2),
        (Kind::Reopen, 4),
    ];

    async fn replay(&self, steps: &[Step<Kind>], calls: &mut Vec<String>) -> Checked {
        let Self(place, reference) = self;
        let mut machine = place.open_empty(WHY).await?;
        let properties = optional::properties(WHY, &*machine)?;
        let mut run = Run { reference, calls, position: 0, recoverable: vec![0], snapshot: None, has_stopped: false };
        for step in steps {
            let random = &mut Rng::with_seed(step.seed);
            run.step(&*machine, step.kind, random).await?;
            if matches!(step.kind, Kind::Reopen) || std::mem::take(&mut run.has_stopped) {
                drop(machine);
                machine = match reference.script.is_volatile {
                    true => place.open_empty(WHY).await?,
                    false => place.reopen(WHY).await?,
                };
                run.recover(&*machine)?;
            }
            if step.is_observed {
                reference.observe(WHY, &*machine, run.position)?;
                WHY.equal("what the state machine declares", &optional::properties(WHY, &*machine)?, &properties)?;
            }
        }
        Ok(())
    }
}

struct Run<'a> {
    reference: &'a Reference,
    calls: &'a mut Vec<String>,
    position: usize,
    /// The positions since the last durable call.
    recoverable: Vec<usize>,
    /// The latest snapshot of this history, with its position.
    snapshot: Option<(usize, Snapshot)>,
    /// Whether decoding a malformed snapshot has panicked. That stops the node, which is safe.
    has_stopped: bool,
}

impl Run<'_> {
    async fn step(&mut self, machine: &dyn StateMachine, kind: Kind, random: &mut Rng) -> Checked {
        match kind {
            Kind::Apply => self.apply(machine, random).await?,
            Kind::ApplyOutOfOrder => {
                let Some(next) = self.reference.script.log.get(self.position..self.position + 3) else { return Ok(()) };
                let chunk = one_of(random, &[[1, 0, 2], [0, 2, 1], [0, 1, 1]]).map(|at| next[at].clone());
                self.calls.push("apply(entries out of order)".into());
                WHY.refused("a chunk that is out of order", machine.apply(chunk.into()).await, "an error", |_| true)?;
            }
            Kind::Snapshot => {
                self.calls.push("generate_snapshot_data()".into());
                self.snapshot = take(WHY, machine).await?.map(|snapshot| (self.position, snapshot));
            }
            Kind::ChangeUnderViews => self.change_under_views(machine, random).await?,
            Kind::Install => self.install(machine, random).await?,
            Kind::InstallMalformed => self.install_malformed(machine, random).await?,
            Kind::AbandonViews => {
                self.calls.push("drop a snapshot view, and cancel a digest".into());
                drop(WHY.ok("begin_snapshot()", machine.begin_snapshot())?);
                if let Some(view) = WHY.ok("begin_digest()", machine.begin_digest())?
                    && let Ok(digest) = view.digest(&mut |_| Err(Error::invalid("cancelled by the test suite")))
                {
                    let whole = self.reference.states[self.position].digest;
                    WHY.equal("a digest that succeeds although it was cancelled", Some(digest), whole)?;
                }
            }
            Kind::Flush => {
                self.calls.push("flush()".into());
                WHY.ok("flush()", machine.flush())?;
                self.recoverable = vec![self.position];
            }
            Kind::Reset => {
                self.calls.push("reset()".into());
                match machine.reset().await {
                    Err(Error::Unsupported { .. }) => {}
                    reset => (self.position, self.recoverable) = WHY.ok("reset()", reset).map(|()| (0, vec![0]))?,
                }
            }
            Kind::Tick => {
                self.calls.push("leadership() and due()".into());
                optional::tick(WHY, machine, Duration::from_secs(3_600 * self.calls.len() as u64), random)?;
            }
            Kind::Maintain => {
                self.calls.push("scrub(), release_space() and end_watches()".into());
                optional::scrub(machine, random.bool())?;
                optional::release_space(WHY, machine)?;
                optional::watch(WHY, machine)?;
            }
            Kind::Reopen if random.bool() => self.calls.push("reopen".into()),
            Kind::Reopen => {
                self.calls.push("stop() and reopen".into());
                WHY.ok("stop()", machine.stop())?;
            }
        }
        Ok(())
    }

    /// Some chunks are empty, and some start with applied entries or consist of them.
    async fn apply(&mut self, machine: &dyn StateMachine, random: &mut Rng) -> Checked {
        let from = self.position.saturating_sub(one_of(random, &[0, 0, 0, 1, 1, 4]));
        let to = ENTRIES.min(from + one_of(random, &[0, 1, 1, 1, 2, 3, 6, 15]));
        let mut chunk = self.reference.script.log[from..to].to_vec();
        for applied in chunk.iter_mut().take(self.position - from) {
            *applied = Entry::new(applied.index, applied.term, applied.kind, &self.reference.script.intruder);
        }
        let indexes: Vec<u64> = chunk.iter().map(|entry| entry.index).collect();
        self.calls.push(match chunk.len().min(self.position - from) {
            0 => format!("apply({indexes:?})"),
            applied => format!("apply({indexes:?}), which must skip {:?}", &indexes[..applied]),
        });
        // The first command is valid. A failing one need not pass the check.
        WHY.ok("check_command()", machine.check_command(&self.reference.script.log[0].data))?;
        let needed =
            WHY.ok("describe_command()", machine.describe_command(&self.reference.script.log[0].data))?.version;
        let version = machine.machine_version();
        let found = format!("version {version}, and a command that needs version {needed}");
        WHY.holds("machine_version() is at least the version that its commands need", needed <= version, found)?;
        let results = WHY.ok("apply()", machine.apply(chunk).await)?;
        WHY.equal("the list of indexes in the results", results.iter().map(|result| result.index).collect(), indexes)?;
        if to > self.position {
            let expected = &self.reference.results[self.position..to];
            WHY.equal("the result for the new entries", &results[self.position - from..], expected)?;
            self.recoverable.extend(self.position..=to);
            self.position = to;
        }
        Ok(())
    }

    async fn change_under_views(&mut self, machine: &dyn StateMachine, random: &mut Rng) -> Checked {
        self.calls.push("begin_snapshot() and begin_digest()".into());
        let (position, view) = (self.position, WHY.ok("begin_snapshot()", machine.begin_snapshot())?);
        let digest_view = WHY.ok("begin_digest()", machine.begin_digest())?;
        self.apply(machine, random).await?;
        if random.bool() {
            self.install(machine, random).await?;
        }
        self.calls.push("read both views".into());
        WHY.equal("the digest of the view", digest(WHY, digest_view)?, self.reference.states[position].digest)?;
        let Some(view) = view else { return Ok(()) };
        let (label, dir) = (self.reference.script.id_at(position), temporary(WHY)?);
        WHY.equal("SnapshotView::last_applied()", view.last_applied(), label)?;
        let checksum = WHY.ok("SnapshotView::write()", view.write(dir.path()))?;
        self.snapshot = Some((position, collect(WHY, dir, label, checksum)?));
        Ok(())
    }

    /// Installs a copy of a snapshot, which may be corrupt, and deletes the copy.
    async fn install(&mut self, machine: &dyn StateMachine, random: &mut Rng) -> Checked {
        let own = self.snapshot.as_ref().filter(|_| random.bool()).map(|(position, snapshot)| (position, snapshot));
        let Some((&position, snapshot)) = own.or(random.choice(&self.reference.snapshots)) else { return Ok(()) };
        let mut files = WHY.ok("reading a snapshot", snapshot.read())?;
        let largest = files.values_mut().max_by_key(|bytes| bytes.len());
        let corrupted = largest.filter(|bytes| random.u8(..4) == 0 && !bytes.is_empty());
        let is_corrupt = corrupted.is_some();
        let is_durable = random.u8(..3) > 0;
        if let Some(bytes) = corrupted {
            let at = random.usize(..bytes.len());
            // The checksum of a directory need not cover the contents.
            if snapshot.is_directory() { bytes.truncate(at) } else { bytes[at] ^= 1 }
        }
        let copy = WHY.ok("copying a snapshot", snapshot.received(&files))?;
        let metadata = &copy.metadata;
        let path = copy.path.clone();
        let method = if is_durable { "apply_snapshot_from_file" } else { "reload_snapshot" };
        let doing = format!("{method}({}{})", metadata.last_included, if is_corrupt { ", corrupt" } else { "" });
        self.calls.push(doing.clone());
        let installed = match is_durable {
            true => machine.apply_snapshot_from_file(metadata, path).await,
            false => machine.reload_snapshot(metadata, path).await,
        };
        if is_corrupt {
            return WHY.refused(&doing, installed, "an error", |_| true);
        }
        if is_durable {
            self.recoverable.clear();
        }
        self.recoverable.push(position);
        self.position = position;
        WHY.ok(&doing, installed)
    }

    /// Installs a snapshot that passes the first checks and fails later: its metadata is right, but the file is missing or incomplete.
    async fn install_malformed(&mut self, machine: &dyn StateMachine, random: &mut Rng) -> Checked {
        let Some((&position, snapshot)) = random.choice(&self.reference.snapshots) else { return Ok(()) };
        let (_, bytes) = WHY.ok("reading a snapshot", snapshot.read())?.pop_first().unwrap_or_default();
        let Snapshot { mut metadata, path, dir: _dir } =
            WHY.ok("creating a directory", snapshot.received(&Files::new()))?;
        if random.u8(..4) == 0 || snapshot.is_directory() || SnapshotChecksum::of(&bytes) != metadata.checksum {
            self.calls.push("apply_snapshot_from_file(a missing file)".into());
            let installed = machine.apply_snapshot_from_file(&metadata, path).await;
            return WHY.refused("a missing snapshot", installed, "an error", |_| true);
        }
        let part = &bytes[..one_of(random, &[0, bytes.len() / 2, bytes.len().saturating_sub(1)])];
        (metadata.size, metadata.checksum) = (part.len() as u64, SnapshotChecksum::of(part));
        WHY.ok("copying a snapshot", std::fs::write(&path, part).map_err(Error::from))?;
        let label = metadata.last_included;
        self.calls.push(format!("apply_snapshot_from_file({label}, truncated before its checksum was computed)"));
        let installed = unwinding(machine.apply_snapshot_from_file(&metadata, path)).await;
        self.has_stopped = installed.is_err();
        if let Ok(Ok(())) = installed {
            // In some formats, a prefix is the snapshot of another state.
            self.calls.push(format!("apply_snapshot_from_file({label})"));
            install(WHY, machine, snapshot).await?;
            (self.position, self.recoverable) = (position, vec![position]);
        }
        Ok(())
    }

    fn recover(&mut self, machine: &dyn StateMachine) -> Checked {
        let (script, found) = (&self.reference.script, machine.last_applied());
        if script.is_volatile {
            self.recoverable = vec![0];
        }
        self.position = *self.recoverable.iter().find(|at| script.id_at(**at) == found).ok_or_else(|| {
            let durable = script.id_at(self.recoverable[0]);
            WHY.violation(
                format!("last_applied() is {durable}, which was durable, or a later state"),
                found.to_string(),
            )
        })?;
        self.recoverable = vec![self.position];
        Ok(())
    }
}
