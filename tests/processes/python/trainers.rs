//! Tests of scripts that Convoy takes over from a Trainer of Hugging Face or Lightning.

use std::fs;

use harness::python::{EXAMPLE_PACKAGES, ScriptJob, assert_same_results};

/// Asserts that `convoy new` writes these lines.
fn write_spec(job: &ScriptJob, arguments: &str, lines: &[&str]) {
    fs::remove_file(job.path("train.toml")).unwrap();
    job.expect(&format!("new train.py -- {arguments}"), 0, &[]);
    let spec = fs::read_to_string(job.path("train.toml")).unwrap();
    for line in lines {
        assert!(spec.contains(&format!("\n{line} ")), "{line}:\n{spec}");
    }
}

/// The script itself compares its Trainer's results with those that were fetched.
fn compare_with_trainer(job: &ScriptJob, arguments: &str) {
    job.run_python(&format!(
        "import runpy, sys; sys.argv[1:] = '{arguments}'.split(); runpy.run_path('train.py', run_name='__main__')"
    ));
}

fn hugging_face_job() -> Option<ScriptJob> {
    let job = ScriptJob::new(include_str!("hugging_face_main.py"))?;
    job.with_packages(&["trainer-packages", "example-packages", "torchvision"])
}

#[test]
#[ignore = "half a minute"]
fn long_hugging_face_script_trains_with_its_own_loss_and_metrics() {
    let Some(job) = hugging_face_job() else {
        return;
    };
    let arguments = "--output_dir data/out --eval_strategy epoch --metric_for_best_model loss";
    write_spec(&job, arguments, &["main = true"]);
    let summary = job.train("--workers 1");
    assert!(summary["metrics"]["first_logit"].is_f64(), "{summary:#}");
    job.expect("metrics train-1", 0, &["train/brightness"]);
}

#[test]
#[ignore = "needs more packages"]
fn long_hugging_face_script_runs_unchanged_with_the_results_of_its_trainer() {
    let Some(job) = hugging_face_job() else {
        return;
    };
    // One batch has all samples, so their order does not matter.
    let arguments = "--output_dir data/out --per_device_train_batch_size 8 \
         --gradient_accumulation_steps 2 --num_train_epochs 6 --learning_rate 0.3 --optim sgd \
         --warmup_steps 2 --max_grad_norm 0.05 --eval_strategy epoch --save_strategy no \
         --metric_for_best_model first_logit --greater_is_better false --seed 5";
    let lines = [
        "main = true",
        "epochs = 6",
        "global_batch = 16",
        "data_shards = 1",
        "seed = 5",
        "best_by = \"first_logit\"",
        "best_is = \"lowest\"",
    ];
    write_spec(&job, arguments, &lines);
    // Earlier releases gave each accumulated batch a data shard, and copied more keys.
    let spec = fs::read_to_string(job.path("train.toml")).unwrap();
    let earlier_spec = spec
        .replace("data_shards = 1 ", "patience = 50\ndata_shards = 2 ")
        .replace("main = true ", "clip_norm = 0.05\nmain = true ");
    job.write("train.toml", &earlier_spec);
    let run = "run train.toml --workers 1 --summary summary.json";
    let text = job.expect(run, 0, &["the rest of the script"]);
    for false_warning in ["but the spec", "is not saved in checkpoints", "not run"] {
        assert!(!text.contains(false_warning), "{text}");
    }
    let reference = job.bench.summary();
    job.write("3.kill", "");
    assert_same_results(&job.train("--workers 2"), &reference);
    assert!(!job.path("3.kill").exists());
    job.expect("metrics train-2", 0, &["train/brightness"]);
    job.expect("fetch train-2 --files --out data/fetched", 0, &[]);
    compare_with_trainer(&job, arguments);
}

fn lightning_job() -> Option<ScriptJob> {
    ScriptJob::new(include_str!("lightning_main.py"))?.with_packages(EXAMPLE_PACKAGES)
}

#[test]
#[ignore = "needs more packages"]
fn long_lightning_script_with_a_trainer_in_main_gets_the_weights_of_that_trainer() {
    let by_epochs = [
        "epochs = 3",
        "global_batch = 6",
        "short_last_batch = true",
        "best_by = \"val_error\"",
        "best_is = \"lowest\"",
    ];
    let by_steps = ["steps = 10", "evaluate_every_steps = 2"];
    for (arguments, lines) in [
        ("--lr 0.1 --only-stopper", &by_epochs[..]),
        ("--lr 0.1 --max-steps 10 --check-every 4", &by_steps),
    ] {
        let Some(job) = lightning_job() else {
            return;
        };
        write_spec(&job, arguments, lines);
        let text = job.expect("run train.toml --workers 1", 0, &[]);
        assert!(!text.contains("but the spec"), "{text}");
        job.expect("fetch train-1 --out model.safetensors", 0, &[]);
        compare_with_trainer(&job, arguments);
    }
}

#[test]
#[ignore = "needs more packages"]
fn long_lightning_module_whose_main_needs_arguments_trains_alone_only_on_request() {
    let main = "
if __name__ == '__main__':
    raise SystemExit('usage: train.py DATA')";
    let script = format!("{}\n{main}\n", include_str!("lightning_hooks.py"));
    let job = ScriptJob::new(&script).and_then(|job| job.with_packages(EXAMPLE_PACKAGES));
    if let Some(job) = job {
        let phrases = ["usage: train.py DATA", "--set python.main=false"];
        job.expect("new train.py --out new.toml", 1, &phrases);
        job.expect(
            "new train.py --out new.toml --set python.main=false --set training.epochs=4",
            0,
            &[],
        );
    }
}
