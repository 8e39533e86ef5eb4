//! Compares the record of an epoch's end with the plan, also for an epoch that the job's script has
//! cut short.

use super::{Audit, EpochSums, Ledger, LedgerEpoch};
use crate::sample_plan::SamplePlan;

impl LedgerEpoch {
    /// Describes the first difference from `planned`: in the step, sample count or hash sum.
    pub(super) fn mismatch(&self, planned: &Self) -> Option<String> {
        let EpochSums {
            epoch,
            samples,
            hash_sum,
        } = self.sums;
        if self.step != planned.step {
            return Some(format!(
                "the end of epoch {epoch} is recorded after {} steps instead of {}",
                self.step, planned.step
            ));
        }
        let expected_samples = planned.sums.samples;
        if samples != expected_samples {
            let explanation = if samples > expected_samples {
                "some were counted more than once"
            } else {
                "some were left out"
            };
            return Some(format!(
                "epoch {epoch} used {samples} samples instead of {expected_samples}: {explanation}"
            ));
        }
        let expected_hash_sum = planned.sums.hash_sum;
        (hash_sum != expected_hash_sum).then(|| {
            format!(
                "epoch {epoch} used the right number of samples, but not each exactly once: the sum of their hashes is {hash_sum:016x}, not {expected_hash_sum:016x}"
            )
        })
    }
}

impl Ledger {
    /// If the script has stopped the job within an epoch, checks that this epoch is recorded with
    /// the samples of its steps.
    pub(super) fn check_cut_epoch(&self, plan: &SamplePlan, audit: &mut Audit) {
        let step = self.reached;
        let is_within_epoch =
            step.0 < plan.total_steps() && !step.0.is_multiple_of(plan.steps_per_epoch());
        if !(self.script_may_stop && self.is_finished && is_within_epoch) {
            return;
        }
        let sums = plan.sums_until(step, self.seed);
        let record = self.ends.iter().find(|end| end.sums.epoch == sums.epoch);
        let finding = match record {
            Some(record) => record.mismatch(&LedgerEpoch { step, sums }),
            None => Some(format!(
                "the job finished after {step} steps, but the end of epoch {} is not recorded",
                sums.epoch
            )),
        };
        match finding {
            Some(finding) => audit.findings.push(finding),
            None => audit.cut_epoch_samples = sums.samples,
        }
    }
}
