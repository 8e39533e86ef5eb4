//! Publishes the training thread's current activity, so that a stalled worker can be detected.
//!
//! A worker that still sends heartbeats may be stuck inside a step, blocking its whole group. The
//! training thread therefore records its progress at negligible cost, and the session reports
//! it every half second.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use convoy_collective::GpuStalls;
use convoy_common::hangs::{Pauses, Work};
use convoy_common::ids::{Generation, Phase, Position, StepIndex};
use convoy_step::pauses;
use convoy_step::reduce::{ReduceError, ReduceTag, Reducer};
use convoy_step::times::StepTimes;

/// The latest step has a weight of 1/`SMOOTHING_STEPS` in the moving averages.
const SMOOTHING_STEPS: u64 = 16;

/// The training thread's activity. Fields are updated independently, so a sample may be briefly
/// inconsistent.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    is_training: AtomicBool,
    generation: AtomicU64,
    step: AtomicU64,
    phase: AtomicU8,
    is_waiting: AtomicBool,
    /// The current group's record. The GPU may wait for other members while the thread does not.
    gpu_stalls: Mutex<Arc<GpuStalls>>,
    waits_for_disk: AtomicBool,
    progress_ticks: AtomicU64,
    reductions: AtomicU64,
    has_step_times: AtomicBool,
    /// The compute time per data shard, followed by the time of each phase in [`StepTimes`].
    means: [MovingAverage; 6],
    loading: MovingAverage,
    was_spare: AtomicBool,
    /// Whether the data is streamed. If so, the loading time reflects the remote store's speed, and
    /// is not counted as this worker's compute time.
    is_streamed: bool,
    has_waited_for_store: AtomicBool,
    /// Behind a lock so that both totals are read together: the coordinator divides one by the
    /// other.
    computed: Mutex<ComputeTotals>,
}

/// The number of data shards (parts of a batch) that this process has computed in completed steps,
/// and the time that they took. Steps that fill the feature cache are excluded, or every new worker
/// would look slow and be replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ComputeTotals {
    pub(crate) time: Duration,
    pub(crate) shards: u64,
}

/// An exponential moving average in nanoseconds, since some phases take only microseconds. Only the
/// training thread writes it.
#[derive(Debug, Default)]
struct MovingAverage(AtomicU64);

/// A snapshot of [`Liveness`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LivenessSample {
    /// The step or evaluation in progress.
    pub(crate) position: Position,
    /// Whether the worker has done its part and is waiting for other members.
    pub(crate) waits_for_others: bool,
    /// Whether the worker is waiting for a checkpoint to be written.
    pub(crate) waits_for_disk: bool,
    /// Increases with each completed part of a step or evaluation.
    pub(crate) progress_ticks: u64,
    /// Reductions completed in this generation, counting the initial rendezvous as the first.
    /// Comparable across members.
    pub(crate) reductions: u64,
    /// The worker's compute time per data shard; 0 for a spare (which has none), or if not yet
    /// known.
    pub(crate) shard_us: u64,
    /// The time that the worker's loaders need per data shard; 0 for a spare or streamed data.
    pub(crate) loading: Duration,
    pub(crate) computed: ComputeTotals,
    /// Moving averages of the step phases, once a step has completed.
    pub(crate) step_times: Option<StepTimes>,
    pub(crate) work: Work,
    pub(crate) pauses: Pauses,
}

/// Marks the thread as training until dropped.
pub(super) struct TrainingGuard<'p>(&'p Liveness);

impl Drop for TrainingGuard<'_> {
    fn drop(&mut self) {
        self.0.is_training.store(false, Ordering::Release);
    }
}

/// Marks the thread as waiting for a checkpoint to be written, until dropped.
pub(super) struct DiskWait<'p>(&'p Liveness);

impl Drop for DiskWait<'_> {
    fn drop(&mut self) {
        self.0.tick();
        self.0.waits_for_disk.store(false, Ordering::Relaxed);
    }
}

impl Liveness {
    pub(super) fn new(is_streamed: bool) -> Self {
        Self {
            is_streamed,
            ..Self::default()
        }
    }

    /// Records a wait for the remote data store. This counts as progress, because a replacement
    /// worker would wait just as long.
    pub(super) fn record_store_wait(&self) {
        self.has_waited_for_store.store(true, Ordering::Relaxed);
        self.tick();
    }

    /// Whether the thread has waited for the store since the last call.
    pub(crate) fn take_store_wait(&self) -> bool {
        self.has_waited_for_store.swap(false, Ordering::Relaxed)
    }

