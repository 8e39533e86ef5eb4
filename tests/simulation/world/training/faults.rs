//! Fault injection for the simulated job: kills, pauses, partitions, drains and corruption. Also
//! runs the invariant checks on each committed command.

use convoy_common::exit::ExitCause;
use convoy_common::ids::{Generation, Phase, WorkerRef};
use convoy_membership::Report;
use convoy_state_machine::command::AgentRef;
use convoy_state_machine::starts::{MAX_FAILED_STARTS, MAX_INTERRUPTED_STARTS};
use convoy_state_machine::{Command, CommandResult, Rejection};

use super::checks::JobChecker;
use super::copies::node_id;
use super::plan::Fault;
use super::replicas::Activity;
use super::rings::LeaveReason;
use super::{Event, World};
use crate::record::{CheckResult, violated};
use crate::world::DEAD_PEER_TIMEOUT_US;

/// Maximum time from an agent's last message until its node is declared lost.
const NODE_LOST_US: u64 = 7_000_000;
/// Interval at which undrain requests are repeated.
const UNDRAIN_US: u64 = 1_000_000;

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExitKind {
    Killed,
    Graceful,
    /// A coordinator rejected the process.
    Rejected,
    /// The machine disappeared without closing its connections.
    Vanished,
}

/// A partition or drain to be ended later.
pub(crate) enum Outage {
    Nodes((u64, u64)),
    Coordinators((u64, u64)),
    Drain(u64),
    AllDrains,
}

impl ExitKind {
    /// The exit as an agent reports it.
    pub(crate) fn description_and_cause(self) -> (&'static str, ExitCause) {
        match self {
            Self::Killed | Self::Vanished => ("killed by signal 9 (SIGKILL)", ExitCause::Killed),
            Self::Graceful => ("exit code 0", ExitCause::Completed),
            Self::Rejected => ("exit code 1", ExitCause::Failed),
        }
    }

    /// The exit as the other ring members observe it.
    pub(crate) fn leave_reason(self) -> LeaveReason {
        match self {
            Self::Killed | Self::Rejected => LeaveReason::Dead,
            Self::Graceful => LeaveReason::Aborted,
            Self::Vanished => LeaveReason::Vanished,
        }
    }
}

impl World {
    pub(crate) fn on_fault_timer(&mut self) -> CheckResult {
        if self.faults_stopped() {
            return Ok(());
        }
        let every_us = self.plan.fault_every_us;
        let after_us = self.random.between(every_us / 4, every_us * 7 / 4);
        self.schedule(after_us, Event::Fault);
        self.submit_waiting_job()?;
        self.inject_fault()
    }

    /// Called at critical points in the protocol: with some probability, schedules a fault right
    /// away.
    pub(crate) fn maybe_schedule_fault(&mut self) {
        if self.random.chance(self.plan.targeted_fault_permille) {
            let after_us = self.random.below(2_000);
            self.schedule(after_us, Event::TargetedFault);
        }
    }

    /// Injects a random fault from the plan. Holds off while a lost worker would fail the job:
    /// before it trains.
    pub(crate) fn inject_fault(&mut self) -> CheckResult {
        let is_eligible = self.is_training() || self.allows_staging_faults();
        if self.faults_stopped() || !is_eligible || self.plan.faults.is_empty() {
            return Ok(());
        }
        let fault = self.random.pick(&self.plan.faults);
        let Some(fault) = fault.filter(|fault| self.admit_fault(*fault)) else {
            return Ok(());
        };
        self.trace(|| format!("fault: {fault:?}"));
        self.apply_fault(fault)
    }

    fn apply_fault(&mut self, fault: Fault) -> CheckResult {
        match fault {
            Fault::KillWorker => self.kill_workers(1),
            Fault::KillSeveral => {
                let count = self.random.between(2, 3);
                self.kill_workers(count);
            }
            Fault::KillAllWorkers => self.kill_workers(u64::MAX),
            Fault::KillJoiner => self.kill_joiner(),
            Fault::Pause => self.pause_worker(),
            Fault::DropSession => {
                if let Some(process) = self.pick_random(self.processes.keys().copied().collect()) {
                    self.cover("sessions dropped");
                    self.drop_session(process);
                }
            }
            Fault::KillAgent => self.kill_agent(),
            Fault::KillStartingNode => self.kill_starting_node(),
            Fault::CutNodes => self.cut_nodes(),
            Fault::CutCoordinators => self.isolate_node(),
            Fault::CrashLeader => {
                self.cover("leaders crashed");
                self.crash_leader();
            }
            Fault::CutLeader => self.cut_leader(),
            Fault::ReplaceLeader => {
                self.cover("leaders replaced");
                self.transfer_leadership();
            }
            Fault::DrainNode => {
                self.cover("nodes drained");
                let node = self.random.below(self.plan.nodes);
                let drain_us = self.random.between(10_000, 8_000_000);
                self.schedule(drain_us, Event::Heal(Outage::Drain(node)));
                return self.drain(node, Some("it is repaired".to_owned()));
            }
            Fault::ShutDownAgent => {
                if let Some(agent) = self.pick_random(self.agents.keys().copied().collect()) {
                    self.cover("agents told to end");
                    self.shut_down_agent(agent);
                }
            }
            Fault::Hang => self.inject_hang(),
            Fault::Resize => self.resize(),
            Fault::DamageCheckpoint => {
                let files = self.storage.len() as u64;
                if files > 0 && self.storage.damage(self.random.below(files) as usize) {
                    self.cover("slices damaged");
                }
            }
        }
        Ok(())
    }

