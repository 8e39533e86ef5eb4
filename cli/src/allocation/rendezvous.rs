//! How nodes come together. One [`host`]s the rendezvous, and the others are its [`guest`]s.
//!
//! The host goes on answering, so that nodes can join a cluster that runs. The members with a
//! coordinator go on calling it, so that a host which restarts joins too, instead of beginning the
//! same job a second time.

mod guest;
mod host;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use convoy_cli::{Interrupts, failure};
use serde::{Deserialize, Serialize};
use tokio::net::TcpSocket;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::gpus::{self, Gpu};
use super::launch::{Launch, Venue};
use super::placement::Placement;
use super::roster::{Hello, Past, Roster, Seat};
use crate::checks::Finding;
use crate::commands::host_name;

/// For enough nodes to arrive; as torchrun's. They check their data first.
const JOIN_TIMEOUT: Duration = Duration::from_secs(600);
/// Between two attempts to reach the host; it grows with the time waited.
const MIN_RETRY_PERIOD: Duration = Duration::from_millis(10);
const MAX_RETRY_PERIOD: Duration = Duration::from_secs(1);
/// When a node first says that it waits, and how often after that.
const FIRST_NOTICE: Duration = Duration::from_secs(5);
const NOTICE_PERIOD: Duration = Duration::from_secs(60);
/// For a connection and its first message.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// Of [`Hello::problem`].
const MAX_PROBLEM_CHARS: usize = 4_000;

/// What a node comes for.
#[derive(Default)]
pub(crate) struct Proposal {
    /// A hash of the work to do; nodes with another are turned away.
    pub(crate) purpose: String,
    /// The same of the data.
    pub(crate) data: String,
    pub(crate) past: Past,
    /// Why this node can't take part. It comes all the same, so that the others don't wait.
    pub(crate) problem: Option<String>,
    /// `elastic.min_workers` of the job.
    pub(crate) min_slots: u32,
    /// `training.gpus_per_worker`.
    pub(crate) slots_per_worker: u32,
    /// `[env]` of the job.
    pub(crate) env: BTreeMap<String, String>,
    /// The host prints them, merged with those of the other nodes.
    pub(crate) findings: Vec<Finding>,
}

impl Proposal {
    /// The tasks of a Slurm step share their output, where the host then prints `error` once. Other
    /// nodes get it back, and stay away.
    pub(crate) fn for_error(launch: &Launch, error: anyhow::Error) -> anyhow::Result<Self> {
        if launch.slurm.is_none() || launch.nodes.max == 1 {
            return Err(error);
        }
        Ok(Self {
            problem: Some(format!("{error:#}")),
            ..Self::default()
        })
    }
}

/// How a rendezvous ended.
pub(crate) enum Outcome {
    Met(Box<Met>),
    /// It was interrupted, other tasks of its host have all its GPUs, or the host has printed why
    /// the start is called off.
    Left(ExitCode),
}

/// This node's part in a cluster that is about to start, or runs.
pub(crate) struct Met {
    pub(crate) roster: Roster,
    pub(super) seat: Seat,
    /// It has no coordinator, and its name may be taken.
    pub(super) is_late: bool,
    /// Those of its seat, for `CUDA_VISIBLE_DEVICES`.
    pub(super) gpus: Option<String>,
    /// Bound and not listening, which lets the coordinator have the port and nobody else.
    pub(super) port: TcpSocket,
    /// Go on answering or calling until they are dropped.
    pub(super) tasks: JoinSet<()>,
}

#[derive(Debug, Serialize, Deserialize)]
enum Answer {
    Start(Roster, Seat),
    Running(Roster),
    /// This node is not taken, for this reason.
    Refused(String),
    /// None is.
    CalledOff(String),
}

enum Arrival {
    Host(host::Listener),
    Guest(Answer),
}

/// Waits for the others. The host calls `claim` as [`Roster::new`] says.
pub(crate) async fn meet(
    launch: &Launch,
    proposal: Proposal,
    interrupts: &mut Interrupts,
    claim: impl FnOnce(u64) -> anyhow::Result<u64>,
) -> anyhow::Result<Outcome> {
    tokio::select! {
        outcome = take_part(launch, proposal, claim) => outcome,
        interrupt = interrupts.next() => {
            launch.clean_up();
            Ok(Outcome::Left(interrupt.exit_code().into()))
        }
    }
}

/// A rendezvous that starts nothing. The host returns the findings of all that come in time.
pub(crate) async fn survey(
    launch: &Launch,
    findings: Vec<Finding>,
    deadline: Instant,
) -> anyhow::Result<Option<Vec<Finding>>> {
    let (mut hello, _) = hello(launch, Proposal::default(), 0)?;
    hello.findings = findings;
    if let Some(problem) = hello.problem.take() {
        let finding = Finding::new("GPUs", problem).problem("check `nvidia-smi` in this task");
        hello.findings.push(finding);
    }
    match timeout_at(deadline + HELLO_TIMEOUT, arrive(launch, &mut hello)).await {
        Err(_) if !launch.has_endpoint() => {
            anyhow::bail!("this task did not reach task 0, so its node is missing from the report")
        }
        arrival => match arrival.context("no node answers at --rdzv-endpoint")?? {
            Arrival::Host(listener) => host::survey(launch, listener, hello, deadline)
                .await
                .map(Some),
            Arrival::Guest(Answer::Refused(reason)) => anyhow::bail!(reason),
            Arrival::Guest(_) => Ok(None),
        },
    }
}

