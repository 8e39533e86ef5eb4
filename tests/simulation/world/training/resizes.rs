//! The resize fault: randomly rescales, shrinks or preempts the simulated job. The scheduler later
//! returns its slots.

use convoy_common::scheduling::WorkerRange;
use convoy_state_machine::Command;
use convoy_state_machine::command::Resize;

use super::World;

impl World {
    pub(super) fn resize(&mut self) {
        let (min_workers, max_workers) = (self.plan.min_workers.into(), self.plan.workers.into());
        let max = self.random.between(min_workers, max_workers);
        let min = self.random.between(min_workers, max) as u32;
        let kind = self.random.below(3);
        let job_state = self.job();
        let (job, spare) = (
            job_state.id.clone(),
            job_state
                .size()
                .saturating_sub(job_state.worker_range().min_workers()),
        );
        let mut workers = Vec::from_iter(job_state.current_workers().map(|(id, _)| *id));
        let (situation, command) = if kind == 0 || workers.is_empty() {
            let workers = Some(WorkerRange {
                min: Some(min),
                max: max as u32,
            });
            (
                "jobs scaled",
                Command::ChangeJob {
                    job,
                    workers,
                    priority: None,
                },
            )
        } else {
            let shrinks = kind == 1 && spare > 0;
            if shrinks {
                let first = self.random.below(workers.len() as u64);
                workers.rotate_left(first as usize);
                workers.truncate(self.random.between(1, spare.into()) as usize);
            }
            let resize = Resize::Shrink {
                workers,
                reason: "another job needs its slots".to_owned(),
            };
            (
                if shrinks {
                    "jobs shrunk"
                } else {
                    "jobs preempted"
                },
                Command::ResizeJob { job, resize },
            )
        };
        self.cover(situation);
        self.propose_directly(command);
    }
}
