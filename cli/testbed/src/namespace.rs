//! Builds virtual networks out of Linux namespaces, with `nsenter` and `ip`. The testbed and the
//! test harness use it to set up their own networks. Callers are responsible for keeping the
//! namespaces alive.

use std::fmt::Display;
use std::process::Command;

use anyhow::{Context, ensure};

/// A set of namespaces in which commands can be run. The default is those of this process.
#[derive(Clone, Debug, Default)]
pub struct Namespace {
    nsenter_options: Vec<String>,
}

impl Namespace {
    /// Also enters the namespaces that these options of `nsenter` select.
    #[must_use]
    pub fn with(mut self, options: &[&str]) -> Self {
        let options = options.iter().map(ToString::to_string);
        self.nsenter_options.extend(options);
        self
    }

    /// The `nsenter` prefix that makes a program run in these namespaces, without forking.
    pub(crate) fn command_prefix(&self) -> impl Iterator<Item = &str> {
        let nsenter = (!self.nsenter_options.is_empty()).then_some("nsenter");
        let options = self.nsenter_options.iter().map(String::as_str);
        nsenter.into_iter().chain(options)
    }

    /// A command that runs `program` in these namespaces.
    pub fn command(&self, program: &str) -> Command {
        let mut argv = self.command_prefix().chain([program]);
        let mut command = Command::new(argv.next().unwrap_or(program));
        command.args(argv);
        command
    }

    /// Runs `program` in these namespaces, and fails with its stderr if it does not succeed.
    pub fn run(&self, program: &str, arguments: &[&str]) -> anyhow::Result<()> {
        let mut command = self.command(program);
        let output = command.args(arguments).output();
        let output =
            output.with_context(|| format!("can't run {}", command.get_program().display()))?;
        let (arguments, stderr) = (arguments.join(" "), String::from_utf8_lossy(&output.stderr));
        ensure!(
            output.status.success(),
            "{program} {arguments}: {}",
            stderr.trim()
        );
        Ok(())
    }

    pub fn add_bridge(&self, name: &str) -> anyhow::Result<()> {
        self.ip(&format!("link add name {name} type bridge"))
    }

    /// Creates a veth pair: `name` in this namespace, and `peer` in that of the process `peer_pid`.
    pub fn add_veth(&self, name: &str, peer: &str, peer_pid: u32) -> anyhow::Result<()> {
        self.ip(&format!(
            "link add name {name} type veth peer name {peer} netns {peer_pid}"
        ))
    }

    /// Makes `interface` a port of `bridge`, and brings it up.
    pub fn attach(&self, interface: &str, bridge: &str) -> anyhow::Result<()> {
        self.ip(&format!("link set dev {interface} master {bridge} up"))
    }

    /// Gives `interface` an address in a /24 network, and brings it up.
    pub fn assign_address(&self, interface: &str, address: impl Display) -> anyhow::Result<()> {
        self.ip(&format!("address add {address}/24 dev {interface}"))?;
        self.set_up(interface)
    }

    pub fn set_up(&self, interface: &str) -> anyhow::Result<()> {
        self.ip(&format!("link set dev {interface} up"))
    }

    /// On a bridge's port, this silently drops the traffic of the host at the other end, which
    /// keeps its address.
    pub fn set_down(&self, interface: &str) -> anyhow::Result<()> {
        self.ip(&format!("link set dev {interface} down"))
    }

    fn ip(&self, arguments: &str) -> anyhow::Result<()> {
        self.run("ip", &Vec::from_iter(arguments.split(' ')))
    }
}

/// The name of the bridge's end of the link to host `number`.
pub fn bridge_port(number: usize) -> String {
    format!("port{number}")
}
