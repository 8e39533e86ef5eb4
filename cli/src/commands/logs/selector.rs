//! Selects the workers whose logs `convoy logs` prints.

use convoy_cli::formatting::one_line;
use convoy_common::job_kind::JobKind;
use convoy_proto::v1;
use convoy_status::JobViewKind;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WorkerSelector {
    All,
    Rank(u32),
    Worker(u32),
}

impl WorkerSelector {
    pub(super) fn from_flags(rank: Option<u32>, worker: Option<u32>) -> Self {
        match (rank, worker) {
            (Some(rank), _) => Self::Rank(rank),
            (None, Some(worker)) => Self::Worker(worker),
            (None, None) => Self::All,
        }
    }

    /// Returns the matching workers, or a message that explains why there are none.
    pub(super) fn select(self, view: &v1::JobView) -> Result<Vec<&v1::WorkerView>, String> {
        let job = &view.job_id;
        if view.workers.is_empty() {
            let reason = one_line(&view.reason);
            return Err(format!("job {job} has no workers yet: {reason}"));
        }
        let workers = view.workers.iter();
        let (selected, name): (Vec<_>, String) = match self {
            Self::All => (workers.collect(), "worker".to_owned()),
            Self::Rank(rank) => match view.kind() {
                JobKind::Training if view.generation == 0 => {
                    return Err(format!(
                        "the workers of job {job} have no ranks until training starts: select a \
                         worker with --worker"
                    ));
                }
                JobKind::Training => (
                    workers.filter(|worker| worker.rank == rank).collect(),
                    format!("rank {rank}"),
                ),
                JobKind::Command(_) => {
                    return Err(format!(
                        "job {job} has one log per worker, not per rank: select a worker with \
                         --worker"
                    ));
                }
            },
            Self::Worker(id) => (
                workers.filter(|worker| worker.worker_id == id).collect(),
                format!("worker {id}"),
            ),
        };
        if selected.is_empty() {
            let available = match view.workers.len() {
                1 => "worker 0".to_owned(),
                workers => format!("workers 0 to {}", workers - 1),
            };
            return Err(format!("job {job} has no {name}: it has {available}"));
        }
        Ok(selected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(generation: u64) -> v1::JobView {
        let worker = |worker_id, rank| v1::WorkerView {
            worker_id,
            rank,
            ..Default::default()
        };
        v1::JobView {
            job_id: "tiny-1".to_owned(),
            generation,
            workers: vec![worker(0, 1), worker(1, 0)],
            ..Default::default()
        }
    }

    fn selected_ids(selector: WorkerSelector, view: &v1::JobView) -> Result<Vec<u32>, String> {
        let workers = selector.select(view)?;
        Ok(workers.iter().map(|worker| worker.worker_id).collect())
    }

    #[test]
    fn workers_are_selected_by_rank_or_id() {
        let view = view(1);
        assert_eq!(
            selected_ids(WorkerSelector::from_flags(None, None), &view),
            Ok(vec![0, 1])
        );
        assert_eq!(
            selected_ids(WorkerSelector::from_flags(Some(0), None), &view),
            Ok(vec![1])
        );
        assert_eq!(
            selected_ids(WorkerSelector::from_flags(None, Some(0)), &view),
            Ok(vec![0])
        );
    }

    #[test]
    fn error_explains_why_no_worker_matches() {
        let select_error = |selector, view: &v1::JobView| selected_ids(selector, view).unwrap_err();
        let error = select_error(WorkerSelector::Worker(7), &view(1));
        assert_eq!(error, "job tiny-1 has no worker 7: it has workers 0 to 1");
        assert!(
            select_error(WorkerSelector::Rank(0), &view(0))
                .contains("select a worker with --worker")
        );
        let waiting = v1::JobView {
            workers: Vec::new(),
            reason: "waiting for 1 more worker slot".to_owned(),
            ..view(0)
        };
        assert!(
            select_error(WorkerSelector::All, &waiting)
                .ends_with("yet: waiting for 1 more worker slot")
        );
    }
}
