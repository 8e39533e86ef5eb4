//! Whether each sample entered a job's history exactly once in each epoch, as its ledger has it.

use anyhow::{Context, bail};
use convoy_client::JobsClient;
use convoy_common::ids::{EpochIndex, Generation, JobId, StepIndex};
use convoy_common::ledger::{
    Audit, EpochSums, Ledger, LedgerEpoch, LedgerGeneration, comparability_note,
};
use convoy_common::spec::{Balance, JobSpec};
use convoy_proto::v1;
use convoy_wire::metrics::parse_skipped_samples;

use crate::words::{count, grouped, printable};

/// Whether every epoch of the job is proven, and the verdict in one sentence.
pub async fn judged(jobs: &JobsClient, job: &JobId) -> anyhow::Result<(bool, String)> {
    let (ledger, audit) = audited(jobs.ledger(job).await?)?;
    let is_proven = audit.is_clean() && ledger.is_finished;
    Ok((is_proven, verdict(&ledger, &audit)))
}

/// What the coordinators know about the job, and what follows from it.
///
/// # Errors
/// If the job has no generation yet, or its spec can't be read.
pub fn audited(reply: v1::LedgerReply) -> anyhow::Result<(Ledger, Audit)> {
    let ledger = ledger(reply)?;
    if ledger.samples == 0 {
        bail!("nothing is to be audited yet: the job has no generation that fixed its dataset");
    }
    let audit = ledger.audit()?;
    Ok((ledger, audit))
}

fn ledger(reply: v1::LedgerReply) -> anyhow::Result<Ledger> {
    let is_finished = reply.state() == v1::JobState::Finished;
    let spec =
        JobSpec::from_masked_json(&reply.spec_json).context("the job's spec can't be read")?;
    let generation = |known: v1::LedgerGeneration| LedgerGeneration {
        number: Generation(known.number),
        parent: Generation(known.parent),
        start: StepIndex(known.start_step),
        restored: known.restored,
        reached: known.reached_step.map(StepIndex),
    };
    let end = |known: v1::LedgerEpoch| LedgerEpoch {
        step: StepIndex(known.step),
        sums: EpochSums {
            epoch: EpochIndex(known.epoch),
            samples: known.samples,
            hash_sum: known.hash_sum,
        },
    };
    Ok(Ledger {
        samples: reply.train_samples,
        is_resampled: spec.training.balance_classes == Balance::Sampling,
        global_batch: u64::from(spec.training.global_batch),
        data_shards: spec.data_shards(),
        epochs: spec.training.epochs,
        may_end_early: spec.training.patience.is_some(),
        fork: spec.fork,
        generations: reply.generations.into_iter().map(generation).collect(),
        forgotten_epochs: reply.forgotten_epochs,
        ends: reply.epochs.into_iter().map(end).collect(),
        comparable_until: reply.comparable_until_step.map(StepIndex),
        reached: StepIndex(reply.reached_step),
        is_finished,
        skipped_steps: reply.skipped_steps.into_iter().map(StepIndex).collect(),
        skipped: reply.skipped,
        skipped_samples: reply.skipped_samples.map(parse_skipped_samples),
    })
}

/// The result in one sentence.
#[must_use]
pub fn verdict(ledger: &Ledger, audit: &Audit) -> String {
    let mut samples = verdict_on_samples(ledger, audit);
    if let Some(fork) = &ledger.fork {
        let (steps, parent) = (count(fork.step, "step"), printable(&fork.job));
        samples += &format!("; it shares its first {steps} with job {parent}");
    }
    match ledger.comparable_until {
        Some(step) => format!("{samples}; {}", comparability_note(step)),
        None => samples,
    }
}

fn verdict_on_samples(ledger: &Ledger, audit: &Audit) -> String {
    if let Some(first) = audit.findings.first() {
        if !audit.has_violations() {
            return format!("not proven: {first}; the remaining records show no violation");
        }
        let others = audit.findings.len() - 1;
        let more = if others == 0 {
            String::new()
        } else {
            format!(" (and {others} more)")
        };
        return format!("not exactly once: {first}{more}");
    }
    if audit.proven_epochs == 0 {
        return "nothing speaks against it, and nothing is proven yet: no epoch is complete"
            .to_owned();
    }
    let taken = if ledger.is_resampled {
        // Balanced epochs take samples of small classes again.
        format!("{} entries", grouped(ledger.samples))
    } else {
        count(ledger.samples, "sample")
    };
    let skipped = ledger.skipped_samples.filter(|skipped| skipped.train > 0);
    let skipped = skipped.map_or_else(String::new, |skipped| {
        let bound = if skipped.is_lower_bound {
            "at least "
        } else {
            ""
        };
        format!(
            "; {bound}{} of them skipped as broken",
            grouped(skipped.train)
        )
    });
    format!(
        "exactly once: each of {} in each of {}{skipped}",
        taken,
        count(u64::from(audit.proven_epochs), "epoch")
    )
}

#[cfg(test)]
mod tests {
    use convoy_common::order::dataset_hash_sum;

    use super::*;

    const SAMPLES: u64 = 100;

    /// A finished job of one epoch in ten steps, whose steps summed up this.
    fn finished(samples: u64, hash_sum: u64) -> v1::LedgerReply {
        let spec_json = r#"{"name": "digits", "model": {"name": "small_cnn", "classes": 4},
            "data": {"format": "idx", "train_images": "/a", "train_labels": "/b", "test_images": "/c", "test_labels": "/d",
            "mean": [0.3], "std": [0.3]}, "training": {"epochs": 1, "global_batch": 10, "data_shards": 2},
            "optimizer": {"name": "sgd", "learning_rate": 0.1}, "elastic": {"min_workers": 1, "max_workers": 2},
            "checkpoints": {"folder": "/checkpoints"}}"#;
        v1::LedgerReply {
            state: v1::JobState::Finished.into(),
            train_samples: SAMPLES,
            generations: vec![v1::LedgerGeneration {
                number: 1,
                ..Default::default()
            }],
            epochs: vec![v1::LedgerEpoch {
                epoch: 0,
                step: 10,
                samples,
                hash_sum,
            }],
            reached_step: 10,
            spec_json: spec_json.to_owned(),
            ..Default::default()
        }
    }

    fn told(samples: u64, hash_sum: u64) -> String {
        let (ledger, audit) = audited(finished(samples, hash_sum)).unwrap();
        verdict(&ledger, &audit)
    }

    #[test]
    fn verdict_names_samples_that_were_counted_twice_or_left_out() {
        let whole = dataset_hash_sum(SAMPLES);
        let clean = "exactly once: each of 100 samples in each of 1 epoch";
        assert_eq!(told(SAMPLES, whole), clean);
        for (samples, what) in [(101, "more than once"), (99, "left out")] {
            let told = told(samples, whole);
            assert!(
                told.starts_with("not exactly once") && told.contains(what),
                "{told}"
            );
        }
        let told = told(SAMPLES, whole ^ 1);
        assert!(told.contains("but not each once"), "{told}");
    }
}
