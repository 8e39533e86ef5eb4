//! Simulates several hosts on this machine, as network namespaces attached to one bridge (the
//! switch). Each host has a private folder, mounted at the same path on every host. Another folder
//! is shared, like a file server.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use convoy_testbed::namespace::{Namespace, bridge_port};

use super::report_forbidden;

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
const BRIDGE: &str = "switch";

/// Hosts connected by a switch. They disappear on drop, or when this process exits.
pub struct Network {
    switch: NamespaceHolder,
    hosts: Vec<Host>,
}

/// A simulated host.
pub struct Host {
    number: u8,
    holder: NamespaceHolder,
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
        let switch = NamespaceHolder::new(flags);
        switch.namespace.add_bridge(BRIDGE).unwrap();
        switch.namespace.set_up(BRIDGE).unwrap();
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
        let mut command = self.switch.namespace.command("sh");
        command.args(["-c", EXEC_IN_FOLDER, "/"]).arg(program);
        command
    }

    /// Disconnects a host: traffic in both directions is silently dropped.
    pub fn cut(&self, number: u8) {
        self.switch
            .namespace
            .set_down(&bridge_port(number.into()))
            .unwrap();
    }

    /// Reconnects a host after [`Self::cut`].
    pub fn heal(&self, number: u8) {
        self.switch
            .namespace
            .set_up(&bridge_port(number.into()))
            .unwrap();
    }

    fn attach(&self, host: &Host) {
        let (switch, holder) = (&self.switch.namespace, &host.holder);
        let port = bridge_port(host.number.into());
        switch.add_veth(&port, "eth0", holder.process.id()).unwrap();
        switch.attach(&port, BRIDGE).unwrap();
        holder
            .namespace
            .assign_address("eth0", host.address())
            .unwrap();
        holder.namespace.set_up("lo").unwrap();
    }
}

impl Host {
    fn new(number: u8, holder: NamespaceHolder, folder: &Path) -> Self {
        let inner_folder = folder.join("host");
        let outer_folder = folder.join("hosts").join(number.to_string());
        let shared = folder.join("shared");
        for path in [&inner_folder, &outer_folder, &shared] {
            fs::create_dir_all(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        }
        let (source, mount_point) = (path_str(&outer_folder), path_str(&inner_folder));
        let mount = |arguments: &[&str]| holder.namespace.run("mount", arguments).unwrap();
        mount(&["--bind", source, mount_point]);
        // Hide the other hosts' private folders.
        mount(&["-t", "tmpfs", "none", path_str(&folder.join("hosts"))]);
        Self {
            number,
            holder,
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
        let mut command = self.holder.namespace.command("sh");
        command
            .args(["-c", EXEC_IN_FOLDER])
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
        report_forbidden(
            "hosts of their own need `ip`, `nsenter` and `setpriv`, and `unshare --net --mount` with links and mounts, which this \
             machine lacks or forbids",
        );
    }
    flags
}

/// A process that keeps a network and mount namespace alive.
struct NamespaceHolder {
    process: Child,
    namespace: Namespace,
    has_user_namespace: bool,
}

impl NamespaceHolder {
    fn new(flags: &[&str]) -> Self {
        let mut unshare = Command::new("unshare");
        unshare.args(flags);
        Self::spawn(unshare, flags.contains(&"--user"))
    }

    /// Creates another namespace within the same user namespace.
    fn new_sibling(&self) -> Self {
        let mut unshare = self.namespace.command("unshare");
        unshare.args(["--net", "--mount"]);
        Self::spawn(unshare, self.has_user_namespace)
    }

    fn spawn(mut unshare: Command, has_user_namespace: bool) -> Self {
        let process = unshare
            .args(["sh", "-c", KEEP_ALIVE_SCRIPT])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn();
        let mut process = process.unwrap_or_else(|error| panic!("{unshare:?}: {error}"));
        let mut line = String::new();
        if let Some(stdout) = &mut process.stdout {
            let read = BufReader::new(stdout).read_line(&mut line);
            assert!(
                read.is_ok() && line == "held\n",
                "{unshare:?} said {line:?}"
            );
        }
        let mut namespace = Namespace::default().with(&["--target", &process.id().to_string()]);
        if has_user_namespace {
            namespace = namespace.with(&["--user", "--preserve-credentials"]);
        }
        Self {
            process,
            namespace: namespace.with(&["--net", "--mount"]),
            has_user_namespace,
        }
    }
}

impl Drop for NamespaceHolder {
    fn drop(&mut self) {
        // The holder may already have exited. The namespace disappears with its last process.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
