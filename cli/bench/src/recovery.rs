//! `convoy bench recovery`: measures the cost of losing a worker in Convoy, torchrun (which
//! restarts all workers) and torchft (which continues without the lost one). Each trains a small
//! network on three workers. A *turn* is one run of one competitor, with several faults.

pub(crate) mod group;
mod leaders;
mod table;
mod turn;

use std::path::{Path, PathBuf};

use anyhow::bail;
use convoy_cli::formatting::{count, one_line};
use convoy_output::{eprint_line, print_line};
use convoy_testbed::certificates::Security;
use convoy_testbed::hosts::Hosts;
use convoy_testbed::scratch_folder::ScratchFolder;
use convoy_testbed::small_job::SyntheticDataset;
use convoy_testbed::statistics::rotation;
use serde::Serialize;
use serde_json::json;
use turn::{RecoverySample, TurnOutcome, WorkerFault};

use crate::arguments::developer::RecoveryArguments;
use crate::elastic_job::{
    BATCH, ClusterConfig, DATA_SHARDS, ElasticJob, script_spec, write_code, write_dataset,
};
use crate::python::Python;
use crate::report::BenchReport;
use crate::timeline::Join;

const WORKERS: usize = 3;
/// Enough to survive the loss of one.
const COORDINATORS: usize = 3;
pub(crate) const TORCHFT_VERSION: &str = "0.2.0";
/// torchft also accepts newer versions of this package, but some of them lack names that torchft
/// imports.
pub(crate) const TORCHFT_DEPENDENCY_PIN: &str = "opentelemetry-sdk==1.39.0";
/// All competitors consider a worker lost after this much silence. The coordinators' default.
const HEARTBEAT_TIMEOUT_MS: u32 = 3_000;
/// A collective fails after this long if nothing else reports the lost member.
pub(crate) const COLLECTIVE_TIMEOUT_MS: u32 = 30_000;

/// A system under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "program", rename_all = "lowercase")]
enum Competitor {
    Convoy,
    #[serde(rename = "convoy-tls")]
    ConvoyTls,
    Torchrun,
    /// A replica counts as lost after `heartbeat_ms` without a heartbeat.
    Torchft {
        heartbeat_ms: u32,
    },
}

impl Competitor {
    fn name(self) -> String {
        match self {
            Self::Convoy => "Convoy".to_owned(),
            Self::ConvoyTls => "Convoy with TLS".to_owned(),
            Self::Torchrun => "torchrun".to_owned(),
            Self::Torchft { heartbeat_ms } => format!("torchft, {heartbeat_ms} ms"),
        }
    }
}

/// Timeouts for torchrun and torchft; Convoy uses its defaults.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    pub(crate) heartbeat_timeout_ms: u32,
    pub(crate) collective_timeout_ms: u32,
}

impl Timeouts {
    /// For a worker that is stopped or cut off, the collective timeout is as short as the default
    /// heartbeat timeout, so that all competitors detect the fault equally fast.
    fn new(competitor: Competitor, fault: WorkerFault) -> Self {
        let heartbeat_timeout_ms = match competitor {
            Competitor::Convoy | Competitor::ConvoyTls | Competitor::Torchrun => {
                HEARTBEAT_TIMEOUT_MS
            }
            Competitor::Torchft { heartbeat_ms } => heartbeat_ms,
        };
        Self {
            heartbeat_timeout_ms,
            collective_timeout_ms: match fault {
                WorkerFault::Killed => COLLECTIVE_TIMEOUT_MS,
                WorkerFault::Silenced | WorkerFault::Cut => HEARTBEAT_TIMEOUT_MS,
            },
        }
    }
}

/// One competitor's results for one kind of fault, over all rounds.
#[derive(Clone, Debug, Serialize)]
struct CompetitorResults {
    #[serde(rename = "contender")]
    competitor: Competitor,
    #[serde(rename = "disturbance")]
    fault: WorkerFault,
    turns: Vec<TurnOutcome>,
}

impl CompetitorResults {
    fn new(competitor: Competitor, fault: WorkerFault) -> Self {
        Self {
            competitor,
            fault,
            turns: Vec::new(),
        }
    }

    fn next_folder_name(&self) -> String {
        let (fault, number) = (self.fault, self.turns.len());
        let name = format!("{fault:?}-{}-{number}", self.competitor.name());
        name.to_lowercase().replace([',', ' '], "")
    }

    fn recoveries(&self) -> impl Iterator<Item = &RecoverySample> {
        self.turns.iter().flat_map(|turn| &turn.recoveries)
    }

    fn joins(&self) -> impl Iterator<Item = &Join> {
        self.turns.iter().flat_map(|turn| &turn.joins)
    }
}

/// Settings and resources shared by all turns.
#[derive(Clone, Copy)]
struct RecoveryBench<'a> {
    hosts: &'a Hosts,
    dataset: &'a SyntheticDataset,
    python: Option<&'a Python>,
    /// Has a subfolder for each turn.
    root: &'a Path,
    rounds: u32,
    with_tls: bool,
    /// Whether Convoy trains a script rather than its built-in network.
    with_script: bool,
}

