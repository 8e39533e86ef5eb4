//! Submits each gradient bucket for all-reduce as soon as the backward pass has filled it.
//!
//! [`convoy_torch::GradientHooks`] call [`BucketGate::on_gradient_ready`] for each parameter. The
//! gate is open during the backward pass of a worker's last data shard (its last part of the
//! batch). A *bucket* is a group of gradients that are reduced together. Complete buckets are
//! submitted in layout order, so all workers submit in the same order, however their gradients
//! arrive.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use convoy_step::reduce::{ReduceError, ReduceTag, Reducer};
use convoy_torch::{GradientHooks, Region, TorchError};

use crate::gradients::GradientCollector;
use crate::model::NamedTensor;
use crate::reduction::Reduction;

pub(crate) struct BucketGate {
    /// The bucket of each parameter.
    bucket_of: Vec<usize>,
    parameters_per_bucket: Vec<u32>,
    reductions: Vec<Reduction>,
    /// On a GPU, adds the gradients of a filled bucket to the sums that are reduced.
    collector: Option<Arc<GradientCollector>>,
    is_open: AtomicBool,
    /// Per bucket, how many gradients have not arrived yet.
    missing_gradients: Vec<AtomicU32>,
    submission: Mutex<Submission>,
}

/// The submission state of the current step.
struct Submission {
    reducer: Arc<dyn Reducer>,
    tag: ReduceTag,
    /// The first bucket that was not submitted yet.
    next_bucket: usize,
    /// The reductions that were submitted and not yet waited for, as indexes into `reductions`.
    pending: Vec<usize>,
    failure: Option<ReduceError>,
    /// Whether filled buckets are submitted, or only added to the sums.
    should_submit: bool,
}

impl BucketGate {
    /// The first `parameters_per_bucket.len()` reductions are gradient buckets. The caller submits
    /// the rest with [`BucketGate::submit`].
    pub(crate) fn new(
        bucket_of: Vec<usize>,
        parameters_per_bucket: Vec<u32>,
        reductions: Vec<Reduction>,
        collector: Option<Arc<GradientCollector>>,
    ) -> Self {
        let missing_gradients = parameters_per_bucket
            .iter()
            .map(|_| AtomicU32::new(0))
            .collect();
        let pending = Vec::with_capacity(reductions.len());
        let submission = Submission {
            reducer: convoy_step::reduce::noop_reducer(),
            tag: ReduceTag::default(),
            next_bucket: 0,
            pending,
            failure: None,
            should_submit: true,
        };
        Self {
            bucket_of,
            parameters_per_bucket,
            reductions,
            collector,
            is_open: AtomicBool::new(false),
            missing_gradients,
            submission: Mutex::new(submission),
        }
    }

    /// Registers hooks that notify the gate when each parameter's gradient is ready.
    pub(crate) fn register_hooks(
        self: &Arc<Self>,
        parameters: &[NamedTensor],
    ) -> Result<GradientHooks, TorchError> {
        let handles: Vec<_> = parameters
            .iter()
            .map(|p| p.tensor.shallow_clone())
            .collect();
        let gate = Arc::clone(self);
        GradientHooks::register(&handles, move |parameter| gate.on_gradient_ready(parameter))
    }

    pub(crate) fn reductions(&self) -> &[Reduction] {
        &self.reductions
    }

    pub(crate) fn bucket_count(&self) -> usize {
        self.missing_gradients.len()
    }

    /// From now on reductions go through `reducer`.
    pub(crate) fn connect(&self, reducer: Arc<dyn Reducer>) {
        self.submission().reducer = reducer;
    }

    /// See [`Reducer::check`].
    pub(crate) fn check(&self) -> Result<(), ReduceError> {
        self.submission().reducer.check()
    }

    /// See [`Reducer::needs_confirmation`].
    pub(crate) fn needs_confirmation(&self) -> bool {
        self.submission().reducer.needs_confirmation()
    }

    /// Resets the gate for a new step or evaluation.
    pub(crate) fn begin(&self, tag: ReduceTag) {
        let mut submission = self.submission();
        submission.tag = tag;
        submission.next_bucket = 0;
        submission.pending.clear();
        submission.failure = None;
    }

    /// Opens the gate for the next backward pass.
    pub(crate) fn open(&self) {
        self.open_with(true);
    }

    /// Opens the gate for a shard other than the last. Filled buckets are only added to the sums,
    /// which frees their gradients early.
    pub(crate) fn open_to_accumulate(&self) {
        self.open_with(false);
    }

    fn open_with(&self, should_submit: bool) {
        let mut submission = self.submission();
        (submission.next_bucket, submission.should_submit) = (0, should_submit);
        for (missing_gradients, parameters) in self
            .missing_gradients
            .iter()
            .zip(&self.parameters_per_bucket)
        {
            missing_gradients.store(*parameters, Ordering::Relaxed);
        }
        self.is_open.store(true, Ordering::Release);
    }

    pub(crate) fn on_gradient_ready(&self, parameter: usize) {
        if !self.is_open.load(Ordering::Acquire) {
            return;
        }
        let bucket = self.bucket_of[parameter];
        let was_last_missing = self.missing_gradients[bucket].fetch_sub(1, Ordering::AcqRel) == 1;
        if was_last_missing {
            self.submit_filled(&mut self.submission());
        }
    }

