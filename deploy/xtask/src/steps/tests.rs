//! Tests of running steps, and of their summary.

use super::*;

#[test]
fn table_lists_all_steps_including_the_failed_one() {
    let mut steps = Steps::default();
    steps
        .run("libtorch", "a", || {
            Ok(StepOutcome::UpToDate("2.11.0".into()))
        })
        .unwrap();
    let failed = steps.run("clippy", "b", || anyhow::bail!("3 warnings"));
    assert_eq!(failed.unwrap_err().to_string(), "3 warnings");
    let table = steps.table().join("\n");
    assert!(table.contains("up to date (2.11.0)"), "{table}");
    assert!(table.contains("clippy    "), "{table}");
    assert!(table.contains("FAILED"), "{table}");
    assert!(table.contains("total"), "{table}");
}

#[test]
fn sequences_run_at_the_same_time_and_every_failure_is_reported() {
    let both_started = std::sync::Barrier::new(2);
    let failing = |name: &'static str| -> Sequence<'_> {
        let both_started = &both_started;
        Box::new(move |steps| {
            both_started.wait();
            steps.run(name, "", || anyhow::bail!("{name} failed"))
        })
    };
    let mut steps = Steps::default();
    let result = steps.run_concurrently(vec![failing("a"), failing("b")]);
    assert_eq!(result.unwrap_err().to_string(), "a failed\nb failed");
    let table = steps.table();
    assert!(table[0].starts_with("a ") && table[1].starts_with("b "));
}

#[test]
fn group_is_not_done_if_one_of_its_steps_could_not_run() {
    let mut steps = Steps::default();
    let offline = || Ok(StepOutcome::NotRun("offline".into()));
    steps
        .run_group("advisories", "", |steps| steps.run("fetch", "", offline))
        .unwrap();
    let table = steps.table();
    assert!(table[0].starts_with("advisories") && table[0].ends_with("NOT RUN (offline)"));
    assert!(table[1].starts_with("  fetch"), "{table:#?}");
}

/// Adds a step with one test per duration. The 0 s test passed earlier, the 1 s test is skipped,
/// and the 2 s test fails.
fn add_test_step(steps: &mut Steps, seconds: impl Iterator<Item = u64>) {
    let test = |seconds| TimedTest {
        program: "processes".into(),
        name: format!("test_{seconds}"),
        duration: Duration::from_secs(seconds),
        outcome: match seconds {
            0 => Outcome::PassedEarlier,
            1 => Outcome::Skipped(convoy_skip::Skip {
                reason: "needs a GPU".into(),
                is_expected: true,
            }),
            2 => Outcome::Failed,
            _ => Outcome::Passed,
        },
    };
    let work = |tests: &mut Vec<TimedTest>| {
        tests.extend(seconds.map(test));
        Ok(StepOutcome::Done)
    };
    steps.run_tests("process tests", "a", work).unwrap();
}

#[test]
fn slowest_tests_are_listed_and_the_total_is_the_last_line() {
    let mut steps = Steps::default();
    add_test_step(&mut steps, 1..=25);
    let table = steps.table();
    assert!(table.contains(&"the slowest of 25 tests:".to_owned()));
    assert!(table.contains(&"      25 s  processes test_25".to_owned()));
    assert!(!table.iter().any(|line| line.ends_with("test_5")));
    assert!(table.last().unwrap().starts_with("total"), "{table:#?}");
}

#[test]
fn skipped_and_failed_tests_are_named_and_not_counted_as_passed() {
    let mut steps = Steps::default();
    add_test_step(&mut steps, 1..=5);
    let expected = "skipped processes test_1: needs a GPU\n\
                    failed processes test_2\n\
                    tests: 3 passed, 1 failed, 1 skipped\n";
    assert!(steps.table().join("\n").contains(expected));
}

#[test]
fn test_that_passed_earlier_is_counted_separately() {
    let mut steps = Steps::default();
    add_test_step(&mut steps, 0..=3);
    let expected = "tests: 1 passed, 1 failed, 1 skipped\n1 more passed in an earlier run";
    assert!(steps.table().join("\n").contains(expected));
}

#[test]
fn json_report_carries_names_outcomes_and_seconds() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("steps.json");
    let mut steps = Steps::default();
    steps
        .run("advisories", "a", || {
            Ok(StepOutcome::NotRun("offline".into()))
        })
        .unwrap();
    add_test_step(&mut steps, 3..=3);
    steps.write_json(&path).unwrap();
    let report: serde_json::Value =
        serde_json::from_str(&fs::read_to_string(&path).unwrap()).unwrap();
    assert_eq!(report["steps"][0]["name"], "advisories");
    assert_eq!(report["steps"][0]["outcome"], "NOT RUN");
    assert!(report["seconds"].is_f64());
    let test = &report["steps"][1]["tests"][0];
    assert_eq!(test["name"], "test_3");
    assert_eq!(test["outcome"], "passed");
    assert_eq!(test["seconds"], 3.0);
}

#[test]
fn durations_are_shown_in_the_unit_that_fits() {
    assert_eq!(format_duration(Duration::from_millis(420)), "0.4 s");
    assert_eq!(format_duration(Duration::from_secs(42)), "42 s");
    assert_eq!(format_duration(Duration::from_secs(192)), "3 m 12 s");
}
