//! Everything of a cluster under one seeded clock: coordinators with their disks and network, clients, agents, workers and a job.
//!
//! Replicas, leader loop, calls, state machine and the worker's side of membership are those of production. What stands between them is
//! a model: disks, messages and sessions, processes, rings whose members complete or lose a reduction each at its own time, a folder of
//! checkpoints, and a job that trains with integers.

mod coordinators;
pub(crate) mod plan;
mod training;

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{Attempt, JobId};
use convoy_state_machine::actions::describe_outcome;
use convoy_state_machine::job::{Job, JobPhase};
use convoy_state_machine::worker_set::startup_failure;
use harness::random::Random;

use crate::many::Ran;
use crate::queue::Queue;
use crate::record::{Checked, Record, caught, violated};

use coordinators::{Coordinators, Step};
use plan::{Mutation, Plan};
use training::{
    Agent, Checks, Committed, Kinds, Local, Loss, Maintenance, Mending, Process, Ring, Session,
    Storage, Stores, Toy, Up, Worker,
};

/// Once faults are over, the job has so long to be finished and its workers to end: the longest patience of a leader, a few times.
const CALM_US: u64 = 120_000_000;
/// Coordinators that are left alone have so long to do what their clients want: elections of several rounds and a snapshot fit in.
const CALM_COORDINATORS_US: u64 = 8_000_000;
/// Most time from the last fault to the end of a job that can't go on because of those before.
const AFTERMATH_US: u64 = 45_000_000;
/// Whoever answers each other without an end does not wait for time to pass. The longest schedules have a tenth of it.
const MOST_EVENTS: u64 = 1_000_000;
/// Most time until a peer notices that a coordinator vanished without a word.
const VANISHED_US: u64 = 4_000_000;

/// What happens at a moment.
enum Event {
    Coordinators(Step),
    /// A report comes to the coordinator of a session.
    Arrives {
        session: u64,
        up: Up,
    },
    /// Something happens in a process, or to it: later if it stands still, never if it has ended.
    In {
        process: u64,
        event: Local,
    },
    AgentStarts {
        node: u64,
    },
    Fault,
    /// A fault comes at a bad moment.
    Ambush,
    Mend(Mending),
    CalmDown,
    /// The administrator goes on replacing disks.
    Maintain,
    /// The owner checks whether the job waits for a state that is lost.
    GiveUpLostState,
}

/// One schedule.
pub(crate) struct World {
    plan: Plan,
    random: Random,
    now_us: u64,
    queue: Queue<Event>,
    /// Names processes and sessions.
    named: u64,
    /// As soon as it is committed.
    job: Option<JobId>,
    toy: Toy,
    coordinators: Coordinators,
    sessions: BTreeMap<u64, Session>,
    processes: BTreeMap<u64, Process>,
    agents: BTreeMap<u64, Agent>,
    workers: BTreeMap<u64, Worker>,
    rings: BTreeMap<Attempt, Ring>,
    storage: Storage,
    stores: Stores,
    /// Nodes that can't reach each other.
    cut_nodes: BTreeSet<(u64, u64)>,
    /// Nodes and coordinators that can't.
    cut_coordinators: BTreeSet<(u64, u64)>,
    checks: Checks,
    committed: Committed,
    kinds: Kinds,
    maintenance: Maintenance,
    loss: Option<Loss>,
    /// Set when faults are over.
    calm_since_us: Option<u64>,
    record: Record,
}

/// Runs a schedule to its end. `is_told`: keep what happens, to show it.
pub(crate) fn run(plan: Plan, is_told: bool) -> Ran {
    let mut world = World::new(plan, is_told);
    let ended = caught(|| world.run());
    let terms = world.coordinators.terms();
    world.record.see("terms with a leader", terms);
    world.record.close(ended, world.now_us, world.queue.made())
}

impl World {
    fn new(plan: Plan, is_told: bool) -> Self {
        let toy = Toy::new(&plan);
        Self {
            random: Random::new(plan.seed),
            now_us: 0,
            queue: Queue::default(),
            named: 0,
            job: None,
            coordinators: Coordinators::new(&plan),
            sessions: BTreeMap::new(),
            processes: BTreeMap::new(),
            agents: BTreeMap::new(),
            workers: BTreeMap::new(),
            rings: BTreeMap::new(),
            storage: Storage::new(&plan),
            stores: Stores::new(&plan),
            cut_nodes: BTreeSet::new(),
            cut_coordinators: BTreeSet::new(),
            checks: Checks::new(toy.clone()),
            committed: Committed::default(),
            kinds: Kinds::default(),
            maintenance: Maintenance::default(),
            toy,
            loss: None,
            calm_since_us: None,
            record: Record::new(plan.seed, is_told),
            plan,
        }
    }

    fn run(&mut self) -> Checked {
        let plan = format!("{:?}", self.plan);
        self.tell(|| plan);
        self.begin()?;
        while let Some((at_us, event)) = self.queue.pop() {
            self.now_us = at_us;
            self.record.mix(at_us);
            self.happen(event)?;
            if self.is_over()? {
                return self.check_coordinators();
            }
            if self.queue.made() > MOST_EVENTS {
                return violated(format!("{MOST_EVENTS} events bring no end"));
            }
        }
        violated("nothing is left to happen")
    }

