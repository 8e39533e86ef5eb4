//! Simulates the workers of a `ModelCluster`: training, progress reports, exits and new
//! generations. A *generation* is a fixed set of workers that train a job together.

use anyhow::Context;
use convoy_common::ids::{Attempt, EpochIndex, JobId, Phase, Position, Rank, StepIndex, WorkerRef};
use convoy_common::job_kind::JobKind;
use convoy_common::partition::owned_shards;
use convoy_state_machine::Command;
use convoy_state_machine::command::{Fence, Formation};
use convoy_state_machine::job::{ExitReport, Job};
use convoy_state_machine::node::Node;
use convoy_state_machine::records::{DatasetFingerprint, Digest, Member, Progress};

use super::{JobRun, ModelCluster};

/// The interval of progress records once a generation's rate is known. Real ones come every 5 s.
const RECORD_INTERVAL_MS: u64 = 300_000;

impl ModelCluster {
    /// Advances time by `elapsed_ms`. Returns the jobs that finished, with the time of their last
    /// step; their slots are freed only at the end of the interval.
    pub fn advance(&mut self, elapsed_ms: u64) -> anyhow::Result<Vec<(JobId, u64)>> {
        let (mut ended, mut commands) = (Vec::new(), Vec::new());
        let (from_ms, now_ms) = (self.now_ms, self.now_ms + elapsed_ms);
        for job in self.state.started_jobs().filter(|job| has_steps(job)) {
            let run = self
                .runs
                .get_mut(&job.id)
                .context("the simulation has no record of a started job")?;
            // A job trains only while it has a generation whose members are all alive.
            if job.members().next().is_none()
                || !job.members().all(|member| job.is_live(&member.worker))
            {
                continue;
            }
            let shards = job.members().map(|member| member.shards.len()).max();
            let step_ms = run.shard_ms * shards.unwrap_or(1) as f64;
            let remaining_ms = (run.steps as f64 - run.completed_steps) * step_ms;
            if remaining_ms <= elapsed_ms as f64 {
                ended.push((job.id.clone(), from_ms + remaining_ms as u64));
                // Cancelling stands in for finishing, which would need a final checkpoint.
                let (job, reason) = (job.id.clone(), "it is done".to_owned());
                commands.push(Command::CancelJob { job, reason });
                continue;
            }
            run.completed_steps += elapsed_ms as f64 / step_ms;
            run.step_seconds += elapsed_ms as f64 / 1e3;
            // A generation's first two records are sent at once, since a rate needs two.
            if run.records < 2 || now_ms - run.last_record_ms >= RECORD_INTERVAL_MS {
                run.records += 1;
                run.last_record_ms = now_ms;
                commands.extend(progress(job, run));
            }
        }
        self.now_ms = now_ms;
        self.loading.retain(|_, ready_ms| *ready_ms > now_ms);
        for command in commands {
            self.apply(command)?;
        }
        // The cancellations are committed, so the workers of those jobs exit and free their slots.
        for (id, _) in &ended {
            self.runs.remove(id);
            let workers = self
                .state
                .job(id)
                .map(|job| Vec::from_iter(job.live_workers()));
            workers
                .into_iter()
                .flatten()
                .try_for_each(|worker| self.report_worker_exit(worker))?;
        }
        self.regroup()?;
        Ok(ended)
    }

    /// Removes the workers that must exit, and forms new generations from the ready ones.
    pub fn regroup(&mut self) -> anyhow::Result<()> {
        // A lost node has no agent to report an exit.
        let is_alive = |node| self.state.node(node).is_some_and(Node::is_alive);
        let exiting = self
            .state
            .slot_holders()
            .filter(|(_, _, worker)| self.state.job(&worker.job).is_none_or(has_steps))
            .filter(|(node, _, worker)| self.must_exit(worker) && is_alive(node));
        let exiting = Vec::from_iter(exiting.map(|(_, _, worker)| worker.clone()));
        exiting
            .into_iter()
            .try_for_each(|worker| self.report_worker_exit(worker))?;
        let formations = self
            .state
            .started_jobs()
            .filter(|job| has_steps(job))
            .filter_map(|job| self.next_formation(job));
        for formation in Vec::from_iter(formations) {
            if let Some(run) = self.runs.get_mut(&formation.job) {
                run.records = 0;
            }
            let id = formation.job.clone();
            self.apply(Command::FormGeneration(formation))?;
            let by = self
                .state
                .job(&id)
                .and_then(fence)
                .context("a simulated job started training without workers")?;
            self.apply(Command::GenerationStarted { by, start: None })?;
        }
        Ok(())
    }

