//! The simulated cluster and its event loop: coordinators, clients, agents, workers and a job under
//! one seeded clock. Faults are injected for a while; then the cluster must recover in time.
//!
//! Raft replicas, the leader loop, RPC handlers, the state machine and worker membership are
//! production code. Disks, messages, sessions, processes, all-reduce rings, checkpoint storage and
//! the job (which trains on integers) are models.

mod coordinators;
pub(crate) mod plan;
mod training;

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{Attempt, Generation, JobId};
use convoy_state_machine::actions::describe_outcome;
use convoy_state_machine::job::{Job, JobPhase};
use convoy_state_machine::starts::startup_failure;
use harness::random::Random;

use crate::queue::EventQueue;
use crate::record::{CheckResult, Recorder, catch_panic, violated};
use crate::runner::RunResult;
use crate::stopwatch::Stopwatch;

use coordinators::{CoordinatorEvent, Coordinators};
use plan::{Fault, Mutation, Plan};
use training::{
    Agent, CommittedCheckpoints, HardwareKinds, InputStores, JobChecker, Maintenance, Outage,
    Process, ProcessEvent, ReadySessions, Ring, Session, SpareChecker, Storage, TimedCheckpoints,
    ToCoordinator, ToyJob, Worker, WorkerLoss,
};

/// Time allowed after faults stop for the job to finish and its workers to exit: a few times the
/// leader's longest timeout.
const JOB_RECOVERY_US: u64 = 120_000_000;
/// Time allowed after faults stop to serve all clients: enough for several election rounds and a
/// snapshot.
const COORDINATOR_RECOVERY_US: u64 = 8_000_000;
/// A job that fails within this time after faults stop may still have failed because of them.
const MAX_FAILURE_DELAY_US: u64 = 45_000_000;
/// Catches message loops that don't advance time. The longest schedules need a tenth of this.
/// It applies to each 64 workers.
const MAX_EVENTS: u64 = 1_000_000;
/// Maximum time for a peer to notice that a coordinator has silently disappeared.
const DEAD_PEER_TIMEOUT_US: u64 = 4_000_000;

enum Event {
    Coordinators(CoordinatorEvent),
    /// A message from an agent or worker reaches its session's coordinator.
    ReportArrives {
        session: u64,
        message: ToCoordinator,
    },
    /// An event for an agent or worker: delayed if the process is paused, dropped if it has exited.
    Process {
        process: u64,
        event: ProcessEvent,
    },
    AgentStarts {
        node: u64,
    },
    Fault,
    /// A fault timed to hit a critical point in the protocol.
    TargetedFault,
    Heal(Outage),
    StopFaults,
    /// The simulated administrator takes the next step in replacing disks.
    Maintain,
    /// The job's owner checks whether the job is waiting for a lost checkpoint.
    GiveUpLostState,
}

/// The complete state of one simulation run.
pub(crate) struct World {
    plan: Plan,
    random: Random,
    now_us: u64,
    queue: EventQueue<Event>,
    /// The last id assigned to a process or session.
    last_id: u64,
    /// Set once the job's submission is committed.
    job: Option<JobId>,
    toy: ToyJob,
    coordinators: Coordinators,
    sessions: BTreeMap<u64, Session>,
    ready_sessions: ReadySessions,
    processes: BTreeMap<u64, Process>,
    agents: BTreeMap<u64, Agent>,
    workers: BTreeMap<u64, Worker>,
    rings: BTreeMap<Attempt, Ring>,
    storage: Storage,
    stores: InputStores,
    /// Pairs of nodes that can't reach each other.
    cut_nodes: BTreeSet<(u64, u64)>,
    /// `(node, coordinator)` pairs that can't reach each other.
    cut_coordinators: BTreeSet<(u64, u64)>,
    checks: JobChecker,
    committed: CommittedCheckpoints,
    timed_checkpoints: TimedCheckpoints,
    hardware: HardwareKinds,
    maintenance: Maintenance,
    loss: Option<WorkerLoss>,
    /// The generations in which the plan's hanging step has hung.
    hung_generations: BTreeSet<Generation>,
    spares: SpareChecker,
    stopwatch: Stopwatch,
    faults_stopped_at_us: Option<u64>,
    recorder: Recorder,
}

