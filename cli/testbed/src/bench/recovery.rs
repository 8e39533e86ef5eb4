//! What the loss of a worker costs: Convoy, torchrun, which starts everything again, and torchft, which goes on without whoever
//! is lost. Each trains a small network with three workers.

mod group;
mod leaders;
mod table;
mod turn;

use std::path::Path;

use anyhow::bail;
use convoy_cli::formatting::{count, one_line};
use convoy_output::{eprint_line, print_line};
use convoy_process::Spawner;
use serde::Serialize;
use serde_json::json;

use super::arguments::RecoveryArguments;
use super::elastic::{BATCH, DATA_SHARDS, write_dataset};
use super::report::Report;
use crate::hosts::Hosts;
use crate::small_job::Dataset;
use crate::statistics::rotation;
use crate::workplace::Folder;
use turn::{Disturbance, Disturbed, Joined, Outcome, Stage};

/// Workers of each contender.
const MEMBERS: usize = 3;
/// One may be lost.
const COORDINATORS: usize = 3;
/// The version to compare with.
const TORCHFT: &str = "0.2.0";
/// It accepts newer ones as well, some of which lack what it imports.
const TORCHFT_COMPANION: &str = "opentelemetry-sdk==1.39.0";
/// Who says nothing for so long is lost, in every contender alike. It is what coordinators take by default.
const SILENCE_MS: u32 = 3_000;
/// A collective that is not over by then has failed, where nobody tells that a member is lost.
const COLLECTIVE_TIMEOUT_MS: u32 = 30_000;

/// Who loses workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "program", rename_all = "lowercase")]
enum Contender {
    Convoy,
    #[serde(rename = "convoy-tls")]
    ConvoyTls,
    Torchrun,
    /// A replica is lost when its last heartbeat is so old.
    Torchft {
        heartbeat_ms: u32,
    },
}

impl Contender {
    fn name(self) -> String {
        match self {
            Self::Convoy => "Convoy".to_owned(),
            Self::ConvoyTls => "Convoy with TLS".to_owned(),
            Self::Torchrun => "torchrun".to_owned(),
            Self::Torchft { heartbeat_ms } => format!("torchft, {heartbeat_ms} ms"),
        }
    }
}

/// What PyTorch's contenders are told of time; Convoy's coordinators and workers have their defaults.
#[derive(Clone, Copy, Debug)]
struct Timers {
    heartbeat_timeout_ms: u32,
    collective_timeout_ms: u32,
}

impl Timers {
    /// With a worker that says nothing every one of them takes the same time to act.
    fn of(contender: Contender, disturbance: Disturbance) -> Self {
        let heartbeat_timeout_ms = match contender {
            Contender::Convoy | Contender::ConvoyTls | Contender::Torchrun => SILENCE_MS,
            Contender::Torchft { heartbeat_ms } => heartbeat_ms,
        };
        Self {
            heartbeat_timeout_ms,
            collective_timeout_ms: match disturbance {
                Disturbance::Killed => COLLECTIVE_TIMEOUT_MS,
                Disturbance::Silenced | Disturbance::Cut => SILENCE_MS,
            },
        }
    }
}

/// What a contender did in all rounds.
#[derive(Clone, Debug, Serialize)]
struct Row {
    contender: Contender,
    disturbance: Disturbance,
    turns: Vec<Outcome>,
}

impl Row {
    fn new(contender: Contender, disturbance: Disturbance) -> Self {
        Self {
            contender,
            disturbance,
            turns: Vec::new(),
        }
    }

    fn folder_name(&self) -> String {
        let name = format!("{:?}-{}", self.disturbance, self.contender.name());
        name.to_lowercase().replace([',', ' '], "")
    }

    fn disturbed(&self) -> impl Iterator<Item = &Disturbed> {
        self.turns.iter().flat_map(|turn| &turn.disturbed)
    }

    fn joined(&self) -> impl Iterator<Item = &Joined> {
        self.turns.iter().flat_map(|turn| &turn.joined)
    }
}

