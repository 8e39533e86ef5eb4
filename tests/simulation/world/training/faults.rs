//! What goes wrong, until it doesn't any more.

use convoy_common::exit::ExitCause;
use convoy_common::ids::{Generation, Phase, WorkerRef};
use convoy_membership::Report;
use convoy_state_machine::command::AgentRef;
use convoy_state_machine::version::ClusterVersion;
use convoy_state_machine::{Command, CommandResult, Rejection};

use super::checks::Checks;
use super::copies::node_id;
use super::plan::Fault;
use super::replicas::Doing;
use super::rings::Leaving;
use super::{Event, World};
use crate::record::{Checked, violated};
use crate::world::VANISHED_US;

/// Most time from the last word of an agent that nobody hears until its node is given up on.
const LOST_US: u64 = 7_000_000;
/// How often it is said that a machine takes workers again.
const UNDRAIN_US: u64 = 1_000_000;

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Killed,
    /// In order.
    Exit,
    /// No coordinator serves it.
    Refused,
    /// With its machine, which says nothing more.
    Vanished,
}

/// What was cut is whole again.
pub(crate) enum Mending {
    Nodes((u64, u64)),
    Coordinators((u64, u64)),
    Drain(u64),
    AllDrains,
}

impl Fate {
    /// As an agent tells it, and its cause.
    pub(crate) fn told(self) -> (&'static str, ExitCause) {
        match self {
            Self::Killed | Self::Vanished => ("killed by signal 9 (SIGKILL)", ExitCause::Killed),
            Self::Exit => ("exit code 0", ExitCause::Completed),
            Self::Refused => ("exit code 1", ExitCause::Failed),
        }
    }

    /// As the other members of its ring see it.
    pub(crate) fn leaving(self) -> Leaving {
        match self {
            Self::Killed | Self::Refused => Leaving::Dead,
            Self::Exit => Leaving::Aborted,
            Self::Vanished => Leaving::Vanished,
        }
    }
}

impl World {
    pub(crate) fn fault(&mut self) -> Checked {
        if self.is_calm() {
            return Ok(());
        }
        let every_us = self.plan.fault_every_us;
        let after_us = self.random.between(every_us / 4, every_us * 7 / 4);
        self.after(after_us, Event::Fault);
        self.submit_waiting_job()?;
        self.strike()
    }

    /// This is a bad moment for a fault.
    pub(crate) fn ambush(&mut self) {
        if self.random.chance(self.plan.ambush_permille) {
            let after_us = self.random.below(2_000);
            self.after(after_us, Event::Ambush);
        }
    }

    /// One of the schedule's faults happens. Until a job trains, a loss tells of a fault in it, and fails it;
    /// so it does until the cluster has the version that brings more.
    pub(crate) fn strike(&mut self) -> Checked {
        let bears_losses = self.coordinators.state().version() >= ClusterVersion::ELASTIC;
        let is_exposed = self.is_training() || self.is_staging_exposed();
        if self.is_calm() || !is_exposed || !bears_losses || self.plan.faults.is_empty() {
            return Ok(());
        }
        let fault = self.random.pick(&self.plan.faults);
        let Some(fault) = fault.filter(|fault| self.admit_fault(*fault)) else {
            return Ok(());
        };
        self.tell(|| format!("fault: {fault:?}"));
        match fault {
            Fault::KillWorker => self.kill_some(1),
            Fault::KillSeveral => {
                let count = self.random.between(2, 3);
                self.kill_some(count);
            }
            Fault::KillEveryone => self.kill_some(u64::MAX),
            Fault::KillNewcomer => self.kill_newcomer(),
            Fault::Pause => self.pause(),
            Fault::DropSession => {
                if let Some(process) = self.any(self.processes.keys().copied().collect()) {
                    self.see("sessions dropped");
                    self.drop_session(process);
                }
            }
            Fault::KillAgent => self.kill_agent(),
            Fault::CutNodes => self.cut_nodes(),
            Fault::CutCoordinators => self.cut_off_a_node(),
            Fault::CrashLeader => {
                self.see("leaders crashed");
                self.crash_leader();
            }
            Fault::CutLeader => self.cut_leader(),
            Fault::ReplaceLeader => {
                self.see("leaders replaced");
                self.transfer_leadership();
            }
            Fault::DrainNode => {
                self.see("nodes drained");
                let node = self.random.below(self.plan.nodes);
                let drain_us = self.random.between(10_000, 8_000_000);
                self.after(drain_us, Event::Mend(Mending::Drain(node)));
                return self.drain(node, Some("it is repaired".to_owned()));
            }
            Fault::EndAgent => {
                if let Some(agent) = self.any(self.agents.keys().copied().collect()) {
                    self.see("agents told to end");
                    self.end_agent(agent);
                }
            }
            Fault::Hang => self.hang(),
            Fault::Resize => self.resize(),
            Fault::DamageCheckpoint => {
                let files = self.storage.len() as u64;
                if files > 0 && self.storage.damage(self.random.below(files) as usize) {
                    self.see("slices damaged");
                }
            }
        }
        Ok(())
    }

