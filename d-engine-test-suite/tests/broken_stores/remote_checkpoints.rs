//! Stores that keep their checkpoints on a server, and release the wrong ones.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use d_engine_core::*;
use d_engine_mem::MemKvStore;
use d_engine_test_suite::Outcome;
use d_engine_test_suite::kv_store_test::KvStoreBuilder;

use crate::kv_laws;

#[tokio::test]
async fn a_store_that_releases_a_needed_checkpoint_is_found() {
    let check = async |keeps| kv_laws::a_checkpoint_keeps_its_contents(&Server { keeps, saved: Arc::default() }).await;
    let [correct, ignores_the_list, ignores_the_owner]: [Keeps; 3] =
        [|is_own, is_listed| !is_own || is_listed, |is_own, _| !is_own, |_, is_listed| is_listed];
    assert_eq!(check(correct).await.unwrap(), Outcome::Held);
    for keeps in [ignores_the_list, ignores_the_owner] {
        assert!(check(keeps).await.unwrap_err().to_string().contains("was released"));
    }
}

type Keeps = fn(is_own: bool, is_listed: bool) -> bool;
/// The checkpoints, by their store and their own ID.
type Saved = BTreeMap<(u64, String), MemKvStore>;

#[derive(Clone)]
struct Server {
    keeps: Keeps,
    saved: Arc<Mutex<Saved>>,
}

struct Store {
    id: u64,
    pairs: MemKvStore,
    server: Server,
}

#[async_trait]
impl KvStoreBuilder for Server {
    type Store = Store;

    async fn build(&self) -> Result<Arc<Store>> {
        Ok(Arc::new(Store { id: fastrand::u64(..), pairs: MemKvStore::new(), server: self.clone() }))
    }

    async fn cleanup(&self) -> Result<()> {
        Ok(())
    }
}

impl KvStore for Store {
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
        Ok(())
    }

    fn checkpoints(&self) -> Option<&dyn Checkpoints> {
        Some(self)
    }
}

impl Checkpoints for Store {
    fn save(&self, dir: &Path) -> Result<()> {
        let copy = MemKvStore::new();
        copy.replace_all(&mut self.pairs.scan(KeyRange::ALL, usize::MAX, Direction::Forward)?.into_iter().map(Ok))?;
        let id = fastrand::u64(..).to_string();
        fs::create_dir(dir)?;
        fs::write(dir.join(&id), "")?;
        self.server.saved.lock().unwrap().insert((self.id, id), copy);
        Ok(())
    }

    fn read(&self, dir: &Path, f: &mut dyn FnMut(&dyn KvView) -> Result<()>) -> Result<()> {
        let saved = self.server.saved.lock().unwrap();
        let found = saved.iter().find(|((_, id), _)| dir.join(id).exists());
        found.ok_or_else(|| Error::corrupt("the checkpoint was released"))?.1.with_view(f).map(drop)
    }

    fn retain(&self, kept: &[PathBuf]) -> Result<()> {
        let is_listed = |id: &str| kept.iter().any(|dir| dir.join(id).exists());
        self.server
            .saved
            .lock()
            .unwrap()
            .retain(|(store, id), _| (self.server.keeps)(*store == self.id, is_listed(id)));
        Ok(())
    }
}
