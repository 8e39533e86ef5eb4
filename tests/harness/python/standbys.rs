//! Jobs whose node gets a standby.

use std::fs;

use super::{ScriptJob, assert_same_results};

const HOOKS: &str = "
import standbys
def after_step(model, progress):
    standbys.on_step(progress.step)
";

impl ScriptJob {
    /// Makes the next job wait in a step until the log of a standby has `phrase`. If the file
    /// `worker.kill` exists, a worker is then killed.
    pub fn await_standby(&self, phrase: &str) {
        self.write("standbys.py", include_str!("standbys.py"));
        self.append("train.py", HOOKS);
        fs::create_dir_all(self.path("data")).unwrap();
        self.write("data/standby", phrase);
    }

    /// Asserts that a standby whose log has `phrase` replaces a killed worker, and that the results
    /// are those of one undisturbed worker.
    pub fn assert_standby_changes_nothing(&self, phrase: &str, flags: &str) {
        let reference = self.train(&format!("--workers 1 {flags}"));
        self.await_standby(phrase);
        self.write("worker.kill", "");
        let summary = self.train(&format!("--workers 2 --set elastic.min_workers=2 {flags}"));
        assert_same_results(&summary, &reference);
        let logs = self.logs();
        assert!(logs.contains("a former standby trains"), "{logs}");
        self.expect("audit train-2", 0, &["exactly once"]);
    }
}
