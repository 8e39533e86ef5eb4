//! Standbys: processes that load a script ahead of a failure, without any effect until then.

use std::fs;

use harness::python::ScriptJob;

const REFUSAL: &str = "a standby can't load this script, which would be changing data/imports";

#[test]
#[ignore = "waits for a standby"]
fn long_standby_replaces_a_killed_worker_with_the_same_results() {
    if let Some(job) = ScriptJob::tiny("") {
        // It logs this at the end of its checks.
        job.assert_standby_changes_nothing("numerics class", "");
    }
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
