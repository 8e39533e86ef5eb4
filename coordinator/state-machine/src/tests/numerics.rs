//! Tests of workers whose results are not bit-identical: node exclusion, and the last verified
//! step.

use std::num::NonZeroU32;

use convoy_common::ids::{Generation, SlotIndex, StepIndex, WorkerId};
use convoy_common::script::ScriptFingerprint;

use super::fixtures::*;
use crate::Rejection;
use crate::command::{Command, Formation, Outcome, PlannedFormation};
use crate::job::Job;
use crate::numerics::NumericsClass;
use crate::version::ClusterVersion;

/// Two workers of one class train on node `a`; node `b` has a free slot.
fn training() -> Scenario {
    let mut scenario = Scenario::placed();
    let version = ClusterVersion::ELASTIC;
    scenario.apply_ok(Command::SetClusterVersion { version });
    scenario.apply_ok(Command::FormGeneration(Formation {
        numerics: Some(numerics_class(4)),
        ..formation(scenario.job(), 1, 0)
    }));
    let by = worker0_fence(&scenario.id, 1);
    scenario.apply_ok(Command::GenerationStarted { by, start: None });
    scenario.apply_ok(register("b", 2, 1));
    scenario
}

fn exclude(scenario: &Scenario, worker: u32) -> Command {
    Command::ExcludeNode {
        worker: scenario.job().worker_ref(WorkerId(worker)).unwrap(),
        reason: "it computes other bits".to_owned(),
        numerics: None,
        has_changed_code: false,
    }
}

fn verified(scenario: &Scenario, step: u64) -> Command {
    Command::RecordVerified {
        by: worker0_fence(&scenario.id, 1),
        step: StepIndex(step),
    }
}

#[test]
fn excluding_a_node_evicts_the_worker_and_blocks_new_placements() {
    let mut scenario = training();
    assert_eq!(scenario.apply_ok(exclude(&scenario, 1)), Outcome::Done);
    assert_eq!(scenario.apply_ok(exclude(&scenario, 1)), Outcome::Unchanged);
    let evicted = worker(&scenario.id, 1, 2);
    assert!(!scenario.job().is_live(&evicted));
    assert!(
        scenario.job().is_live(&worker(&scenario.id, 0, 1)),
        "the others go on"
    );
    scenario.apply_ok(worker_exited(evicted));
    let placements = replacements(&scenario.cluster, scenario.job());
    assert_eq!(placements, [(WorkerId(1), node("b"), SlotIndex(0))]);
    let on_excluded_node = Command::ReplaceWorkers {
        job: scenario.id.clone(),
        placements: vec![(WorkerId(1), node("a"), SlotIndex(1))],
    };
    let rejection = Rejection::NodeIsExcluded {
        job: scenario.id.clone(),
        node: node("a"),
        reason: "it computes other bits".to_owned(),
    };
    scenario.assert_rejected(on_excluded_node, &rejection);
    let placements = scenario.apply_ok(Command::ReplaceWorkers {
        job: scenario.id.clone(),
        placements,
    });
    assert!(matches!(placements, Outcome::Placed(_)));
}

#[test]
fn generation_with_other_numerics_is_rejected() {
    let mut scenario = training();
    let other = Formation {
        numerics: Some(numerics_class(5)),
        ..formation(scenario.job(), 2, 0)
    };
    let rejection = Rejection::NumericsDiffer {
        job: scenario.id.clone(),
        given: digest(5),
        pinned: digest(4),
    };
    scenario.assert_rejected(Command::FormGeneration(other), &rejection);
    let mut same = formation(scenario.job(), 2, 0);
    same.numerics = Some(numerics_class(4));
    same.numerics.as_mut().unwrap().declared = "in other words".to_owned();
    scenario.apply_ok(Command::FormGeneration(same));
    assert_eq!(scenario.job().numerics, Some(numerics_class(4)));
}

#[test]
fn planned_generation_with_other_numerics_is_rejected() {
    let mut scenario = training();
    let planned = |numerics| {
        Command::PlanGeneration(PlannedFormation {
            job: scenario.id.clone(),
            current: Generation(1),
            attempt: attempt(2),
            members: formation(scenario.job(), 2, 0).members,
            numerics: Some(numerics),
        })
    };
    let (other, same) = (planned(numerics_class(5)), planned(numerics_class(4)));
    let rejection = Rejection::NumericsDiffer {
        job: scenario.id.clone(),
        given: digest(5),
        pinned: digest(4),
    };
    scenario.assert_rejected(other, &rejection);
    scenario.apply_ok(same);
}

