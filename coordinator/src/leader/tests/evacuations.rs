//! Tests what a drain copies besides checkpoints, and what it and `forget` name if they can't.

mod ephemeral_nodes;

use std::collections::BTreeMap;

use convoy_common::ids::{Generation, JobId};
use convoy_common::inputs::{
    CopiedJobFiles, Digest, InputKind, InputOrders, InputReport, RepairSubject,
};
use convoy_common::scheduling::EPHEMERAL_LABEL;
use convoy_common::spec::JobSpec;
use convoy_state_machine::Command;
use convoy_state_machine::spec::StoredSpec;

use super::fixture::{Fixture, SPEC, agent_hello, drain_directives, job_id, node, origin};
use crate::command_log::InMemoryLog;
use crate::leader::inputs::Inputs;
use crate::leader::{
    AgentDirective, AgentReport, DetachReason, DirectiveReceiver, Event, ListedNode, SessionId,
    StateChange, StateRead, Submission, WriteRequest,
};

const FILES: &str = "the losses and output files of job talk-1";

struct Agent {
    session: SessionId,
    directives: DirectiveReceiver<AgentDirective>,
    report: InputReport,
    orders: InputOrders,
}

/// Job `talk-1` has trained on node n1, and was cancelled.
struct Site {
    fixture: Fixture<InMemoryLog>,
    agents: BTreeMap<&'static str, Agent>,
    /// The nodes that connect as ephemeral.
    ephemeral: Vec<&'static str>,
}

fn store(held: &[u8]) -> InputReport {
    InputReport {
        held: held.iter().map(|byte| Digest([*byte; 32])).collect(),
        ..InputReport::default()
    }
}

impl Site {
    fn new() -> Self {
        let mut fixture = Fixture::training();
        fixture.leader.is_single_run = false;
        let job = job_id("talk-1");
        let reason = "no more".to_owned();
        fixture
            .change(Command::CancelJob { job, reason }, None)
            .unwrap();
        fixture.report_exit(0, "exit code 0");
        fixture.report_exit(1, "exit code 0");
        fixture.agent_sends_heartbeats = false;
        let agents = BTreeMap::new();
        let ephemeral = Vec::new();
        let mut site = Self {
            fixture,
            agents,
            ephemeral,
        };
        site.connect("n1", store(&[]));
        site
    }

    /// Adds a job that uploaded the input `byte`, and has ended without ever running.
    fn add_ended_job(&mut self, byte: u8) {
        let job = self.add_waiting_job(byte);
        let reason = "no more".to_owned();
        self.change(Command::CancelJob { job, reason }).unwrap();
    }

    fn add_waiting_job(&mut self, byte: u8) -> JobId {
        let mut spec: JobSpec = serde_json::from_str(SPEC).unwrap();
        spec.inputs.insert(InputKind::Data, Digest([byte; 32]));
        let mut submission = Box::new(Submission {
            request: Default::default(),
            origin: origin(100 + u64::from(byte)),
            spec: StoredSpec::new(&spec).unwrap(),
            workers: 1,
        });
        let labels = &mut submission.request.required_labels;
        labels.insert("rack".to_owned(), "none".to_owned());
        let submit = |reply| WriteRequest::Submit { submission, reply };
        self.fixture.request(submit).unwrap()
    }

    fn connect(&mut self, name: &'static str, report: InputReport) {
        let mut hello = agent_hello(name, 2);
        hello.offer.copies_address = format!("{name}:7713");
        if self.ephemeral.contains(&name) {
            let (label, value) = EPHEMERAL_LABEL;
            hello.offer.labels.insert(label.into(), value.into());
        }
        let opened = self.fixture.open_agent(hello).unwrap();
        let agent = Agent {
            session: opened.0,
            directives: opened.1,
            report,
            orders: InputOrders::default(),
        };
        self.agents.insert(name, agent);
        self.report(name, |_| {});
    }

    fn lose(&mut self, name: &str) {
        let session = self.agents.remove(name).unwrap().session;
        self.fixture.handle(Event::AgentDetached {
            node: node(name),
            session,
            reason: DetachReason::Closed("its connection broke".to_owned()),
        });
        while self.describe(name).view.lost.is_none() {
            self.tick();
        }
    }

