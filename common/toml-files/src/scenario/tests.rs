//! Tests of chaos scenario files and their validation.

use std::path::Path;

use convoy_common::document;

use super::*;

const VALID: &str = r#"name = "everything"

[cluster]
nodes = 4

[job]
spec = "job.toml"
workers = 4

[[fault]]
at_s = 5
action = "kill"
rank = 1

[[fault]]
at_epoch = 2
action = "slow"
target = "node"
for_s = 3
delay_ms = 50

[random]
mean_between_s = 2.5
for_s = 60
faults = [{ action = "kill" }, { action = "pause", target = "leader", for_s = 4 }]

[short]
epochs = 4
until_s = 4
"#;

/// Replaces `line` in the valid scenario and checks the resulting problems.
#[track_caller]
fn check(line: &str, replacement: &str, expected: &[&str]) {
    assert_eq!(VALID.matches(line).count(), 1, "{line}");
    let actual = match Scenario::parse(&VALID.replace(line, replacement), "chaos.toml") {
        Ok(_) => Vec::new(),
        Err(errors) => errors
            .diagnostics()
            .iter()
            .map(|problem| {
                let place = problem.place.as_ref().unwrap();
                let (line, column) = (place.line.unwrap(), place.column.unwrap());
                let key = place.key.as_deref().unwrap_or_default();
                format!("{line}:{column} {key}: {}", problem.headline)
            })
            .collect(),
    };
    assert_eq!(actual, expected);
}

#[test]
fn scenario_is_read_with_its_defaults() {
    let mut scenario = Scenario::parse(VALID, "chaos.toml").unwrap();
    let size = ClusterSize {
        coordinators: 3,
        nodes: 4,
        slots: 1,
    };
    assert_eq!(scenario.cluster, Some(size));
    assert_eq!(scenario.fault[0].target, Target::Worker);
    assert_eq!(scenario.fault[1].duration_ms(), 3_000);
    assert!(scenario.checks.reference);
    document::resolve_paths(&mut scenario, Path::new("/scenarios"));
    assert_eq!(
        scenario.job.spec.as_deref(),
        Some(Path::new("/scenarios/job.toml"))
    );
}

#[test]
fn short_form_drops_late_faults() {
    let scenario = Scenario::parse(VALID, "chaos.toml").unwrap().shortened();
    assert_eq!(scenario.job.epochs, Some(4));
    let actions: Vec<_> = scenario.fault.iter().map(|fault| fault.action).collect();
    assert_eq!(actions, [Action::Slow], "the first comes too late");
    assert_eq!(scenario.random.unwrap().for_s, 4.0);
}

#[test]
fn misspelt_names_get_a_suggestion() {
    check(
        "target = \"node\"",
        "target = \"nod\"",
        &["18:10 fault[1].target: unknown name \"nod\"; did you mean \"node\"?"],
    );
    check(
        "mean_between_s",
        "mean_between",
        &["23:1 random.mean_between: unknown key; did you mean `mean_between_s`?"],
    );
}

#[test]
fn scheduled_faults_need_one_trigger_and_random_faults_none() {
    check(
        "at_s = 5\n",
        "",
        &["10:1 fault[0]: the fault has no start time"],
    );
    check(
        "at_s = 5\n",
        "at_s = 5\nat_step = 7\n",
        &["10:1 fault[0]: only one of at_s, at_step, at_epoch and at_start may be set"],
    );
    check(
        "{ action = \"kill\" }",
        "{ action = \"kill\", at_s = 1 }",
        &["25:30 random.faults[0].at_s: a random fault can't have a start time"],
    );
}

#[test]
fn keys_of_a_fault_must_fit_its_action_and_target() {
    check("for_s = 3\n", "", &["15:1 fault[1]: slow needs a duration"]);
    check(
        "delay_ms = 50\n",
        "",
        &["15:1 fault[1]: action = \"slow\" needs a delay or a bandwidth limit"],
    );
    check(
        "rank = 1\n",
        "leave_mib = 1\nfor_s = 1\n",
        &[
            "13:1 fault[0].leave_mib: only applies to action = \"fill_disk\"",
            "14:1 fault[0].for_s: kill does not take a duration",
        ],
    );
    check(
        "target = \"node\"",
        "target = \"leader\"",
        &["18:10 fault[1].target: slow applies to nodes, not to coordinators"],
    );
}

#[test]
fn unsupported_faults_are_rejected_at_parse_time() {
    let leader = |fault: &str| format!("target = \"leader\"\n{fault}");
    check(
        "action = \"kill\"\nrank = 1",
        &leader("action = \"resume\""),
        &["12:10 fault[0].target: resume applies to nodes, not to coordinators"],
    );
    check(
        "action = \"kill\"\nrank = 1",
        &leader("action = \"partition\"\nfor_s = 1\nlinks = \"workers\""),
        &[
            "15:1 fault[0].links: only applies to nodes, because a partitioned coordinator always loses all links",
        ],
    );
    check(
        "action = \"kill\"\nrank = 1",
        "action = \"drain\"",
        &["10:1 fault[0]: drain needs a duration"],
    );
    check(
        "for_s = 3\n",
        "for_s = 3601\n",
        &["19:9 fault[1].for_s: must be from 0.1 to 3600.0 (got 3601)"],
    );
}

#[test]
fn cluster_needs_enough_slots_and_an_odd_coordinator_count() {
    check(
        "nodes = 4",
        "nodes = 3",
        &["8:11 job.workers: more workers (4) than the cluster has slots (3)"],
    );
    check(
        "nodes = 4",
        "nodes = 4\ncoordinators = 2",
        &["5:16 cluster.coordinators: 2 coordinators tolerate no more failures than 1"],
    );
}

#[test]
fn scenario_without_faults_is_refused() {
    let error = Scenario::parse("name = \"calm\"", "chaos.toml").unwrap_err();
    assert!(error.to_string().contains("has no faults"), "{error}");
}

#[test]
fn shape_check_supports_the_scenario_schema() {
    assert!(document::is_schema_supported::<Scenario>());
}

#[test]
fn disks_are_neither_replaced_all_at_once_nor_when_they_are_shared() {
    let replace = "name = 'x'\n[[fault]]\nat_s = 1\naction = 'replace_disk'\n";
    let fill = "[[fault]]\nat_s = 1\naction = 'fill_disk'\nfor_s = 1";
    for (extra, reason) in [
        ("target = 'all_workers'", "one node at a time"),
        (fill, "share a disk"),
    ] {
        let error = Scenario::parse(&format!("{replace}{extra}"), "chaos.toml").unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}

#[test]
fn faults_of_workers_need_a_worker_and_their_own_keys() {
    let slow = "action = \"slow\"\ntarget = \"node\"\nfor_s = 3\ndelay_ms = 50";
    let fault = |action: &str, key: &str| {
        format!("action = \"{action}\"\ntarget = \"node\"\nfor_s = 3\n{key}")
    };
    check(slow, &fault("throttle", "percent = 20"), &[]);
    check(slow, &fault("spot_notice", "undefended = true"), &[]);
    check(
        slow,
        &fault("throttle", ""),
        &["15:1 fault[1]: throttle needs a strength"],
    );
    check(
        slow,
        &fault("hang", ""),
        &["18:10 fault[1].target: hang only applies to workers"],
    );
    check(
        slow,
        &fault("spot_notice", "percent = 20"),
        &["20:1 fault[1].percent: only applies to action = \"throttle\""],
    );
}
