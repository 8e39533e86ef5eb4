//! Recomputes a job's steps on a single worker, without a coordinator. It answers the CLI's
//! requests, which are defined in [`convoy_replay::protocol`].

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use anyhow::ensure;
use convoy_checkpoint::{Dtype, MODEL_PREFIX, TensorView, WeightsFile};
use convoy_common::ids::{EpochIndex, Generation, Phase, Rank, ShardIndex, StepIndex};
use convoy_common::ledger::EpochSums;
use convoy_common::metrics::Metric;
use convoy_common::order::mix;
use convoy_common::spec::JobSpec;
use convoy_data::{Files, Split};
use convoy_engine::{EngineError, EngineLoader, Group, ProfileDetail, StepRequest};
use convoy_inputs::Progress;
use convoy_membership::Agenda;
use convoy_replay::diagnosis::Diagnosis;
use convoy_replay::inspection::{InspectionRequest, layer_sizes};
use convoy_replay::profile::OperatorProfile;
use convoy_replay::protocol::{
    self, METRIC_PREFIX, OperatorCost, PartDigest, Reply, Request, StateComparison, StepInspection,
};
use convoy_step::reduce::{ReduceError, ReduceTag, Reducer};
use convoy_step::slice_copy::SliceCopy;

use super::epoch_end::EpochEnd;
use super::load::LoadedJob;
use super::restore::StateFile;

/// Trains as a group of one worker, which computes all data shards (parts of each batch).
pub(crate) struct Replay {
    loaded: LoadedJob,
    agenda: Agenda,
    shards: Vec<ShardIndex>,
    /// Whether the engine is already loading batches from the current position.
    is_prefetching: bool,
    /// The metrics of the latest evaluation, until a digest has included them.
    new_metrics: Vec<Metric>,
    /// Ticks with each part of a step, so that slow work is not taken for a hang.
    progress: Arc<Progress>,
}

/// The reducer of a group of one, whose values are already the sums. Its calls count as progress.
struct TickingReducer(Arc<Progress>);

impl Reducer for TickingReducer {
    fn submit(&self, _region: usize, _tag: ReduceTag) -> Result<(), ReduceError> {
        Ok(())
    }

    fn wait(&self, _region: usize) -> Result<(), ReduceError> {
        self.check()
    }

    fn check(&self) -> Result<(), ReduceError> {
        self.0.tick();
        Ok(())
    }
}

impl Replay {
    pub(crate) fn load(
        spec: JobSpec,
        files: &Files,
        loader: &dyn EngineLoader,
        progress: Arc<Progress>,
    ) -> Result<Self, EngineError> {
        let mut loaded = LoadedJob::load(spec, files, loader)?;
        // `false`: there are no spares. With one member, the reductions have nothing to add up.
        loaded.engine.prepare_reductions(false)?;
        let reducer = Arc::new(TickingReducer(Arc::clone(&progress)));
        loaded.engine.connect(reducer);
        Ok(Self {
            agenda: loaded.agenda(),
            shards: (0..loaded.spec.data_shards()).map(ShardIndex).collect(),
            loaded,
            is_prefetching: false,
            new_metrics: Vec::new(),
            progress,
        })
    }

    pub(crate) fn describe_job(&self) -> protocol::LoadedJob {
        let LoadedJob { job, numerics, .. } = &self.loaded;
        protocol::LoadedJob {
            train_samples: job.dataset.train_samples,
            test_samples: job.dataset.test_samples,
            index_hash: job.dataset.index_hash,
            steps_per_epoch: job.plan.timeline.steps_per_epoch,
            numerics: numerics.description.clone(),
            canary: numerics.canary.0,
            class_names: job.class_names.clone(),
            script: numerics.script.clone(),
        }
    }

    fn finish_profile(&mut self, trace: &Path) -> anyhow::Result<Vec<OperatorCost>> {
        if let Some(limitation) = self.loaded.engine.finish_profile(trace)? {
            ensure!(trace.exists(), limitation);
            tracing::warn!("{limitation}");
        }
        // The trace may be of any size, since there is no job here whose memory it could take.
        Ok(OperatorProfile::read(&std::fs::read(trace)?)?.operators)
    }

