//! Simulates several hosts on this machine, as network namespaces attached to one bridge (the
//! switch). Each host has a private folder, mounted at the same path on every host. Another folder
//! is shared, like a file server.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use super::report_skipped;

/// Two ways to create network and mount namespaces: as real root, or as root in a user namespace.
const UNSHARE_FLAG_SETS: [&[&str]; 2] = [
    &["--net", "--mount"],
    &["--user", "--map-root-user", "--net", "--mount"],
];

/// Tries every kind of operation that a [`Network`] needs.
const PROBE_SCRIPT: &str = "ip link add name trial type bridge && ip link add name one type veth peer name other && \
                     mount -t tmpfs none /mnt && nsenter --version && setpriv --version";

/// Runs a program in the folder `$0`, and kills it when the test ends.
const EXEC_IN_FOLDER: &str = "cd \"$0\" && exec setpriv --pdeathsig KILL \"$@\"";

/// Keeps a namespace alive until stdin is closed, which happens however the test process exits.
const KEEP_ALIVE_SCRIPT: &str = "echo held && exec cat";

const SUBNET: &str = "10.0.0";

/// Hosts connected by a switch. They disappear on drop, or when this process exits.
pub struct Network {
    switch: Namespace,
    hosts: Vec<Host>,
}

/// A simulated host.
pub struct Host {
    number: u8,
    namespace: Namespace,
    /// The host's private folder, as the test process sees it.
    outer_folder: PathBuf,
    /// The private folder, as processes on the host see it.
    inner_folder: PathBuf,
}

impl Network {
    /// Creates hosts numbered from 1, with their files under `folder`. Returns `None` and reports a
    /// skip if this machine forbids namespaces.
    ///
    /// # Panics
    /// If namespaces are permitted but a set-up step fails.
    #[must_use]
    pub fn new(hosts: u8, folder: &Path) -> Option<Self> {
        let flags = permitted_unshare_flags()?;
        let switch = Namespace::new(flags);
        switch.run(&["ip", "link", "add", "name", "switch", "type", "bridge"]);
        switch.run(&["ip", "link", "set", "dev", "switch", "up"]);
        let mut network = Self {
            switch,
            hosts: Vec::new(),
        };
        for number in 1..=hosts {
            let host = Host::new(number, network.switch.new_sibling(), folder);
            network.attach(&host);
            network.hosts.push(host);
        }
        Some(network)
    }

    /// Looks up a host by number.
    ///
    /// # Panics
    /// If there is none.
    #[must_use]
    pub fn host(&self, number: u8) -> &Host {
        let matching = self.hosts.iter().find(|host| host.number == number);
        matching.unwrap_or_else(|| panic!("there is no host {number}"))
    }

    /// A command that runs `program` in the switch's namespace, where it sees all ports. It is
    /// killed when the spawning thread exits.
    #[must_use]
    pub fn on_switch(&self, program: &Path) -> Command {
        let mut command = self.switch.enter();
        command.args(["sh", "-c", EXEC_IN_FOLDER, "/"]).arg(program);
        command
    }

    /// Disconnects a host: traffic in both directions is silently dropped.
    pub fn cut(&self, number: u8) {
        self.switch
            .run(&["ip", "link", "set", "dev", &port(number), "down"]);
    }

    /// Reconnects a host after [`Self::cut`].
    pub fn heal(&self, number: u8) {
        self.switch
            .run(&["ip", "link", "set", "dev", &port(number), "up"]);
    }

    fn attach(&self, host: &Host) {
        let (port, holder) = (port(host.number), host.namespace.holder.id().to_string());
        self.switch.run(&[
            "ip", "link", "add", "name", &port, "type", "veth", "peer", "name", "eth0", "netns",
            &holder,
        ]);
        self.switch
            .run(&["ip", "link", "set", "dev", &port, "master", "switch", "up"]);
        let address = format!("{}/24", host.address());
        host.namespace
            .run(&["ip", "address", "add", &address, "dev", "eth0"]);
        host.namespace
            .run(&["ip", "link", "set", "dev", "eth0", "up"]);
        host.namespace
            .run(&["ip", "link", "set", "dev", "lo", "up"]);
    }
}

/// The name of the switch's end of a host's veth pair.
fn port(number: u8) -> String {
    format!("port{number}")
}

