use std::cell::Cell;
use std::sync::{Barrier, Mutex};

use super::*;

fn shard(index: u32, samples: u64, values: &[(&str, f64)]) -> ShardValues {
    let named = |(name, value): &(&str, f64)| ((*name).to_owned(), *value);
    ShardValues {
        shard: ShardIndex(index),
        samples,
        values: values.iter().map(named).collect(),
    }
}

/// Each member runs on a thread. Returns the means, on which all must agree.
fn reduce_on(members: &[&[ShardValues]]) -> NamedValues {
    let barrier = Barrier::new(members.len());
    let total = Mutex::new(Vec::new());
    let all_reduce = |words: Vec<i64>| {
        if barrier.wait().is_leader() {
            *total.lock().unwrap() = vec![0; words.len()];
        }
        barrier.wait();
        for (sum, word) in total.lock().unwrap().iter_mut().zip(words) {
            *sum += word;
        }
        barrier.wait();
        Ok(total.lock().unwrap().clone())
    };
    let reduce = |shards| LoggedNames::new(3).reduce(Counts::default(), shards, &all_reduce);
    let results = std::thread::scope(|scope| {
        let spawn = |&shards| scope.spawn(move || reduce(shards).unwrap().1);
        let threads = Vec::from_iter(members.iter().map(spawn));
        Vec::from_iter(threads.into_iter().map(|thread| thread.join().unwrap()))
    });
    assert!(results.iter().all(|means| *means == results[0]));
    results[0].clone()
}

#[test]
fn means_are_weighted_by_samples_and_the_same_for_any_owners_of_the_shards() {
    let shards = [
        shard(0, 1, &[("all", -0.1), ("tiny", 3e-12)]),
        shard(1, 3, &[("größe", 7e12), ("all", 0.7)]),
        shard(2, 4, &[("all", -1e-3)]),
    ];
    let alone = reduce_on(&[&shards]);
    let spread = reduce_on(&[&shards[2..], &[], &shards[1..2], &shards[..1]]);
    assert_eq!(alone, spread);
    let expected = [("all", 0.2495), ("tiny", 3e-12), ("größe", 7e12)];
    assert_eq!(alone.len(), expected.len());
    for ((name, mean), (expected_name, expected_mean)) in alone.iter().zip(expected) {
        assert_eq!(name, expected_name);
        assert!((mean / expected_mean - 1.0).abs() < 1e-6, "{name}: {mean}");
    }
}

#[test]
fn value_that_is_not_finite_affects_no_other() {
    let shards = [shard(0, 2, &[("bad", f64::INFINITY), ("good", -2.5)])];
    let mut names = LoggedNames::new(1);
    let (counts, means) = names.reduce(Counts::default(), &shards, &Ok).unwrap();
    assert_eq!(counts.not_finite, 0);
    assert!(means[0].1.is_nan());
    assert_eq!(means[1], ("good".to_owned(), -2.5));
}

#[test]
fn step_with_known_or_too_many_names_takes_one_all_reduce() {
    let calls = Cell::new(0);
    let all_reduce = |words| {
        calls.set(calls.get() + 1);
        Ok(words)
    };
    let mut names = LoggedNames::new(1);
    for step in 0..2 * MAX_LOGGED_NAMES {
        let new_name = format!("step {step}");
        let shards = [shard(0, 1, &[("always", 1.0), (&new_name, 2.0)])];
        calls.set(0);
        let (_, means) = names
            .reduce(Counts::default(), &shards, &all_reduce)
            .unwrap();
        if step + 1 < MAX_LOGGED_NAMES {
            assert_eq!((calls.get(), means.len()), (4, 2));
            assert_eq!(names.first_dropped(&shards), None);
        } else {
            assert_eq!((calls.get(), means.len()), (1, 1));
            assert_eq!(names.first_dropped(&shards), Some(new_name.as_str()));
        }
    }
}
