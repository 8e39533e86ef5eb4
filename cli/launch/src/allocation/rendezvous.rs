//! The rendezvous at which the nodes of a multi-node run agree on a cluster. One node is the
//! [`host`]. Each other node, a [`guest`], sends it a [`Hello`] that describes the node, and
//! receives the [`Roster`], which describes the cluster.
//!
//! The host keeps listening, so that nodes can join a running cluster. Nodes with a coordinator
//! keep announcing the cluster to it, so that a restarted host rejoins instead of starting the job
//! a second time.

mod agreement;
mod guest;
mod host;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use convoy_cli::host::host_name;
use convoy_cli::{Interrupt, Interrupts, failure};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::NodeId;
use serde::{Deserialize, Serialize};
use tokio::net::TcpSocket;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::gpus::{self, Gpu};
use super::launch_config::{LaunchConfig, RendezvousPoint};
use super::resources::TaskResources;
use super::roster::{Hello, LOCAL_LAUNCH, NodeAssignment, Roster, RunHistory};
use crate::checks::Finding;

/// How long to wait for enough nodes, which check their data first. Same as torchrun.
const JOIN_TIMEOUT: Duration = Duration::from_secs(600);
/// Bounds of the backoff between attempts to reach the host.
const MIN_RETRY_PERIOD: Duration = Duration::from_millis(10);
const MAX_RETRY_PERIOD: Duration = Duration::from_secs(1);
/// When a waiting node first prints a notice, and how often after that.
const FIRST_NOTICE_DELAY: Duration = Duration::from_secs(5);
const NOTICE_PERIOD: Duration = Duration::from_secs(60);
/// Covers connecting and the first message.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// The name of the only node of a local run.
const LOCAL_NODE: &str = "local";

/// The work that a node proposes to run.
#[derive(Default)]
pub struct JoinProposal {
    /// A hash of the spec or command; nodes with a different one are rejected.
    pub work_hash: String,
    /// A hash of the data, which must also match.
    pub(crate) data_hash: String,
    /// A hash of a script's modules. It must match on all nodes when a job starts, because any
    /// node's copy may become the job's saved code.
    pub(crate) code_hash: Option<convoy_inputs::Digest>,
    pub(crate) history: RunHistory,
    /// Why this node can't participate. It still connects, so that the others don't wait for it.
    pub(crate) problem: Option<Diagnostic>,
    /// `elastic.min_workers` of the job.
    pub(crate) min_slots: u32,
    /// `training.gpus_per_worker` of the job.
    pub(crate) slots_per_worker: u32,
    /// `[env]` of the job.
    pub(crate) env: BTreeMap<String, String>,
    /// Results of this node's checks. The host merges and prints those of all nodes.
    pub(crate) findings: Vec<Finding>,
}

impl JoinProposal {
    /// In a multi-task Slurm step, whose tasks share their output, wraps `error` so that the host
    /// prints it once. Otherwise returns `error`.
    pub fn for_error(launch: &LaunchConfig, error: anyhow::Error) -> anyhow::Result<Self> {
        if launch.slurm.is_none() || launch.nodes.max == 1 {
            return Err(error);
        }
        Ok(Self {
            problem: Some(failure::diagnose(&error)),
            ..Self::default()
        })
    }
}

pub enum RendezvousOutcome {
    Admitted(Box<Admission>),
    Interrupted(Interrupt),
    /// This node must exit: other tasks got all its GPUs, or the host aborted the start and printed
    /// the reason.
    Exit(ExitCode),
}

/// This node's part in a starting or running cluster.
pub struct Admission {
    pub(crate) roster: Roster,
    pub(super) assignment: NodeAssignment,
    /// Whether the node joins a cluster that is already running. If so, it gets no coordinator, and
    /// its name may already be in use.
    pub(super) is_late: bool,
    /// The assigned GPUs, as a value for `CUDA_VISIBLE_DEVICES`.
    pub(super) gpus: Option<String>,
    /// A socket that is bound but not listening, to reserve the coordinator's port. `None` in a
    /// local run.
    pub(super) reserved_port: Option<TcpSocket>,
    /// Background tasks that admit late nodes or announce the cluster, until dropped.
    pub(super) tasks: JoinSet<()>,
}

impl Admission {
    /// Admits this machine as the only node of a local run, without a rendezvous.
    pub(crate) fn local(
        launch: &LaunchConfig,
        listen: SocketAddr,
        job_number: u64,
        workers: u32,
    ) -> anyhow::Result<Box<Self>> {
        let node = Self::local_node()?;
        Ok(Box::new(Self {
            roster: Roster {
                job_number,
                launch: LOCAL_LAUNCH,
                // Unused: a local run keeps the id of an embedded cluster.
                cluster: 0,
                coordinators: vec![(node.clone(), listen)],
                nodes: 1,
                slots: workers,
                authority: None,
            },
            assignment: NodeAssignment {
                node,
                address: listen.ip(),
                slots: launch.slots.unwrap_or(workers),
                gpus: Vec::new(),
                cpus_per_slot: None,
            },
            is_late: false,
            gpus: None,
            reserved_port: None,
            tasks: JoinSet::new(),
        }))
    }

