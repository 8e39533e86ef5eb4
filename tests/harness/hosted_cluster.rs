//! A test cluster on four simulated hosts (network namespaces), set up from the example
//! configurations as described in the manual. Hosts 1-3 run coordinators; hosts 3 and 4 run
//! agents.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use serde_json::Value;

use crate::daemon::Daemon;
use crate::network::{Host, Network};
use crate::{IMAGES, TestFolder, binary, eventually, spec, write_dataset};

/// Hosts with a coordinator.
pub const COORDINATORS: [u8; 3] = [1, 2, 3];

/// Hosts with an agent.
pub const AGENTS: [u8; 2] = [3, 4];

/// Relative to a host's folder; the same path as in this repository.
const CONFIG_FOLDER: &str = "deploy/examples";

/// Relative to a host's folder. The agent resolves a spec's relative paths from here.
const AGENT_WORK_FOLDER: &str = ".convoy/agent";

/// The command given in `docs/how-to/set-up-a-cluster.md`.
const CREATE_KEY_SCRIPT: &str = "umask 077; head -c 32 /dev/urandom > cluster.key";

/// A running cluster. Its processes, hosts and files are removed on drop.
pub struct HostedCluster {
    // Drop order matters: processes, then their hosts, then the folder.
    daemons: BTreeMap<String, Daemon>,
    network: Network,
    folder: TestFolder,
}

impl HostedCluster {
    /// Starts the cluster and waits for both agents. Returns `None` and reports a skip if this
    /// machine forbids namespaces.
    ///
    /// # Panics
    /// If it does not come up.
    #[must_use]
    pub fn start() -> Option<Self> {
        let folder = TestFolder::new();
        let network = Network::new(4, folder.path())?;
        let mut cluster = Self {
            daemons: BTreeMap::new(),
            network,
            folder,
        };
        cluster.distribute_key();
        for number in COORDINATORS {
            cluster.start_coordinator(number);
        }
        for number in AGENTS {
            write_dataset(&cluster.data_folder(number), IMAGES);
            cluster.start_agent(number);
        }
        cluster.eventually("both agents are there", |cluster| {
            let alive = AGENTS.map(|number| cluster.node(1, number)["state"] == "alive");
            alive == [true, true]
        });
        Some(cluster)
    }

    #[must_use]
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// The `data` folder of this host's agent, as seen from outside the host.
    #[must_use]
    pub fn data_folder(&self, number: u8) -> PathBuf {
        self.network
            .host(number)
            .outer_folder()
            .join(AGENT_WORK_FOLDER)
            .join("data")
    }

    /// The node id of this host's agent.
    #[must_use]
    pub fn node_name(number: u8) -> String {
        format!("gpu-0{number}")
    }

    fn distribute_key(&self) {
        for number in 1..=4 {
            let folder = config_folder(self.network.host(number));
            fs::create_dir_all(&folder).expect("the test's own folder can be written");
        }
        let first = self.network.host(1);
        let result = first
            .command(Path::new("sh"))
            .args(["-c", &format!("cd {CONFIG_FOLDER}; {CREATE_KEY_SCRIPT}")])
            .status();
        assert!(
            result.is_ok_and(|status| status.success()),
            "no key was made"
        );
        for number in 2..=4 {
            let to = config_folder(self.network.host(number)).join("cluster.key");
            fs::copy(self.key_file(), to).expect("the test's own folder can be written");
        }
    }

    fn key_file(&self) -> PathBuf {
        config_folder(self.network.host(1)).join("cluster.key")
    }

    /// The secret that all processes share.
    #[must_use]
    pub fn key(&self) -> Vec<u8> {
        fs::read(self.key_file()).expect("it was made at the start")
    }

    fn start_coordinator(&mut self, number: u8) {
        let host = self.network.host(number);
        let id_line = format!("id = {number}\n");
        let listen_line = format!("listen = \"{}:7700\"", host.address());
        let changes = [
            ("id = 1\n", id_line.as_str()),
            ("listen = \"10.0.0.1:7700\"", &listen_line),
        ];
        configure(host, "coordinator.toml", &changes);
        let mut command = host.command(&binary("convoy-coordinator"));
        command.args([
            "--config",
            "deploy/examples/coordinator.toml",
            "--create-cluster",
        ]);
        self.start_daemon(&format!("coordinator-{number}"), command);
    }

    fn start_agent(&mut self, number: u8) {
        let host = self.network.host(number);
        let name_line = format!("node_id = \"{}\"", Self::node_name(number));
        // One slot each, so that a job of two workers needs both hosts.
        let changes = [
            ("node_id = \"gpu-01\"", name_line.as_str()),
            ("slots = 2", "slots = 1"),
        ];
        configure(host, "agent.toml", &changes);
        let mut command = host.command(&binary("convoy-agent"));
        command.args(["--config", "deploy/examples/agent.toml"]);
        self.start_daemon(&format!("agent-{number}"), command);
    }