    /// Returns the last reply to `request`, and passes earlier ones to `send`.
    pub(crate) fn answer(
        &mut self,
        request: Request,
        send: &mut dyn FnMut(&Reply) -> anyhow::Result<()>,
    ) -> anyhow::Result<Reply> {
        Ok(match request {
            Request::Restore { state, step } => {
                self.restore(&state, StepIndex(step))?;
                Reply::Done
            }
            Request::Train { until } => {
                while self.agenda.position().step.0 < until {
                    send(&self.step()?)?;
                }
                Reply::Done
            }
            Request::Inspect { with_pictures } => {
                Reply::Inspected(Box::new(self.inspect(with_pictures)?))
            }
            Request::Compare { state } => Reply::Compared(self.compare(&state)?),
            Request::Digest => Reply::Digested(self.digest()?),
            Request::Debug { shard, terminal } => {
                self.enter_step()?;
                self.prefetch()?;
                let request = self.step_request();
                let engine = &mut self.loaded.engine;
                engine.debug_step(request, ShardIndex(shard), &terminal)?;
                Reply::Done
            }
            Request::StartProfile => {
                self.enter_step()?;
                self.loaded.engine.start_profile(ProfileDetail::Full)?;
                Reply::Done
            }
            Request::FinishProfile { trace } => Reply::Profiled(self.finish_profile(&trace)?),
            Request::Describe {
                samples,
                with_pictures,
            } => {
                let count = self.loaded.job.dataset.train_samples;
                // With a sampler, `count` is the number of samples drawn per epoch, so it does not
                // bound the indexes.
                ensure!(
                    self.loaded.spec.has_sampler() || samples.iter().all(|index| *index < count),
                    "the local dataset has fewer training samples ({count}) than the job was trained on"
                );
                let describe = |index| {
                    self.progress.tick();
                    self.loaded.engine.describe_sample(index, with_pictures)
                };
                Reply::Described(
                    samples
                        .into_iter()
                        .map(describe)
                        .collect::<Result<_, _>>()?,
                )
            }
        })
    }

    fn restore(&mut self, state: &Path, step: StepIndex) -> anyhow::Result<()> {
        let state = StateFile::read(WeightsFile::open(state)?)?;
        self.loaded.engine.restore(state.tensors().collect())?;
        self.loaded
            .restore_agenda(&mut self.agenda, Generation(0), step);
        self.is_prefetching = false;
        Ok(())
    }

    /// Starts loading batches, unless that has begun. It is deferred until needed, since describing
    /// samples takes no batch.
    fn prefetch(&mut self) -> Result<(), EngineError> {
        match std::mem::replace(&mut self.is_prefetching, true) {
            true => Ok(()),
            false => self
                .loaded
                .engine
                .prefetch(&self.shards, self.agenda.position()),
        }
    }

    fn tag(&self) -> ReduceTag {
        let position = self.agenda.position();
        ReduceTag {
            generation: position.generation,
            step: position.step,
            phase: position.phase,
        }
    }

    /// Gets ready for the next step, or fails if there is none.
    fn enter_step(&mut self) -> anyhow::Result<StepIndex> {
        self.evaluate_if_due()?;
        let ReduceTag { step, phase, .. } = self.tag();
        ensure!(
            phase == Phase::Train,
            "no more steps to replay: the job ends after step {step}"
        );
        Ok(step)
    }

    fn step_request(&self) -> StepRequest {
        StepRequest {
            tag: self.tag(),
            shards: self.shards.len(),
            ..StepRequest::default()
        }
    }

    fn step(&mut self) -> anyhow::Result<Reply> {
        let step = self.enter_step()?;
        self.prefetch()?;
        let request = self.step_request();
        let report = self.loaded.engine.step(request)?;
        self.agenda.set_timeline(self.loaded.timeline());
        // 0 members are writing a checkpoint.
        self.agenda.on_step_completed(0);
        Ok(Reply::Stepped {
            step: step.next().0,
            loss: report.loss.is_finite().then_some(report.loss),
            is_skipped: report.skipped,
        })
    }

