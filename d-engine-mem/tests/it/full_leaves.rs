//! Checks the map against a model with full-size leaves, since those of the unit tests seldom fill a page.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use d_engine_core::{Direction, KeyRange, WriteBatch};
use d_engine_mem::{OrderedMap, SharedMap};

#[test]
fn views_stand_still_while_pairs_change_their_length_and_leaves_split_and_merge() {
    let mut seed = 1u64;
    let mut below = |bound: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) as usize % bound
    };
    let keys: Vec<Bytes> =
        (0..2_000).map(|n| format!("{n}.").repeat(if n % 50 == 0 { 60 } else { 1 }).into()).collect();
    let noise: Bytes = (0..2_000).map(|_| below(256) as u8).collect();
    let (mut map, mut model, mut views) = (OrderedMap::new(), BTreeMap::new(), VecDeque::new());
    for round in 0..600 {
        // The map grows and shrinks in turns.
        let puts_of_ten = if round / 50 % 3 == 2 { 1 } else { 9 };
        let mut batch = WriteBatch::new();
        for _ in 0..below(400) {
            let key = keys[below(keys.len())].clone();
            if below(10) < puts_of_ten {
                let value = noise.slice(below(1_000)..).slice(..[below(600), 250 + below(10)][round % 2]);
                batch.put(key.clone(), value.clone());
                model.insert(key, value);
            } else {
                model.remove(&key);
                batch.delete(key);
            }
        }
        map.write(&batch);
        assert!(
            map.get_many(&keys).iter().zip(&keys).all(|(value, key)| value.as_ref() == model.get(key)),
            "round {round}"
        );
        if below(5) < 2 {
            views.push_back((map.clone(), model.clone()));
        } else if let Some((view, then)) = views.pop_front() {
            assert!(view.scan(KeyRange::ALL, usize::MAX, Direction::Forward).into_iter().eq(then), "round {round}");
        }
    }
}

#[test]
fn leaves_stay_full_when_keys_arrive_nearly_in_order() {
    const KEYS: u64 = 40_000;
    let memory = |key_of: fn(u64) -> u64| {
        let mut map = OrderedMap::new();
        for number in 0..KEYS {
            map.insert(format!("key-{:09}", key_of(number)).into(), Bytes::from_static(&[0; 100]));
        }
        assert_eq!(map.len() as u64, KEYS);
        SharedMap::new(map).memory_bytes() / KEYS
    };
    let ascending = memory(|n| n);
    let others = [
        memory(|n| n / 10 * 10 + n * 7 % 10),
        memory(|n| n / 100 * 100 + n * 37 % 100),
        memory(|n| if n == 0 { KEYS } else { n }),
        memory(|n| n % 4 * KEYS + n),
        memory(|n| KEYS - n),
        memory(|n| if n < 256 { n } else { 2 * KEYS - n }),
    ];
    assert!(others.iter().all(|bytes| *bytes <= ascending * 108 / 100), "{others:?} against {ascending}");
}
