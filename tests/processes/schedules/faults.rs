//! The faults that a schedule injects into a running job, and the events that trigger them.

use std::process::{Command, Stdio};

use convoy_proto::v1;
use convoy_status::JobState;
use harness::random::Random;
use harness::signal;

use crate::job_fixture::{TrainingJob, WorkerProcess, assert_clean_exit, worker_processes};
use crate::leaders::completed_steps;

/// Logged by the coordinator when a group starts forming after a worker is lost.
const LOG_FORMING: &str = "attempt begins";
/// Logged when the next group is built alongside the running one, as workers join or leave.
const LOG_PREPARING: &str = "prepares the next generation";
/// Logged when the running group is about to switch to the next one.
const LOG_SWITCHING: &str = "next generation committed";

/// A single fault, or two faults with worst-case timing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    KillWorker,
    KillTwoWorkers,
    KillAllWorkers,
    /// Kills a second worker while the survivors form a generation without the first.
    KillWhileForming,
    /// Kills a worker, then its replacement.
    KillReplacement,
    /// Kills a member while the next group, which includes a replacement worker, is being built.
    KillWhileJoining,
    /// Kills the member that sends its state to a replacement worker, as the handover starts.
    KillHandoverSource,
    /// Pauses a worker until it is evicted, then resumes it, unaware of its eviction.
    PauseWorker,
    KillLeader,
    /// Kills the leader while the job forms a generation without a killed worker.
    KillLeaderWhileForming,
    /// Kills the leader while a replacement worker loads the job.
    KillLeaderWhileLoading,
    /// Kills the leader while the next group, which includes a replacement worker, is being built.
    KillLeaderWhileJoining,
    /// Adds a node, then shuts down the node that runs the workers.
    ReplaceNode,
    /// Shuts down the workers' node, and adds another only after all workers have left.
    ReplaceNodeLater,
    /// Kills every process at once, including coordinators, then restarts them.
    PowerCut,
}

pub(super) const ALL_FAULTS: [Fault; 15] = [
    Fault::KillWorker,
    Fault::KillTwoWorkers,
    Fault::KillAllWorkers,
    Fault::KillWhileForming,
    Fault::KillReplacement,
    Fault::KillWhileJoining,
    Fault::KillHandoverSource,
    Fault::PauseWorker,
    Fault::KillLeader,
    Fault::KillLeaderWhileForming,
    Fault::KillLeaderWhileLoading,
    Fault::KillLeaderWhileJoining,
    Fault::ReplaceNode,
    Fault::ReplaceNodeLater,
    Fault::PowerCut,
];

impl Fault {
    /// Injects the fault, stopping early if the job ends.
    pub(super) fn inject(self, training: &mut TrainingJob, random: &mut Random) {
        let mut members = members(&training.view());
        let Some(first) = take_random(&mut members, random) else {
            // No workers are left.
            return;
        };
        // The lowest remaining rank, which is the source of any state handover.
        let second = members.get(..1).unwrap_or_default();
        match self {
            Self::KillWorker => send_signal("KILL", &[first]),
            Self::KillTwoWorkers => send_signal("KILL", &[&[first], second].concat()),
            Self::KillAllWorkers => send_signal("KILL", &training.worker_processes()),
            Self::KillWhileForming => training.kill_in_sequence(second, first, LOG_FORMING),
            Self::KillReplacement => {
                send_signal("KILL", &[first]);
                if let Some(replacement) = training.wait_for_successor(first) {
                    send_signal("KILL", &[replacement]);
                }
            }
            Self::KillWhileJoining => training.kill_in_sequence(second, first, LOG_PREPARING),
            Self::KillHandoverSource => training.kill_in_sequence(second, first, LOG_SWITCHING),
            Self::PauseWorker => {
                send_signal("STOP", &[first]);
                let survivors = training.poll_unless_over("it to be given up on", |view| {
                    let survivors = live_workers(view);
                    (!survivors.contains(&first)).then_some(survivors)
                });
                send_signal("CONT", &[first]);
                let survived = |other| {
                    survivors
                        .as_ref()
                        .is_none_or(|survivors| survivors.contains(other))
                };
                assert!(
                    members.iter().all(survived),
                    "{members:?} are not {survivors:?}"
                );
            }
            Self::KillLeader => training.replace_leader(|_| ()),
            Self::KillLeaderWhileForming => training.replace_leader(|training| {
                training.kill_and_wait(first, LOG_FORMING);
            }),
            Self::KillLeaderWhileLoading => training.replace_leader(|training| {
                send_signal("KILL", &[first]);
                training.wait_for_successor(first);
            }),
            Self::KillLeaderWhileJoining => training.replace_leader(|training| {
                training.kill_and_wait(first, LOG_PREPARING);
            }),
            Self::ReplaceNode => {
                let old_agent = training.add_node();
                signal(old_agent.pid(), "TERM");
                assert_clean_exit(old_agent);
            }
            Self::ReplaceNodeLater => {
                training.terminate_newest_node();
                training.poll_unless_over("all workers to leave", |view| {
                    live_workers(view).is_empty().then_some(())
                });
                assert_clean_exit(training.add_node());
            }
            Self::PowerCut => training.cut_power(),
        }
    }
}

