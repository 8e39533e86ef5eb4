//! Tests of nodes excluded for their hardware kind: exclusions from older cluster versions, and
//! checkpoints that only such a node has.

use convoy_common::ids::{SlotIndex, WorkerId};

use super::fixtures::*;
use crate::command::Command;
use crate::version::ClusterVersion;

const LEGACY_KIND_MISMATCH: &str =
    "worker 0 on node a of job digits-1 computes other bits than its members: AVX2";

fn upgrade(scenario: &mut Scenario) {
    let version = ClusterVersion::PORTABLE;
    scenario.apply_ok(Command::SetClusterVersion { version });
}

#[test]
fn upgrade_lifts_exclusions_for_hardware_kind_but_not_for_faults() {
    for (reason, stays_excluded) in [(LEGACY_KIND_MISMATCH, false), ("its digest differs", true)] {
        let mut scenario = Scenario::saved_on_one_node();
        scenario.apply_ok(Command::ExcludeNode {
            worker: worker(&scenario.id, 0, 1),
            reason: reason.to_owned(),
            numerics: None,
            has_changed_code: false,
        });
        assert!(scenario.job().exclusion(&node("a")).is_some());
        upgrade(&mut scenario);
        assert_eq!(
            scenario.job().exclusion(&node("a")).is_some(),
            stays_excluded
        );
    }
}

#[test]
fn checkpoint_is_copied_from_a_node_of_another_kind_before_workers_start_elsewhere() {
    let mut scenario = Scenario::saved_on_one_node();
    upgrade(&mut scenario);
    scenario.apply_ok(register_with_copies("a", 7));
    scenario.apply_ok(Command::ReplaceWorkers {
        job: scenario.id.clone(),
        placements: vec![(WorkerId(0), node("a"), SlotIndex(0))],
    });
    scenario.apply_ok(Command::ExcludeNode {
        worker: scenario.job().worker_ref(WorkerId(0)).unwrap(),
        reason: LEGACY_KIND_MISMATCH.to_owned(),
        numerics: Some(numerics_class(2)),
        has_changed_code: false,
    });
    assert_eq!(replacements(&scenario.cluster, scenario.job()), []);
    assert_eq!(
        super::backups::next_copy(&scenario),
        Some((node("b"), vec![node("a")]))
    );
}
