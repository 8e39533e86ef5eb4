//! Builds a `ScriptEngine`: imports the job's script, and sets up its data, model and optimizer.
//!
//! The data comes from the script's own datasets, or from Convoy's readers if the spec has a
//! `[data]` section. With `python.decode`, those supply raw samples, which the script decodes. A
//! script *with ranks* uses `torch.distributed` and updates the model itself.

use std::sync::{Arc, mpsc};

use convoy_checkpoint::SCRIPT_KEY;
use convoy_collective::HostBuffer;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{ShardIndex, StepIndex};
use convoy_common::inputs::Digest;
use convoy_common::spec::{JobSpec, Precision};
use convoy_common::stacks::ProcessStack;
use convoy_data::raw::RawData;
use convoy_data::{Files, Fingerprint, Split};
use convoy_engine::{
    Engine, EngineError, EngineLoader, IsWaiting, JobDescription, JobPlan, LineSampler,
    ProbesAhead, Readers, data_threads,
};
use convoy_step::activity;
use convoy_step::logged_values::LoggedNames;
use convoy_step::loss_scale::LossScale;
use convoy_step::reduce::noop_reducer;

use crate::batches::Batches;
use crate::engine::ScriptEngine;
use crate::exchange::Slots;
use crate::gradient_buckets::GradientBuckets;
use crate::interface::calls::{self, Runner};
use crate::interruption;
use crate::latest_step::LatestStep;
use crate::raw_source::RawSource;
use crate::reader_batches::ReaderBatches;
use crate::script_batches::ScriptBatches;
use crate::shard_sizes;
use crate::spares::PendingChecks;
use crate::stacks;
use crate::standby::StandbyRequest;
use crate::state::EngineState;
use crate::watchdog::OPENING_DATA;

pub(crate) struct ScriptLoader {
    pub(crate) on_gpu: bool,
    /// Sends tasks to Python's main thread, which runs them.
    pub(crate) main_thread: mpsc::Sender<Box<dyn FnOnce() + Send>>,
}

impl EngineLoader for ScriptLoader {
    fn is_on_gpu(&self) -> bool {
        self.on_gpu
    }

    fn load(
        &self,
        spec: &Arc<JobSpec>,
        files: &Files,
    ) -> Result<(Box<dyn Engine>, JobDescription), EngineError> {
        let processes = data_threads(spec, self.on_gpu);
        let engine = ScriptEngine::load(Arc::clone(spec), files, self.on_gpu, processes)?;
        interruption::install_handler().map_err(EngineError::fatal)?;
        engine.runner.enforce_refusals()?;
        engine.warn_of_default_ranking()?;
        // The script's file name, as an iterator of at most one item.
        let script = spec
            .python
            .iter()
            .filter_map(|python| python.script.file_name());
        let description = JobDescription {
            plan: engine.plan,
            dataset: engine.dataset.clone(),
            metric_names: engine.metric_names.clone(),
            // Only reports need class names, so a dataset that can't list them can still train.
            class_names: engine.batches.class_names().unwrap_or_default(),
            model_metadata: script
                .map(|name| (SCRIPT_KEY.to_owned(), name.display().to_string()))
                .collect(),
            allreduce_timer: None,
            compute_timer: None,
        };
        Ok((Box::new(engine), description))
    }

    /// Runs `training` on Python's main thread, and blocks until it has finished.
    fn run(&self, training: Box<dyn FnOnce() + Send>) {
        let (running, ended) = mpsc::channel::<()>();
        let task = move || {
            training();
            drop(running);
        };
        if self.main_thread.send(Box::new(task)).is_ok() {
            // Nothing is ever sent: this returns when the task has dropped its end.
            let _ = ended.recv();
        }
    }

    fn stacks(&self, activity: String) -> Vec<ProcessStack> {
        stacks::collect(activity)
    }

    fn interrupt(&self) {
        interruption::interrupt();
    }

    fn sample_lines(&self, is_waiting: IsWaiting) -> std::io::Result<Option<Box<dyn LineSampler>>> {
        crate::sampling::start(is_waiting).map(Some)
    }
}

/// A script that is imported, and its data.
struct OpenedScript {
    runner: Arc<Runner>,
    dataset: Fingerprint,
    plan: JobPlan,
    batches: Box<dyn Batches>,
}

