//! Cross-field validation of a `convoy chaos` scenario: cluster size, and each fault's trigger,
//! action and target.

use convoy_common::document::{Finding, KeyPath};
use convoy_common::scheduling::WorkerRange;

use super::{Action, FaultSpec, Links, Scenario, Target};

/// Returns all violations. Every check must tolerate out-of-range values.
pub(super) fn check(scenario: &Scenario) -> Vec<Finding> {
    let mut findings = Vec::new();
    findings.extend(check_cluster(scenario));
    findings.extend(check_has_faults(scenario));
    findings.extend(check_worker_range(scenario));
    for (index, fault) in scenario.fault.iter().enumerate() {
        let fault_path = path("fault").index(index);
        findings.extend(check_one_trigger(fault, &fault_path));
        findings.extend(check_fault(fault, scenario, &fault_path));
    }
    let random = scenario.random.iter().flat_map(|random| &random.faults);
    for (index, fault) in random.enumerate() {
        let fault_path = path("random.faults").index(index);
        findings.extend(check_no_trigger(fault, &fault_path));
        findings.extend(check_fault(fault, scenario, &fault_path));
    }
    findings
}

fn path(text: &str) -> KeyPath {
    KeyPath::parse(text)
}

fn check_cluster(scenario: &Scenario) -> Vec<Finding> {
    let workers = scenario.job.workers;
    let Some(size) = scenario.cluster else {
        return Vec::new();
    };
    let mut findings = Vec::new();
    if size.coordinators.is_multiple_of(2) {
        let reason = format!(
            "{} coordinators tolerate no more failures than {}",
            size.coordinators,
            size.coordinators.saturating_sub(1)
        );
        findings.push(Finding::value(path("cluster.coordinators"), reason).note("use 1, 3 or 5"));
    }
    let slots = size.nodes.saturating_mul(size.slots);
    if workers > slots {
        let reason = format!("more workers ({workers}) than the cluster has slots ({slots})");
        findings.push(
            Finding::value(path("job.workers"), reason)
                .or_at(path("cluster.nodes"))
                .or_at(path("cluster.slots"))
                .or_at(path("cluster")),
        );
    }
    findings
}

fn check_worker_range(scenario: &Scenario) -> Option<Finding> {
    let workers = WorkerRange {
        min: scenario.job.min_workers,
        max: scenario.job.workers,
    };
    let error = workers.validated().err()?;
    Some(Finding::value(path("job.min_workers"), error.to_string()))
}

fn check_has_faults(scenario: &Scenario) -> Option<Finding> {
    (scenario.fault.is_empty() && scenario.random.is_none()).then(|| {
        Finding::value(path("fault"), "the scenario has no faults")
            .note("add a [[fault]], or [random]")
    })
}

fn check_one_trigger(fault: &FaultSpec, fault_path: &KeyPath) -> Option<Finding> {
    let is_set = [
        fault.at_s.is_some(),
        fault.at_step.is_some(),
        fault.at_epoch.is_some(),
        fault.at_start,
    ];
    match is_set.iter().filter(|is_set| **is_set).count() {
        1 => None,
        0 => Some(
            Finding::value(fault_path.clone(), "the fault has no start time")
                .note("set one of at_s, at_step, at_epoch, at_start"),
        ),
        _ => Some(Finding::value(
            fault_path.clone(),
            "only one of at_s, at_step, at_epoch and at_start may be set",
        )),
    }
}

fn check_no_trigger(fault: &FaultSpec, fault_path: &KeyPath) -> Option<Finding> {
    let is_set = [
        ("at_s", fault.at_s.is_some()),
        ("at_step", fault.at_step.is_some()),
        ("at_epoch", fault.at_epoch.is_some()),
        ("at_start", fault.at_start),
    ];
    let (key, _) = is_set.into_iter().find(|(_, is_set)| *is_set)?;
    let reason = "a random fault can't have a start time";
    Some(Finding::key(fault_path.key(key), reason).note("use a [[fault]] to set a start time"))
}

/// Checks that a fault's action, target and other keys are compatible.
fn check_fault(fault: &FaultSpec, scenario: &Scenario, fault_path: &KeyPath) -> Vec<Finding> {
    let mut findings = check_action_keys(fault, fault_path);
    findings.extend(check_target_keys(fault, fault_path));
    findings.extend(check_duration(fault, fault_path));
    if fault.target.is_coordinator() {
        findings.extend(check_coordinator_fault(fault, scenario, fault_path));
    }
    if fault.action == Action::Pause && fault.target.is_node() {
        let reason = "pause only applies to workers and coordinators";
        findings.push(
            Finding::value(fault_path.key("target"), reason)
                .note("set action = \"partition\" to make a node unreachable"),
        );
    }
    if fault.action == Action::ReplaceDisk {
        findings.extend(check_disk_replacement(fault, scenario, fault_path));
    }
    findings.extend(check_worker_fault(fault, fault_path));
    let is_slow = fault.action == Action::Slow;
    if is_slow && fault.delay_ms.is_none() && fault.bytes_per_s.is_none() {
        findings.push(
            Finding::value(
                fault_path.clone(),
                "action = \"slow\" needs a delay or a bandwidth limit",
            )
            .note("set delay_ms, bytes_per_s or both"),
        );
    }
    findings
}

/// Checks the actions that change how a worker computes.
fn check_worker_fault(fault: &FaultSpec, fault_path: &KeyPath) -> Option<Finding> {
    let action = fault.action;
    if action == Action::Throttle && fault.percent.is_none() {
        let finding = Finding::value(fault_path.clone(), "throttle needs a strength");
        return Some(finding.note("set percent, such as 50 for half the speed"));
    }
    let needs_worker = [Action::Hang, Action::WrongGradient, Action::GpuFault].contains(&action);
    (needs_worker && fault.target.is_node()).then(|| {
        let reason = format!("{action} only applies to workers");
        Finding::value(fault_path.key("target"), reason).note("use rank to select a worker")
    })
}

