//! Assembles a node that has recovered, connects it to its peers, and starts its threads.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;

use d_engine_api::{Hello, PartNames};
use d_engine_core::MetaStore;
use d_engine_raft::{Input, NodeId, Status};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::open::Opened;
use super::ports::{Listener, hello};
use super::prepare::Prepared;
use super::{Environment, Setup, Started};
use crate::apply::checks::Checks;
use crate::apply::initial_state::MARK_INDEX;
use crate::apply::snapshots::{SnapshotParts, Snapshots};
use crate::apply::ticks::Ticks;
use crate::apply::worker::ApplyWorker;
use crate::apply::{Applier, ApplierParts, ApplyQueue};
use crate::backend::Storage;
use crate::consensus::{Consensus, ConsensusParts};
use crate::damage::Stage;
use crate::disk::hard_state::RememberedMeta;
use crate::disk::writer::Writer;
use crate::disk::{Disk, DiskQueue};
use crate::event_loop::{Bounds, EventLoop};
use crate::machine::Machine;
use crate::machine::files::StateFiles;
use crate::metrics::Work;
use crate::node_core::{self, NodeParts, Running, Scrubbed, StandingTask, Startup};
use crate::shutdown::Shutdown;
use crate::standing::survey::Others;
use crate::transport::in_process::{InProcess, LocalRouter};
#[cfg(feature = "server")]
use crate::transport::tcp::Tcp;
use crate::transport::{Alone, Transport};
use crate::util::queue::Queue;
use crate::util::threads::spawn;
use crate::view::View;
use crate::view::versions::Versions;
use crate::{NodeConfig, StartupError};

