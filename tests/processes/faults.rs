//! Tests the fault injection built into agents and coordinators: each requested fault must really
//! occur, without changing the job's result.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;

use convoy_checkpoint::{read_manifest, verify};
use convoy_client::ChaosClient;
use convoy_common::ids::NodeId;
use convoy_proto::v1;
use convoy_proto::v1::coordinator_fault::Fault as CoordinatorFault;
use convoy_proto::v1::links::Condition;
use convoy_proto::v1::node_fault::Fault;
use harness::coordinators::Coordinators;

use crate::cluster::Cluster;
use crate::job_fixture::{JobShape, TrainingJob};

const SHAPE: JobShape = JobShape::new(2, 5);

/// Enough epochs for a job to outlast a node's outage.
const OUTAGE_EPOCHS: u32 = 30;

/// Longer than both the node timeout (3 s) and a new leader's grace period.
const OUTAGE_MS: u64 = 7_000;

impl Cluster {
    fn chaos(&self) -> ChaosClient {
        ChaosClient::new(self.caller())
    }

    fn inject_on_coordinator(&self, id: u64, fault: CoordinatorFault) -> String {
        let address = self.coordinators.endpoint(id).parse().unwrap();
        let result = self.block_on(self.chaos().inject_coordinator_fault(&address, fault));
        result.unwrap_or_else(|error| panic!("{error}"))
    }

    /// Waits until the kernel has stopped a process.
    fn wait_until_stopped(&self, pid: u32) {
        self.eventually("it to stand still", || {
            let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
            stat.contains(") T ").then_some(())
        });
    }

    fn wait_for_new_leader(&self, old_leader: u64) {
        self.eventually("another leader", || {
            Some(self.leader()).filter(|leader| *leader != old_leader)
        });
    }
}

impl TrainingJob {
    fn inject_on_node(&self, node: &str, fault: Fault) -> String {
        let node = NodeId::try_from(node.to_owned()).unwrap();
        let injection = self.cluster.chaos();
        let injection = self
            .cluster
            .block_on(injection.inject_node_fault(&node, fault));
        injection.unwrap_or_else(|error| panic!("{error}"))
    }

    fn worker_on(&self, node: &str) -> v1::WorkerRef {
        let view = self.view();
        let mut workers = view.workers.iter();
        let worker = workers.find(|worker| worker.node_id == node).unwrap();
        v1::WorkerRef {
            job_id: view.job_id.clone(),
            worker_id: worker.worker_id,
            incarnation: worker.incarnation,
        }
    }

    fn pid_on(&self, node: &str) -> u32 {
        let view = self.view();
        let mut workers = view.workers.iter();
        workers.find(|worker| worker.node_id == node).unwrap().pid
    }

    fn wait_for_progress(&self) {
        let current_step = crate::leaders::completed_steps(&self.view());
        self.wait_for_step(current_step);
    }
}

fn link_fault(peers: v1::LinkPeers, for_ms: u64, condition: Condition) -> Fault {
    Fault::Links(v1::Links {
        peers: peers.into(),
        for_ms,
        condition: Some(condition),
    })
}

#[test]
#[ignore = "half a minute"]
fn long_job_survives_injected_node_faults() {
    let cluster = Cluster::new(Coordinators::start_with_chaos());
    let training = TrainingJob::start_on_separate_nodes_in(cluster, SHAPE);
    let processes = training.worker_processes();

    // Brief faults only delay the job.
    let slow = Condition::Slow(v1::Slow {
        delay_ms: 5,
        bytes_per_s: 10_000_000,
    });
    training.inject_on_node("n2", link_fault(v1::LinkPeers::All, 500, slow));
    let cut = Condition::Cut(v1::Cut {});
    training.inject_on_node("n2", link_fault(v1::LinkPeers::Workers, 1_000, cut));
    training.wait_for_progress();
    let pause = v1::PauseWorker {
        worker: Some(training.worker_on("n2")),
        for_ms: 1_500,
    };
    training.inject_on_node("n2", Fault::PauseWorker(pause));
    training.cluster.wait_until_stopped(training.pid_on("n2"));
    training.wait_for_progress();
    assert_eq!(training.worker_processes(), processes);
    assert_eq!(training.view().generation, 1);

    let (survivor, killed) = (processes[0], processes[1]);
    let killed_on = &training.view().workers[1].node_id;
    training.inject_on_node(killed_on, Fault::KillWorker(training.worker_on(killed_on)));
    training.wait_for_replacement(killed);

    let job_id = training.view().job_id;
    let corrupt_newest = Fault::DamageCheckpoint(v1::DamageCheckpoint { job_id, step: 0 });
    let output = training.inject_on_node("n1", corrupt_newest);
    let slice = Path::new(output.strip_prefix("damaged ").unwrap());
    let folder = slice.parent().unwrap();
    verify(folder, &read_manifest(folder).unwrap()).unwrap_err();
    training.finish(&[survivor]);
}

