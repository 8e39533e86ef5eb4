//! The server side of the rendezvous of a multi-node run: collects a `Hello` from each other node
//! (a *guest*), builds the roster (the cluster's layout) and sends each node its name and slots.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, bail};
use convoy_access::{Access, Role};
use convoy_cli::failure::diagnose;
use convoy_cli::host::{default_address, host_name};
use convoy_client::random_u64;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_output::eprint_line;
use futures::future::join_all;
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::agreement::{check_hellos, check_roster};
use super::{
    FIRST_NOTICE_DELAY, HELLO_TIMEOUT, HostResponse, JOIN_TIMEOUT, MAX_RETRY_PERIOD, NOTICE_PERIOD,
};
use crate::allocation::authority::LaunchAuthority;
use crate::allocation::channel::{Channel, ChannelError};
use crate::allocation::launch_config::{LaunchConfig, RendezvousPoint};
use crate::allocation::placement;
use crate::allocation::roster::{Hello, Roster, assign_nodes};
use crate::checks::Finding;

/// Once the minimum node count is reached, how long to wait for more after the latest arrival.
const MORE_NODES_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of concurrent handshakes. Further connections wait in the kernel's accept
/// queue.
const MAX_UNAUTHENTICATED: usize = 256;

struct Guest {
    hello: Hello,
    channel: Channel,
}

/// The host's socket; `None` for a single-node run.
pub(super) struct Listener(Option<TcpListener>);

/// Tries to become the host. Returns `None` if another node is the host.
pub(super) async fn listen(launch: &LaunchConfig) -> anyhow::Result<Option<Listener>> {
    let listener = match (&launch.rendezvous_point, &launch.slurm) {
        (RendezvousPoint::SingleNode, _) => None,
        (RendezvousPoint::Endpoint(endpoint), _) => match listen_at(launch, endpoint).await? {
            None => return Ok(None),
            listener => listener,
        },
        (RendezvousPoint::Slurm(files), Some(step)) if step.task == 0 => {
            files
                .write_key()
                .context("--work-dir can't be written to")?;
            // Listen at `--local-addr` if it is given, on loopback if all tasks share one host, and
            // otherwise on all interfaces.
            let (bind_ip, public_name) = match (launch.address, step.hosts) {
                (Some(ip), _) => (ip, None),
                (None, 1) => (Ipv4Addr::LOCALHOST.into(), None),
                (None, _) => (Ipv4Addr::UNSPECIFIED.into(), Some(host_name())),
            };
            let listener = TcpListener::bind((bind_ip, 0)).await?;
            let port = listener.local_addr()?.port();
            let public_ip = match bind_ip.is_unspecified() {
                true => default_address().ok(),
                false => Some(bind_ip),
            };
            // Guests try the name first, and the address if that fails.
            let by_name = public_name.iter().map(|name| format!("{name}:{port}"));
            let by_ip = public_ip.map(|ip| SocketAddr::new(ip, port).to_string());
            files.write_endpoints(&Vec::from_iter(by_name.chain(by_ip)))?;
            Some(listener)
        }
        (RendezvousPoint::Slurm(_), _) => return Ok(None),
    };
    Ok(Some(Listener(listener)))
}

/// Binds `--rdzv-endpoint`. Returns `None` if it is not an address of this node, or is in use.
async fn listen_at(launch: &LaunchConfig, endpoint: &str) -> anyhow::Result<Option<TcpListener>> {
    // A pod's name resolves only once it runs.
    let Ok(addresses) = lookup_host(endpoint).await else {
        return Ok(None);
    };
    let is_explicit_address =
        endpoint.starts_with("localhost:") || endpoint.parse::<SocketAddr>().is_ok();
    for mut address in addresses {
        // Debian maps a host's own name to 127.0.1.1, where other hosts can't reach it.
        if address.ip().is_loopback() && !is_explicit_address {
            address.set_ip(match address {
                SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
                SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
            });
        }
        launch.access()?.check_listen(address.ip())?;
        match TcpListener::bind(address).await {
            Ok(listener) => return Ok(Some(listener)),
            // Another node on this machine is the host.
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => break,
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                let headline = format!("cannot listen on {address}: {error}");
                let hint = "choose a port above 1023 in --rdzv-endpoint";
                bail!(Diagnostic::error(Code::NETWORK_SETUP, headline).hint(hint))
            }
            // The address belongs to another machine.
            Err(_) => {}
        }
    }
    Ok(None)
}

