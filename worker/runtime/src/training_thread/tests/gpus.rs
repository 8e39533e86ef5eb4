//! Tests in which every worker trains on a GPU and reduces through NCCL.

use convoy_common::ids::{Generation, Rank};
use convoy_common::spec::{Freeze, Reproducibility};
use convoy_engine::Engine;
use convoy_gpu_stand_in::rerun_with_gpu;
use convoy_graph::{build_trainer, numerics_class_on};
use convoy_torch::DeviceType;

use super::job::{Job, JobResult, STEPS_PER_EPOCH, Worker};
use super::{EARLY_STEP, run_alone, run_with_interrupted_evaluations};

fn baseline() -> JobResult {
    run_alone(Job::new().on_gpus())
}

#[test]
fn job_that_loses_gpus_and_gets_others_ends_with_the_same_bytes() {
    if rerun_with_gpu() {
        return;
    }
    let mut job = Job::new().on_gpus();
    let mut workers: Vec<Worker> = (0..3).map(|id| job.worker(id)).collect();
    job.form(&mut workers);
    workers[1].wait_for_step(EARLY_STEP);
    let before = workers[1].step();
    workers.remove(0).kill();
    job.form(&mut workers);
    workers[0].wait_for_step(before + STEPS_PER_EPOCH + 1);
    workers.insert(0, job.worker(0));
    let formed = job.form(&mut workers);
    assert!(
        formed.receivers.contains(&Rank(0)),
        "its state came over NCCL"
    );
    assert_eq!(job.finish(&mut workers), baseline());
}

#[test]
#[ignore = "over ten seconds"]
fn long_interrupted_gpu_evaluation_is_not_counted_twice() {
    if rerun_with_gpu() {
        return;
    }
    let job = Job::new().on_gpus();
    assert_eq!(run_with_interrupted_evaluations(job), baseline());
}

#[test]
#[ignore = "over ten seconds"]
fn long_gpu_joins_between_two_steps() {
    if rerun_with_gpu() {
        return;
    }
    let mut job = Job::new().on_gpus();
    let mut workers: Vec<Worker> = (0..3).map(|id| job.worker(id)).collect();
    job.prepare(&mut workers[..2]);
    let planned = job.plan(&mut workers, &[0, 2, 1]);
    workers.iter().for_each(|worker| worker.arm_switch(planned));
    job.start_training(&mut workers[..2]);
    assert_eq!(job.finish(&mut workers), baseline());
    let generations: Vec<Generation> = workers[0]
        .entered
        .iter()
        .map(|(generation, _)| *generation)
        .collect();
    assert_eq!(generations, [Generation(1), planned.generation]);
}

#[test]
fn model_of_the_gpu_changes_the_canary_only_in_fast() {
    if rerun_with_gpu() {
        return;
    }
    let job = Job::new().on_gpus();
    for (mode, differs) in [
        (Reproducibility::Bitwise, false),
        (Reproducibility::Fast, true),
    ] {
        let mut loaded = job.load(|spec| spec.training.reproducibility = mode);
        let local = loaded.numerics_class().unwrap();
        let mut canary_on = |gpu: &str| {
            let class = numerics_class_on(&mut loaded, Some(Ok(gpu.to_owned())));
            class.unwrap().canary
        };
        assert_eq!(canary_on("Stand-in GPU, NCCL 2.28.9"), local.canary);
        assert_eq!(canary_on("Other GPU, NCCL 2.28.9") != local.canary, differs);
    }
}

#[test]
fn feature_cache_changes_the_gpu_canary() {
    if rerun_with_gpu() {
        return;
    }
    let job = Job::new().on_gpus();
    let mut loaded = job.load(|spec| spec.model.freeze = Freeze::Backbone);
    assert!(loaded.trainer.caches_features_on_gpu());
    let caching = loaded.numerics_class().unwrap().canary;
    // Simulate a worker on which the feature cache could not be enabled.
    let uncached = build_trainer(&loaded.spec, &loaded.readers, &loaded.plan, DeviceType::Gpu);
    loaded.trainer = uncached.unwrap();
    let other = loaded.numerics_class().unwrap().canary;
    // The computation itself gives the same bits.
    let bytes = caching.0.iter().zip(&other.0);
    assert_eq!(bytes.filter(|(byte, other)| byte != other).count(), 1);
}