/// Runs the simulation described by `plan` to completion.
pub(crate) fn run(plan: Plan, keep_trace: bool) -> RunResult {
    let mut world = World::new(plan, keep_trace);
    let result = catch_panic(|| world.run());
    let terms = world.coordinators.terms();
    world.recorder.cover("terms with a leader", terms);
    world
        .recorder
        .finish(result, world.now_us, world.queue.total_pushed())
}

impl World {
    fn new(plan: Plan, keep_trace: bool) -> Self {
        let toy = ToyJob::new(&plan);
        Self {
            random: Random::new(plan.seed),
            now_us: 0,
            queue: EventQueue::default(),
            last_id: 0,
            job: None,
            coordinators: Coordinators::new(&plan),
            sessions: BTreeMap::new(),
            ready_sessions: ReadySessions::default(),
            processes: BTreeMap::new(),
            agents: BTreeMap::new(),
            workers: BTreeMap::new(),
            rings: BTreeMap::new(),
            storage: Storage::new(&plan),
            stores: InputStores::new(&plan),
            cut_nodes: BTreeSet::new(),
            cut_coordinators: BTreeSet::new(),
            checks: JobChecker::new(toy.clone()),
            committed: CommittedCheckpoints::default(),
            timed_checkpoints: TimedCheckpoints::default(),
            hardware: HardwareKinds::default(),
            maintenance: Maintenance::default(),
            toy,
            loss: None,
            hung_generations: BTreeSet::new(),
            spares: SpareChecker::default(),
            stopwatch: Stopwatch::default(),
            faults_stopped_at_us: None,
            recorder: Recorder::new(plan.seed, keep_trace),
            plan,
        }
    }

    fn run(&mut self) -> CheckResult {
        let plan = format!("{:?}", self.plan);
        self.trace(|| plan);
        self.initialize()?;
        self.run_to_end()
    }

    fn run_to_end(&mut self) -> CheckResult {
        loop {
            self.handle_next_event()?;
            if self.is_over()? {
                return self.check_coordinators();
            }
        }
    }

    fn handle_next_event(&mut self) -> CheckResult {
        let max_events = MAX_EVENTS * u64::from(self.plan.workers.div_ceil(64));
        if self.queue.total_pushed() > max_events {
            return violated(format!("{max_events} events bring no end"));
        }
        let Some((at_us, event)) = self.queue.pop() else {
            return violated("nothing is left to happen");
        };
        self.now_us = at_us;
        self.recorder.update_fingerprint(at_us);
        self.handle_event(event)
    }

    fn initialize(&mut self) -> CheckResult {
        self.start_coordinators()?;
        if !self.plan.has_job {
            self.schedule(self.plan.coordinators.fault_period_us, Event::StopFaults);
            return Ok(());
        }
        for node in 0..self.plan.nodes {
            let after_us = self.random.below(100_000);
            self.schedule(after_us, Event::AgentStarts { node });
        }
        self.schedule(0, Event::Fault);
        if self.plan.replaced_disks > 0 {
            self.schedule(0, Event::Maintain);
        }
        Ok(())
    }

    /// Whether the job has ended correctly, all clients are done, and the coordinators have
    /// converged.
    fn is_over(&mut self) -> Result<bool, crate::record::Violation> {
        if self.plan.has_job {
            let is_job_over = self.try_job().is_some_and(|job| job.phase.is_over());
            if !is_job_over || !self.workers.is_empty() {
                return self.check_liveness().map(|()| false);
            }
            self.stop_faults()?;
        }
        if self.faults_stopped()
            && self.coordinators.are_clients_done()
            && self.coordinators.have_converged()
            && self.is_maintenance_done()
            && self.are_inputs_replicated()?
        {
            return self.check_end().map(|()| true);
        }
        self.check_liveness().map(|()| false)
    }

