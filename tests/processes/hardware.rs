//! Tests resuming a run on a CPU whose floating-point results differ from the original's.

use std::path::{Path, PathBuf};

use harness::{RunOutcome, TestBench, convoy, signal};

use crate::numerics::OLD_CPU_ENV;

/// Enough that the run is still training when the signal arrives.
const EPOCHS: u32 = 60;

/// Returns the spec's path and the number of steps completed before the interrupt.
fn run_and_interrupt(bench: &TestBench, elastic: &str) -> (PathBuf, u64) {
    let spec = bench.spec(EPOCHS, |spec| {
        spec.replace("[elastic]", &format!("[elastic]\n{elastic}"))
    });
    let mut run = bench.run(&spec, 1, &[]);
    run.wait_for_line("training");
    signal(run.pid(), "INT");
    let outcome = run.wait();
    assert_eq!(
        bench.summary()["outcome"],
        "interrupted",
        "{}",
        outcome.text
    );
    (spec, bench.summary()["steps"].as_u64().unwrap())
}

fn resume_on_old_cpu(bench: &TestBench, spec: &Path) -> RunOutcome {
    let mut command = convoy();
    command.envs(OLD_CPU_ENV);
    bench
        .run_with(command, spec, 1, &["--resume-or-start"])
        .wait()
}

#[test]
fn run_resumes_on_another_cpu_and_reports_the_last_comparable_step() {
    let bench = TestBench::new();
    let (spec, step) = run_and_interrupt(&bench, "");
    let outcome = resume_on_old_cpu(&bench, &spec);
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    let summary = bench.summary();
    assert_eq!(summary["comparable_until_step"], step);
    let audit = summary["audit"].as_str().unwrap();
    assert!(audit.starts_with("exactly once"), "{audit}");
    assert!(
        audit.contains(&format!("only up to step {step},")),
        "{audit}"
    );
}

#[test]
#[ignore = "over ten seconds"]
fn long_same_hardware_run_fails_on_another_cpu_and_resumes_on_the_original() {
    let bench = TestBench::new();
    let (spec, _) = run_and_interrupt(&bench, "same_hardware = true");
    let outcome = resume_on_old_cpu(&bench, &spec);
    assert_eq!(outcome.code, Some(1), "{}", outcome.text);
    assert!(
        outcome.text.contains("elastic.same_hardware"),
        "{}",
        outcome.text
    );
    let outcome = bench.run(&spec, 1, &["--resume"]).wait();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    assert!(bench.summary()["comparable_until_step"].is_null());
}
