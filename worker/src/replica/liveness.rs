//! Where the replica's thread stands at this moment, for whoever looks from another thread.
//!
//! A worker that is heard may still stand still inside a step, and all others with it. So the thread writes down where it is as it goes,
//! in a few atomic numbers that cost a step nothing, and the session says them every half second.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use convoy_common::ids::{Generation, Phase, Position, StepIndex};
use convoy_training::{ReduceError, ReduceTag, Reducer, StepTimes};

/// Mean times follow the newest steps, of which each has this part in them.
const NEWEST_PART: u64 = 16;

/// What the replica's thread says while it trains. Each number is written and read by itself: a reader may see one that is newer than
/// another, which the next look mends.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    trains: AtomicBool,
    generation: AtomicU64,
    step: AtomicU64,
    phase: AtomicU8,
    waits: AtomicBool,
    moves: AtomicU64,
    reductions: AtomicU64,
    is_timed: AtomicBool,
    shard: MeanTime,
    data: MeanTime,
    forward: MeanTime,
    backward: MeanTime,
    reduction: MeanTime,
    update: MeanTime,
}

/// In nanoseconds, as some parts of a step take few microseconds. Written by the replica's thread alone.
#[derive(Debug, Default)]
struct MeanTime(AtomicU64);

/// One look at it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LivenessSample {
    /// Of the step or evaluation that it is in.
    pub(crate) position: Position,
    /// It did its part, and waits for what the others have to add.
    pub(crate) waits_for_others: bool,
    /// The parts of steps and evaluations that it is done with.
    pub(crate) moves: u64,
    /// Reductions of this generation that it came out of, its members' meeting first: all members count alike.
    pub(crate) reductions: u64,
    /// Its own computing time for one data shard; 0 until it is known.
    pub(crate) shard_us: u64,
    /// Where the time of its newest steps went, a mean; none until it is known.
    pub(crate) step_times: Option<StepTimes>,
}

/// Dropped when the thread trains no longer.
pub(super) struct Trains<'p>(&'p Liveness);

impl Drop for Trains<'_> {
    fn drop(&mut self) {
        self.0.trains.store(false, Ordering::Release);
    }
}