/// Must be called within a tokio runtime that outlives the node.
pub(super) fn launch(setup: Setup, prepared: Prepared, listener: Option<Listener>, can_be_called: bool) -> Started {
    let Setup { config, layout, expected, stores, is_machine_given, environment } = setup;
    let Opened { storage, machine, dir, store_dirs, own_stores, claims, .. } = stores;
    let Storage { log, is_volatile, survives_power_loss, never_waits, .. } = storage;
    let Environment { shutdown, router, clock, disk_delay, .. } = environment;
    let Prepared { recovered, meta: remembered, journal, versions, initial_state, replay_guard, location } = prepared;
    let meta: Arc<dyn MetaStore> = Arc::<RememberedMeta>::clone(&remembered);
    let (core, snapshots, names) = (recovered.core, recovered.snapshots, recovered.names);
    let applied = Arc::new(AtomicU64::new(recovered.applied.at.index));
    let bounds = Bounds {
        calls: config.limits.max_inflight_proposals,
        bytes: config.limits.max_inflight_bytes,
        messages: config.limits.max_waiting_messages,
    };
    let events = Arc::new(EventLoop::new(bounds).with_journal(journal));
    if let Some(why) = &recovered.ahead {
        events.mark_ahead(core.status(clock.now()).identity, why);
    }
    let view = first_view(&config, &machine, core.status(clock.now()), versions);
    if let Some(dir) = &dir {
        view.promotions.open(dir);
    }
    let outline = initial_state.as_ref().map(|initial| initial.own);
    view.note_initial_digest(outline.map(|outline| outline.summary()));
    let first_mark = outline.filter(|_| view.status().last.index + 1 < MARK_INDEX).map(|outline| outline.to_mark());
    let work = Arc::new(Work::default());
    let rejoining = recovered.repair.filter(|marker| marker.stage == Stage::Rejoining);
    let may_rejoin = rejoining.is_some() || config.repair.automatic && view.status().identity.cluster == 0;
    let mut state_files = StateFiles::new(dir.as_ref().map(|dir| dir.path().to_path_buf()), Arc::clone(&snapshots));
    state_files.own_stores = own_stores;
    state_files.claims = claims;
    state_files.copies_snapshots = machine.link().is_some_and(|link| link.copies_snapshots);
    state_files.is_given = is_machine_given;
    let node = Arc::new_cyclic(|node| {
        Running::new(NodeParts {
            transport: connect(node, &events, &view, router.clone(), &config, names.clone(), listener),
            voting_risk: config.voting_risk(is_volatile, survives_power_loss),
            config,
            events: Arc::clone(&events),
            view: Arc::clone(&view),
            snapshots: Arc::clone(&snapshots),
            state_files: Arc::new(state_files),
            location,
            applied: Arc::clone(&applied),
            clock: Arc::clone(&clock),
            work: Arc::clone(&work),
            machine: Arc::clone(&machine),
            access_floor: Arc::clone(&recovered.access_floor),
            log_limits: log.store_limits(),
            names,
        })
    });
    node.begin(&machine, dir.as_ref());

    let runtime = Handle::current();
    let (disk_queue, apply_queue) = (Arc::new(DiskQueue::new()), Arc::new(ApplyQueue::new()));
    let scrubbed = Scrubbed { log: Arc::clone(&log), meta: remembered, machine: Arc::clone(&machine) };
    let stores_here = never_waits.then(|| (Arc::clone(&log), Arc::clone(&meta)));
    let disk = Disk::new(Arc::clone(&log), meta, runtime.clone(), work.clone(), snapshots.clone(), disk_delay);
    let checks = Checks::new(&view, &events, recovered.applied.at.index, &node.config);
    let has_restarted = view.status().last.index > 0 || may_rejoin;
    let parts = SnapshotParts {
        node: node.id(),
        machine,
        files: Arc::clone(&node.state_files),
        runtime: runtime.clone(),
        queue: Arc::clone(&apply_queue),
        events: Arc::downgrade(&events),
        work: Arc::clone(&work),
    };
    let policy = Snapshots::new(parts, &node.config, recovered.applied);
    let log_sizes = policy.log_sizes();
    let ticks = Ticks::new(node.id(), Arc::clone(&clock), view.leadership(), Arc::clone(&view.versions));
    let parts = ApplierParts {
        applied: Arc::clone(&applied),
        view: Some(Arc::clone(&view)),
        checks: Some(checks),
        access_floor: recovered.access_floor,
        replay_guard,
        initial_state,
    };
    let applier = Applier::new(Arc::clone(&log), &node.config.storage, parts, policy, ticks);
    let applying = Arc::new(ApplyWorker::new(Arc::clone(&apply_queue)));
    let consensus = Consensus::new(ConsensusParts {
        core,
        clock,
        events: Arc::clone(&events),
        writer: Writer::new(Arc::clone(&disk_queue), stores_here, runtime.clone()),
        applying: Arc::clone(&applying),
        log,
        transport: Arc::clone(&node.transport),
        view,
        applied,
        tokio: runtime,
        snapshots,
        transfer_bytes_per_s: node.config.snapshot.transfer_bytes_per_s,
        work,
        recent_results: Arc::clone(&applier.recent),
        stall_limit: node.config.stall_limit(),
        adds_data: node.data_classifier(),
        first_mark,
    });
    let threads =
        spawn_threads(node.id(), &events, &node.view, (disk, Arc::clone(&disk_queue)), (applier, applying), consensus);
    let mut threads = threads.map_err(|error| {
        node.transport.abort();
        // Those that did start end with their queues.
        events.close();
        disk_queue.close();
        apply_queue.close();
        StartupError::system("starting the node's threads")(error)
    })?;
    let stores = dir.is_some().then_some(scrubbed);
    let others = Others::of_running(&node.config, router, &*node.transport);
    let standing = StandingTask { layout, expected, marker: rejoining, dir: dir.clone(), others, can_be_called };
    threads.extend(node.start_tasks(Startup { stores, dir, store_dirs, has_restarted, standing, log_sizes }));
    let ending = Arc::new(Shutdown::new(Arc::clone(&node), threads));
    watch_shutdown(shutdown, &ending);
    Ok((node, ending))
}