    /// Runs the evaluation if one is due. A replay can't skip it, because it changes the state: it
    /// drives early stopping and some learning rate schedules.
    fn evaluate_if_due(&mut self) -> Result<(), EngineError> {
        let tag = self.tag();
        if tag.phase != Phase::Evaluate {
            return Ok(());
        }
        self.prefetch()?;
        let group = Group {
            rank: Rank(0),
            world: 1,
            shards: &self.shards,
            // In a group of one, the sum of the values is the values themselves.
            sum: &Ok,
        };
        let has_validation = self.loaded.job.plan.evaluation.validation_samples > 0;
        let mut evaluate = |split| self.loaded.engine.evaluate(tag, split, &group);
        let validation = has_validation.then(|| evaluate(Split::Validation));
        let end = EpochEnd {
            step: tag.step,
            validation: validation.transpose()?,
            counts: evaluate(Split::Test)?,
            // These are only reported to coordinators.
            skipped: None,
            sums: EpochSums {
                epoch: EpochIndex(0),
                samples: 0,
                hash_sum: 0,
            },
        };
        self.new_metrics = self.loaded.finish_epoch(&end)?;
        self.agenda
            .on_evaluated(self.loaded.engine.state_counts().best);
        Ok(())
    }

    fn digest(&mut self) -> Result<Vec<PartDigest>, EngineError> {
        self.evaluate_if_due()?;
        let mut parts = self.loaded.engine.part_digests()?;
        parts.extend(self.new_metrics.drain(..).map(|metric| PartDigest {
            name: format!("{METRIC_PREFIX}{}", metric.name),
            digest: mix(metric.value.to_bits()) ^ metric.validation.map_or(0, f64::to_bits),
        }));
        Ok(parts)
    }

    fn inspect(&mut self, with_pictures: bool) -> anyhow::Result<StepInspection> {
        let step = self.enter_step()?;
        let inspect = |shard: &ShardIndex| {
            self.loaded.engine.inspect(InspectionRequest {
                step,
                shard: *shard,
                with_pictures,
                on_progress: &|| self.progress.tick(),
            })
        };
        let shards = self
            .shards
            .iter()
            .map(inspect)
            .collect::<Result<Vec<_>, _>>()?;
        let diagnose = |shard| Diagnosis::from_shard(step.next().0, shard);
        Ok(StepInspection {
            diagnosis: shards.iter().find_map(diagnose),
            layers: layer_sizes(&shards),
            samples: shards.into_iter().flat_map(|shard| shard.samples).collect(),
        })
    }

    /// Compares the state with a checkpoint. One from the end of an epoch may have been written
    /// before or after the evaluation, so both are tried and the closer match is returned.
    fn compare(&mut self, state: &Path) -> anyhow::Result<StateComparison> {
        let state = StateFile::read(WeightsFile::open(state)?)?;
        let before = self.compare_with(&state)?;
        if before.different_tensors.is_empty() || self.tag().phase != Phase::Evaluate {
            return Ok(before);
        }
        self.evaluate_if_due()?;
        let after = self.compare_with(&state)?;
        Ok(std::cmp::min_by_key(before, after, |one| {
            one.different_tensors.len()
        }))
    }

    fn compare_with(&mut self, state: &StateFile) -> Result<StateComparison, EngineError> {
        let (step, mut copy) = (self.tag().step, SliceCopy::default());
        self.loaded.engine.copy_slice(step, Rank(0), 1, &mut copy)?;
        let content = copy.content();
        let own = BTreeMap::from_iter(content.tensors.iter().map(|tensor| (tensor.name, tensor)));
        // `difference` and `norm` are sums of squares over the model's weights. Other tensors are
        // only compared byte for byte.
        let (mut different_tensors, mut difference, mut norm) = (Vec::new(), 0.0, 0.0);
        for stored in state.tensors() {
            let own = own.get(stored.name);
            if own.is_none_or(|own| own.bytes != stored.bytes) {
                different_tensors.push(stored.name.to_owned());
            }
            for (own, stored) in own
                .into_iter()
                .flat_map(|own| weights(own))
                .zip(weights(&stored))
            {
                difference += (own - stored).powi(2);
                norm += stored.powi(2);
            }
        }
        let distance = f64::sqrt(difference / norm);
        Ok(StateComparison {
            weights_sha256: content.weights_sha256,
            different_tensors,
            distance: distance.is_finite().then_some(distance),
        })
    }
}

/// The values of `tensor` if it is an f32 tensor of the model, and otherwise nothing.
fn weights<'a>(tensor: &TensorView<'a>) -> impl Iterator<Item = f64> + use<'a> {
    let is_weight = tensor.name.starts_with(MODEL_PREFIX) && tensor.dtype == Dtype::F32;
    let bytes = if is_weight { tensor.bytes } else { &[] };
    let words = bytes.as_chunks().0.iter();
    words.map(|word| f32::from_le_bytes(*word).into())
}
