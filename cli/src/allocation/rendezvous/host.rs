//! The side of the rendezvous that listens.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use convoy_access::{ClusterKey, Role};
use convoy_client::random_u64;
use convoy_output::eprint_line;
use futures::future::join_all;
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::{Answer, FIRST_NOTICE, HELLO_TIMEOUT, JOIN_TIMEOUT, MAX_RETRY_PERIOD, NOTICE_PERIOD};
use crate::allocation::channel::{Channel, ChannelError};
use crate::allocation::launch::{Launch, Venue};
use crate::allocation::placement;
use crate::allocation::roster::{Hello, Roster, seats};
use crate::checks::{Finding, Severity};
use crate::commands::{default_address, host_name};

/// Once the minimum is there, how long after the last arrival others may still come in time for
/// the start.
const LAST_CALL: Duration = Duration::from_secs(10);
/// Connections that have proven nothing yet; further ones wait in the kernel's queue.
const MAX_UNPROVEN: usize = 256;

struct Guest {
    hello: Hello,
    channel: Channel,
}

/// What a host listens on; a node that is alone needs nothing.
pub(super) struct Listener(Option<TcpListener>);

/// None if another node is the host.
pub(super) async fn listen(launch: &Launch) -> anyhow::Result<Option<Listener>> {
    let listener = match (&launch.venue, &launch.slurm) {
        (Venue::Alone, _) => None,
        (Venue::Endpoint(endpoint), _) => match listen_at(launch, endpoint).await? {
            None => return Ok(None),
            listener => listener,
        },
        (Venue::Slurm(files), Some(step)) if step.task == 0 => {
            files
                .write_key()
                .context("--work-dir can't be written to")?;
            let (ip, hosts) = match (launch.address, step.hosts) {
                (Some(ip), _) => (ip, Vec::new()),
                (None, 1) => (Ipv4Addr::LOCALHOST.into(), Vec::new()),
                (None, _) => (Ipv4Addr::UNSPECIFIED.into(), vec![host_name()]),
            };
            let listener = TcpListener::bind((ip, 0)).await?;
            let port = listener.local_addr()?.port();
            let ip = Some(ip)
                .filter(|ip| !ip.is_unspecified())
                .or_else(|| default_address().ok());
            let by_name = hosts.iter().map(|host| format!("{host}:{port}"));
            let by_ip = ip.map(|ip| SocketAddr::new(ip, port).to_string());
            files.write_endpoints(&Vec::from_iter(by_name.chain(by_ip)))?;
            Some(listener)
        }
        (Venue::Slurm(_), _) => return Ok(None),
    };
    Ok(Some(Listener(listener)))
}

async fn listen_at(launch: &Launch, endpoint: &str) -> anyhow::Result<Option<TcpListener>> {
    // A pod's name resolves only once it runs.
    let Ok(addresses) = lookup_host(endpoint).await else {
        return Ok(None);
    };
    let is_meant_locally =
        endpoint.starts_with("localhost:") || endpoint.parse::<SocketAddr>().is_ok();
    for mut address in addresses {
        // Debian maps a host's own name to 127.0.1.1, where other hosts can't reach it.
        if address.ip().is_loopback() && !is_meant_locally {
            address.set_ip(match address {
                SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
                SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
            });
        }
        launch.access()?.check_listen(address.ip())?;
        match TcpListener::bind(address).await {
            Ok(listener) => return Ok(Some(listener)),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => break,
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                bail!(
                    "cannot listen on {address}: {error}; choose a port above 1023 in --rdzv-endpoint"
                )
            }
            Err(_) => {}
        }
    }
    Ok(None)
}

/// Waits for enough guests, answers them, and returns the host's own answer. What `tasks` gets
/// answers those that come later.
pub(super) async fn gather(
    launch: &Launch,
    listener: Listener,
    own: &mut Hello,
    claim: impl FnOnce(u64) -> anyhow::Result<u64>,
    tasks: &mut JoinSet<()>,
) -> anyhow::Result<Answer> {
    let mut arrivals = open(launch, listener, own, tasks)?;
    let mut guests = Vec::new();
    let decided = match wait(launch, own, &mut arrivals, &mut guests).await {
        Ok(Some(roster)) => Ok(Vec::from_iter(
            (0..=guests.len()).map(|_| Answer::Running(roster.clone())),
        )),
        Ok(None) => start(launch, own, &mut guests, claim),
        Err(error) => Err(error),
    };
    let mut answers = match decided {
        Ok(answers) => answers,
        Err(error) => {
            let reason = format!("{error:#}");
            let off = guests
                .into_iter()
                .map(|guest| guest.answer(Answer::CalledOff(reason.clone())));
            join_all(off).await;
            return Err(error);
        }
    };
    let own_answer = answers.remove(0);
    let sent = guests.into_iter().zip(answers);
    join_all(sent.map(|(guest, answer)| guest.answer(answer))).await;
    if let Answer::Start(roster, _) | Answer::Running(roster) = &own_answer {
        tasks.spawn(admit_latecomers(arrivals, own.clone(), roster.clone()));
    }
    Ok(own_answer)
}

