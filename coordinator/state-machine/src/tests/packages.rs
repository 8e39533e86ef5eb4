//! Tests of the nodes that jobs with their own packages get.

use convoy_common::exit::ExitCause;
use convoy_common::ids::{JobId, WorkerId};
use convoy_common::scheduling::JobRequest;
use convoy_common::spec::JobSpec;

use super::fixtures::*;
use crate::command::{Command, RunChange};
use crate::job::ExitReport;
use crate::spec::StoredSpec;
use crate::version::ClusterVersion;
use crate::{Cluster, Outcome, runs};

const NO_UV: (&str, &str) = ("convoy/uv", "no");

fn cluster(version: ClusterVersion) -> Scenario {
    Scenario {
        cluster: Cluster::at_version(version),
        id: job("show-1"),
    }
}

fn add_node(scenario: &mut Scenario, name: &str, labels: &[(&str, &str)]) {
    let mut offer = offer(2);
    for (label, value) in labels {
        offer.labels.insert((*label).into(), (*value).into());
    }
    let agent = agent(name, 1);
    scenario.apply_ok(Command::RegisterNode { agent, offer });
}

fn submit_command(scenario: &mut Scenario, workers: u32, keys: &str) -> JobId {
    let text = format!("name = 'show'\ncommand.arguments = ['true']\n{keys}");
    let spec = JobSpec::parse(&text, "show.toml").unwrap();
    let mut request = JobRequest::default();
    request.require_packages(spec.packages.as_ref());
    let spec = StoredSpec::new(&spec).unwrap();
    let Outcome::Submitted(id) = scenario.apply_ok(Command::SubmitJob {
        request,
        spec,
        workers,
    }) else {
        panic!("it is a submission");
    };
    id
}

/// The node on which the scheduler would start the job's first worker.
fn chosen_node(scenario: &Scenario, id: &JobId) -> Option<String> {
    match decide(&scenario.cluster, scenario.cluster.job(id).unwrap()) {
        Decision::Place(slots) => Some(slots[0].0.to_string()),
        Decision::Wait(_) => None,
    }
}

fn end_worker(scenario: &mut Scenario, id: &JobId, index: u32, cause: ExitCause) {
    let job = scenario.cluster.job(id).unwrap();
    let worker = job.worker_ref(WorkerId(index)).unwrap();
    let agent = agent(job.workers[&WorkerId(index)].node.as_str(), 1);
    let exit_report = ExitReport {
        cause: Some(cause),
        clean: cause == ExitCause::Completed,
        pid: u32::from(cause != ExitCause::NotStarted),
        ..sigkill_report()
    };
    scenario.apply_ok(Command::WorkerEnded {
        agent,
        worker,
        exit_report,
    });
}

/// Applies what the leader decides about a run that has ended, and returns whether the job failed.
fn has_failed_for_good(scenario: &mut Scenario, id: &JobId) -> bool {
    let command = runs::decide(&scenario.cluster, scenario.cluster.job(id).unwrap(), 0).unwrap();
    let is_failure = matches!(
        command,
        Command::ChangeRun {
            change: RunChange::Fail { .. },
            ..
        }
    );
    scenario.apply_ok(command);
    is_failure
}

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
    for (version, expected) in [
        (ClusterVersion::COMMAND_JOBS, vec!["a"]),
        (ClusterVersion::NEWEST, vec!["a", "b", "c"]),
    ] {
        let mut scenario = cluster(version);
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
        assert_eq!(tried, expected);
        assert!(scenario.cluster.job(&id).unwrap().phase.is_over());
    }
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
