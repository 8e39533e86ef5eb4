//! Agents of a cluster on this machine.

use std::path::Path;
use std::process::Command;

use convoy_process::{Spawner, sibling_binary};
use convoy_telemetry::LOG_VARIABLE;

use crate::coordinators::Coordinators;
use crate::hosts::Host;
use crate::member::Member;
use crate::steps::LOG_FILTER;

/// As agents have it that are configured by a file: a link may be cut for a while.
const COORDINATOR_TIMEOUT_MS: &str = "600000";

/// Has nodes of one machine share its GPUs: NCCL refuses a GPU twice on one host, and takes each node for a host of its own if it is told so.
/// What only works on the real host is then left out, and connections go over sockets as between machines. A few blocks each, or the
/// kernels of one rank keep those of another that they wait for off the GPU.
const NCCL_AS_BETWEEN_HOSTS: [(&str, &str); 8] = [
    ("NCCL_NET", "Socket"),
    ("NCCL_IB_DISABLE", "1"),
    ("NCCL_P2P_DISABLE", "1"),
    ("NCCL_SHM_DISABLE", "1"),
    ("NCCL_NVLS_ENABLE", "0"),
    ("NCCL_CUMEM_ENABLE", "0"),
    ("NCCL_RAS_ENABLE", "0"),
    ("NCCL_MAX_CTAS", "2"),
];

/// How an agent is started, again and again if need be.
pub(crate) struct Node<'a> {
    /// Unique in the cluster.
    pub(crate) name: &'a str,
    /// Workers that it may run.
    pub(crate) slots: u32,
    /// Whether they compute on GPUs.
    pub(crate) gpus: bool,
    /// Whether other nodes use the same GPUs. A node that is alone leaves NCCL its fastest transports.
    pub(crate) shares_gpus: bool,
    /// Where it runs.
    pub(crate) host: &'a Host,
    /// Holds a folder of its name for its jobs, and its log.
    pub(crate) folder: &'a Path,
}

impl Node<'_> {
    /// Starts it. Its workers log each step.
    pub(crate) fn start(
        &self,
        spawner: &Spawner,
        coordinators: &Coordinators,
        more: &[&str],
    ) -> anyhow::Result<Member> {
        let (endpoints, signer) = (
            coordinators.endpoints().addresses().iter(),
            &coordinators.signer,
        );
        let endpoints: Vec<_> = endpoints.map(ToString::to_string).collect();
        let mut command = Command::new(sibling_binary("convoy-agent")?);
        command
            .args(["--coordinator", &endpoints.join(",")])
            .args(["--node-id", self.name])
            .args(["--slots", &self.slots.to_string(), "--work-dir"])
            .arg(self.folder.join(self.name))
            .args(["--drain-s", "0", "--advertised-host"])
            .arg(self.host.address.to_string())
            .args(["--coordinator-timeout-ms", COORDINATOR_TIMEOUT_MS])
            .args(more)
            .env(LOG_VARIABLE, LOG_FILTER);
        match signer {
            Some(signer) => {
                let folder = self.folder.join(format!("{}-credentials", self.name));
                signer.node(self.name, Some(&folder))?;
                command.arg("--credentials").arg(folder)
            }
            // Only processes of this machine reach any host of a cluster on it.
            None => command.arg("--insecure"),
        };
        if self.gpus {
            command.arg("--gpus");
        }
        if self.gpus && self.shares_gpus {
            command
                .env("NCCL_HOSTID", self.name)
                .envs(NCCL_AS_BETWEEN_HOSTS);
        }
        let log = self.folder.join(format!("{}.log", self.name));
        let name = format!("the agent of {}", self.name);
        Member::start_on(self.host, spawner, &name, &command, &log)
    }
}