impl ScriptEngine {
    /// `processes` is the number of loader processes. With 0, the datasets are read in this
    /// process.
    pub(crate) fn load(
        spec: Arc<JobSpec>,
        files: &Files,
        on_gpu: bool,
        processes: usize,
    ) -> Result<Self, EngineError> {
        prepare_process(&spec, on_gpu)?;
        // Convoy's readers of images use threads, so they need no loader processes.
        let (opened, processes) = match spec.data.is_some() && !spec.has_decode() {
            true => (open_with_readers(&spec, files, on_gpu)?, 0),
            false => (
                open_with_loaders(&spec, files, on_gpu, processes)?,
                processes,
            ),
        };
        let runner = opened.runner;
        let plan = opened.plan;
        let size_hint = shard_sizes::hint(&spec, &plan.samples.pass);
        let steps = plan.samples.total_steps();
        let pass = plan.samples.pass;
        let last_shards =
            (0..pass.data_shards()).map(|shard| pass.shard(pass.steps() - 1, ShardIndex(shard)));
        let last_shard_sizes = last_shards.map(|positions| positions.end - positions.start);
        runner.set_pass(pass.steps(), last_shard_sizes.collect())?;
        let sums = runner.build(plan.samples.steps_per_epoch(), steps, processes, size_hint)?;
        let sizes = runner.trained_sizes()?;
        // `makes_update` means that Convoy updates the weights. With ranks, the Python side scales
        // and clips gradients and skips steps by itself.
        let makes_update = !runner.has_ranks()?;
        let scaled_parameters = if makes_update { sizes.len() } else { 0 };
        let mut flags: Vec<u8> = Vec::new();
        let mut buckets = GradientBuckets::default();
        if makes_update {
            flags = runner.current_flags()?;
            // A trial trains without joining a group, which would arrange them again.
            buckets = GradientBuckets::arrange(&runner)?;
        }
        let loss_scale = LossScale::new(makes_update && spec.training.precision == Precision::F16);
        let mut engine = Self {
            flag_count: flags.len(),
            checks: calls::create_checks(&runner)?,
            logged_names: LoggedNames::new(spec.data_shards()),
            has_dropped_values: false,
            validates_in_steps: runner.step_validation_samples()? > 0,
            spec,
            on_gpu,
            has_ranks: !makes_update,
            plan,
            runner,
            dataset: opened.dataset,
            batches: opened.batches,
            check_batches: None,
            trained_values: sizes.iter().sum(),
            metric_names: Vec::new(),
            buckets,
            sums: sums.into_iter().map(Arc::new).collect(),
            measured: Arc::new(HostBuffer::new(vec![0; scaled_parameters])),
            control: Arc::default(),
            slots: Slots::new(),
            loaded_shards: Vec::new(),
            reducer: noop_reducer(),
            state: EngineState::new(scaled_parameters, loss_scale),
            canary: None,
            pending: PendingChecks::default(),
            latest: LatestStep::default(),
            standby_request: StandbyRequest::default(),
            profiler: None,
        };
        engine.metric_names = engine.find_metric_names()?;
        Ok(engine)
    }

    /// The error that a worker would get for the features that `python.accept` lacks. The script
    /// check calls this at its end.
    pub(crate) fn refusal(&self) -> Result<Option<Diagnostic>, EngineError> {
        let json = self.runner.refusal()?;
        let parsed = json.map(|json| serde_json::from_str(&json));
        parsed.transpose().map_err(EngineError::fatal)
    }
}

/// Imports torch, and sets up the reports of hangs and of kernels' assertions.
fn prepare_process(spec: &JobSpec, on_gpu: bool) -> Result<(), EngineError> {
    stacks::install(spec)?;
    calls::require_torch(on_gpu)?;
    if on_gpu {
        convoy_runtime::kernel_assertions::watch();
        crate::terminate::install_handler();
    }
    Ok(())
}

