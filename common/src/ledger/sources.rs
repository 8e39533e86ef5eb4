//! Counts what each of a job's mixed sources has contributed.
//!
//! The audit proves that each draw was made once, and the source of a draw depends only on its
//! position and the weights. So the counts need no records of their own.

use serde::Serialize;

use super::{Audit, Ledger};
use crate::ids::{EpochIndex, StepIndex};
use crate::mixture::Mixture;
use crate::partition::PlanError;
use crate::spec::SourceSpec;

/// The proven draws from one source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SourceDraws {
    pub name: String,
    pub draws: u64,
}

impl Ledger {
    /// The draws of the job's own proven steps. Empty unless `audit` is clean.
    ///
    /// # Errors
    /// As [`Self::plan`].
    pub fn source_draws(
        &self,
        sources: &[SourceSpec],
        audit: &Audit,
    ) -> Result<Vec<SourceDraws>, PlanError> {
        if sources.is_empty() || !audit.is_clean() {
            return Ok(Vec::new());
        }
        let plan = self.plan()?;
        let weights = Vec::from_iter(sources.iter().map(|source| source.weight));
        let mixture = Mixture::new(&weights, plan.pass);
        let counts_before =
            |step: StepIndex| mixture.counts_before(plan.pass_of(step), step.0 % plan.pass.steps());
        let whole_epochs = EpochIndex(audit.proven_epochs + audit.inexact_epochs);
        let end = match audit.cut_epoch_samples {
            0 => StepIndex(plan.epoch_steps(whole_epochs).start),
            _ => self.reached,
        };
        let before_job = counts_before(self.first_step().min(end));
        let mut draws = Vec::new();
        for ((source, until_end), before) in sources.iter().zip(counts_before(end)).zip(before_job)
        {
            draws.push(SourceDraws {
                name: source.name.clone(),
                draws: until_end - before,
            });
        }
        Ok(draws)
    }
}
