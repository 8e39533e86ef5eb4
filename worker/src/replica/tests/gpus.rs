//! The same stories where every worker computes on a GPU, and NCCL reduces what lies there.

use convoy_common::ids::{Generation, Rank};
use convoy_common::spec::{Freeze, Reproducibility};
use convoy_gpu_stand_in::rerun_with_gpu;
use convoy_torch::DeviceType;

use super::job::{End, Job, STEPS_PER_EPOCH, Worker};
use super::{EARLY, alone, evaluations_cut_off};
use crate::replica::canary::{numerics_class, numerics_class_on};
use crate::replica::load;

fn undisturbed() -> End {
    alone(Job::new().on_gpus())
}

#[test]
fn job_that_loses_gpus_and_gets_others_ends_with_the_same_bytes() {
    if rerun_with_gpu() {
        return;
    }
    let mut job = Job::new().on_gpus();
    let mut workers: Vec<Worker> = (0..3).map(|id| job.worker(id)).collect();
    job.form(&mut workers);
    workers[1].wait_for_step(EARLY);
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
    assert_eq!(job.finish(&mut workers), undisturbed());
}

#[test]
fn what_gpus_counted_before_they_were_cut_off_is_not_counted_twice() {
    if rerun_with_gpu() {
        return;
    }
    let job = Job::new().on_gpus();
    assert_eq!(evaluations_cut_off(job), undisturbed());
}

#[test]
fn gpu_joins_between_two_steps() {
    if rerun_with_gpu() {
        return;
    }
    let mut job = Job::new().on_gpus();
    let mut workers: Vec<Worker> = (0..3).map(|id| job.worker(id)).collect();
    job.prepare(&mut workers[..2]);
    let planned = job.plan(&mut workers, &[0, 2, 1]);
    workers.iter().for_each(|worker| worker.hold(planned));
    job.go(&mut workers[..2]);
    assert_eq!(job.finish(&mut workers), undisturbed());
    let generations: Vec<Generation> = workers[0].entered.iter().map(|(one, _)| *one).collect();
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
        let own = numerics_class(&mut loaded).unwrap();
        let mut canary_on = |gpu: &str| {
            let class = numerics_class_on(&mut loaded, Some(Ok(gpu.to_owned())));
            class.unwrap().canary
        };
        assert_eq!(canary_on("Stand-in GPU, NCCL 2.28.9"), own.canary);
        assert_eq!(canary_on("Other GPU, NCCL 2.28.9") != own.canary, differs);
    }
}

#[test]
fn gpu_that_caches_features_has_another_canary_than_one_that_does_not() {
    if rerun_with_gpu() {
        return;
    }
    let job = Job::new().on_gpus();
    let mut loaded = job.load(|spec| spec.model.freeze = Freeze::Backbone);
    assert!(loaded.trainer.caches_features_on_gpu());
    let caching = numerics_class(&mut loaded).unwrap().canary;
    // As after a trial that failed.
    let uncached = load::trainer(&loaded.spec, &loaded.splits, loaded.course, DeviceType::Gpu);
    loaded.trainer = uncached.unwrap();
    let other = numerics_class(&mut loaded).unwrap().canary;
    // The computation itself gives the same bits.
    let bytes = caching.0.iter().zip(&other.0);
    assert_eq!(bytes.filter(|(one, other)| one != other).count(), 1);
}