impl Liveness {
    /// The thread trains from here on.
    pub(super) fn begin(&self, position: Position) -> Trains<'_> {
        self.stand(position.generation, position.step, position.phase);
        self.moved();
        self.trains.store(true, Ordering::Release);
        Trains(self)
    }

    /// As [`Liveness::begin`], for who waits in a generation for those that train: it came out of nothing there yet.
    pub(super) fn follow(&self, position: Position) -> Trains<'_> {
        self.reductions.store(0, Ordering::Relaxed);
        self.begin(position)
    }

    /// A step is complete, of which these shards were the own part.
    pub(super) fn computed(&self, times: StepTimes, shards: usize) {
        let own = times.data + times.forward + times.backward;
        let shards = u32::try_from(shards.max(1)).unwrap_or(u32::MAX);
        let StepTimes {
            data,
            forward,
            backward,
            reduction,
            update,
        } = times;
        let newest = [
            (&self.shard, own / shards),
            (&self.data, data),
            (&self.forward, forward),
            (&self.backward, backward),
            (&self.reduction, reduction),
            (&self.update, update),
        ];
        let is_first = !self.is_timed.load(Ordering::Relaxed);
        for (mean, newest) in newest {
            mean.follow(newest, is_first);
        }
        self.is_timed.store(true, Ordering::Release);
    }

    /// Where the thread is; none while it does not train.
    pub(crate) fn now(&self) -> Option<LivenessSample> {
        let phases = [Phase::Train, Phase::Evaluate, Phase::Finish];
        let number = self.phase.load(Ordering::Relaxed);
        let phase = phases.into_iter().find(|phase| *phase as u8 == number);
        let is_timed = self.is_timed.load(Ordering::Acquire);
        let sample = LivenessSample {
            position: Position {
                generation: Generation(self.generation.load(Ordering::Relaxed)),
                step: StepIndex(self.step.load(Ordering::Relaxed)),
                phase: phase.unwrap_or_default(),
            },
            waits_for_others: self.waits.load(Ordering::Relaxed),
            moves: self.moves.load(Ordering::Relaxed),
            reductions: self.reductions.load(Ordering::Relaxed),
            shard_us: u64::try_from(self.shard.now().as_micros()).unwrap_or(u64::MAX),
            step_times: is_timed.then(|| self.step_times()),
        };
        self.trains.load(Ordering::Acquire).then_some(sample)
    }

    /// Comes together with the others of a group that goes on with `generation`.
    pub(super) fn meet<T>(&self, generation: Generation, meet: impl FnOnce() -> T) -> T {
        self.reductions.store(0, Ordering::Relaxed);
        self.generation.store(generation.0, Ordering::Relaxed);
        self.wait(meet)
    }

    /// The members of a group have come together, by whatever way: they count alike from here on.
    pub(super) fn entered(&self) {
        self.reductions.store(1, Ordering::Relaxed);
    }

    /// What a group reduces by, so that it is seen here how far each step is.
    pub(super) fn felt(self: &Arc<Self>, reducer: impl Reducer + 'static) -> Arc<dyn Reducer> {
        let (liveness, reducer) = (Arc::clone(self), reducer);
        Arc::new(Felt { liveness, reducer })
    }

    fn step_times(&self) -> StepTimes {
        StepTimes {
            data: self.data.now(),
            forward: self.forward.now(),
            backward: self.backward.now(),
            reduction: self.reduction.now(),
            update: self.update.now(),
        }
    }

    fn stand(&self, generation: Generation, step: StepIndex, phase: Phase) {
        self.generation.store(generation.0, Ordering::Relaxed);
        self.step.store(step.0, Ordering::Relaxed);
        self.phase.store(phase as u8, Ordering::Relaxed);
    }

    /// Waits for the others in a reduction that all members count.
    fn wait<T>(&self, wait: impl FnOnce() -> T) -> T {
        let waited = self.wait_uncounted(wait);
        self.reductions.fetch_add(1, Ordering::Relaxed);
        waited
    }

    /// Waits for the others in a reduction that workers of older builds don't count. The leader
    /// finds a member that stands still only by one that reports waiting for it.
    pub(super) fn wait_uncounted<T>(&self, wait: impl FnOnce() -> T) -> T {
        self.waits.store(true, Ordering::Relaxed);
        let waited = wait();
        self.waits.store(false, Ordering::Relaxed);
        self.moved();
        waited
    }

    fn moved(&self) {
        self.moves.fetch_add(1, Ordering::Relaxed);
    }
}

impl MeanTime {
    fn follow(&self, newest: Duration, is_first: bool) {
        let newest = u64::try_from(newest.as_nanos()).unwrap_or(u64::MAX);
        let mean = if is_first {
            newest
        } else {
            let mean = self.0.load(Ordering::Relaxed);
            mean - mean / NEWEST_PART + newest / NEWEST_PART
        };
        self.0.store(mean, Ordering::Relaxed);
    }

    fn now(&self) -> Duration {
        Duration::from_nanos(self.0.load(Ordering::Relaxed))
    }
}

/// A reducer whose calls are felt in the liveness: a step asks between its parts whether its group still stands, and waits at its end.
struct Felt<R> {
    liveness: Arc<Liveness>,
    reducer: R,
}

impl<R: Reducer> Reducer for Felt<R> {
    fn submit(&self, region: usize, tag: ReduceTag) -> Result<(), ReduceError> {
        self.liveness.stand(tag.generation, tag.step, tag.phase);
        self.reducer.submit(region, tag)
    }

    fn wait(&self, region: usize) -> Result<(), ReduceError> {
        self.liveness.wait(|| self.reducer.wait(region))
    }

    fn needs_confirmation(&self) -> bool {
        self.reducer.needs_confirmation()
    }

    fn check(&self) -> Result<(), ReduceError> {
        self.liveness.moved();
        self.reducer.check()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, Sender, channel};
    use std::sync::{Mutex, PoisonError};