fn take_random(candidates: &mut Vec<WorkerProcess>, random: &mut Random) -> Option<WorkerProcess> {
    let drawn = random.draw();
    let index = drawn.checked_rem(candidates.len() as u64)?;
    Some(candidates.remove(index as usize))
}

/// Signals all workers at once, ignoring any that have already exited.
fn send_signal(signal: &str, workers: &[WorkerProcess]) {
    let pids = workers.iter().map(|process| process.pid.to_string());
    let mut kill = Command::new("kill");
    kill.args(["-s", signal]).args(pids).stderr(Stdio::null());
    kill.status().expect("kill can be started");
}

/// Members of the newest generation, by rank.
fn members(view: &v1::JobView) -> Vec<WorkerProcess> {
    let mut view = view.clone();
    view.workers.retain(|worker| worker.state == "training");
    view.workers.sort_by_key(|worker| worker.rank);
    worker_processes(&view)
}

/// Workers that have a process and are not marked as gone.
fn live_workers(view: &v1::JobView) -> Vec<WorkerProcess> {
    let mut view = view.clone();
    view.workers.retain(|worker| worker.gone.is_none());
    worker_processes(&view)
}

/// Waits used by fault schedules. They return `None` if the job ends first.
impl TrainingJob {
    fn poll_unless_over<T>(
        &self,
        description: &str,
        mut check: impl FnMut(&v1::JobView) -> Option<T>,
    ) -> Option<T> {
        self.cluster.eventually(description, || {
            let view = self.view();
            match check(&view) {
                Some(value) => Some(Some(value)),
                None => JobState::from(view.state()).has_ended().then_some(None),
            }
        })
    }

    pub(super) fn step(&self) -> u64 {
        completed_steps(&self.view())
    }

    pub(super) fn is_over(&self) -> bool {
        JobState::from(self.view().state()).has_ended()
    }

    /// Waits until the job has advanced by more than `steps` and has at least two members.
    pub(super) fn wait_for_steps(&self, steps: u64) -> Option<()> {
        let from = self.step();
        self.poll_unless_over("the next steps of two workers", |view| {
            let is_training = view.state() == v1::JobState::Training && members(view).len() > 1;
            (is_training && completed_steps(view) > from + steps).then_some(())
        })
    }

    /// Kills a worker and waits for a new occurrence of `log_message` in the coordinator logs.
    fn kill_and_wait(&self, worker: WorkerProcess, log_message: &str) -> Option<()> {
        let count_matches = || self.grep_coordinator_logs(log_message).lines().count();
        let before = count_matches();
        send_signal("KILL", &[worker]);
        self.poll_unless_over(log_message, |_| (count_matches() > before).then_some(()))
    }

    /// Kills `worker`, waits for `log_message`, then kills `others`.
    fn kill_in_sequence(&self, others: &[WorkerProcess], worker: WorkerProcess, log_message: &str) {
        if self.kill_and_wait(worker, log_message).is_some() {
            send_signal("KILL", others);
        }
    }

    /// Waits until a newer incarnation of the lost worker has a process.
    fn wait_for_successor(&self, lost: WorkerProcess) -> Option<WorkerProcess> {
        self.poll_unless_over("a newcomer", |view| {
            let mut candidates = worker_processes(view).into_iter();
            candidates.find(|process| {
                process.worker == lost.worker && process.incarnation > lost.incarnation
            })
        })
    }

    /// Runs `before_kill`, kills the leader, and restarts it once a new leader is elected.
    fn replace_leader(&mut self, before_kill: impl FnOnce(&Self)) {
        let leader = self.cluster.leader();
        before_kill(self);
        self.cluster.coordinators.kill(&[leader]);
        self.cluster.leader();
        self.cluster.coordinators.restart(leader);
    }
}