/// The host's side of [`super::survey`].
pub(super) async fn survey(
    launch: &Launch,
    listener: Listener,
    mut own: Hello,
    deadline: Instant,
) -> anyhow::Result<Vec<Finding>> {
    let (mut tasks, mut guests) = (JoinSet::new(), Vec::new());
    let mut arrivals = open(launch, listener, &mut own, &mut tasks)?;
    let _ = timeout_at(deadline, wait(launch, &own, &mut arrivals, &mut guests)).await;
    // Before the guests leave, whose next command may look for the same files.
    launch.clean_up();
    let hellos = hellos(&own, &mut guests);
    let dismiss = |guest: Guest| guest.answer(Answer::CalledOff("only a check".to_owned()));
    join_all(guests.into_iter().map(dismiss)).await;
    let mut findings = placement::assess(launch, &hellos, &mut seats(&hellos)?);
    let found = format!("{} of {} have reported", hellos.len(), launch.nodes);
    let hint = "name a --work-dir that all nodes share, and with --local-addr an interface on which they reach each other; srun names tasks that failed";
    findings.push(match hellos.len() < launch.nodes.min as usize {
        true => Finding::new("tasks", found).problem(hint),
        false => Finding::new("tasks", found),
    });
    Ok(findings)
}

/// Accepts guests until `tasks` is dropped.
fn open(
    launch: &Launch,
    Listener(listener): Listener,
    own: &mut Hello,
    tasks: &mut JoinSet<()>,
) -> anyhow::Result<mpsc::Receiver<Guest>> {
    let (arrived, arrivals) = mpsc::channel(MAX_UNPROVEN);
    if let Some(listener) = listener {
        // Each guest holds a connection; with too few files the next ones wait.
        let _ = convoy_process::raise_open_files();
        let ip = Some(listener.local_addr()?.ip()).filter(|ip| !ip.is_unspecified());
        own.address = launch.address.or(ip).unwrap_or(own.address);
        tasks.spawn(accept(listener, launch.rendezvous_key()?, arrived));
    }
    Ok(arrivals)
}

/// Until all are there, or the minimum and the last call is over. Returns the roster of a cluster
/// that turns out to run already.
async fn wait(
    launch: &Launch,
    own: &Hello,
    arrivals: &mut mpsc::Receiver<Guest>,
    guests: &mut Vec<Guest>,
) -> anyhow::Result<Option<Roster>> {
    let (min, max) = (launch.nodes.min as usize, launch.nodes.max as usize);
    let began = Instant::now();
    let (mut last_arrival, mut next_notice) = (began, began + FIRST_NOTICE);
    loop {
        guests.retain(|guest| !guest.channel.is_closed());
        let (nodes, now) = (guests.len() + 1, Instant::now());
        let deadline = if nodes >= min {
            last_arrival + LAST_CALL
        } else {
            began + JOIN_TIMEOUT
        };
        if nodes >= max || (nodes >= min && now >= deadline) {
            return Ok(None);
        }
        if now >= deadline {
            let seconds = JOIN_TIMEOUT.as_secs();
            bail!(
                "{nodes} of {min} nodes came to the rendezvous within {seconds} s: run the same command on all, and let them reach this one"
            );
        }
        if now >= next_notice {
            next_notice = now + NOTICE_PERIOD;
            eprint_line(format_args!(
                "waiting for nodes: {nodes} of {} are here",
                launch.nodes
            ));
        }
        let mut guest = tokio::select! {
            Some(guest) = arrivals.recv() => guest,
            () = sleep_until(deadline.min(next_notice)) => continue,
        };
        // Those of a Slurm step are compared at the start, which is called off for all.
        if let Some(reason) = own
            .mismatch(&guest.hello)
            .filter(|_| launch.slurm.is_none())
        {
            guest.answer(Answer::Refused(reason)).await;
        } else if let Some(roster) = guest.hello.running.take() {
            return Ok(Some(roster));
        } else {
            guests.push(guest);
            last_arrival = Instant::now();
        }
    }
}

