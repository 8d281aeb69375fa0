//! Saves checkpoints, and reads them after the store has changed or has been emptied.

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
        drop(store);
        let store = place.open_empty(WHY).await?;
        saved.iter().try_for_each(|(dir, map)| expect(&store, dir, map, random))?;
        held()
    })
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