#[test]
#[ignore = "half a minute"]
fn long_job_continues_without_a_partitioned_node_and_uses_it_again_later() {
    let cluster = Cluster::new(Coordinators::start_with_chaos());
    let shape = JobShape {
        epochs: OUTAGE_EPOCHS,
        ..SHAPE
    };
    let training = TrainingJob::start_on_separate_nodes_in(cluster, shape);
    let processes = training.worker_processes();
    let (survivor, isolated) = match training.view().workers[0].node_id.as_str() {
        "n1" => (processes[0], processes[1]),
        _ => (processes[1], processes[0]),
    };
    let cut = Condition::Cut(v1::Cut {});
    training.inject_on_node("n2", link_fault(v1::LinkPeers::All, OUTAGE_MS, cut));
    training.wait_until("a generation without it", |view| {
        let gone = view.workers.iter().any(|worker| {
            worker.worker_id == isolated.worker && (worker.gone.is_some() || worker.pid == 0)
        });
        (gone && view.generation > 1).then_some(())
    });
    training.wait_for_progress();
    training.wait_for_replacement(isolated);
    training.finish(&[survivor]);
}

#[test]
#[ignore = "minutes: ring after ring has to fail before it is clear who is to blame"]
fn long_worker_unreachable_by_peers_is_evicted_despite_its_heartbeats() {
    let cluster = Cluster::new(Coordinators::start_with_chaos());
    let training = TrainingJob::start_on_separate_nodes_in(
        cluster,
        JobShape {
            workers: 3,
            epochs: OUTAGE_EPOCHS,
            ..SHAPE
        },
    );
    let cut_off = training.worker_on("n3");
    let cut = Condition::Cut(v1::Cut {});
    training.inject_on_node("n3", link_fault(v1::LinkPeers::Workers, 3_600_000, cut));
    training.wait_until("a generation without it", |view| {
        let mut workers = view.workers.iter();
        let worker = workers.find(|worker| worker.worker_id == cut_off.worker_id);
        let is_evicted = worker.is_none_or(|worker| worker.incarnation > cut_off.incarnation);
        (is_evicted && view.state() == v1::JobState::Training).then_some(())
    });
    training.wait_for_progress();
    let survivors = training.worker_processes();
    let survivors = survivors.into_iter();
    let survivors: Vec<_> = survivors
        .filter(|process| process.worker != cut_off.worker_id)
        .collect();
    assert_eq!(survivors.len(), 2);
    training.inject_on_node("n3", Fault::Mend(v1::Mend {}));
    training.finish(&survivors);
}

#[test]
fn coordinators_can_be_killed_paused_and_partitioned_on_request() {
    let mut cluster = Cluster::new(Coordinators::start_with_chaos());
    let killed = cluster.leader();
    cluster.inject_on_coordinator(killed, CoordinatorFault::Kill(v1::KillCoordinator {}));
    assert_eq!(cluster.coordinators.wait(killed).signal(), Some(9));
    cluster.submit("first");
    cluster.coordinators.restart(killed);
    cluster.wait_until_caught_up();

    let paused = cluster.leader();
    let pid = cluster.coordinators.pid(paused);
    let pause = v1::PauseCoordinator { for_ms: 2_000 };
    cluster.inject_on_coordinator(paused, CoordinatorFault::Pause(pause));
    cluster.wait_until_stopped(pid);
    cluster.wait_for_new_leader(paused);
    cluster.submit("second");
    cluster.wait_until_caught_up();

    let cut_off = cluster.leader();
    let cut = v1::CutCoordinator { for_ms: 2_000 };
    cluster.inject_on_coordinator(cut_off, CoordinatorFault::Cut(cut));
    cluster.wait_for_new_leader(cut_off);
    cluster.submit("third");
    cluster.wait_until_caught_up();
    assert_eq!(cluster.jobs_after(0).len(), 3);
}
