//! Tests of when a command on several nodes restarts.

use convoy_common::exit::ExitCause;
use convoy_common::ids::JobId;

use super::command_fixtures::*;
use super::fixtures::*;
use crate::command::Command;
use crate::version::ClusterVersion;

/// A command that has failed on the nodes a and b, and is queued again after `fault`. Both of its
/// workers would fit on a.
fn queued_after(fault: Command, cause_on_b: ExitCause) -> (Scenario, JobId) {
    let mut scenario = cluster(ClusterVersion::NEWEST);
    for name in ["a", "b"] {
        add_node(&mut scenario, name, &[]);
    }
    let id = submit_command(&mut scenario, 2, "command.max_restarts = 1");
    scenario.apply_ok(place_workers(&id, &[("a", 0), ("b", 0)]));
    end_worker(&mut scenario, &id, 0, ExitCause::Killed);
    end_worker(&mut scenario, &id, 1, cause_on_b);
    scenario.apply_ok(fault);
    assert!(!has_failed_for_good(&mut scenario, &id));
    (scenario, id)
}

#[test]
fn restart_waits_for_an_unreachable_node_until_it_is_forgotten() {
    let (mut scenario, id) = queued_after(node_lost("b", 1), ExitCause::Killed);
    assert_eq!(chosen_node(&scenario, &id), None);
    let reason = status_message(&scenario.cluster, &id);
    assert!(reason.contains("`convoy forget b`"), "{reason}");

    scenario.apply_ok(Command::RemoveNode { node: node("b") });
    assert_eq!(chosen_node(&scenario, &id).unwrap(), "a");
}

#[test]
fn restart_waits_for_an_agent_that_is_shutting_down_until_it_returns() {
    let shutdown = Command::AgentLeaves {
        agent: agent("b", 1),
        reason: "SIGTERM".to_owned(),
    };
    let (mut scenario, id) = queued_after(shutdown, ExitCause::Killed);
    assert_eq!(chosen_node(&scenario, &id), None);
    let reason = status_message(&scenario.cluster, &id);
    assert!(reason.contains("waiting for node b"), "{reason}");

    scenario.apply_ok(register("b", 2, 2));
    assert_eq!(chosen_node(&scenario, &id).unwrap(), "a");
}

#[test]
fn restart_does_not_wait_for_a_node_on_which_nothing_started() {
    let (scenario, id) = queued_after(node_lost("b", 1), ExitCause::NotStarted);
    assert_eq!(chosen_node(&scenario, &id).unwrap(), "a");
}
