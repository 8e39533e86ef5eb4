//! A test cluster with one coordinator, in which each node and the user's "laptop" have separate
//! working folders. A relative path that exists for one of them does not exist for the others.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::Value;

use crate::coordinators::Coordinators;
use crate::{Daemon, binary, convoy, eventually, interruptible};

/// The flag with which an agent outlasts any outage of the coordinator that a test causes.
pub const OUTLAST_OUTAGES: [&str; 2] = ["--coordinator-timeout-ms", "600000"];

/// A running cluster. Its processes and folders are removed on drop.
pub struct Site {
    // Drop order matters: agents must exit before `coordinators` removes their folders.
    agents: BTreeMap<String, Daemon>,
    coordinators: Coordinators,
}

impl Site {
    /// Starts a coordinator and these nodes with one slot each, and waits for them.
    #[must_use]
    pub fn start(nodes: &[&str]) -> Self {
        let mut coordinators = Coordinators::prepare_single();
        coordinators.launch(1, &["--create-cluster"]);
        let mut site = Self {
            agents: BTreeMap::new(),
            coordinators,
        };
        fs::create_dir(site.laptop()).unwrap();
        site.add_nodes(nodes, &[]);
        site
    }

    /// Starts agents with these environment variables, and waits until their nodes are alive.
    pub fn add_nodes(&mut self, nodes: &[&str], variables: &[(&str, &str)]) {
        for node in nodes {
            let mut agent = interruptible(binary("convoy-agent"));
            agent
                .args(["--coordinator", &self.coordinators.endpoints()])
                .args(["--node-id", node, "--slots", "1", "--untried", "--work-dir"])
                .arg(self.node(node))
                .args(OUTLAST_OUTAGES)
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

    /// The process id of a node's agent.
    #[must_use]
    pub fn agent_pid(&self, node: &str) -> u32 {
        self.agents[node].pid()
    }

    /// The log of a node's agent.
    #[must_use]
    pub fn agent_log(&self, node: &str) -> String {
        self.agents[node].log()
    }

    pub fn kill_coordinator(&mut self) {
        self.coordinators.kill(&[1]);
    }

    pub fn restart_coordinator(&mut self) {
        self.coordinators.restart(1);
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
        self.coordinators.data_folder(1)
    }

    /// A `convoy` command in the laptop folder, with the space-separated arguments in `line`.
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

    /// Runs `convoy` and returns its stderr.
    ///
    /// # Errors
    /// The stderr, if the exit code is not 0.
    pub fn convoy(&self, line: &str) -> Result<String, String> {
        let Output { status, stderr, .. } = self.command(line).output().unwrap();
        let text = String::from_utf8_lossy(&stderr).into_owned();
        if status.success() {
            Ok(text)
        } else {
            Err(text)
        }
    }

    /// The command's JSON output, or null if it fails.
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
        let matching = nodes.find(|entry| entry["node"] == node);
        matching
            .map(|entry| entry["state"].clone())
            .unwrap_or_default()
    }

    /// Polls `convoy describe` until `condition` is true of its JSON, and returns that JSON.
    pub fn wait_for_job(
        &self,
        job: &str,
        description: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> Value {
        let mut view = Value::Null;
        eventually(description, || {
            view = self.json(&format!("describe {job}"));
            let is_met = condition(&view);
            assert!(is_met || view["state"] != "failed", "{}", view["reason"]);
            is_met
        });
        view
    }

    /// The total size of the files under `folder`.
    #[must_use]
    pub fn bytes_below(folder: &Path) -> u64 {
        let files = crate::files_below(folder).into_iter();
        files
            .filter_map(|file| Some(folder.join(file).symlink_metadata().ok()?.len()))
            .sum()
    }
}
