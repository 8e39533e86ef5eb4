//! Prefetches the batches for *probes*: extra computations of one data shard (a fixed part of a
//! batch), with which workers check that a user's script gives reproducible results. Probes run at
//! regular intervals and at checkpoints. Without prefetching, all workers would wait while a
//! probe's batch is decoded.

use std::cell::RefCell;

use convoy_common::ids::{ShardIndex, StepIndex};
use convoy_data::BatchRequest;

use crate::{EngineError, JobPlan, recomputed_shard};

/// Limits how many probe batches are prefetched. If probes are so frequent that more are pending,
/// the others load their batch on demand.
const MAX_PROBES_AHEAD: usize = 4;

/// The probe batches that are being prefetched. `T` is the handle of one such batch.
pub struct ProbesAhead<T> {
    plan: JobPlan,
    recompute_every_steps: u64,
    /// Whether the probe of a checkpoint needs a batch to be loaded.
    loads_for_checkpoints: bool,
    /// A batch that was taken stays as `None`, so that it is not loaded again.
    loading: RefCell<Vec<(BatchRequest, Option<T>)>>,
}

impl<T> ProbesAhead<T> {
    /// If `recompute_every_steps` is 0, the job has no scheduled probes.
    #[must_use]
    pub fn new(plan: JobPlan, recompute_every_steps: u64) -> Self {
        Self {
            plan,
            recompute_every_steps,
            loads_for_checkpoints: true,
            loading: RefCell::default(),
        }
    }

    /// For a worker that probes its checkpoints with a batch that it has kept.
    #[must_use]
    pub fn except_for_checkpoints(self) -> Self {
        Self {
            loads_for_checkpoints: false,
            ..self
        }
    }

    /// Starts loading the batches for the probes just before and after `step`, unless they are
    /// already loading.
    pub fn start(
        &self,
        step: StepIndex,
        load: impl Fn(BatchRequest) -> Result<T, EngineError>,
    ) -> Result<(), EngineError> {
        let mut loading = self.loading.borrow_mut();
        let shards = self.probed_shards(step);
        for shard in &shards {
            let request = self.plan.request(step, *shard);
            // A recomputation and a checkpoint may probe the same shard. Each probe consumes its
            // batch, so the shard is then loaded twice.
            let needed = shards.iter().filter(|other| *other == shard).count();
            let started = loading
                .iter()
                .filter(|(other, _)| *other == request)
                .count();
            if started < needed && loading.len() < MAX_PROBES_AHEAD {
                loading.push((request.clone(), Some(load(request)?)));
            }
        }
        Ok(())
    }

    /// Starts loading the batch for a probe that is not in the schedule.
    pub fn start_unscheduled(
        &self,
        request: BatchRequest,
        load: impl FnOnce(BatchRequest) -> Result<T, EngineError>,
    ) -> Result<(), EngineError> {
        let batch = load(request.clone())?;
        self.loading.borrow_mut().push((request, Some(batch)));
        Ok(())
    }

    /// Removes the batch of `request`, if it was loaded ahead.
    pub fn take(&self, request: &BatchRequest) -> Option<T> {
        let mut loading = self.loading.borrow_mut();
        let mut equal = loading.iter_mut().filter(|(other, _)| other == request);
        equal.find_map(|(_, batch)| batch.take())
    }

    /// Drops the batches of earlier steps, whose probes other workers have run.
    pub fn drop_before(&mut self, step: StepIndex) {
        let loading = self.loading.get_mut();
        loading.retain(|(request, _)| request.step >= step);
    }

    /// Drops all batches.
    pub fn clear(&mut self) {
        self.loading.get_mut().clear();
    }

    /// The shards to probe around `step`: the one that is due for recomputation, and shard 0 if a
    /// checkpoint follows.
    fn probed_shards(&self, step: StepIndex) -> Vec<ShardIndex> {
        let timeline = self.plan.timeline;
        if self.recompute_every_steps == 0 || step.0 >= timeline.total_steps() {
            return Vec::new();
        }
        let shards = self.plan.samples.pass.data_shards().into();
        let recomputed = recomputed_shard(step, self.recompute_every_steps, shards);
        let saved_step = step.next();
        let is_saved =
            timeline.is_checkpoint_due(saved_step) && saved_step.0 < timeline.total_steps();
        let stored = (is_saved && self.loads_for_checkpoints).then_some(ShardIndex(0));
        recomputed.into_iter().chain(stored).collect()
    }
}

#[cfg(test)]
mod tests {
    use convoy_common::spec::JobSpec;
    use convoy_data::Fingerprint;

    use super::*;

    const SPEC: &str = "name = 'probes'
        python = { script = 'train.py' }
        training = { epochs = 2, global_batch = 4, data_shards = 2 }
        checkpoints = { folder = 'checkpoints' }";

    /// The step and shard of each batch that is loaded, in a job of two epochs of five steps.
    fn loaded_batches(recompute_every_steps: u64) -> Vec<(u64, u32)> {
        let dataset = Fingerprint {
            train_samples: 20,
            test_samples: 0,
            index_hash: [0; 32],
        };
        let plan = JobPlan::new(&JobSpec::parse(SPEC, "job.toml").unwrap(), &dataset, 0).unwrap();
        let mut probes = ProbesAhead::new(plan, recompute_every_steps);
        let loaded = RefCell::new(Vec::new());
        let load = |request: BatchRequest| {
            loaded.borrow_mut().push((request.step.0, request.shard.0));
            Ok(())
        };
        for step in 0..10 {
            if step == 3 {
                probes.take(&plan.request(StepIndex(step), ShardIndex(0)));
            }
            probes.drop_before(StepIndex(step));
            for ahead in step..step + 4 {
                probes.start(StepIndex(ahead), load).unwrap();
            }
        }
        let last_probe = plan.request(StepIndex(9), ShardIndex(0));
        assert_eq!(
            probes.take(&last_probe).is_some(),
            recompute_every_steps == 3
        );
        loaded.into_inner()
    }

    #[test]
    fn each_recomputation_and_each_checkpoint_but_the_last_has_its_batch_loaded_once() {
        assert_eq!(loaded_batches(3), [(3, 0), (4, 0), (6, 1), (9, 0)]);
        assert_eq!(loaded_batches(0), []);
    }

    #[test]
    fn recomputation_and_checkpoint_of_the_same_shard_get_a_batch_each() {
        assert_eq!(loaded_batches(4), [(4, 0), (4, 0), (8, 1)]);
    }
}