    pub(crate) fn local_node() -> anyhow::Result<NodeId> {
        Ok(LOCAL_NODE.to_owned().try_into()?)
    }

    pub(crate) fn is_local(&self) -> bool {
        self.roster.launch == LOCAL_LAUNCH
    }

    /// The index of this node's coordinator in the roster, if it has one.
    pub(crate) fn coordinator_index(&self) -> Option<usize> {
        let mut coordinators = self.roster.coordinators.iter();
        coordinators.position(|(node, _)| *node == self.assignment.node && !self.is_late)
    }

    pub(crate) fn is_founder(&self) -> bool {
        self.coordinator_index() == Some(0)
    }
}

#[derive(Debug, Serialize, Deserialize)]
enum HostResponse {
    /// A new cluster is starting, and this is the node's assignment in it.
    Start(Roster, NodeAssignment),
    /// The cluster runs already; the node joins it late.
    Running(Roster),
    /// This node is rejected, for the given reason.
    Refused(Diagnostic),
    /// The start is aborted for all nodes.
    Aborted(Diagnostic),
}

enum RendezvousRole {
    Host(host::Listener),
    Guest(HostResponse),
}

/// Waits for the other nodes, or for an interrupt. See [`Roster::new`] for `reserve_job_number`,
/// which only the host calls.
pub async fn join_rendezvous(
    launch: &LaunchConfig,
    proposal: JoinProposal,
    interrupts: &mut Interrupts,
    reserve_job_number: impl FnOnce(u64) -> anyhow::Result<u64>,
) -> anyhow::Result<RendezvousOutcome> {
    tokio::select! {
        outcome = participate(launch, proposal, reserve_job_number) => outcome,
        interrupt = interrupts.next() => {
            // An exit caused by a signal needs no explanation.
            if interrupt == Interrupt::SpotNotice {
                convoy_output::eprint_line(interrupt.reason());
            }
            launch.clean_up();
            Ok(RendezvousOutcome::Interrupted(interrupt))
        }
    }
}

/// Runs a rendezvous without starting a cluster. The host returns the findings of all nodes that
/// arrive by `deadline`; guests return `None`.
pub async fn collect_findings(
    launch: &LaunchConfig,
    findings: Vec<Finding>,
    deadline: Instant,
) -> anyhow::Result<Option<Vec<Finding>>> {
    // No coordinator is started, so no port is reserved.
    let (mut hello, _) = build_hello(launch, JoinProposal::default(), 0)?;
    hello.findings = findings;
    if let Some(problem) = hello.problem.take() {
        let finding = Finding {
            subject: "GPUs".to_owned(),
            diagnostic: problem.hint("check `nvidia-smi` in this task"),
        };
        hello.findings.push(finding);
    }
    let meeting = host_or_connect(launch, &mut hello);
    let result = timeout_at(deadline + HELLO_TIMEOUT, meeting).await;
    match result {
        // `result` is an error on a timeout. The inner result is that of `host_or_connect`.
        Err(_) if !launch.has_endpoint() => {
            anyhow::bail!(
                "this Slurm task could not reach task 0, so this node is missing from the report \
                 that task 0 prints"
            )
        }
        role => match role.context("no node responds at --rdzv-endpoint")?? {
            RendezvousRole::Host(listener) => {
                host::collect_findings(launch, listener, hello, deadline)
                    .await
                    .map(Some)
            }
            RendezvousRole::Guest(HostResponse::Refused(reason)) => anyhow::bail!(reason),
            // The host dismisses its guests with `Aborted` once it has their findings.
            RendezvousRole::Guest(_) => Ok(None),
        },
    }
}

/// Retries until this node becomes the host or gets the host's response.
async fn host_or_connect(
    launch: &LaunchConfig,
    hello: &mut Hello,
) -> anyhow::Result<RendezvousRole> {
    let started = Instant::now();
    let mut timer = guest::WaitTimer::new(started);
    loop {
        if let Some(listener) = host::listen(launch).await? {
            return Ok(RendezvousRole::Host(listener));
        }
        match guest::try_join(launch, hello).await? {
            Ok(response) => return Ok(RendezvousRole::Guest(response)),
            Err(reason) => timer.report(launch, hello, &reason)?,
        }
        // Back off in proportion to the time waited so far.
        sleep((started.elapsed() / 20).clamp(MIN_RETRY_PERIOD, MAX_RETRY_PERIOD)).await;
    }
}