    /// Reports a clean exit of `worker`, as its agent would.
    pub fn report_worker_exit(&mut self, worker: WorkerRef) -> anyhow::Result<()> {
        let job = self
            .state
            .job(&worker.job)
            .context("cannot find the job of a simulated worker")?;
        // A worker that has been replaced is listed in `departing`, and any other in `workers`.
        let departing = job.departing.iter().find(|entry| entry.worker == worker);
        let current = || {
            job.workers
                .get(&worker.worker)
                .map(|assigned| &assigned.node)
        };
        let node = departing
            .map(|entry| &entry.node)
            .or_else(current)
            .context("cannot find the node of a simulated worker")?;
        let exit_report = ExitReport {
            pid: 0,
            description: "exit code 0".to_owned(),
            clean: true,
            last_lines: Vec::new(),
            log_path: String::new(),
            cause: None,
            rank_failure: None,
        };
        self.apply(Command::WorkerEnded {
            agent: Self::agent(node.clone()),
            worker,
            exit_report,
        })?;
        Ok(())
    }

    /// Whether `worker` should no longer run: it was replaced or released, or its job is paused or
    /// over.
    fn must_exit(&self, worker: &WorkerRef) -> bool {
        let Ok((job, assigned)) = self.state.current_worker(worker) else {
            return true;
        };
        !assigned.is_live() || job.phase.is_over() || job.paused.is_some() || assigned.is_leaving()
    }

    /// A new generation of the job's ready workers, if they differ from its current members. The
    /// first generation waits for all workers; later ones need only one.
    fn next_formation(&self, job: &Job) -> Option<Formation> {
        let is_ready = |worker: &WorkerRef| !self.loading.contains_key(&worker.incarnation);
        let ready = job
            .workers
            .values()
            .filter(|worker| worker.is_live() && !self.loading.contains_key(&worker.incarnation));
        let world_size = u32::try_from(ready.count()).ok()?;
        // The first `active` ranks own data shards, and the others are spares.
        let active = world_size.min(job.active_size());
        let is_unchanged = job.members().count() == world_size as usize
            && job.active_members().count() == active as usize
            && job.members().all(|member| job.is_live(&member.worker));
        let min_workers = if job.generations.is_empty() {
            job.size()
        } else {
            1
        };
        if is_unchanged || world_size < min_workers.max(1) {
            return None;
        }
        let shards = job.spec.bounds().data_shards;
        let members = (0..).map(Rank).zip(job.live_workers().filter(is_ready));
        let members = members.map(|(rank, worker)| Member {
            worker,
            rank,
            data_address: String::new(),
            shards: match rank.0 < active {
                true => owned_shards(shards, active, rank),
                false => Vec::new(),
            },
        });
        Some(Formation {
            job: job.id.clone(),
            parent: job.current_generation(),
            parent_start: None,
            current: None,
            attempt: Attempt {
                term: 1,
                counter: job.newest_attempt().counter + 1,
            },
            members: members.collect(),
            start: StepIndex(self.runs.get(&job.id)?.completed_steps as u64),
            // A placeholder: simulated jobs have no data.
            dataset: DatasetFingerprint {
                train_samples: 1,
                test_samples: 1,
                index_hash: Digest(vec![0; 32]),
            },
            build: None,
            numerics: None,
        })
    }
}

/// Identifies the first member of the newest generation as the sender of a report.
fn fence(job: &Job) -> Option<Fence> {
    let newest = job.newest_generation()?;
    Some(Fence {
        worker: newest.members.first()?.worker.clone(),
        generation: newest.number,
        attempt: newest.attempt,
    })
}

/// The progress record that the job's first member would send. Only the step and the timing matter
/// to the scheduler, so the other fields are placeholders.
fn progress(job: &Job, run: &JobRun) -> Option<Command> {
    let by = fence(job)?;
    let progress = Progress {
        position: Position {
            generation: by.generation,
            step: StepIndex(run.completed_steps as u64),
            phase: Phase::Train,
        },
        epoch: EpochIndex(0),
        epochs: 1,
        steps: run.steps,
        loss: 0.0,
        accuracy: 0.0,
        images_per_second: 0.0,
        samples: 0,
        step_seconds: run.step_seconds,
        other_seconds: 0.0,
        skipped_steps: Vec::new(),
        skipped: 0,
        coordinator_waits: 0,
        values: Vec::new(),
        time: None,
    };
    Some(Command::RecordProgress { by, progress })
}

/// Whether the job has training steps, which these workers simulate.
fn has_steps(job: &Job) -> bool {
    match job.kind() {
        JobKind::Training => true,
        JobKind::Command(_) => false,
    }
}
