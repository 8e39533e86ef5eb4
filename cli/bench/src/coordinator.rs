//! `convoy bench coordinator`: compares the replicated coordinator with etcd. Each runs three
//! members on loopback, with real data folders and fsyncs. In every round, each of the two
//! competitors gets one *turn*, which is a run of fixed duration.
//!
//! This process drives both with the same [`load`] generator, so that the client overhead is equal.

mod agents;
mod convoy_cluster;
mod etcd;
mod failover;
mod load;
mod queue;
mod storm;
mod table;
mod tls;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, bail};
use convoy_cluster::ConvoyCluster;
use convoy_output::{eprint_line, print_line};
use convoy_process::raise_open_files;
use convoy_testbed::certificates::Security;
use convoy_testbed::scratch_folder::ScratchFolder;
use convoy_testbed::statistics::{quantile, rotation};
use etcd::{Etcd, EtcdBinary};
use load::{Client, Operation, TurnResult};
use serde::Serialize;
use serde_json::json;
use tonic::transport::Endpoint;

use crate::arguments::developer::CoordinatorArguments;
use crate::report::BenchReport;

/// Members per cluster.
const MEMBERS: usize = 3;
/// The size of each written value.
const VALUE_BYTES: usize = 200;
/// File descriptors needed besides the agents' connections: logs, pipes, other connections.
const OTHER_FILES: u64 = 1_000;
/// Attempts per turn. A leader change invalidates the turn's clients.
const MAX_TRIES: u32 = 3;

/// A workload that is run against both competitors.
#[derive(Clone, Copy, Debug)]
struct Case {
    operation: Operation,
    clients: usize,
    connections: usize,
}

const ONE_WRITER: Case = Case {
    operation: Operation::Write,
    clients: 1,
    connections: 1,
};

/// One competitor's results for a case, with one entry per round.
#[derive(Clone, Debug, Default, Serialize)]
struct Measurements {
    rate: Vec<f64>,
    p50_us: Vec<f64>,
    p99_us: Vec<f64>,
}

impl Measurements {
    fn add(&mut self, turn: &TurnResult) {
        self.rate.push(turn.rate);
        self.p50_us.push(quantile(&turn.latencies_us, 0.5));
        self.p99_us.push(quantile(&turn.latencies_us, 0.99));
    }
}

/// The results of all competitors for one case.
#[derive(Clone, Debug, Serialize)]
struct Row {
    #[serde(rename = "what")]
    operation: &'static str,
    clients: usize,
    connections: usize,
    convoy: Measurements,
    etcd: Option<Measurements>,
}

/// Seconds without an acknowledged write around each kill of a leader.
#[derive(Clone, Debug, Default, Serialize)]
struct FailoverGaps {
    convoy: Vec<f64>,
    etcd: Vec<f64>,
}

struct Competitors {
    convoy: ConvoyCluster,
    etcd: Option<Etcd>,
}

/// Runs the benchmark, prints the results and writes the JSON report.
pub(super) async fn run(arguments: &CoordinatorArguments) -> anyhow::Result<()> {
    if arguments.tls {
        return tls::run(arguments).await;
    }
    if let Some(jobs) = arguments.queue {
        return queue::run(jobs as usize, arguments).await;
    }
    let report = BenchReport::without_python(arguments.rounds.get(), &arguments.file)?;
    let etcd_binary = match arguments.etcd.without_etcd {
        true => None,
        false => Some(EtcdBinary::find(&arguments.etcd.etcd)?),
    };
    ensure_file_limit(arguments.agents)?;
    let folder = ScratchFolder::create(&arguments.data_dir, "bench-coordinator")?;
    let mut competitors = start(arguments, etcd_binary.clone(), &folder).await?;
    let mut rows = Vec::new();
    for case in cases(arguments) {
        rows.push(measure(&competitors, case, arguments).await?);
    }
    print_line(table::rows(&rows));
    let gaps = measure_failovers(&mut competitors, arguments.kills).await?;
    if arguments.kills > 0 {
        print_line(table::gaps(&gaps));
    }
    // Stop etcd, so that it takes no CPU time from the remaining measurements.
    drop(competitors.etcd.take());
    // The two measurements with simulated agents: a leader kill, then steady load.
    let mut storm = None;
    let mut agents = None;
    if arguments.agents > 0 {
        let (count, convoy) = (arguments.agents as usize, &mut competitors.convoy);
        let results = storm::measure(convoy, count).await?;
        print_line(table::storm(&results));
        storm = Some(results);
        convoy.cancel_all().await?;
        let watch_duration = Duration::from_secs(u64::from(arguments.watch_s));
        let results = agents::measure(convoy, count, watch_duration).await?;
        print_line(table::agents(&results));
        agents = Some(results);
    }
    report.write(json!({
        "benchmark": "coordinator",
        "etcd": etcd_binary.map(|etcd_binary| etcd_binary.version),
        "turn_ms": arguments.turn_ms,
        "rows": rows,
        "leader_kill_gap_seconds": gaps,
        "leader_killed_with_agents": storm,
        "agents": agents,
    }))
}

fn cases(arguments: &CoordinatorArguments) -> Vec<Case> {
    let connections = arguments.connections as usize;
    let case = |operation, clients: u32| Case {
        operation,
        clients: clients as usize,
        connections: connections.min(clients as usize),
    };
    let mut cases = vec![ONE_WRITER];
    let writers = arguments.writers.iter();
    cases.extend(writers.map(|writers| case(Operation::Write, *writers)));
    cases.push(case(Operation::Read, arguments.readers));
    cases
}

