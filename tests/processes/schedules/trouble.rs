//! What may befall a job, and when exactly.

use std::process::{Command, Stdio};

use convoy_proto::v1;
use convoy_status::JobState;
use harness::random::Random;
use harness::signal;

use crate::disturbed_job::{Life, Training, is_gone, lives};
use crate::leaders::step;

/// What the coordinators' logs say when a group forms after a loss.
const FORMS: &str = "attempt begins";
/// When the next group is built beside the running one, for newcomers or because some leave.
const PLANS: &str = "prepares the next generation";
/// When that goes over to the next one at its next step.
const SWITCHES: &str = "next generation committed";

/// One thing that goes wrong, or two that do at the worst moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trouble {
    /// A worker is killed.
    Worker,
    /// Two are, at once.
    TwoWorkers,
    /// All are.
    AllWorkers,
    /// Another is killed while the others form a generation without the first.
    WhileForming,
    /// A worker that is about to take the place of a killed one is killed too.
    Newcomer,
    /// A member is killed while the next group is built, with the newcomer in it.
    WhileJoining,
    /// The member whose state the newcomer takes over is killed when that begins.
    Source,
    /// A worker stands still until the others go on without it, and then goes on as if it were still one of them.
    Pause,
    /// The leading coordinator is killed.
    Leader,
    /// It is killed while the job forms a generation without a killed worker.
    LeaderWhileForming,
    /// It is killed while the next life of a killed worker loads the job.
    LeaderWhileLoading,
    /// It is killed while the next group is built, with the newcomer in it.
    LeaderWhileJoining,
    /// The workers' machine is taken away, and another one is there.
    Move,
    /// It is taken away, and another one comes later.
    Away,
    /// Every process is killed at once, coordinators too, and all start again: the power was cut.
    Everything,
}

pub(super) const ALL: [Trouble; 15] = [
    Trouble::Worker,
    Trouble::TwoWorkers,
    Trouble::AllWorkers,
    Trouble::WhileForming,
    Trouble::Newcomer,
    Trouble::WhileJoining,
    Trouble::Source,
    Trouble::Pause,
    Trouble::Leader,
    Trouble::LeaderWhileForming,
    Trouble::LeaderWhileLoading,
    Trouble::LeaderWhileJoining,
    Trouble::Move,
    Trouble::Away,
    Trouble::Everything,
];

impl Trouble {
    /// Lets it happen, as far as the job goes on for it.
    pub(super) fn befall(self, training: &mut Training, random: &mut Random) {
        let mut members = members(&training.view());
        let Some(first) = take_any(&mut members, random) else {
            // All are gone already.
            return;
        };
        // Of those that hold the state, the lowest rank hands it over.
        let second = members.get(..1).unwrap_or_default();
        match self {
            Self::Worker => send("KILL", &[first]),
            Self::TwoWorkers => send("KILL", &[&[first], second].concat()),
            Self::AllWorkers => send("KILL", &training.lives()),
            Self::WhileForming => training.lose_also(second, first, FORMS),
            Self::Newcomer => {
                send("KILL", &[first]);
                if let Some(newcomer) = training.newcomer(first) {
                    send("KILL", &[newcomer]);
                }
            }
            Self::WhileJoining => training.lose_also(second, first, PLANS),
            Self::Source => training.lose_also(second, first, SWITCHES),
            Self::Pause => {
                send("STOP", &[first]);
                let left = training.unless_over("it to be given up on", |view| {
                    let left = lives_now(view);
                    (!left.contains(&first)).then_some(left)
                });
                send("CONT", &[first]);
                let is_left = |other| left.as_ref().is_none_or(|left| left.contains(other));
                assert!(members.iter().all(is_left), "{members:?} are not {left:?}");
            }
            Self::Leader => training.replace_leader(|_| ()),
            Self::LeaderWhileForming => training.replace_leader(|training| {
                training.lose(first, FORMS);
            }),
            Self::LeaderWhileLoading => training.replace_leader(|training| {
                send("KILL", &[first]);
                training.newcomer(first);
            }),
            Self::LeaderWhileJoining => training.replace_leader(|training| {
                training.lose(first, PLANS);
            }),
            Self::Move => {
                let before = training.add_node();
                signal(before.pid(), "TERM");
                is_gone(before);
            }
            Self::Away => {
                training.take_node_away();
                training.unless_over("all workers to leave", |view| {
                    lives_now(view).is_empty().then_some(())
                });
                is_gone(training.add_node());
            }
            Self::Everything => training.cut_power(),
        }
    }
}

