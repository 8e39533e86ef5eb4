//! Tests of the examples in `deploy/examples/python`, and of the adapter for Lightning.

use harness::python::{EXAMPLE_PACKAGES, SMALL_EXAMPLE, ScriptJob};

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

#[test]
#[ignore = "needs another torch"]
fn long_example_on_the_oldest_torch_is_unchanged_by_faults() {
    let job = ScriptJob::example("lightning_classifier");
    let packages = ["oldest-torch", "lightning", "example-packages"];
    if let Some(job) = job.and_then(|job| job.with_packages(&packages)) {
        job.append("train.py", "assert torch.__version__.startswith('2.5.')\n");
        job.assert_faults_change_nothing(SMALL_EXAMPLE);
    }
}

fn lightning_job(code: &str) -> Option<ScriptJob> {
    let script = format!("{}\n{code}\n", include_str!("lightning_hooks.py"));
    ScriptJob::new(&script)?.with_packages(EXAMPLE_PACKAGES)
}

#[test]
#[ignore = "needs more packages"]
fn long_lightning_module_gets_the_weights_and_metrics_of_its_trainer() {
    if let Some(job) = lightning_job("") {
        job.train("--workers 2");
        job.expect("fetch train-1 --out model.safetensors", 0, &[]);
        job.run_python("import train; train.compare_with_trainer()");
    }
}

#[test]
#[ignore = "needs more packages"]
fn long_parts_of_lightning_that_are_not_run_are_listed() {
    let code = "
Module.configure_callbacks = lambda self: pl.callbacks.EarlyStopping('val_loss')
weighted = torch.utils.data.WeightedRandomSampler([1] * 16, 16)
Module.train_dataloader = lambda self: DataLoader(self.splits[0], sampler=weighted, collate_fn=as_dict)
plain_step = Module.training_step
Module.training_step = lambda self, batch, index: self.all_gather(plain_step(self, batch, index))
if __name__ == '__main__':
    Module(learning_rate=0.1)";
    let phrases = [
        "all_gather() in train.py:",
        "EarlyStopping",
        "WeightedRandomSampler",
        "Module(learning_rate=0.1)",
        "gradient_clip_val=0.5 (use python.clip_norm)",
        "on_train_epoch_end (use after_step",
    ];
    if let Some(job) = lightning_job(code) {
        job.expect("validate train.toml", 0, &phrases);
    }
}

#[test]
#[ignore = "needs more packages"]
fn long_lightning_modules_that_would_train_wrongly_are_refused_with_a_cure() {
    let cases = [
        (
            "Module.automatic_optimization = False",
            "set python.form = \"step\"",
        ),
        (
            "Module.configure_optimizers = lambda self: [torch.optim.SGD([p]) for p in self.parameters()]",
            "automatic_optimization = False",
        ),
        (
            "Module.validation_step = lambda self, batch: setattr(self, 'seen', getattr(self, 'seen', 0) + 1)",
            "validation_step changes self.seen",
        ),
    ];
    for (code, phrase) in cases {
        if let Some(job) = lightning_job(code) {
            job.expect("validate train.toml", 1, &[phrase]);
        }
    }
}

#[test]
#[ignore = "needs more packages"]
fn long_loader_that_reads_the_epoch_of_lightning_fails_with_a_cure() {
    let code = "
collate_fn = lambda module: lambda samples: as_dict(samples) | {'epoch': module.current_epoch}
Module.train_dataloader = lambda self: DataLoader(self.splits[0], collate_fn=collate_fn(self))";
    if let Some(job) = lightning_job(code) {
        job.expect("run train.toml --workers 1", 1, &["set_epoch(epoch)"]);
    }
}