/// Tries until this node hosts the rendezvous, or has the host's answer.
async fn arrive(launch: &Launch, hello: &mut Hello) -> anyhow::Result<Arrival> {
    let began = Instant::now();
    let mut waiting = guest::Waiting::new(began);
    loop {
        if let Some(listener) = host::listen(launch).await? {
            return Ok(Arrival::Host(listener));
        }
        match guest::attend(launch, hello).await? {
            Ok(answer) => return Ok(Arrival::Guest(answer)),
            Err(obstacle) => waiting.report(launch, hello, &obstacle)?,
        }
        sleep((began.elapsed() / 20).clamp(MIN_RETRY_PERIOD, MAX_RETRY_PERIOD)).await;
    }
}

async fn take_part(
    launch: &Launch,
    proposal: Proposal,
    claim: impl FnOnce(u64) -> anyhow::Result<u64>,
) -> anyhow::Result<Outcome> {
    let port = reserve(launch.port)?;
    let (mut hello, gpus) = hello(launch, proposal, port.local_addr()?.port())?;
    let mut tasks = JoinSet::new();
    let (answer, is_host) = match arrive(launch, &mut hello).await? {
        Arrival::Host(listener) => {
            let gathered = host::gather(launch, listener, &mut hello, claim, &mut tasks).await;
            (gathered.inspect_err(|_| launch.clean_up())?, true)
        }
        Arrival::Guest(answer) => (answer, false),
    };
    let (roster, seat, is_late) = match answer {
        Answer::Start(_, seat) if seat.slots == 0 => return Ok(Outcome::Left(ExitCode::SUCCESS)),
        Answer::Start(roster, seat) => (roster, seat, false),
        Answer::Running(roster) => (roster, late_seat(&hello)?, true),
        Answer::CalledOff(_) if launch.slurm.is_some() => {
            return Ok(Outcome::Left(failure::EXIT_FAILURE.into()));
        }
        Answer::Refused(reason) | Answer::CalledOff(reason) => anyhow::bail!(reason),
    };
    let has_coordinator = roster
        .coordinators
        .iter()
        .any(|(node, _)| *node == seat.node);
    if let Venue::Endpoint(endpoint) = &launch.venue
        && has_coordinator
        && !is_host
        && !is_late
    {
        hello.running = Some(roster.clone());
        tasks.spawn(guest::announce(
            endpoint.clone(),
            launch.rendezvous_key()?,
            hello,
        ));
    }
    let own = seat.gpus.iter().filter_map(|index| gpus.get(*index));
    let own = Vec::from_iter(own.map(|gpu| gpu.name.as_str()));
    Ok(Outcome::Met(Box::new(Met {
        roster,
        gpus: launch.gpus.then(|| own.join(",")),
        seat,
        is_late,
        port,
        tasks,
    })))
}

fn reserve(port: u16) -> anyhow::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    let bound = socket.bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)));
    bound.with_context(|| format!("port {port} can't be used: choose another in --listen"))?;
    Ok(socket)
}

fn hello(launch: &Launch, proposal: Proposal, port: u16) -> anyhow::Result<(Hello, Vec<Gpu>)> {
    let (mut problem, mut gpus) = (proposal.problem, Vec::new());
    match launch.gpus.then(|| gpus::visible(launch.slots)) {
        None => {}
        Some(Ok(visible)) => gpus = visible,
        Some(Err(error)) if launch.slurm.is_none() => return Err(error),
        Some(Err(error)) => problem = problem.or(Some(format!("{error:#}"))),
    }
    let hello = Hello {
        purpose: proposal.purpose,
        data: proposal.data,
        past: proposal.past,
        problem: problem.map(|text| text.chars().take(MAX_PROBLEM_CHARS).collect()),
        min_slots: proposal.min_slots,
        slots_per_worker: proposal.slots_per_worker,
        task: launch.slurm.as_ref().map(|step| step.task),
        host: node_name(&host_name()),
        address: launch.address.unwrap_or(Ipv4Addr::LOCALHOST.into()),
        port,
        slots: launch.slots.unwrap_or(1),
        gpus: gpus.iter().map(|gpu| gpu.uuid.clone()).collect(),
        placement: Placement::measure(launch, &proposal.env),
        findings: proposal.findings,
        running: None,
    };
    Ok((hello, gpus))
}

/// The end of a long name, where a pod has its index, with room for a number after it.
fn node_name(host: &str) -> String {
    const MAX_BYTES: usize = 56;
    let valid = |symbol: &char| symbol.is_ascii_alphanumeric() || matches!(symbol, '-' | '_');
    let name = String::from_iter(host.chars().filter(valid));
    match name[name.len().saturating_sub(MAX_BYTES)..].trim_start_matches(['-', '_']) {
        "" => "node".to_owned(),
        name => name.to_owned(),
    }
}

fn late_seat(hello: &Hello) -> anyhow::Result<Seat> {
    Ok(Seat {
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
