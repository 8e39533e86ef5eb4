//! A job of one worker on nodes of several kinds, whose agents and workers answer by themselves.

use std::collections::BTreeMap;

use convoy_common::exit::ExitCause;
use convoy_common::ids::{Phase, Rank, StepIndex, WorkerId};
use convoy_common::spec::JobSpec;
use convoy_state_machine::job::{ExitReport, Job};
use convoy_state_machine::numerics::NumericsClass;
use convoy_state_machine::spec::StoredSpec;

use super::{SPEC, Scene, agent_hello, checkpoint, dataset, job_id, killed, origin, position};
use crate::command_log::InMemoryLog;
use crate::leader::{
    AgentDirective, AgentReport, ClientRequest, JobOrder, Outgoing, SessionId, Submission,
    WorkerDirective, WorkerReport,
};

pub(in crate::leader::tests) struct Fleet {
    pub(in crate::leader::tests) scene: Scene<InMemoryLog>,
    /// Those that are heard, by name.
    nodes: BTreeMap<String, Machine>,
}

struct Machine {
    session: SessionId,
    directives: Outgoing<AgentDirective>,
    kind: NumericsClass,
}

impl Fleet {
    /// The job trains on node `old`, which is of this kind, and has a checkpoint of step 4.
    pub(in crate::leader::tests) fn training(kind: NumericsClass, same_hardware: bool) -> Self {
        let mut fleet = Self {
            scene: Scene::new(InMemoryLog::default()),
            nodes: BTreeMap::new(),
        };
        fleet.scene.agent_is_heard = false;
        fleet.start("old", kind);
        let mut spec: JobSpec = serde_json::from_str(SPEC).unwrap();
        spec.elastic.same_hardware = same_hardware;
        fleet.submit(&spec, 1);
        fleet.pass_s(1);
        fleet.save(4);
        fleet
    }

    fn submit(&mut self, spec: &JobSpec, sequence: u64) {
        let submission = Box::new(Submission {
            request: Default::default(),
            origin: origin(sequence),
            spec: StoredSpec::new(spec).unwrap(),
            workers: 1,
        });
        let submit = |reply| ClientRequest::Submit { submission, reply };
        self.scene.ask(submit).unwrap();
    }

    pub(in crate::leader::tests) fn job(&self) -> &Job {
        self.scene.leader.cluster.job(&job_id("talk-1")).unwrap()
    }

    /// The node on which the job trains, if it does.
    pub(in crate::leader::tests) fn trains_on(&self) -> Option<&str> {
        let job = self.job();
        let member = job.members().find(|member| job.is_live(&member.worker))?;
        Some(job.workers[&member.worker.worker].node.as_str())
    }

    /// A new agent offers one slot.
    pub(in crate::leader::tests) fn start(&mut self, name: &str, kind: NumericsClass) {
        let mut hello = agent_hello(name, 1);
        hello.agent.incarnation = self.scene.next_session().0;
        let (session, directives) = self.scene.open_agent(hello).unwrap();
        let machine = Machine {
            session,
            directives,
            kind,
        };
        self.nodes.insert(name.to_owned(), machine);
    }

    /// A node falls silent with all that runs on it, and is given up on.
    pub(in crate::leader::tests) fn lose(&mut self, name: &str) {
        self.nodes.remove(name);
        self.pass_s(5);
    }

    pub(in crate::leader::tests) fn order(&mut self, order: JobOrder) {
        let done = self.scene.ask(|reply| ClientRequest::Order {
            job: job_id("talk-1"),
            order,
            origin: None,
            reply,
        });
        assert_eq!(done, Ok(()));
    }

    /// The member completes a checkpoint.
    pub(in crate::leader::tests) fn save(&mut self, step: u64) {
        let formed = self.scene.generation();
        let generation = formed.number;
        let key = checkpoint((generation, formed.attempt), step, false);
        self.scene.slice_written((0, Rank(0)), key, 5);
        let step = StepIndex(step);
        self.scene
            .report(0, WorkerReport::ManifestWritten { generation, step });
    }

    /// The worker's agent reports its end.
    pub(in crate::leader::tests) fn kill(&mut self, cause: ExitCause) {
        let node = self.job().workers[&WorkerId(0)].node.to_string();
        let obituary = ExitReport {
            cause: Some(cause),
            ..killed()
        };
        let worker = self.job().worker_ref(WorkerId(0)).unwrap();
        let session = self.nodes[&node].session;
        let exited = AgentReport::Exited {
            worker,
            token: None,
            obituary,
        };
        self.scene.agent_reports_as(&node, session, exited);
    }

    pub(in crate::leader::tests) fn pass_s(&mut self, seconds: u64) {
        for _ in 0..10 * seconds {
            for (name, machine) in &mut self.nodes {
                super::read(&mut machine.directives);
                let (load, withheld) = (None, None);
                let beat = AgentReport::Heartbeat { load, withheld };
                self.scene.agent_reports_as(name, machine.session, beat);
            }
            self.work();
            self.scene.pass_ms(100, &[]);
        }
    }

    /// The worker starts, answers or ends, as far as its node is there.
    fn work(&mut self) {
        let life = self.job().workers[&WorkerId(0)].clone();
        let Some(machine) = self.nodes.get(life.node.as_str()) else {
            return;
        };
        if !life.is_live() {
            if life.holds_slot() {
                self.kill(ExitCause::Completed);
            }
            return;
        }
        let (numerics, dataset) = (Some(machine.kind.clone()), dataset(7));
        let worker = self.job().worker_ref(WorkerId(0)).unwrap();
        let scene = &mut self.scene;
        if scene.refs.first() != Some(&worker) {
            scene.refs = vec![worker];
            scene.attach_loading(0);
            return scene.report(0, WorkerReport::Loaded { dataset, numerics });
        }
        scene.report(0, WorkerReport::Heartbeat { unwritten: None });
        for directive in scene.read_all(0) {
            if let WorkerDirective::Stop { attempt } = directive {
                scene.stopped_at(0, attempt, position(0, 0, Phase::Train));
            } else if let WorkerDirective::Prepare { attempt, .. } = directive {
                scene.ready(0, attempt);
            } else if let WorkerDirective::Go { .. } = directive {
                scene.entered(0);
            }
        }
    }
}