/// Lasting actions require `for_s`, and instantaneous ones forbid it.
fn check_duration(fault: &FaultSpec, fault_path: &KeyPath) -> Option<Finding> {
    let action = fault.action;
    match action {
        Action::Pause
        | Action::Partition
        | Action::Slow
        | Action::FillDisk
        | Action::UrgentJob
        | Action::Hang
        | Action::WrongGradient
        | Action::Throttle
        | Action::GpuFault
        | Action::SpotNotice
        | Action::BucketOutage
        | Action::Drain => fault.for_s.is_none().then(|| {
            Finding::value(fault_path.clone(), format!("{action} needs a duration"))
                .note("set for_s, in seconds: otherwise the job may wait forever")
        }),
        Action::Kill
        | Action::Resume
        | Action::DamageCheckpoint
        | Action::Add
        | Action::ReplaceDisk => {
            let key = || {
                Finding::key(
                    fault_path.key("for_s"),
                    format!("{action} does not take a duration"),
                )
            };
            fault.for_s.is_some().then(key)
        }
    }
}

/// Reports keys that require a different action.
fn check_action_keys(fault: &FaultSpec, fault_path: &KeyPath) -> Vec<Finding> {
    let action_is = |action| fault.action == action;
    let slow = "action = \"slow\"";
    let keys = [
        (
            "delay_ms",
            fault.delay_ms.is_some(),
            action_is(Action::Slow),
            slow,
        ),
        (
            "bytes_per_s",
            fault.bytes_per_s.is_some(),
            action_is(Action::Slow),
            slow,
        ),
        (
            "links",
            fault.links != Links::All,
            action_is(Action::Slow) || action_is(Action::Partition),
            "action = \"partition\" and action = \"slow\"",
        ),
        (
            "leave_mib",
            fault.leave_mib.is_some(),
            action_is(Action::FillDisk),
            "action = \"fill_disk\"",
        ),
        (
            "workers",
            fault.workers.is_some(),
            action_is(Action::UrgentJob),
            "action = \"urgent_job\"",
        ),
        (
            "percent",
            fault.percent.is_some(),
            action_is(Action::Throttle),
            "action = \"throttle\"",
        ),
        (
            "undefended",
            fault.undefended,
            [Action::GpuFault, Action::SpotNotice, Action::BucketOutage].contains(&fault.action),
            "the actions gpu_fault, spot_notice and bucket_outage",
        ),
    ];
    misplaced_keys(&keys, fault_path)
}

/// Reports keys that require a different target.
fn check_target_keys(fault: &FaultSpec, fault_path: &KeyPath) -> Vec<Finding> {
    let keys = [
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
    misplaced_keys(&keys, fault_path)
}

/// Each of `keys` is a name, whether it is set, whether it is allowed, and what it requires.
fn misplaced_keys(keys: &[(&str, bool, bool, &str)], fault_path: &KeyPath) -> Vec<Finding> {
    let misplaced = keys
        .iter()
        .filter(|(_, is_set, is_allowed, _)| *is_set && !is_allowed);
    misplaced
        .map(|(key, _, _, requirement)| {
            Finding::key(
                fault_path.key(key),
                format!("only applies to {requirement}"),
            )
        })
        .collect()
}

fn check_disk_replacement(
    fault: &FaultSpec,
    scenario: &Scenario,
    fault_path: &KeyPath,
) -> Option<Finding> {
    if fault.target == Target::AllWorkers {
        let finding = Finding::value(
            fault_path.key("target"),
            "replace_disk can only target one node at a time",
        );
        return Some(finding.note("write one fault for each node"));
    }
    scenario.fills_disk().then(|| {
        let reason = "replace_disk can't be used with fill_disk, which makes nodes share a disk";
        Finding::value(fault_path.key("action"), reason).note("use two scenarios")
    })
}

fn check_coordinator_fault(
    fault: &FaultSpec,
    scenario: &Scenario,
    fault_path: &KeyPath,
) -> Option<Finding> {
    match fault.action {
        Action::Kill | Action::Pause | Action::Partition => {}
        Action::Resume
        | Action::Slow
        | Action::DamageCheckpoint
        | Action::FillDisk
        | Action::Drain
        | Action::UrgentJob
        | Action::ReplaceDisk
        | Action::Hang
        | Action::WrongGradient
        | Action::Throttle
        | Action::GpuFault
        | Action::SpotNotice
        | Action::BucketOutage
        | Action::Add => {
            let reason = format!("{} applies to nodes, not to coordinators", fault.action);
            return Some(Finding::value(fault_path.key("target"), reason));
        }
    }
    if fault.action == Action::Partition && fault.links != Links::All {
        let reason =
            "only applies to nodes, because a partitioned coordinator always loses all links";
        return Some(Finding::key(fault_path.key("links"), reason));
    }
    let has_one_coordinator = scenario.cluster.is_some_and(|size| size.coordinators == 1);
    (has_one_coordinator && fault.target == Target::Follower).then(|| {
        Finding::value(
            fault_path.key("target"),
            "a cluster with one coordinator has no follower",
        )
    })
}

/// garde validator for a SHA-256 in hexadecimal.
pub(super) fn sha256(text: &str, (): &()) -> garde::Result {
    let is_digest = text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    match is_digest {
        true => Ok(()),
        false => Err(garde::Error::new(
            "must be a SHA-256 hash of 64 hexadecimal digits",
        )),
    }
}
