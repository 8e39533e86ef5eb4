//! Commands as people type them in the folder of their project.

use std::process::Command;

use serde_json::Value;

use crate::{Bench, Run, convoy};

impl Bench {
    /// Starts `convoy` with these words.
    #[must_use]
    pub fn start(&self, words: &str) -> Run {
        Run::start(self.command(words), self.folder.path())
    }

    /// Runs it, and asserts its exit code and that it prints `expected`.
    pub fn expect(&self, words: &str, code: i32, expected: &str) {
        let ended = self.start(words).wait();
        assert_eq!(ended.code, Some(code), "{words}: {}", ended.text);
        assert!(ended.text.contains(expected), "{words}: {}", ended.text);
    }

    /// What it prints with `-o json`.
    #[must_use]
    pub fn json(&self, words: &str) -> Value {
        let output = self.command(words).args(["-o", "json"]).output().unwrap();
        assert!(output.status.success(), "{words}: {output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// The digest of the newest weights of a job, which may be followed by flags.
    #[must_use]
    pub fn weights(&self, job: &str) -> String {
        let job = self.json(&format!("describe {job}"));
        let newest = job["checkpoints"].as_array().unwrap().last().unwrap();
        newest["weights_sha256"].as_str().unwrap().to_owned()
    }

    /// `convoy` with these words, not started yet.
    #[must_use]
    pub fn command(&self, words: &str) -> Command {
        let (mut command, folder) = (convoy(), self.folder.path());
        command.args(words.split(' ')).current_dir(folder);
        command.env("XDG_DATA_HOME", folder.join("home"));
        // A port of this machine that nobody listens on, in the place of the user's cluster.
        command.env("CONVOY_COORDINATORS", "http://127.0.0.1:1");
        command
    }
}
