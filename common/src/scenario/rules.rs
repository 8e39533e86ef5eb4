//! What no single key of a scenario can say.

use super::{Action, FaultSpec, Links, Scenario, Target};
use crate::document::{Finding, KeyPath};
use crate::scheduling::WorkerRange;

/// Every rule that the scenario breaks. Values may be out of range: each check bears that.
pub(super) fn check(scenario: &Scenario) -> Vec<Finding> {
    let mut findings = Vec::new();
    findings.extend(cluster(scenario));
    findings.extend(something_happens(scenario));
    findings.extend(range(scenario));
    for (index, fault) in scenario.fault.iter().enumerate() {
        let at = path("fault").index(index);
        findings.extend(moment(fault, &at));
        findings.extend(fits(fault, scenario, &at));
    }
    let random = scenario.random.iter().flat_map(|random| &random.faults);
    for (index, fault) in random.enumerate() {
        let at = path("random.faults").index(index);
        findings.extend(no_moment(fault, &at));
        findings.extend(fits(fault, scenario, &at));
    }
    findings
}

fn path(text: &str) -> KeyPath {
    KeyPath::parse(text)
}

fn cluster(scenario: &Scenario) -> Vec<Finding> {
    let workers = scenario.job.workers;
    let Some(size) = scenario.cluster else {
        return Vec::new();
    };
    let mut findings = Vec::new();
    if size.coordinators.is_multiple_of(2) {
        let reason = format!(
            "{} coordinators tolerate no more failures than {}: use 1, 3 or 5",
            size.coordinators,
            size.coordinators.saturating_sub(1)
        );
        findings.push(Finding::value(path("cluster.coordinators"), reason));
    }
    let slots = size.nodes.saturating_mul(size.slots);
    if workers > slots {
        let reason = format!("{workers} workers, and the cluster has {slots} slots for them");
        findings.push(
            Finding::value(path("job.workers"), reason)
                .or_at(path("cluster.nodes"))
                .or_at(path("cluster.slots"))
                .or_at(path("cluster")),
        );
    }
    findings
}

fn range(scenario: &Scenario) -> Option<Finding> {
    let workers = WorkerRange {
        min: scenario.job.min_workers,
        max: scenario.job.workers,
    };
    let error = workers.ordered().err()?;
    Some(Finding::value(path("job.min_workers"), error.to_string()))
}

fn something_happens(scenario: &Scenario) -> Option<Finding> {
    (scenario.fault.is_empty() && scenario.random.is_none()).then(|| {
        Finding::value(path("fault"), "nothing happens in this scenario")
            .note("add a [[fault]], or [random]")
    })
}

fn moment(fault: &FaultSpec, at: &KeyPath) -> Option<Finding> {
    let given = [
        fault.at_s.is_some(),
        fault.at_step.is_some(),
        fault.at_epoch.is_some(),
        fault.at_start,
    ];
    match given.iter().filter(|given| **given).count() {
        1 => None,
        0 => Some(
            Finding::value(at.clone(), "it is not said when this happens")
                .note("set one of at_s, at_step, at_epoch, at_start"),
        ),
        _ => Some(Finding::value(
            at.clone(),
            "only one of at_s, at_step, at_epoch and at_start can say when this happens",
        )),
    }
}

fn no_moment(fault: &FaultSpec, at: &KeyPath) -> Option<Finding> {
    let given = [
        ("at_s", fault.at_s.is_some()),
        ("at_step", fault.at_step.is_some()),
        ("at_epoch", fault.at_epoch.is_some()),
        ("at_start", fault.at_start),
    ];
    let (key, _) = given.into_iter().find(|(_, given)| *given)?;
    let reason = "chance decides when this happens";
    Some(Finding::key(at.key(key), reason).note("a [[fault]] has a time of its own"))
}

/// Action, target and the other keys fit together.
fn fits(fault: &FaultSpec, scenario: &Scenario, at: &KeyPath) -> Vec<Finding> {
    let mut findings = misplaced(fault, at);
    findings.extend(lasts(fault, at));
    if fault.target.is_coordinator() {
        findings.extend(fits_coordinator(fault, scenario, at));
    }
    if fault.action == Action::Pause && fault.target.is_node() {
        let reason = "pause happens to workers and coordinators";
        findings.push(
            Finding::value(at.key("target"), reason)
                .note("set action = \"partition\" for a node of which nothing arrives"),
        );
    }
    if fault.action == Action::ReplaceDisk {
        findings.extend(fits_disk_replacement(fault, scenario, at));
    }
    let is_slow = fault.action == Action::Slow;
    if is_slow && fault.delay_ms.is_none() && fault.bytes_per_s.is_none() {
        findings.push(
            Finding::value(at.clone(), "it is not said how slow the links are")
                .note("set delay_ms, bytes_per_s or both"),
        );
    }
    findings
}

