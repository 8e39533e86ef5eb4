//! The rounds of the chaos test. Each round kills or pauses coordinators while clients run, then
//! checks the clients' history.

use std::sync::Arc;

use harness::random::{Random, sleep_up_to};

use super::clients::{Client, ClientStats, SharedState};
use super::history::{History, Submissions, Values};
use crate::cluster::Cluster;

/// The number of concurrent clients.
const CLIENTS: u64 = 6;

/// The minimum and maximum number of responses to wait for before, during and after a fault.
const RESPONSES_PER_PHASE: (u64, u64) = (10, 80);
pub(crate) const MIN_RESPONSES_PER_ROUND: u64 = 2 * RESPONSES_PER_PHASE.0;

/// A random delay, so that kills don't always directly follow a response.
const MAX_JITTER_US: u64 = 3_000;

/// The name of the job whose annotations serve as registers.
const REGISTER_JOB: &str = "notes";

/// The fault injected in a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    KillLeader,
    KillFollower,
    /// Kills two coordinators, so that there is no quorum.
    KillTwo,
    /// Kills a coordinator, and again while it restarts.
    KillOneTwice,
    KillAll,
    /// Freezes the leader until another has taken over, then resumes it as a stale leader.
    PauseLeader,
}

impl Fault {
    fn draw(number: u64, random: &mut Random) -> Self {
        match number % 5 {
            2 => return Self::PauseLeader,
            4 => return Self::KillAll,
            _ => {}
        }
        random.pick(&[
            Self::KillLeader,
            Self::KillLeader,
            Self::KillLeader,
            Self::KillFollower,
            Self::KillTwo,
            Self::KillOneTwice,
        ])
    }
}

/// Runs rounds against one cluster.
pub(crate) struct Rounds<'a> {
    cluster: &'a mut Cluster,
    random: Random,
    shared: Arc<SharedState>,
    /// Idle between rounds.
    clients: Vec<Client>,
    /// Reads the registers between rounds, when there are no writes.
    verifier: Client,
    /// The registers' values at the end of the previous round.
    values: Values,
    submissions: Submissions,
    checker_was_tested: bool,
}

impl<'a> Rounds<'a> {
    pub(crate) fn new(cluster: &'a mut Cluster, seed: u64) -> Self {
        let mut random = Random::new(seed);
        let job = cluster.submit(REGISTER_JOB);
        let mut submissions = Submissions::default();
        let id = Some(job.to_string());
        submissions.by_name.insert(REGISTER_JOB.to_owned(), id);
        let shared = SharedState::new(job);
        let mut client = |number| {
            let random = Random::new(random.draw());
            Client::new(number, cluster.client(), random, &shared)
        };
        let clients = (1..=CLIENTS).map(&mut client).collect();
        let verifier = client(0);
        Self {
            cluster,
            random,
            shared,
            clients,
            verifier,
            values: Values::new(),
            submissions,
            checker_was_tested: false,
        }
    }

    /// Runs one round.
    ///
    /// # Panics
    /// If a check fails.
    pub(crate) fn run(&mut self, number: u64) {
        let fault = Fault::draw(number, &mut self.random);
        println!("round {number}: {fault:?}");
        self.shared.set_stopping(false);
        let tasks: Vec<_> = self
            .clients
            .drain(..)
            .map(|client| self.cluster.spawn(client.run()))
            .collect();
        self.wait_for_responses();
        self.inject(fault);
        self.wait_for_responses();
        self.shared.set_stopping(true);
        for client in tasks {
            let client = self.cluster.block_on(client);
            self.clients.push(client.expect("no client panics"));
        }
        self.check(number);
    }

    fn wait_for_responses(&mut self) {
        let count = self
            .random
            .between(RESPONSES_PER_PHASE.0, RESPONSES_PER_PHASE.1);
        self.cluster.block_on(self.shared.wait_for_responses(count));
    }

