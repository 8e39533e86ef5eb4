//! The job is scaled, shrunk and paused. The scheduler gives it its slots back.

use convoy_common::scheduling::WorkerRange;
use convoy_state_machine::Command;
use convoy_state_machine::command::Resize;

use super::World;

impl World {
    pub(super) fn resize(&mut self) {
        let (least, most) = (self.plan.min_workers.into(), self.plan.workers.into());
        let max = self.random.between(least, most);
        let min = self.random.between(least, max) as u32;
        let kind = self.random.below(3);
        let known = self.job();
        let (job, spare) = (
            known.id.clone(),
            known
                .size()
                .saturating_sub(known.worker_range().min_workers()),
        );
        let mut workers = Vec::from_iter(known.current_workers().map(|(id, _)| *id));
        let (what, command) = if kind == 0 || workers.is_empty() {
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
        self.see(what);
        self.propose_by_nobody(command);
    }
}
