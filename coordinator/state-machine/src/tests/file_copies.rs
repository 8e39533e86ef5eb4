//! Tests of the records of where drains have copied a job's loss files and output files.

use convoy_common::ids::Generation;

use super::fixtures::*;
use crate::command::Command;
use crate::job::FileCopy;
use crate::version::ClusterVersion;

pub(super) fn copied(source: &str, holder: Option<&str>) -> Command {
    let copy = FileCopy {
        is_second: false,
        source: node(source),
        generation: Generation(1),
        holder: holder.map(node),
        output_folder: holder.map(|holder| format!("/{holder}/digits-1/drained-nodes")),
    };
    let job = job("digits-1");
    Command::FilesCopied { job, copy }
}

/// The job has trained on node `a`, whose files are on `b` too. Node `c` has none.
pub(super) fn copied_to_b() -> Scenario {
    let mut scenario = Scenario::training();
    let version = ClusterVersion::FILE_COPIES;
    scenario.apply_ok(Command::SetClusterVersion { version });
    scenario.apply_ok(register("b", 2, 2));
    scenario.apply_ok(register("c", 3, 2));
    scenario.apply_ok(copied("a", Some("b")));
    scenario
}

fn copied_nodes(scenario: &Scenario) -> Vec<String> {
    let nodes = scenario.job().copied_nodes(&scenario.cluster);
    nodes.iter().map(ToString::to_string).collect()
}

#[test]
fn files_of_earlier_drains_move_on_with_their_holder() {
    let mut scenario = copied_to_b();
    assert!(scenario.job().may_have_files_on(&node("b")));
    assert!(!scenario.job().may_have_files_on(&node("c")));
    scenario.apply_ok(copied("b", Some("c")));
    scenario.apply_ok(node_lost("b", 2));
    assert_eq!(copied_nodes(&scenario), ["a", "b"]);
    let folder = Some("/c/digits-1/drained-nodes".to_owned());
    let holders = scenario.job().file_holders(&scenario.cluster);
    assert_eq!(holders, [(node("c"), folder)].into());
}

#[test]
fn node_that_gets_its_own_files_back_has_the_last_copy_again() {
    let mut scenario = copied_to_b();
    scenario.apply_ok(copied("b", Some("a")));
    assert_eq!(copied_nodes(&scenario), ["b"]);
}

#[test]
fn copy_does_not_count_once_its_holder_is_lost_or_found_empty() {
    let mut scenario = copied_to_b();
    scenario.apply_ok(node_lost("b", 2));
    assert!(copied_nodes(&scenario).is_empty());
    scenario.apply_ok(register("b", 2, 2));
    assert_eq!(copied_nodes(&scenario), ["a"]);
    scenario.apply_ok(copied("b", None));
    assert_eq!(copied_nodes(&scenario), ["b"]);
}

#[test]
fn holder_of_a_second_copy_is_not_missed_once_a_drain_has_moved_the_originals() {
    let mut scenario = copied_to_b();
    scenario.apply_ok(copied("a", Some("c")));
    scenario.apply_ok(node_lost("a", 1));
    scenario.apply_ok(node_lost("b", 2));
    let mut job = scenario.job().clone();
    job.file_copies[0].is_second = true;
    assert!(job.are_files_copied_from(&node("b"), &scenario.cluster));
    scenario.apply_ok(node_lost("c", 3));
    assert!(!job.are_files_copied_from(&node("b"), &scenario.cluster));
}

#[test]
fn drain_of_a_replaced_disk_keeps_the_record_of_the_old_one() {
    let mut scenario = copied_to_b();
    scenario.apply_ok(copied("a", None));
    assert!(scenario.job().holds_file_copies(&node("b")));
}

#[test]
fn copy_does_not_cover_a_later_generation_on_its_source() {
    let scenario = copied_to_b();
    let mut job = scenario.job().clone();
    let mut later = job.generations[0].clone();
    later.number = Generation(2);
    later.nodes = vec![node("a")];
    job.generations.push(later);
    assert!(!job.are_files_copied_from(&node("a"), &scenario.cluster));
}

#[test]
fn job_that_trained_before_nodes_were_recorded_may_have_run_anywhere() {
    let mut job = copied_to_b().job().clone();
    assert!(job.has_unrecorded_nodes());
    job.generations[0].nodes.push(node("a"));
    assert!(!job.has_unrecorded_nodes());
}