    fn report(&mut self, name: &str, change: impl FnOnce(&mut InputReport)) {
        let agent = self.agents.get_mut(name).unwrap();
        change(&mut agent.report);
        let report = AgentReport::Inputs(agent.report.clone());
        self.fixture.agent_reports_as(name, agent.session, report);
        self.tick();
    }

    fn tick(&mut self) {
        for _ in 0..3 {
            for (name, agent) in &self.agents {
                let heartbeat = AgentReport::Heartbeat {
                    load: None,
                    withheld: None,
                };
                self.fixture
                    .agent_reports_as(name, agent.session, heartbeat);
            }
            self.fixture.advance_ms(100, &[]);
        }
        for agent in self.agents.values_mut() {
            for directive in drain_directives(&mut agent.directives) {
                if let AgentDirective::Inputs(orders) = directive {
                    agent.orders = orders;
                }
            }
        }
    }

    fn change(&mut self, change: impl Into<StateChange>) -> Result<(), String> {
        let result = self.fixture.change(change, None);
        self.tick();
        result.map_err(|error| error.to_string())
    }

    fn set_drained(&mut self, name: &str, is_drained: bool) {
        let node = node(name);
        let reason = is_drained.then(|| "new disks".to_owned());
        self.change(Command::DrainNode { node, reason }).unwrap();
    }

    fn forget(&mut self, name: &str) -> Result<(), String> {
        let node = node(name);
        self.change(StateChange::RemoveNode { node, force: false })
    }

    fn describe(&mut self, name: &str) -> ListedNode {
        let node = node(name);
        let read = |reply| StateRead::Node { node, reply };
        self.fixture.request(read).unwrap()
    }

    /// What `convoy forget` prints.
    fn warnings(&mut self, name: &str) -> String {
        self.describe(name).warnings.join("\n")
    }

    fn would_lose(&mut self) -> String {
        let listed = self.describe("n1");
        assert!(!listed.view.is_drained);
        listed.would_lose.unwrap()
    }

    /// Reports the repair that the agent was ordered to make as done.
    fn complete_repair(&mut self, name: &str) {
        let repair = self.agents[name].orders.repair.clone().unwrap();
        self.report(name, |report| {
            if let RepairSubject::Input(id) = repair.subject {
                report.held.insert(id);
            }
            report.copied = repair.job_files.map(|order| {
                Box::new(CopiedJobFiles {
                    order_id: order.id,
                    has_files: true,
                    output_folder: None,
                })
            });
        });
    }

    /// Drains n1 to n2.
    fn drained() -> Self {
        let mut site = Self::new();
        site.connect("n2", store(&[]));
        site.set_drained("n1", true);
        assert!(!site.describe("n1").view.is_drained);
        site.complete_repair("n2");
        assert!(site.describe("n1").view.is_drained);
        site
    }
}

#[test]
fn drain_names_the_files_and_why_they_are_not_copied() {
    let mut site = Site::new();
    site.set_drained("n1", true);
    let expected =
        format!("{FILES} would be lost with the node's disk: no other node is available");
    assert_eq!(site.would_lose(), expected);

    site.connect("n2", store(&[]));
    let subject = site.agents["n2"].orders.repair.clone().unwrap().subject;
    site.report("n2", |report| {
        report.failed = Some((subject, "it is full".to_owned()))
    });
    assert!(
        site.would_lose()
            .ends_with("node n2 could not make a copy: it is full")
    );

    site.lose("n1");
    assert!(site.would_lose().ends_with("its agent is not connected"));
}

#[test]
fn node_with_the_last_copy_of_files_is_forgotten_only_by_force() {
    let mut site = Site::new();
    site.lose("n1");
    let error = site.forget("n1").unwrap_err();
    assert!(
        error.contains(FILES) && error.contains("--force"),
        "{error}"
    );
    assert!(site.warnings("n1").contains(FILES));
    let node = node("n1");
    site.change(StateChange::RemoveNode { node, force: true })
        .unwrap();
}

