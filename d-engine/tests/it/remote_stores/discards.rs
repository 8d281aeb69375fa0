//! What a backend is told to discard. A directory stands in for its server.

use std::fs;
use std::path::{Path, PathBuf};

use d_engine::archive::{Archive, SaveOptions, save};
use d_engine::file::{FileKvStore, FileStorageEngine};
use d_engine::recovery::{NodeStores, Restore, Revisions, SalvageOptions, Survivor, restore};
use d_engine::{Node, NodeBuilder, NodeConfig};
use d_engine_core::directory::copy_dir;
use d_engine_core::*;
use tempfile::TempDir;

use crate::support::ready;

#[tokio::test]
async fn a_checkpoint_is_released_once_no_directory_holds_it() {
    let site = Site::new();
    let node = ready(builder(&site.server, &site.node, true)).await;
    let checkpoints = site.server.join(&names(&site.server)[0]).join("checkpoints");
    let snapshot = async || {
        node.put("key", "x").await.unwrap();
        node.snapshot().await.unwrap();
        names(&checkpoints)
    };
    let first = snapshot().await.remove(0);
    copy_dir(&site.node.join("snapshots"), &site.node.join("damaged/1/snapshots")).unwrap();
    fs::write(checkpoints.join("of-an-interrupted-save"), "").unwrap();
    snapshot().await;
    let kept = snapshot().await;
    assert!(kept.len() == 2 && kept.contains(&first), "{kept:?}");
    fs::remove_dir_all(site.node.join("damaged")).unwrap();
    let newest = snapshot().await;
    assert!(newest.len() == 1 && !kept.contains(&newest[0]), "{newest:?}");
}

#[cfg(unix)]
#[tokio::test]
async fn the_next_command_discards_what_an_earlier_one_has_left_but_not_what_one_still_uses() {
    let site = Site::with_stopped_node().await;
    let own = names(&site.server);
    let salvage = async |dir: &Path| Survivor::salvage(dir, SalvageOptions::default(), site.open()).await.unwrap();
    // A discard that fails leaves the same files as a kill.
    let interrupted = salvage(&site.node).await;
    fs::write(site.server.with_extension("down"), "").unwrap();
    drop(interrupted);
    fs::remove_file(site.server.with_extension("down")).unwrap();
    let left = names(&site.server);
    assert!(left.len() > own.len());

    let copy = site.root.path().join("copy");
    copy_dir(&site.node, &copy).unwrap();
    let running = salvage(&site.node).await;
    let in_use = names(&site.server);
    assert!(left.iter().all(|name| in_use.contains(name) == own.contains(name)));
    drop(salvage(&copy).await);
    assert_eq!(names(&site.server), in_use);
    drop(running);
    assert_eq!(names(&site.server), own);
    assert_eq!(names(site.root.path()), ["copy", "node", "server"]);
}

#[tokio::test]
async fn a_failed_restore_or_recovery_discards_only_its_new_store() {
    const TOO_FAR: Revisions = Revisions::Bump(u64::MAX);
    let site = Site::with_stopped_node().await;
    let own = names(&site.server);
    let survivor = async || Survivor::open_read_only(&site.node, site.open()).await.unwrap();
    let recovered = survivor().await.revisions(TOO_FAR).force_new_cluster().await;
    let snapshot = survivor().await.into_snapshot().await.unwrap();
    let archive: Archive =
        save(snapshot, site.root.path().join("archive"), SaveOptions::default(), |_, _| {}).await.unwrap();
    let request = Restore::new(1, [(1, "127.0.0.1:1")]).revisions(TOO_FAR);
    let restored = restore(archive, site.root.path().join("restored"), request, site.open()).await;
    for error in [recovered.unwrap_err(), restored.unwrap_err()] {
        assert!(error.to_string().contains("cannot add"), "{error}");
    }
    assert_eq!(names(&site.server), own);
}

#[tokio::test]
async fn no_node_starts_on_the_copy_that_a_command_reads() {
    let site = Site::with_stopped_node().await;
    fs::write(site.node.join("READ_ONLY"), "").unwrap();
    let error = builder(&site.server, &site.node, false).start().await.map(drop).unwrap_err();
    assert!(error.to_string().contains("read-only copy"), "{error}");
}

pub(super) struct Site {
    root: TempDir,
    pub(super) server: PathBuf,
    pub(super) node: PathBuf,
}

impl Site {
    pub(super) fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        Self { server: root.path().join("server"), node: root.path().join("node"), root }
    }

    pub(super) async fn with_stopped_node() -> Self {
        let site = Self::new();
        let node = ready(builder(&site.server, &site.node, false)).await;
        node.put("key", "x").await.unwrap();
        node.shutdown().await.unwrap();
        site
    }

    fn open(&self) -> impl Fn(&Path) -> Result<NodeStores> + use<> {
        let server = self.server.clone();
        move |dir| builder(&server, dir, false).into_stores()
    }
}

