//! The hosts on which testbed processes run: either this machine, or network namespaces joined by a
//! bridge, so that a host's link can be cut. Namespaces need root and `ip`.
//!
//! **Invariant:** nothing outlives this process: each namespace is held by a child that dies with
//! it, and a link vanishes with either of its namespaces.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::child_process::{ChildProcess, free_addresses};
use crate::disk::SmallDisk;
use crate::namespace::{Namespace, bridge_port};
use crate::polling::eventually;

/// An unrouted range reserved for benchmarks (RFC 2544).
const NETWORK_PREFIX: [u8; 2] = [198, 18];
// The last octets of the addresses. The third octet comes from the PID, to keep concurrent runs
// apart.
const HUB: u8 = 1;
const THIS_MACHINE: u8 = 254;
const FIRST_NODE: u8 = 10;
/// All ports are free in a new namespace.
const FIRST_PORT: u16 = 7_700;
/// The interface of each namespace; in the hub it is the bridge.
const INTERFACE: &str = "eth0";
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// This machine, or a simulated one.
#[derive(Clone, Debug)]
pub struct Host {
    pub address: IpAddr,
    /// The process that holds the host's network namespace; `None` for this machine's.
    network_pid: Option<u32>,
    pub namespace: Namespace,
}

/// A star network: a hub, and a host for each node.
pub struct Hosts {
    /// Has the bridge, and can't be partitioned.
    hub: Host,
    /// Each has its own link to the hub. Empty if everything runs on this machine.
    nodes: Vec<Host>,
    /// The processes that keep the namespaces alive.
    holders: Vec<ChildProcess>,
}

impl Host {
    /// This machine, on loopback.
    pub fn local() -> Self {
        Self {
            address: Ipv4Addr::LOCALHOST.into(),
            network_pid: None,
            namespace: Namespace::default(),
        }
    }

    /// Makes `disk` visible to the host's processes.
    pub(crate) fn with_disk(self, disk: &SmallDisk) -> Self {
        let option = format!("--mount=/proc/{}/ns/mnt", disk.holder_pid());
        Self {
            namespace: self.namespace.with(&[&option]),
            ..self
        }
    }

    /// The network interface that has the host's address.
    pub fn interface(&self) -> &'static str {
        match self.network_pid {
            None => "lo",
            Some(_) => INTERFACE,
        }
    }

    /// Returns `count` addresses with unused ports.
    pub(crate) fn free_addresses(&self, count: usize) -> anyhow::Result<Vec<SocketAddr>> {
        match self.network_pid {
            None => free_addresses(count),
            Some(_) => {
                let ports = (FIRST_PORT..).take(count);
                Ok(ports.map(|port| (self.address, port).into()).collect())
            }
        }
    }
}

impl Hosts {
    /// Everything runs on this machine.
    pub fn local() -> Self {
        Self {
            hub: Host::local(),
            nodes: Vec::new(),
            holders: Vec::new(),
        }
    }

    /// Creates a hub and `nodes` hosts linked to it.
    ///
    /// # Errors
    /// If the required tools or privileges are missing.
    pub async fn create_namespaces(folder: &Path, nodes: u8) -> anyhow::Result<Self> {
        let (hub, holder) = create_host(folder, HUB).await?;
        let mut hosts = Self {
            hub,
            nodes: Vec::new(),
            holders: vec![holder],
        };
        for index in 0..nodes {
            let (node, holder) = create_host(folder, FIRST_NODE + index).await?;
            hosts.nodes.push(node);
            hosts.holders.push(holder);
        }
        hosts.connect()?;
        Ok(hosts)
    }

    /// Creates the bridge, a link for each node, and an uplink for this process.
    fn connect(&self) -> anyhow::Result<()> {
        let hub = &self.hub.namespace;
        hub.set_up("lo")?;
        hub.add_bridge(INTERFACE)?;
        hub.assign_address(INTERFACE, self.hub.address)?;
        for (index, node) in self.nodes.iter().enumerate() {
            node.namespace.set_up("lo")?;
            self.add_link(node, INTERFACE, node.address, &bridge_port(index))?;
        }
        let interface = format!("convoy{}", std::process::id());
        self.add_link(&Host::local(), &interface, address(THIS_MACHINE), "uplink")
    }

