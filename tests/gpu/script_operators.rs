//! Tests that detectors, whose operators are nondeterministic on CUDA, keep their bits.

use harness::python::{EXAMPLE_PACKAGES, KILLS_MODULE, ScriptJob, assert_same_results};

use crate::gpus::Gpus;
use crate::python::on_stand_in;

/// Five steps.
const FLAGS: &str = "--gpus --set training.precision=pytorch --set training.epochs=1 \
                     --set training.global_batch=8 --set training.data_shards=2";

/// Its script fails if the stand-in refuses an operator.
fn detector_job() -> Option<(ScriptJob, Gpus)> {
    let job = ScriptJob::new(include_str!("script_operators.py"))?;
    on_stand_in(job.with_packages(EXAMPLE_PACKAGES))
}

#[test]
#[ignore = "needs more packages"]
fn long_rt_detr_has_the_same_bits_on_one_worker_and_on_two_with_a_kill() {
    let Some((job, _gpus)) = detector_job() else {
        return;
    };
    job.write("kills.py", KILLS_MODULE);
    job.append("train.py", "\nimport kills\nkills.install(globals())\n");
    let reference = job.train(&format!("--workers 1 {FLAGS}"));
    job.write("2.kill", "");
    let summary = job.train(&format!("--workers 2 {FLAGS}"));
    assert!(!job.path("2.kill").exists());
    assert_same_results(&summary, &reference);
}

#[test]
#[ignore = "needs more packages"]
fn long_deformable_detr_and_mask2former_need_no_nondeterministic_kernel() {
    let Some((job, _gpus)) = detector_job() else {
        return;
    };
    for detector in ["deformable_detr", "mask2former"] {
        let choice = format!("--set python.parameters.detector={detector}");
        job.train(&format!("--workers 1 {FLAGS} {choice}"));
    }
}
