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

fn hugging_face_job(script: &str) -> Option<ScriptJob> {
    ScriptJob::new(script)?.with_packages(&["trainer-packages", "example-packages", "torchvision"])
}

#[test]
#[ignore = "needs more packages"]
fn long_hugging_face_script_runs_unchanged_with_the_results_of_its_trainer() {
    let Some(job) = hugging_face_job(include_str!("hugging_face_main.py")) else {
        return;
    };
    // One batch has all samples, so their order does not matter.
    let arguments = "--output_dir data/out --per_device_train_batch_size 8 \
         --gradient_accumulation_steps 2 --num_train_epochs 6 --learning_rate 0.3 --optim sgd \
         --warmup_steps 2 --max_grad_norm 0.05 --eval_strategy epoch --save_strategy no \
         --metric_for_best_model first_logit --greater_is_better false --seed 5";
    let lines = [
        "main = true",
        "clip_norm = 0.05",
        "epochs = 6",
        "global_batch = 16",
        "data_shards = 2",
        "seed = 5",
        "patience = 50",
        "best_by = \"first_logit\"",
        "best_is = \"lowest\"",
    ];
    write_spec(&job, arguments, &lines);
    let run = "run train.toml --workers 1 --summary summary.json";
    let text = job.expect(run, 0, &["not run", "Bell", "none of the code after"]);
    for false_warning in ["but the spec", "is not saved in checkpoints"] {
        assert!(!text.contains(false_warning), "{text}");
    }
    let reference = job.bench.summary();
    job.write("3.kill", "");
    assert_same_results(&job.train("--workers 2"), &reference);
    assert!(!job.path("3.kill").exists());
    job.expect("metrics train-2", 0, &["train/brightness"]);
    job.expect("fetch train-2 --files --out data/fetched", 0, &[]);
    compare_with_trainer(&job, arguments);
    let changed = "validate train.toml --set python.arguments.num_train_epochs=7 \
         --set python.arguments.max_grad_norm=0 --set python.arguments.--bf16=true";
    let warnings = [
        "training.epochs = 7, but the spec has 6",
        "python.clip_norm = 0.05, which the script's Trainer does not use",
        "implies training.precision = \"bf16\"",
    ];
    job.expect(changed, 0, &warnings);
}

#[test]
#[ignore = "needs more packages"]
fn long_hugging_face_generator_keeps_its_precision_lengths_and_configurations() {
    let Some(job) = hugging_face_job(include_str!("hugging_face_generator.py")) else {
        return;
    };
    let run = "run train.toml --workers 1 --set python.main=true --set training.precision=bf16 \
               --set training.global_batch=8";
    let text = job.expect(run, 0, &["validation batches have up to 2 samples"]);
    assert!(!text.contains("methods of CheckingTrainer"), "{text}");
    job.expect("fetch train-1 --files --out data/fetched", 0, &[]);
    let generation = fs::read_to_string(job.path("data/fetched/generation_config.json")).unwrap();
    assert!(generation.contains("\"min_length\": 24"), "{generation}");
    assert!(job.path("data/fetched/tokenizer.json").exists());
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
        "clip_norm = 0.5",
        "patience = 20",
        "best_by = \"val_error\"",
        "best_is = \"lowest\"",
    ];
    let by_steps = ["steps = 10", "evaluate_every_steps = 3"];
    for (arguments, lines) in [
        ("--lr 0.1", &by_epochs[..]),
        ("--lr 0.1 --max-steps 10 --check-every 6", &by_steps),
    ] {
        let Some(job) = lightning_job() else {
            return;
        };
        write_spec(&job, arguments, lines);
        let unused = ["Bell", "limit_test_batches"];
        job.expect("run train.toml --workers 2", 0, &unused);
        job.expect("fetch train-1 --out model.safetensors", 0, &[]);
        compare_with_trainer(&job, arguments);
    }
}

#[test]
#[ignore = "needs more packages"]
fn long_hydra_gets_its_overrides_and_writes_nothing_beside_the_script() {
    let main = "
import hydra
@hydra.main(version_base=None)
def main(config):
    pl.Trainer(max_epochs=config.epochs, logger=False).fit(Module())
if __name__ == '__main__':
    main()";
    let script = format!("{}\n{main}\n", include_str!("lightning_hooks.py"));
    let packages = [&["trainer-packages"], EXAMPLE_PACKAGES].concat();
    if let Some(job) = ScriptJob::new(&script).and_then(|job| job.with_packages(&packages)) {
        write_spec(&job, "+epochs=7", &["epochs = 7"]);
        assert!(!job.path("outputs").exists());
    }
}

#[test]
#[ignore = "needs more packages"]
fn long_devices_of_a_lightning_trainer_multiply_its_batch_and_need_not_exist() {
    if let Some(job) = lightning_job() {
        let lines = ["global_batch = 12", "data_shards = 4"];
        write_spec(&job, "--lr 0.1 --gpus 2", &lines);
        job.expect(
            "validate train.toml --set training.global_batch=24",
            0,
            &[
                "global_rank, which is always 0",
                "validation batches have up to 6 samples",
            ],
        );
    }
}

#[test]
#[ignore = "needs more packages"]
fn long_compiled_lightning_module_with_a_batch_sampler_keeps_its_global_batch() {
    let script = include_str!("lightning_main.py")
        .replace("import torch\n", "import omegaconf, torch\n")
        .replace("options.gpus or 1", "omegaconf.ListConfig([0, 1])")
        .replace("fit(module,", "fit(torch.compile(module),")
        .replace("3, shuffle=True", "batch_sampler=[[0, 1, 2]] * 8");
    let packages = [&["trainer-packages"], EXAMPLE_PACKAGES].concat();
    if let Some(job) = ScriptJob::new(&script).and_then(|job| job.with_packages(&packages)) {
        write_spec(&job, "--lr 0.1", &["global_batch = 12", "data_shards = 4"]);
    }
}

#[test]
#[ignore = "needs more packages"]
fn long_lightning_module_whose_main_needs_arguments_still_trains_with_its_defaults() {
    let main = "
if __name__ == '__main__':
    raise SystemExit('usage: train.py DATA')";
    let script = format!("{}\n{main}\n", include_str!("lightning_hooks.py"));
    let job = ScriptJob::new(&script).and_then(|job| job.with_packages(EXAMPLE_PACKAGES));
    if let Some(job) = job {
        let phrases = ["usage: train.py DATA", "with default arguments"];
        job.expect("new train.py --out new.toml", 0, &phrases);
    }
}