    fn start_daemon(&mut self, name: &str, command: std::process::Command) {
        let logs = self.folder.path().join("logs");
        fs::create_dir_all(&logs).expect("the test's own folder can be written");
        let daemon = Daemon::start(command, &logs.join(format!("{name}.log")));
        self.daemons.insert(name.to_owned(), daemon);
    }

    /// Runs `convoy` on a host, with the addresses of all coordinators and the key.
    #[must_use]
    pub fn convoy(&self, on_host: u8, arguments: &[&str]) -> Output {
        let host = self.network.host(on_host);
        let addresses = COORDINATORS.map(|number| {
            let address = self.network.host(number).address();
            format!("http://{address}:7700")
        });
        let mut command = host.command(&binary("convoy"));
        command
            .args(arguments)
            .env("CONVOY_COORDINATORS", addresses.join(","))
            .env(
                "CONVOY_CLUSTER_KEY",
                host.inner_folder().join(CONFIG_FOLDER).join("cluster.key"),
            );
        let output = command.output();
        output.unwrap_or_else(|error| panic!("{command:?}: {error}"))
    }

    /// A command's JSON output, or null if it fails (for example while there is no leader).
    #[must_use]
    pub fn json(&self, on_host: u8, arguments: &[&str]) -> Value {
        let output = self.convoy(on_host, &[arguments, &["-o", "json"]].concat());
        if !output.status.success() {
            return Value::Null;
        }
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    /// The entry for host `number` in the output of `convoy nodes`.
    #[must_use]
    pub fn node(&self, on_host: u8, number: u8) -> Value {
        let list = self.json(on_host, &["nodes"]);
        let name = Self::node_name(number);
        let nodes = list["nodes"].as_array();
        let entry = nodes.and_then(|nodes| nodes.iter().find(|node| node["node"] == name.as_str()));
        entry.cloned().unwrap_or_default()
    }

    /// `convoy describe` on a host.
    #[must_use]
    pub fn job(&self, on_host: u8, id: &str) -> Value {
        self.json(on_host, &["describe", id])
    }

    /// The number of steps that a job has completed.
    #[must_use]
    pub fn step(&self, on_host: u8, id: &str) -> Option<u64> {
        self.job(on_host, id)["progress"]["step"].as_u64()
    }

    /// Writes a spec on a host and returns its path there. The job reads the small dataset in each
    /// agent's work folder, and writes checkpoints to the shared folder.
    ///
    /// # Panics
    /// If it can't be written.
    #[must_use]
    pub fn spec(&self, on_host: u8, epochs: u32) -> String {
        let shared = self.folder.path().join("shared/checkpoints");
        let folder_line = format!("folder = {shared:?}");
        let text = spec(epochs).replace("folder = \"checkpoints\"", &folder_line);
        let path = self.network.host(on_host).outer_folder().join("tiny.toml");
        fs::write(path, text).expect("the test's own folder can be written");
        "tiny.toml".to_owned()
    }

    /// Submits the job of [`Self::spec`] with two workers, and returns its id.
    ///
    /// # Panics
    /// If the job is rejected.
    #[must_use]
    pub fn submit(&self, on_host: u8, epochs: u32) -> String {
        let spec = self.spec(on_host, epochs);
        let output = self.convoy(on_host, &["submit", &spec, "--workers", "2"]);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{errors}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// Waits until `condition` is true.
    pub fn eventually(&self, description: &str, condition: impl Fn(&Self) -> bool) {
        eventually(description, || condition(self));
    }

    /// The path and content of every log file on these hosts.
    #[must_use]
    pub fn logs(&self) -> Vec<(PathBuf, Vec<u8>)> {
        let mut folders = vec![self.folder.path().join("logs")];
        for number in AGENTS {
            let host_folder = self.network.host(number).outer_folder();
            folders.extend([
                host_folder.join(".convoy/logs"),
                host_folder.join(AGENT_WORK_FOLDER),
            ]);
        }
        let files = folders.iter().flat_map(|folder| {
            crate::files_below(folder)
                .into_iter()
                .map(|file| folder.join(file))
        });
        let logs =
            files.filter(|file| file.extension().is_some_and(|extension| extension == "log"));
        logs.map(|file| (file.clone(), fs::read(&file).unwrap_or_default()))
            .collect()
    }
}

/// A host's configuration folder, as seen from outside the host.
fn config_folder(host: &Host) -> PathBuf {
    host.outer_folder().join(CONFIG_FOLDER)
}

/// Copies an example configuration to a host, applying `(old, new)` replacements.
fn configure(host: &Host, name: &str, changes: &[(&str, &str)]) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent();
    let example = root
        .map(|root| root.join(CONFIG_FOLDER).join(name))
        .unwrap_or_default();
    let read = fs::read_to_string(&example);
    let mut text = read.unwrap_or_else(|error| panic!("{}: {error}", example.display()));
    for (from, to) in changes {
        assert!(
            text.contains(from),
            "{from:?} is not in {}",
            example.display()
        );
        text = text.replacen(from, to, 1);
    }
    fs::write(config_folder(host).join(name), text).expect("the test's own folder can be written");
}