/// What lasts has an end, and what doesn't has none.
fn lasts(fault: &FaultSpec, at: &KeyPath) -> Option<Finding> {
    let action = fault.action;
    match action {
        Action::Pause
        | Action::Partition
        | Action::Slow
        | Action::FillDisk
        | Action::UrgentJob
        | Action::Drain => {
            fault.for_s.is_none().then(|| {
                Finding::value(at.clone(), format!("{action} needs an end"))
                    .note("set for_s, in seconds: nobody may be there to end it, and the job may wait for that")
            })
        }
        Action::Kill | Action::Resume | Action::DamageCheckpoint | Action::Add | Action::ReplaceDisk => {
            let key = || Finding::key(at.key("for_s"), format!("{action} does not last"));
            fault.for_s.is_some().then(key)
        }
    }
}

/// Keys that only go with others.
fn misplaced(fault: &FaultSpec, at: &KeyPath) -> Vec<Finding> {
    let is = |action| fault.action == action;
    let slow = "action = \"slow\"";
    let keys = [
        ("delay_ms", fault.delay_ms.is_some(), is(Action::Slow), slow),
        (
            "bytes_per_s",
            fault.bytes_per_s.is_some(),
            is(Action::Slow),
            slow,
        ),
        (
            "links",
            fault.links != Links::All,
            is(Action::Slow) || is(Action::Partition),
            "action = \"partition\" and action = \"slow\"",
        ),
        (
            "leave_mib",
            fault.leave_mib.is_some(),
            is(Action::FillDisk),
            "action = \"fill_disk\"",
        ),
        (
            "workers",
            fault.workers.is_some(),
            is(Action::UrgentJob),
            "action = \"urgent_job\"",
        ),
        (
            "rank",
            fault.rank.is_some(),
            fault.target == Target::Worker,
            "target = \"worker\"",
        ),
        (
            "node",
            fault.node.is_some(),
            fault.target == Target::Node,
            "target = \"node\"",
        ),
    ];
    let misplaced = keys.into_iter().filter(|(_, set, fits, _)| *set && !fits);
    misplaced
        .map(|(key, _, _, with)| Finding::key(at.key(key), format!("only goes with {with}")))
        .collect()
}

fn fits_disk_replacement(fault: &FaultSpec, scenario: &Scenario, at: &KeyPath) -> Option<Finding> {
    if fault.target == Target::AllWorkers {
        let finding = Finding::value(at.key("target"), "disks are replaced one at a time");
        return Some(finding.note("write one fault for each node"));
    }
    scenario.fills_disk().then(|| {
        let reason = "replace_disk needs a disk for each node, and with fill_disk they share one";
        Finding::value(at.key("action"), reason).note("use two scenarios")
    })
}

fn fits_coordinator(fault: &FaultSpec, scenario: &Scenario, at: &KeyPath) -> Option<Finding> {
    match fault.action {
        Action::Kill | Action::Pause | Action::Partition => {}
        Action::Resume
        | Action::Slow
        | Action::DamageCheckpoint
        | Action::FillDisk
        | Action::Drain
        | Action::UrgentJob
        | Action::ReplaceDisk
        | Action::Add => {
            let reason = format!("{} happens to nodes, not to coordinators", fault.action);
            return Some(Finding::value(at.key("target"), reason));
        }
    }
    if fault.action == Action::Partition && fault.links != Links::All {
        let reason = "only goes with nodes: a coordinator is cut off from all others";
        return Some(Finding::key(at.key("links"), reason));
    }
    let alone = scenario.cluster.is_some_and(|size| size.coordinators == 1);
    (alone && fault.target == Target::Follower).then(|| {
        Finding::value(
            at.key("target"),
            "a cluster with one coordinator has no follower",
        )
    })
}

/// garde's check of a digest.
#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "the signature is garde's"
)]
pub(super) fn sha256(text: &str, (): &()) -> garde::Result {
    let is_digest = text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    match is_digest {
        true => Ok(()),
        false => Err(garde::Error::new("a SHA-256 has 64 hexadecimal digits")),
    }
}