    fn drain(&mut self, node: u64, reason: Option<String>) -> CheckResult {
        let id = node_id(node);
        if self.coordinators.state().node(&id).is_some() {
            return self.request_drain(node, reason);
        }
        Ok(())
    }

    /// Undrains all nodes. Repeats for a while after faults stop, because proposals can be lost or
    /// delayed.
    fn end_drains(&mut self) -> CheckResult {
        for node in 0..self.plan.nodes {
            self.drain(node, None)?;
        }
        let stopped_us = self.faults_stopped_at_us.unwrap_or_default();
        if self.now_us < stopped_us + 10 * UNDRAIN_US {
            self.schedule(UNDRAIN_US, Event::Heal(Outage::AllDrains));
        }
        Ok(())
    }

    pub(crate) fn pick_random(&mut self, candidates: Vec<u64>) -> Option<u64> {
        (!candidates.is_empty()).then(|| self.random.pick(&candidates))
    }

    /// Workers that can be killed without exhausting the job's limit on failed starts (exits before
    /// becoming a member).
    fn killable_workers(&self) -> Vec<u64> {
        let job = self.job();
        let is_killable = |worker: &WorkerRef| {
            let state = job.workers.get(&worker.worker);
            state.is_none_or(|state| state.failed_starts < 2)
        };
        let killable = self
            .workers
            .iter()
            .filter(|(_, state)| is_killable(&state.id));
        killable.map(|(process, _)| *process).collect()
    }

    fn kill_workers(&mut self, count: u64) {
        let mut killable = self.killable_workers();
        let kills_all = killable.len() == self.workers.len() && count >= killable.len() as u64;
        if kills_all && !killable.is_empty() {
            self.cover("all workers killed at once");
        } else if count > 1 && killable.len() > 1 {
            self.cover("several workers killed at once");
        }
        for _ in 0..count {
            if killable.is_empty() {
                return;
            }
            let index = self.random.below(killable.len() as u64) as usize;
            self.kill(killable.swap_remove(index));
        }
    }

    fn kill(&mut self, process: u64) {
        if let Some(worker) = self.workers.get(&process) {
            let is_in_handover = worker.replica.is_in_handover();
            let is_forming = worker.replica.group.is_some() && !self.is_member(&worker.id);
            self.cover("workers killed");
            if is_in_handover {
                self.cover("workers killed while a state is handed over");
            }
            if is_forming {
                self.cover("workers killed before they were members");
            }
            if self.is_needed_to_finish(process) {
                self.cover("workers killed at their last slice that others can't do without");
            }
        }
        self.record_loss(process);
        self.exit_process(process, ExitKind::Killed);
    }

    /// Whether the worker is writing its final slice while others are done and are too few to form
    /// a group without it.
    fn is_needed_to_finish(&self, process: u64) -> bool {
        let replica = &self.workers[&process].replica;
        let members = self.job().members().count();
        let done = self
            .workers
            .values()
            .filter(|other| other.replica.is_done());
        let phase = replica.agenda.position().phase;
        let is_last = replica.activity == Activity::Saving && phase == Phase::Finish;
        is_last && done.count() > 0 && members <= self.plan.min_workers as usize
    }

    fn is_member(&self, worker: &WorkerRef) -> bool {
        self.job().members().any(|member| member.worker == *worker)
    }

    fn kill_joiner(&mut self) {
        let mut killable = self.killable_workers();
        killable.retain(|process| !self.is_member(&self.workers[process].id));
        if let Some(process) = self.pick_random(killable) {
            self.cover("newcomers killed");
            self.kill(process);
        }
    }