    fn begin(&mut self) -> Checked {
        self.begin_coordinators()?;
        if !self.plan.has_job {
            self.after(self.plan.coordinators.disturbed_us, Event::CalmDown);
            return Ok(());
        }
        for node in 0..self.plan.nodes {
            let after_us = self.random.below(100_000);
            self.after(after_us, Event::AgentStarts { node });
        }
        self.after(0, Event::Fault);
        if self.plan.replaced_disks > 0 {
            self.after(0, Event::Maintain);
        }
        Ok(())
    }

    /// Whether the job has ended as it should, all clients have what they want, and all coordinators are equal.
    fn is_over(&mut self) -> Result<bool, crate::record::Violation> {
        if self.plan.has_job {
            let is_job_over = self.known_job().is_some_and(|job| job.phase.is_over());
            if !is_job_over || !self.workers.is_empty() {
                return self.check_patience().map(|()| false);
            }
            self.calm_down()?;
        }
        if self.is_calm()
            && self.coordinators.are_clients_content()
            && self.coordinators.are_level()
            && self.is_maintenance_done()
            && self.are_inputs_safe()?
        {
            return self.check_end().map(|()| true);
        }
        self.check_patience().map(|()| false)
    }

    fn check_end(&mut self) -> Checked {
        if !self.plan.has_job {
            return Ok(());
        }
        if let JobPhase::Cancelled { .. } = self.job().phase {
            self.see("jobs cancelled while they ran");
            return Ok(());
        }
        if self.has_failed_to_start() {
            self.see("jobs that faults kept from starting");
            return Ok(());
        }
        if self.is_given_up() {
            self.see("jobs given up on, as faults let no worker come far enough");
            return Ok(());
        }
        if self.job().epochs() < self.plan.epochs {
            self.see("jobs that ended early");
        }
        self.check_comparability()?;
        self.checks.finished(self.job(), &self.plan)
    }

    /// Nothing takes longer than it may once faults are over.
    fn check_patience(&self) -> Checked {
        let Some(since_us) = self.calm_since_us else {
            return Ok(());
        };
        let calm_us = self.now_us - since_us;
        if calm_us > CALM_COORDINATORS_US && !self.coordinators.are_clients_content() {
            return violated(format!(
                "{} s after the faults ended {}",
                CALM_COORDINATORS_US / 1_000_000,
                self.coordinators.what_is_missing()
            ));
        }
        if calm_us > CALM_US {
            let job = self.known_job();
            let job = job.map_or_else(|| "unknown".to_owned(), describe_outcome);
            return violated(format!(
                "{} s after the faults ended {} workers run; of the job: {job}; {}",
                CALM_US / 1_000_000,
                self.workers.len(),
                self.coordinators.what_is_missing()
            ));
        }
        Ok(())
    }

    fn happen(&mut self, event: Event) -> Checked {
        match event {
            Event::Coordinators(step) => self.coordinators_step(step),
            Event::Arrives { session, up } => self.arrives(session, up),
            Event::In { process, event } => self.happen_in(process, event),
            Event::AgentStarts { node } => {
                self.agent_starts(node);
                Ok(())
            }
            Event::GiveUpLostState => self.give_up_lost_state(),
            Event::Maintain => self.maintain(),
            Event::Fault => self.fault(),
            Event::Ambush => self.strike(),
            Event::Mend(mending) => self.mend(mending),
            Event::CalmDown => self.calm_down(),
        }
    }

    fn after(&mut self, us: u64, event: Event) {
        self.queue.push(self.now_us + us, event);
    }

    fn name(&mut self) -> u64 {
        self.named += 1;
        self.named
    }

    fn known_job(&self) -> Option<&Job> {
        self.coordinators.state().job(self.job.as_ref()?)
    }

    /// The job as it is committed, once it is.
    fn job(&self) -> &Job {
        self.known_job().expect("the state remembers the job")
    }

    fn is_training(&self) -> bool {
        let job = self.known_job();
        job.is_some_and(|job| job.phase == JobPhase::Training)
    }

    fn is_calm(&self) -> bool {
        self.calm_since_us.is_some()
    }

    /// Whether each worker ended again and again before it was a member, and faults can have done that.
    fn is_given_up(&self) -> bool {
        let is_disturbed = self
            .calm_since_us
            .is_none_or(|calm_us| self.now_us < calm_us + AFTERMATH_US);
        is_disturbed && !self.is_finished() && startup_failure(self.job()).is_some()
    }

    fn is_finished(&self) -> bool {
        matches!(self.job().phase, JobPhase::Finished { .. })
    }

    fn is_mutated(&self, mutation: Mutation) -> bool {
        self.plan.mutation == Some(mutation)
    }

    fn tell(&mut self, line: impl FnOnce() -> String) {
        self.record.tell(self.now_us, line);
    }

    fn see(&mut self, what: &'static str) {
        self.record.see(what, 1);
    }
}