pub(super) fn builder(server: &Path, dir: &Path, takes_checkpoints: bool) -> NodeBuilder {
    let mut config = NodeConfig::for_dir(dir).backend_option("server", server.to_str().unwrap());
    config.snapshot.checkpoints = takes_checkpoints;
    Node::builder(config).backend::<Shelved>()
}

pub(super) fn names(dir: &Path) -> Vec<String> {
    let mut names =
        Vec::from_iter(fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()));
    names.sort();
    names
}

pub(super) struct Shelved;

pub(super) struct ShelvedStore {
    pairs: FileKvStore,
    checkpoints: PathBuf,
}

impl Backend for Shelved {
    const NAME: &'static str = "shelved";
    const OPTIONS: &'static [BackendOption] = &[BackendOption::new("server", "")];

    type Log = FileStorageEngine;
    type Data = ShelvedStore;

    fn open_log(dir: &Path, _: &BackendOptions) -> Result<Self::Log> {
        FileStorageEngine::open(dir)
    }

    fn open_data(dir: &Path, options: &BackendOptions) -> Result<ShelvedStore> {
        let name = Self.name_in(dir)?.unwrap_or_else(|| fastrand::u64(..).to_string());
        fs::create_dir_all(dir)?;
        Self.attach(&name, dir)?;
        let mut place = Path::new(options.require("server")?).join(name);
        if options.is_read_only {
            copy_dir(&place, &dir.join("download"))?;
            place = dir.join("download");
        }
        Ok(ShelvedStore { pairs: FileKvStore::open(place.join("pairs"))?, checkpoints: place.join("checkpoints") })
    }

    fn store_location() -> StoreLocation {
        StoreLocation::Remote(&Self)
    }
}

impl RemoteStores for Shelved {
    fn name_in(&self, dir: &Path) -> Result<Option<String>> {
        Ok(fs::read_to_string(dir.join("NAME")).ok())
    }

    fn attach(&self, name: &str, dir: &Path) -> Result<()> {
        Ok(fs::write(dir.join("NAME"), name)?)
    }

    fn label(&self, name: &str, options: &BackendOptions) -> Result<Option<String>> {
        let server = Path::new(options.require("server")?);
        match ["unlabelled", "down"].map(|fault| server.with_extension(fault).exists()) {
            [true, _] => Err(Error::unsupported("labels")),
            [_, true] => Err(Error::unavailable("the server", "it is down")),
            _ => Ok(fs::read_to_string(server.join(name).join("label")).ok()),
        }
    }

    fn replace_label(&self, name: &str, expected: Option<&str>, new: &str, options: &BackendOptions) -> Result<bool> {
        let server = Path::new(options.require("server")?);
        let fail_if = |fault| match server.with_extension(fault).exists() {
            true if fault == "full" => Err(Error::NoSpace { doing: "labelling".into() }),
            true => Err(Error::unavailable("the server", fault)),
            false => Ok(()),
        };
        fail_if("full").and(fail_if("loses-request"))?;
        let is_expected = self.label(name, options)?.as_deref() == expected;
        if is_expected {
            directory::replace_file(&server.join(name).join("label"), new)?;
        }
        fail_if("loses-response").map(|()| is_expected)
    }

    fn list(&self, options: &BackendOptions) -> Result<Vec<String>> {
        Ok(names(options.require("server")?.as_ref()))
    }

    fn discard(&self, name: &str, options: &BackendOptions) -> Result<()> {
        let server = Path::new(options.require("server")?);
        if server.with_extension("down").exists() {
            return Err(Error::unavailable("the server", "it is down"));
        }
        Ok(fs::remove_dir_all(server.join(name))?)
    }
}

impl KvStore for ShelvedStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.pairs.get(key)
    }

    fn scan(&self, range: KeyRange<'_>, limit: usize, direction: Direction) -> Result<Vec<(Bytes, Bytes)>> {
        self.pairs.scan(range, limit, direction)
    }

    fn write(&self, batch: WriteBatch) -> Result<()> {
        self.pairs.write(batch)
    }

    fn replace_all(&self, sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>) -> Result<()> {
        self.pairs.replace_all(sorted)
    }

    fn flush(&self) -> Result<()> {
        self.pairs.flush()
    }

    fn checkpoints(&self) -> Option<&dyn Checkpoints> {
        Some(self)
    }
}

impl Checkpoints for ShelvedStore {
    fn save(&self, dir: &Path) -> Result<()> {
        let id = fastrand::u64(..).to_string();
        fs::create_dir_all(&self.checkpoints)?;
        fs::write(self.checkpoints.join(&id), "")?;
        fs::create_dir(dir)?;
        Ok(fs::write(dir.join(id), "checkpoint")?)
    }

    fn read(&self, _: &Path, _: &mut dyn FnMut(&dyn KvView) -> Result<()>) -> Result<()> {
        Err(Error::unsupported("these checkpoints hold no data"))
    }

    fn retain(&self, kept: &[PathBuf]) -> Result<()> {
        let mut unused = names(&self.checkpoints);
        unused.retain(|id| !kept.iter().any(|dir| dir.join(id).exists()));
        Ok(unused.iter().try_for_each(|id| fs::remove_file(self.checkpoints.join(id)))?)
    }
}
