use std::sync::mpsc::{Receiver, Sender, channel};

use super::*;

const POSITION: Position = Position {
    generation: Generation(3),
    step: StepIndex(7),
    phase: Phase::Evaluate,
};

/// A reducer whose `wait` signals `entered` and then blocks until released.
struct Gate {
    entered: Sender<()>,
    open: Mutex<Receiver<()>>,
}

impl Reducer for Gate {
    fn submit(&self, _region: usize, _tag: ReduceTag) -> Result<(), ReduceError> {
        Ok(())
    }

    fn wait(&self, _region: usize) -> Result<(), ReduceError> {
        self.entered.send(()).unwrap();
        let open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.recv().unwrap();
        Ok(())
    }
}

#[test]
fn sample_shows_position_and_waiting() {
    let liveness = Arc::new(Liveness::default());
    assert_eq!(liveness.sample(), None, "it does not train yet");
    let guard = liveness.start_training(POSITION);
    let initial = liveness.sample().unwrap();
    assert_eq!(
        (initial.position, initial.waits_for_others),
        (POSITION, false)
    );
    let ((entered, entered_rx), (release, open)) = (channel(), channel());
    let gate = Gate {
        entered,
        open: Mutex::new(open),
    };
    let reducer = liveness.instrument(gate);
    reducer.check().unwrap();
    let computed = liveness.sample().unwrap();
    assert!(computed.progress_ticks > initial.progress_ticks);
    let tag = ReduceTag {
        generation: Generation(3),
        step: StepIndex(8),
        phase: Phase::Train,
    };
    reducer.submit(0, tag).unwrap();
    let waiting = std::thread::spawn(move || reducer.wait(0));
    entered_rx.recv().unwrap();
    let inside = liveness.sample().unwrap();
    assert!(inside.waits_for_others);
    assert_eq!(
        (inside.position.step, inside.progress_ticks),
        (tag.step, computed.progress_ticks)
    );
    release.send(()).unwrap();
    waiting.join().unwrap().unwrap();
    let done = liveness.sample().unwrap();
    assert!(!done.waits_for_others && done.progress_ticks > inside.progress_ticks);
    assert_eq!((inside.reductions, done.reductions), (0, 1));
    let summing = liveness.wait_uncounted(|| liveness.sample()).unwrap();
    assert!(summing.waits_for_others);
    assert_eq!(liveness.sample().unwrap().reductions, 1);
    drop(guard);
    assert_eq!(liveness.sample(), None);
}

#[test]
fn rendezvous_is_the_first_reduction_of_a_generation() {
    let liveness = Liveness::default();
    let guard = liveness.start_training(POSITION);
    liveness.wait(|| ());
    let during_rendezvous = liveness
        .rendezvous(Generation(4), || liveness.sample())
        .unwrap();
    assert!(during_rendezvous.waits_for_others);
    assert_eq!(
        (
            during_rendezvous.position.generation,
            during_rendezvous.reductions
        ),
        (Generation(4), 0)
    );
    let after_rendezvous = liveness.sample().unwrap();
    assert_eq!(
        (
            after_rendezvous.waits_for_others,
            after_rendezvous.reductions
        ),
        (false, 1)
    );
    liveness.wait(|| ());
    liveness.on_group_entered();
    assert_eq!(liveness.sample().unwrap().reductions, 1);
    drop(liveness.start_following(POSITION));
    drop(guard);
    assert_eq!(liveness.sample(), None);
}

#[test]
fn times_track_recent_steps_and_shard_time_excludes_waiting() {
    let liveness = Liveness::default();
    let _guard = liveness.start_training(POSITION);
    let step = |compute_ms: u64| StepTimes {
        data: Duration::from_micros(3),
        forward: Duration::from_millis(compute_ms / 3),
        backward: Duration::from_millis(compute_ms * 2 / 3),
        reduction: Duration::from_secs(9),
        ..StepTimes::default()
    };
    let unknown = liveness.sample().unwrap();
    assert_eq!((unknown.shard_us, unknown.step_times), (0, None));
    liveness.record_step(step(60), 3, false);
    let first = liveness.sample().unwrap();
    assert_eq!(first.shard_us, 20_001);
    assert_eq!(first.step_times, Some(step(60)));
    for _ in 0..100 {
        liveness.record_step(step(120), 3, false);
    }
    let slow = liveness.sample().unwrap();
    let times = slow.step_times.unwrap();
    let cases = [
        (Duration::from_micros(slow.shard_us), 40_001),
        (times.data, 3),
        (times.forward, 40_000),
        (times.backward, 80_000),
        (times.reduction, 9_000_000),
        (times.update, 0),
    ];
    for (mean, latest_us) in cases {
        let latest = Duration::from_micros(latest_us);
        // Allow for the first step's remaining weight and for rounding.
        let tolerance = latest / 100 + Duration::from_nanos(20);
        assert!(mean.abs_diff(latest) <= tolerance, "{mean:?} of {latest:?}");
    }
}

#[test]
fn steps_as_a_spare_count_neither_in_the_totals_nor_in_later_averages() {
    let liveness = Liveness::default();
    let _guard = liveness.start_training(POSITION);
    let step = |forward_us, shards| {
        let times = StepTimes {
            forward: Duration::from_micros(forward_us),
            ..StepTimes::default()
        };
        liveness.record_step(times, shards, false);
        let LivenessSample {
            shard_us, computed, ..
        } = liveness.sample().unwrap();
        (shard_us, computed.time.as_micros(), computed.shards)
    };
    assert_eq!(step(5, 0), (0, 0, 0));
    assert_eq!(step(600, 2), (300, 600, 2));
    assert_eq!(step(5, 0), (0, 600, 2));
    assert_eq!(step(100, 1), (100, 700, 3));
}

#[test]
fn steps_that_fill_the_feature_cache_are_left_out_of_the_totals() {
    let liveness = Liveness::default();
    for (forward_us, has_cache_grown) in [(9_000, true), (100, false)] {
        let times = StepTimes {
            forward: Duration::from_micros(forward_us),
            ..StepTimes::default()
        };
        liveness.record_step(times, 2, has_cache_grown);
    }
    let totals = *liveness.computed();
    assert_eq!((totals.time.as_micros(), totals.shards), (100, 2));
}

#[test]
fn waiting_for_a_store_is_neither_a_stall_nor_slowness() {
    let liveness = Liveness::new(true);
    let _guard = liveness.start_training(POSITION);
    let before = liveness.sample().unwrap();
    liveness.record_store_wait();
    let times = StepTimes {
        data: Duration::from_secs(60),
        forward: Duration::from_micros(100),
        ..StepTimes::default()
    };
    liveness.record_step(times, 1, false);
    let after = liveness.sample().unwrap();
    assert!(after.progress_ticks > before.progress_ticks);
    assert_eq!((after.shard_us, after.computed.time), (100, times.forward));
    assert_eq!(after.step_times, Some(times));
}