    fn inject(&mut self, fault: Fault) {
        let mut ids = self.cluster.coordinators.ids();
        let leader = self.cluster.leader();
        ids.sort_by_key(|id| (*id != leader, *id));
        let follower = ids[1 + self.random.below(2) as usize];
        sleep_up_to(&mut self.random, MAX_JITTER_US);
        match fault {
            Fault::KillLeader => self.kill_for_a_while(leader),
            Fault::KillFollower => self.kill_for_a_while(follower),
            Fault::KillTwo => self.kill_and_restart(&[leader, follower]),
            Fault::KillOneTwice => {
                let victim = self.random.pick(&ids);
                self.kill_and_restart(&[victim]);
                sleep_up_to(&mut self.random, 10 * MAX_JITTER_US);
                self.kill_and_restart(&[victim]);
            }
            Fault::KillAll => self.kill_and_restart(&ids),
            Fault::PauseLeader => {
                self.cluster.coordinators.pause(leader);
                self.wait_for_responses();
                self.cluster.coordinators.resume(leader);
            }
        }
    }

    /// Kills a coordinator, and usually lets the others make progress before restarting it.
    fn kill_for_a_while(&mut self, id: u64) {
        self.cluster.coordinators.kill(&[id]);
        if self.random.chance(700) {
            self.wait_for_responses();
        }
        self.cluster.coordinators.restart(id);
    }

    fn kill_and_restart(&mut self, ids: &[u64]) {
        self.cluster.coordinators.kill(ids);
        for id in ids {
            self.cluster.coordinators.restart(*id);
            sleep_up_to(&mut self.random, MAX_JITTER_US);
        }
    }

    fn check(&mut self, number: u64) {
        let log_index = self.cluster.wait_until_caught_up();
        let mut history = History::default();
        for client in &mut self.clients {
            history.append(client.take_history());
            self.submissions.append(client.take_submissions());
        }
        let values = self.cluster.block_on(self.verifier.read());
        let values = values.expect("a cluster at rest answers");
        history.append(self.verifier.take_history());
        let result = history.check(&self.values);
        result.unwrap_or_else(|violation| panic!("round {number}: {violation}"));
        if let Some(mutated) = history.with_a_lost_write() {
            assert!(
                mutated.check(&self.values).is_err(),
                "round {number}: a write that was left out of the history is not missed"
            );
            self.checker_was_tested = true;
        }
        self.values = values;
        self.check_submissions();
        println!("  {log_index} entries, {} answers", self.shared.responses());
    }

    /// Also cancels jobs whose submitters got no response.
    fn check_submissions(&self) {
        let jobs = self.cluster.jobs_after(0);
        let names_and_ids: Vec<_> = jobs
            .iter()
            .map(|job| (job.name.clone(), job.job_id.clone()))
            .collect();
        self.submissions.check(&names_and_ids);
        let client = self.cluster.client();
        let leftover_jobs = jobs.iter().filter(|job| {
            job.name != REGISTER_JOB && job.state() != convoy_proto::v1::JobState::Cancelled
        });
        for job in leftover_jobs {
            let id = job.job_id.clone().try_into();
            let id = id.expect("ids of jobs are ids of jobs");
            let cancelled = client.cancel(&id, "it was only a test");
            let cancelled = self.cluster.block_on(cancelled);
            cancelled.unwrap_or_else(|error| panic!("{error}"));
        }
    }

    /// Checks that all coordinators hold the same state, and returns the totals of all rounds.
    ///
    /// # Panics
    /// If a check fails.
    pub(crate) fn finish(mut self) -> ClientStats {
        let job = self.shared.job.clone();
        let ids = self.cluster.coordinators.ids();
        let mut states = Vec::new();
        for id in &ids {
            self.cluster.transfer_leadership(*id);
            let values = self.cluster.block_on(self.verifier.read());
            assert_eq!(values.as_ref(), Some(&self.values), "{job} at {id}");
            states.push((*id, self.cluster.jobs_after(0)));
        }
        for (id, jobs) in &states {
            assert_eq!(*jobs, states[0].1, "jobs at {id} and at {}", states[0].0);
        }
        for id in ids {
            self.cluster.coordinators.assert_running(id);
            let log = self.cluster.coordinators.log(id);
            assert!(!log.contains("panicked"), "coordinator {id}:\n{log}");
        }
        assert!(
            self.checker_was_tested,
            "no write was acknowledged and seen"
        );
        let mut stats = ClientStats::default();
        for client in &self.clients {
            stats.responses += client.stats.responses;
            stats.unknown_outcomes += client.stats.unknown_outcomes;
            stats.reads += client.stats.reads;
            stats.submissions += client.stats.submissions;
        }
        stats
    }
}
