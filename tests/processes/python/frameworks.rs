//! Tests of the examples in `deploy/examples/python`, and of the adapter for Lightning.

use harness::python::{EXAMPLE_PACKAGES, SMALL_EXAMPLE, ScriptJob};

/// Trains the module of `lightning_hooks.py` without the Trainer that it is compared with.
pub(super) const WITHOUT_TRAINER: &str = "--set python.accept=['trainer']";

fn check_example(name: &str, metric: &str) {
    if let Some(job) = ScriptJob::example(name) {
        job.expect(&format!("validate train.toml {SMALL_EXAMPLE}"), 0, &[]);
        let summary = job.assert_faults_change_nothing(SMALL_EXAMPLE);
        let value = summary.pointer(metric).and_then(|value| value.as_f64());
        assert!(value >= Some(0.0), "{summary:#}");
    }
}

#[test]
#[ignore = "needs more packages"]
fn long_mask_rcnn_is_unchanged_by_faults() {
    check_example("mask_rcnn", "/metrics/mask_map");
}

#[test]
#[ignore = "needs more packages"]
fn long_rt_detr_is_unchanged_by_faults() {
    check_example("rt_detr", "/metrics/box_map");
}

#[test]
#[ignore = "needs more packages"]
fn long_lightning_classifier_is_unchanged_by_faults() {
    check_example("lightning_classifier", "/test_accuracy");
}

fn lightning_job(code: &str) -> Option<ScriptJob> {
    let script = format!("{}\n{code}\n", include_str!("lightning_hooks.py"));
    ScriptJob::new(&script)?.with_packages(EXAMPLE_PACKAGES)
}

#[test]
#[ignore = "needs more packages"]
fn long_lightning_module_gets_the_weights_and_metrics_of_its_trainer() {
    if let Some(job) = lightning_job("") {
        job.train(&format!("--workers 2 {WITHOUT_TRAINER}"));
        job.expect("fetch train-1 --out model.safetensors", 0, &[]);
        job.run_python("import train; train.compare_with_trainer()");
    }
}

#[test]
#[ignore = "needs more packages"]
fn long_loader_that_reads_the_epoch_of_lightning_fails_with_a_cure() {
    let code = "
collate_fn = lambda module: lambda samples: as_dict(samples) | {'epoch': module.current_epoch}
Module.train_dataloader = lambda self: DataLoader(
    self.splits[0], shuffle=True, collate_fn=collate_fn(self)
)";
    if let Some(job) = lightning_job(code) {
        let run = format!("run train.toml --workers 1 {WITHOUT_TRAINER}");
        job.expect(&run, 1, &["set_epoch(epoch)"]);
    }
}
