//! A coordinator, nodes with a folder each, and a laptop with another: relative paths that one of
//! them has, the others lack.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::Value;

use crate::coordinators::Coordinators;
use crate::{Daemon, binary, convoy, eventually};

/// The cluster and its folders. Dropped, everything is gone.
pub struct Site {
    // In this order: processes end before their folders.
    agents: BTreeMap<String, Daemon>,
    coordinators: Coordinators,
}

impl Site {
    /// Starts a coordinator and these nodes with one slot each, and waits for them.
    #[must_use]
    pub fn start(nodes: &[&str]) -> Self {
        let mut coordinators = Coordinators::alone();
        coordinators.launch(1, &["--create-cluster"]);
        let mut site = Self {
            agents: BTreeMap::new(),
            coordinators,
        };
        fs::create_dir(site.laptop()).unwrap();
        site.add_nodes(nodes, &[]);
        site
    }

    /// Starts agents with these variables, and waits until they have their slots.
    pub fn add_nodes(&mut self, nodes: &[&str], variables: &[(&str, &str)]) {
        for node in nodes {
            let mut agent = Command::new(binary("convoy-agent"));
            agent
                .args(["--coordinator", &self.coordinators.endpoints()])
                .args(["--node-id", node, "--slots", "1", "--untried", "--work-dir"])
                .arg(self.node(node))
                .env_remove("CONVOY_CACHE")
                .envs(variables.iter().copied());
            let log = self.coordinators.folder().join(format!("{node}.log"));
            self.agents
                .insert((*node).to_owned(), Daemon::start(agent, &log));
        }
        for node in nodes {
            eventually("the node is alive", || self.node_state(node) == "alive");
        }
    }

    /// Kills the agent of a node, and its workers with it.
    pub fn kill(&mut self, node: &str) {
        self.agents.remove(node);
    }

    /// The work folder of a node.
    #[must_use]
    pub fn node(&self, node: &str) -> PathBuf {
        self.coordinators.folder().join(node)
    }

    /// The folder in which `convoy` runs.
    #[must_use]
    pub fn laptop(&self) -> PathBuf {
        self.coordinators.folder().join("laptop")
    }

    /// The address of the coordinator.
    #[must_use]
    pub fn endpoints(&self) -> String {
        self.coordinators.endpoints()
    }

    /// The data folder of the coordinator.
    #[must_use]
    pub fn coordinator_data(&self) -> PathBuf {
        self.coordinators.data(1)
    }

    /// `convoy` on the laptop, with the words of `line`.
    #[must_use]
    pub fn command(&self, line: &str) -> Command {
        let mut command = convoy();
        command
            .args(line.split(' '))
            .current_dir(self.laptop())
            .env("CONVOY_COORDINATORS", self.coordinators.endpoints())
            .env("CONVOY_CACHE", self.laptop().join("cache"));
        command
    }

    /// Runs it, and returns its messages; as an error if it failed.
    ///
    /// # Errors
    /// If its exit code is not 0.
    pub fn convoy(&self, line: &str) -> Result<String, String> {
        let Output { status, stderr, .. } = self.command(line).output().unwrap();
        let text = String::from_utf8_lossy(&stderr).into_owned();
        if status.success() {
            Ok(text)
        } else {
            Err(text)
        }
    }

    /// What it prints as JSON; null if it fails.
    #[must_use]
    pub fn json(&self, line: &str) -> Value {
        let output = self.command(line).args(["-o", "json"]).output().unwrap();
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    /// `alive`, `lost`, `drained` and so on.
    #[must_use]
    pub fn node_state(&self, node: &str) -> Value {
        let nodes = self.json("nodes");
        let mut nodes = nodes["nodes"].as_array().into_iter().flatten();
        let found = nodes.find(|known| known["node"] == node);
        found
            .map(|known| known["state"].clone())
            .unwrap_or_default()
    }

    /// Waits until `condition` holds of a job's description, and returns that.
    pub fn until(&self, job: &str, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        let mut shown = Value::Null;
        eventually(what, || {
            shown = self.json(&format!("describe {job}"));
            let holds = condition(&shown);
            assert!(holds || shown["state"] != "failed", "{}", shown["reason"]);
            holds
        });
        shown
    }

    /// The bytes of all files below a folder.
    #[must_use]
    pub fn bytes_below(folder: &Path) -> u64 {
        let files = crate::files_below(folder).into_iter();
        files
            .filter_map(|file| Some(folder.join(file).symlink_metadata().ok()?.len()))
            .sum()
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for (name, agent) in self.agents.iter().filter(|_| std::thread::panicking()) {
            eprintln!("--- {name}\n{}", agent.last_lines());
        }
    }
}