fn take_any(lives: &mut Vec<Life>, random: &mut Random) -> Option<Life> {
    let drawn = random.draw();
    let index = drawn.checked_rem(lives.len() as u64)?;
    Some(lives.remove(index as usize))
}

/// To all at once; some may have ended meanwhile.
fn send(signal: &str, lives: &[Life]) {
    let pids = lives.iter().map(|life| life.pid.to_string());
    let mut kill = Command::new("kill");
    kill.args(["-s", signal]).args(pids).stderr(Stdio::null());
    kill.status().expect("kill can be started");
}

/// Members of the newest generation, by rank.
fn members(view: &v1::JobView) -> Vec<Life> {
    let mut view = view.clone();
    view.workers.retain(|worker| worker.state == "training");
    view.workers.sort_by_key(|worker| worker.rank);
    lives(&view)
}

/// Lives that may work, and have a process.
fn lives_now(view: &v1::JobView) -> Vec<Life> {
    let mut view = view.clone();
    view.workers.retain(|worker| worker.gone.is_none());
    lives(&view)
}

/// What a schedule waits for; none if the job is over before.
impl Training {
    fn unless_over<T>(
        &self,
        what: &str,
        mut look: impl FnMut(&v1::JobView) -> Option<T>,
    ) -> Option<T> {
        self.cluster.eventually(what, || {
            let view = self.view();
            match look(&view) {
                Some(found) => Some(Some(found)),
                None => JobState::from(view.state()).has_ended().then_some(None),
            }
        })
    }

    pub(super) fn step(&self) -> u64 {
        step(&self.view())
    }

    pub(super) fn is_over(&self) -> bool {
        JobState::from(self.view().state()).has_ended()
    }

    /// Waits until so many more steps are done, and two workers are there that can be lost.
    pub(super) fn advance(&self, steps: u64) -> Option<()> {
        let from = self.step();
        self.unless_over("the next steps of two workers", |view| {
            let is_training = view.state() == v1::JobState::Training && members(view).len() > 1;
            (is_training && step(view) > from + steps).then_some(())
        })
    }

    /// Kills a worker, and waits until the coordinators' logs say so once more.
    fn lose(&self, worker: Life, until: &str) -> Option<()> {
        let said = || self.coordinators_say(until).lines().count();
        let before = said();
        send("KILL", &[worker]);
        self.unless_over(until, |_| (said() > before).then_some(()))
    }

    /// The same, and then others.
    fn lose_also(&self, others: &[Life], worker: Life, until: &str) {
        if self.lose(worker, until).is_some() {
            send("KILL", others);
        }
    }

    /// The life that takes the place of a lost one, as soon as it has a process.
    fn newcomer(&self, lost: Life) -> Option<Life> {
        self.unless_over("a newcomer", |view| {
            let mut lives = lives(view).into_iter();
            lives.find(|life| life.worker == lost.worker && life.incarnation > lost.incarnation)
        })
    }

    /// Kills the leader when this has happened, and starts it again once another leads.
    fn replace_leader(&mut self, happen: impl FnOnce(&Self)) {
        let leader = self.cluster.leader();
        happen(self);
        self.cluster.coordinators.kill(&[leader]);
        self.cluster.leader();
        self.cluster.coordinators.restart(leader);
    }
}
