//! A run that is resumed on a machine that computes other bits.

use std::path::{Path, PathBuf};

use harness::{Bench, Ended, convoy, signal};

use crate::numerics::OLD_PROCESSOR;

/// Enough that a run does not end before its signal comes.
const EPOCHS: u32 = 60;

/// The spec of a run that was interrupted, and after which step.
fn interrupted(bench: &Bench, elastic: &str) -> (PathBuf, u64) {
    let spec = bench.spec(EPOCHS, |spec| {
        spec.replace("[elastic]", &format!("[elastic]\n{elastic}"))
    });
    let mut run = bench.run(&spec, 1, &[]);
    run.wait_for_line("training");
    signal(run.pid(), "INT");
    let ended = run.wait();
    assert_eq!(bench.summary()["outcome"], "interrupted", "{}", ended.text);
    (spec, bench.summary()["steps"].as_u64().unwrap())
}

fn resume_on_old_cpu(bench: &Bench, spec: &Path) -> Ended {
    let mut command = convoy();
    command.envs(OLD_PROCESSOR);
    bench
        .run_by(command, spec, 1, &["--resume-or-start"])
        .wait()
}

#[test]
fn run_continues_on_another_cpu_and_says_up_to_which_step_its_bits_are_comparable() {
    let bench = Bench::new();
    let (spec, step) = interrupted(&bench, "");
    let ended = resume_on_old_cpu(&bench, &spec);
    assert_eq!(ended.code, Some(0), "{}", ended.text);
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
fn run_that_must_keep_its_hardware_fails_on_another_cpu_and_continues_on_its_own() {
    let bench = Bench::new();
    let (spec, _) = interrupted(&bench, "same_hardware = true");
    let ended = resume_on_old_cpu(&bench, &spec);
    assert_eq!(ended.code, Some(1), "{}", ended.text);
    assert!(
        ended.text.contains("elastic.same_hardware"),
        "{}",
        ended.text
    );
    let ended = bench.run(&spec, 1, &["--resume"]).wait();
    assert_eq!(ended.code, Some(0), "{}", ended.text);
    assert!(bench.summary()["comparable_until_step"].is_null());
}
