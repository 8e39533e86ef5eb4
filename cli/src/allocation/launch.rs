//! How the nodes find each other, from the flags and from Slurm.

use std::net::IpAddr;
use std::path::{Path, PathBuf, absolute};

use convoy_access::{Access, ClusterKey};
use convoy_cli::arguments::{NodeRange, RendezvousFlags};
use convoy_cli::failure::UsageError;

use super::gpus;
use super::slurm::{Step, StepFiles};

/// What a command was told.
pub(crate) struct LaunchFlags<'a> {
    pub(crate) rendezvous: &'a RendezvousFlags,
    pub(crate) gpus: bool,
    pub(crate) cluster_key: Option<&'a Path>,
    pub(crate) insecure: bool,
    /// Of the coordinators; 0 takes a free one.
    pub(crate) port: u16,
    pub(crate) work_dir: &'a Path,
}

/// Where the nodes meet.
#[derive(Debug)]
pub(super) enum Venue {
    /// There is no other.
    Alone,
    /// `HOST:PORT`; whoever can listen there hosts the rendezvous.
    Endpoint(String),
    /// Task 0 hosts it on a free port.
    Slurm(StepFiles),
}

/// This node's way into an allocation.
#[derive(Debug)]
pub(crate) struct Launch {
    pub(crate) nodes: NodeRange,
    pub(crate) slurm: Option<Step>,
    pub(crate) gpus: bool,
    /// Absolute.
    pub(crate) key_file: Option<PathBuf>,
    pub(super) venue: Venue,
    /// Workers of this node; by default one for each GPU, or else one.
    pub(super) slots: Option<u32>,
    pub(super) address: Option<IpAddr>,
    pub(super) port: u16,
    pub(super) is_insecure: bool,
}

impl Launch {
    /// None unless the flags name several nodes, or this is a task of `srun`.
    pub(crate) fn detect(flags: &LaunchFlags<'_>) -> anyhow::Result<Option<Self>> {
        let slurm = Step::from_env();
        let tasks = slurm.as_ref().map(|step| NodeRange::exactly(step.tasks));
        let Some(nodes) = flags.rendezvous.nnodes.or(tasks) else {
            return match flags.rendezvous.is_given() {
                true => Err(UsageError(
                    "add --nnodes, with the number of nodes that run this command".to_owned(),
                )
                .into()),
                false => Ok(None),
            };
        };
        let venue = match (&flags.rendezvous.rdzv_endpoint, &slurm) {
            (Some(endpoint), _) => Venue::Endpoint(endpoint.clone()),
            (None, _) if nodes.max == 1 => Venue::Alone,
            (None, Some(step)) => Venue::Slurm(step.files(&absolute(flags.work_dir)?)),
            (None, None) => {
                let cure = "add --rdzv-endpoint HOST, with the same one of them on all";
                return Err(
                    UsageError(format!("{nodes} nodes need a place to meet: {cure}")).into(),
                );
            }
        };
        if nodes.max == 1 && slurm.as_ref().is_some_and(|step| step.absent_tasks > 0) {
            convoy_output::eprint_line(
                "warning: a shell of `srun --pty` is one task, so only this node is used; for all nodes, run `srun convoy ...` under salloc",
            );
        }
        let key_file = match (&venue, flags.cluster_key) {
            (_, Some(file)) => Some(absolute(file)?),
            (Venue::Slurm(files), None) => Some(files.key.clone()),
            (Venue::Alone | Venue::Endpoint(_), None) => None,
        };
        Ok(Some(Self {
            nodes,
            gpus: flags.gpus || (slurm.is_some() && gpus::are_granted()),
            slurm,
            key_file,
            venue,
            slots: flags.rendezvous.nproc_per_node,
            address: flags
                .rendezvous
                .local_addr
                .as_deref()
                .map(local_address)
                .transpose()?,
            port: flags.port,
            is_insecure: flags.insecure,
        }))
    }

    /// This machine alone, with so many workers.
    pub(crate) fn alone(flags: &LaunchFlags<'_>, workers: u32) -> anyhow::Result<Self> {
        Ok(Self {
            nodes: NodeRange::exactly(1),
            slurm: None,
            gpus: flags.gpus,
            key_file: flags.cluster_key.map(absolute).transpose()?,
            venue: Venue::Alone,
            slots: Some(workers),
            address: None,
            port: flags.port,
            is_insecure: flags.insecure,
        })
    }

    /// Whether its output is mixed with that of a task that says the same.
    pub(crate) fn is_secondary_task(&self) -> bool {
        self.slurm.as_ref().is_some_and(|step| step.task > 0)
    }

    /// Whether the nodes meet at `--rdzv-endpoint`, and so may share no disk.
    pub(crate) fn has_endpoint(&self) -> bool {
        matches!(self.venue, Venue::Endpoint(_))
    }

    pub(super) fn access(&self) -> anyhow::Result<Access> {
        Ok(Access::open(self.key_file.as_deref(), self.is_insecure)?)
    }

    /// Without a key, on loopback or with `--insecure`, messages carry only a checksum.
    pub(super) fn rendezvous_key(&self) -> anyhow::Result<ClusterKey> {
        let access = self.access()?;
        Ok(access
            .key()
            .cloned()
            .unwrap_or_else(|| ClusterKey::derive(&[])))
    }

    /// Task 0 removes what it wrote for the others; they might remove that of its next command.
    pub(super) fn clean_up(&self) {
        if let (Venue::Slurm(files), false) = (&self.venue, self.is_secondary_task()) {
            files.remove();
        }
    }
}

/// An IP address, or the name of an interface, which can be the same on all nodes.
fn local_address(text: &str) -> anyhow::Result<IpAddr> {
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    let interfaces = if_addrs::get_if_addrs()?;
    let named = interfaces
        .iter()
        .filter(|found| found.name == text && !found.is_link_local());
    named.map(if_addrs::Interface::ip).min().ok_or_else(|| {
        let known = Vec::from_iter(
            interfaces
                .iter()
                .map(|found| format!("{} ({})", found.name, found.ip())),
        );
        UsageError(format!(
            "--local-addr {text} is no IP address, and no interface with one; there are {}",
            known.join(", ")
        ))
        .into()
    })
}