/// Imports the script, and returns its Python runner. `classes` is the number of label classes,
/// which is known only if Convoy's readers supply images.
fn import_script(
    spec: &JobSpec,
    on_gpu: bool,
    classes: Option<u32>,
    raw: Option<&RawData>,
) -> Result<Arc<Runner>, EngineError> {
    let json = spec.to_json().map_err(EngineError::fatal)?;
    // The check of a script reads only some shards, but derives keys of the spec from these sizes.
    let raw_samples = raw.map(|raw| {
        let sources = Vec::from_iter(raw.sources().map(|(_, samples)| samples));
        (sources, raw.estimated_samples(Split::Test))
    });
    let (has_ranks, shards) = (spec.has_ranks(), spec.data_shards());
    let runner = calls::import_script(
        json,
        has_ranks,
        on_gpu,
        classes,
        shards,
        raw_samples,
        spec.plans_all_draws(),
    )?;
    Ok(Arc::new(runner))
}

fn select_used_columns(data: &RawData, runner: &Runner) -> Result<(), EngineError> {
    for split in [Split::Train, Split::Test, Split::Validation] {
        data.select_columns(split, |source| {
            runner.used_columns(source, split == Split::Train)
        })?;
    }
    Ok(())
}

/// For a script that makes its batches itself: from its datasets, or from raw samples.
fn open_with_loaders(
    spec: &Arc<JobSpec>,
    files: &Files,
    on_gpu: bool,
    processes: usize,
) -> Result<OpenedScript, EngineError> {
    let open = |raw| activity::during(OPENING_DATA, || files.open_raw(raw));
    let raw = spec.raw_data().map(open).transpose();
    let raw = raw.map_err(EngineError::fatal)?;
    let raw_dataset = raw.as_ref().map(RawData::fingerprint);
    let runner = import_script(spec, on_gpu, None, raw.as_ref())?;
    if let Some(data) = &raw {
        select_used_columns(data, &runner)?;
    }
    let [train_samples, test_samples] = runner.sample_counts()?;
    // A script's datasets have no file index to hash. Instead, the startup check hashes the content
    // of a batch.
    let mut dataset = raw_dataset.unwrap_or(Fingerprint {
        train_samples,
        test_samples,
        index_hash: [0; 32],
    });
    // A script that decodes may have its own validation dataset instead of `data.test`.
    dataset.test_samples = dataset.test_samples.max(test_samples);
    let validation_samples = raw.as_ref().map_or(0, RawData::validation_samples);
    let mut planned = dataset.clone();
    if spec.runs_trainer_loop() {
        // A Trainer validates with the script's loader, also if the spec has `data.test`.
        planned.test_samples = 0;
    }
    let mut plan = JobPlan::new(spec, &planned, validation_samples).map_err(|error| {
        EngineError::Script(convoy_engine::diagnose(&error, Code::WORKER_FAILED))
    })?;
    plan.sample_order = raw.as_ref().map(|data| Digest(data.order_hash()));
    if let Some((data, fork)) = raw.as_ref().zip(spec.fork.as_ref())
        && !plan.samples.counts_draws_at(StepIndex(fork.step))
    {
        let sum = data.hash_sum_before(plan.samples, spec.training.seed, StepIndex(fork.step));
        plan.streamed_fork_sum = Some(sum.map_err(EngineError::fatal)?);
    }
    // The plan has no batches for a validation that runs inside a step.
    dataset.test_samples = dataset.test_samples.max(runner.step_validation_samples()?);
    let source = |data| {
        let (runner, spec) = (Arc::clone(&runner), Arc::clone(spec));
        RawSource::new(runner, spec, plan, data, processes)
    };
    let batches = ScriptBatches::new(
        Arc::clone(&runner),
        spec,
        plan,
        dataset.train_samples,
        processes,
        raw.map(source),
    );
    Ok(OpenedScript {
        runner,
        dataset,
        plan,
        batches: Box::new(batches),
    })
}

fn open_with_readers(
    spec: &JobSpec,
    files: &Files,
    on_gpu: bool,
) -> Result<OpenedScript, EngineError> {
    let task = convoy_network::model_task(&spec.model).map_err(EngineError::fatal)?;
    let open = || Readers::open(spec, files, task.as_ref(), on_gpu);
    let readers = activity::during(OPENING_DATA, open)?;
    let plan = readers.plan(spec)?;
    let runner = import_script(spec, on_gpu, Some(readers.splits.train.classes()), None)?;
    let probes = ProbesAhead::new(plan, spec.recompute_every_steps());
    Ok(OpenedScript {
        runner: Arc::clone(&runner),
        dataset: readers.fingerprint.clone(),
        plan,
        batches: Box::new(ReaderBatches::new(runner, readers, plan, probes)),
    })
}
