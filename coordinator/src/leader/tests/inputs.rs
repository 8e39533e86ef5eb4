//! Tests how the leader tracks the staging (download) of a job's inputs and pins them to a content
//! hash.

use std::collections::BTreeMap;

use convoy_common::ids::Phase;
use convoy_common::inputs::{
    Digest, InputKind, InputOrders, InputReport, JobStaging, Pins, StagingStatus, StagingStep,
};
use convoy_state_machine::job::JobPhase;

use super::fixture::{Fixture, STARTUP_TIMEOUT, agent_hello, job_id, node, position, progress};
use crate::command_log::InMemoryLog;
use crate::config::ms;
use crate::leader::{AgentDirective, AgentReport, WorkerReport};

const STATUS: &str = "fetching the data from node n2: 1.2 GB of 4.0 GB, 25 s left";

fn report_staging(fixture: &mut Fixture<InMemoryLog>, progress_count: u64, proposed: Pins) {
    let staging = JobStaging {
        status: Some(StagingStatus {
            stage: "fetching the data from node n2".to_owned(),
            done_bytes: 1_200_000_000,
            total_bytes: 4_000_000_000,
            time_left: Some(std::time::Duration::from_secs(25)),
            source: Some(node("n2")),
        }),
        progress_counter: progress_count,
        proposed,
    };
    fixture.agent_reports(AgentReport::Inputs(InputReport {
        staging: BTreeMap::from([(job_id("talk-1"), staging)]),
        ..InputReport::default()
    }));
}

fn newest_orders(fixture: &mut Fixture<InMemoryLog>) -> Option<InputOrders> {
    let orders = |directive| {
        let AgentDirective::Inputs(orders) = directive else {
            return None;
        };
        Some(orders)
    };
    fixture
        .take_agent_directives()
        .into_iter()
        .rev()
        .find_map(orders)
}

fn attach_timeout_ms() -> u64 {
    ms(STARTUP_TIMEOUT)
}

#[test]
fn transfer_times_out_only_when_it_stalls_and_the_error_shows_its_status() {
    let mut fixture = Fixture::placed();
    for progress_count in 1..=4 {
        report_staging(&mut fixture, progress_count, Pins::new());
        fixture.advance_ms(attach_timeout_ms() / 2, &[]);
    }
    assert_eq!(fixture.phase(), JobPhase::Forming);
    assert!(
        fixture
            .reason()
            .starts_with(&format!("node n1 is {STATUS}; "))
    );
    let staging = fixture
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
    report_staging(&mut fixture, 4, Pins::new());
    fixture.advance_ms(attach_timeout_ms() / 2 + 5_000, &[]);
    fixture.assert_failed_with(&["no progress for", "(attach_ms)", STATUS]);
}

#[test]
fn loading_replacement_times_out_only_when_it_stalls() {
    let mut fixture = Fixture::training();
    fixture.report(0, WorkerReport::Progress(progress(3)));
    fixture.crash(1, "killed by signal 9 (SIGKILL)");
    fixture.form_next_generation(&[(0, position(1, 5, Phase::Train))]);
    let replacement = fixture.expect_replacement(1);
    fixture.attach_loading(1);
    let is_live = |fixture: &Fixture<InMemoryLog>| {
        let job = fixture.leader.cluster.job(&job_id("talk-1"));
        job.unwrap().is_live(&replacement)
    };
    for _ in 0..4 {
        fixture.report(1, WorkerReport::Loading);
        fixture.advance_ms(attach_timeout_ms() / 2, &[0, 1]);
    }
    assert!(is_live(&fixture));
    fixture.advance_ms(attach_timeout_ms() / 2 + 200, &[0, 1]);
    assert!(!is_live(&fixture));
}

#[test]
fn first_proposed_pin_wins() {
    let mut fixture = Fixture::placed();
    assert_eq!(
        newest_orders(&mut fixture),
        None,
        "the agent has not reported its store"
    );
    let step = |orders: &InputOrders| orders.jobs[&job_id("talk-1")].step(InputKind::Data);
    report_staging(&mut fixture, 0, Pins::new());
    assert_eq!(
        step(&newest_orders(&mut fixture).unwrap()),
        StagingStep::Pin
    );
    for byte in [1, 2] {
        report_staging(
            &mut fixture,
            1,
            [(InputKind::Data, Digest([byte; 32]))].into(),
        );
    }
    let orders = newest_orders(&mut fixture).unwrap();
    assert_eq!(step(&orders), StagingStep::Fetch(Digest([1; 32])));
    assert_eq!(orders.pinned, [Digest([1; 32])].into());
}

#[test]
fn data_stays_unpinned_once_the_job_has_trained_on_it() {
    let mut fixture = Fixture::training();
    report_staging(&mut fixture, 1, [(InputKind::Data, Digest([1; 32]))].into());
    let orders = newest_orders(&mut fixture).unwrap();
    assert_eq!(
        orders.jobs[&job_id("talk-1")].step(InputKind::Data),
        StagingStep::UseUnpinned
    );
}

#[test]
fn agent_leaves_only_after_the_other_holder_of_its_input_has_reported_again() {
    let mut fixture = Fixture::placed();
    let input = Digest([1; 32]);
    report_staging(&mut fixture, 1, [(InputKind::Data, input)].into());
    let holding = || {
        AgentReport::Inputs(InputReport {
            held: [input].into(),
            ..InputReport::default()
        })
    };
    let leaving = fixture.open_agent(agent_hello("leaving", 1)).unwrap();
    let other = fixture.open_agent(agent_hello("other", 1)).unwrap();
    fixture.agent_reports_as("leaving", leaving.0, holding());
    fixture.agent_reports_as("other", other.0, holding());
    let reason = "SIGTERM".to_owned();
    fixture.agent_reports_as("leaving", leaving.0, AgentReport::Leaving { reason });
    fixture.advance_ms(300, &[]);
    assert!(!fixture.leader.may_leave(&node("leaving")));
    fixture.agent_reports_as("other", other.0, holding());
    fixture.advance_ms(300, &[]);
    assert!(fixture.leader.may_leave(&node("leaving")));
}
