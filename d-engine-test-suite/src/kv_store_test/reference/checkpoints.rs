//! Saves checkpoints, and reads them after the store has changed, has released another one, or has been emptied.

use d_engine_core::{Error, KvView};
use fastrand::Rng;

use super::{Store, observe};
use crate::kv_store_test::call::{KvCall, Map};
use crate::model::data::noise;
use crate::model::{Checked, Checking, Place};
use crate::suite::law::{Why, held, not_checked};

const WHY: Why = Why("the node purges its log up to a checkpoint, and rebuilds a lost store from it");

pub(crate) fn check(place: &dyn Place<Store>) -> Checking<'_> {
    Box::pin(async move {
        let (store, map, random) = (place.open_empty(WHY).await?, &mut Map::new(), &mut Rng::with_seed(1));
        let root = WHY.ok("creating a directory", tempfile::tempdir().map_err(Error::from))?;
        let mut saved = Vec::new();
        for round in 0..4 {
            store.call(WHY, map, KvCall::Flush)?;
            let (building, dir) = (root.path().join("building"), root.path().join(round.to_string()));
            match store.0.checkpoints().map(|checkpoints| checkpoints.save(&building)) {
                None | Some(Err(Error::Unsupported { .. })) => {
                    return not_checked("the store does not support checkpoints");
                }
                Some(result) => WHY.ok("Checkpoints::save()", result)?,
            }
            WHY.ok("moving the checkpoint", std::fs::rename(&building, &dir).map_err(Error::from))?;
            saved.push((dir, map.clone()));
            store.call(WHY, map, KvCall::puts((0..200).map(|_| (noise(random, 1), noise(random, 100)))))?;
        }
        store.call(WHY, map, KvCall::Flush)?;
        saved.iter().try_for_each(|(dir, map)| expect(&store, dir, map, random))?;
        WHY.ok("removing a checkpoint", std::fs::remove_dir_all(saved.remove(2).0).map_err(Error::from))?;
        retain(&store, &Vec::from_iter(saved.iter().map(|(dir, _)| dir.clone())))?;
        drop(store);
        let store = place.open_empty(WHY).await?;
        // A store must leave the checkpoints of other stores alone, whether or not it is given them.
        retain(&store, std::slice::from_ref(&saved[0].0))?;
        saved.iter().try_for_each(|(dir, map)| expect(&store, dir, map, random))?;
        held()
    })
}

fn retain(store: &Store, kept: &[std::path::PathBuf]) -> Checked {
    WHY.ok("Checkpoints::retain()", store.0.checkpoints().map_or(Ok(()), |checkpoints| checkpoints.retain(kept)))
}

fn expect(store: &Store, dir: &std::path::Path, map: &Map, random: &mut Rng) -> Checked {
    let files = || -> std::io::Result<std::collections::BTreeMap<_, _>> {
        std::fs::read_dir(dir)?
            .map(|file| file.and_then(|file| Ok((file.path(), std::fs::read(file.path())?))))
            .collect()
    };
    let (before, mut observed) = (WHY.ok("reading the checkpoint's files", files().map_err(Error::from))?, None);
    let mut read = |view: &dyn KvView| {
        store.0.replace_all(&mut std::iter::empty())?;
        observed = Some(observe(WHY, "in a checkpoint, ", view, map, random));
        Ok(())
    };
    WHY.ok("Checkpoints::read()", store.0.checkpoints().map(|it| it.read(dir, &mut read)).transpose())?;
    WHY.equal("whether Checkpoints::read() has called its closure", observed.transpose()?.is_some(), true)?;
    WHY.equal("whether Checkpoints::read() has changed the files", files().ok() != Some(before), false)
}
