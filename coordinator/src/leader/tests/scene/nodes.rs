//! The same job on more workers, each on a node of its own, and agents that come and go.

use convoy_common::ids::WorkerId;
use convoy_common::spec::JobSpec;
use convoy_state_machine::numerics::NumericsClass;
use convoy_state_machine::spec::StoredSpec;

use tokio::sync::oneshot;

use super::{SPEC, Scene, digest, job_id, node, origin};
use crate::command_log::{InMemoryLog, Log};
use crate::leader::{
    AgentAttach, AgentDirective, AgentHello, ClientRequest, Detached, Event, Outgoing, Refused,
    Reply, Submission, channel,
};

impl Scene<InMemoryLog> {
    /// Generation 1 is committed, with worker 0 on node n1, worker 1 on node n2, and so on.
    pub(in crate::leader::tests) fn training_on(workers: u32) -> Self {
        let mut scene = Self::new(InMemoryLog::default());
        for number in 1..=workers {
            scene.attach_agent(&format!("n{number}"), 1);
        }
        let most = |count: u32| format!("\"max_workers\": {count}");
        let spec = SPEC.replace(&most(2), &most(workers));
        let spec: JobSpec = serde_json::from_str(&spec).unwrap();
        let submission = Box::new(Submission {
            request: Default::default(),
            origin: origin(1),
            spec: StoredSpec::new(&spec).unwrap(),
            workers,
        });
        let id = scene.ask(|reply| ClientRequest::Submit { submission, reply });
        assert_eq!(id, Ok(job_id("talk-1")));
        let job = scene.leader.cluster.job(&job_id("talk-1")).unwrap();
        let life = |worker| job.worker_ref(WorkerId(worker)).unwrap();
        scene.refs = (0..workers).map(life).collect();
        for worker in 0..workers {
            scene.attach(worker);
        }
        let attempt = scene.stop_attempt(0);
        for worker in 0..workers {
            scene.stopped(worker, attempt);
        }
        for worker in 0..workers {
            scene.ready(worker, attempt);
        }
        scene.attempt = attempt;
        for worker in 0..workers {
            scene.entered(worker);
            scene.read_all(worker);
        }
        scene
    }
}

/// An agent that waits to be let in.
pub(in crate::leader::tests) struct Knocking {
    answer: oneshot::Receiver<Result<(), Refused>>,
    _outgoing: Outgoing<AgentDirective>,
}

impl Knocking {
    /// What it was told, once it was.
    pub(in crate::leader::tests) fn answer(&mut self) -> Option<Result<(), Refused>> {
        self.answer.try_recv().ok()
    }
}

impl<L: Log> Scene<L> {
    /// An agent says hello from this address, and may have to wait for the answer.
    pub(in crate::leader::tests) fn knock(&mut self, hello: AgentHello, from: &str) -> Knocking {
        let (outbound, outgoing, _gone) = channel();
        let (reply, answer) = oneshot::channel();
        let session = self.next_session();
        self.handle(Event::AgentAttach(AgentAttach {
            hello,
            from: Some(from.parse().unwrap()),
            session,
            outbound,
            reply: Reply(reply),
        }));
        Knocking {
            answer,
            _outgoing: outgoing,
        }
    }

    /// The session of the scene's own agent ends.
    pub(in crate::leader::tests) fn agent_hangs_up(&mut self) {
        let session = self.agent.0;
        self.agent_is_heard = false;
        self.handle(Event::AgentDetached {
            node: node("n1"),
            session,
            why: Detached::Ended("its connection broke".to_owned()),
        });
    }
}

/// What the bits of a worker with this canary depend on.
pub(in crate::leader::tests) fn class(canary: u8) -> NumericsClass {
    NumericsClass {
        declared: format!("kind {canary}"),
        canary: digest(canary),
        on_gpu: Some(false),
    }
}