/// The answers for the host and then for each guest, whom it sorts.
fn start(
    launch: &Launch,
    own: &Hello,
    guests: &mut [Guest],
    claim: impl FnOnce(u64) -> anyhow::Result<u64>,
) -> anyhow::Result<Vec<Answer>> {
    let hellos = hellos(own, guests);
    if let Some((hello, problem)) = hellos
        .iter()
        .find_map(|hello| Some((hello, hello.problem.as_ref()?)))
    {
        return Err(
            match hellos.iter().all(|other| other.problem == hello.problem) {
                true => anyhow!("{problem}"),
                false => anyhow!("on {}: {problem}", hello.host),
            },
        );
    }
    if let Some(reason) = hellos.iter().find_map(|hello| own.mismatch(hello)) {
        bail!(reason);
    }
    let (roster, mut seats) = Roster::new(&hellos, random_u64(), claim)?;
    if roster.slots == 0 && own.slots_per_worker > 1 {
        bail!(
            "no node has the {} slots of one worker: give each task more GPUs, or lower training.gpus_per_worker",
            own.slots_per_worker
        );
    }
    if roster.slots < own.min_slots && hellos.len() >= launch.nodes.max as usize {
        bail!(
            "the nodes have slots for {} workers, and the job waits for elastic.min_workers = {}: give it more GPUs or tasks, or lower that key",
            roster.slots,
            own.min_slots
        );
    }
    for finding in placement::assess(launch, &hellos, &mut seats) {
        match finding.subject == placement::NETWORK && finding.severity == Severity::Ok {
            true => eprint_line(&finding.found),
            false => finding.warn(),
        }
    }
    Ok(seats
        .into_iter()
        .map(|seat| Answer::Start(roster.clone(), seat))
        .collect())
}

/// Sorts the guests, and returns the host's hello followed by theirs.
fn hellos(own: &Hello, guests: &mut [Guest]) -> Vec<Hello> {
    guests.sort_by_key(|guest| {
        (
            guest.hello.task,
            guest.hello.host.clone(),
            guest.hello.address,
        )
    });
    let hellos = guests.iter().map(|guest| guest.hello.clone());
    let mut hellos = Vec::from_iter([own.clone()].into_iter().chain(hellos));
    // Whoever came over loopback is on this host, which the others reach where they just did.
    let mut reached = guests
        .iter()
        .filter_map(|guest| guest.channel.local_ip().ok());
    let outward: Option<IpAddr> = reached.find(|ip| !ip.is_loopback());
    for hello in hellos
        .iter_mut()
        .filter(|hello| hello.address.is_loopback())
    {
        hello.address = outward.unwrap_or(hello.address);
    }
    hellos
}

async fn admit_latecomers(mut arrivals: mpsc::Receiver<Guest>, own: Hello, roster: Roster) {
    while let Some(guest) = arrivals.recv().await {
        let refusal = own.mismatch(&guest.hello);
        let answer = refusal.map_or_else(|| Answer::Running(roster.clone()), Answer::Refused);
        guest.answer(answer).await;
    }
}

async fn accept(listener: TcpListener, key: ClusterKey, arrived: mpsc::Sender<Guest>) {
    let mut unproven = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if unproven.len() < MAX_UNPROVEN => match accepted {
                Ok((stream, _)) => drop(unproven.spawn(timeout(HELLO_TIMEOUT, greet(stream, key.clone())))),
                Err(_) => sleep(MAX_RETRY_PERIOD).await,
            },
            Some(greeted) = unproven.join_next() => {
                if let Ok(Ok(Ok(guest))) = greeted && arrived.send(guest).await.is_err() {
                    return;
                }
            }
        }
    }
}

async fn greet(stream: TcpStream, key: ClusterKey) -> Result<Guest, ChannelError> {
    let mut channel = Channel::open(stream, key, Role::Listener).await?;
    match channel.receive().await {
        Ok(hello) => Ok(Guest { hello, channel }),
        Err(error) => {
            // One with another key finds that out from the proof.
            channel.send(&Answer::Refused(error.to_string())).await?;
            Err(error)
        }
    }
}

impl Guest {
    async fn answer(mut self, answer: Answer) {
        // One that has left meanwhile is missed when the agents are counted.
        let _ = timeout(HELLO_TIMEOUT, self.channel.send(&answer)).await;
    }
}
