//! Standbys: processes that load a script ahead of a failure, without any effect until then.

use std::fs;

use harness::python::{EXAMPLE_PACKAGES, ScriptJob};

const REFUSAL: &str = "a standby can't load this script, which would be changing data/imports";

#[test]
#[ignore = "waits for a standby"]
fn long_standby_replaces_a_killed_worker_with_the_same_results() {
    if let Some(job) = ScriptJob::tiny("") {
        // It logs this at the end of its checks.
        job.assert_standby_changes_nothing("numerics class", "");
    }
}

const LIGHTNING_MAIN: &str = "
import os
import lightning
class Waiter(lightning.Callback):
    def on_train_batch_end(self, trainer, *_):
        if trainer.global_rank == 0 and os.path.exists('standbys.py'):
            import standbys
            standbys.on_step(trainer.global_step - 1)
OPTIONS.update(max_epochs=2, default_root_dir='data')
OPTIONS['callbacks'] = [Waiter()]
Module.train_dataloader = lambda self: DataLoader(samples(48, seed=0), 6, shuffle=True)
main()
";

#[test]
#[ignore = "waits for a standby"]
fn long_standby_replaces_a_killed_worker_of_a_trainer_with_the_same_results() {
    let script = format!("{}{LIGHTNING_MAIN}", include_str!("lightning_trainer.py"));
    let Some(job) = ScriptJob::new(&script).and_then(|job| job.with_packages(EXAMPLE_PACKAGES))
    else {
        return;
    };
    fs::remove_file(job.path("train.toml")).unwrap();
    let new = "new train.py --workers 2 --set training.global_batch=12";
    job.expect(new, 0, &[]);
    job.assert_standby_changes_nothing("", "");
}

const COUNTS_IMPORTS: &str = "
import os
os.makedirs('data', exist_ok=True)
with open('data/imports', 'a') as imports:
    imports.write('x')";

#[test]
#[ignore = "waits for a standby"]
fn long_standby_that_is_not_needed_has_no_effect_and_leaves_nothing() {
    let Some(job) = ScriptJob::tiny(COUNTS_IMPORTS) else {
        return;
    };
    job.await_standby(REFUSAL);
    job.train("--workers 1");
    assert_eq!(fs::read_to_string(job.path("data/imports")).unwrap(), "x");
    let logs = job.logs();
    assert!(logs.contains("started a standby"), "{logs}");
    assert!(!logs.contains(REFUSAL), "{logs}");
}

#[test]
#[ignore = "waits for a standby"]
fn long_script_whose_set_up_writes_gets_a_standby_that_has_only_imported_torch() {
    let Some(job) = ScriptJob::tiny(COUNTS_IMPORTS) else {
        return;
    };
    job.assert_standby_changes_nothing(REFUSAL, "");
    // The reference's worker, two more, and the standby.
    let imports = fs::read_to_string(job.path("data/imports")).unwrap();
    assert_eq!(imports, "xxxx");
}
