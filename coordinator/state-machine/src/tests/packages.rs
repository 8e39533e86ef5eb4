//! Tests of the nodes that jobs with their own packages get.

use convoy_common::exit::ExitCause;

use super::command_fixtures::*;
use super::fixtures::*;
use crate::version::ClusterVersion;

const NO_UV: (&str, &str) = ("convoy/uv", "no");

#[test]
fn job_with_packages_waits_for_uv_and_takes_a_node_whose_agent_does_not_say() {
    let mut scenario = cluster(ClusterVersion::NEWEST);
    add_node(&mut scenario, "a", &[NO_UV]);
    let id = submit_command(&mut scenario, 1, "packages.file = 'uv.lock'");
    let reason = status_message(&scenario.cluster, &id);
    assert!(reason.contains("waiting for a node with uv"), "{reason}");
    let plain = submit_command(&mut scenario, 1, "");
    assert_eq!(chosen_node(&scenario, &plain).unwrap(), "a");

    add_node(&mut scenario, "older", &[]);
    assert_eq!(chosen_node(&scenario, &id).unwrap(), "older");
}

#[test]
fn job_waits_for_a_node_with_at_least_its_platform() {
    let mut scenario = cluster(ClusterVersion::NEWEST);
    add_node(&mut scenario, "a", &[("convoy/platform", "manylinux_2_31")]);
    let keys = "packages = { file = 'uv.lock', platform = 'manylinux_2_35' }";
    let id = submit_command(&mut scenario, 1, keys);
    let reason = status_message(&scenario.cluster, &id);
    assert!(reason.contains("manylinux_2_35"), "{reason}");

    add_node(&mut scenario, "b", &[("convoy/platform", "manylinux_2_39")]);
    assert_eq!(chosen_node(&scenario, &id).unwrap(), "b");
}

#[test]
fn command_that_cannot_install_its_packages_tries_three_nodes() {
    let mut scenario = cluster(ClusterVersion::NEWEST);
    for name in ["a", "b", "c", "d"] {
        add_node(&mut scenario, name, &[]);
    }
    let id = submit_command(&mut scenario, 1, "packages.file = 'uv.lock'");
    let mut tried = Vec::new();
    while let Some(name) = chosen_node(&scenario, &id) {
        scenario.apply_ok(place_workers(&id, &[(&name, 0)]));
        tried.push(name);
        end_worker(&mut scenario, &id, 0, ExitCause::NotStarted);
        if has_failed_for_good(&mut scenario, &id) {
            break;
        }
    }
    assert_eq!(tried, ["a", "b", "c"]);
    assert!(scenario.cluster.job(&id).unwrap().phase.is_over());
}

#[test]
fn command_that_has_run_anywhere_is_not_tried_on_another_node() {
    let mut scenario = cluster(ClusterVersion::NEWEST);
    for name in ["a", "b", "c"] {
        add_node(&mut scenario, name, &[]);
    }
    let id = submit_command(&mut scenario, 2, "packages.file = 'uv.lock'");
    scenario.apply_ok(place_workers(&id, &[("a", 0), ("b", 0)]));
    end_worker(&mut scenario, &id, 0, ExitCause::Completed);
    end_worker(&mut scenario, &id, 1, ExitCause::NotStarted);
    assert!(has_failed_for_good(&mut scenario, &id));
}