    fn drain(&mut self, node: u64, reason: Option<String>) -> Checked {
        let id = node_id(node);
        if self.coordinators.state().node(&id).is_some() {
            return self.ask_to_drain(node, reason);
        }
        Ok(())
    }

    /// What is proposed may be lost with its leader, or come late: once faults are over this is said for some time.
    fn end_drains(&mut self) -> Checked {
        for node in 0..self.plan.nodes {
            self.drain(node, None)?;
        }
        let calm_us = self.calm_since_us.unwrap_or_default();
        if self.now_us < calm_us + 10 * UNDRAIN_US {
            self.after(UNDRAIN_US, Event::Mend(Mending::AllDrains));
        }
        Ok(())
    }

    pub(crate) fn any(&mut self, all: Vec<u64>) -> Option<u64> {
        (!all.is_empty()).then(|| self.random.pick(&all))
    }

    /// Workers whose death tells nobody that the job is hopeless: each start that fails before a worker is a member counts.
    fn mortals(&self) -> Vec<u64> {
        let job = self.job();
        let is_mortal = |worker: &WorkerRef| {
            let known = job.workers.get(&worker.worker);
            known.is_none_or(|known| known.failed_starts < 2)
        };
        let mortals = self
            .workers
            .iter()
            .filter(|(_, known)| is_mortal(&known.me));
        mortals.map(|(process, _)| *process).collect()
    }

    fn kill_some(&mut self, count: u64) {
        let mut mortals = self.mortals();
        let is_everyone = mortals.len() == self.workers.len() && count >= mortals.len() as u64;
        if is_everyone && !mortals.is_empty() {
            self.see("all workers killed at once");
        } else if count > 1 && mortals.len() > 1 {
            self.see("several workers killed at once");
        }
        for _ in 0..count {
            if mortals.is_empty() {
                return;
            }
            let chosen = self.random.below(mortals.len() as u64) as usize;
            self.kill(mortals.swap_remove(chosen));
        }
    }

    fn kill(&mut self, process: u64) {
        if let Some(worker) = self.workers.get(&process) {
            let hands_over = worker.replica.hands_over();
            let forms = worker.replica.group.is_some() && !self.is_member(&worker.me);
            self.see("workers killed");
            if hands_over {
                self.see("workers killed while a state is handed over");
            }
            if forms {
                self.see("workers killed before they were members");
            }
            if self.is_missed_at_the_end(process) {
                self.see("workers killed at their last slice that others can't do without");
            }
        }
        self.note_loss(process);
        self.process_ends(process, Fate::Killed);
    }

    /// Whether a worker writes its last slice while others are done, who are too few to form a group without it.
    fn is_missed_at_the_end(&self, process: u64) -> bool {
        let replica = &self.workers[&process].replica;
        let members = self.job().members().count();
        let done = self
            .workers
            .values()
            .filter(|other| other.replica.is_done());
        let phase = replica.agenda.position().phase;
        let is_last = replica.doing == Doing::Saving && phase == Phase::Finish;
        is_last && done.count() > 0 && members <= self.plan.min_workers as usize
    }

