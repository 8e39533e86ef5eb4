//! Jobs of the built-in detector, U-Net and multi-label classifier, as `convoy new` writes them.

use std::fs;
use std::path::PathBuf;

use convoy_common::spec::TaskName;
use convoy_data::synthetic::write_shapes;
use serde_json::Value;

use crate::{Bench, Run, convoy, signal};

impl Bench {
    /// Writes so many training and test images into `shapes`, and returns their spec. It starts
    /// from random weights, since tests download none.
    #[must_use]
    pub fn built_in_spec(&self, task: TaskName, images: [u32; 2], epochs: u32) -> PathBuf {
        let folder = self.folder.path();
        write_shapes(&folder.join("shapes"), task, images).unwrap();
        let made = convoy()
            .args(["new", "shapes"])
            .current_dir(folder)
            .output()
            .unwrap();
        assert!(made.status.success(), "{made:?}");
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

    /// Trains on one worker, then on two of which one is killed after the first epoch, and returns
    /// the summary if both end with the same weights and metrics.
    pub fn assert_same_bits_after_a_kill(&self, start: impl Fn(u32) -> Run) -> Value {
        let ended = start(1).wait();
        assert_eq!(ended.code, Some(0), "{}", ended.text);
        let alone = self.summary();
        let mut run = start(2);
        run.wait_for_line_with("evaluation after step");
        signal(run.processes("convoy-worker")[0], "KILL");
        let ended = run.wait();
        assert_eq!(ended.code, Some(0), "{}", ended.text);
        assert!(ended.text.contains("SIGKILL"), "{}", ended.text);
        let disturbed = self.summary();
        assert!(alone["weights_sha256"].is_string(), "{alone:#}");
        assert_eq!(disturbed["skipped_steps"]["count"], 0, "{disturbed:#}");
        for key in ["weights_sha256", "test_loss", "metrics"] {
            assert_eq!(disturbed[key], alone[key], "{key}");
        }
        disturbed
    }
}
