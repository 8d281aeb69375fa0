//! A database of rows in one file, which refuses any snapshot of another position than its own.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use d_engine::state_machine::{Bytes, DigestView, SnapshotChecksum, StateDigest, async_trait};
use d_engine::{Entry, Error, LogId, Node, NodeBuilder, NodeConfig, Result, SnapshotMetadata, StateMachine};

/// The optional methods that the state machine implements.
#[derive(Debug, Clone, Copy)]
pub struct Form {
    pub is_durable: bool,
    pub has_len: bool,
    pub has_digest: bool,
    /// It stores the position and the cluster that the node assigns.
    pub is_assignable: bool,
}

pub const PLAIN: Form = Form { is_durable: true, has_len: true, has_digest: true, is_assignable: false };

impl Form {
    pub fn builder(self, config: NodeConfig) -> NodeBuilder {
        super::builder(config).open_state_machine(move |dir: &Path| {
            let content = Content::load(dir)?;
            Ok(Rows { form: self, dir: dir.to_owned(), cluster: Mutex::new(content.cluster), content: content.into() })
        })
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Content {
    pub applied: LogId,
    /// 0 if it records none.
    pub cluster: u128,
    pub rows: Vec<String>,
}

impl Content {
    pub fn new(applied: LogId, count: usize) -> Self {
        Self { applied, cluster: 0, rows: (0..count).map(|n| format!("old{n}")).collect() }
    }

    pub fn load(dir: &Path) -> Result<Self> {
        let path = dir.join("rows");
        if path.exists() { Ok(Self::decode(&fs::read_to_string(path)?)) } else { Ok(Self::default()) }
    }

    pub fn store(&self, dir: &Path) -> Result<()> {
        d_engine::storage::directory::create_durably(dir)?;
        fs::write(dir.join("rows.new"), self.encode())?;
        fs::File::open(dir.join("rows.new"))?.sync_all()?;
        fs::rename(dir.join("rows.new"), dir.join("rows"))?;
        Ok(fs::File::open(dir)?.sync_all()?)
    }

    fn encode(&self) -> String {
        format!("{} {} {} {}", self.applied.term, self.applied.index, self.cluster, self.rows.join(" "))
    }

    fn decode(text: &str) -> Self {
        let [term, index, cluster, rows @ ..] = &text.split_whitespace().collect::<Vec<_>>()[..] else {
            panic!("{text}")
        };
        let applied = LogId::new(term.parse().unwrap(), index.parse().unwrap());
        Self { applied, cluster: cluster.parse().unwrap(), rows: rows.iter().map(|row| (*row).to_owned()).collect() }
    }
}

/// The number of rows that a linearizable read finds on `node`.
pub async fn count_on(node: &Node) -> usize {
    super::eventually(|| node.read("")).await.response.split(|byte| *byte == b' ').filter(|row| !row.is_empty()).count()
}

struct Rows {
    form: Form,
    dir: PathBuf,
    content: Mutex<Content>,
    /// The cluster that the node has named.
    cluster: Mutex<u128>,
}

#[async_trait]
impl StateMachine for Rows {
    fn machine_name(&self) -> Option<&str> {
        Some("rows")
    }
    async fn apply_chunk(&self, chunk: Vec<Entry>) -> Result<()> {
        let mut content = self.content.lock().unwrap();
        for entry in chunk {
            content.rows.push(String::from_utf8(entry.data.to_vec()).unwrap());
            content.applied = entry.id();
        }
        Ok(())
    }
    fn last_applied(&self) -> LogId {
        self.content.lock().unwrap().applied
    }
    fn read_at(&self, _: Bytes) -> Result<(Bytes, LogId)> {
        let content = self.content.lock().unwrap();
        Ok((content.rows.join(" ").into(), content.applied))
    }
    fn len(&self) -> usize {
        if self.form.has_len { self.content.lock().unwrap().rows.len() } else { 0 }
    }
    fn has_durable_state(&self) -> bool {
        self.form.is_durable
    }
    fn flush(&self) -> Result<()> {
        self.content.lock().unwrap().store(&self.dir)
    }
    fn begin_digest(&self) -> Result<Option<Box<dyn DigestView>>> {
        let digest = StateDigest::of(1, &self.read_at(Bytes::new())?.0);
        Ok(self.form.has_digest.then(|| Box::new(digest) as _))
    }
    async fn generate_snapshot_data(&self, dir: PathBuf, at: LogId) -> Result<SnapshotChecksum> {
        let content = self.content.lock().unwrap();
        if at != content.applied {
            return Err(Error::invalid("not the last applied entry"));
        }
        content.store(&dir)?;
        Ok(SnapshotChecksum::of(content.encode().as_bytes()))
    }
    async fn apply_snapshot_from_file(&self, metadata: &SnapshotMetadata, path: PathBuf) -> Result<()> {
        let new = Content::decode(&fs::read_to_string(path)?);
        if new.applied != metadata.last_included {
            return Err(Error::corrupt("the snapshot is at another entry"));
        }
        let mut content = self.content.lock().unwrap();
        new.store(&self.dir)?;
        *content = new;
        Ok(())
    }
    fn set_cluster(&self, cluster: u128) {
        *self.cluster.lock().unwrap() = cluster;
    }
    fn recorded_cluster(&self) -> Result<Option<u128>> {
        Ok(Some(self.content.lock().unwrap().cluster).filter(|cluster| *cluster != 0))
    }
    fn update_last_applied(&self, at: LogId) {
        if self.form.is_assignable {
            let mut content = self.content.lock().unwrap();
            content.applied = at;
            content.cluster = *self.cluster.lock().unwrap();
        }
    }
}