    fn is_member(&self, worker: &WorkerRef) -> bool {
        self.job().members().any(|member| member.worker == *worker)
    }

    fn kill_newcomer(&mut self) {
        let mut mortals = self.mortals();
        mortals.retain(|process| !self.is_member(&self.workers[process].me));
        if let Some(process) = self.any(mortals) {
            self.see("newcomers killed");
            self.kill(process);
        }
    }

    fn pause(&mut self) {
        let Some(process) = self.any(self.workers.keys().copied().collect()) else {
            return;
        };
        let long = self.random.chance(500);
        let most_us = if long { 7_000_000 } else { 1_000_000 };
        let pause_us = self.random.between(10_000, most_us);
        self.see("pauses");
        if pause_us > 3_500_000 {
            self.see("pauses longer than the silence that is borne");
        }
        if let Some(known) = self.processes.get_mut(&process) {
            // A shorter pause does not end a longer one: what comes later would overtake all that waits for its end.
            known.stands_until_us = known.stands_until_us.max(self.now_us + pause_us);
        }
    }

    fn kill_agent(&mut self) {
        let mortals = self.mortals();
        let is_mortal = |agent: u64| {
            let mut own = self
                .workers
                .iter()
                .filter(|(_, known)| known.agent == agent);
            own.all(|(process, _)| mortals.contains(process))
        };
        let agents = self.agents.keys().copied();
        let agents = agents.filter(|agent| is_mortal(*agent)).collect();
        if let Some(agent) = self.any(agents) {
            let fate = self.random.pick(&[Fate::Killed, Fate::Vanished]);
            self.see(if fate == Fate::Vanished {
                "machines lost"
            } else {
                "agents killed"
            });
            self.process_ends(agent, fate);
        }
    }

    fn cut_nodes(&mut self) {
        let (one, other) = (
            self.random.below(self.plan.nodes),
            self.random.below(self.plan.nodes),
        );
        let nodes = (one.min(other), one.max(other));
        self.see("links between workers broken");
        self.break_rings_between(nodes);
        if one != other && self.cut_nodes.insert(nodes) {
            // Some for longer than a ring waits for its members.
            let most_us = self.random.pick(&[100_000, 5_000_000, 20_000_000]);
            let cut_us = self.random.between(1_000, most_us);
            self.after(cut_us, Event::Mend(Mending::Nodes(nodes)));
        }
    }

    fn cut_off_a_node(&mut self) {
        let node = self.random.below(self.plan.nodes);
        let cut_us = self.random.between(10_000, 8_000_000);
        let is_all = self.random.chance(500);
        self.see("nodes cut off from coordinators");
        for coordinator in self.coordinators.ids() {
            if is_all || self.coordinators.leader() == Some(coordinator) {
                self.cut_way((node, coordinator), cut_us);
            }
        }
    }

    fn cut_way(&mut self, way: (u64, u64), cut_us: u64) {
        let (node, coordinator) = way;
        if self.cut_coordinators.insert(way) {
            self.lose_coordinator(coordinator, |cut| cut == node, VANISHED_US);
            self.after(cut_us, Event::Mend(Mending::Coordinators(way)));
        }
    }

    fn cut_leader(&mut self) {
        let Some(leader) = self.coordinators.leader() else {
            return;
        };
        self.see("leaders cut off");
        let cut_us = self.random.between(50_000, 4_000_000);
        self.cut_off_coordinator(leader, cut_us);
        if self.random.chance(500) {
            for node in 0..self.plan.nodes {
                self.cut_way((node, leader), cut_us);
            }
        }
    }