    pub(super) fn start_training(&self, position: Position) -> TrainingGuard<'_> {
        self.start_task(position);
        self.is_training.store(true, Ordering::Release);
        TrainingGuard(self)
    }

    /// Like [`Liveness::start_training`], for a joining worker, which has completed no reduction in
    /// this generation.
    pub(super) fn start_following(&self, position: Position) -> TrainingGuard<'_> {
        self.reductions.store(0, Ordering::Relaxed);
        self.start_training(position)
    }

    /// Records that a step, an evaluation or a checkpoint begins at `position`.
    pub(super) fn start_task(&self, position: Position) {
        self.set_position(position.generation, position.step, position.phase);
        self.tick();
    }

    pub(super) fn wait_for_disk(&self) -> DiskWait<'_> {
        self.waits_for_disk.store(true, Ordering::Relaxed);
        DiskWait(self)
    }

    /// Runs `work` that is not part of training, and so is exempt from the step timeout.
    pub(super) fn untimed<T>(&self, work: impl FnOnce() -> T) -> T {
        let was_training = self.is_training.swap(false, Ordering::AcqRel);
        let result = pauses::with_full_timeout(work);
        self.tick();
        self.is_training.store(was_training, Ordering::Release);
        result
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.is_waiting.load(Ordering::Relaxed)
    }

    /// Records the timing of a step in which this worker computed `shards` data shards.
    pub(super) fn record_step(&self, times: StepTimes, shards: usize, has_cache_grown: bool) {
        let compute_time = match self.is_streamed {
            true => times.forward + times.backward,
            false => times.data + times.forward + times.backward,
        };
        let shards = u32::try_from(shards).unwrap_or(u32::MAX);
        let is_spare = shards == 0;
        if !is_spare && !has_cache_grown {
            let mut totals = self.computed();
            totals.time += compute_time;
            totals.shards += u64::from(shards);
        }
        let StepTimes {
            data,
            forward,
            backward,
            reduction,
            update,
        } = times;
        let latest = [
            compute_time.checked_div(shards).unwrap_or_default(),
            data,
            forward,
            backward,
            reduction,
            update,
        ];
        // Restart the averages when the worker becomes a spare or stops being one.
        let has_new_role = self.was_spare.swap(is_spare, Ordering::Relaxed) != is_spare;
        let is_first = has_new_role || !self.has_step_times.load(Ordering::Relaxed);
        for (mean, latest) in self.means.iter().zip(latest) {
            mean.update(latest, is_first);
        }
        self.has_step_times.store(true, Ordering::Release);
    }

    /// Records the loaders' time per data shard, after [`Self::record_step`]. It is left out where
    /// the compute time has no waits for data.
    pub(super) fn record_loading(&self, time: Duration) {
        if self.is_streamed || self.was_spare.load(Ordering::Relaxed) {
            return self.loading.update(Duration::ZERO, true);
        }
        self.loading.update(time, self.loading.get().is_zero());
    }

    /// Returns `None` while the thread is not training.
    pub(crate) fn sample(&self) -> Option<LivenessSample> {
        let phases = [Phase::Train, Phase::Evaluate, Phase::Finish];
        let number = self.phase.load(Ordering::Relaxed);
        let phase = phases.into_iter().find(|phase| *phase as u8 == number);
        let has_step_times = self.has_step_times.load(Ordering::Acquire);
        let [shard, data, forward, backward, reduction, update] =
            self.means.each_ref().map(MovingAverage::get);
        let is_gpu_waiting = self.gpu_stalls().is_stalled();
        if is_gpu_waiting {
            // The thread may be blocked by its GPU, and so in fact by other members.
            pauses::discard_pause();
        }
        let (work, pauses) = pauses::current();
        let sample = LivenessSample {
            work,
            pauses,
            position: Position {
                generation: Generation(self.generation.load(Ordering::Relaxed)),
                step: StepIndex(self.step.load(Ordering::Relaxed)),
                phase: phase.unwrap_or_default(),
            },
            waits_for_others: self.is_waiting() || is_gpu_waiting,
            waits_for_disk: self.waits_for_disk.load(Ordering::Relaxed),
            progress_ticks: self.progress_ticks.load(Ordering::Relaxed),
            reductions: self.reductions.load(Ordering::Relaxed),
            shard_us: u64::try_from(shard.as_micros()).unwrap_or(u64::MAX),
            loading: self.loading.get(),
            computed: *self.computed(),
            step_times: has_step_times.then_some(StepTimes {
                data,
                forward,
                backward,
                reduction,
                update,
            }),
        };
        self.is_training.load(Ordering::Acquire).then_some(sample)
    }

    /// Runs `rendezvous`, in which the members of a new `generation` wait for each other, and
    /// counts it as that generation's first reduction.
    pub(super) fn rendezvous<T>(
        &self,
        generation: Generation,
        rendezvous: impl FnOnce() -> T,
    ) -> T {
        self.reductions.store(0, Ordering::Relaxed);
        self.generation.store(generation.0, Ordering::Relaxed);
        self.wait(rendezvous)
    }

    /// Sets the reduction count to the same value on all members, however they joined.
    pub(super) fn on_group_entered(&self) {
        self.reductions.store(1, Ordering::Relaxed);
    }

    pub(super) fn watch_gpu(&self, stalls: Arc<GpuStalls>) {
        *self.gpu_stalls() = stalls;
    }

    /// Wraps `reducer` so that its calls are recorded here.
    pub(super) fn instrument(
        self: &Arc<Self>,
        reducer: impl Reducer + 'static,
    ) -> Arc<dyn Reducer> {
        let liveness = Arc::clone(self);
        Arc::new(InstrumentedReducer { liveness, reducer })
    }

    fn set_position(&self, generation: Generation, step: StepIndex, phase: Phase) {
        self.generation.store(generation.0, Ordering::Relaxed);
        self.step.store(step.0, Ordering::Relaxed);
        self.phase.store(phase as u8, Ordering::Relaxed);
    }

    /// Runs `wait`, marked as waiting for other members, and counts it as a completed reduction.
    fn wait<T>(&self, wait: impl FnOnce() -> T) -> T {
        let result = self.wait_uncounted(wait);
        self.reductions.fetch_add(1, Ordering::Relaxed);
        result
    }

    /// Like `wait`, but for anything other than a step's own reductions. The wait must still be
    /// reported, or the coordinator would conclude that this worker hangs.
    pub(super) fn wait_uncounted<T>(&self, wait: impl FnOnce() -> T) -> T {
        pauses::record_progress();
        self.is_waiting.store(true, Ordering::Relaxed);
        let result = wait();
        pauses::discard_pause();
        self.is_waiting.store(false, Ordering::Relaxed);
        self.tick();
        result
    }

    fn computed(&self) -> MutexGuard<'_, ComputeTotals> {
        self.computed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn gpu_stalls(&self) -> MutexGuard<'_, Arc<GpuStalls>> {
        let stalls = self.gpu_stalls.lock();
        stalls.unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn tick(&self) {
        self.progress_ticks.fetch_add(1, Ordering::Relaxed);
        pauses::record_progress();
    }
}