/// Runs the requested measurements, prints tables and writes the JSON report.
pub(super) async fn run(arguments: &RecoveryArguments) -> anyhow::Result<()> {
    let report = BenchReport::start(&arguments.common).await?;
    if let Some(python) = report.python() {
        let torchft = python.ensure_package(("torchft", TORCHFT_VERSION), TORCHFT_DEPENDENCY_PIN);
        torchft.await?;
    }
    let mut folder = ScratchFolder::create(&arguments.data_dir, "bench-recovery")?;
    let dataset = write_dataset(folder.path())?;
    let bench = RecoveryBench {
        hosts: &Hosts::local(),
        python: report.python(),
        dataset: &dataset,
        root: folder.path(),
        rounds: arguments.common.rounds.get(),
        with_tls: arguments.tls,
        with_script: arguments.script,
    };
    let killed = bench
        .run_rounds(
            WorkerFault::Killed,
            arguments.kills,
            &arguments.heartbeats_ms,
        )
        .await?;
    if arguments.kills > 0 {
        print_line(table::recoveries("a worker is killed (SIGKILL)", &killed));
        table::joins(&killed).into_iter().for_each(print_line);
    }
    let silenced = bench.run_silences(arguments.silences).await?;
    let cut = bench.run_partitions(arguments.cuts).await?;
    let mut leaders = None;
    if arguments.leader_kills > 0 {
        let results = leaders::measure(&bench, arguments.leader_kills).await?;
        print_line(table::failovers(&results));
        leaders = Some(results);
    }
    report.write(json!({
        "benchmark": "recovery",
        "workers": WORKERS,
        "coordinators": COORDINATORS,
        "batch": BATCH,
        "data_shards": DATA_SHARDS,
        "script": arguments.script,
        "torchft": report.python().map(|_| TORCHFT_VERSION),
        "killed": killed,
        "silenced": silenced,
        "cut": cut,
        "leader_killed": leaders,
    }))?;
    ensure_convoy_recovered(killed.iter().chain(&silenced).chain(&cut), &mut folder)
}

/// Checks that Convoy recovered from every fault.
///
/// # Errors
/// If Convoy failed to warm up or to recover, which is not a result. `folder` is then kept.
fn ensure_convoy_recovered<'a>(
    rows: impl Iterator<Item = &'a CompetitorResults>,
    folder: &mut ScratchFolder,
) -> anyhow::Result<()> {
    let convoy = [Competitor::Convoy, Competitor::ConvoyTls];
    let failure = rows
        .filter(|row| convoy.contains(&row.competitor))
        .flat_map(|row| &row.turns)
        .find_map(|turn| turn.failed.as_ref());
    match failure {
        Some(failure) => {
            folder.keep();
            bail!(
                "Convoy did not complete the benchmark: {}; its logs are in {}",
                one_line(failure),
                folder.path().display()
            )
        }
        None => Ok(()),
    }
}