impl Host {
    fn new(number: u8, namespace: Namespace, folder: &Path) -> Self {
        let inner_folder = folder.join("host");
        let outer_folder = folder.join("hosts").join(number.to_string());
        let shared = folder.join("shared");
        for path in [&inner_folder, &outer_folder, &shared] {
            fs::create_dir_all(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        }
        let (source, mount_point) = (path_str(&outer_folder), path_str(&inner_folder));
        namespace.run(&["mount", "--bind", source, mount_point]);
        // Hide the other hosts' private folders.
        namespace.run(&[
            "mount",
            "-t",
            "tmpfs",
            "none",
            path_str(&folder.join("hosts")),
        ]);
        Self {
            number,
            namespace,
            outer_folder,
            inner_folder,
        }
    }

    /// The IP address of the host's `eth0`.
    #[must_use]
    pub fn address(&self) -> String {
        format!("{SUBNET}.{}", self.number)
    }

    /// The host's private folder, as the test process sees it.
    #[must_use]
    pub fn outer_folder(&self) -> &Path {
        &self.outer_folder
    }

    /// The private folder, as processes on the host see it. The path is the same on every host.
    #[must_use]
    pub fn inner_folder(&self) -> &Path {
        &self.inner_folder
    }

    /// A command that runs `program` on this host, in its private folder. It is killed when the
    /// spawning thread exits.
    #[must_use]
    pub fn command(&self, program: &Path) -> Command {
        let mut command = self.namespace.enter();
        command
            .args(["sh", "-c", EXEC_IN_FOLDER])
            .arg(&self.inner_folder)
            .arg(program);
        command
    }
}

fn path_str(path: &Path) -> &str {
    path.to_str().expect("temporary folders have plain names")
}

/// The first flag set that works on this machine. Reports a skip if none does.
fn permitted_unshare_flags() -> Option<&'static [&'static str]> {
    let flags = UNSHARE_FLAG_SETS.into_iter().find(|flags| {
        let mut probe = Command::new("unshare");
        probe.args(*flags).args(["sh", "-c", PROBE_SCRIPT]);
        probe.output().is_ok_and(|output| output.status.success())
    });
    if flags.is_none() {
        report_skipped(
            "hosts of their own need `ip`, `nsenter` and `setpriv`, and `unshare --net --mount` with links and mounts, which this \
             machine lacks or forbids",
        );
    }
    flags
}

/// A network and mount namespace, kept alive by the `holder` process.
struct Namespace {
    holder: Child,
    has_user_namespace: bool,
}

impl Namespace {
    fn new(flags: &[&str]) -> Self {
        let mut unshare = Command::new("unshare");
        unshare.args(flags);
        Self::spawn(unshare, flags.contains(&"--user"))
    }

    /// Creates another namespace within the same user namespace.
    fn new_sibling(&self) -> Self {
        let mut unshare = self.enter();
        unshare.args(["unshare", "--net", "--mount"]);
        Self::spawn(unshare, self.has_user_namespace)
    }

    fn spawn(mut unshare: Command, has_user_namespace: bool) -> Self {
        let holder = unshare
            .args(["sh", "-c", KEEP_ALIVE_SCRIPT])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn();
        let mut holder = holder.unwrap_or_else(|error| panic!("{unshare:?}: {error}"));
        let mut line = String::new();
        if let Some(stdout) = &mut holder.stdout {
            let read = BufReader::new(stdout).read_line(&mut line);
            assert!(
                read.is_ok() && line == "held\n",
                "{unshare:?} said {line:?}"
            );
        }
        Self {
            holder,
            has_user_namespace,
        }
    }

    /// An `nsenter` command for this namespace. The caller appends the program to run.
    fn enter(&self) -> Command {
        let mut enter = Command::new("nsenter");
        enter.arg("--target").arg(self.holder.id().to_string());
        if self.has_user_namespace {
            enter.args(["--user", "--preserve-credentials"]);
        }
        enter.args(["--net", "--mount"]);
        enter
    }

    /// Runs a command in this namespace and asserts that it succeeds.
    fn run(&self, tool: &[&str]) {
        let output = self.enter().args(tool).output();
        let Output { status, stderr, .. } =
            output.unwrap_or_else(|error| panic!("{tool:?}: {error}"));
        let message = String::from_utf8_lossy(&stderr);
        assert!(status.success(), "{tool:?} ended with {status}: {message}");
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // The holder may already have exited. The namespace disappears with its last process.
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}
