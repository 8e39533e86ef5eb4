//! Summarises a job's history for the commands that replay it: which steps it computed, on which
//! nodes, and after which steps it has checkpoints. The source is the job's ledger, in which the
//! coordinators record what each generation (a fixed group of workers) trained.

use std::collections::BTreeSet;

use convoy_cli::audit::audit_ledger;
use convoy_common::ledger::{Audit, Ledger};
use convoy_proto::v1;

use crate::job_locator::LocatedJob;

pub(crate) struct JobHistory {
    /// The number of steps that were complete when the job began. It is 0 unless the job was forked
    /// from another job's checkpoint.
    pub(crate) start: u64,
    /// The steps of the checkpoints after `start`, including those that are lost or damaged.
    pub(crate) checkpoints: BTreeSet<u64>,
    pub(crate) ledger: Ledger,
    pub(crate) audit: Audit,
    generations: Vec<v1::LedgerGeneration>,
}

impl JobHistory {
    pub(crate) async fn read(job: &LocatedJob) -> anyhow::Result<Self> {
        let reply = job.jobs.ledger(&job.id).await?;
        anyhow::ensure!(
            reply.train_samples > 0,
            "job {} has not started training",
            job.id
        );
        let generations = reply.generations.clone();
        let (ledger, audit) = audit_ledger(reply)?;
        let start = ledger.fork.as_ref().map_or(0, |fork| fork.step);
        let steps = job.view.checkpoints.iter().map(|manifest| manifest.step);
        let steps = steps.chain(job.view.lost_checkpoints.keys().copied());
        Ok(Self {
            start,
            checkpoints: steps.filter(|step| *step > start).collect(),
            ledger,
            audit,
            generations,
        })
    }

    /// The nodes that trained the steps from `completed + 1` to `until`, as far as recorded.
    pub(crate) fn nodes(&self, completed: u64, until: u64) -> Vec<String> {
        let overlaps = |record: &&v1::LedgerGeneration| {
            self.audit.history.iter().any(|part| {
                part.generation.0 == record.number && part.start.0 < until && part.end.0 > completed
            })
        };
        let records = self.generations.iter().filter(overlaps);
        let nodes = records.flat_map(|record| record.nodes.iter().cloned());
        Vec::from_iter(BTreeSet::from_iter(nodes))
    }
}
