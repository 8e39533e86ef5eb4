//! Nodes stage the inputs of a job before its workers start.

use std::collections::BTreeMap;

use convoy_common::ids::Phase;
use convoy_common::inputs::{
    Digest, InputKind, InputOrders, InputReport, JobStaging, Pins, StagingStatus, StagingStep,
};
use convoy_state_machine::job::JobPhase;

use super::scene::{STARTUP_TIMEOUT, Scene, job_id, node, position, progress};
use crate::command_log::InMemoryLog;
use crate::config::ms;
use crate::leader::{AgentDirective, AgentReport, WorkerReport};

const STATUS: &str = "fetching the data from node n2: 1.2 GB of 4.0 GB, 25 s left";

fn stages(scene: &mut Scene<InMemoryLog>, moves: u64, proposed: Pins) {
    let staging = JobStaging {
        status: Some(StagingStatus {
            stage: "fetching the data from node n2".to_owned(),
            done_bytes: 1_200_000_000,
            total_bytes: 4_000_000_000,
            time_left: Some(std::time::Duration::from_secs(25)),
            source: Some(node("n2")),
        }),
        progress_counter: moves,
        proposed,
    };
    scene.agent_reports(AgentReport::Inputs(InputReport {
        staging: BTreeMap::from([(job_id("talk-1"), staging)]),
        ..InputReport::default()
    }));
}

fn newest_orders(scene: &mut Scene<InMemoryLog>) -> Option<InputOrders> {
    let orders = |told| {
        let AgentDirective::Inputs(orders) = told else {
            return None;
        };
        Some(orders)
    };
    scene.read_agent().into_iter().rev().find_map(orders)
}

fn attach_ms() -> u64 {
    ms(STARTUP_TIMEOUT)
}

#[test]
fn transfer_may_take_any_time_while_it_moves_and_fails_the_job_with_its_status_when_it_stands() {
    let mut scene = Scene::placed();
    for moves in 1..=4 {
        stages(&mut scene, moves, Pins::new());
        scene.pass_ms(attach_ms() / 2, &[]);
    }
    assert_eq!(scene.phase(), JobPhase::Forming);
    assert!(
        scene
            .reason()
            .starts_with(&format!("node n1 is {STATUS}; "))
    );
    let staging = scene
        .watch()
        .unwrap()
        .borrow()
        .view
        .staging
        .clone()
        .unwrap();
    assert_eq!(
        (staging.node, staging.status.source),
        (node("n1"), Some(node("n2")))
    );
    stages(&mut scene, 4, Pins::new());
    scene.pass_ms(attach_ms() / 2 + 5_000, &[]);
    scene.failed_with(&["its last progress (attach_ms)", STATUS]);
}

#[test]
fn replacement_may_load_for_any_time_while_it_moves() {
    let mut scene = Scene::training();
    scene.report(0, WorkerReport::Progress(progress(3)));
    scene.dies(1, "killed by signal 9 (SIGKILL)");
    scene.re_form(&[(0, position(1, 5, Phase::Train))]);
    let replacement = scene.next_life(1);
    scene.attach_loading(1);
    let is_live = |scene: &Scene<InMemoryLog>| {
        let job = scene.leader.cluster.job(&job_id("talk-1"));
        job.unwrap().is_live(&replacement)
    };
    for _ in 0..4 {
        scene.report(1, WorkerReport::Loading);
        scene.pass_ms(attach_ms() / 2, &[0, 1]);
    }
    assert!(is_live(&scene));
    scene.pass_ms(attach_ms() / 2 + 200, &[0, 1]);
    assert!(!is_live(&scene));
}

#[test]
fn first_pin_holds_and_is_kept_until_the_job_ends() {
    let mut scene = Scene::placed();
    assert_eq!(
        newest_orders(&mut scene),
        None,
        "an older agent would refuse them"
    );
    let step = |orders: &InputOrders| orders.jobs[&job_id("talk-1")].step(InputKind::Data);
    stages(&mut scene, 0, Pins::new());
    assert_eq!(step(&newest_orders(&mut scene).unwrap()), StagingStep::Pin);
    for byte in [1, 2] {
        stages(
            &mut scene,
            1,
            [(InputKind::Data, Digest([byte; 32]))].into(),
        );
    }
    let orders = newest_orders(&mut scene).unwrap();
    assert_eq!(step(&orders), StagingStep::Fetch(Digest([1; 32])));
    assert_eq!(orders.pinned, [Digest([1; 32])].into());
}

#[test]
fn data_of_a_job_that_trained_on_them_unpinned_stay_unpinned() {
    let mut scene = Scene::training();
    stages(&mut scene, 1, [(InputKind::Data, Digest([1; 32]))].into());
    let orders = newest_orders(&mut scene).unwrap();
    assert_eq!(
        orders.jobs[&job_id("talk-1")].step(InputKind::Data),
        StagingStep::UseUnpinned
    );
}