/// Waits for enough guests, responds to them, and returns the response for the host itself. Adds a
/// task to `tasks` that admits late nodes.
pub(super) async fn gather(
    launch: &LaunchConfig,
    listener: Listener,
    own_hello: &mut Hello,
    reserve_job_number: impl FnOnce(u64) -> anyhow::Result<u64>,
    tasks: &mut JoinSet<()>,
) -> anyhow::Result<HostResponse> {
    let mut arrivals = start_accepting(launch, listener, own_hello, tasks)?;
    let mut guests = Vec::new();
    // The host's own response, followed by one for each guest.
    let decision = match wait_for_guests(launch, own_hello, &mut arrivals, &mut guests).await {
        // The cluster is running already, so the host and all guests join it late.
        Ok(Some(roster)) => Ok(Vec::from_iter(
            (0..=guests.len()).map(|_| HostResponse::Running(roster.clone())),
        )),
        Ok(None) => plan_start(launch, own_hello, &mut guests, reserve_job_number),
        Err(error) => Err(error),
    };
    let mut responses = match decision {
        Ok(responses) => responses,
        Err(error) => {
            let reason = diagnose(&error).truncated();
            let aborts = guests
                .into_iter()
                .map(|guest| guest.respond(HostResponse::Aborted(reason.clone())));
            join_all(aborts).await;
            return Err(error);
        }
    };
    let own_response = responses.remove(0);
    let recipients = guests.into_iter().zip(responses);
    join_all(recipients.map(|(guest, response)| guest.respond(response))).await;
    if let HostResponse::Start(roster, _) | HostResponse::Running(roster) = &own_response {
        tasks.spawn(admit_late_nodes(
            arrivals,
            own_hello.clone(),
            roster.clone(),
        ));
    }
    Ok(own_response)
}

/// The host's side of [`super::collect_findings`].
pub(super) async fn collect_findings(
    launch: &LaunchConfig,
    listener: Listener,
    mut own_hello: Hello,
    deadline: Instant,
) -> anyhow::Result<Vec<Finding>> {
    let (mut tasks, mut guests) = (JoinSet::new(), Vec::new());
    let mut arrivals = start_accepting(launch, listener, &mut own_hello, &mut tasks)?;
    // Only the `guests` that have arrived matter. Missing ones become a finding below.
    let _ = timeout_at(
        deadline,
        wait_for_guests(launch, &own_hello, &mut arrivals, &mut guests),
    )
    .await;
    // Clean up before releasing the guests, whose next command may read the same files.
    launch.clean_up();
    let hellos = sorted_hellos(&own_hello, &mut guests);
    let dismiss = |guest: Guest| {
        let headline =
            "the node at the rendezvous address is running `convoy doctor`, not a training run";
        guest.respond(HostResponse::Aborted(Diagnostic::error(
            Code::ALLOCATION,
            headline,
        )))
    };
    join_all(guests.into_iter().map(dismiss)).await;
    let mut findings = placement::assess(launch, &hellos, &mut assign_nodes(&hellos)?);
    let message = format!("{} of {} have reported", hellos.len(), launch.nodes);
    let hint = "set --work-dir to a folder that all nodes share, and --local-addr to an interface that connects the nodes; see srun's output for failed tasks";
    findings.push(match hellos.len() < launch.nodes.min as usize {
        true => Finding::new("tasks", message).problem(Code::ALLOCATION, hint),
        false => Finding::new("tasks", message),
    });
    Ok(findings)
}

/// Accepts guests until `tasks` is dropped.
fn start_accepting(
    launch: &LaunchConfig,
    Listener(listener): Listener,
    own_hello: &mut Hello,
    tasks: &mut JoinSet<()>,
) -> anyhow::Result<mpsc::Receiver<Guest>> {
    let (sender, arrivals) = mpsc::channel(MAX_UNAUTHENTICATED);
    if let Some(listener) = listener {
        // Each guest needs a file descriptor; if the limit is too low, later guests wait.
        let _ = convoy_process::raise_open_files();
        let ip = Some(listener.local_addr()?.ip()).filter(|ip| !ip.is_unspecified());
        own_hello.address = launch.address.or(ip).unwrap_or(own_hello.address);
        tasks.spawn(accept(listener, launch.access()?, sender));
    }
    Ok(arrivals)
}

/// Waits for the maximum node count, or for the minimum plus `MORE_NODES_TIMEOUT`. Returns a roster
/// if a guest announces a cluster that is already running.
async fn wait_for_guests(
    launch: &LaunchConfig,
    own_hello: &Hello,
    arrivals: &mut mpsc::Receiver<Guest>,
    guests: &mut Vec<Guest>,
) -> anyhow::Result<Option<Roster>> {
    let (min, max) = (launch.nodes.min as usize, launch.nodes.max as usize);
    let started = Instant::now();
    let (mut last_arrival, mut next_notice) = (started, started + FIRST_NOTICE_DELAY);
    loop {
        guests.retain(|guest| !guest.channel.is_closed());
        let (nodes, now) = (guests.len() + 1, Instant::now());
        let deadline = if nodes >= min {
            last_arrival + MORE_NODES_TIMEOUT
        } else {
            started + JOIN_TIMEOUT
        };
        if nodes >= max || (nodes >= min && now >= deadline) {
            return Ok(None);
        }
        if now >= deadline {
            let seconds = JOIN_TIMEOUT.as_secs();
            let headline =
                format!("{nodes} of {min} nodes joined the rendezvous within {seconds} s");
            let hint = "run the same command on every node, and check that they can reach this one";
            bail!(Diagnostic::error(Code::ALLOCATION, headline).hint(hint));
        }
        if now >= next_notice {
            next_notice = now + NOTICE_PERIOD;
            eprint_line(format_args!(
                "waiting for nodes: {nodes} of {} joined",
                launch.nodes
            ));
        }
        let mut guest = tokio::select! {
            Some(guest) = arrivals.recv() => guest,
            () = sleep_until(deadline.min(next_notice)) => continue,
        };
        // Slurm tasks are compared in `plan_start` instead, where a mismatch aborts all of them.
        if let Some(reason) = own_hello.mismatch(&guest.hello)
            && launch.slurm.is_none()
        {
            guest.respond(HostResponse::Refused(reason)).await;
        } else if let Some(roster) = guest.hello.running.take() {
            return Ok(Some(roster));
        } else {
            guests.push(guest);
            last_arrival = Instant::now();
        }
    }
}

