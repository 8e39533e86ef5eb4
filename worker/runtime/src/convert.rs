//! Converts between protobuf messages and the types of the training thread.
//! Membership messages are converted in `convoy-session`.

mod numerics;
mod progress;

use std::path::Path;

use convoy_checkpoint::{Manifest, checkpoint_folder};
use convoy_common::best::is_reserved;
use convoy_common::diagnostic::Diagnostic;
use convoy_common::metrics::{ACCURACY, EncodedEvaluation, EvaluationCounts};
use convoy_engine::ClassResult;
use convoy_proto::v1;
use convoy_proto::v1::worker_report::Report as WireReport;
use convoy_wire as common_wire;

use crate::training_thread::{Checkpoint, EvaluationReport, Writers, WrittenSlice};

pub(crate) use numerics::{fingerprint, loaded, shard_digest, state_digest};
pub(crate) use progress::{
    batch_wait, data_wait, extremes, liveness, loading, not_finite, progress, recording,
    saved_step, unwritten,
};

/// `checkpoints` is this worker's checkpoint root, which may differ from that of other nodes.
pub(crate) fn checkpoint(wire: v1::Manifest, checkpoints: &Path) -> anyhow::Result<Checkpoint> {
    let manifest = convoy_session::parse_manifest(wire)?;
    Ok(Checkpoint {
        folder: checkpoint_folder(checkpoints, &manifest.job, manifest.step),
        manifest,
    })
}

pub(crate) fn failed(failure: &Diagnostic, is_script_fault: bool) -> WireReport {
    let failure = &failure.clone().with_short_summary();
    WireReport::Failed(v1::WorkerFailed {
        is_script_fault,
        diagnostic: Some(Box::new(common_wire::diagnostic::diagnostic(failure))),
    })
}

pub(crate) fn slice_written(written: WrittenSlice) -> WireReport {
    let copy_ranks = match &written.writers {
        Writers::AllRanks | Writers::Alone => Vec::new(),
        Writers::Copies(ranks) => ranks.iter().map(|rank| rank.0).collect(),
    };
    WireReport::SliceWritten(v1::SliceWritten {
        generation: written.generation.0,
        attempt: Some(common_wire::attempt(written.attempt)),
        step: written.step.0,
        epoch: written.epochs.0,
        slice: Some(v1::Slice {
            rank: written.slice.rank.0,
            file: written.slice.file,
            bytes: written.slice.bytes,
            blake3: written.slice.blake3.0.to_vec(),
        }),
        weights_sha256: written.weights_sha256.to_vec(),
        folder: written.folder.to_string_lossy().into_owned(),
        r#final: written.is_final,
        copy_ranks,
        is_whole: matches!(written.writers, Writers::Alone),
    })
}

pub(crate) fn checkpoint_deleted(manifest: &Manifest) -> WireReport {
    WireReport::CheckpointDeleted(v1::CheckpointDeleted {
        generation: manifest.generation.0,
        step: manifest.step.0,
    })
}

pub(crate) fn manifest_written(manifest: &Manifest) -> WireReport {
    WireReport::ManifestWritten(v1::ManifestWritten {
        generation: manifest.generation.0,
        step: manifest.step.0,
    })
}

pub(crate) fn evaluated(evaluated: EvaluationReport) -> WireReport {
    let class = |class: ClassResult| {
        // The class that this one is most often mistaken for, and how often.
        let (confused_with, confused) = class.confused.unwrap_or_default();
        v1::ClassResult {
            name: class.name,
            samples: class.samples,
            correct: class.correct,
            confused_with,
            confused,
        }
    };
    WireReport::Evaluated(v1::Evaluated {
        generation: evaluated.generation.0,
        evaluation: Some(evaluation(&evaluated)),
        classes: evaluated.classes.into_iter().map(class).collect(),
    })
}

fn evaluation(evaluated: &EvaluationReport) -> v1::Evaluation {
    let EvaluationReport {
        end,
        metrics,
        ranking,
        ..
    } = evaluated;
    let counts = |counts: &convoy_step::report::EvaluationCounts| EvaluationCounts {
        samples: counts.samples,
        correct: counts.correct,
        loss: counts.loss,
    };
    let custom = metrics.iter().filter(|metric| !is_reserved(&metric.name));
    v1::Evaluation {
        step: end.step.0,
        epoch: Some(common_wire::epoch(end.step, &end.sums)),
        skipped_samples: end.skipped.map(common_wire::metrics::skipped_samples),
        ..common_wire::metrics::evaluation(EncodedEvaluation {
            test: counts(&end.counts),
            validation: end.validation.as_ref().map(counts),
            without_accuracy: metrics.iter().all(|metric| metric.name != ACCURACY),
            metrics: custom.cloned().collect(),
            score: evaluated.score,
            ranking: Some(ranking.clone()),
        })
    }
}
