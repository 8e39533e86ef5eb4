//! Tests of scripts that stream through a pipeline, of which Convoy keeps the stages.

use std::fs;

use harness::python::{EXAMPLE_PACKAGES, ScriptJob, assert_same_results};

const OWN_EPOCHS: &str = "
def training():
    batches = samples('data/train-{0..3}.tar', resampled=True).map_tuple(add_noise).batched(8)
    return wds.WebLoader(batches, batch_size=None).with_epoch(4)";

/// The job of the Lightning script with `code`, and the spec that `convoy new` writes for it.
fn lightning_job(code: &str) -> Option<(ScriptJob, String)> {
    let script = include_str!("lightning_pipeline.py");
    let script = format!("{script}\n{code}\nif __name__ == '__main__':\n    main()\n");
    let packages = [&["pipeline-packages"], EXAMPLE_PACKAGES].concat();
    let job = ScriptJob::new(&script)?.with_packages(&packages)?;
    fs::create_dir_all(job.path("data")).unwrap();
    job.run_python("import train; train.write_shards()");
    fs::remove_file(job.path("train.toml")).unwrap();
    let new = "new train.py --workers 2 --set training.global_batch=8";
    job.expect(new, 0, &["python.decode = true"]);
    let spec = fs::read_to_string(job.path("train.toml")).unwrap();
    Some((job, spec))
}

/// `ending` is what the rest of the script prints, as it would without Convoy.
fn assert_kill_changes_nothing(job: &ScriptJob, ending: &str) {
    let run = "run train.toml --workers 1 --summary summary.json";
    let text = job.expect(run, 0, &[ending]);
    assert!(!text.contains("but the spec"), "{text}");
    let reference = job.bench.summary();
    job.write("data/5.kill", "");
    assert_same_results(&job.train("--workers 2"), &reference);
    assert!(!job.path("data/5.kill").exists());
    job.expect("audit train-2", 0, &["exactly once"]);
}

#[test]
#[ignore = "needs more packages"]
fn long_lightning_script_streams_its_webdataset_pipelines_unchanged() {
    let Some((job, spec)) = lightning_job("") else {
        return;
    };
    for text in ["train-{0..3}.tar", "\nepochs = 3 "] {
        assert!(spec.contains(text), "{text}:\n{spec}");
    }
    assert_kill_changes_nothing(&job, "18 steps, 3 epochs, rate 0.0125");
}

#[test]
#[ignore = "needs more packages"]
fn long_trainer_loop_keeps_the_epochs_of_a_resampled_pipeline() {
    let Some((job, spec)) = lightning_job(OWN_EPOCHS) else {
        return;
    };
    assert!(spec.contains("\nsteps = 12 "), "{spec}");
    assert_kill_changes_nothing(&job, "12 steps, 3 epochs, rate 0.0125");
}
