//! Merges the steps that each process completed into the steps of groups. A *group* is a fixed set
//! of processes that train together.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{SystemTime, UNIX_EPOCH};

use serde::Serialize;

/// Unix time in microseconds. All compared processes run on this machine and share its clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(transparent)]
pub struct UnixMicros(pub u64);

impl UnixMicros {
    /// The wall-clock time, comparable with the timestamps in local logs.
    pub fn now() -> Self {
        SystemTime::now().into()
    }

    /// `self - earlier` in seconds; may be negative.
    pub fn seconds_after(self, earlier: Self) -> f64 {
        (self.0 as f64 - earlier.0 as f64) / 1e6
    }

    /// `seconds` may be negative.
    pub fn add_seconds(self, seconds: f64) -> Self {
        Self(self.0.saturating_add_signed((seconds * 1e6) as i64))
    }
}

impl From<SystemTime> for UnixMicros {
    fn from(time: SystemTime) -> Self {
        let since = time.duration_since(UNIX_EPOCH);
        Self(since.map_or(0, |since| since.as_micros() as u64))
    }
}

/// One process finished one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StepCompletion {
    pub at: UnixMicros,
    /// Identifies one incarnation of a process.
    pub process: usize,
    /// Increases with each membership change: Convoy's generation, torchft's quorum or torchrun's
    /// restart count.
    pub group: u64,
    pub step: u64,
}

/// A step that all members of a group finished, timed by the last of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupStep {
    pub at: UnixMicros,
    pub group: u64,
    pub members: usize,
    pub step: u64,
}

/// Returns the steps in the order of their completion. A group's members are the processes that
/// finished any step in it. Steps that only some of them finished are dropped.
pub fn group_steps(completions: &[StepCompletion]) -> Vec<GroupStep> {
    let mut groups: BTreeMap<u64, BTreeSet<usize>> = BTreeMap::new();
    // For each (group, step): how many processes finished it, and when the last one did.
    let mut steps: BTreeMap<(u64, u64), (usize, UnixMicros)> = BTreeMap::new();
    for completion in completions {
        let members = groups.entry(completion.group).or_default();
        members.insert(completion.process);
        let step = steps.entry((completion.group, completion.step));
        let (finished, last) = step.or_insert((0, completion.at));
        *finished += 1;
        *last = completion.at.max(*last);
    }
    let size = |group: u64| groups.get(&group).map_or(0, BTreeSet::len);
    let mut steps: Vec<_> = steps
        .into_iter()
        .filter(|((group, _), (finished, _))| *finished == size(*group))
        .map(|((group, step), (members, at))| GroupStep {
            at,
            group,
            members,
            step,
        })
        .collect();
    steps.sort_by_key(|step| (step.at, step.group, step.step));
    steps
}

/// The furthest that any process got, in steps from the start of the job.
pub(crate) fn step_count(completions: &[StepCompletion]) -> u64 {
    let counts = completions.iter().map(|completion| completion.step + 1);
    counts.max().unwrap_or(0)
}