fn max_clients(arguments: &CoordinatorArguments) -> usize {
    let writers = arguments.writers.iter().copied();
    writers.fold(arguments.readers, u32::max) as usize
}

async fn start(
    arguments: &CoordinatorArguments,
    etcd_binary: Option<EtcdBinary>,
    folder: &ScratchFolder,
) -> anyhow::Result<Competitors> {
    let max_clients = max_clients(arguments);
    let convoy = ConvoyCluster::start(folder.path(), Security::Plaintext, max_clients).await?;
    let etcd = match etcd_binary {
        None => None,
        Some(etcd_binary) => Some(Etcd::start(etcd_binary, folder.path()).await?),
    };
    let competitors = Competitors { convoy, etcd };
    // Every client writes once, so that later reads find a value.
    for index in 0..competitors.count() {
        let mut clients = competitors.clients(index, max_clients, 1).await?;
        load::run_turn(&mut clients, Operation::Write, Duration::ZERO).await?;
    }
    eprint_line("all members are up");
    Ok(competitors)
}

/// Runs all rounds of a case.
async fn measure(
    competitors: &Competitors,
    case: Case,
    arguments: &CoordinatorArguments,
) -> anyhow::Result<Row> {
    let duration = Duration::from_millis(u64::from(arguments.turn_ms));
    let count = competitors.count();
    // Both lists are indexed by competitor. `turn` fills an empty list of clients.
    let mut clients: Vec<Vec<Client>> = (0..count).map(|_| Vec::new()).collect();
    let mut measurements = vec![Measurements::default(); count];
    // Round 0 is a warm-up that opens connections and allocates memory.
    for round in 0..=arguments.rounds.get() as usize {
        for index in rotation(count, round) {
            let turn = competitors
                .turn(index, &mut clients[index], case, duration)
                .await?;
            if round > 0 {
                measurements[index].add(&turn);
            }
        }
    }
    let mut measurements = measurements.into_iter();
    eprint_line(format_args!("{}: done", table::name(case)));
    Ok(Row {
        operation: match case.operation {
            Operation::Write => "write",
            Operation::Read => "read",
        },
        clients: case.clients,
        connections: case.connections,
        convoy: measurements.next().unwrap_or_default(),
        etcd: measurements.next(),
    })
}

async fn measure_failovers(
    competitors: &mut Competitors,
    kills: u32,
) -> anyhow::Result<FailoverGaps> {
    let mut gaps = FailoverGaps::default();
    for number in 1..=kills {
        gaps.convoy
            .push(failover::measure_convoy(&mut competitors.convoy).await?);
        if let Some(etcd) = &mut competitors.etcd {
            gaps.etcd.push(failover::measure_etcd(etcd).await?);
        }
        eprint_line(format_args!("leader kill {number} of {kills} done"));
    }
    Ok(gaps)
}

impl Competitors {
    fn count(&self) -> usize {
        1 + usize::from(self.etcd.is_some())
    }

    /// Creates clients for competitor `index`: 0 is Convoy, 1 is etcd.
    async fn clients(
        &self,
        index: usize,
        count: usize,
        connections: usize,
    ) -> anyhow::Result<Vec<Client>> {
        match (index, &self.etcd) {
            (1, Some(etcd)) => {
                let clients = etcd.clients(count, connections).await?;
                Ok(clients.into_iter().map(Client::Etcd).collect())
            }
            (_, _) => {
                let clients = self.convoy.clients(count, connections).await?;
                Ok(clients.into_iter().map(Client::Convoy).collect())
            }
        }
    }

    /// Runs one turn. Retries with new clients if it fails, as after a leader change.
    async fn turn(
        &self,
        index: usize,
        clients: &mut Vec<Client>,
        case: Case,
        duration: Duration,
    ) -> anyhow::Result<TurnResult> {
        let mut tries = 1;
        loop {
            // A member process that has exited is an error, and is not retried.
            self.convoy.coordinators.members.check()?;
            self.etcd
                .as_ref()
                .map_or(Ok(()), |etcd| etcd.members.check())?;
            if clients.len() < case.clients {
                *clients = self.clients(index, case.clients, case.connections).await?;
            }
            match load::run_turn(clients, case.operation, duration).await {
                Ok(turn) => return Ok(turn),
                Err(error) if tries < MAX_TRIES => {
                    eprint_line(format_args!("{}: retrying: {error:#}", table::name(case)));
                    clients.clear();
                    tries += 1;
                }
                Err(error) => return Err(error.context(table::name(case))),
            }
        }
    }
}

/// Raises the open file limit, which the member processes inherit.
fn ensure_file_limit(agents: u32) -> anyhow::Result<()> {
    let needed = u64::from(agents) + OTHER_FILES;
    let allowed = raise_open_files().context("cannot raise the open file limit")?;
    if allowed < needed {
        bail!(
            "simulating {agents} agents needs {needed} open files, but the limit is {allowed}; \
             raise the hard limit (`ulimit -Hn`), or lower --agents"
        );
    }
    Ok(())
}

fn endpoint(address: SocketAddr) -> anyhow::Result<Endpoint> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
    Ok(endpoint.tcp_nodelay(true))
}