    fn check_end(&mut self) -> CheckResult {
        if !self.plan.has_job {
            return Ok(());
        }
        if let JobPhase::Cancelled { .. } = self.job().phase {
            self.cover("jobs cancelled while they ran");
            return Ok(());
        }
        if self.has_failed_to_start() {
            self.cover("jobs that faults kept from starting");
            return Ok(());
        }
        if self.has_failed_for_hangs() {
            return Ok(());
        }
        if self.has_exhausted_restarts() {
            self.cover("jobs given up on, as faults let no worker come far enough");
            return Ok(());
        }
        if self.job().epochs() < self.plan.epochs {
            self.cover("jobs that ended early");
        }
        self.check_comparability()?;
        self.checks.check_finished(self.job(), &self.plan)
    }

    /// Checks that the cluster recovers in time once faults have stopped.
    fn check_liveness(&self) -> CheckResult {
        let Some(since_us) = self.faults_stopped_at_us else {
            return Ok(());
        };
        let elapsed_us = self.now_us - since_us;
        if elapsed_us > COORDINATOR_RECOVERY_US && !self.coordinators.are_clients_done() {
            return violated(format!(
                "{} s after the faults ended {}",
                COORDINATOR_RECOVERY_US / 1_000_000,
                self.coordinators.describe_progress()
            ));
        }
        // Jobs with slow workers are long, so they get the time for their steps on top.
        let steps_us = self
            .plan
            .slowness
            .map_or(0, |_| self.toy.total_steps().0 * self.plan.step_us);
        if elapsed_us > JOB_RECOVERY_US + steps_us {
            let job = self.try_job();
            let job = job.map_or_else(|| "unknown".to_owned(), describe_outcome);
            return violated(format!(
                "{} s after the faults ended {} workers run; of the job: {job}; {}",
                elapsed_us / 1_000_000,
                self.workers.len(),
                self.coordinators.describe_progress()
            ));
        }
        Ok(())
    }

    fn handle_event(&mut self, event: Event) -> CheckResult {
        match event {
            Event::Coordinators(coordinator_event) => {
                self.handle_coordinator_event(coordinator_event)
            }
            Event::ReportArrives { session, message } => self.on_report(session, message),
            Event::Process { process, event } => self.handle_process_event(process, event),
            Event::AgentStarts { node } => {
                self.start_agent(node);
                Ok(())
            }
            Event::GiveUpLostState => self.give_up_lost_state(),
            Event::Maintain => self.maintain(),
            Event::Fault => self.on_fault_timer(),
            Event::TargetedFault => self.inject_fault(),
            Event::Heal(outage) => self.heal(outage),
            Event::StopFaults => self.stop_faults(),
        }
    }

    fn schedule(&mut self, delay_us: u64, event: Event) {
        self.queue.push(self.now_us + delay_us, event);
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn try_job(&self) -> Option<&Job> {
        self.coordinators.state().job(self.job.as_ref()?)
    }

    /// The job's committed state. Panics if the job has not been submitted yet.
    fn job(&self) -> &Job {
        self.try_job().expect("the state remembers the job")
    }

    fn is_training(&self) -> bool {
        let job = self.try_job();
        job.is_some_and(|job| job.phase == JobPhase::Training)
    }

    fn faults_stopped(&self) -> bool {
        self.faults_stopped_at_us.is_some()
    }

    /// Whether every worker repeatedly exited before becoming a member, and faults can explain
    /// that.
    fn has_exhausted_restarts(&self) -> bool {
        let had_recent_faults = self
            .faults_stopped_at_us
            .is_none_or(|stopped_us| self.now_us < stopped_us + MAX_FAILURE_DELAY_US);
        // Such a plan stays within the limit on interrupted starts, and lets no start fail.
        let may_exhaust = !self.plan.faults.contains(&Some(Fault::KillStartingNode));
        let is_exhausted = !self.is_finished() && startup_failure(self.job()).is_some();
        may_exhaust && had_recent_faults && is_exhausted
    }

    fn is_finished(&self) -> bool {
        matches!(self.job().phase, JobPhase::Finished { .. })
    }

    fn is_mutated(&self, mutation: Mutation) -> bool {
        self.plan.mutation == Some(mutation)
    }

    fn trace(&mut self, line: impl FnOnce() -> String) {
        self.recorder.trace(self.now_us, line);
    }

    /// Increments the coverage counter of `situation`.
    fn cover(&mut self, situation: &'static str) {
        self.recorder.cover(situation, 1);
    }
}
