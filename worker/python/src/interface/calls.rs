//! The functions and methods of `convoy_worker` that Rust calls. They are documented in Python.
//!
//! Each becomes a Rust function of the same name, which takes the GIL and returns a `Result`. The
//! parameters must have the same names on both sides.

mod macros;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::num::NonZeroU32;
use std::os::fd::RawFd;

use convoy_engine::EngineError;
use convoy_step::logged_values::NamedValues;
use pyo3::prelude::*;
use pyo3::types::{PyByteArray, PyDict, PyIterator};

use self::macros::{convert_result, functions, handles, methods, result_type};
use super::records::{Image, KeptRows, ObservedPass, RunResults, SampleResults, TrainedStep};
use super::{Object, PythonName, call_function, call_method};
use crate::checks::Snapshot;
use crate::exchange::Exchange;
use crate::link::Link;
use crate::reader_batches::ReaderBatch;
use crate::tensor::{TensorBuffer, TensorMemory};

/// A dict of tensors by name.
pub(crate) type Tensors = Py<PyDict>;

/// The fields of `data.raw_file.RawSample`: index, source, pass, name and the pickle's length.
pub(crate) type RawFields = (u64, usize, u32, String, usize);
/// The descriptor of a file of raw samples, which Python closes, and what the file holds.
pub(crate) type RawParts = (RawFd, Vec<RawFields>);

handles! {
    /// A worker's copy of the script, with its model and data.
    Runner,
    /// The checks that the script is reproducible.
    Checks,
    /// A function that returns a new copy of one batch.
    BatchSource,
    /// The buffers in which the state travels between workers.
    Handover,
    /// One data shard that is computed again for diagnosis.
    Inspection,
    Profiler,
    /// The port's side of `convoy verify-port`.
    Comparison,
    /// The check of `convoy new` and `convoy validate`.
    Trial,
}

impl Clone for BatchSource {
    fn clone(&self) -> Self {
        Self(Python::attach(|py| self.0.clone_ref(py)))
    }
}

functions! {
    // These three modules don't import torch.
    mod "diagnostics.check_server" {
        fn preload(script: &OsStr, on_gpu: bool);
        fn serve() -> Vec<String>;
    }
    mod "process.lifecycle" {
        fn require_torch(on_gpu: bool);
        fn import_torch(is_bitwise: bool);
        fn update_environment(variables: BTreeMap<String, String>);
        fn find_temporary_folder();
    }
    mod "process.needed_keys" {
        fn needed_keys() -> BTreeMap<String, String>;
    }
    mod "interface" {
        fn import_script(
            spec_json: String,
            has_ranks: bool,
            on_gpu: bool,
            classes: Option<u32>,
            data_shards: u32,
            raw_samples: Option<(Vec<u64>, u64)>,
            plans_all_draws: bool,
        ) -> Runner;
        fn finish_script(spec_json: String, result_json: String, on_gpu: bool) -> i64;
        fn create_checks(runner: &Runner) -> Checks;
        fn create_comparison(
            spec_json: String,
            on_gpu: bool,
            data_shards: u32,
            plans_all_draws: bool,
            folder: &OsStr,
        ) -> Comparison;
        fn create_handover(runner: &Runner) -> Handover;
        fn create_trial(checks: &Checks) -> Trial;
        fn start_profiler(
            on_gpu: bool,
            has_ranks: bool,
            with_shapes: bool,
            max_seconds: Option<u64>,
        ) -> Profiler;
        fn wait_for_batch(source: &BatchSource);
    }
    mod "data.datasets" {
        fn reader_batch(
            batch: ReaderBatch,
            samples: usize,
            image_shape: [usize; 3],
            fields: Vec<(&str, Vec<usize>, bool)>,
        ) -> BatchSource;
    }
    mod "data.trial_loaders" {
        fn request_trial_loaders();
    }
    mod "diagnostics.source_scan" {
        fn guess_main(script: &OsStr);
    }
    mod "tensors.compilation" {
        fn has_compiled() -> bool;
    }
    mod "tensors.distortion" {
        fn distort_gradients(factor: f64);
    }
    mod "tensors.packing" {
        fn describe(tensors: &Tensors) -> Vec<(String, String, Vec<usize>)>;
        fn from_bytes(data: Py<PyByteArray>, dtype: &str, shape: &[usize]) -> Object;
        fn from_text(text: &str) -> Object;
        fn host_bytes(tensor: Object) -> TensorMemory;
        fn unpack(packed: Object) -> Tensors;
    }
}

