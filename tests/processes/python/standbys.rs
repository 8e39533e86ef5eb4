//! Standbys: processes that load a script ahead of a failure, without any effect until then.

use std::fs;

use harness::python::ScriptJob;

const WAITS: &str = "the standby waits here until it is needed";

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
    job.await_standby(&format!("{WAITS}: changing data/imports"));
    job.train("--workers 1");
    assert_eq!(fs::read_to_string(job.path("data/imports")).unwrap(), "x");
    let logs = job.logs();
    assert!(logs.contains("started a standby"), "{logs}");
    assert!(!logs.contains(WAITS), "{logs}");
}

#[test]
#[ignore = "waits for a standby"]
fn long_standby_continues_its_set_up_once_it_is_needed() {
    let Some(job) = ScriptJob::tiny(COUNTS_IMPORTS) else {
        return;
    };
    job.assert_standby_changes_nothing(WAITS, "");
    // The reference's worker, two more, and the standby.
    let imports = fs::read_to_string(job.path("data/imports")).unwrap();
    assert_eq!(imports, "xxxx");
}