    fn pause_worker(&mut self) {
        let Some(process) = self.pick_random(self.workers.keys().copied().collect()) else {
            return;
        };
        let long = self.random.chance(500);
        let max_us = if long { 7_000_000 } else { 1_000_000 };
        let pause_us = self.random.between(10_000, max_us);
        self.cover("pauses");
        if pause_us > 3_500_000 {
            self.cover("pauses longer than the silence that is borne");
        }
        if let Some(state) = self.processes.get_mut(&process) {
            // Never shorten a pause: new events would overtake those deferred until its end.
            state.paused_until_us = state.paused_until_us.max(self.now_us + pause_us);
        }
    }

    /// Whether the job stays below its limit on interrupted starts if another node is lost. Even
    /// an idle node can interrupt a start, since it gets workers until its loss is recorded.
    fn may_lose_node(&self) -> bool {
        // The next loss, and that of an agent whose registration is not committed yet.
        const MARGIN: usize = 2;
        let job = self.job();
        let workers = job.workers.keys();
        let interrupted = workers.map(|id| job.interrupted_starts_after(*id)).max();
        let nodes = self.coordinators.state().nodes();
        let unrecorded = nodes
            .filter(|(_, node)| node.is_alive() && !self.agents.contains_key(&node.incarnation))
            .count();
        interrupted.unwrap_or(0) as usize + unrecorded + MARGIN < MAX_INTERRUPTED_STARTS as usize
    }

    fn kill_agent(&mut self) {
        if !self.may_lose_node() {
            return;
        }
        let killable = self.killable_workers();
        let is_killable = |agent: u64| {
            let mut children = self
                .workers
                .iter()
                .filter(|(_, state)| state.agent == agent);
            children.all(|(process, _)| killable.contains(process))
        };
        let agents = self.agents.keys().copied();
        let agents = agents.filter(|agent| is_killable(*agent)).collect();
        if let Some(agent) = self.pick_random(agents) {
            self.lose_node(agent);
        }
    }

    /// Does not spare a worker with many failed starts: a lost node must not add to them.
    fn kill_starting_node(&mut self) {
        if !self.may_lose_node() {
            return;
        }
        let job = self.job();
        let starting = self.workers.values().filter(|worker| {
            job.is_live(&worker.id) && job.worker_before_joining(worker.id.worker).is_some()
        });
        let agents = starting.map(|worker| worker.agent).collect();
        let mut states = job.workers.values();
        let is_repeated = states.any(|state| state.interrupted_starts > MAX_FAILED_STARTS);
        if let Some(agent) = self.pick_random(agents) {
            self.cover("nodes lost while a worker started");
            if is_repeated {
                self.cover("more starts interrupted than may fail");
            }
            self.lose_node(agent);
        }
    }

    fn lose_node(&mut self, agent: u64) {
        let exit = self.random.pick(&[ExitKind::Killed, ExitKind::Vanished]);
        self.cover(if exit == ExitKind::Vanished {
            "machines lost"
        } else {
            "agents killed"
        });
        self.exit_process(agent, exit);
    }

    fn cut_nodes(&mut self) {
        let (first, second) = (
            self.random.below(self.plan.nodes),
            self.random.below(self.plan.nodes),
        );
        let nodes = (first.min(second), first.max(second));
        self.cover("links between workers broken");
        self.break_rings_between(nodes);
        if first != second && self.cut_nodes.insert(nodes) {
            // Some partitions outlast the ring's connect timeout.
            let max_us = self.random.pick(&[100_000, 5_000_000, 20_000_000]);
            let cut_us = self.random.between(1_000, max_us);
            self.schedule(cut_us, Event::Heal(Outage::Nodes(nodes)));
        }
    }

    fn isolate_node(&mut self) {
        let node = self.random.below(self.plan.nodes);
        let cut_us = self.random.between(10_000, 8_000_000);
        let is_all = self.random.chance(500);
        self.cover("nodes cut off from coordinators");
        for coordinator in self.coordinators.ids() {
            if is_all || self.coordinators.leader() == Some(coordinator) {
                self.cut_link((node, coordinator), cut_us);
            }
        }
    }

    fn cut_link(&mut self, link: (u64, u64), cut_us: u64) {
        let (node, coordinator) = link;
        if self.cut_coordinators.insert(link) {
            self.lose_coordinator(coordinator, |cut| cut == node, DEAD_PEER_TIMEOUT_US);
            self.schedule(cut_us, Event::Heal(Outage::Coordinators(link)));
        }
    }

