//! Tests of which member losses count against a job, and what resets the count.

use convoy_common::diagnostic::Code;
use convoy_common::exit::{ExitCause, MemoryLimit};
use convoy_common::ids::{StepIndex, WorkerId};

use super::fixtures::*;
use crate::Rejection;
use crate::command::Command;
use crate::job::ExitReport;
use crate::version::ClusterVersion;

const OOM: ExitCause = ExitCause::OutOfMemory(MemoryLimit::Kernel);

fn training(version: ClusterVersion) -> Scenario {
    let mut scenario = Scenario::training();
    scenario.apply_ok(Command::SetClusterVersion { version });
    scenario
}

fn worker_exit(scenario: &Scenario, worker: u32, cause: ExitCause) -> Command {
    Command::WorkerEnded {
        agent: agent("a", 1),
        worker: scenario.job().worker_ref(WorkerId(worker)).unwrap(),
        exit_report: ExitReport {
            cause: Some(cause),
            ..sigkill_report()
        },
    }
}

/// Ends and replaces these workers, and forms the next generation at step `start`.
fn lose_and_replace(scenario: &mut Scenario, workers: &[u32], cause: ExitCause, start: u64) {
    for worker in workers {
        scenario.apply_ok(worker_exit(scenario, *worker, cause));
    }
    let job = scenario.id.clone();
    let placements = replacements(&scenario.cluster, scenario.job());
    scenario.apply_ok(Command::ReplaceWorkers { job, placements });
    let next_attempt = |scenario: &Scenario| scenario.job().newest_attempt().counter + 1;
    if StepIndex(start) < scenario.job().newest_generation().unwrap().start {
        scenario.apply_ok(Command::RestoreFrom {
            job: scenario.id.clone(),
            current: scenario.job().current_generation(),
            attempt: attempt(next_attempt(scenario)),
            checkpoint: None,
            reason: "all were lost".to_owned(),
        });
    }
    scenario.apply_ok(Command::FormGeneration(formation(
        scenario.job(),
        next_attempt(scenario),
        start,
    )));
}

/// (losses, out-of-memory losses) since the last progress.
fn counts(scenario: &Scenario) -> Option<(u32, u32)> {
    let losses = scenario.job().losses_without_progress();
    losses.map(|losses| (losses.count, losses.out_of_memory))
}

#[test]
fn generation_counts_once_and_a_new_step_resets_the_count() {
    let mut scenario = training(ClusterVersion::PORTABLE);
    lose_and_replace(&mut scenario, &[0, 1], OOM, 0);
    lose_and_replace(&mut scenario, &[1], ExitCause::Killed, 0);
    assert_eq!(counts(&scenario), Some((2, 1)));
    assert_eq!(
        scenario.job().crashes,
        None,
        "neither says anything of the data"
    );
    lose_and_replace(&mut scenario, &[1], OOM, 1);
    assert_eq!(counts(&scenario), None);
}

#[test]
fn losses_while_catching_up_after_a_rollback_do_not_count() {
    let mut scenario = training(ClusterVersion::PORTABLE);
    lose_and_replace(&mut scenario, &[0], ExitCause::Killed, 100);
    lose_and_replace(&mut scenario, &[0, 1], ExitCause::Killed, 0);
    for step in 1..30 {
        lose_and_replace(&mut scenario, &[0], ExitCause::Killed, step);
    }
    assert_eq!(counts(&scenario), Some((2, 0)));
}

#[test]
fn repeated_out_of_memory_at_the_same_step_fails_the_job() {
    let mut scenario = training(ClusterVersion::PORTABLE);
    let failure = |scenario: &Scenario| {
        scenario
            .job()
            .losses_without_progress()?
            .memory_failure(scenario.job())
    };
    for _ in 0..3 {
        assert_eq!(failure(&scenario), None);
        lose_and_replace(&mut scenario, &[0], OOM, 10);
        lose_and_replace(&mut scenario, &[1], OOM, 0);
    }
    let failure = failure(&scenario).unwrap();
    assert_eq!(failure.code, Code::OUT_OF_MEMORY);
    for fragment in ["after step 10", "training.data_shards"] {
        assert!(failure.to_string().contains(fragment), "{failure}");
    }
}

#[test]
fn typed_exit_cause_overrides_the_description_and_needs_its_cluster_version() {
    let mut scenario = training(ClusterVersion::RESUMABLE);
    let crash = worker_exit(&scenario, 0, ExitCause::Crashed);
    let too_early = Rejection::ClusterVersionNeeded {
        needed: ClusterVersion::PORTABLE,
        committed: ClusterVersion::RESUMABLE,
    };
    scenario.assert_rejected(crash.clone(), &too_early);
    scenario.apply_ok(worker_exited(worker(&scenario.id, 1, 2)));
    assert_eq!(
        (&scenario.job().crashes, &scenario.job().member_losses),
        (&None, &None)
    );
    let version = ClusterVersion::PORTABLE;
    scenario.apply_ok(Command::SetClusterVersion { version });
    scenario.apply_ok(crash);
    assert!(scenario.job().crashes.is_some(), "although it says SIGKILL");
}