methods! {
    impl Runner as "training.runner.Runner" {
        // Loading.
        fn has_ranks() -> bool;
        fn sample_counts() -> [u64; 2];
        fn step_validation_samples() -> u64;
        fn has_uncounted_validation() -> bool;
        fn used_columns(source: usize, is_training: bool) -> Option<Vec<String>>;
        fn set_pass(steps: u64, last_shard_sizes: Vec<u64>);
        fn build(
            steps_per_epoch: u64,
            steps: u64,
            loader_processes: usize,
            size_hint: Option<String>,
        ) -> Vec<TensorBuffer>;
        fn trained_sizes() -> Vec<u64>;
        fn warn(code: &str, headline: &str, hints: Vec<String>);
        fn refusal() -> Option<String>;
        fn enforce_refusals();

        // Data.
        fn request_batch(is_training: bool, epoch: u32, indexes: &[u64]) -> BatchSource;
        fn request_draws(epoch: u32, position: u64, samples: u64) -> (BatchSource, Vec<u64>);
        fn request_decoding(
            is_training: bool,
            epoch: u32,
            raw: RawParts,
            size: Option<u64>,
        ) -> BatchSource;
        fn kept_rows(source: &BatchSource) -> Option<KeptRows>;
        fn resize(source: &BatchSource, size: usize) -> BatchSource;
        fn start_reading(source: &BatchSource);
        fn fetch(source: &BatchSource) -> Object;
        fn nanoseconds_per_batch() -> u64;
        fn sampler_digest(epoch: u32) -> String;
        fn describe_sample(index: u64, with_image: bool) -> (Option<String>, Option<Image>);
        fn draw_raw_sample(raw: RawParts) -> Option<Image>;
        fn class_names() -> Vec<String>;

        // Evaluation.
        fn begin_evaluation(steps: u64);
        fn evaluate(source: &BatchSource, shard: u32, first_sample: u64, samples: u64);
        fn export_evaluation() -> TensorMemory;
        fn merge_evaluations(exports: Vec<Object>) -> NamedValues;
        fn choose_metrics(names: Vec<String>, max_count: usize, max_bytes: usize) -> Vec<String>;
        fn save_metrics(steps: u64, metrics: &[(String, f64)]);
        fn check_monitors(names: &[String]);
        fn finish_epoch(steps: u64, metrics: BTreeMap<&str, f64>);

        // State.
        fn state_tensors(engine: String) -> Tensors;
        fn digest_state(tensors: &Tensors) -> String;
        fn prepare_checkpoint(steps: u64);
        fn load_state(tensors: &Tensors, is_fork: bool) -> String;
        fn roll_back();

        // Debugging.
        fn attach_debugger(shard: u32, terminal: &OsStr);
        fn close_debugger() -> bool;
    }

    // Only for a script without ranks.
    impl Runner as "loss.runner.LossRunner" {
        fn arrange_buckets() -> (Vec<Vec<usize>>, Vec<usize>);
        fn allocate_bucket(bucket: usize) -> TensorBuffer;
        fn current_flags() -> Vec<u8>;
        fn set_flags(flags: &[i32]);
        fn begin_run(scales: Vec<f64>, limit: f32, idle_buckets: &[usize]);
        fn forward(batch: Object, step: u64, shard: u32, samples: usize) -> Object;
        fn backward(loss: Object, share: f64, loss_scale: f64, link: Link, is_last: bool);
        fn contribute_zeros(link: Link);
        fn read_results() -> RunResults;
        fn read_sample_results() -> Vec<SampleResults>;
        fn apply(step: u64, is_present: Option<Vec<bool>>, loss_scale: f64, kept_share: f64) -> f64;
    }

    // Only for a script with ranks.
    impl Runner as "ranks.runner.RankRunner" {
        fn own_ranks(indexes: &[u32]);
        fn train(
            step: u64,
            shards: Vec<(u32, &BatchSource, usize)>,
            is_shadow: bool,
            traces_rank_zero: bool,
            exchange: Exchange,
        ) -> TrainedStep;
        fn report_progress_to(link: Link);
        fn sample_metrics() -> NamedValues;
        fn step_metrics(shard: u32) -> Option<NamedValues>;
        fn validated_samples(shard: u32) -> u64;
        fn last_failed_shard() -> Option<u32>;
        fn commit();
        fn skip();
    }

    impl Checks as "diagnostics.checks.Checks" {
        fn check_start(
            first: BatchSource,
            other: BatchSource,
            again: BatchSource,
        ) -> (String, String);
        fn reset_baseline();
        fn describe_code() -> (String, Snapshot, String, String);
        fn new_warnings() -> Vec<String>;
        fn probe(source: BatchSource, step: u64, shard: u32) -> Snapshot;
        fn state_digests() -> Py<PyDict>;
        fn part_digests() -> Vec<(String, u64)>;
        fn require_unchanged(state: Py<PyDict>, function: &str);
        fn drift() -> Snapshot;
        fn drift_digest() -> Snapshot;
        fn blame_state(step: u64, probes: Vec<Snapshot>, drifts: Vec<Snapshot>);
        fn blame_shard(
            when: &str,
            probes: Vec<Snapshot>,
            repeated: Vec<Snapshot>,
            drifts: Vec<Snapshot>,
            is_handover: bool,
        );
        fn blame_restore(step: u64, probes: [Snapshot; 2]);
        fn inspection(source: &BatchSource, location: (u64, u32, usize, u64)) -> Inspection;
        fn report(steps: u64);
        fn has_new_drift() -> bool;
        fn check_drift(source: BatchSource, step: u64, validation: Option<(&BatchSource, u64)>);
    }

    // Only for a script without ranks.
    impl Checks as "loss.checks.LossChecks" {
        fn backward_with_digests(
            loss: Object,
            share: f64,
            loss_scale: f64,
            link: Link,
            is_last: bool,
        ) -> Snapshot;
    }

    // Only for a script with ranks.
    impl Checks as "ranks.checks.RankChecks" {
        fn plan_memory(source: BatchSource) -> Option<NonZeroU32>;
        fn check_ranks(step: u64, sources: [BatchSource; 2]);
        fn compare_own_ranks();
    }

    impl Comparison as "comparison.run.Comparison" {
        fn runner() -> Runner;
        fn run() -> bool;
    }

    impl Handover as "state.handover.Handover" {
        fn count_words(tensors: &Tensors) -> i64;
        fn outgoing(tensors: &Tensors) -> Py<PyIterator>;
        fn allocate(words: i64) -> Object;
        fn incoming(packed: &Object) -> Py<PyIterator>;
        fn release_memory();
    }

    impl Inspection as "diagnostics.inspection.Inspection" {
        fn observe() -> ObservedPass;
        fn images() -> Vec<Image>;
        fn fails(start: usize, end: usize) -> bool;
        fn largest_inputs(rows: &[usize]) -> Vec<(String, f64)>;
        fn largest_weights() -> Vec<(String, f64)>;
    }

    impl Profiler as "diagnostics.profiler.Profiler" {
        fn finish(trace: &OsStr) -> Option<String>;
    }

    impl Trial as "diagnostics.trial.Trial" {
        fn save_state(engine: String);
        fn start_fresh_process(probe: Snapshot);
        fn load_state(file: i32) -> String;
        fn compare(probe: Snapshot);
        fn names_to_accept() -> Vec<String>;
        fn report() -> (String, Vec<String>, Vec<String>);
        fn batch_advice(
            source: &BatchSource,
            step: u64,
            samples: usize,
        ) -> (Option<u32>, Option<u64>, u64);
    }
}