    fn cut_leader(&mut self) {
        let Some(leader) = self.coordinators.leader() else {
            return;
        };
        self.cover("leaders cut off");
        let cut_us = self.random.between(50_000, 4_000_000);
        self.cut_off_coordinator(leader, cut_us);
        if self.random.chance(500) {
            for node in 0..self.plan.nodes {
                self.cut_link((node, leader), cut_us);
            }
        }
    }

    pub(crate) fn heal(&mut self, outage: Outage) -> CheckResult {
        match outage {
            Outage::Nodes(nodes) => {
                self.cut_nodes.remove(&nodes);
                self.connect_rings();
            }
            Outage::Coordinators(link) => {
                self.cut_coordinators.remove(&link);
                let on_node = self.processes.values_mut();
                for process in on_node.filter(|process| process.node == link.0) {
                    process.reachable_since_us = self.now_us;
                }
            }
            Outage::Drain(node) => return self.drain(node, None),
            Outage::AllDrains => return self.end_drains(),
        }
        Ok(())
    }

    /// Stops injecting faults. Faults in progress expire on their own.
    pub(crate) fn stop_faults(&mut self) -> CheckResult {
        if self.faults_stopped() {
            return Ok(());
        }
        self.trace(|| "faults are over".to_owned());
        self.faults_stopped_at_us = Some(self.now_us);
        self.stop_coordinator_faults()?;
        if self.plan.replaced_disks > 0 {
            return Ok(());
        }
        self.end_drains()
    }

    /// Runs the job's checks after a command was applied or rejected.
    pub(crate) fn on_job_command(
        &mut self,
        command: &Command,
        result: &CommandResult,
    ) -> CheckResult {
        self.observe_command(command, result);
        self.check_kinds(command, result)?;
        self.check_transfers(command, result)?;
        if let (Command::NodeLost { agent, reason }, Ok(_)) = (command, result) {
            self.check_lost_node(agent, reason)?;
        }
        let Some(id) = self.job.as_ref().filter(|_| self.plan.has_job) else {
            return Ok(());
        };
        let job = self.coordinators.state().job(id);
        let job = job.expect("the state remembers the job");
        self.checks.check_command(job, command, result)?;
        self.check_disks(command, result.is_ok())?;
        self.check_spares(command, result)?;
        if self.plan.is_large()
            && matches!(
                command,
                Command::WorkerStarted { .. }
                    | Command::WorkerEnded { .. }
                    | Command::GenerationStarted { .. }
            )
        {
            return Ok(());
        }
        let job = self.job();
        JobChecker::check_stored(job, &self.storage)
    }

    /// Checks that no coordinator fault causes a node with a reachable agent to be declared lost.
    fn check_lost_node(&self, agent: &AgentRef, reason: &str) -> CheckResult {
        let process = agent.incarnation;
        let (Some(state), Some(agent_state)) =
            (self.processes.get(&process), self.agents.get(&process))
        else {
            return Ok(());
        };
        let is_cut = self
            .cut_coordinators
            .iter()
            .any(|link| link.0 == state.node);
        let is_reachable = !is_cut && self.now_us >= state.reachable_since_us + NODE_LOST_US;
        match is_reachable && !agent_state.is_leaving() {
            true => violated(format!("node {} is given up on: {reason}", agent.node)),
            false => Ok(()),
        }
    }

    fn observe_command(&mut self, command: &Command, result: &CommandResult) {
        match (command, result) {
            (Command::FormGeneration(formation), Ok(_)) => {
                self.cover("generations formed");
                if formation.current() == Generation(0) {
                    self.schedule(self.plan.fault_period_us, Event::StopFaults);
                }
            }
            (Command::PlanGeneration(_), Ok(_)) => {
                self.cover("generations planned");
                self.maybe_schedule_fault();
            }
            (Command::RestoreFrom { checkpoint, .. }, Ok(_)) => self.cover(match checkpoint {
                Some(_) => "returns to a checkpoint",
                None => "returns to the beginning",
            }),
            (Command::EvictWorker { .. }, Ok(_)) => self.cover("workers evicted"),
            (Command::CommitCheckpoint { .. }, Ok(_)) => self.cover("checkpoints committed"),
            (_, Err(Rejection::WorkerHasEnded { .. })) => self.cover("words of the dead refused"),
            (_, Err(rejection)) if rejection.is_stale() => self.cover("stale commands refused"),
            (_, _) => {}
        }
    }

    /// Hook for faults and mutations just before a worker sends `report`.
    pub(crate) fn before_membership_report(&mut self, process: u64, report: &Report) {
        match report {
            Report::Stopped { .. } | Report::Trained { .. } => self.maybe_schedule_fault(),
            Report::Ready { attempt, .. } => {
                self.maybe_schedule_fault();
                self.mutate_formation(process, *attempt);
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
