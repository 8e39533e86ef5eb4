//! Runs `convoy` command lines in a test's folder, as a user would in a project folder.

use std::process::Command;

use serde_json::Value;

use crate::{Run, TestBench, convoy};

impl TestBench {
    /// Starts `convoy` with space-separated `args`.
    #[must_use]
    pub fn start(&self, args: &str) -> Run {
        Run::start(self.command(args), self.folder.path())
    }

    /// Runs `convoy`, and asserts that it exits with `code` and prints `expected`.
    pub fn expect(&self, args: &str, code: i32, expected: &str) {
        let outcome = self.start(args).wait();
        assert_eq!(outcome.code, Some(code), "{args}: {}", outcome.text);
        assert!(outcome.text.contains(expected), "{args}: {}", outcome.text);
    }

    /// Runs `convoy` with `-o json` and parses its output.
    #[must_use]
    pub fn json(&self, args: &str) -> Value {
        let output = self.command(args).args(["-o", "json"]).output().unwrap();
        assert!(output.status.success(), "{args}: {output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// The digest of a job's newest weights. `job` may include extra flags.
    #[must_use]
    pub fn weights(&self, job: &str) -> String {
        let job = self.json(&format!("describe {job}"));
        let newest = job["checkpoints"].as_array().unwrap().last().unwrap();
        newest["weights_sha256"].as_str().unwrap().to_owned()
    }

    /// Builds a `convoy` command with space-separated `args`.
    #[must_use]
    pub fn command(&self, args: &str) -> Command {
        let (mut command, folder) = (convoy(), self.folder.path());
        command.args(args.split(' ')).current_dir(folder);
        command.env("XDG_DATA_HOME", folder.join("home"));
        // Use a closed local port, so that tests never reach the user's cluster.
        command.env("CONVOY_COORDINATORS", "http://127.0.0.1:1");
        command
    }
}