/// What all turns have in common.
#[derive(Clone, Copy)]
struct Turns<'a> {
    spawner: &'a Spawner,
    hosts: &'a Hosts,
    report: &'a Report,
    dataset: &'a Dataset,
    below: &'a Path,
    rounds: u32,
    with_tls: bool,
}

/// Measures everything that was asked for, prints it and writes it.
pub(super) async fn run(arguments: &RecoveryArguments, spawner: &Spawner) -> anyhow::Result<()> {
    let report = Report::begin(&arguments.common, spawner).await?;
    if let Some(python) = report.python() {
        let torchft = python.ensure(spawner, ("torchft", TORCHFT), TORCHFT_COMPANION);
        torchft.await?;
    }
    let folder = Folder::create(&arguments.data_dir, "bench-recovery")?;
    let dataset = write_dataset(folder.path())?;
    let turns = Turns {
        spawner,
        hosts: &Hosts::here(),
        report: &report,
        dataset: &dataset,
        below: folder.path(),
        rounds: arguments.common.rounds.get(),
        with_tls: arguments.tls,
    };
    let killed = turns
        .all(
            Disturbance::Killed,
            arguments.kills,
            &arguments.heartbeats_ms,
        )
        .await?;
    if arguments.kills > 0 {
        print_line(table::disturbed("a worker is killed (SIGKILL)", &killed));
        table::joined(&killed).into_iter().for_each(print_line);
    }
    let silenced = turns
        .all(Disturbance::Silenced, arguments.silences, &[SILENCE_MS])
        .await?;
    if arguments.silences > 0 {
        let what = format!("a worker falls silent (SIGSTOP), which all bear for {SILENCE_MS} ms");
        print_line(table::disturbed(&what, &silenced));
    }
    let cut = turns.cuts(arguments.cuts).await?;
    let mut leaders = None;
    if arguments.leader_kills > 0 {
        let folder = turns.below.join("leaders");
        let figures = leaders::measure(turns.stage(&folder), arguments.leader_kills).await?;
        print_line(table::leaders(&figures));
        leaders = Some(figures);
    }
    report.write(json!({
        "benchmark": "recovery",
        "workers": MEMBERS,
        "coordinators": COORDINATORS,
        "batch": BATCH,
        "data_shards": DATA_SHARDS,
        "torchft": report.python().map(|_| TORCHFT),
        "killed": killed,
        "silenced": silenced,
        "cut": cut,
        "leader_killed": leaders,
    }))?;
    fail_with_ours(killed.iter().chain(&silenced).chain(&cut))
}

/// # Errors
/// If Convoy did not go on after each disturbance: that is no figure but a defect.
fn fail_with_ours<'a>(mut rows: impl Iterator<Item = &'a Row>) -> anyhow::Result<()> {
    let failure = rows
        .by_ref()
        .filter(|row| matches!(row.contender, Contender::Convoy | Contender::ConvoyTls))
        .find_map(|row| row.turns.iter().find_map(|turn| turn.failed.as_ref()));
    match failure {
        Some(failure) => bail!("Convoy did not go on: {}", one_line(failure)),
        None => Ok(()),
    }
}