impl RecoveryBench<'_> {
    /// Measures workers that fall silent.
    async fn run_silences(&self, fault_count: u32) -> anyhow::Result<Vec<CompetitorResults>> {
        let silenced = self
            .run_rounds(WorkerFault::Silenced, fault_count, &[HEARTBEAT_TIMEOUT_MS])
            .await?;
        if fault_count > 0 {
            let title = format!(
                "a worker falls silent (SIGSTOP), with a timeout of {HEARTBEAT_TIMEOUT_MS} ms"
            );
            print_line(table::recoveries(&title, &silenced));
        }
        Ok(silenced)
    }

    /// Measures network partitions. Skipped if network namespaces can't be created.
    async fn run_partitions(&self, fault_count: u32) -> anyhow::Result<Vec<CompetitorResults>> {
        if fault_count == 0 {
            return Ok(Vec::new());
        }
        let hosts = match Hosts::create_namespaces(self.root, WORKERS as u8).await {
            Ok(hosts) => hosts,
            Err(error) => {
                let reason = format!("{error:#}").replace('\n', " ");
                let reason = one_line(&reason);
                eprint_line(format_args!(
                    "skipping the network partition measurements, which need root and the `ip` \
                     command: {reason}"
                ));
                return Ok(Vec::new());
            }
        };
        let bench = RecoveryBench {
            hosts: &hosts,
            ..*self
        };
        let cut = bench
            .run_rounds(WorkerFault::Cut, fault_count, &[HEARTBEAT_TIMEOUT_MS])
            .await?;
        let title = format!(
            "a worker's machine is cut off from the network, with a timeout of \
             {HEARTBEAT_TIMEOUT_MS} ms (torchrun is omitted because its workers share one \
             machine)"
        );
        print_line(table::recoveries(&title, &cut));
        Ok(cut)
    }

    /// Injects `fault_count` faults into each competitor, spread over the rounds.
    async fn run_rounds(
        &self,
        fault: WorkerFault,
        fault_count: u32,
        heartbeats_ms: &[u32],
    ) -> anyhow::Result<Vec<CompetitorResults>> {
        let competitors = self.competitors(fault, heartbeats_ms).into_iter();
        let mut rows: Vec<_> = competitors
            .map(|competitor| CompetitorResults::new(competitor, fault))
            .collect();
        for round in 0..self.rounds {
            let targets = round_targets(fault_count, round, self.rounds);
            if targets.is_empty() {
                continue;
            }
            for index in rotation(rows.len(), round as usize) {
                self.run_round(&mut rows[index], &targets).await?;
            }
            let done = u64::from(faults_after_round(fault_count, round, self.rounds));
            eprint_line(format_args!(
                "{} of {fault_count}",
                count(done, "disturbance")
            ));
        }
        Ok(rows)
    }

    /// Injects a fault into each target. A competitor that fails to recover is restarted for the
    /// next fault.
    async fn run_round(
        &self,
        results: &mut CompetitorResults,
        targets: &[usize],
    ) -> anyhow::Result<()> {
        let mut remaining = targets;
        while !remaining.is_empty() {
            let folder = self.create_folder(&results.next_folder_name())?;
            let (competitor, fault) = (results.competitor, results.fault);
            let outcome = turn::run_turn(self, &folder, competitor, fault, remaining).await?;
            // A turn has at least one sample even if it fails, so this loop ends.
            remaining = &remaining[outcome.recoveries.len()..];
            results.turns.push(outcome);
        }
        Ok(())
    }

    fn competitors(&self, fault: WorkerFault, heartbeats_ms: &[u32]) -> Vec<Competitor> {
        let mut competitors = vec![Competitor::Convoy];
        if self.with_tls {
            competitors.push(Competitor::ConvoyTls);
        }
        if self.python.is_some() {
            let torchft = |&heartbeat_ms| Competitor::Torchft { heartbeat_ms };
            competitors.extend(heartbeats_ms.iter().map(torchft));
            // torchrun starts all workers on one host, so there is no link to cut.
            if fault != WorkerFault::Cut {
                competitors.push(Competitor::Torchrun);
            }
        }
        competitors
    }

    /// Creates the folder of a turn.
    fn create_folder(&self, name: &str) -> anyhow::Result<PathBuf> {
        let folder = self.root.join(name);
        convoy_files::ensure_folder(&folder)?;
        Ok(folder)
    }

    async fn start_convoy(&self, folder: &Path, security: Security) -> anyhow::Result<ElasticJob> {
        let config = ClusterConfig {
            security,
            coordinators: COORDINATORS,
            workers: WORKERS as u32,
            extra_slots: 0,
        };
        if !self.with_script {
            return ElasticJob::start(self.hosts, folder, self.dataset, config).await;
        }
        write_code(folder, "small_cnn.py", include_str!("small_cnn.py"))?;
        let script = write_code(folder, "job.py", include_str!("recovery/job.py"))?;
        let spec = script_spec(folder, &script, BATCH, DATA_SHARDS);
        ElasticJob::start_spec(self.hosts, folder, spec.to_string(), self.python, config).await
    }
}

/// The number of faults injected by the end of `round`.
fn faults_after_round(fault_count: u32, round: u32, rounds: u32) -> u32 {
    let done = u64::from(fault_count) * (u64::from(round) + 1) / u64::from(rounds);
    u32::try_from(done).unwrap_or(fault_count)
}

/// The indexes of the workers that `round` targets, round-robin across all rounds.
fn round_targets(fault_count: u32, round: u32, rounds: u32) -> Vec<usize> {
    let before = round
        .checked_sub(1)
        .map_or(0, |round| faults_after_round(fault_count, round, rounds));
    let numbers = before..faults_after_round(fault_count, round, rounds);
    numbers.map(|number| number as usize % WORKERS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_are_spread_over_rounds_and_workers() {
        let targets = |fault_count, rounds| -> Vec<Vec<usize>> {
            (0..rounds)
                .map(|round| round_targets(fault_count, round, rounds))
                .collect()
        };
        assert_eq!(targets(5, 2), [vec![0, 1], vec![2, 0, 1]]);
        assert_eq!(targets(2, 3), [vec![], vec![0], vec![1]]);
        assert_eq!(targets(20, 5).concat().len(), 20);
        assert_eq!(targets(0, 1), [vec![0; 0]]);
    }

    #[test]
    fn silent_worker_has_the_same_timeout_in_all_competitors() {
        let torchft = Competitor::Torchft {
            heartbeat_ms: HEARTBEAT_TIMEOUT_MS,
        };
        for competitor in [Competitor::Torchrun, torchft] {
            let timeouts = Timeouts::new(competitor, WorkerFault::Silenced);
            assert_eq!(timeouts.heartbeat_timeout_ms, HEARTBEAT_TIMEOUT_MS);
            assert_eq!(timeouts.collective_timeout_ms, HEARTBEAT_TIMEOUT_MS);
        }
    }
}