    use super::*;

    const POSITION: Position = Position {
        generation: Generation(3),
        step: StepIndex(7),
        phase: Phase::Evaluate,
    };

    /// Says when it is waited in, and waits until it is told to go on.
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
    fn report_tells_where_a_step_is_and_whether_it_waits_for_others() {
        let liveness = Arc::new(Liveness::default());
        assert_eq!(liveness.now(), None, "it does not train yet");
        let trains = liveness.begin(POSITION);
        let began = liveness.now().unwrap();
        assert_eq!((began.position, began.waits_for_others), (POSITION, false));
        let ((entered, waits), (go_on, open)) = (channel(), channel());
        let gate = Gate {
            entered,
            open: Mutex::new(open),
        };
        let reducer = liveness.felt(gate);
        reducer.check().unwrap();
        let computed = liveness.now().unwrap();
        assert!(computed.moves > began.moves);
        let tag = ReduceTag {
            generation: Generation(3),
            step: StepIndex(8),
            phase: Phase::Train,
        };
        reducer.submit(0, tag).unwrap();
        let waiting = std::thread::spawn(move || reducer.wait(0));
        waits.recv().unwrap();
        let inside = liveness.now().unwrap();
        assert!(inside.waits_for_others);
        assert_eq!(
            (inside.position.step, inside.moves),
            (tag.step, computed.moves)
        );
        go_on.send(()).unwrap();
        waiting.join().unwrap().unwrap();
        let done = liveness.now().unwrap();
        assert!(!done.waits_for_others && done.moves > inside.moves);
        assert_eq!((inside.reductions, done.reductions), (0, 1));
        let summing = liveness.wait_uncounted(|| liveness.now()).unwrap();
        assert!(summing.waits_for_others);
        assert_eq!(liveness.now().unwrap().reductions, 1);
        let meeting = liveness.meet(Generation(4), || liveness.now()).unwrap();
        assert!(meeting.waits_for_others);
        assert_eq!(
            (meeting.position.generation, meeting.reductions),
            (Generation(4), 0)
        );
        let met = liveness.now().unwrap();
        assert_eq!((met.waits_for_others, met.reductions), (false, 1));
        liveness.wait(|| ());
        liveness.entered();
        assert_eq!(liveness.now().unwrap().reductions, 1);
        drop(liveness.follow(POSITION));
        drop(trains);
        assert_eq!(liveness.now(), None);
    }

    #[test]
    fn times_are_those_of_the_newest_steps_and_waiting_is_no_part_of_a_shard() {
        let liveness = Liveness::default();
        let _trains = liveness.begin(POSITION);
        let step = |compute_ms: u64| StepTimes {
            data: Duration::from_micros(3),
            forward: Duration::from_millis(compute_ms / 3),
            backward: Duration::from_millis(compute_ms * 2 / 3),
            reduction: Duration::from_secs(9),
            ..StepTimes::default()
        };
        let unknown = liveness.now().unwrap();
        assert_eq!((unknown.shard_us, unknown.step_times), (0, None));
        liveness.computed(step(60), 3);
        let first = liveness.now().unwrap();
        assert_eq!(first.shard_us, 20_001);
        assert_eq!(first.step_times, Some(step(60)));
        for _ in 0..100 {
            liveness.computed(step(120), 3);
        }
        let slow = liveness.now().unwrap();
        let times = slow.step_times.unwrap();
        let reached = [
            (Duration::from_micros(slow.shard_us), 40_001),
            (times.data, 3),
            (times.forward, 40_000),
            (times.backward, 80_000),
            (times.reduction, 9_000_000),
            (times.update, 0),
        ];
        for (mean, newest_us) in reached {
            let newest = Duration::from_micros(newest_us);
            // What the first step still has in it, and what is lost in rounding.
            let most_apart = newest / 100 + Duration::from_nanos(20);
            assert!(
                mean.abs_diff(newest) <= most_apart,
                "{mean:?} of {newest:?}"
            );
        }
    }
}