/// Returns the view of a node that has recovered, and has not run yet.
fn first_view(config: &NodeConfig, machine: &Machine, status: Status, versions: Versions) -> Arc<View> {
    let hello = Hello { feature_level: node_core::feature_level(machine), ..hello(config) };
    let view = View::new(status, hello).with_versions(versions);
    if config.backup.url.is_some() {
        view.holds.add_for_backup(config.backup.backlog_bytes);
        view.expect_backup(crate::config::key("backup.url").map(|key| key.shown(config)).unwrap_or_default());
    }
    Arc::new(view)
}

/// The way to the node's peers.
fn connect(
    node: &Weak<Running>,
    events: &Arc<EventLoop>,
    view: &Arc<View>,
    router: Option<LocalRouter>,
    config: &NodeConfig,
    names: PartNames,
    listener: Option<Listener>,
) -> Arc<dyn Transport> {
    if let Some(router) = router {
        return Arc::new(InProcess { node: config.node.id, router, view: Arc::clone(view), names });
    }
    #[cfg(feature = "server")]
    if let Some((listener, connector)) = listener {
        let (events, node) = (Arc::clone(events), node.clone());
        let sink = Arc::new(move |event| node_core::take_peer_event(&events, &node, event));
        return Arc::new(Tcp::new(listener, view, config, names, connector, sink));
    }
    let _ = (node, events, view, listener);
    Arc::new(Alone)
}

fn spawn_threads(
    id: NodeId,
    events: &Arc<EventLoop>,
    view: &Arc<View>,
    (disk, writes): (Disk, Arc<DiskQueue>),
    (applier, applying): (Applier, Arc<ApplyWorker>),
    consensus: Consensus,
) -> std::io::Result<Vec<JoinHandle<()>>> {
    let disk = spawn_worker(id, events, "disk", &writes, move |queue, events| disk.run(queue, events))?;
    let worker = Arc::clone(&applying);
    let apply = spawn_worker(id, events, "apply", applying.queue(), move |_, events| worker.serve(applier, events))?;
    let queues = CloseOnDrop { disk: writes, applying };
    let late = Arc::clone(events);
    let run = move || {
        consensus.run();
        drop(queues);
        late.expire_remaining_calls();
    };
    let view = Arc::clone(view);
    let events = Arc::clone(events);
    let consensus = spawn(format!("d-engine-{id}-loop"), run, move |why| {
        view.fail(why);
        // Dropping the calls that wait gives their callers an error.
        events.abandon();
    })?;
    Ok(vec![consensus, disk, apply])
}

/// Starts the thread that serves `queue`. Its panic fails the node.
fn spawn_worker<T: Send + 'static>(
    id: NodeId,
    events: &Arc<EventLoop>,
    name: &str,
    queue: &Arc<Queue<T>>,
    serve: impl FnOnce(&Queue<T>, &EventLoop) + Send + 'static,
) -> std::io::Result<JoinHandle<()>> {
    let served = Arc::clone(queue);
    let to = Arc::clone(events);
    let queue = Arc::clone(queue);
    let events = Arc::clone(events);
    let on_panic = move |why| {
        queue.abandon();
        events.report(Input::StorageFailed { why });
    };
    spawn(format!("d-engine-{id}-{name}"), move || serve(&served, &to), on_panic)
}

/// However the event loop ends, the threads behind it end as well.
struct CloseOnDrop {
    disk: Arc<DiskQueue>,
    applying: Arc<ApplyWorker>,
}

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.disk.close();
        self.applying.queue().close();
    }
}

/// Ends the node when the builder's watch fires or its sender is dropped. A sender that is gone already was never meant to be used.
fn watch_shutdown(mut shutdown: watch::Receiver<()>, ending: &Arc<Shutdown>) {
    if shutdown.has_changed().is_err() {
        return;
    }
    let node = Arc::downgrade(ending);
    let held = ending.hold_while_unused();
    let task = tokio::spawn(async move {
        let _held = held;
        // A change and the sender's end mean the same.
        let _ = shutdown.changed().await;
        if let Some(node) = node.upgrade() {
            node.shut_down().await;
        }
    });
    ending.own(task.abort_handle());
}
