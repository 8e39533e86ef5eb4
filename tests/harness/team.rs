//! Simulated hosts on which a test sets up a team's cluster with `convoy cluster init` and
//! `convoy join`, following the manual.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::daemon::Daemon;
use crate::network::Network;
use crate::{TestFolder, binary, eventually, signal};

/// Initially empty hosts, each with its own home folder and at most one daemon. Removed on drop.
pub struct Team {
    // Drop order matters: processes, then their hosts, then the folder.
    daemons: BTreeMap<u8, Daemon>,
    network: Network,
    folder: TestFolder,
    binary_folders: BTreeMap<u8, PathBuf>,
    /// Added to the environment of every command.
    pub variables: Vec<(&'static str, &'static str)>,
}

impl Team {
    /// Returns `None` and reports a skip if this machine forbids namespaces.
    ///
    /// # Panics
    /// If temporary files can't be written.
    #[must_use]
    pub fn new(hosts: u8) -> Option<Self> {
        Self::new_in(hosts, &std::env::temp_dir())
    }

    /// Like [`Team::new`], with the hosts' folders below `parent`.
    ///
    /// # Panics
    /// If that can't be written to.
    #[must_use]
    pub fn new_in(hosts: u8, parent: &Path) -> Option<Self> {
        let folder = TestFolder::new_in(parent);
        let network = Network::new(hosts, folder.path())?;
        Some(Self {
            daemons: BTreeMap::new(),
            network,
            folder,
            binary_folders: BTreeMap::new(),
            variables: Vec::new(),
        })
    }

    /// Makes new processes on `host` use the programs in `folder`. Running ones are not affected.
    pub fn install(&mut self, host: u8, folder: &Path) {
        self.binary_folders.insert(host, folder.to_owned());
    }

    fn program(&self, host: u8, name: &str) -> PathBuf {
        let folder = self.binary_folders.get(&host);
        folder.map_or_else(|| binary(name), |folder| folder.join(name))
    }

    #[must_use]
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// A command that runs `line`, which starts with `convoy`, on a host.
    #[must_use]
    pub fn command(&self, on_host: u8, line: &str) -> Command {
        let host = self.network.host(on_host);
        let mut words = line.split_whitespace();
        let mut command = host.command(&self.program(on_host, words.next().unwrap_or_default()));
        command.args(words).envs(self.variables.iter().copied());
        for (variable, folder) in [
            ("XDG_CONFIG_HOME", "config"),
            ("XDG_STATE_HOME", "state"),
            ("XDG_CACHE_HOME", "cache"),
        ] {
            command.env(variable, host.inner_folder().join(folder));
        }
        command
    }

    /// Runs `line` on a host and returns its stdout.
    ///
    /// # Errors
    /// The command's stderr, if it fails.
    ///
    /// # Panics
    /// If it can't be started.
    pub fn try_run(&self, on_host: u8, line: &str) -> Result<String, String> {
        let output = self
            .command(on_host, line)
            .output()
            .expect("the programs are built");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        match output.status.success() {
            true => Ok(text(&output.stdout)),
            false => Err(text(&output.stderr)),
        }
    }

    /// Runs `line` on a host and returns its stdout.
    ///
    /// # Panics
    /// If the command fails.
    pub fn run(&self, on_host: u8, line: &str) -> String {
        self.try_run(on_host, line)
            .unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    /// The command's JSON output, or null if it fails.
    #[must_use]
    pub fn json(&self, on_host: u8, line: &str) -> Value {
        let printed = self
            .try_run(on_host, &format!("{line} -o json"))
            .unwrap_or_default();
        serde_json::from_str(&printed).unwrap_or_default()
    }

    /// Starts `line` as the host's daemon, after stopping the previous one.
    pub fn start(&mut self, on_host: u8, line: &str) {
        self.stop(on_host);
        let log = self.folder.path().join(format!("host-{on_host}.log"));
        self.daemons
            .insert(on_host, Daemon::start(self.command(on_host, line), &log));
    }

    /// Stops the host's daemon gracefully.
    pub fn stop(&mut self, on_host: u8) {
        if let Some(mut daemon) = self.daemons.remove(&on_host) {
            signal(daemon.pid(), "TERM");
            let _ = daemon.wait();
        }
    }

    /// Waits for the host's daemon to exit, and returns its exit code and output.
    pub fn wait_for_exit(&mut self, on_host: u8) -> (Option<i32>, String) {
        let daemon = self.daemons.remove(&on_host);
        daemon
            .map(|mut daemon| (daemon.wait(), daemon.log()))
            .unwrap_or_default()
    }

    /// Waits for the host's daemon to print a line containing `phrase`, and returns it.
    ///
    /// # Panics
    /// If the daemon prints an error first.
    pub fn wait_for_line(&self, on_host: u8, phrase: &str) -> String {
        let find = || {
            let log = self.daemons.get(&on_host)?.log();
            let mut complete_lines = log
                .split_inclusive('\n')
                .filter(|line| line.ends_with('\n'));
            let matching_line = complete_lines.find(|line| line.contains(phrase));
            assert!(matching_line.is_some() || !log.contains("error: "), "{log}");
            Some(matching_line?.trim().to_owned())
        };
        eventually(&format!("host {on_host} to print {phrase:?}"), || {
            find().is_some()
        });
        find().unwrap_or_default()
    }
}