    /// Closes the gate after the backward pass. Submits any bucket that still waits for a parameter
    /// unused in the loss, since every member must reduce all buckets.
    pub(crate) fn close(&self) {
        self.is_open.store(false, Ordering::Release);
        for missing_gradients in &self.missing_gradients {
            missing_gradients.store(0, Ordering::Relaxed);
        }
        self.submit_filled(&mut self.submission());
    }

    /// Submits a reduction that is not a gradient bucket.
    pub(crate) fn submit(&self, index: usize) {
        self.submission()
            .send(index, &self.reductions[index].region);
    }

    /// Waits for all submitted reductions and takes their regions back, even if the group broke.
    pub(crate) fn finish(&self) -> Result<(), ReduceError> {
        let mut submission = self.submission();
        let mut failure = submission.failure.take();
        for index in &submission.pending {
            if let Err(error) = submission.reducer.wait(*index) {
                failure.get_or_insert(error);
            }
            self.reductions[*index].region.take_back();
        }
        submission.pending.clear();
        failure.map_or(Ok(()), Err)
    }

    /// Handles the filled buckets in layout order, and stops at the first that is not filled.
    fn submit_filled(&self, submission: &mut Submission) {
        while submission.next_bucket < self.missing_gradients.len()
            && self.missing_gradients[submission.next_bucket].load(Ordering::Acquire) == 0
        {
            let bucket = submission.next_bucket;
            submission.next_bucket += 1;
            if let Some(collector) = &self.collector {
                collector.accumulate_bucket(bucket, submission.should_submit);
            }
            if submission.should_submit {
                submission.send(bucket, &self.reductions[bucket].region);
            }
        }
    }

    fn submission(&self) -> MutexGuard<'_, Submission> {
        self.submission
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl Submission {
    /// Lends the region to the reducer and starts its reduction. A backward hook can't return an
    /// error, so a failure is kept for [`BucketGate::finish`], and nothing more is sent.
    fn send(&mut self, index: usize, region: &Region) {
        if self.failure.is_some() {
            return;
        }
        region.lend();
        match self.reducer.submit(index, self.tag) {
            Ok(()) => self.pending.push(index),
            Err(error) => {
                region.take_back();
                self.failure = Some(error);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use convoy_torch::FlatBuffer;
    use tch::Kind;

    use super::*;

    /// Remembers what was submitted, in order.
    #[derive(Default)]
    struct Recorder(Mutex<Vec<usize>>);

    impl Recorder {
        fn submitted(&self) -> Vec<usize> {
            self.0.lock().unwrap().clone()
        }
    }

    impl Reducer for Recorder {
        fn submit(&self, region: usize, _tag: ReduceTag) -> Result<(), ReduceError> {
            self.0.lock().unwrap().push(region);
            Ok(())
        }

        fn wait(&self, _region: usize) -> Result<(), ReduceError> {
            Ok(())
        }
    }

    /// A gate with parameters 0 and 1 in bucket 1, 2 and 3 in bucket 0, and one region that is not
    /// a bucket.
    fn gate() -> (BucketGate, Arc<Recorder>) {
        let memory = FlatBuffer::zeros(12, Kind::Float);
        let region = |i: usize| Reduction::sum(memory.region(4 * i..4 * i + 4));
        let reductions = (0..3).map(region).collect();
        let gate = BucketGate::new(vec![1, 1, 0, 0], vec![2, 2], reductions, None);
        let recorder = Arc::new(Recorder::default());
        gate.connect(Arc::clone(&recorder) as Arc<dyn Reducer>);
        gate.begin(ReduceTag::default());
        (gate, recorder)
    }

    #[test]
    fn bucket_is_submitted_during_backward() {
        let (gate, recorder) = gate();
        gate.open();
        gate.on_gradient_ready(3);
        assert_eq!(recorder.submitted(), [0_usize; 0]);
        gate.on_gradient_ready(2);
        assert_eq!(
            recorder.submitted(),
            [0],
            "before the first layers have a gradient"
        );
        gate.on_gradient_ready(1);
        gate.on_gradient_ready(0);
        assert_eq!(recorder.submitted(), [0, 1]);
        gate.close();
        gate.submit(2);
        gate.finish().unwrap();
        assert_eq!(recorder.submitted(), [0, 1, 2], "nothing leaves twice");
    }

    #[test]
    fn buckets_are_submitted_in_layout_order() {
        let (gate, recorder) = gate();
        gate.open();
        gate.on_gradient_ready(0);
        gate.on_gradient_ready(1);
        assert_eq!(
            recorder.submitted(),
            [0_usize; 0],
            "bucket 1 waits for bucket 0"
        );
        gate.on_gradient_ready(2);
        gate.on_gradient_ready(3);
        assert_eq!(recorder.submitted(), [0, 1]);
    }

    #[test]
    fn only_the_last_shard_sends_buckets() {
        let (gate, recorder) = gate();
        (0..4).for_each(|parameter| gate.on_gradient_ready(parameter));
        assert_eq!(recorder.submitted(), [0_usize; 0], "closed");
        gate.open();
        gate.on_gradient_ready(2);
        gate.close();
        assert_eq!(
            recorder.submitted(),
            [0, 1],
            "a parameter without gradient holds nothing up"
        );
        gate.finish().unwrap();
    }
}
