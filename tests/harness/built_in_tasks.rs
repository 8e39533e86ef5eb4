//! Test helpers for jobs that `convoy new` generates for the built-in detector, U-Net and
//! multi-label classifier.

use std::fs;
use std::path::PathBuf;

use convoy_common::spec::TaskName;
use convoy_data::synthetic::write_shapes;
use serde_json::Value;

use crate::{Run, TestBench, convoy, signal};

impl TestBench {
    /// Writes a dataset of `[train, test]` images into `shapes`, and returns the path of its spec.
    /// The job starts from random weights, to avoid downloads.
    #[must_use]
    pub fn built_in_spec(&self, task: TaskName, images: [u32; 2], epochs: u32) -> PathBuf {
        let folder = self.folder.path();
        write_shapes(&folder.join("shapes"), task, images).unwrap();
        let output = convoy()
            .args(["new", "shapes"])
            .current_dir(folder)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        let spec = folder.join("shapes.toml");
        let text = fs::read_to_string(&spec).unwrap();
        assert!(text.contains(&format!("task = \"{task}\"")), "{text}");
        let line = |line: &str| match line.split(' ').next() {
            Some("init" | "freeze") => String::new(),
            Some("epochs") => format!("epochs = {epochs}\n"),
            _ => format!("{line}\n"),
        };
        fs::write(&spec, String::from_iter(text.lines().map(line))).unwrap();
        spec
    }

    /// Trains with one worker, then with two, killing one after the first epoch. Asserts equal
    /// weights and metrics, and returns the second summary.
    pub fn assert_bit_identical_after_kill(&self, start: impl Fn(u32) -> Run) -> Value {
        let outcome = start(1).wait();
        assert_eq!(outcome.code, Some(0), "{}", outcome.text);
        let baseline = self.summary();
        let mut run = start(2);
        run.wait_for_line_with("evaluation after step");
        signal(run.processes("convoy-worker")[0], "KILL");
        let outcome = run.wait();
        assert_eq!(outcome.code, Some(0), "{}", outcome.text);
        assert!(outcome.text.contains("SIGKILL"), "{}", outcome.text);
        let after_kill = self.summary();
        assert!(baseline["weights_sha256"].is_string(), "{baseline:#}");
        assert_eq!(after_kill["skipped_steps"]["count"], 0, "{after_kill:#}");
        for key in ["weights_sha256", "test_loss", "metrics"] {
            assert_eq!(after_kill[key], baseline[key], "{key}");
        }
        after_kill
    }
}