/// Validates the nodes and builds the roster. Sorts `guests`, and returns the host's response
/// followed by theirs.
fn plan_start(
    launch: &LaunchConfig,
    own_hello: &Hello,
    guests: &mut [Guest],
    reserve_job_number: impl FnOnce(u64) -> anyhow::Result<u64>,
) -> anyhow::Result<Vec<HostResponse>> {
    let hellos = sorted_hellos(own_hello, guests);
    check_hellos(own_hello, &hellos)?;
    let (mut roster, mut assignments) = Roster::new(&hellos, random_u64(), reserve_job_number)?;
    roster.authority = (launch.uses_tls().then(LaunchAuthority::generate)).transpose()?;
    check_roster(launch, own_hello, &hellos, &roster)?;
    // Always print which network is used; print other findings only if they are warnings.
    for finding in placement::assess(launch, &hellos, &mut assignments) {
        match finding.subject == placement::NETWORK && finding.is_ok() {
            true => eprint_line(&finding.diagnostic.headline),
            false => finding.warn(),
        }
    }
    Ok(assignments
        .into_iter()
        .map(|assignment| HostResponse::Start(roster.clone(), assignment))
        .collect())
}

/// Sorts the guests, and returns the host's hello followed by theirs.
fn sorted_hellos(own_hello: &Hello, guests: &mut [Guest]) -> Vec<Hello> {
    guests.sort_by_key(|guest| {
        (
            guest.hello.task,
            guest.hello.host.clone(),
            guest.hello.address,
        )
    });
    let hellos = guests.iter().map(|guest| guest.hello.clone());
    let mut hellos = Vec::from_iter([own_hello.clone()].into_iter().chain(hellos));
    // Nodes with a loopback address are on this machine. Give them the address at which remote
    // guests reached it.
    let mut local_ips = guests
        .iter()
        .filter_map(|guest| guest.channel.local_ip().ok());
    let external_ip: Option<IpAddr> = local_ips.find(|ip| !ip.is_loopback());
    for hello in hellos
        .iter_mut()
        .filter(|hello| hello.address.is_loopback())
    {
        hello.address = external_ip.unwrap_or(hello.address);
    }
    hellos
}

async fn admit_late_nodes(mut arrivals: mpsc::Receiver<Guest>, own_hello: Hello, roster: Roster) {
    while let Some(guest) = arrivals.recv().await {
        let mismatch = own_hello.mismatch(&guest.hello);
        let response = mismatch.map_or_else(
            || HostResponse::Running(roster.clone()),
            HostResponse::Refused,
        );
        guest.respond(response).await;
    }
}

async fn accept(listener: TcpListener, access: Access, sender: mpsc::Sender<Guest>) {
    let mut handshakes = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if handshakes.len() < MAX_UNAUTHENTICATED => match accepted {
                Ok((stream, _)) => drop(handshakes.spawn(timeout(HELLO_TIMEOUT, handshake(stream, access.clone())))),
                Err(_) => sleep(MAX_RETRY_PERIOD).await,
            },
            Some(result) = handshakes.join_next() => {
                // Drop connections whose handshake panicked, timed out or failed.
                if let Ok(Ok(Ok(guest))) = result && sender.send(guest).await.is_err() {
                    return;
                }
            }
        }
    }
}

async fn handshake(stream: TcpStream, access: Access) -> Result<Guest, ChannelError> {
    let mut channel = Channel::open(stream, &access, Role::Listener).await?;
    match channel.receive().await {
        Ok(hello) => Ok(Guest { hello, channel }),
        Err(error) => {
            channel
                .send(&HostResponse::Refused(error.diagnostic()))
                .await?;
            Err(error)
        }
    }
}

impl Guest {
    async fn respond(mut self, response: HostResponse) {
        // If the guest has left, that is noticed when the cluster waits for its agents.
        let _ = timeout(HELLO_TIMEOUT, self.channel.send(&response)).await;
    }
}
