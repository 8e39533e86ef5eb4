//! Audits a job: checks that every sample was trained on exactly once per epoch. The evidence is
//! the job's *ledger*, the coordinator's record of what each epoch and each *generation* (a fixed
//! set of workers that train together) contributed.

use anyhow::{Context, bail};
use convoy_client::JobsClient;
use convoy_common::ids::{EpochIndex, Generation, JobId, StepIndex};
use convoy_common::ledger::{
    Audit, EpochSums, Ledger, LedgerEpoch, LedgerGeneration, SourceDraws, comparability_note,
};
use convoy_common::spec::{Balance, BatchChange, ForkSpec, JobSpec};
use convoy_proto::v1;
use convoy_wire::metrics::parse_skipped_samples;

use crate::formatting::{count, grouped, printable};

/// Fetches and audits the job's ledger. Returns whether the job finished with every epoch proven,
/// and a one-line verdict.
pub async fn audit_job(jobs: &JobsClient, job: &JobId) -> anyhow::Result<(bool, String)> {
    let (ledger, audit) = audit_ledger(jobs.ledger(job).await?)?;
    let is_proven = audit.is_clean() && ledger.is_finished;
    Ok((is_proven, verdict(&ledger, &audit)))
}

/// Parses the coordinator's ledger and audits it.
///
/// # Errors
/// If the job has no generation yet, or its spec can't be read.
pub fn audit_ledger(reply: v1::LedgerReply) -> anyhow::Result<(Ledger, Audit)> {
    let spec =
        JobSpec::from_masked_json(&reply.spec_json).context("the job's spec can't be read")?;
    let ledger = parse_ledger(reply, &spec);
    if ledger.samples == 0 {
        bail!("there is nothing to audit yet: the job has not started training");
    }
    let mut audit = ledger.audit()?;
    audit.sources = ledger.source_draws(spec.mixed_sources(), &audit)?;
    Ok((ledger, audit))
}

fn parse_ledger(reply: v1::LedgerReply, spec: &JobSpec) -> Ledger {
    let is_finished = reply.state() == v1::JobState::Finished;
    let generation = |record: v1::LedgerGeneration| LedgerGeneration {
        number: Generation(record.number),
        parent: Generation(record.parent),
        start: StepIndex(record.start_step),
        restored: record.restored,
        is_recovery: record.is_recovery,
        reached: record.reached_step.map(StepIndex),
        nodes: record.nodes,
    };
    let epoch_end = |record: v1::LedgerEpoch| LedgerEpoch {
        step: StepIndex(record.step),
        sums: EpochSums {
            epoch: EpochIndex(record.epoch),
            samples: record.samples,
            hash_sum: record.hash_sum,
        },
    };
    Ledger {
        samples: reply.train_samples,
        is_resampled: spec.training.balance_classes == Balance::Sampling
            || !spec.mixed_sources().is_empty(),
        global_batch: u64::from(spec.training.global_batch),
        data_shards: spec.data_shards(),
        epochs: spec.training.epochs,
        batching: spec.batching(),
        may_end_early: spec.training.patience.is_some(),
        script_may_stop: spec.runs_trainer_loop(),
        seed: spec.training.seed,
        fork: spec.fork.clone(),
        generations: reply.generations.into_iter().map(generation).collect(),
        forgotten_epochs: reply.forgotten_epochs,
        ends: reply.epochs.into_iter().map(epoch_end).collect(),
        comparable_until: reply.comparable_until_step.map(StepIndex),
        reached: StepIndex(reply.reached_step),
        is_finished,
        skipped_steps: reply.skipped_steps.into_iter().map(StepIndex).collect(),
        skipped: reply.skipped,
        skipped_samples: reply.skipped_samples.map(parse_skipped_samples),
    }
}

/// Summarizes the audit in one line.
#[must_use]
pub fn verdict(ledger: &Ledger, audit: &Audit) -> String {
    let mut samples = verdict_on_samples(ledger, audit);
    if audit.sources.iter().any(|source| source.draws > 0) {
        let describe = |source: &SourceDraws| {
            format!("{} from {}", grouped(source.draws), printable(&source.name))
        };
        let sources = Vec::from_iter(audit.sources.iter().map(describe));
        samples += &format!("; by source: {}", sources.join(", "));
    }
    if let Some(fork) = &ledger.fork {
        for change in fork.inexact_changes() {
            let (epoch, job) = (change.epoch().next(), printable(&change.job));
            let (effect, step) = (describe_inexact_samples(change), grouped(change.old_step));
            samples +=
                &format!("; but epoch {epoch} is not proven: {effect} after step {step} of {job}");
        }
        let (steps, parent) = (count(fork.step, "step"), printable(&fork.job));
        samples += &match fork.own_change() {
            Some(own) => format!(
                "; it continues job {parent} after that job's step {}, with other batches",
                grouped(own.old_step)
            ),
            None => format!("; it shares its first {steps} with job {parent}"),
        };
    }
    match ledger.comparable_until {
        Some(step) => format!("{samples}; {}", comparability_note(step)),
        None => samples,
    }
}