impl Turns<'_> {
    /// Links are cut between machines of their own, where this one can make them.
    async fn cuts(&self, times: u32) -> anyhow::Result<Vec<Row>> {
        if times == 0 {
            return Ok(Vec::new());
        }
        let hosts = match Hosts::make(self.spawner, self.below, MEMBERS as u8).await {
            Ok(hosts) => hosts,
            Err(error) => {
                let reason = format!("{error:#}").replace('\n', " ");
                let reason = one_line(&reason);
                eprint_line(format_args!(
                    "cut links are left out, which need root and `ip`: {reason}"
                ));
                return Ok(Vec::new());
            }
        };
        let turns = Turns {
            hosts: &hosts,
            ..*self
        };
        let cut = turns.all(Disturbance::Cut, times, &[SILENCE_MS]).await?;
        let what = format!(
            "a worker's machine is cut off, which all bear for {SILENCE_MS} ms (torchrun is left out: its workers share one)"
        );
        print_line(table::disturbed(&what, &cut));
        Ok(cut)
    }

    /// Every contender in every round, which together disturb each so many times.
    async fn all(
        &self,
        disturbance: Disturbance,
        times: u32,
        heartbeats_ms: &[u32],
    ) -> anyhow::Result<Vec<Row>> {
        let contenders = self.contenders(disturbance, heartbeats_ms);
        let mut rows: Vec<_> = contenders
            .map(|contender| Row::new(contender, disturbance))
            .collect();
        for round in 0..self.rounds {
            let places = places(times, round, self.rounds);
            if places.is_empty() {
                continue;
            }
            for place in rotation(rows.len(), round as usize) {
                self.round(&mut rows[place], &places).await?;
            }
            let done = u64::from(done(times, round, self.rounds));
            eprint_line(format_args!("{} of {times}", count(done, "disturbance")));
        }
        Ok(rows)
    }

    /// A contender that does not go on after a disturbance starts anew for the next.
    async fn round(&self, row: &mut Row, places: &[usize]) -> anyhow::Result<()> {
        let mut left = places;
        while !left.is_empty() {
            let number = row.turns.len();
            let folder = self.below.join(format!("{}-{number}", row.folder_name()));
            let stage = self.stage(&folder);
            let outcome = turn::turn(stage, row.contender, row.disturbance, left).await?;
            left = &left[outcome.disturbed.len()..];
            row.turns.push(outcome);
        }
        Ok(())
    }

    fn contenders(
        &self,
        disturbance: Disturbance,
        heartbeats_ms: &[u32],
    ) -> impl Iterator<Item = Contender> {
        let torchrun = match disturbance {
            Disturbance::Killed | Disturbance::Silenced => Some(Contender::Torchrun),
            // It starts all workers on its own machine.
            Disturbance::Cut => None,
        };
        let others = heartbeats_ms
            .iter()
            .map(|heartbeat_ms| Contender::Torchft {
                heartbeat_ms: *heartbeat_ms,
            })
            .chain(torchrun);
        let count = match self.report.python() {
            Some(_) => usize::MAX,
            None => 0,
        };
        [Contender::Convoy]
            .into_iter()
            .chain(self.with_tls.then_some(Contender::ConvoyTls))
            .chain(others.take(count))
    }

    fn stage<'a>(&'a self, folder: &'a Path) -> Stage<'a> {
        Stage {
            spawner: self.spawner,
            hosts: self.hosts,
            folder,
            dataset: self.dataset,
            python: self.report.python(),
        }
    }
}

/// How many of so many disturbances are done after a round.
fn done(times: u32, round: u32, rounds: u32) -> u32 {
    let done = u64::from(times) * (u64::from(round) + 1) / u64::from(rounds);
    u32::try_from(done).unwrap_or(times)
}

/// Whom a round disturbs: all workers in turn, over all rounds.
fn places(times: u32, round: u32, rounds: u32) -> Vec<usize> {
    let before = round
        .checked_sub(1)
        .map_or(0, |round| done(times, round, rounds));
    let numbers = before..done(times, round, rounds);
    numbers.map(|number| number as usize % MEMBERS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_share_the_disturbances_and_every_worker_has_its_turn() {
        let all = |times, rounds| -> Vec<Vec<usize>> {
            (0..rounds)
                .map(|round| places(times, round, rounds))
                .collect()
        };
        assert_eq!(all(5, 2), [vec![0, 1], vec![2, 0, 1]]);
        assert_eq!(all(2, 3), [vec![], vec![0], vec![1]]);
        assert_eq!(all(20, 5).concat().len(), 20);
        assert_eq!(all(0, 1), [vec![0; 0]]);
    }

    #[test]
    fn silence_takes_the_same_time_everywhere() {
        let torchft = Contender::Torchft {
            heartbeat_ms: SILENCE_MS,
        };
        for contender in [Contender::Torchrun, torchft] {
            let timers = Timers::of(contender, Disturbance::Silenced);
            assert_eq!(timers.heartbeat_timeout_ms, SILENCE_MS);
            assert_eq!(timers.collective_timeout_ms, SILENCE_MS);
        }
    }
}
