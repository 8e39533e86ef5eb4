//! Tests what the harness keeps of a test that fails.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Command;

use harness::{Run, TestFolder};

#[test]
fn logs_and_output_of_processes_outlive_only_a_failed_test() {
    let parent = TestFolder::new();
    let [passed, failed] = [(); 2].map(|()| TestFolder::new_in(parent.path()));
    let [passed_path, failed_path] = [&passed, &failed].map(|folder| folder.path().to_owned());
    drop(passed);
    assert!(!passed_path.exists());

    let log = failed_path.join("node/worker-0.log");
    fs::create_dir(failed_path.join("node")).unwrap();
    fs::write(&log, "the cause\n").unwrap();
    let report = failed.failure_report();
    let tail = format!("--- {}\nthe cause\n", log.display());
    assert!(report.starts_with(&tail), "{report}");
    assert!(report.ends_with(failed_path.to_str().unwrap()), "{report}");

    let mut echo = Command::new("echo");
    echo.arg("started");
    let mut run = Run::start(echo, &failed_path);
    run.wait_for_line("started");
    let output = failed_path.join(format!("process-{}.out", run.pid()));
    let failing_test = AssertUnwindSafe(|| {
        let _fixtures = (run, failed);
        panic!("this failure is intended");
    });
    assert!(catch_unwind(failing_test).is_err());
    assert!(log.exists());
    assert_eq!(fs::read_to_string(output).unwrap(), "started");
}
