//! Tests that failed attempts to form a generation record their suspects in the replicated state,
//! where the next leader finds them.

use convoy_common::ids::{Generation, WorkerId};

use super::fixtures::*;
use crate::Rejection;
use crate::command::Command;
use crate::version::ClusterVersion;

fn training() -> Scenario {
    let mut scenario = Scenario::training();
    let version = ClusterVersion::ELASTIC;
    scenario.apply_ok(Command::SetClusterVersion { version });
    scenario
}

fn attempt_failed(scenario: &Scenario, counter: u64, suspected: &[u32]) -> Command {
    Command::AttemptFailed {
        job: scenario.id.clone(),
        attempt: attempt(counter),
        suspected: suspected.iter().copied().map(WorkerId).collect(),
    }
}

fn top_suspect(scenario: &Scenario) -> Option<(WorkerId, u32)> {
    scenario.job().suspicion.as_ref()?.top_suspect(|_| true)
}

#[test]
fn suspicion_accumulates_until_a_generation_is_formed() {
    let mut scenario = training();
    assert_eq!(top_suspect(&scenario), None);
    scenario.apply_ok(attempt_failed(&scenario, 2, &[]));
    assert_eq!(top_suspect(&scenario), None, "nobody was named");
    scenario.apply_ok(attempt_failed(&scenario, 3, &[0, 1]));
    assert_eq!(top_suspect(&scenario), Some((WorkerId(1), 1)), "the newest");
    scenario.apply_ok(attempt_failed(&scenario, 4, &[0, 7]));
    assert_eq!(top_suspect(&scenario), Some((WorkerId(0), 2)));
    let suspicion = scenario.job().suspicion.as_ref().unwrap();
    assert_eq!(suspicion.failed, 3);
    let others = suspicion.top_suspect(|worker| worker != WorkerId(0));
    assert_eq!(others, Some((WorkerId(1), 1)));
    scenario.apply_ok(Command::FormGeneration(formation(scenario.job(), 5, 0)));
    assert_eq!(scenario.job().suspicion, None);
    let stale = Rejection::StaleAttempt {
        job: scenario.id.clone(),
        given: attempt(4),
        newest: attempt(5),
    };
    scenario.assert_rejected(attempt_failed(&scenario, 4, &[0]), &stale);
    assert_eq!(scenario.job().current_generation(), Generation(2));
}

#[test]
fn eviction_clears_the_suspicion() {
    let mut scenario = training();
    scenario.apply_ok(attempt_failed(&scenario, 2, &[1]));
    scenario.apply_ok(Command::EvictWorker {
        worker: worker(&scenario.id, 1, 2),
        reason: "nobody reaches it".to_owned(),
    });
    assert_eq!(scenario.job().suspicion, None);
}