    pub(crate) fn mend(&mut self, mending: Mending) -> Checked {
        match mending {
            Mending::Nodes(nodes) => {
                self.cut_nodes.remove(&nodes);
                self.connect_rings();
            }
            Mending::Coordinators(way) => {
                self.cut_coordinators.remove(&way);
                let on_node = self.processes.values_mut();
                for process in on_node.filter(|process| process.node == way.0) {
                    process.is_free_since_us = self.now_us;
                }
            }
            Mending::Drain(node) => return self.drain(node, None),
            Mending::AllDrains => return self.end_drains(),
        }
        Ok(())
    }

    /// No fault happens any more; those that go on come to their end by themselves.
    pub(crate) fn calm_down(&mut self) -> Checked {
        if self.is_calm() {
            return Ok(());
        }
        self.tell(|| "faults are over".to_owned());
        self.calm_since_us = Some(self.now_us);
        self.calm_coordinators()?;
        if self.plan.replaced_disks > 0 {
            return Ok(());
        }
        self.end_drains()
    }

    /// Something was committed, or refused.
    pub(crate) fn job_command(&mut self, command: &Command, answer: &CommandResult) -> Checked {
        self.note_command(command, answer);
        self.check_kinds(command, answer)?;
        self.check_transfers(command, answer)?;
        if let (Command::NodeLost { agent, reason }, Ok(_)) = (command, answer) {
            self.check_lost_node(agent, reason)?;
        }
        let Some(id) = self.job.as_ref().filter(|_| self.plan.has_job) else {
            return Ok(());
        };
        let job = self.coordinators.state().job(id);
        let job = job.expect("the state remembers the job");
        self.checks.applied(job, command, answer)?;
        self.check_disks(command, answer.is_ok())?;
        let job = self.job();
        Checks::stored(job, &self.storage)
    }

    /// Whatever becomes of coordinators, no node is given up on whose agent is free to speak with them.
    fn check_lost_node(&self, agent: &AgentRef, reason: &str) -> Checked {
        let process = agent.incarnation;
        let (Some(known), Some(own)) = (self.processes.get(&process), self.agents.get(&process))
        else {
            return Ok(());
        };
        let is_cut = self.cut_coordinators.iter().any(|way| way.0 == known.node);
        let is_free = !is_cut && self.now_us >= known.is_free_since_us + LOST_US;
        match is_free && !own.is_leaving() {
            true => violated(format!("node {} is given up on: {reason}", agent.node)),
            false => Ok(()),
        }
    }

    fn note_command(&mut self, command: &Command, answer: &CommandResult) {
        match (command, answer) {
            (Command::FormGeneration(formation), Ok(_)) => {
                self.see("generations formed");
                if formation.current() == Generation(0) {
                    self.after(self.plan.disturbed_us, Event::CalmDown);
                }
            }
            (Command::PlanGeneration(_), Ok(_)) => {
                self.see("generations planned");
                self.ambush();
            }
            (Command::RestoreFrom { checkpoint, .. }, Ok(_)) => self.see(match checkpoint {
                Some(_) => "returns to a checkpoint",
                None => "returns to the beginning",
            }),
            (Command::EvictWorker { .. }, Ok(_)) => self.see("workers evicted"),
            (Command::CommitCheckpoint { .. }, Ok(_)) => self.see("checkpoints committed"),
            (_, Err(Rejection::WorkerHasEnded { .. })) => self.see("words of the dead refused"),
            (_, Err(refusal)) if refusal.is_stale() => self.see("stale commands refused"),
            (_, _) => {}
        }
    }

    /// A worker is about to say this.
    pub(crate) fn membership_decided(&mut self, process: u64, report: &Report) {
        match report {
            Report::Stopped { .. } | Report::Trained { .. } => self.ambush(),
            Report::Ready { attempt, .. } => {
                self.ambush();
                self.form_a_subset(process, *attempt);
            }
            Report::Broken { .. }
            | Report::NextReady { .. }
            | Report::NextBroken { .. }
            | Report::Entered { .. }
            | Report::Left { .. }
            | Report::RestoreFailed { .. } => {}
        }
    }
}
