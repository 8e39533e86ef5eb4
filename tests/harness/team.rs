//! Hosts on which a cluster is set up with `convoy cluster init` and `convoy join`, as
//! `docs/cluster.md` says, and a capture of all that crosses their network.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use crate::daemon::Daemon;
use crate::network::Network;
use crate::{binary, eventually, signal};

/// Writes every frame that arrives at a port of the switch to a file. 3 is `ETH_P_ALL`.
const CAPTURE: &str = "
import socket, sys
tap = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
tap.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 26)
frames = open(sys.argv[1], 'wb', buffering=0)
print('capturing', flush=True)
while True:
    frame, (_, _, kind, *_) = tap.recvfrom(1 << 17)
    if kind != socket.PACKET_OUTGOING:
        frames.write(frame)
";

/// Hosts with nothing on them. Each has its own folder as its home. Dropped, everything is gone.
pub struct Team {
    // In this order: processes end before their hosts, and those before their folders.
    daemons: BTreeMap<u8, Daemon>,
    capture: Option<Daemon>,
    network: Network,
    folder: TempDir,
    binary_folders: BTreeMap<u8, PathBuf>,
}

impl Team {
    /// None, with a line that says why, where this machine permits no hosts of their own.
    ///
    /// # Panics
    /// If temporary files can't be written.
    #[must_use]
    pub fn new(hosts: u8) -> Option<Self> {
        let folder = tempfile::tempdir().expect("temporary files can be written");
        let network = Network::new(hosts, folder.path())?;
        Some(Self {
            daemons: BTreeMap::new(),
            capture: None,
            network,
            folder,
            binary_folders: BTreeMap::new(),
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

    /// The hosts.
    #[must_use]
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// A line that begins with `convoy`, on a host.
    #[must_use]
    pub fn command(&self, on: u8, line: &str) -> Command {
        let host = self.network.host(on);
        let mut words = line.split_whitespace();
        let mut command = host.command(&self.program(on, words.next().unwrap_or_default()));
        command.args(words);
        for (variable, folder) in [
            ("XDG_CONFIG_HOME", "config"),
            ("XDG_STATE_HOME", "state"),
            ("XDG_CACHE_HOME", "cache"),
        ] {
            command.env(variable, host.inside().join(folder));
        }
        command
    }

    /// What the line prints.
    ///
    /// # Errors
    /// What it prints as its error.
    ///
    /// # Panics
    /// If it can't be started.
    pub fn try_run(&self, on: u8, line: &str) -> Result<String, String> {
        let output = self
            .command(on, line)
            .output()
            .expect("the programs are built");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        match output.status.success() {
            true => Ok(text(&output.stdout)),
            false => Err(text(&output.stderr)),
        }
    }

    /// The same for a line that must succeed.
    ///
    /// # Panics
    /// If it does not.
    pub fn run(&self, on: u8, line: &str) -> String {
        self.try_run(on, line)
            .unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    /// What the line prints as JSON; null if it fails.
    #[must_use]
    pub fn json(&self, on: u8, line: &str) -> Value {
        let printed = self
            .try_run(on, &format!("{line} -o json"))
            .unwrap_or_default();
        serde_json::from_str(&printed).unwrap_or_default()
    }

    /// Leaves the line running, after a SIGTERM has ended what ran on that host.
    pub fn start(&mut self, on: u8, line: &str) {
        self.stop(on);
        let log = self.folder.path().join(format!("host-{on}.log"));
        self.daemons
            .insert(on, Daemon::start(self.command(on, line), &log));
    }

    /// Ends what runs on a host in order.
    pub fn stop(&mut self, on: u8) {
        if let Some(mut daemon) = self.daemons.remove(&on) {
            signal(daemon.pid(), "TERM");
            let _ = daemon.ended();
        }
    }

    /// The exit code of what runs on a host, once it has ended by itself, and all that it printed.
    pub fn ended(&mut self, on: u8) -> (Option<i32>, String) {
        let daemon = self.daemons.remove(&on);
        daemon
            .map(|mut daemon| (daemon.ended(), daemon.log()))
            .unwrap_or_default()
    }

    /// Waits for a line with these words in what runs on a host, and returns it.
    ///
    /// # Panics
    /// If that ends with an error first.
    pub fn printed(&self, on: u8, words: &str) -> String {
        let find = || {
            let log = self.daemons.get(&on)?.log();
            let mut whole_lines = log
                .split_inclusive('\n')
                .filter(|line| line.ends_with('\n'));
            let found = whole_lines.find(|line| line.contains(words));
            assert!(found.is_some() || !log.contains("error: "), "{log}");
            Some(found?.trim().to_owned())
        };
        eventually(&format!("host {on} to print {words:?}"), || {
            find().is_some()
        });
        find().unwrap_or_default()
    }

    /// From now on everything between the hosts is recorded.
    pub fn start_capture(&mut self) {
        let mut command = self.network.on_switch(Path::new("python3"));
        command
            .args(["-c", CAPTURE])
            .arg(self.folder.path().join("capture"));
        let capture = Daemon::start(command, &self.folder.path().join("capture.log"));
        eventually("the capture to begin", || {
            capture.log().contains("capturing")
        });
        self.capture = Some(capture);
    }

    /// All frames so far, one after the other.
    #[must_use]
    pub fn captured(&self) -> Vec<u8> {
        fs::read(self.folder.path().join("capture")).unwrap_or_default()
    }
}

impl Drop for Team {
    fn drop(&mut self) {
        for (host, daemon) in self.daemons.iter().filter(|_| std::thread::panicking()) {
            eprintln!("--- host {host}\n{}", daemon.last_lines());
        }
    }
}