#[test]
fn verified_step_decreases_only_on_rollback() {
    let mut scenario = training();
    assert_eq!(scenario.job().verified, None);
    assert_eq!(scenario.apply_ok(verified(&scenario, 20)), Outcome::Done);
    assert_eq!(
        scenario.apply_ok(verified(&scenario, 10)),
        Outcome::Unchanged
    );
    assert_eq!(scenario.job().verified, Some(StepIndex(20)));
    scenario.apply_ok(Command::RestoreFrom {
        job: scenario.id.clone(),
        current: Generation(1),
        attempt: attempt(2),
        checkpoint: None,
        reason: "it was wrong".to_owned(),
    });
    assert_eq!(scenario.job().verified, Some(StepIndex(0)));
}

#[test]
fn restorable_checkpoint_is_the_newest_complete_one_up_to_a_step() {
    let mut scenario = training();
    for step in [10, 20, 30] {
        scenario.apply_ok(Command::CommitCheckpoint {
            worker: worker(&scenario.id, 0, 1),
            key: checkpoint(step, false),
            slices: vec![slice(0, 5), slice(1, 5)],
        });
        if step < 30 {
            let (restorable_step, step) = (worker0_fence(&scenario.id, 1), StepIndex(step));
            scenario.apply_ok(Command::ManifestWritten {
                by: restorable_step,
                step,
            });
        }
    }
    let restorable_step = |job: &Job, step: Option<u64>| {
        let found = job.restorable_checkpoint(step.map(StepIndex));
        found.map(|found| found.key.step.0)
    };
    let job = scenario.job();
    assert_eq!(
        restorable_step(job, None),
        Some(20),
        "the newest has no manifest"
    );
    assert_eq!(restorable_step(job, Some(19)), Some(10));
    assert_eq!(restorable_step(job, Some(9)), None);
}

fn script_class(packages: &str) -> NumericsClass {
    NumericsClass {
        declared: format!("Python 3.11, torch 2.11.0, {packages}"),
        ..numerics_class(4)
    }
}

#[test]
fn mismatch_of_scripts_names_only_the_packages_that_differ() {
    let contrast = |ours, theirs| script_class(ours).contrast("and", &script_class(theirs));
    assert_eq!(
        contrast("timm 1.0, yaml 6", "timm 1.1, yaml 6"),
        "timm 1.0, and timm 1.1"
    );
    assert_eq!(
        contrast("yaml 6", "timm 1.1, yaml 6"),
        "no timm 1.1, and timm 1.1"
    );
    assert!(contrast("yaml 6", "yaml 6").contains("`convoy validate`"));
}

#[test]
fn packages_cut_from_the_stored_description_are_not_reported_as_differences() {
    let many = Vec::from_iter((0..40).map(|index| format!("package{index} 1.0"))).join(", ");
    let stored = script_class(&many).truncated();
    let early = script_class(&many.replace("package3 1.0", "package3 2.0"));
    assert_eq!(
        stored.contrast("and", &early),
        "package3 1.0, and package3 2.0"
    );
    let late = script_class(&many.replace("package39 1.0", "package39 2.0"));
    assert!(!stored.contrast("and", &late).contains("convoy validate"));
}

/// Two workers train a script, and each has memory for `max_shards` of its four ranks.
fn training_with_memory_for(max_shards: u32) -> Scenario {
    let script = ScriptFingerprint {
        max_shards: NonZeroU32::new(max_shards),
        ..ScriptFingerprint::default()
    };
    let numerics = NumericsClass {
        script: Some(script),
        ..script_class("")
    };
    let mut scenario = Scenario::placed();
    let version = ClusterVersion::NEWEST;
    scenario.apply_ok(Command::SetClusterVersion { version });
    scenario.apply_ok(Command::FormGeneration(Formation {
        numerics: Some(numerics),
        ..formation(scenario.job(), 1, 0)
    }));
    scenario
}

#[test]
fn job_needs_enough_workers_for_its_ranks_but_no_more_than_it_may_have() {
    let min_members = |max_shards| training_with_memory_for(max_shards).job().min_members();
    assert_eq!([4, 3, 2, 1].map(min_members), [1, 2, 2, 2]);
}