/// Hosts or joins the rendezvous, and turns the host's response into this node's admission.
async fn participate(
    launch: &LaunchConfig,
    proposal: JoinProposal,
    reserve_job_number: impl FnOnce(u64) -> anyhow::Result<u64>,
) -> anyhow::Result<RendezvousOutcome> {
    let port = reserve_port(launch.port)?;
    let (mut hello, gpus) = build_hello(launch, proposal, port.local_addr()?.port())?;
    let mut tasks = JoinSet::new();
    let (response, is_host) = match host_or_connect(launch, &mut hello).await? {
        RendezvousRole::Host(listener) => {
            let result =
                host::gather(launch, listener, &mut hello, reserve_job_number, &mut tasks).await;
            (result.inspect_err(|_| launch.clean_up())?, true)
        }
        RendezvousRole::Guest(response) => (response, false),
    };
    let (roster, assignment, is_late) = match response {
        // Other tasks on this host got all of its GPUs, so this one has nothing to do.
        HostResponse::Start(_, assignment) if assignment.slots == 0 => {
            return Ok(RendezvousOutcome::Exit(ExitCode::SUCCESS));
        }
        HostResponse::Start(roster, assignment) => (roster, assignment, false),
        HostResponse::Running(roster) => (roster, late_assignment(&hello)?, true),
        // Slurm tasks share their output, and the host prints the reason.
        HostResponse::Aborted(_) if launch.slurm.is_some() => {
            return Ok(RendezvousOutcome::Exit(failure::EXIT_FAILURE.into()));
        }
        HostResponse::Refused(reason) | HostResponse::Aborted(reason) => anyhow::bail!(reason),
    };
    let has_coordinator = roster
        .coordinators
        .iter()
        .any(|(node, _)| *node == assignment.node);
    if let RendezvousPoint::Endpoint(endpoint) = &launch.rendezvous_point
        && has_coordinator
        && !is_host
        && !is_late
    {
        // Keep announcing the cluster, in case the host restarts.
        hello.running = Some(roster.clone());
        tasks.spawn(guest::announce(endpoint.clone(), launch.access()?, hello));
    }
    let assigned_gpus = assignment.gpus.iter().filter_map(|index| gpus.get(*index));
    let assigned_gpus = Vec::from_iter(assigned_gpus.map(|gpu| gpu.name.as_str()));
    Ok(RendezvousOutcome::Admitted(Box::new(Admission {
        roster,
        gpus: launch.gpus.then(|| assigned_gpus.join(",")),
        assignment,
        is_late,
        reserved_port: Some(port),
        tasks,
    })))
}

fn reserve_port(port: u16) -> anyhow::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    let bound = socket.bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)));
    bound.map_err(|error| {
        Diagnostic::error(Code::NETWORK_SETUP, format!("port {port} can't be used"))
            .cause(error)
            .hint("choose another in --listen")
    })?;
    Ok(socket)
}

/// Returns this node's hello and its visible GPUs. `port` is the one reserved for a coordinator.
fn build_hello(
    launch: &LaunchConfig,
    proposal: JoinProposal,
    port: u16,
) -> anyhow::Result<(Hello, Vec<Gpu>)> {
    let (mut problem, mut gpus) = (proposal.problem, Vec::new());
    match launch.gpus.then(|| gpus::visible(launch.slots)) {
        None => {}
        Some(Ok(visible)) => gpus = visible,
        Some(Err(error)) if launch.slurm.is_none() => return Err(error),
        // Under Slurm, send the error to the host, which aborts all tasks and prints it once.
        Some(Err(error)) => problem = problem.or(Some(failure::diagnose(&error))),
    }
    let hello = Hello {
        work_hash: proposal.work_hash,
        data_hash: proposal.data_hash,
        code_hash: proposal.code_hash,
        history: proposal.history,
        problem: problem.map(Diagnostic::truncated),
        min_slots: proposal.min_slots,
        slots_per_worker: proposal.slots_per_worker,
        task: launch.slurm.as_ref().map(|step| step.task),
        host: node_name(&host_name()),
        // Without `--local-addr`, this is a placeholder that is replaced once the node connects or
        // listens.
        address: launch.address.unwrap_or(Ipv4Addr::LOCALHOST.into()),
        port,
        slots: launch.slots.unwrap_or(1),
        gpus: gpus.iter().map(|gpu| gpu.uuid.clone()).collect(),
        resources: TaskResources::measure(launch, &proposal.env),
        findings: proposal.findings,
        is_ephemeral: launch.is_ephemeral,
        running: None,
    };
    Ok((hello, gpus))
}

/// Derives a valid node name from a host name, leaving space for a numeric suffix. A long name is
/// cut at the front, because a Kubernetes pod has its index at the end.
fn node_name(host: &str) -> String {
    const MAX_BYTES: usize = 56;
    let valid =
        |character: &char| character.is_ascii_alphanumeric() || matches!(character, '-' | '_');
    let name = String::from_iter(host.chars().filter(valid));
    match name[name.len().saturating_sub(MAX_BYTES)..].trim_start_matches(['-', '_']) {
        "" => "node".to_owned(),
        name => name.to_owned(),
    }
}

/// A node that joins a running cluster assigns itself all its slots or GPUs.
fn late_assignment(hello: &Hello) -> anyhow::Result<NodeAssignment> {
    Ok(NodeAssignment {
        node: hello.host.clone().try_into()?,
        address: hello.address,
        slots: match hello.gpus.len() {
            0 => hello.slots,
            gpus => u32::try_from(gpus)?,
        },
        gpus: (0..hello.gpus.len()).collect(),
        cpus_per_slot: None,
    })
}
