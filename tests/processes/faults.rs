//! Faults that agents and coordinators cause when they are asked to: each really happens, and a job makes the same of its data.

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
use crate::disturbed_job::{Shape, Training};

const SHAPE: Shape = Shape::new(2, 5);

/// Epochs of jobs that go on for as long as a node is away.
const LONGER: u32 = 30;

/// Longer than a node may be silent, which is 3 s, and than a new leader waits for it.
const OUTAGE_MS: u64 = 7_000;

impl Cluster {
    fn chaos(&self) -> ChaosClient {
        ChaosClient::new(self.caller())
    }

    fn disturb(&self, id: u64, fault: CoordinatorFault) -> String {
        let address = self.coordinators.endpoint(id).parse().unwrap();
        let disturbed = self.wait_on(self.chaos().inject_coordinator_fault(&address, fault));
        disturbed.unwrap_or_else(|error| panic!("{error}"))
    }

    /// Waits until the kernel has stopped a process.
    fn stands_still(&self, pid: u32) {
        self.eventually("it to stand still", || {
            let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
            stat.contains(") T ").then_some(())
        });
    }

    /// Waits until another coordinator leads.
    fn other_leader(&self, than: u64) {
        self.eventually("another leader", || {
            Some(self.leader()).filter(|leader| *leader != than)
        });
    }
}

impl Training {
    fn disturb(&self, node: &str, fault: Fault) -> String {
        let node = NodeId::try_from(node.to_owned()).unwrap();
        let disturbed = self.cluster.chaos();
        let disturbed = self
            .cluster
            .wait_on(disturbed.inject_node_fault(&node, fault));
        disturbed.unwrap_or_else(|error| panic!("{error}"))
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

    fn next_steps(&self) {
        let done = crate::leaders::step(&self.view());
        self.wait_for_step(done);
    }
}

fn links(peers: v1::LinkPeers, for_ms: u64, condition: Condition) -> Fault {
    Fault::Links(v1::Links {
        peers: peers.into(),
        for_ms,
        condition: Some(condition),
    })
}

#[test]
fn job_bears_what_its_nodes_are_told_to_do_to_it() {
    let cluster = Cluster::of(Coordinators::that_allow_chaos());
    let training = Training::start_apart_in(cluster, SHAPE);
    let lives = training.lives();

    // What ends soon enough costs time and nothing else.
    let slow = Condition::Slow(v1::Slow {
        delay_ms: 5,
        bytes_per_s: 10_000_000,
    });
    training.disturb("n2", links(v1::LinkPeers::All, 500, slow));
    let cut = Condition::Cut(v1::Cut {});
    training.disturb("n2", links(v1::LinkPeers::Workers, 1_000, cut));
    training.next_steps();
    let pause = v1::PauseWorker {
        worker: Some(training.worker_on("n2")),
        for_ms: 1_500,
    };
    training.disturb("n2", Fault::PauseWorker(pause));
    training.cluster.stands_still(training.pid_on("n2"));
    training.next_steps();
    assert_eq!(training.lives(), lives);
    assert_eq!(training.view().generation, 1);

    let (survivor, killed) = (lives[0], lives[1]);
    let killed_on = &training.view().workers[1].node_id;
    training.disturb(killed_on, Fault::KillWorker(training.worker_on(killed_on)));
    training.next_life(killed);

    let job_id = training.view().job_id;
    let newest = Fault::DamageCheckpoint(v1::DamageCheckpoint { job_id, step: 0 });
    let said = training.disturb("n1", newest);
    let slice = Path::new(said.strip_prefix("damaged ").unwrap());
    let folder = slice.parent().unwrap();
    verify(folder, &read_manifest(folder).unwrap()).unwrap_err();
    training.finish(&[survivor]);
}

#[test]
#[ignore = "half a minute"]
fn long_others_go_on_without_a_node_that_is_cut_off_and_with_it_once_it_is_back() {
    let cluster = Cluster::of(Coordinators::that_allow_chaos());
    let shape = Shape {
        epochs: LONGER,
        ..SHAPE
    };
    let training = Training::start_apart_in(cluster, shape);
    let lives = training.lives();
    let (stays, leaves) = match training.view().workers[0].node_id.as_str() {
        "n1" => (lives[0], lives[1]),
        _ => (lives[1], lives[0]),
    };
    let cut = Condition::Cut(v1::Cut {});
    training.disturb("n2", links(v1::LinkPeers::All, OUTAGE_MS, cut));
    training.until("a generation without it", |view| {
        let gone = view.workers.iter().any(|worker| {
            worker.worker_id == leaves.worker && (worker.gone.is_some() || worker.pid == 0)
        });
        (gone && view.generation > 1).then_some(())
    });
    training.next_steps();
    training.next_life(leaves);
    training.finish(&[stays]);
}

#[test]
#[ignore = "minutes: ring after ring has to fail before it is clear who is to blame"]
fn long_worker_that_others_do_not_reach_is_left_out_although_it_is_heard() {
    let cluster = Cluster::of(Coordinators::that_allow_chaos());
    let training = Training::start_apart_in(
        cluster,
        Shape {
            workers: 3,
            epochs: LONGER,
            ..SHAPE
        },
    );
    let cut_off = training.worker_on("n3");
    let cut = Condition::Cut(v1::Cut {});
    training.disturb("n3", links(v1::LinkPeers::Workers, 3_600_000, cut));
    training.until("a generation without it", |view| {
        let mut workers = view.workers.iter();
        let worker = workers.find(|worker| worker.worker_id == cut_off.worker_id);
        let is_out = worker.is_none_or(|worker| worker.incarnation > cut_off.incarnation);
        (is_out && view.state() == v1::JobState::Training).then_some(())
    });
    training.next_steps();
    let survivors = training.lives();
    let survivors = survivors.into_iter();
    let survivors: Vec<_> = survivors
        .filter(|life| life.worker != cut_off.worker_id)
        .collect();
    assert_eq!(survivors.len(), 2);
    training.disturb("n3", Fault::Mend(v1::Mend {}));
    training.finish(&survivors);
}

#[test]
fn coordinators_are_killed_stand_still_and_are_cut_off_as_they_are_told() {
    let mut cluster = Cluster::of(Coordinators::that_allow_chaos());
    let killed = cluster.leader();
    cluster.disturb(killed, CoordinatorFault::Kill(v1::KillCoordinator {}));
    assert_eq!(cluster.coordinators.wait(killed).signal(), Some(9));
    cluster.submit("first");
    cluster.coordinators.restart(killed);
    cluster.all_caught_up();

    let paused = cluster.leader();
    let pid = cluster.coordinators.pid(paused);
    let pause = v1::PauseCoordinator { for_ms: 2_000 };
    cluster.disturb(paused, CoordinatorFault::Pause(pause));
    cluster.stands_still(pid);
    cluster.other_leader(paused);
    cluster.submit("second");
    cluster.all_caught_up();

    let cut_off = cluster.leader();
    let cut = v1::CutCoordinator { for_ms: 2_000 };
    cluster.disturb(cut_off, CoordinatorFault::Cut(cut));
    cluster.other_leader(cut_off);
    cluster.submit("third");
    cluster.all_caught_up();
    assert_eq!(cluster.jobs_after(0).len(), 3);
}
