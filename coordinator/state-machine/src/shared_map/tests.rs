//! Tests `SharedMap` against `BTreeMap`, and checks what its clones share.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::{MAX_CHUNK_ENTRIES, SharedMap};

#[derive(Clone, Debug)]
enum Change {
    Insert(u16, u8),
    Update(u16, u8),
    Remove(u16),
    /// Removes (first key, count) consecutive keys, to empty whole chunks.
    RemoveRun(u16, u16),
}

fn changes() -> impl Strategy<Value = Vec<Change>> {
    let key = || 0u16..600;
    let change = prop_oneof![
        8 => (key(), any::<u8>()).prop_map(|(key, value)| Change::Insert(key, value)),
        2 => (key(), any::<u8>()).prop_map(|(key, value)| Change::Update(key, value)),
        4 => key().prop_map(Change::Remove),
        1 => (key(), 1u16..200).prop_map(|(key, run)| Change::RemoveRun(key, run)),
    ];
    prop::collection::vec(change, 0..800)
}

fn apply(map: &mut SharedMap<u16, u8>, model: &mut BTreeMap<u16, u8>, change: &Change) {
    match *change {
        Change::Insert(key, value) => {
            map.insert(key, value);
            model.insert(key, value);
        }
        Change::Update(key, value) => {
            assert_eq!(map.get_mut(&key).is_some(), model.contains_key(&key));
            map.get_mut(&key).into_iter().for_each(|old| *old = value);
            model.get_mut(&key).into_iter().for_each(|old| *old = value);
        }
        Change::Remove(key) => assert_eq!(map.remove(&key), model.remove(&key).is_some()),
        Change::RemoveRun(from, run) => {
            for key in from..from.saturating_add(run) {
                assert_eq!(map.remove(&key), model.remove(&key).is_some());
            }
        }
    }
}

fn check(map: &SharedMap<u16, u8>, model: &BTreeMap<u16, u8>) {
    assert_eq!(map.len(), model.len());
    assert!(map.iter().eq(model.iter()));
    assert!(map.values().rev().eq(model.values().rev()));
    for key in (0..620).step_by(7) {
        assert_eq!(map.get(&key), model.get(&key));
        assert!(map.starting_at(&key).eq(model.range(key..)));
    }
    let lengths: Vec<usize> = map.chunks.iter().map(|chunk| chunk.len()).collect();
    let is_valid = |length: &usize| (1..=MAX_CHUNK_ENTRIES).contains(length);
    assert!(
        lengths.iter().all(is_valid),
        "chunks of {lengths:?} entries"
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn matches_btree_map_and_clones_are_isolated(changes in changes(), clone_at in 0usize..800) {
        let (mut map, mut model) = (SharedMap::default(), BTreeMap::new());
        let mut snapshot = None;
        for (index, change) in changes.iter().enumerate() {
            if index == clone_at {
                snapshot = Some((map.clone(), model.clone()));
            }
            apply(&mut map, &mut model, change);
        }
        check(&map, &model);
        if let Some((map, model)) = snapshot {
            check(&map, &model);
        }
        let rebuilt: SharedMap<u16, u8> = model.into_iter().collect();
        prop_assert_eq!(rebuilt, map);
    }
}

#[test]
fn ascending_inserts_fill_each_chunk() {
    let map: SharedMap<u32, u32> = (0..640).map(|key| (key, key)).collect();
    assert_eq!(map.chunks.len(), 10);
}

#[test]
fn clone_shares_all_values_except_the_changed_one() {
    let mut map: SharedMap<u32, Vec<u8>> = (0..1_000).map(|key| (key, vec![0])).collect();
    let snapshot = map.clone();
    assert!(snapshot.ptr_eq(&map));
    map.get_mut(&500).unwrap().push(1);
    assert!(!snapshot.ptr_eq(&map));
    assert_eq!(map.shared_values(&snapshot), 999);
    assert_eq!(snapshot.get(&500), Some(&vec![0]));
    map.get_mut(&2_000);
    assert_eq!(
        map.shared_values(&snapshot),
        999,
        "nothing is copied for a key without a value"
    );
}
