//! Nodes of another kind in logs of older versions, and states that only such a node keeps.

use convoy_common::ids::{SlotIndex, WorkerId};

use super::fixtures::*;
use crate::command::Command;
use crate::version::ClusterVersion;

const OLD_WORDS: &str =
    "worker 0 on node a of job digits-1 computes other bits than its members: AVX2";

fn upgrade(story: &mut Story) {
    let version = ClusterVersion::PORTABLE;
    story.ok(Command::SetClusterVersion { version });
}

#[test]
fn upgrade_tries_nodes_again_that_were_barred_for_their_kind_and_not_faulty_ones() {
    for (reason, stays_barred) in [(OLD_WORDS, false), ("its digest differs", true)] {
        let mut story = Story::saved_on_one_node();
        story.ok(Command::BarNode {
            worker: worker(&story.id, 0, 1),
            reason: reason.to_owned(),
            numerics: None,
        });
        assert!(story.job().barred(&node("a")).is_some());
        upgrade(&mut story);
        assert_eq!(story.job().barred(&node("a")).is_some(), stays_barred);
    }
}

#[test]
fn checkpoint_is_copied_from_a_node_of_another_kind_before_workers_start_elsewhere() {
    let mut story = Story::saved_on_one_node();
    upgrade(&mut story);
    story.ok(copies("a", 7));
    story.ok(Command::ReplaceWorkers {
        job: story.id.clone(),
        places: vec![(WorkerId(0), node("a"), SlotIndex(0))],
    });
    story.ok(Command::BarNode {
        worker: story.job().worker_ref(WorkerId(0)).unwrap(),
        reason: OLD_WORDS.to_owned(),
        numerics: Some(class(2)),
    });
    assert_eq!(replacements(&story.cluster, story.job()), []);
    assert_eq!(
        super::backups::backup(&story),
        Some((node("b"), vec![node("a")]))
    );
}
