//! One turn of a contender: a group starts, is disturbed again and again, and ends.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use convoy_cli::formatting::one_line;
use convoy_client::random_u64;
use convoy_output::eprint_line;
use convoy_process::{Signal, Spawner, signal_process};
use serde::Serialize;
use tokio::time::sleep;

use super::super::python::Python;
use super::group::Group;
use super::{Contender, MEMBERS, Timers};
use crate::hosts::Hosts;
use crate::small_job::Dataset;
use crate::statistics::Spread;
use crate::steps::{Watched, until, until_whole};
use crate::timeline::{Timeline, UnixMicros};
use crate::workplace::now;

/// Steps of a whole group before it is disturbed: it is beyond what comes with the start of a process.
pub(super) const STEADY_STEPS: usize = 15;
/// Disturbances fall anywhere in a step.
const SPREAD_MS: u64 = 300;
/// Steps of the new group that are waited for, for their median.
const STEPS_AFTER: usize = 5;
/// Nothing takes so long that recovers at all: `torchrun` ends stopped workers after half a minute.
const LIMIT: Duration = Duration::from_secs(60);

/// What happens to a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Disturbance {
    /// `SIGKILL`: the kernel closes its connections.
    Killed,
    /// `SIGSTOP`: it is silent, and its connections stay open. Goes on once the others have.
    Silenced,
    /// No packet reaches its machine or leaves it, while all runs there. Put in order again once the others have gone on.
    Cut,
}

/// What a disturbance cost.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Disturbed {
    /// Which worker, from 0.
    pub(super) place: usize,
    /// To the first step that the new group completed; absent if it never did.
    pub(super) seconds: Option<f64>,
    /// Of the new group.
    pub(super) members: usize,
    /// A step in the middle with so many members, in this turn.
    pub(super) median_step_seconds: f64,
}

impl Disturbed {
    /// What it cost beyond the step that is done anyway.
    pub(super) fn net_seconds(&self) -> Option<f64> {
        self.seconds
            .map(|seconds| seconds - self.median_step_seconds)
    }
}

/// What a larger group cost.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Joined {
    pub(super) longest_step_seconds: f64,
    pub(super) median_step_seconds: f64,
}

/// Everything of a turn.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Outcome {
    pub(super) disturbed: Vec<Disturbed>,
    pub(super) joined: Vec<Joined>,
    /// Smaller groups that nobody's loss explains: whoever evicts in haste is fast.
    pub(super) unasked_losses: usize,
    /// Why it ended early.
    pub(super) failed: Option<String>,
}

/// A turn's surroundings.
#[derive(Clone, Copy)]
pub(super) struct Stage<'a> {
    pub(super) spawner: &'a Spawner,
    pub(super) hosts: &'a Hosts,
    pub(super) folder: &'a Path,
    pub(super) dataset: &'a Dataset,
    pub(super) python: Option<&'a Python>,
}

/// Disturbs a group, its workers at `places` in this order. What fails is part of the outcome, which ends there: with whom it
/// did not go on from, or the first if it did not get that far.
pub(super) async fn turn(
    stage: Stage<'_>,
    contender: Contender,
    disturbance: Disturbance,
    places: &[usize],
) -> anyhow::Result<Outcome> {
    let timers = Timers::of(contender, disturbance);
    let folder = stage.folder;
    std::fs::create_dir_all(folder).with_context(|| format!("can't make {}", folder.display()))?;
    let mut times = Vec::new();
    let (timeline, failed) = match Group::start(stage, contender, timers).await {
        Err(error) => (Timeline::default(), Some(error)),
        Ok(mut group) => {
            let asked = (disturbance, places);
            let failed = disturb_all(&mut group, stage, asked, &mut times).await;
            (Timeline::of(group.steps().look()?), failed.err())
        }
    };
    if let Some(error) = &failed {
        let reason = format!("{error:#}");
        eprint_line(format_args!("{}: {}", contender.name(), one_line(&reason)));
    }
    let judged = places.iter().enumerate().take(times.len().max(1));
    Ok(Outcome {
        disturbed: judged
            .map(|(number, place)| judge(&timeline, *place, times.get(number)))
            .collect(),
        joined: joined(&timeline),
        unasked_losses: timeline.shrinks().saturating_sub(times.len()),
        failed: failed.map(|error| format!("{error:#}")),
    })
}

async fn disturb_all(
    group: &mut Group,
    stage: Stage<'_>,
    (disturbance, places): (Disturbance, &[usize]),
    times: &mut Vec<UnixMicros>,
) -> anyhow::Result<()> {
    for place in places {
        disturb(group, stage, disturbance, *place, times).await?;
    }
    // The last one's join belongs to the turn.
    whole(group, stage.spawner).await
}

fn judge(timeline: &Timeline, place: usize, at: Option<&UnixMicros>) -> Disturbed {
    let recovery = at.and_then(|at| timeline.recovery(*at));
    let members = recovery.map_or(0, |recovery| recovery.members);
    let median = Spread::of(&timeline.step_seconds(members));
    Disturbed {
        place,
        seconds: recovery.map(|recovery| recovery.seconds),
        members,
        median_step_seconds: median.map_or(0.0, |median| median.median),
    }
}

fn joined(timeline: &Timeline) -> Vec<Joined> {
    let joins = timeline.joins().into_iter();
    joins
        .map(|join| Joined {
            longest_step_seconds: join.longest_seconds,
            median_step_seconds: join.median_seconds,
        })
        .collect()
}

async fn disturb(
    group: &mut Group,
    stage: Stage<'_>,
    disturbance: Disturbance,
    place: usize,
    times: &mut Vec<UnixMicros>,
) -> anyhow::Result<()> {
    let Stage { spawner, hosts, .. } = stage;
    whole(group, spawner).await?;
    let process = group.process(place).await?;
    sleep(Duration::from_millis(random_u64() % (SPREAD_MS + 1))).await;
    let at = now();
    match disturbance {
        Disturbance::Killed => {
            signal_process(process, Signal::KILL)?;
            group.replace(spawner, place)?;
        }
        Disturbance::Silenced => signal_process(process, Signal::STOP)?,
        // The few milliseconds that this takes count as well.
        Disturbance::Cut => hosts.cut(place)?,
    }
    times.push(at);
    let what = ("a step of a new group", LIMIT);
    let recovered = until(group, spawner, what, |timeline| {
        let (last, done) = timeline.newest()?;
        let recovered = timeline.recovery(at).is_some() && last.at > at;
        (recovered && done >= STEPS_AFTER).then_some(())
    })
    .await;
    match disturbance {
        Disturbance::Killed => {}
        // It may have been killed meanwhile, by whoever gave it up.
        Disturbance::Silenced => drop(signal_process(process, Signal::CONT)),
        Disturbance::Cut => hosts.heal(place)?,
    }
    recovered
}

async fn whole(group: &mut Group, spawner: &Spawner) -> anyhow::Result<()> {
    until_whole(group, spawner, (MEMBERS, STEADY_STEPS), LIMIT).await
}