#[test]
fn files_of_an_ended_job_get_a_second_copy_so_that_either_node_may_be_lost() {
    let mut site = Site::new();
    site.connect("n2", store(&[]));
    site.complete_repair("n2");
    assert_eq!(site.agents["n2"].orders.repair, None);
    site.lose("n2");
    site.connect("n3", store(&[]));
    // The holder may only be rebooting.
    assert_eq!(site.agents["n3"].orders.repair, None);
    site.forget("n2").unwrap();

    site.complete_repair("n3");
    site.lose("n1");
    site.forget("n1").unwrap();
    site.lose("n3");
    assert!(site.forget("n3").unwrap_err().contains(FILES));
}

#[test]
fn each_drain_checks_the_copy_again_and_ignores_the_report_of_the_last() {
    let mut site = Site::drained();
    let job = site.fixture.leader.cluster.job(&job_id("talk-1")).unwrap();
    assert_eq!(job.file_copies[0].generation, Generation(1));
    site.set_drained("n1", false);
    site.set_drained("n1", true);
    site.report("n2", |_| {});
    assert!(!site.describe("n1").view.is_drained);
    site.complete_repair("n2");
    assert!(site.describe("n1").view.is_drained);
}

#[test]
fn files_are_copied_again_if_their_receiver_is_lost() {
    let mut site = Site::drained();
    site.connect("n3", store(&[]));
    site.lose("n2");
    assert!(!site.describe("n1").view.is_drained);
    site.complete_repair("n3");
    assert!(site.describe("n1").view.is_drained);
}

#[test]
fn next_leader_knows_that_the_receiver_has_the_files_of_a_drained_node() {
    let mut site = Site::drained();
    site.lose("n1");
    site.fixture.leader.inputs = Inputs::default();
    site.connect("n2", store(&[]));
    assert!(site.describe("n1").view.is_drained);
    assert_eq!(site.warnings("n1"), "");
    site.forget("n1").unwrap();
    site.lose("n2");
    assert!(site.warnings("n2").contains(FILES));
}

#[test]
fn uploads_of_ended_jobs_are_copied_without_evicting_each_other() {
    let mut site = Site::new();
    site.add_ended_job(1);
    site.add_ended_job(2);
    // No job has the third input.
    site.connect("n1", store(&[1, 2, 3]));
    site.set_drained("n1", true);
    let lost = site.would_lose();
    assert!(
        lost.starts_with("the code or other uploads of jobs talk-2, talk-3 and"),
        "{lost}"
    );

    site.connect("n2", store(&[]));
    site.complete_repair("n2");
    site.complete_repair("n2");
    assert_eq!(site.agents["n2"].orders.pinned, store(&[1, 2]).held);
    site.complete_repair("n2");
    assert!(site.describe("n1").view.is_drained);
    assert_eq!(site.agents["n2"].orders, InputOrders::default());
}

#[test]
fn last_copy_of_an_upload_is_named_until_its_job_is_removed() {
    let mut site = Site::new();
    site.add_ended_job(1);
    site.connect("n2", store(&[1]));
    site.connect("n3", store(&[]));
    site.lose("n2");
    site.lose("n3");
    assert_eq!(site.warnings("n3"), "");
    let warnings = site.warnings("n2");
    let uploads = "the code or other uploads of job talk-2";
    assert!(warnings.contains(uploads), "{warnings}");
    let job = job_id("talk-2");
    site.change(Command::RemoveJob { job, models: false })
        .unwrap();
    assert_eq!(site.warnings("n2"), "");
}

#[test]
fn repair_that_failed_under_the_last_leader_is_withdrawn_before_it_is_ordered_again() {
    let mut site = Site::new();
    site.add_ended_job(1);
    site.connect("n1", store(&[1]));
    site.set_drained("n1", true);
    let subject = RepairSubject::JobFiles {
        job: job_id("talk-1"),
        node: node("n1"),
    };
    let mut report = store(&[]);
    report.failed = Some((subject.clone(), "it is full".to_owned()));
    site.connect("n2", report);
    assert_eq!(site.agents["n2"].orders.repair, None);

    site.report("n2", |report| report.failed = None);
    let repair = site.agents["n2"].orders.repair.clone();
    assert_eq!(repair.unwrap().subject, subject);
}