impl MovingAverage {
    fn update(&self, latest: Duration, is_first: bool) {
        let latest = u64::try_from(latest.as_nanos()).unwrap_or(u64::MAX);
        let mean = if is_first {
            latest
        } else {
            let mean = self.0.load(Ordering::Relaxed);
            mean - mean / SMOOTHING_STEPS + latest / SMOOTHING_STEPS
        };
        self.0.store(mean, Ordering::Relaxed);
    }

    fn get(&self) -> Duration {
        Duration::from_nanos(self.0.load(Ordering::Relaxed))
    }
}

/// Records reducer calls in [`Liveness`]. A step calls `check` between its parts and `wait` at its
/// end.
struct InstrumentedReducer<R> {
    liveness: Arc<Liveness>,
    reducer: R,
}

impl<R: Reducer> Reducer for InstrumentedReducer<R> {
    fn submit(&self, region: usize, tag: ReduceTag) -> Result<(), ReduceError> {
        self.liveness
            .set_position(tag.generation, tag.step, tag.phase);
        self.reducer.submit(region, tag)
    }

    fn wait(&self, region: usize) -> Result<(), ReduceError> {
        self.liveness.wait(|| self.reducer.wait(region))
    }

    fn wait_on_gpu(&self) -> Result<(), ReduceError> {
        self.liveness.wait_uncounted(|| self.reducer.wait_on_gpu())
    }

    fn gpu_stall_time(&self) -> Duration {
        self.reducer.gpu_stall_time()
    }

    fn needs_confirmation(&self) -> bool {
        self.reducer.needs_confirmation()
    }

    fn check(&self) -> Result<(), ReduceError> {
        self.liveness.tick();
        self.reducer.check()
    }
}

#[cfg(test)]
mod tests;
