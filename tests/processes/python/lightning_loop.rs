//! Tests of Lightning scripts whose own Trainer runs on each rank.

use std::fs;

use harness::python::{EXAMPLE_PACKAGES, ScriptJob};

/// Five steps an epoch, of which the last is short. `train_with_faults` writes `kills.py`.
const MAIN: &str = "
fine_tune_and_average()
OPTIONS.update(max_epochs=4, accumulate_grad_batches=2, default_root_dir='data')
OPTIONS['callbacks'] += [callbacks.ModelCheckpoint(monitor='val_loss')]
Module.train_dataloader = lambda self: DataLoader(samples(54, seed=0), 6, shuffle=True)
Module.val_dataloader = lambda self: DataLoader(samples(7, seed=1), 3, num_workers=1)
try:
    import kills
    kills.install(globals())
except ImportError:
    pass
main()
";

#[test]
#[ignore = "needs more packages"]
fn long_lightning_script_with_fine_tuning_and_ema_is_unchanged_by_kills_and_a_pause() {
    let script = format!("{}{MAIN}", include_str!("lightning_trainer.py"));
    let Some(job) = ScriptJob::new(&script).and_then(|job| job.with_packages(EXAMPLE_PACKAGES))
    else {
        return;
    };
    fs::remove_file(job.path("train.toml")).unwrap();
    let new = "new train.py --workers 3 --set training.global_batch=12";
    job.expect(new, 0, &[]);
    let spec = fs::read_to_string(job.path("train.toml")).unwrap();
    for line in ["main = true", "global_batch = 12\n", "data_shards = 3 "] {
        assert!(spec.contains(&format!("\n{line}")), "{line}:\n{spec}");
    }
    let summary = job.assert_faults_change_nothing("");
    // Each rank validates all samples, and their counts are not added up.
    assert_eq!(summary["metrics"]["seen"], 7.0, "{summary:#}");
}
