//! Builds clusters with jobs that run a command.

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

pub(super) fn cluster(version: ClusterVersion) -> Scenario {
    Scenario {
        cluster: Cluster::at_version(version),
        id: job("show-1"),
    }
}

pub(super) fn add_node(scenario: &mut Scenario, name: &str, labels: &[(&str, &str)]) {
    let mut offer = offer(2);
    for (label, value) in labels {
        offer.labels.insert((*label).into(), (*value).into());
    }
    let agent = agent(name, 1);
    scenario.apply_ok(Command::RegisterNode { agent, offer });
}

pub(super) fn submit_command(scenario: &mut Scenario, workers: u32, keys: &str) -> JobId {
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
pub(super) fn chosen_node(scenario: &Scenario, id: &JobId) -> Option<String> {
    match decide(&scenario.cluster, scenario.cluster.job(id).unwrap()) {
        Decision::Place(slots) => Some(slots[0].0.to_string()),
        Decision::Wait(_) => None,
    }
}

pub(super) fn end_worker(scenario: &mut Scenario, id: &JobId, index: u32, cause: ExitCause) {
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
pub(super) fn has_failed_for_good(scenario: &mut Scenario, id: &JobId) -> bool {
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