    /// Creates a veth pair, called `name` on `host` and `port` on the bridge.
    fn add_link(&self, host: &Host, name: &str, address: IpAddr, port: &str) -> anyhow::Result<()> {
        let bridge_pid = self.hub.network_pid.context("there is no bridge")?;
        host.namespace.add_veth(name, port, bridge_pid)?;
        host.namespace.assign_address(name, address)?;
        self.hub.namespace.attach(port, INTERFACE)
    }

    /// The host for coordinators and anything else that must stay reachable during a partition.
    pub fn hub(&self) -> &Host {
        &self.hub
    }

    /// The host of node `index`, or the hub if the node has no namespace.
    pub fn node(&self, index: usize) -> &Host {
        self.nodes.get(index).unwrap_or(&self.hub)
    }

    /// The number of nodes that can be partitioned.
    pub(crate) fn link_count(&self) -> usize {
        self.nodes.len()
    }

    /// Silently drops all traffic to and from node `index`.
    pub fn cut(&self, index: usize) -> anyhow::Result<()> {
        self.hub.namespace.set_down(&self.port(index)?)
    }

    /// Restores the link of node `index`.
    pub fn heal(&self, index: usize) -> anyhow::Result<()> {
        self.hub.namespace.set_up(&self.port(index)?)
    }

    fn port(&self, index: usize) -> anyhow::Result<String> {
        ensure!(index < self.nodes.len(), "there is no link {index}");
        Ok(bridge_port(index))
    }
}

/// Creates an unconnected network namespace; returns its host and the process that holds it.
async fn create_host(folder: &Path, number: u8) -> anyhow::Result<(Host, ChildProcess)> {
    let name = format!("network-{number}");
    let mut command = Command::new("unshare");
    command.args(["--net", "sleep", "infinity"]);
    let log = folder.join(format!("{name}.log"));
    let holder = ChildProcess::start(&name, &command, &log)?;
    let pid = holder.pid();
    eventually("a network namespace", START_TIMEOUT, async || {
        holder.check()?;
        let is_unshared = network_namespace(&pid.to_string())? != network_namespace("self")?;
        Ok(is_unshared.then_some(()))
    })
    .await?;
    let host = Host {
        address: address(number),
        network_pid: Some(pid),
        namespace: Namespace::default().with(&[&format!("--net=/proc/{pid}/ns/net")]),
    };
    Ok((host, holder))
}

fn address(number: u8) -> IpAddr {
    let [first, second] = NETWORK_PREFIX;
    let [.., pid_byte] = std::process::id().to_be_bytes();
    [first, second, pid_byte, number].into()
}

/// The unique id of a process's network namespace.
fn network_namespace(process: &str) -> anyhow::Result<PathBuf> {
    let path = format!("/proc/{process}/ns/net");
    std::fs::read_link(&path).with_context(|| format!("can't read {path}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_host_has_no_command_prefix_and_no_link_to_cut() {
        let local = Hosts::local();
        assert_eq!(local.node(2).namespace.command_prefix().count(), 0);
        assert!(local.node(2).address.is_loopback());
        assert!(local.cut(0).is_err());
    }

    #[test]
    fn command_prefix_enters_the_hosts_namespaces() {
        let host = Host {
            address: address(FIRST_NODE),
            network_pid: Some(7),
            namespace: Namespace::default()
                .with(&["--net=/proc/7/ns/net"])
                .with(&["--mount=/proc/8/ns/mnt"]),
        };
        assert_eq!(
            Vec::from_iter(host.namespace.command_prefix()),
            ["nsenter", "--net=/proc/7/ns/net", "--mount=/proc/8/ns/mnt"]
        );
        let addresses = host.free_addresses(2).unwrap();
        let ports: Vec<_> = addresses.iter().map(SocketAddr::port).collect();
        assert_eq!(ports, [7_700, 7_701]);
    }
}
