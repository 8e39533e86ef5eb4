//! Tests of jobs that train a Python script on GPUs.

use std::env;

use convoy_gpu_stand_in::StandIn;
use harness::python::{SMALL_EXAMPLE, ScriptJob};

use crate::gpus::{Gpus, real_gpu_count, skip_on_real_gpus};

/// Gives the job GPUs for three workers: real ones if there are any, or else the stand-in's.
pub(crate) fn on_gpus(job: Option<ScriptJob>) -> Option<(ScriptJob, Gpus)> {
    let Some(count) = real_gpu_count() else {
        return on_custom_stand_in(job, StandIn::new().devices(3));
    };
    let mut job = job?;
    job.shares_gpus = count < 3;
    Some((job, Gpus::for_workers(3)))
}

/// Makes the job's Python load the stand-in as it starts.
pub(crate) fn on_custom_stand_in(
    job: Option<ScriptJob>,
    stand_in: StandIn,
) -> Option<(ScriptJob, Gpus)> {
    if skip_on_real_gpus() {
        return None;
    }
    let mut job = job?;
    let mut variables = stand_in.python_environment();
    let paths = job.variables.get("PYTHONPATH").into_iter();
    let folders = paths
        .chain([&variables["PYTHONPATH"]])
        .flat_map(env::split_paths);
    let path = env::join_paths(folders.chain([job.path("data")])).unwrap();
    variables.insert("PYTHONPATH".to_owned(), path);
    job.variables = variables;
    job.write(
        "data/sitecustomize.py",
        "import gpu_stand_in\ngpu_stand_in.replace_runtime()\n",
    );
    Some((job, Gpus::stand_in(stand_in)?))
}

const REQUIRE_GPU: &str = "
def after_step(model, progress):
    assert all(parameter.is_cuda for parameter in model.parameters())
";

#[test]
fn script_learns_on_two_gpus_that_compute_the_same_bits() {
    if let Some((job, _gpus)) = on_gpus(ScriptJob::tiny(REQUIRE_GPU)) {
        let checks = "--set checks.digest_every_steps=2 --set checks.recompute_every_steps=3";
        let summary = job.train(&format!("--gpus --workers 2 {checks}"));
        assert!(summary["test_accuracy"].as_f64() > Some(0.25), "{summary}");
    }
}

#[test]
#[ignore = "needs more packages"]
fn long_example_on_gpus_is_unchanged_by_faults() {
    if let Some((job, _gpus)) = on_gpus(ScriptJob::example("lightning_classifier")) {
        let require_gpu = "
def on_train_batch_end(self, *_):
    assert all(parameter.is_cuda for parameter in self.parameters())
Classifier.on_train_batch_end = on_train_batch_end
";
        job.append("train.py", require_gpu);
        job.assert_faults_change_nothing(&format!("--gpus {SMALL_EXAMPLE}"));
    }
}

#[test]
#[ignore = "starts PyTorch five times"]
fn long_spare_of_a_script_takes_over_from_a_killed_worker() {
    if let Some((job, _gpus)) = on_gpus(ScriptJob::tiny("")) {
        job.assert_promotion_changes_nothing("--gpus");
    }
}

#[test]
#[ignore = "starts PyTorch three times"]
fn long_programs_with_ranks_are_unchanged_by_a_kill_between_two_updates() {
    let script = include_str!("../processes/python/ranks/programs.py");
    let Some((job, _gpus)) = on_gpus(ScriptJob::with_step_form(script)) else {
        return;
    };
    // The others use `copy.deepcopy`, which needs more of CUDA than the stand-in has.
    let programs = "[python.parameters]\nprograms = 'dcgan pool wgan simclr'\n";
    job.append("train.toml", programs);
    let flags = "--gpus --set python.sampler=true --set training.global_batch=32 \
                 --set training.epochs=1";
    job.assert_kill_changes_nothing(2, 9, flags);
}

#[test]
#[ignore = "starts PyTorch"]
fn long_sampler_that_is_seeded_from_its_rank_draws_for_each_on_the_gpu() {
    let code = "
class Draws(torch.utils.data.Sampler):
    def __len__(self):
        return 16
    def __iter__(self):
        return iter(torch.randint(80, [16], device='cuda').tolist())
def sampler(dataset):
    torch.manual_seed(dist.get_rank())
    return Draws()";
    if let Some((job, _gpus)) = on_gpus(ScriptJob::linear(code)) {
        let run = "run train.toml --gpus --workers 1 --set python.sampler=true";
        let text = job.expect(run, 0, &["each of 256 planned draws"]);
        for warning in ["the same samples", "repeats the same"] {
            assert!(!text.contains(warning), "{text}");
        }
    }
}

#[test]
#[ignore = "waits for a standby"]
fn long_standby_gets_its_gpu_when_it_replaces_a_killed_worker() {
    if let Some((job, _gpus)) = on_gpus(ScriptJob::tiny("")) {
        job.assert_standby_changes_nothing("", "--gpus");
    }
}