/// Says how many samples a change of the batches repeats and leaves out.
#[must_use]
pub fn describe_inexact_samples(change: &BatchChange) -> String {
    let parts = [
        (change.repeated_samples, "repeated"),
        (change.omitted_samples, "left out"),
    ];
    let parts = parts.into_iter().filter(|(samples, _)| *samples > 0);
    let parts = parts.map(|(samples, fate)| format!("up to {} {fate}", count(samples, "sample")));
    Vec::from_iter(parts).join(" and ")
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
    if audit.proven_epochs == 0 && audit.cut_epoch_samples == 0 {
        let mut inexact = ledger.fork.iter().flat_map(ForkSpec::inexact_changes);
        if inexact.next().is_some() {
            return "no step is lost or repeated".to_owned();
        }
        return "nothing is proven yet: no epoch is complete, but no sample has been lost or repeated so far".to_owned();
    }
    let sample_count = if ledger.is_resampled {
        // With class balancing, an epoch repeats samples of small classes. So does a mixture.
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
            "; {bound}{} of them skipped as broken or dropped",
            grouped(skipped.train)
        )
    });
    let epochs = count(u64::from(audit.proven_epochs), "epoch");
    let cut_epoch = |noun| {
        let samples = count(audit.cut_epoch_samples, noun);
        (audit.cut_epoch_samples > 0)
            .then(|| format!("each of {samples} in the epoch that the script stopped"))
    };
    if ledger.batching.counts_draws() {
        let draws = match ledger.has_uncounted_draws() {
            true => "the planned draws".to_owned(),
            false => count(audit.proven_samples, "planned draw"),
        };
        let whole = (audit.proven_epochs > 0).then(|| format!("each of {draws} in {epochs}"));
        let parts = Vec::from_iter(whole.into_iter().chain(cut_epoch("planned draw")));
        return format!("exactly once: {}{skipped}", parts.join(", and "));
    }
    let whole = match audit.proven_epochs {
        0 => None,
        1 => Some(format!("each of {sample_count} in {epochs}")),
        _ => Some(format!("each of {sample_count} in each of {epochs}")),
    };
    let parts = Vec::from_iter(whole.into_iter().chain(cut_epoch("sample")));
    format!("exactly once: {}{skipped}", parts.join(", and "))
}

#[cfg(test)]
mod tests {
    use convoy_common::order::dataset_hash_sum;

    use super::*;

    const SAMPLES: u64 = 100;

    /// The ledger of a finished job with one epoch of ten steps and the given totals.
    fn finished_ledger(samples: u64, hash_sum: u64) -> v1::LedgerReply {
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

    fn verdict_for(samples: u64, hash_sum: u64) -> String {
        let (ledger, audit) = audit_ledger(finished_ledger(samples, hash_sum)).unwrap();
        verdict(&ledger, &audit)
    }

    #[test]
    fn verdict_counts_each_source_unless_the_audit_fails() {
        let verdict_for = |hash_sum| {
            let mut reply = finished_ledger(SAMPLES, hash_sum);
            reply.spec_json = r#"{"name": "mix", "checkpoints": {"folder": "/checkpoints"},
                "python": {"script": "/a.py", "decode": true},
                "data": {"format": "raw", "sources": [{"name": "web", "train": "/a", "weight": 4},
                    {"name": "art", "train": "/b", "weight": 1}]},
                "training": {"epochs": 1, "global_batch": 10}, "elastic": {"max_workers": 2}}"#
                .to_owned();
            let (ledger, audit) = audit_ledger(reply).unwrap();
            verdict(&ledger, &audit)
        };
        assert_eq!(
            verdict_for(dataset_hash_sum(SAMPLES)),
            "exactly once: each of 100 entries in 1 epoch; by source: 80 from web, 20 from art"
        );
        assert!(!verdict_for(1).contains("source"));
    }

    #[test]
    fn verdict_names_samples_that_were_counted_twice_or_left_out() {
        let correct_sum = dataset_hash_sum(SAMPLES);
        let clean = "exactly once: each of 100 samples in 1 epoch";
        assert_eq!(verdict_for(SAMPLES, correct_sum), clean);
        for (samples, expected) in [(101, "more than once"), (99, "left out")] {
            let text = verdict_for(samples, correct_sum);
            assert!(
                text.starts_with("not exactly once") && text.contains(expected),
                "{text}"
            );
        }
        let text = verdict_for(SAMPLES, correct_sum ^ 1);
        assert!(text.contains("but not each exactly once"), "{text}");
    }
}
